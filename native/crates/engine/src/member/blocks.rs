//! The addresses of blocks in the local store, and the checks on block data that arrives from the
//! network. All parts of the member share them.

use shoal_types::geometry::MESSAGE_BLOCKS_MAX;
use shoal_types::message::{CopyBlock, Encoding};
use shoal_types::{
    BLOCK_BYTES, BlockState, Body, LayerId, PgEpoch, PgId, Version, VolumeId, checksum, mutant,
};

use crate::cover::cover;

/// The number of blocks in a group, the unit of copying. It equals the width of a copy list's mask.
pub const GROUP_BLOCKS: u64 = 32;

/// A block that a replica does not have.
pub const ABSENT: CopyBlock =
    CopyBlock { version: Version::ZERO, stamp: PgEpoch::ZERO, state: BlockState::Absent };

/// The version, the stamp and the state of consecutive blocks, as the store returns them.
pub type VersionedBlocks = Vec<(Version, PgEpoch, BlockState)>;

/// The layer and the block after which a page of a list starts. It is `None` for the first page.
pub type Cursor = Option<(LayerId, u64)>;

/// The address of one block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct BlockAt {
    pub pg: PgId,
    pub layer: LayerId,
    pub block: u64,
}

/// The address of one chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChunkAt {
    pub pg: PgId,
    pub layer: LayerId,
    /// The first block.
    pub block: u64,
}

/// A range of consecutive blocks in one layer.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    pub pg: PgId,
    pub layer: LayerId,
    pub block: u64,
    pub blocks: u32,
}

impl Run {
    /// Returns the address of `block` in the PG and the layer of this run.
    pub fn at(&self, block: u64) -> BlockAt {
        BlockAt { pg: self.pg, layer: self.layer, block }
    }
}

/// Identifies a write. A duplicate of it has the same ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteId {
    pub volume: VolumeId,
    pub pg: PgId,
    pub version: Version,
    pub stamp: PgEpoch,
}

/// Returns whether one message may address `blocks` blocks from `block` on.
pub fn is_valid_range(block: u64, blocks: u32) -> bool {
    (1..=MESSAGE_BLOCKS_MAX).contains(&blocks) && block.checked_add(u64::from(blocks)).is_some()
}

/// Validates the size and the checksums of the body of a write.
pub fn is_valid_body(layer: LayerId, block: u64, body: &Body) -> bool {
    let Body::Data { data, crcs, encoding } = body else { return true };
    *encoding == Encoding::PLAIN
        && data.len() == crcs.len() * BLOCK_BYTES
        && checksum::run_crcs(layer, block, data).eq(crcs.iter().copied())
}

/// Validates the size and the checksum of a block that another member has sent.
pub fn is_valid_state(layer: LayerId, block: u64, state: &BlockState) -> bool {
    match state {
        BlockState::Data { data, crc } => {
            data.len() == BLOCK_BYTES && checksum::block_crc(layer, block, data) == *crc
        }
        BlockState::Absent | BlockState::Zero | BlockState::Pass | BlockState::Lost { .. } => true,
    }
}

/// Returns the state to store for a block that other members consider lost: the local data if it
/// has the expected checksum, and `Lost` otherwise.
///
/// A block that no reachable member could read is written or copied as a checksum without data.
/// This disk may have been unreachable at the time, and still hold the last good data.
pub fn state_for_lost_block(own: VersionedBlocks, lost_crc: u32) -> BlockState {
    mutant!(LostBlockOverwritesData => return BlockState::Lost { crc: lost_crc });
    match own.into_iter().next() {
        Some((_, _, BlockState::Data { data, crc })) if crc == lost_crc => {
            cover!("local data kept for a lost block");
            BlockState::Data { data, crc }
        }
        _ => BlockState::Lost { crc: lost_crc },
    }
}

/// Converts the content of one block to the body of a write.
pub fn body_of(state: BlockState) -> Body {
    match state {
        BlockState::Data { data, crc } => {
            Body::Data { data: data.into(), crcs: vec![crc], encoding: Encoding::PLAIN }
        }
        BlockState::Zero | BlockState::Absent => Body::Zero { blocks: 1 },
        BlockState::Pass => Body::Pass { blocks: 1 },
        BlockState::Lost { crc } => Body::Lost { crc },
    }
}
