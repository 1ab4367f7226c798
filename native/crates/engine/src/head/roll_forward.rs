//! The second half of a takeover: the roll-forward (rules 14, 15).
//!
//! Each block that the collect round found unsettled is rewritten to all targets under a new
//! version and the current stamp, which resolves any in-doubt write. The PG serves clients only
//! after that.

use std::collections::{BTreeMap, VecDeque};

use shoal_types::message::EntryKind;
use shoal_types::{BlockState, Body, DiskId, LayerId, Version, mutant};

use super::Head;
use super::collect::Holders;
use super::pg::{PgPhase, PgRef};
use super::shards::InDoubt;
use super::sub_request::{Fetch, Owner, Stage, SubRequest, Work};
use crate::common::Key;
use crate::cover::cover;

/// The maximum number of blocks of one PG that are rolled forward concurrently.
const ROLL_WINDOW: u32 = 32;

#[derive(Clone, Debug, Default)]
pub(super) struct RollForward {
    queue: VecDeque<((LayerId, u64), Holders)>,
    /// The work of an erasure-coded PG, which takes the place of `queue`.
    in_doubt: Vec<InDoubt>,
    /// The newest version of `in_doubt`.
    newest: Version,
    in_flight: u32,
    /// The watermarks that the in-sync members reported in the collect round.
    watermarks: Vec<(DiskId, Version)>,
}

/// The reason why an in-sync member did not list a version in the collect round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unlisted {
    /// The version is at or below the member's watermark, so the member has it.
    Settled,
    /// The member never received the version, so the write was never complete. No client has seen
    /// it acknowledged or has read it (rules 7, 9).
    NeverReceived,
}

impl Head {
    pub(super) fn start_roll_forward(
        &mut self,
        pg_ref: PgRef,
        items: BTreeMap<(LayerId, u64), Holders>,
        watermarks: Vec<(DiskId, Version)>,
    ) {
        // A member may not have dropped a layer yet that the volume no longer has.
        let queue =
            items.into_iter().filter(|((layer, _), _)| self.layers.is_live(*layer)).collect();
        let mut roll = RollForward { queue, watermarks, ..RollForward::default() };
        mutant!(NoRollForward => roll.queue.clear());
        self.pgs[pg_ref].phase = PgPhase::RollingForward(Box::new(roll));
        self.continue_roll_forward(pg_ref);
    }

    /// Starts completing or voiding the pending writes of an erasure-coded PG.
    pub(super) fn start_resolving(&mut self, pg_ref: PgRef, in_doubt: Vec<InDoubt>) {
        let newest = in_doubt.iter().map(InDoubt::version).max().unwrap_or_default();
        let roll = RollForward { in_doubt, newest, ..RollForward::default() };
        self.pgs[pg_ref].phase = PgPhase::RollingForward(Box::new(roll));
        self.continue_roll_forward(pg_ref);
    }

    fn continue_roll_forward(&mut self, pg_ref: PgRef) {
        loop {
            let PgPhase::RollingForward(roll) = &mut self.pgs[pg_ref].phase else { return };
            if roll.in_flight >= ROLL_WINDOW {
                return;
            }
            if let Some(write) = roll.in_doubt.pop() {
                roll.in_flight += 1;
                self.resolve_write(pg_ref, write);
                continue;
            }
            let Some(((layer, block), holders)) = roll.queue.pop_front() else { break };
            roll.in_flight += 1;
            self.roll_block(pg_ref, layer, block, holders);
        }
        let PgPhase::RollingForward(roll) = &self.pgs[pg_ref].phase else { return };
        if roll.in_flight == 0 {
            let newest = roll.newest;
            self.pgs[pg_ref].uncommitted.raise_floor(newest);
            self.become_active(pg_ref);
        }
    }

    fn roll_block(&mut self, pg_ref: PgRef, layer: LayerId, block: u64, holders: Holders) {
        if holders.is_empty() {
            cover!("roll-forward of a block that only the joiner has");
        }
        let mut sub = SubRequest::new(
            Owner::RollForward,
            pg_ref,
            layer,
            block,
            1,
            Work::RollForward(holders),
        );
        (sub.stage, sub.is_bottom) = (Stage::Fetching, self.layers.is_bottom(layer));
        let key = self.sub_requests.insert(sub);
        self.enter_active(key);
        self.fetch_newest(key);
    }

    fn fetch_newest(&mut self, key: Key) {
        let sub = self.sub_requests.get(key).expect("sub-request exists");
        let Work::RollForward(holders) = &sub.work else {
            unreachable!("the sub-request belongs to a roll-forward")
        };
        let newest = holders.iter().map(|(_, e)| e).max_by_key(|e| e.version);
        match newest.map(|entry| entry.kind) {
            Some(EntryKind::Zero) => {
                cover!("roll-forward of zeros");
                self.roll_value(key, BlockState::Zero);
            }
            Some(EntryKind::Pass | EntryKind::Absent) => self.roll_value(key, BlockState::Pass),
            Some(EntryKind::Data) | None => self.try_fetch(key),
        }
    }

