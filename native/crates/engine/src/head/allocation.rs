//! Finds out which blocks hold data, from one member's index and without reading them (rule 33).
//!
//! Such a sub-request is a read in every other respect. It takes the same lock, so it waits for
//! overlapping writes, and it needs the same proof that the head is current.

use shoal_types::{BLOCK_BYTES, DiskId, Presence, Reply};

use super::Head;
use super::api::Segment;
use super::layers::Scope;
use crate::common::Key;

impl Head {
    /// Handles a member's reply. Any reply but the status of exactly these blocks causes a retry.
    pub(super) fn on_allocation(&mut self, key: Key, disk: DiskId, reply: Reply) {
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        sub.record_reply(disk, self.now_us);
        match reply {
            Reply::Allocation { blocks } if blocks.len() == sub.blocks as usize => {
                (sub.fetch.presence, sub.fetch.done) = (blocks, true);
                self.try_finish_read(key);
            }
            _ => self.refetch(key, disk),
        }
    }
}

/// Converts the status of blocks, starting at `block`, to the segments that cover the volume's
/// bytes `start..end`.
pub(super) fn segments(
    blocks: &[Presence],
    scope: Scope,
    block: u64,
    (start, end): (u64, u64),
) -> Vec<Segment> {
    let mut at = block * BLOCK_BYTES as u64;
    let segment = |run: &[Presence]| {
        let from = at.max(start);
        at += (run.len() * BLOCK_BYTES) as u64;
        segment(run[0], scope, (at.min(end) - from) as usize)
    };
    let is_same =
        |a: &Presence, b: &Presence| self::segment(*a, scope, 0) == self::segment(*b, scope, 0);
    blocks.chunk_by(is_same).map(segment).collect()
}

/// Describes `len` bytes. A block that no layer holds is a hole, unless only changes were requested.
pub(super) fn segment(presence: Presence, scope: Scope, len: usize) -> Segment {
    match (presence, scope) {
        (Presence::Data, _) => Segment::Allocated(len),
        (Presence::Absent, Scope::Since(_)) => Segment::Unchanged(len),
        (Presence::Absent | Presence::Zero, _) => Segment::Zeros(len),
    }
}
