//! Writes to members that are out of space (`docs/internals/protocol.md`, "No space").
//!
//! Only a member can decide whether a write fits. If its last report suggests that it may not, the
//! head probes that member alone first: after a refusal no member holds the write, and nothing
//! needs to be undone.
//!
//! If an in-sync member refuses a write that others may have accepted, the head undoes it. It reads
//! the old data from the refusing member, writes it to all targets under a newer version, and only
//! then returns `NoSpace`. The replicas therefore agree on every completed request. An undo does
//! not wait for space, because zeros and overwrites need none.

use std::cmp::Reverse;

use shoal_types::{BLOCK_BYTES, BlockState, Body, DiskId, Role, mutant};

use super::Head;
use super::api::{ClientError, ReportReason};
use super::pg::PgRef;
use super::roll_forward::body_of;
use super::sub_request::{SpaceProbe, Stage, Undo, Work};
use super::write_path::as_clear;
use crate::common::Key;
use crate::cover::cover;

impl Head {
    /// Sends a new write to all targets, or first only to a member that may be out of space.
    pub(super) fn send_first_version(&mut self, key: Key) {
        self.assign_version(key);
        self.stamp(key);
        let Some(target) = self.probe_target(key) else { return self.send_to_pending(key) };
        cover!("no space: one member probed first");
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        sub.write.space_probe = Some(SpaceProbe::SentOnce);
        self.send_write(key, target);
    }

    /// Returns the target index of the in-sync member with the least free space, if the write may
    /// not fit there. Joiners are not considered.
    ///
    /// On a tie, the member that refused most recently is chosen. Probing another one that still
    /// has a free block would cause every new block to be written and then undone.
    fn probe_target(&self, key: Key) -> Option<u8> {
        let sub = self.sub_requests.get(key).expect("sub-request exists");
        if matches!(sub.work, Work::Shards(_)) {
            // A void withdraws the write without reading anything, so a probe would gain little.
            return None;
        }
        // Zeros above another layer need room in the index, and cannot be sent as `Clear`.
        let needs_entry = !sub.is_bottom && matches!(sub.body().1, Body::Zero { .. });
        let need = sub.body().1.data_blocks().max(needs_entry.into());
        if need == 0 {
            return None;
        }
        let pg = &self.pgs[sub.pg];
        let free_space = |(target, disk): (usize, &DiskId)| {
            let link = self.links.get(disk).filter(|_| pg.role(*disk) == Role::InSync)?;
            let free = link.free_blocks?.saturating_sub(link.reserved_blocks);
            (free < need).then_some((free, Reverse(link.refused_at_us), target as u8))
        };
        pg.targets.iter().enumerate().filter_map(free_space).min().map(|(_, _, target)| target)
    }

    /// Returns whether a sub-request must fail because in-sync members have no space for the
    /// volume's layer (their tables are full).
    ///
    /// Such members hold nothing of the layer. One of them prevents writes. Reads fail only if all
    /// in-sync members are affected.
    pub(super) fn lacks_layer(&mut self, key: Key) -> bool {
        if !self.any_layer_refused {
            return false;
        }
        let sub = self.sub_requests.get(key).expect("sub-request exists");
        let writes = sub.is_unsent_write();
        // A read through several layers treats a missing one as empty.
        let Some(layer) = writes.then_some(sub.layer).or(self.layers.flat()) else { return false };
        let (is_read, in_sync) = (sub.is_read(), self.pgs[sub.pg].in_sync().to_vec());
        let without = in_sync.iter().filter(|disk| self.has_no_layer(**disk, layer)).count();
        in_sync.iter().for_each(|disk| self.reopen_layer(*disk, layer));
        if is_read { without == in_sync.len() } else { without > 0 }
    }

    /// Handles a member's `NoSpace` refusal of a write.
    ///
    /// If the member is in sync and other members may have the write, it is undone. That includes a
    /// roll-forward: the member lacks the value, so it was never acknowledged. A joiner's refusal
    /// never fails a write, and a refused undo is retried until it succeeds.
    pub(super) fn on_no_space(&mut self, key: Key, target: u8, disk: DiskId) {
        self.set_free_space(disk, 0);
        self.link(disk).refused_at_us = self.now_us;
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        let role = self.pgs[sub.pg].role(disk);
        mutant!(NoSpaceNotUndone => if sub.is_client() { return self.fail_no_space(key) });
        if role == Role::InSync
            && sub.is_bottom
            && matches!(sub.work, Work::Write(Body::Zero { .. }))
        {
            return match as_clear(&self.pgs[sub.pg], role, sub) {
                Some(_) => self.accept_refused_zeros(key, target),
                None => self.resend_as_clear(key),
            };
        }
        if role == Role::InSync && sub.write.space_probe == Some(SpaceProbe::SentOnce) {
            cover!("no space: probe refused");
            sub.write.withdraw_seqs = true;
            return self.fail_no_space(key);
        }
        // A block is written as lost because no replica can read it, so there is nothing to
        // restore. `Pass` is refused only where the member has no entry, which reads the same.
        let is_final = matches!(sub.work, Work::Write(Body::Lost { .. } | Body::Pass { .. }));
        if role == Role::InSync && matches!(sub.work, Work::Write(_)) && !is_final {
            return self.start_undo(key, disk);
        }
        // The member remembers the versions of refused writes, so a retry needs a new version.
        sub.write.needs_new_version |=
            !matches!(sub.body().1, Body::Pass { .. }) && role == Role::InSync;
        let pg_ref = sub.pg;
        self.report_full(disk, pg_ref);
        self.retry_write(key, target);
    }

