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
use super::pg::Slot;
use super::roll_forward::body_of;
use super::sub_request::{Alone, Owner, Stage, Undo, Work};
use super::write_path::traceless;
use crate::common::Key;
use crate::cover::cover;

impl Head {
    /// Sends a new write to all targets, or first only to a member that may be out of space.
    pub(super) fn send_first_version(&mut self, key: Key) {
        self.give_version(key);
        self.stamp(key);
        let Some(target) = self.short_of_room(key) else { return self.send_to_owing(key) };
        cover!("no space: one member probed first");
        let piece = self.pieces.get_mut(key).expect("sub-request exists");
        piece.write.alone = Some(Alone::Once);
        self.send_write(key, target);
    }

    /// Returns the target index of the in-sync member with the least free space, if the write may
    /// not fit there. Joiners are not considered.
    ///
    /// On a tie, the member that refused most recently is chosen. Probing another one that still
    /// has a free block would cause every new block to be written and then undone.
    fn short_of_room(&self, key: Key) -> Option<u8> {
        let piece = self.pieces.get(key).expect("sub-request exists");
        let need = piece.body().1.data_blocks();
        if need == 0 {
            return None;
        }
        let pg = &self.pgs[piece.pg];
        let room = |(target, disk): (usize, &DiskId)| {
            let link = self.disks.get(disk).filter(|_| pg.role(*disk) == Role::InSync)?;
            let free = link.free_blocks?.saturating_sub(link.promised_blocks);
            (free < need).then_some((free, Reverse(link.refused_at_us), target as u8))
        };
        pg.targets.iter().enumerate().filter_map(room).min().map(|(_, _, target)| target)
    }

    /// Returns whether a sub-request must fail because in-sync members have no space for the
    /// volume's layer (their tables are full).
    ///
    /// Such members hold nothing of the layer. One of them prevents writes. Reads fail only if all
    /// in-sync members are affected.
    pub(super) fn is_shut_out(&mut self, key: Key) -> bool {
        if !self.layers_without_room {
            return false;
        }
        let piece = self.pieces.get(key).expect("sub-request exists");
        let (is_read, in_sync) = (piece.is_read(), self.pgs[piece.pg].in_sync().to_vec());
        let without = in_sync.iter().filter(|disk| self.has_no_layer(**disk)).count();
        in_sync.iter().for_each(|disk| self.reopen_layer(*disk));
        if is_read { without == in_sync.len() } else { without > 0 }
    }

    /// Handles a member's `NoSpace` refusal of a write.
    ///
    /// If the member is in sync and other members may have the write, it is undone. That includes a
    /// roll-forward: the member lacks the value, so it was never acknowledged. A joiner's refusal
    /// never fails a write, and a refused undo is retried until it succeeds.
    pub(super) fn on_no_space(&mut self, key: Key, target: u8, disk: DiskId) {
        self.note_free_space(disk, 0);
        self.disk(disk).refused_at_us = self.now_us;
        let piece = self.pieces.get_mut(key).expect("sub-request exists");
        let role = self.pgs[piece.pg].role(disk);
        mutant!(NoSpaceNotUndone => if piece.owner != Owner::Roll { return self.fail_no_space(key) });
        if role == Role::InSync && matches!(piece.work, Work::Write(Body::Zero { .. })) {
            return match traceless(&self.pgs[piece.pg], role, piece) {
                Some(_) => self.zeros_are_there(key, target),
                None => self.send_traceless(key),
            };
        }
        if role == Role::InSync && piece.write.alone == Some(Alone::Once) {
            cover!("no space: probe refused");
            piece.write.unheld = true;
            return self.fail_no_space(key);
        }
        // A block is written as lost because no replica can read it, so there is nothing to
        // restore.
        let is_loss = matches!(piece.work, Work::Write(Body::Lost { .. }));
        if role == Role::InSync && matches!(piece.work, Work::Write(_)) && !is_loss {
            return self.start_undo(key, disk);
        }
        // The member remembers the versions of refused data, so a retry needs a new version.
        piece.write.renews |= piece.body().1.data_blocks() > 0 && role == Role::InSync;
        let slot = piece.pg;
        self.report_full(disk, slot);
        self.retry_write(key, target);
    }

