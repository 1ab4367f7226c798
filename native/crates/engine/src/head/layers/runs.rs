//! Divides the blocks that a sweep has read into the runs that it writes, for each scheme.

use std::ops::Range;

use bytes::Bytes;
use shoal_types::buffer::AlignedBuf;
use shoal_types::{BLOCK_BYTES, BlockState, Body};

use crate::head::context::Pg;
use crate::head::scheme::{ErasureCoded, Replicated, Scheme};
use crate::head::sub_request::{Siblings, Work};

/// The rules by which a sweep divides the blocks that it copies into *runs*, each of which one
/// request writes. Replication and erasure coding have different rules.
pub(in crate::head) trait SweepScheme {
    /// Returns the runs that a sweep writes in the unit that starts at block `unit` and holds
    /// `blocks`. It may replace absent blocks by zeros.
    fn runs(&self, unit: u64, blocks: &mut [BlockState], pg: &Pg) -> Vec<Range<u64>>;

    /// Divides a run into the shortest ones that can be written.
    fn smallest_runs(&self, run: Range<u64>, pg: &Pg) -> Vec<Range<u64>>;

    /// Returns the work of the sub-request that writes `blocks`, which form one run.
    fn copy_work(&self, blocks: &[BlockState]) -> Work;
}

impl Scheme {
    pub(in crate::head) fn sweeps(self) -> &'static dyn SweepScheme {
        if self == Self::Replicated { &Replicated } else { &ErasureCoded }
    }
}

impl SweepScheme for Replicated {
    /// Divides the blocks of a unit into runs that are written together. A run consists of data, of
    /// zeros, or of one lost block.
    fn runs(&self, unit: u64, blocks: &mut [BlockState], _: &Pg) -> Vec<Range<u64>> {
        let mut runs = Vec::new();
        let mut start = unit;
        let continues = |one: &BlockState, next: &BlockState| {
            std::mem::discriminant(one) == std::mem::discriminant(next) && !is_lost(one)
        };
        for run in blocks.chunk_by(continues) {
            let end = start + run.len() as u64;
            if run[0] != BlockState::Absent {
                runs.push(start..end);
            }
            start = end;
        }
        runs
    }

    fn smallest_runs(&self, run: Range<u64>, _: &Pg) -> Vec<Range<u64>> {
        run.map(|block| block..block + 1).collect()
    }

    fn copy_work(&self, blocks: &[BlockState]) -> Work {
        match blocks[0] {
            BlockState::Zero => Work::Write(Body::Zero { blocks: blocks.len() as u32 }),
            // The checksum covers the layer, so that of the lost content does not apply to the copy.
            BlockState::Lost { .. } => Work::Write(Body::Lost { crc: 0 }),
            _ => Work::Raw(concatenate(blocks)),
        }
    }
}

impl SweepScheme for ErasureCoded {
    /// Divides the blocks of a unit into runs that are written together. A run consists of whole
    /// rows that have data in the same shards, so their zeros take no space. A row with a lost
    /// block is a run of its own.
    fn runs(&self, unit: u64, blocks: &mut [BlockState], pg: &Pg) -> Vec<Range<u64>> {
        let layout = pg.layout();
        let mut runs = Vec::<Range<u64>>::new();
        let mut previous_zeros = None;
        for row in layout.rows_of(unit..unit + blocks.len() as u64) {
            let Range { start, end } = layout.blocks_of(row..row + 1);
            let row = &mut blocks[(start - unit) as usize..(end - unit) as usize];
            if row.iter().all(|state| *state == BlockState::Absent) {
                previous_zeros = None;
                continue;
            }
            let mut zeros = 0u16;
            for (shard, state) in row.iter_mut().enumerate() {
                if matches!(state, BlockState::Absent | BlockState::Zero) {
                    *state = BlockState::Zero;
                    zeros |= 1 << shard;
                }
            }
            let zeros = (!row.iter().any(is_lost)).then_some(zeros);
            match runs.last_mut() {
                Some(run) if zeros.is_some() && previous_zeros == zeros => run.end = end,
                _ => runs.push(start..end),
            }
            previous_zeros = zeros;
        }
        runs
    }

    fn smallest_runs(&self, run: Range<u64>, pg: &Pg) -> Vec<Range<u64>> {
        let layout = pg.layout();
        layout.rows_of(run).map(|row| layout.blocks_of(row..row + 1)).collect()
    }

    fn copy_work(&self, blocks: &[BlockState]) -> Work {
        Work::Rows(blocks.to_vec(), Siblings::default())
    }
}

pub(super) fn is_lost(state: &BlockState) -> bool {
    matches!(state, BlockState::Lost { .. })
}

/// Copies data blocks into one buffer.
fn concatenate(states: &[BlockState]) -> Bytes {
    let mut buffer = AlignedBuf::zeroed(states.len() * BLOCK_BYTES);
    for (to, state) in buffer.as_chunks_mut::<BLOCK_BYTES>().0.iter_mut().zip(states) {
        let BlockState::Data { data, .. } = state else { unreachable!("a run has one kind") };
        to.copy_from_slice(data);
    }
    buffer.freeze()
}
