//! Plans a read that the caller executes itself, without submitting an op.
//!
//! A plan is a snapshot of the lookup. It pins nothing, so a fold may overwrite or free the cells
//! before they are read. Their checksums then fail, and the caller submits an ordinary read. Data that
//! passes is what the blocks held when the plan was made.

use bytes::Bytes;
use shoal_types::checksum::block_crc_before;
use shoal_types::{BLOCK_BYTES, BlockBytes, BlockState, LayerId, mutant};

use super::{BlockRun, Fetch};
use crate::context::Context;
use crate::index::Image;
use crate::ondisk::codec::Seal;
use crate::ondisk::layout::{CELL_BYTES, LOG_DEVICE_OFFSET};
use crate::state::crc_table::CrcTable;
use crate::write::change::{DIRECT_BLOCKS_MIN, check_range};
use crate::write::queue::CommitQueue;

/// The result of [`Store::plan_read`](crate::Store::plan_read).
#[derive(Debug)]
pub enum ReadPlan {
    /// The content of the blocks, which needs no disk access.
    InMemory(Vec<BlockState>),
    /// The blocks are in consecutive cells.
    OnDisk(CellRead),
}

/// One read of data, and the checksums that its result must have or the page that holds them.
#[derive(Debug)]
pub struct CellRead {
    cell: u64,
    layer: LayerId,
    block: u64,
    /// The expected checksum of each block. `None` stands for the checksum in `page`.
    crcs: Vec<Option<u32>>,
    page: Option<Image>,
    seal: Seal,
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

    /// Returns the position of the checksum page that must be read too, in bytes. It has the size of a block.
    pub fn page_offset(&self) -> Option<u64> {
        self.page.map(|image| image.cell * CELL_BYTES)
    }

    /// Converts the bytes that were read to blocks. Returns `None` if any fails its checksum, or if `page` is
    /// needed and fails its own.
    ///
    /// # Panics
    /// If `data` is shorter than [`Self::bytes`].
    pub fn verify(&self, data: Bytes, page: &[u8]) -> Option<Vec<BlockState>> {
        if self.page.is_some_and(|image| self.seal.sum(page) != image.crc) {
            return None;
        }
        let verified = |(block, crc): (u64, &Option<u32>)| {
            let crc = crc.unwrap_or_else(|| CrcTable::stored(self.cell + block - self.block, page));
            let end = (block + 1 - self.block) as usize * BLOCK_BYTES;
            let bytes = BlockBytes::within(&data, end - BLOCK_BYTES..end);
            let is_intact = block_crc_before(self.layer, block, &bytes, &data[end..]) == crc;
            is_intact.then_some(BlockState::Data { data: bytes, crc })
        };
        (self.block..).zip(&self.crcs).map(verified).collect()
    }
}

impl Context {
    /// Keeps the page of checksums that a direct read has fetched (see
    /// [`Store::cache_checksums`](crate::Store::cache_checksums)).
    pub fn cache_checksums(&mut self, read: &CellRead, page: &[u8]) {
        let current = self.state.crcs.page(CrcTable::page_number(read.cell));
        // A checkpoint may have replaced the page, and dropped the newer checksums from the overlay.
        if read.page.is_some() && current == read.page {
            let is_sequential = read.crcs.len() as u64 >= DIRECT_BLOCKS_MIN;
            for cell in (read.cell..).take(read.crcs.len()) {
                self.state.cache_checksums(cell, page, is_sequential);
            }
        }
    }

    /// Returns the checksum page of `count` cells, if it is only one and is on the same device.
    fn checksum_page(&self, cell: u64, count: u64) -> Option<Image> {
        let number = CrcTable::page_number(cell);
        let image = self.state.crcs.page(number)?;
        let is_one = number == CrcTable::page_number(cell + count - 1);
        (is_one && image.cell * CELL_BYTES < LOG_DEVICE_OFFSET).then_some(image)
    }

    /// Plans a read that another thread can make directly from the disk (see
    /// [`Store::plan_read`](crate::Store::plan_read)).
    pub fn plan_read(&self, run: BlockRun, queue: &CommitQueue) -> Option<ReadPlan> {
        let (pg, layer, block, blocks) = run;
        let count = u64::from(blocks);
        check_range(block, count).ok()?;
        let must_wait = queue.last_touching(pg, layer, block, count).is_some();
        mutant!(PlannedReadOvertakes => let must_wait = false);
        if must_wait {
            return None;
        }
        let tables = &self.state.tables;
        let at = tables
            .locate(pg, layer, block)
            .filter(|at| !tables.is_lost(at.keys_of_all_layers(count)))?;
        let mut states = Vec::new();
        let mut crcs = Vec::new();
        let mut first = None;
        let mut is_plain = true;
        self.state
            .look_up_run(at, count, |_, fetch| match fetch {
                Fetch::State(BlockState::Pass) => states.push(BlockState::Absent),
                Fetch::State(state) => states.push(state),
                Fetch::Cell { cell, crc }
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
            Some(_) if !states.is_empty() => None,
            Some(cell) => {
                let page = if crcs.contains(&None) {
                    Some(self.checksum_page(cell, count)?)
                } else {
                    None
                };
                self.reads.count(page.is_some());
                Some(ReadPlan::OnDisk(CellRead { cell, layer, block, crcs, page, seal: self.seal }))
            }
        }
    }
}