    /// Completes a write with `NoSpace`.
    fn fail_no_space(&mut self, key: Key) {
        self.finish_seqs(key);
        self.finish_piece(key, Err(ClientError::NoSpace));
    }

    /// Resends zeros as `Clear`, because the member holds nothing there and has no space for a
    /// tombstone (rule 31).
    ///
    /// The sequence numbers are withdrawn. A resync copies only blocks, so a joiner might never
    /// learn of a number that left no entry.
    fn send_traceless(&mut self, key: Key) {
        cover!("no space: zeros resent without tombstones");
        let write = &mut self.pieces.get_mut(key).expect("sub-request exists").write;
        (write.traceless, write.unheld) = (true, true);
        self.send_new_version(key);
    }

    /// Handles a write that a member refused because its store has no space for the volume's layer.
    pub(super) fn on_no_layer(&mut self, key: Key, target: u8, disk: DiskId) {
        self.reopen_layer(disk);
        let piece = self.pieces.get(key).expect("sub-request exists");
        let in_sync = self.pgs[piece.pg].role(disk) == Role::InSync;
        if in_sync && matches!(piece.body().1, Body::Zero { .. }) {
            return self.zeros_are_there(key, target);
        }
        if in_sync && matches!(piece.work, Work::Write(_)) {
            return self.undo_to_zeros(key, disk);
        }
        let slot = piece.pg;
        self.report_full(disk, slot);
        self.retry_write(key, target);
    }

    /// Reports a joiner that is out of space, so that its join of this PG is cancelled and others
    /// can join meanwhile.
    ///
    /// An in-sync member is not reported. The leader could do nothing about it, and reports of a
    /// disk are rate-limited.
    pub(super) fn report_full(&mut self, disk: DiskId, slot: Slot) {
        let pg = &self.pgs[slot];
        if pg.role(disk) != Role::InSync {
            let reason = ReportReason::Full { pg: pg.id };
            self.report(disk, reason);
        }
    }

    /// Treats a refusal of zeros as an acknowledgement. The member holds nothing of the volume in
    /// this PG and has no space to record the write, so it already reads as zeros. It lacks the
    /// sequence number, which is therefore withdrawn.
    fn zeros_are_there(&mut self, key: Key, target: u8) {
        cover!("no space: refused zeros count as acknowledged");
        let write = &mut self.pieces.get_mut(key).expect("sub-request exists").write;
        write.pending &= !(1 << target);
        write.unheld = true;
        self.try_complete(key);
    }

    pub(super) fn note_free_space(&mut self, disk: DiskId, free_blocks: u32) {
        self.disk(disk).free_blocks = Some(free_blocks);
    }

    /// Reserves space on a disk for a request in flight, so that concurrent requests do not count
    /// on the same free blocks.
    pub(super) fn promise_space(&mut self, sent: Key, blocks: u32) {
        let entry = self.sent.get_mut(sent).expect("inserted by send");
        entry.promised_blocks = blocks;
        let disk = entry.disk;
        self.disk(disk).promised_blocks += blocks;
    }

    /// Starts undoing a write by reading the old data from `holder`, the member that refused it.
    pub(super) fn start_undo(&mut self, key: Key, holder: DiskId) {
        self.begin_undo(key, holder);
        self.try_fetch(key);
    }

    /// Undoes a write without a read. The holder does not have the layer, so its old data is zeros.
    pub(super) fn undo_to_zeros(&mut self, key: Key, holder: DiskId) {
        self.begin_undo(key, holder);
        let blocks = self.pieces.get(key).expect("sub-request exists").blocks;
        self.undo_value(key, vec![BlockState::Absent; blocks as usize]);
    }

    fn begin_undo(&mut self, key: Key, holder: DiskId) {
        cover!("no space: undone");
        self.forget_requests(key);
        let piece = self.pieces.get_mut(key).expect("sub-request exists");
        let undo = Undo { holder, wanted: Body::Zero { blocks: 0 }, runs: Default::default() };
        let work = std::mem::replace(&mut piece.work, Work::Undo(undo));
        let (Work::Write(body), Work::Undo(undo)) = (work, &mut piece.work) else {
            unreachable!("only a client's write is undone")
        };
        undo.wanted = body;
        piece.stage = Stage::Fetching;
        piece.fetch = Default::default();
    }

