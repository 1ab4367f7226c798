//! Decides by majority between two replicas of a chunk whose versions are equal (rule 51). The audit
//! that has found the difference reads the chunk from further in-sync members, and [`Vote`] counts them.

use shoal_types::message::CopyBlock;
use shoal_types::{CopyItem, DiskId, mutant};

use super::audit::checksum_of;
use crate::member::blocks::VersionedBlocks;
use crate::member::state::Replica;

/// The vote on the blocks in which the local chunk differs from that of one other member.
#[derive(Clone, Debug)]
pub struct Vote {
    /// The first block of the chunk.
    first: u64,
    /// The other member's blocks, each with the checksum of the local one.
    disputed: Vec<(CopyItem, Option<u32>)>,
    /// The in-sync members that have not been asked.
    voters: Vec<DiskId>,
    /// The smallest majority of all in-sync members, including those that cannot be asked.
    majority: usize,
    for_own: usize,
    for_other: usize,
}

/// The state of a [`Vote`].
#[derive(Clone, Copy, Debug)]
pub enum Tally {
    /// A majority has the other member's blocks.
    Outvoted,
    /// A majority has the local blocks.
    Confirmed,
    Open,
}

impl Vote {
    /// Opens the vote between the local chunk `own`, and the `items` in which that of `other` differs.
    pub fn new(
        first: u64,
        own: &VersionedBlocks,
        items: Vec<CopyItem>,
        other: DiskId,
        replica: &Replica,
    ) -> Self {
        let with_own = |item: CopyItem| {
            let (.., state) = &own[(item.block - first) as usize];
            (item, checksum_of(state))
        };
        Self {
            first,
            disputed: items.into_iter().map(with_own).collect(),
            voters: replica.others_in_sync().filter(|disk| *disk != other).collect(),
            majority: replica.current_view().in_sync.len() / 2 + 1,
            for_own: 1,
            for_other: 1,
        }
    }

    /// Returns the next member to ask, and skips those that are not connected.
    pub fn next_voter(&mut self, is_connected: impl Fn(DiskId) -> bool) -> Option<DiskId> {
        mutant!(AuditWithoutVote => return None);
        self.voters.retain(|disk| is_connected(*disk));
        self.voters.pop()
    }

    /// Counts a member's chunk for the side with which it agrees in every disputed block.
    pub fn count(&mut self, chunk: &[CopyBlock]) {
        let held = |item: &CopyItem| checksum_of(&chunk[(item.block - self.first) as usize].state);
        if self.disputed.iter().all(|(item, own)| held(item) == *own) {
            self.for_own += 1;
        } else if self.disputed.iter().all(|(item, _)| held(item) == checksum_of(&item.state)) {
            self.for_other += 1;
        }
    }

    pub fn tally(&self) -> Tally {
        if self.for_other >= self.majority {
            Tally::Outvoted
        } else if self.for_own >= self.majority {
            Tally::Confirmed
        } else {
            Tally::Open
        }
    }

    /// Returns the disputed blocks, as one bit for each block of the chunk.
    pub fn mask(&self) -> u32 {
        self.disputed.iter().fold(0, |mask, (item, _)| mask | 1 << (item.block - self.first))
    }

    /// Returns the other member's version of the disputed blocks.
    pub fn into_items(self) -> Vec<CopyItem> {
        self.disputed.into_iter().map(|(item, _)| item).collect()
    }
}
