//! Replicates writes (rules 6–9).
//!
//! A write goes to every target of the PG's view. It is complete when all of them have acknowledged
//! its version under that view's epoch. This module also starts sub-requests and computes the
//! watermark that each write carries.

use bytes::Bytes;
use shoal_types::buffer::AlignedBuf;
use shoal_types::message::WriteRequest;
use shoal_types::{
    BLOCK_BYTES, BlockState, Body, DiskId, Refusal, Reply, Request, Role, Seq, Version, mutant,
};

use super::Head;
use super::api::ClientError;
use super::links::{Purpose, RefusalAction};
use super::pg::{Pg, PgRef};
use super::split::data_body;
use super::sub_request::{Owner, Patch, Stage, SubRequest, Work};
use crate::common::Key;
use crate::cover::cover;

impl Head {
    /// Starts a sub-request that holds its lock, or parks it until its PG can serve it.
    pub(super) fn start_sub_request(&mut self, key: Key) {
        let Some(sub) = self.sub_requests.get(key) else { return };
        let (pg_ref, writes) = (sub.pg, sub.is_unsent_write());
        let (level, is_by_client) = (self.pgs[pg_ref].level, matches!(sub.owner, Owner::Op { .. }));
        if level > self.layers.last_level() {
            // A flatten has removed the ancestor whose extents this sub-request was to list.
            return self.finish_sub_request(key, Ok(Vec::new()));
        }
        let only_reads = sub.is_read() || level > 0;
        let is_served =
            if only_reads { self.pgs[pg_ref].is_active() } else { self.accepts_writes(pg_ref) };
        if !is_served || (writes && self.pgs[pg_ref].uncommitted.overlaps(sub)) {
            self.sub_requests.get_mut(key).expect("checked above").stage = Stage::Parked;
            return self.pgs[pg_ref].parked.push(key);
        }
        if writes && is_by_client && self.hold_write(key) {
            return;
        }
        if writes {
            self.choose_layer(key);
        }
        if self.lacks_layer(key) {
            cover!("no space: layer cannot be created");
            return self.finish_sub_request(key, Err(ClientError::NoSpace));
        }
        let Some(sub) = self.sub_requests.get(key) else { return };
        match &sub.work {
            Work::Read | Work::Allocation | Work::Merge(_) | Work::Sweep { .. } => {
                self.begin_fetch(key)
            }
            Work::List(_) => self.begin_list(key),
            Work::Raw(_) | Work::Rows(..) if self.config.layout.is_some() => self.begin_write(key),
            Work::Raw(data) => {
                let body = data_body(sub.layer, sub.block, data.clone());
                self.sub_requests.get_mut(key).expect("checked above").work = Work::Write(body);
                self.begin_write(key);
            }
            Work::Write(_) => self.begin_zeros(key),
            Work::Rows(..)
            | Work::Shards(_)
            | Work::Complete(_)
            | Work::RollForward(_)
            | Work::Undo(_) => {
                unreachable!("roll-forwards and undos do not start here")
            }
        }
    }

    pub(super) fn accepts_writes(&self, pg_ref: PgRef) -> bool {
        let pg = &self.pgs[pg_ref];
        pg.is_active() && pg.redundancy >= self.config.min_in_sync as usize
    }

    /// Chooses the layer of a write that holds its lock and is about to start. It keeps that layer for
    /// its checksums, resends and undo (rule S4).
    fn choose_layer(&mut self, key: Key) {
        let sub = self.sub_requests.get(key).expect("sub-request exists");
        let layer = match sub.owner {
            Owner::Op { .. } => self.layers.target(|| self.unit_start(sub.block)),
            Owner::RollForward | Owner::Sweep(_) => sub.layer,
        };
        let sub = self.sub_requests.get_mut(key).expect("checked above");
        (sub.layer, sub.is_bottom) = (layer, self.layers.is_bottom(layer));
    }

    /// Applies a new `min_in_sync`. A lower value releases waiting writes. A higher value also
    /// applies to writes that are already in flight.
    pub(super) fn on_min_in_sync(&mut self, count: u32) {
        assert!(count > 0, "min_in_sync must not be 0");
        self.config.min_in_sync = count;
        for pg_ref in self.pgs.refs() {
            if !self.pgs[pg_ref].is_active() {
                continue;
            }
            for key in self.pgs[pg_ref].active.clone() {
                self.try_complete(key);
            }
            self.unpark(pg_ref);
        }
    }

