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

use shoal_types::{Body, DiskId, Role, mutant};

use super::Head;
use super::api::{ClientError, ReportReason};
use super::pg::Slot;
use super::piece::{Alone, Owner, Work};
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
}