    /// Completes a write with `NoSpace`.
    fn fail_no_space(&mut self, key: Key) {
        self.finish_seqs(key);
        self.finish_sub_request(key, Err(ClientError::NoSpace));
    }

    /// Resends zeros as `Clear`, because the member holds nothing there and has no space for a
    /// tombstone (rule 31).
    ///
    /// The sequence numbers are withdrawn. A resync copies only blocks, so a joiner might never
    /// learn of a number that left no entry.
    fn resend_as_clear(&mut self, key: Key) {
        cover!("no space: zeros resent without tombstones");
        let write = &mut self.sub_requests.get_mut(key).expect("sub-request exists").write;
        (write.skip_tombstones, write.withdraw_seqs) = (true, true);
        self.send_new_version(key);
    }

    /// Handles a write that a member refused because its store has no space for the volume's layer.
    pub(super) fn on_no_layer(&mut self, key: Key, target: u8, disk: DiskId) {
        self.reopen_layer(disk, self.sub_requests.get(key).expect("sub-request exists").layer);
        let sub = self.sub_requests.get(key).expect("checked above");
        let in_sync = self.pgs[sub.pg].role(disk) == Role::InSync;
        if in_sync && reads_as_absent(sub.body().1, sub.is_bottom) {
            return self.accept_refused_zeros(key, target);
        }
        if in_sync && matches!(sub.work, Work::Write(_)) {
            return self.undo_to_zeros(key, disk);
        }
        let pg_ref = sub.pg;
        self.report_full(disk, pg_ref);
        self.retry_write(key, target);
    }

    /// Reports a joiner that is out of space, so that its join of this PG is cancelled and others
    /// can join meanwhile.
    ///
    /// An in-sync member is not reported. The leader could do nothing about it, and reports of a
    /// disk are rate-limited.
    pub(super) fn report_full(&mut self, disk: DiskId, pg_ref: PgRef) {
        let pg = &self.pgs[pg_ref];
        if pg.role(disk) != Role::InSync {
            let reason = ReportReason::Full { pg: pg.id };
            self.report(disk, reason);
        }
    }

    /// Treats a refusal of zeros as an acknowledgement. The member holds nothing of the volume in
    /// this PG and has no space to record the write, so it already reads as zeros. It lacks the
    /// sequence number, which is therefore withdrawn.
    pub(super) fn accept_refused_zeros(&mut self, key: Key, target: u8) {
        cover!("no space: refused zeros count as acknowledged");
        let write = &mut self.sub_requests.get_mut(key).expect("sub-request exists").write;
        write.pending &= !(1 << target);
        write.withdraw_seqs = true;
        self.try_complete(key);
    }

    pub(super) fn set_free_space(&mut self, disk: DiskId, free_blocks: u32) {
        self.link(disk).free_blocks = Some(free_blocks);
    }

    /// Reserves space on a disk for a request in flight, so that concurrent requests do not count
    /// on the same free blocks.
    pub(super) fn reserve_space(&mut self, sent: Key, blocks: u32) {
        let entry = self.sent.get_mut(sent).expect("inserted by send");
        entry.reserved_blocks = blocks;
        let disk = entry.disk;
        self.link(disk).reserved_blocks += blocks;
    }

    /// Starts undoing a write by reading the old data from `holder`, the member that refused it.
    pub(super) fn start_undo(&mut self, key: Key, holder: DiskId) {
        self.begin_undo(key, holder);
        self.try_fetch(key);
    }

    /// Undoes a write without a read. The holder does not have the layer, so its old data is zeros.
    pub(super) fn undo_to_zeros(&mut self, key: Key, holder: DiskId) {
        self.begin_undo(key, holder);
        let blocks = self.sub_requests.get(key).expect("sub-request exists").blocks;
        self.write_back(key, vec![BlockState::Absent; blocks as usize]);
    }