    pub(super) fn begin_write(&mut self, key: Key) {
        self.encode_rows(key);
        self.enter_active(key);
        self.send_first_version(key);
    }

    /// Assigns the head's next version to the write, and sends it to all targets (rule 6).
    pub(super) fn send_new_version(&mut self, key: Key) {
        self.assign_version(key);
        self.send_to_all(key);
    }

    pub(super) fn assign_version(&mut self, key: Key) {
        let seq = Seq(self.next_seq);
        assert!(seq <= Seq::MAX, "the 48-bit sequence numbers are exhausted");
        self.next_seq += 1;
        let version = Version { head_epoch: self.head_epoch, seq };
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        if sub.has_version() {
            sub.write.earlier.push(sub.write.version.seq);
        }
        sub.stage = Stage::Writing;
        (sub.write.version, sub.write.is_inherited) = (version, false);
        let pg_ref = sub.pg;
        self.pgs[pg_ref].seqs.assign(seq);
    }

    /// Stamps the write and sends it to all targets.
    pub(super) fn send_to_all(&mut self, key: Key) {
        self.stamp(key);
        self.send_to_pending(key);
    }

    /// Stamps the write with the view's epoch. Earlier acknowledgements and replies in transit no
    /// longer count (rules 7, 8).
    pub(super) fn stamp(&mut self, key: Key) {
        self.forget_requests(key);
        let now = self.now_us;
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        let pg = &self.pgs[sub.pg];
        let targets = pg.targets.len() as u8;
        sub.write.stamp = pg.epoch();
        sub.write.pending = (1 << targets) - 1;
        (sub.write.space_probe, sub.write.needs_new_version) = (None, false);
        if sub.times.sent_us == 0 {
            sub.times.sent_us = now;
        }
    }

    /// Sends the write to every target that has not acknowledged it.
    pub(super) fn send_to_pending(&mut self, key: Key) {
        let Some(sub) = self.sub_requests.get(key) else { return };
        let targets = self.pgs[sub.pg].targets.len() as u8;
        (0..targets).for_each(|target| self.send_write(key, target));
    }

    /// Sends or resends the write to one target, unless that target has acknowledged it.
    pub(super) fn send_write(&mut self, key: Key, target: u8) {
        let Some(request) = self.write_request(key, target) else { return };
        let sub = self.sub_requests.get(key).expect("checked above");
        let disk = self.pgs[sub.pg].targets[target as usize];
        let reserved = match &request {
            Request::Write(write) => write.body.data_blocks(),
            _ => 0,
        };
        let sent = self.send(disk, Purpose::Write { sub: key, target }, request);
        self.reserve_space(sent, reserved);
        let sub = self.sub_requests.get_mut(key).expect("checked above");
        *sub.write.requests.slot(target) = Some(sent);
    }

    /// Builds the message for one target. Returns `None` if no acknowledgement is pending from it.
    pub(super) fn write_request(&self, key: Key, target: u8) -> Option<Request> {
        let sub = self.sub_requests.get(key)?;
        if sub.stage != Stage::Writing || sub.write.pending & (1 << target) == 0 {
            return None;
        }
        let pg = &self.pgs[sub.pg];
        if let Work::Shards(write) = &sub.work {
            return Some(self.shard_request(sub, write, pg.targets[target as usize]));
        }
        let (block, body) = sub.body();
        let role = pg.role(pg.targets[target as usize]);
        Some(Request::Write(WriteRequest {
            volume: self.config.volume,
            pg: pg.id,
            layer: sub.layer,
            block,
            version: sub.write.version,
            pg_epoch: sub.write.stamp,
            watermark: self.watermark(sub.pg),
            chain_epoch: self.layers.chain().epoch,
            role,
            body: as_clear(pg, role, sub).unwrap_or_else(|| body.clone()),
        }))
    }

    /// Returns the watermark to send in a PG. It includes none of this head's writes until the
    /// PG's roll-forward is complete (rules 10, E8).
    pub(super) fn watermark(&self, pg_ref: PgRef) -> Version {
        let pg = &self.pgs[pg_ref];
        if !pg.is_active() {
            mutant!(H8WatermarkInRollForward => return self.last_assigned_version());
            return pg.uncommitted.floor();
        }
        mutant!(WatermarkTooHigh => return self.last_assigned_version());
        let seq = pg.seqs.watermark();
        if seq == Seq::ZERO {
            pg.uncommitted.floor()
        } else {
            Version { head_epoch: self.head_epoch, seq }
        }
    }

