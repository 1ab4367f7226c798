//! The dirty map: the newest state of each block that is in the data log but not yet folded.
//!
//! Commits and replay insert blocks, and folds and purges remove them. The map also maintains the
//! memory and space totals that admission control uses.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use shoal_types::BLOCK_BYTES;

use crate::index::{ChunkKey, Key, KeyRange, Stamp};
use crate::ondisk::batch::LogPoint;
use crate::ordered_map::OrderedMap;
use crate::records::data_record::{Run, RunBody};

/// The newest content of a block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    Inline { data: Bytes, crc: u32 },
    Direct { cell: u64, crc: u32 },
    Zero,
    Pass,
    Absent,
}

impl Content {
    /// Returns the content of block `i` of a run. `inline` provides the data if that is in the log.
    pub fn of_run(run: &Run, i: usize, inline: impl FnOnce(Range<usize>) -> Bytes) -> Self {
        match &run.body {
            RunBody::Inline { crcs } | RunBody::Renamed { crcs } => {
                Self::Inline { data: inline(i * BLOCK_BYTES..(i + 1) * BLOCK_BYTES), crc: crcs[i] }
            }
            RunBody::Direct { cell, crcs } => Self::Direct { cell: cell + i as u64, crc: crcs[i] },
            RunBody::Zero => Self::Zero,
            RunBody::Pass => Self::Pass,
            RunBody::Absent => Self::Absent,
        }
    }

    pub fn is_data(&self) -> bool {
        matches!(self, Self::Inline { .. } | Self::Direct { .. })
    }
}

#[derive(Clone, Debug)]
pub struct DirtyBlock {
    /// LSN of the batch that holds the record.
    pub lsn: u64,
    pub stamp: Stamp,
    pub content: Content,
    /// Whether folding it may need a new cell.
    pub reserves: bool,
    /// Whether folding it frees the cell that the index holds for this block, or is expected to
    /// return a reservation that was made because its index page was not in memory.
    pub frees: bool,
}

#[derive(Default)]
pub struct DirtyChunk {
    mask: u32,
    /// One element per set bit of `mask`, in bit order.
    blocks: Vec<DirtyBlock>,
}

impl DirtyChunk {
    pub fn get(&self, bit: usize) -> Option<&DirtyBlock> {
        (self.mask >> bit & 1 == 1).then(|| &self.blocks[self.rank(bit)])
    }

    pub fn iter(&self) -> impl Iterator<Item = (usize, &DirtyBlock)> + Clone {
        crate::index::entry::bits(self.mask).zip(&self.blocks)
    }

    fn rank(&self, bit: usize) -> usize {
        (self.mask & ((1 << bit) - 1)).count_ones() as usize
    }

    fn insert(&mut self, bit: usize, block: DirtyBlock) -> Option<DirtyBlock> {
        let rank = self.rank(bit);
        if self.mask >> bit & 1 == 1 {
            return Some(std::mem::replace(&mut self.blocks[rank], block));
        }
        self.mask |= 1 << bit;
        // Random writes leave most chunks with one dirty block.
        if self.blocks.is_empty() {
            self.blocks.reserve_exact(1);
        }
        self.blocks.insert(rank, block);
        None
    }

    fn remove(&mut self, bit: usize) -> Option<DirtyBlock> {
        if self.mask >> bit & 1 == 0 {
            return None;
        }
        let rank = self.rank(bit);
        self.mask &= !(1 << bit);
        Some(self.blocks.remove(rank))
    }
}

/// The dirty blocks that the running fold has taken. Ops run between the slices of planning: a block
/// that is superseded before it is planned is omitted, and a planned block belongs to the fold.
#[derive(Clone, Copy)]
pub struct FoldScope {
    /// The fold covers all records before this position.
    pub cut: LogPoint,
    /// The first chunk that is not planned yet.
    pub next: Key,
}

impl FoldScope {
    pub const NONE: Self = Self { cut: LogPoint { lsn: 0, chain: 0 }, next: Key::MIN };

    /// Returns whether the fold has planned this chunk, so that its cells may change owner.
    pub fn has_planned(self, key: Key) -> bool {
        key < self.next
    }

    /// Returns whether the fold is moving this dirty block, in which case the index will own its cell.
    pub fn owns(self, key: Key, lsn: u64) -> bool {
        self.has_planned(key) && lsn < self.cut.lsn
    }
}

/// Estimated memory per dirty block, excluding its data, in bytes.
const OVERHEAD_BYTES: u64 = size_of::<DirtyBlock>() as u64 + 16;

#[derive(Default)]
pub struct Dirty {
    /// The chunks of each PG that has any, by PG number.
    pgs: OrderedMap<u32, BTreeMap<ChunkKey, DirtyChunk>>,
    chunk_count: u64,
    blocks: u64,
    bytes: u64,
    reserved: u64,
    /// Number of blocks whose fold might free a cell.
    freeing: u64,
    /// Number of blocks whose fold is known to free a cell.
    reclaimable: u64,
}

