//! Finds out which blocks hold data, from one member's index and without reading them (rule 33).
//!
//! Such a sub-request is a read in every other respect. It takes the same lock, so it waits for
//! overlapping writes, and it needs the same proof that the head is current.

use shoal_types::{BLOCK_BYTES, DiskId, Reply};

use super::Head;
use super::api::Segment;
use crate::common::Key;

impl Head {
    /// Handles a member's reply. Any reply but the status of exactly these blocks causes a retry.
    pub(super) fn on_allocation(&mut self, key: Key, disk: DiskId, reply: Reply) {
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        sub.record_reply(disk, self.now_us);
        match reply {
            Reply::Allocation { has_data } if has_data.len() == sub.blocks as usize => {
                (sub.fetch.has_data, sub.fetch.done) = (has_data, true);
                self.try_finish_read(key);
            }
            _ => self.refetch(key, disk),
        }
    }
}

/// Converts the status of blocks, starting at `block`, to the segments that cover the volume's
/// bytes `start..end`.
pub(super) fn segments(has_data: &[bool], block: u64, start: u64, end: u64) -> Vec<Segment> {
    let mut at = block * BLOCK_BYTES as u64;
    let segment = |run: &[bool]| {
        let from = at.max(start);
        at += (run.len() * BLOCK_BYTES) as u64;
        let len = (at.min(end) - from) as usize;
        if run[0] { Segment::Allocated(len) } else { Segment::Zeros(len) }
    };
    has_data.chunk_by(|a, b| a == b).map(segment).collect()
}