    /// Returns the value that the watermark mutants send, which ignores writes in flight.
    fn last_assigned_version(&self) -> Version {
        Version { head_epoch: self.head_epoch, seq: Seq(self.next_seq - 1) }
    }

    pub(super) fn on_write_reply(&mut self, key: Key, target: u8, disk: DiskId, reply: Reply) {
        let Some(layer) = self.sub_requests.get(key).map(|sub| sub.layer) else { return };
        let (now, no_layer) = (self.now_us, self.has_no_layer(disk, layer));
        let sub = self.sub_requests.get_mut(key).expect("checked above");
        *sub.write.requests.slot(target) = None;
        let write = &mut sub.write;
        match reply {
            Reply::Written { version, pg_epoch, free_blocks } => {
                let is_current = version == write.version && pg_epoch == write.stamp;
                let probe_passed = is_current && write.space_probe.take().is_some();
                if is_current {
                    write.pending &= !(1 << target);
                    mutant!(DuplicateCounted => sub.count_ack_twice());
                    sub.record_reply(disk, now);
                }
                self.set_free_space(disk, free_blocks);
                if probe_passed {
                    self.send_to_pending(key);
                }
                if !is_current {
                    // A correct member never causes this, because replies to earlier sends are
                    // dropped by request ID.
                    self.retry_write(key, target);
                }
                self.try_complete(key);
            }
            Reply::Refused(refusal @ (Refusal::NoSpace | Refusal::Deleted))
                if matches!(sub.work, Work::Shards(_))
                    && (no_layer || refusal == Refusal::NoSpace) =>
            {
                self.on_shard_refused(key, target, disk);
            }
            Reply::Refused(Refusal::NoSpace) => self.on_no_space(key, target, disk),
            Reply::Refused(Refusal::Deleted) if no_layer => self.on_no_layer(key, target, disk),
            Reply::Refused(refusal) => {
                let pg_ref = sub.pg;
                if self.handle_refusal(pg_ref, disk, &refusal, layer) == RefusalAction::Retry {
                    self.retry_write(key, target);
                }
            }
            _ => self.retry_write(key, target),
        }
    }

    pub(super) fn retry_write(&mut self, key: Key, target: u8) {
        let due = self.now_us + self.config.timing.retry_us;
        self.retries.push_back((due, key, target));
        if let Some(sub) = self.sub_requests.get_mut(key) {
            sub.times.resends += 1;
            sub.write.mark_resent();
        }
    }

    /// Completes the write if every target of the stamp's epoch has acknowledged it under that
    /// stamp (rule 7).
    ///
    /// A client's write also needs `min_in_sync` in-sync members. A roll-forward does not, because
    /// it acknowledges nothing new.
    pub(super) fn try_complete(&mut self, key: Key) {
        let Some(sub) = self.sub_requests.get(key) else { return };
        let pg = &self.pgs[sub.pg];
        let has_min_in_sync = pg.redundancy >= self.config.min_in_sync as usize;
        let pending = sub.write.pending;
        mutant!(H1AckWithoutJoiner => let pending = pending & ((1 << pg.in_sync().len()) - 1));
        mutant!(AckWithoutAll => let pending = without_one_target(pending, pg));
        if sub.stage != Stage::Writing || pending != 0 {
            return;
        }
        if !has_min_in_sync && sub.is_client() {
            return;
        }
        assert!(sub.write.stamp == pg.epoch(), "a write completed under a stale stamp");
        if matches!(sub.work, Work::Undo(_)) {
            return self.on_undo_run_done(key);
        }
        let is_void = matches!(&sub.work, Work::Shards(write) if write.is_void());
        self.finish_seqs(key);
        self.finish_sub_request(
            key,
            if is_void { Err(ClientError::NoSpace) } else { Ok(Vec::new()) },
        );
    }

    /// Completes all sequence numbers of a sub-request together. An earlier number is complete only
    /// once the write that supersedes it is on every target.
    pub(super) fn finish_seqs(&mut self, key: Key) {
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        if sub.write.is_inherited {
            return;
        }
        let (pg_ref, last) = (sub.pg, sub.write.version.seq);
        let (earlier, withdraw_seqs) =
            (std::mem::take(&mut sub.write.earlier), sub.write.withdraw_seqs);
        let seqs = &mut self.pgs[pg_ref].seqs;
        for seq in earlier.into_iter().chain([last]) {
            if withdraw_seqs { seqs.withdraw(seq) } else { seqs.finish(seq) }
        }
        self.pgs[pg_ref].written_at_us = self.now_us;
        self.track_uncommitted(key);
        self.queue_settle(pg_ref);
    }