    /// Abandons an undo and resumes the client's write. This happens if the holder left the in-sync
    /// set before its data was read, or accepted the write after all. The other members may all
    /// have the write, so it can only go forward.
    pub(super) fn resume_write(&mut self, key: Key) {
        let piece = self.pieces.get_mut(key).expect("sub-request exists");
        let Work::Undo(undo) = &mut piece.work else { unreachable!("only an undo can be resumed") };
        cover!("no space: undo resumed");
        let wanted = std::mem::replace(&mut undo.wanted, Body::Zero { blocks: 0 });
        piece.work = Work::Write(wanted);
        // The old sequence number stays open until the new version, which supersedes it, completes.
        piece.stage = Stage::Writing;
        self.send_new_version(key);
    }

    /// Handles an undo whose holder cannot read the old data, while all other members may have
    /// overwritten theirs.
    ///
    /// The holder is reported, and the write resumes once it is evicted. The last in-sync member
    /// cannot be evicted, so a block that it cannot read within the timeout is written back as
    /// lost. Returns `true` in that case.
    pub(super) fn give_up_old_content(&mut self, key: Key) -> bool {
        let now = self.now_us;
        let piece = self.pieces.get_mut(key).expect("sub-request exists");
        let Work::Undo(Undo { holder, .. }) = piece.work else { return false };
        if self.pgs[piece.pg].in_sync() == [holder] {
            if !piece.fetch.is_hopeless(now) {
                return false;
            }
            cover!("no space: old data lost");
            let crc = piece.fetch.lost;
            self.found(key, vec![BlockState::Lost { crc }]);
            return true;
        }
        cover!("no space: old data corrupt");
        self.report(holder, ReportReason::Unreadable);
        false
    }

    /// Starts writing the old data back, one run at a time.
    pub(super) fn undo_value(&mut self, key: Key, states: Vec<BlockState>) {
        let piece = self.pieces.get_mut(key).expect("sub-request exists");
        let first = piece.block;
        let Work::Undo(undo) = &mut piece.work else { unreachable!("fetched for an undo") };
        if is_wanted(&undo.wanted, &states) {
            return self.resume_write(key);
        }
        for (i, state) in states.into_iter().enumerate() {
            let block = first + i as u64;
            match (undo.runs.back_mut(), body_of(state)) {
                (Some((_, Body::Zero { blocks })), Body::Zero { .. }) => *blocks += 1,
                (_, body) => undo.runs.push_back((block, body)),
            }
        }
        self.send_new_version(key);
    }

    pub(super) fn undo_run_done(&mut self, key: Key) {
        let piece = self.pieces.get_mut(key).expect("sub-request exists");
        let Work::Undo(undo) = &mut piece.work else { unreachable!("only an undo has runs") };
        undo.runs.pop_front();
        if !undo.runs.is_empty() {
            return self.send_new_version(key);
        }
        self.fail_no_space(key);
    }
}

/// Returns whether the holder already has the data that it refused, because a resent or duplicated
/// request found space. The old data is then gone, and resuming the write needs no more space.
fn is_wanted(wanted: &Body, states: &[BlockState]) -> bool {
    let bytes = |i: usize| match wanted {
        Body::Data { data, .. } => data.get(i * BLOCK_BYTES..(i + 1) * BLOCK_BYTES),
        Body::Zero { .. } | Body::Clear { .. } | Body::Lost { .. } => None,
    };
    let same = |(i, state): (usize, &BlockState)| match state {
        BlockState::Data { data, .. } => bytes(i) == Some(&data[..]),
        BlockState::Zero | BlockState::Absent => matches!(wanted, Body::Zero { .. }),
        BlockState::Lost { crc } => matches!(wanted, Body::Lost { crc: same } if same == crc),
    };
    states.iter().enumerate().all(same)
}
