//! The dirty map: the newest state of each block that is in the data log but not yet folded.
//!
//! Commits and replay insert blocks, and folds and purges remove them. The map also maintains the
//! memory and space totals that admission control uses. Each change covers a run of blocks, so that a
//! large write looks up each of its chunks once.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

use bytes::Bytes;
use shoal_types::BLOCK_BYTES;

use crate::index::entry::bits;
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
    /// The LSN of the batch that holds the block's log record.
    pub lsn: u64,
    pub stamp: Stamp,
    pub content: Content,
    /// Whether the block has a cell reserved, because moving it from the log to its place may need
    /// a new one.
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
        bits(self.mask).zip(&self.blocks)
    }

    /// Iterates over the runs of dirty blocks that have the same stamp, each as a mask.
    pub fn stamps(&self) -> impl Iterator<Item = (u32, Stamp)> {
        let mut positions = bits(self.mask);
        self.blocks.chunk_by(|one, next| one.stamp == next.stamp).map(move |run| {
            let mask = positions.by_ref().take(run.len()).fold(0, |mask, bit| mask | 1 << bit);
            (mask, run[0].stamp)
        })
    }

    fn rank(&self, bit: usize) -> usize {
        (self.mask & ((1 << bit) - 1)).count_ones() as usize
    }

    /// Sets a block to what `replace` makes of its present state.
    fn update(&mut self, bit: usize, replace: impl FnOnce(Option<&DirtyBlock>) -> DirtyBlock) {
        // A run appends most of its blocks, which needs no count of the bits below.
        let rank = if self.mask >> bit == 0 { self.blocks.len() } else { self.rank(bit) };
        if self.mask >> bit & 1 == 1 {
            self.blocks[rank] = replace(Some(&self.blocks[rank]));
        } else {
            self.mask |= 1 << bit;
            self.blocks.insert(rank, replace(None));
        }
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
    totals: Totals,
}

/// The totals of the dirty blocks, which are those in the log that have not been moved to their
/// final places.
#[derive(Default)]
struct Totals {
    blocks: u64,
    /// Number of blocks whose data is in memory.
    inline: u64,
    reserved: u64,
    /// Number of blocks that were written directly to a new cell.
    direct: u64,
    /// Number of blocks whose fold might free a cell.
    freeing: u64,
    /// Number of blocks whose fold is known to free a cell.
    reclaimable: u64,
}

impl Totals {
    #[inline]
    fn count(&mut self, block: &DirtyBlock, add: bool) {
        let is_inline = matches!(block.content, Content::Inline { .. });
        let sign = |total: u64, part: u64| if add { total + part } else { total.strict_sub(part) };
        self.blocks = sign(self.blocks, 1);
        self.inline = sign(self.inline, u64::from(is_inline));
        self.reserved = sign(self.reserved, u64::from(block.reserves));
        self.direct = sign(self.direct, u64::from(matches!(block.content, Content::Direct { .. })));
        self.freeing = sign(self.freeing, u64::from(!is_inline || block.frees));
        self.reclaimable = sign(self.reclaimable, u64::from(block.frees));
    }
}

impl Dirty {
    /// Sets the blocks `bits` of one chunk, which must be at least one. `replace` receives each block's
    /// position and present state, and must release the cell of a state that it supersedes.
    pub fn update(
        &mut self,
        key: Key,
        bits: Range<usize>,
        mut replace: impl FnMut(usize, Option<&DirtyBlock>) -> DirtyBlock,
    ) {
        assert!(!bits.is_empty(), "no dirty chunk is empty");
        let chunk = self.pgs.get_or_insert(key.pg, BTreeMap::new()).entry(key.chunk).or_default();
        if chunk.mask == 0 {
            self.chunk_count += 1;
            // Random writes leave most chunks with one dirty block.
            chunk.blocks.reserve_exact(bits.len());
        }
        for bit in bits {
            chunk.update(bit, |old| {
                let block = replace(bit, old);
                self.totals.count(&block, true);
                if let Some(old) = old {
                    assert!(old.lsn <= block.lsn, "a block is replaced in log order");
                    self.totals.count(old, false);
                }
                block
            });
        }
    }

    /// Removes a block if it is dirty.
    pub fn remove(&mut self, key: Key, bit: usize) {
        self.remove_if(key, |other, _| other == bit);
    }

    /// Removes those dirty blocks of a chunk that `is_removed` selects by their position and state.
    pub fn remove_if(&mut self, key: Key, mut is_removed: impl FnMut(usize, &DirtyBlock) -> bool) {
        let Some(chunks) = self.pgs.get_mut(&key.pg) else { return };
        let Entry::Occupied(mut entry) = chunks.entry(key.chunk) else { return };
        let DirtyChunk { mask, blocks } = entry.get_mut();
        let mut positions = bits(*mask);
        blocks.retain(|block| {
            let bit = positions.next().expect("the mask has a bit for each block");
            let is_kept = !is_removed(bit, block);
            if !is_kept {
                *mask &= !(1 << bit);
                self.totals.count(block, false);
            }
            is_kept
        });
        if blocks.is_empty() {
            entry.remove();
            self.chunk_count -= 1;
            if chunks.is_empty() {
                self.pgs.remove(&key.pg);
            }
        }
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

    pub fn is_empty(&self) -> bool {
        self.chunk_count == 0
    }

    pub fn blocks(&self) -> u64 {
        self.totals.blocks
    }

    pub fn chunk_count(&self) -> u64 {
        self.chunk_count
    }

    pub fn bytes(&self) -> u64 {
        self.totals.blocks * OVERHEAD_BYTES + self.totals.inline * BLOCK_BYTES as u64
    }

    /// Returns the number of cells that folding everything may need.
    pub fn reserved(&self) -> u64 {
        self.totals.reserved
    }

    /// Returns the number of cells that the blocks have taken or reserved.
    pub fn taken(&self) -> u64 {
        self.totals.direct + self.totals.reserved
    }

    /// Returns whether a fold might free cells.
    pub fn may_free(&self) -> bool {
        self.totals.freeing > 0
    }

    /// Returns the number of cells that folding everything is known to free.
    pub fn reclaimable(&self) -> u64 {
        self.totals.reclaimable
    }
}