    /// Cancels the outstanding write requests of a sub-request, so that their replies are ignored.
    pub(super) fn forget_requests(&mut self, key: Key) {
        let Some(sub) = self.sub_requests.get_mut(key) else { return };
        let requests = std::mem::take(&mut sub.write.requests);
        for request in requests.into_keys() {
            self.forget_sent(request);
        }
    }

    /// Adds the sub-request to its PG's `active` list, where view changes find it.
    pub(super) fn enter_active(&mut self, key: Key) {
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        let active = &mut self.pgs[sub.pg].active;
        sub.active_index = active.len() as u32;
        sub.in_active_list = true;
        active.push(key);
    }

    /// Cancels the sub-request's outstanding requests, and removes it from its PG's `active` list.
    pub(super) fn leave_active(&mut self, key: Key) {
        self.forget_requests(key);
        self.forget_shard_reads(key, |_| true);
        let sub = self.sub_requests.get_mut(key).expect("a sub-request completes once");
        let (pg_ref, active_index, fetch) =
            (sub.pg, sub.active_index as usize, sub.fetch.request.take());
        let was_active = std::mem::take(&mut sub.in_active_list);
        if let Some(request) = fetch {
            self.forget_sent(request);
        }
        if !was_active {
            return;
        }
        let active = &mut self.pgs[pg_ref].active;
        assert!(active[active_index] == key, "the index into the active list is stale");
        active.swap_remove(active_index);
        if let Some(moved) = active.get(active_index).copied() {
            self.sub_requests.get_mut(moved).expect("sub-request exists").active_index =
                active_index as u32;
        }
    }
}

/// Implements the mutant `AckWithoutAll`: clears the lowest pending bit if there are several
/// targets.
fn without_one_target(pending: u64, pg: &Pg) -> u64 {
    if pg.targets.len() > 1 { pending & pending.wrapping_sub(1) } else { pending }
}

/// Returns a `Clear` body if zeros may be sent to this target without leaving tombstones on
/// unwritten blocks (rule 31).
///
/// That is allowed while all members are in sync, and for in-sync members after one had no space
/// for a tombstone. The zeros of an undo always leave tombstones, so that they supersede a late
/// duplicate of the undone write. So do zeros above another layer (rule S3).
pub(super) fn as_clear(pg: &Pg, role: Role, sub: &SubRequest) -> Option<Body> {
    let Work::Write(Body::Zero { blocks }) = sub.work else { return None };
    may_clear(pg, role, sub).then_some(Body::Clear { blocks })
}

pub(super) fn may_clear(pg: &Pg, role: Role, sub: &SubRequest) -> bool {
    let allowed = pg.is_fully_in_sync() || (sub.write.skip_tombstones && role == Role::InSync);
    mutant!(TombstonesSkipped => let allowed = true);
    allowed && sub.is_bottom
}

impl Head {
    /// Finishes the read-modify-write of a partial block: patches the block that was just read, and
    /// writes it. The sub-request holds the block's exclusive lock throughout.
    pub(super) fn merge(&mut self, key: Key) {
        if self.config.layout.is_some() {
            return self.merge_row(key);
        }
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        let old = std::mem::take(&mut sub.fetch.found).remove(0);
        let Work::Merge(patch) = &sub.work else { unreachable!("fetched for a merge") };
        let (block, data) = (sub.block, patched(&old, patch));
        let Some(layer) = self.layers.flat().filter(|_| self.pgs[sub.pg].level == 0) else {
            // The block may come from an ancestor, and a cut may be holding writes.
            sub.work = Work::Raw(data);
            self.move_to_level(key, 0);
            return self.ready.push_back(key);
        };
        (sub.layer, sub.is_bottom) = (layer, true);
        sub.work = Work::Write(data_body(layer, block, data));
        self.send_first_version(key);
    }
}

pub(super) fn patched(old: &BlockState, patch: &Patch) -> Bytes {
    let mut block = match old {
        BlockState::Data { data, .. } => AlignedBuf::from_slice(data),
        BlockState::Absent | BlockState::Pass | BlockState::Zero => AlignedBuf::zeroed(BLOCK_BYTES),
        BlockState::Lost { .. } => unreachable!("a read never returns a lost block"),
    };
    match patch {
        Patch::Data { at, data } => block[*at..at + data.len()].copy_from_slice(data),
        Patch::Zeros { at, len } => block[*at..at + len].fill(0),
    }
    Bytes::from_owner(block)
}