    fn begin_undo(&mut self, key: Key, holder: DiskId) {
        cover!("no space: undone");
        self.forget_requests(key);
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        let undo = Undo { holder, new_body: Body::Zero { blocks: 0 }, runs: Default::default() };
        let work = std::mem::replace(&mut sub.work, Work::Undo(undo));
        let (Work::Write(body), Work::Undo(undo)) = (work, &mut sub.work) else {
            unreachable!("only a plain write can be undone")
        };
        undo.new_body = body;
        sub.stage = Stage::Fetching;
        sub.fetch = Default::default();
    }

    /// Abandons an undo and resumes the client's write. This happens if the holder left the in-sync
    /// set before its data was read, or accepted the write after all. The other members may all
    /// have the write, so it can only go forward.
    pub(super) fn resume_write(&mut self, key: Key) {
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        let Work::Undo(undo) = &mut sub.work else { unreachable!("only an undo can be resumed") };
        cover!("no space: undo resumed");
        let new_body = std::mem::replace(&mut undo.new_body, Body::Zero { blocks: 0 });
        sub.work = Work::Write(new_body);
        // The old sequence number stays open until the new version, which supersedes it, completes.
        sub.stage = Stage::Writing;
        self.send_new_version(key);
    }

    /// Handles an undo whose holder cannot read the old data, while all other members may have
    /// overwritten theirs.
    ///
    /// The holder is reported, and the write resumes once it is evicted. The last in-sync member
    /// cannot be evicted, so a block that it cannot read within the timeout is written back as
    /// lost. Returns `true` in that case.
    pub(super) fn on_old_data_unreadable(&mut self, key: Key) -> bool {
        let now = self.now_us;
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        let Work::Undo(Undo { holder, .. }) = sub.work else { return false };
        if self.pgs[sub.pg].in_sync() == [holder] {
            if !sub.fetch.has_timed_out(now) {
                return false;
            }
            cover!("no space: old data lost");
            let crc = sub.fetch.lost_crc;
            self.append_blocks(key, vec![BlockState::Lost { crc }]);
            return true;
        }
        cover!("no space: old data corrupt");
        self.report(holder, ReportReason::Unreadable);
        false
    }

    /// Starts writing the old data back, one run at a time.
    pub(super) fn write_back(&mut self, key: Key, states: Vec<BlockState>) {
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        let (first, is_bottom) = (sub.block, sub.is_bottom);
        let Work::Undo(undo) = &mut sub.work else { unreachable!("fetched for an undo") };
        if holds_new_data(&undo.new_body, &states, is_bottom) {
            return self.resume_write(key);
        }
        for (i, state) in states.into_iter().enumerate() {
            let block = first + i as u64;
            match (undo.runs.back_mut(), body_of(state, is_bottom)) {
                (Some((_, Body::Zero { blocks })), Body::Zero { .. })
                | (Some((_, Body::Pass { blocks })), Body::Pass { .. }) => *blocks += 1,
                (_, body) => undo.runs.push_back((block, body)),
            }
        }
        self.send_new_version(key);
    }

    pub(super) fn on_undo_run_done(&mut self, key: Key) {
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        let Work::Undo(undo) = &mut sub.work else { unreachable!("only an undo has runs") };
        undo.runs.pop_front();
        if !undo.runs.is_empty() {
            return self.send_new_version(key);
        }
        self.fail_no_space(key);
    }
}

fn reads_as_absent(body: &Body, is_bottom: bool) -> bool {
    matches!(body, Body::Pass { .. }) || (is_bottom && matches!(body, Body::Zero { .. }))
}

/// Returns whether the holder already has the data that it refused, because a resent or duplicated
/// request found space. The old data is then gone, and resuming the write needs no more space.
fn holds_new_data(new_body: &Body, states: &[BlockState], is_bottom: bool) -> bool {
    let bytes = |i: usize| match new_body {
        Body::Data { data, .. } => data.get(i * BLOCK_BYTES..(i + 1) * BLOCK_BYTES),
        Body::Zero { .. } | Body::Clear { .. } | Body::Pass { .. } | Body::Lost { .. } => None,
    };
    let same = |(i, state): (usize, &BlockState)| match state {
        BlockState::Data { data, .. } => bytes(i) == Some(&data[..]),
        BlockState::Zero => matches!(new_body, Body::Zero { .. }),
        BlockState::Absent | BlockState::Pass => reads_as_absent(new_body, is_bottom),
        BlockState::Lost { crc } => matches!(new_body, Body::Lost { crc: same } if same == crc),
    };
    states.iter().enumerate().all(same)
}
