//! Plans a read that the caller executes itself, without submitting an op.
//!
//! A plan is a snapshot of the lookup. It pins nothing, so a fold may overwrite or free the cells
//! before they are read. Their checksums then fail, and the caller submits an ordinary read. Data that
//! passes is what the blocks held when the plan was made.

use bytes::Bytes;
use shoal_types::checksum::block_crc_before;
use shoal_types::{BLOCK_BYTES, BlockState, LayerId, mutant};

use super::{BlockRun, Fetch};
use crate::ondisk::layout::CELL_BYTES;
use crate::state::State;
use crate::write::change::check_range;
use crate::write::queue::CommitQueue;

/// The result of [`Store::plan_read`](crate::Store::plan_read).
#[derive(Debug)]
pub enum ReadPlan {
    /// The content of the blocks, which needs no disk access.
    InMemory(Vec<BlockState>),
    /// The blocks are in consecutive cells.
    OnDisk(CellRead),
}

/// One disk read, and the checksums that its result must have.
#[derive(Debug)]
pub struct CellRead {
    cell: u64,
    layer: LayerId,
    block: u64,
    crcs: Vec<u32>,
}

impl CellRead {
    /// Returns the position on the disk, in bytes.
    pub fn offset(&self) -> u64 {
        self.cell * CELL_BYTES
    }

    /// Returns the number of bytes to read.
    pub fn bytes(&self) -> usize {
        self.crcs.len() * BLOCK_BYTES
    }

    /// Converts the bytes that were read to blocks. Returns `None` if any fails its checksum.
    ///
    /// # Panics
    /// If `data` is shorter than [`Self::bytes`].
    pub fn verify(&self, mut data: Bytes) -> Option<Vec<BlockState>> {
        let verified = |(block, &crc)| {
            let bytes = data.split_to(BLOCK_BYTES);
            let is_intact = block_crc_before(self.layer, block, &bytes, &data) == crc;
            is_intact.then_some(BlockState::Data { data: bytes, crc })
        };
        (self.block..).zip(&self.crcs).map(verified).collect()
    }
}

impl State {
    /// See [`Store::plan_read`](crate::Store::plan_read).
    pub fn plan_read(&self, run: BlockRun, queue: &CommitQueue) -> Option<ReadPlan> {
        let (pg, layer, block, blocks) = run;
        let count = u64::from(blocks);
        check_range(block, count).ok()?;
        let must_wait = queue.last_touching(pg, layer, block, count).is_some();
        mutant!(PlannedReadOvertakes => let must_wait = false);
        if must_wait {
            return None;
        }
        let tables = &self.tables;
        let at = tables
            .locate(pg, layer, block)
            .filter(|at| !tables.is_lost(at.keys_of_all_layers(count)))?;
        let mut states = Vec::new();
        let mut crcs = Vec::new();
        let mut first = None;
        let mut is_plain = true;
        self.look_up_run(at, count, |_, fetch| match fetch {
            Fetch::State(BlockState::Pass) => states.push(BlockState::Absent),
            Fetch::State(state) => states.push(state),
            Fetch::Cell { cell, crc: Some(crc) }
                if cell == *first.get_or_insert(cell) + crcs.len() as u64 =>
            {
                crcs.push(crc)
            }
            Fetch::Cell { .. } | Fetch::Packed { .. } => is_plain = false,
        })
        .ok()?;
        match first {
            _ if !is_plain => None,
            None => Some(ReadPlan::InMemory(states)),
            Some(cell) => {
                states.is_empty().then_some(ReadPlan::OnDisk(CellRead { cell, layer, block, crcs }))
            }
        }
    }
}
