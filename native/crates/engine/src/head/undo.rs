//! A write that an in-sync member refused for space, while others may have taken it, is undone: the
//! old content, which the refusing member still has, is written everywhere under a newer version,
//! and only then does the client get `NoSpace`. So replicas never disagree about an answered write,
//! and no block waits for space. Zeros and blocks that exist need none.

use shoal_types::{BLOCK_BYTES, BlockState, Body, DiskId};

use super::Head;
use super::api::{ClientError, ReportReason};
use super::piece::{Stage, Undo, Work};
use super::roll::body_of;
use crate::common::Key;
use crate::cover::cover;

impl Head {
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