    /// Returns the replicas of the newest listed version: the members that listed it and, once all
    /// of those have proved corrupt, the members on which it is settled.
    pub(super) fn roll_forward_replicas(&self, sub: &SubRequest, holders: &Holders) -> Vec<DiskId> {
        let in_sync = self.pgs[sub.pg].in_sync();
        let Some(newest) = newest_of(holders) else { return in_sync.to_vec() };
        let lists = |d: &&DiskId| holders.iter().any(|(h, e)| h == *d && e.version == newest);
        let mut replicas: Vec<DiskId> = in_sync.iter().filter(lists).copied().collect();
        if replicas.iter().all(|d| sub.fetch.corrupt.contains(d)) {
            let settled = self.unlisted(sub, holders, newest);
            replicas.extend(settled.filter(|(_, why)| *why == Unlisted::Settled).map(|(d, _)| d));
        }
        replicas
    }

    fn unlisted(
        &self,
        sub: &SubRequest,
        holders: &Holders,
        version: Version,
    ) -> impl Iterator<Item = (DiskId, Unlisted)> {
        let PgPhase::RollingForward(roll) = &self.pgs[sub.pg].phase else {
            unreachable!("blocks are rolled forward only in this phase")
        };
        let lists = move |d: DiskId| holders.iter().any(|(h, e)| *h == d && e.version == version);
        let others = roll.watermarks.iter().filter(move |(d, _)| !lists(*d));
        others.map(move |(d, watermark)| {
            (*d, if *watermark >= version { Unlisted::Settled } else { Unlisted::NeverReceived })
        })
    }

    /// Falls back to the next older version if the newest one is unreadable and was never complete.
    /// Such a write is equivalent to one that reached no member. Returns `false` if it may have
    /// been acknowledged.
    pub(super) fn skip_incomplete_version(&mut self, key: Key) -> bool {
        let sub = self.sub_requests.get(key).expect("sub-request exists");
        let Work::RollForward(holders) = &sub.work else { return false };
        let Some(newest) = newest_of(holders) else { return false };
        let (mut never, mut settled) = (false, false);
        for (_, why) in self.unlisted(sub, holders, newest) {
            never |= why == Unlisted::NeverReceived;
            settled |= why == Unlisted::Settled;
        }
        if settled || !never {
            return false;
        }
        cover!("roll-forward skips an incomplete version");
        let sub = self.sub_requests.get_mut(key).expect("checked above");
        let Work::RollForward(holders) = &mut sub.work else { unreachable!("checked above") };
        holders.retain(|(_, e)| e.version < newest);
        sub.fetch = Fetch::default();
        self.fetch_newest(key);
        true
    }

    /// Declares a block lost if it may have been acknowledged and has been unreadable for the
    /// timeout. Returns whether it did.
    ///
    /// The rest of the PG must not wait indefinitely. Reads of the block fail until it is
    /// overwritten or its data is found again.
    pub(super) fn declare_lost(&mut self, key: Key) -> bool {
        let now = self.now_us;
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        if !matches!(sub.work, Work::RollForward(_)) {
            return false;
        }
        if !sub.fetch.has_timed_out(now) {
            return false;
        }
        cover!("roll-forward of a lost block");
        let crc = sub.fetch.lost_crc;
        self.roll_value(key, BlockState::Lost { crc });
        true
    }

    /// Writes the chosen value to all targets under a new version.
    pub(super) fn roll_value(&mut self, key: Key, state: BlockState) {
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        let body = body_of(state, sub.is_bottom);
        let rolled = std::mem::replace(&mut sub.work, Work::Write(body));
        self.assign_version(key);
        mutant!(H14RollKeepsVersion => self.keep_old_head_epoch(key, &rolled));
        self.send_to_all(key);
    }

    /// Implements the mutant `H14RollKeepsVersion`.
    fn keep_old_head_epoch(&mut self, key: Key, rolled: &Work) {
        let Work::RollForward(holders) = rolled else { return };
        let write = &mut self.sub_requests.get_mut(key).expect("checked above").write;
        write.version.head_epoch = newest_of(holders).unwrap_or(write.version).head_epoch;
    }

    pub(super) fn on_block_rolled(&mut self, pg_ref: PgRef) {
        let PgPhase::RollingForward(roll) = &mut self.pgs[pg_ref].phase else {
            unreachable!("a roll-forward lasts until its last block completes")
        };
        roll.in_flight -= 1;
        self.continue_roll_forward(pg_ref);
    }

    /// Activates the PG. All in-doubt writes of earlier heads are now permanently resolved in it,
    /// so its watermark may be sent, regardless of the other PGs (rule 10).
    fn become_active(&mut self, pg_ref: PgRef) {
        self.pgs[pg_ref].phase = PgPhase::Active;
        self.queue_settle(pg_ref);
        self.unpark(pg_ref);
    }
}

fn newest_of(holders: &Holders) -> Option<Version> {
    holders.iter().map(|(_, e)| e.version).max()
}

/// Converts one block to the body of a write. `Absent` becomes a body that reads the same but
/// carries a version: zeros in the bottom layer, and `Pass` above it (rule S2).
pub(super) fn body_of(state: BlockState, is_bottom: bool) -> Body {
    mutant!(AbsentRolledAsZero => let is_bottom = true);
    match state {
        BlockState::Data { data, crc } => {
            Body::Data { data, crcs: vec![crc], encoding: shoal_types::message::Encoding::PLAIN }
        }
        BlockState::Absent | BlockState::Pass if !is_bottom => Body::Pass { blocks: 1 },
        BlockState::Zero | BlockState::Absent | BlockState::Pass => Body::Zero { blocks: 1 },
        BlockState::Lost { crc } => Body::Lost { crc },
    }
}
