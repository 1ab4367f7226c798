//! Reads blocks of a replicated PG (`docs/internals/rescue.md`, rule X5). One current replica has every
//! acknowledged write, so the others are read only for the blocks that it cannot supply.

use std::ops::Range;

use shoal_control::rescue::Cause;
use shoal_types::{BlockState, LayerId, LayerSet, VolumeId};

use crate::block::Block;
use crate::group::Source;
use crate::store::{Scope, Stored};

/// Reads up to 256 blocks of one extent. `sources` has the best replica first.
pub fn read(
    sources: &[Source<'_>],
    volume: VolumeId,
    layers: &LayerSet,
    run: Range<u64>,
) -> Vec<Block> {
    let count = (run.end - run.start) as usize;
    let mut blocks = vec![Block::missing(Cause::NoReplica); count];
    // For each block that a current replica has but cannot read: its layer and its checksum.
    let mut expected: Vec<Option<(LayerId, u32)>> = vec![None; count];
    for source in sources {
        let Some(first) = blocks.iter().position(Block::is_missing) else { break };
        let last = blocks.iter().rposition(Block::is_missing).unwrap_or(first);
        let scope = Scope { volume, pg: source.held.pg, layers };
        let found = source.store.read(scope, run.start + first as u64..run.start + last as u64 + 1);
        for (at, stored) in (first..).zip(found) {
            if blocks[at].is_missing()
                && let Some(block) = judge(source, stored, &mut expected[at])
            {
                blocks[at] = block;
            }
        }
    }
    blocks
}

/// Returns what one replica says about a block, or `None` if it says nothing.
fn judge(
    source: &Source<'_>,
    stored: Stored,
    expected: &mut Option<(LayerId, u32)>,
) -> Option<Block> {
    let is_indexed = !stored.lacks_index();
    let Stored { layer, state, .. } = stored;
    let mut doubt = source.doubt;
    match state {
        BlockState::Lost { crc } if doubt.is_none() && is_indexed => {
            *expected = expected.filter(|(_, known)| *known != 0).or(Some((layer, crc)));
        }
        BlockState::Data { crc, .. } if *expected == Some((layer, crc)) => doubt = None,
        BlockState::Lost { .. } | BlockState::Data { .. } => {}
        // The block is known to have data, which this replica has missed.
        _ if doubt.is_some() && expected.is_some() => return None,
        // A resync may not have reached the block.
        BlockState::Absent if source.held.is_partial => {
            return None;
        }
        BlockState::Absent | BlockState::Zero | BlockState::Pass => {}
    }
    Some(Block::new(state, doubt))
}