impl Dirty {
    /// Returns the replaced block. The caller must release its cell.
    pub fn insert(&mut self, key: Key, bit: usize, block: DirtyBlock) -> Option<DirtyBlock> {
        let lsn = block.lsn;
        self.count(&block, true);
        let chunk = self.pgs.get_or_insert(key.pg, BTreeMap::new()).entry(key.chunk).or_default();
        self.chunk_count += u64::from(chunk.mask == 0);
        let old = chunk.insert(bit, block);
        if let Some(old) = &old {
            assert!(old.lsn <= lsn, "a block is replaced in log order");
            self.count(old, false);
        }
        old
    }

    pub fn remove(&mut self, key: Key, bit: usize) -> Option<DirtyBlock> {
        self.remove_if(key, bit, |_| true)
    }

    /// Removes a block if it is dirty and `is_removed` accepts it.
    pub fn remove_if(
        &mut self,
        key: Key,
        bit: usize,
        is_removed: impl Fn(&DirtyBlock) -> bool,
    ) -> Option<DirtyBlock> {
        let chunk = self.pgs.get_mut(&key.pg)?.get_mut(&key.chunk)?;
        chunk.get(bit).filter(|block| is_removed(block))?;
        let old = chunk.remove(bit)?;
        if chunk.mask == 0 {
            self.take_chunk(key);
        }
        self.count(&old, false);
        Some(old)
    }

    fn take_chunk(&mut self, key: Key) -> DirtyChunk {
        let chunks = self.pgs.get_mut(&key.pg).expect("the PG has a dirty chunk");
        let chunk = chunks.remove(&key.chunk).expect("the chunk is dirty");
        if chunks.is_empty() {
            self.pgs.remove(&key.pg);
        }
        self.chunk_count -= 1;
        chunk
    }

    pub fn get(&self, key: Key, bit: usize) -> Option<&DirtyBlock> {
        self.chunk(key)?.get(bit)
    }

    pub fn chunk(&self, key: Key) -> Option<&DirtyChunk> {
        self.pgs.get(&key.pg)?.get(&key.chunk)
    }

    /// Iterates over the chunks from `first` on, in order.
    pub fn from(&self, first: Key) -> impl Iterator<Item = (Key, &DirtyChunk)> + '_ {
        self.pgs.range(first.pg..).flat_map(move |(&pg, chunks)| {
            let from = if pg == first.pg { first.chunk } else { ChunkKey::MIN };
            chunks.range(from..).map(move |(&chunk, blocks)| (Key { pg, chunk }, blocks))
        })
    }

    pub fn range(&self, keys: KeyRange) -> impl Iterator<Item = (Key, &DirtyChunk)> + '_ {
        let KeyRange { pg, first, last } = keys;
        let chunks = self.pgs.get(&pg).into_iter().flat_map(move |all| all.range(first..=last));
        chunks.map(move |(&chunk, blocks)| (Key { pg, chunk }, blocks))
    }

    /// Removes whole chunks of deleted layers or dropped PGs, and returns their blocks.
    pub fn drain(&mut self, keys: Vec<Key>) -> Vec<DirtyBlock> {
        let blocks: Vec<_> = keys.into_iter().flat_map(|key| self.take_chunk(key).blocks).collect();
        blocks.iter().for_each(|block| self.count(block, false));
        blocks
    }

    pub fn is_empty(&self) -> bool {
        self.chunk_count == 0
    }

    pub fn blocks(&self) -> u64 {
        self.blocks
    }

    pub fn chunk_count(&self) -> u64 {
        self.chunk_count
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the number of cells that folding everything may need.
    pub fn reserved(&self) -> u64 {
        self.reserved
    }

    /// Returns whether a fold might free cells.
    pub fn may_free(&self) -> bool {
        self.freeing > 0
    }

    /// Returns the number of cells that folding everything is known to free.
    pub fn reclaimable(&self) -> u64 {
        self.reclaimable
    }

    fn count(&mut self, block: &DirtyBlock, add: bool) {
        let data = matches!(block.content, Content::Inline { .. });
        let bytes = OVERHEAD_BYTES + if data { BLOCK_BYTES as u64 } else { 0 };
        let sign = |total: u64, part: u64| if add { total + part } else { total.strict_sub(part) };
        self.blocks = sign(self.blocks, 1);
        self.bytes = sign(self.bytes, bytes);
        self.reserved = sign(self.reserved, u64::from(block.reserves));
        self.freeing = sign(self.freeing, u64::from(!data || block.frees));
        self.reclaimable = sign(self.reclaimable, u64::from(block.frees));
    }
}
