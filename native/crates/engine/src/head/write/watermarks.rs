//! Assigns versions to writes, and computes and sends the watermark of each PG (rules 6, 10).
//!
//! Every write carries its PG's watermark. A PG that has become idle sends it in a `Settle` message,
//! which leaves the next takeover nothing to roll forward. A lost message costs time but never data.

use std::collections::BTreeMap;

use shoal_types::{DiskId, PgEpoch, PgId, Request, Seq, Version, invariant, mutant};

use crate::head::context::{Context, Grant, Pg, PgRef, PgTable, Purpose};
use crate::head::sub_request::SubRequest;

/// The maximum number of PGs in one `Settle` message.
const SETTLE_PGS_MAX: usize = 1024;

#[derive(Clone, Debug, Default)]
pub(in crate::head) struct Watermarks {
    /// The last sequence number that this head has assigned, in any PG.
    last_seq: Seq,
    /// How many numbers the head skips between two of its own, because other lanes use them.
    skipped: u64,
    /// The PGs whose watermark has not been sent yet.
    unsent: Vec<PgRef>,
}

impl Watermarks {
    /// Gives the write the head's next version. If it had an earlier version, that one counts as
    /// incomplete until the write completes.
    pub(in crate::head) fn assign_version(&mut self, sub: &mut SubRequest, cx: &mut Context) {
        assert!(cx.grant.is_granted(), "only a granted head writes");
        self.last_seq = Seq(self.last_seq.0 + self.skipped + 1);
        assert!(self.last_seq <= Seq::MAX, "the 48-bit sequence numbers are exhausted");
        if sub.has_version() {
            let write = sub.write_mut();
            write.earlier.push(write.version.seq);
        }
        sub.stage.begin_writing();
        sub.write_mut().version = self.last_version(&cx.grant);
        sub.write_mut().is_inherited = false;
        cx.pgs[sub.pg].seqs.assign(self.last_seq);
    }

    /// Makes one of `lanes` lanes continue with numbers that no other uses (rule L2).
    pub(in crate::head) fn interleave(&mut self, lane: u8, lanes: u8) {
        self.last_seq = Seq(self.last_seq.0 + u64::from(lane));
        self.skipped = u64::from(lanes) - 1;
    }

    /// Continues above the numbers that a lane has assigned.
    pub(in crate::head) fn raise_to(&mut self, lane: &Self) {
        self.last_seq = self.last_seq.max(lane.last_seq);
    }

    fn last_version(&self, grant: &Grant) -> Version {
        Version { head_epoch: grant.head_epoch, seq: self.last_seq }
    }

    /// Completes all sequence numbers of a sub-request together. An earlier number is complete only
    /// once the write that supersedes it is on every target.
    pub(in crate::head) fn finish(&mut self, sub: &mut SubRequest, cx: &mut Context) {
        if sub.write().is_inherited {
            return;
        }
        let pg = &mut cx.pgs[sub.pg];
        let write = sub.write_mut();
        for seq in write.earlier.drain(..).chain([write.version.seq]) {
            if write.withdraw_seqs { pg.seqs.withdraw(seq) } else { pg.seqs.finish(seq) }
        }
        pg.settle.written_at_us = cx.env.now_us;
        pg.scheme.writes().on_complete(sub, cx);
        self.queue(sub.pg, &mut cx.pgs);
    }

    /// Returns the watermark to send in a PG. It includes none of this head's writes until the
    /// PG's roll-forward is complete (rules 10, E8).
    pub(super) fn of(&self, pg: &Pg, grant: &Grant) -> Version {
        invariant!(pg.seqs.watermark() <= self.last_seq, "a watermark names an assigned number");
        if !pg.is_active {
            mutant!(H8WatermarkInRollForward => return self.last_version(grant));
            return pg.uncommitted.floor();
        }
        mutant!(WatermarkTooHigh => return self.last_version(grant));
        match pg.seqs.watermark() {
            Seq::ZERO => pg.uncommitted.floor(),
            seq => Version { head_epoch: grant.head_epoch, seq },
        }
    }

    /// Queues a PG whose watermark has not been sent.
    pub(in crate::head) fn queue(&mut self, pg_ref: PgRef, pgs: &mut PgTable) {
        let pg = &mut pgs[pg_ref];
        let has_watermark =
            pg.seqs.watermark() != Seq::ZERO || pg.uncommitted.floor() != Version::ZERO;
        if !pg.settle.is_queued && pg.is_active && has_watermark {
            invariant!(pg.level == 0, "a head sends no watermark to the PG of an ancestor");
            pg.settle.is_queued = true;
            self.unsent.push(pg_ref);
        }
    }

    /// Queues the watermark again, because a member that is new in the view has not received it.
    pub(in crate::head) fn send_again(&mut self, pg_ref: PgRef, pgs: &mut PgTable) {
        pgs[pg_ref].settle.sent = Version::ZERO;
        self.queue(pg_ref, pgs);
    }

    /// Queues the watermarks of a reconnected disk's PGs again, because the disk may have missed
    /// them.
    pub(in crate::head) fn send_again_to(&mut self, disk: DiskId, pgs: &mut PgTable) {
        for pg_ref in pgs.refs() {
            if pgs[pg_ref].in_sync().contains(&disk) {
                self.send_again(pg_ref, pgs);
            }
        }
    }

    /// Sends the queued watermarks of the PGs that have had no write for `settle_us`.
    pub(in crate::head) fn send_idle(&mut self, cx: &mut Context) {
        self.send(cx.env.timing.settle_us, cx);
    }

    /// Sends all queued watermarks.
    pub(in crate::head) fn send_all(&mut self, cx: &mut Context) {
        self.send(0, cx);
    }

    fn send(&mut self, idle_us: u64, cx: &mut Context) {
        let mut by_disk: BTreeMap<DiskId, Vec<(PgId, PgEpoch, Version)>> = BTreeMap::new();
        for pg_ref in std::mem::take(&mut self.unsent) {
            let pg = &mut cx.pgs[pg_ref];
            invariant!(pg.settle.is_queued, "a PG is queued at most once");
            if cx.env.now_us < pg.settle.written_at_us + idle_us {
                self.unsent.push(pg_ref);
                continue;
            }
            pg.settle.is_queued = false;
            let watermark = self.of(pg, &cx.grant);
            if watermark <= pg.settle.sent {
                continue;
            }
            pg.settle.sent = watermark;
            // Only in-sync members get it. A joiner must not receive a watermark outside of its
            // resync (H7).
            for disk in pg.in_sync() {
                by_disk.entry(*disk).or_default().push((pg.id, pg.epoch(), watermark));
            }
        }
        by_disk.retain(|disk, _| cx.links.is_connected(*disk));
        let Grant { volume, head_epoch, .. } = cx.grant;
        for (disk, pgs) in by_disk {
            for pgs in pgs.chunks(SETTLE_PGS_MAX).map(<[_]>::to_vec) {
                cx.send(disk, Purpose::Settle, Request::Settle { volume, head_epoch, pgs });
            }
        }
    }

    pub(in crate::head) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    pub(in crate::head) fn clear(&mut self) {
        self.unsent.clear();
    }
}
