//! The in-memory state of a store: the index, dirty blocks, checksums, tables and free space.
//!
//! Recovery builds it, and commits and background jobs modify it. It performs no I/O.

mod cache_budget;
mod census;
mod crc_cache;
mod crc_overlay;
pub mod crc_table;
pub mod dirty;
pub mod pack_backlog;
pub mod splits;
pub mod tables;

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;

use shoal_types::{LayerId, mutant};

use crate::index::entry::bits;
use crate::index::{ChunkKey, Index, IndexedBlock, Key, KeyRange, NotCached, Place, Stamp, Usage};
use crate::ondisk::layout::Layout;
use crate::params::Budget;
use crate::records::meta_record::EntryChange;
use crate::space::{Reservations, Space, runs_of};
use crate::state::cache_budget::CacheBudget;
use crate::state::census::Census;
use crate::state::crc_table::CrcTable;
use crate::state::dirty::{Content, Dirty, DirtyBlock, DirtyChunk};
use crate::state::pack_backlog::PackBacklog;
use crate::state::tables::Tables;

/// Blocks per chunk.
pub const CHUNK: u64 = crate::index::entry::BLOCKS as u64;

pub struct State {
    pub tables: Tables,
    pub index: Index,
    pub crcs: CrcTable,
    pub space: Space,
    pub dirty: Dirty,
    /// Number of data cells in the index, per local layer number.
    pub layer_blocks: BTreeMap<u32, u64>,
    pub reservations: Reservations,
    /// The number of data blocks minus the number of cells, for the layers in which they differ.
    /// Packed pieces with overwritten blocks can make it negative.
    pub layer_savings: BTreeMap<u32, i64>,
    pub backlog: PackBacklog,
    /// Blocks stored as lost since this start. The write with their data may still arrive, with the
    /// same version and stamp. After a restart the member rejoins, so any such write has a newer
    /// stamp.
    pub lost_blocks: HashSet<BlockAt>,
    census: Option<Census>,
    cache_budget: CacheBudget,
}

/// The newest state of a block, and where it was found.
pub enum Newest<'a> {
    Dirty(&'a DirtyBlock),
    Indexed(IndexedBlock),
    Nothing,
    /// The block is not dirty, and its index page is not in memory.
    NotCached,
}

/// The address of a block, by local PG, tree and layer numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct BlockAt {
    pub pg: u32,
    /// The PG's key space, which is its own number unless it is the half of a split.
    pub space: u32,
    pub tree: u32,
    pub layer: u32,
    pub block: u64,
}

impl BlockAt {
    /// Returns the address of another block of the same layer and PG.
    pub fn with(self, block: u64) -> Self {
        Self { block, ..self }
    }

    pub fn key(self) -> Key {
        let Self { space, tree, layer, block, .. } = self;
        Key { pg: space, chunk: ChunkKey { tree, chunk: (block / CHUNK) as u32, layer } }
    }

    pub fn bit(self) -> usize {
        (self.block % CHUNK) as usize
    }

    /// Returns the keys of the chunks of `count` blocks from this one.
    pub fn keys(self, count: u64) -> impl Iterator<Item = Key> {
        let chunks = self.block / CHUNK..=(self.block + count - 1) / CHUNK;
        chunks.map(move |chunk| self.with(chunk * CHUNK).key())
    }

    /// Returns the keys of those chunks in all layers of the volume.
    pub fn keys_of_all_layers(self, count: u64) -> KeyRange {
        let chunk = |block: u64| (block / CHUNK) as u32;
        KeyRange::of_chunks(self.space, self.tree, chunk(self.block), chunk(self.block + count - 1))
    }
}

impl State {
    /// Creates the state of an empty store with this layout.
    pub fn new(layout: &Layout, budget: Budget) -> Self {
        let mut state = Self {
            tables: Tables::default(),
            index: Index::default(),
            crcs: CrcTable::default(),
            space: Space::new(layout.cells, layout.pages),
            dirty: Dirty::default(),
            layer_blocks: BTreeMap::new(),
            reservations: Reservations::default(),
            layer_savings: BTreeMap::new(),
            backlog: PackBacklog::default(),
            lost_blocks: HashSet::new(),
            census: None,
            cache_budget: CacheBudget::default(),
        };
        state.set_memory_budget(budget.memory_bytes);
        state
    }

    /// Returns whether a census of the cells is running.
    pub fn has_census(&self) -> bool {
        self.census.is_some()
    }

    pub fn has_pg_data(&self, pg: u32) -> bool {
        self.tables.space_of(pg) != pg
            || self.index.has_pg(pg)
            || self.dirty.range(KeyRange::of_pg(pg)).next().is_some()
            || self.tables.is_lost(KeyRange::of_pg(pg))
            || self.tables.watermarks().any(|(_, of, _)| of == pg)
    }

    pub fn newest(&self, at: BlockAt) -> Newest<'_> {
        if let Some(block) = self.dirty.get(at.key(), at.bit()) {
            return Newest::Dirty(block);
        }
        match self.index.get(at.key()) {
            Ok(Some(entry)) => Newest::Indexed(entry.encoded().find(at.bit())),
            Ok(None) => Newest::Nothing,
            Err(NotCached) => Newest::NotCached,
        }
    }

    /// Returns the block's exact stamp, or `None` if it is settled or absent. An absent block has
    /// no stamp even while it is dirty, so that the outcome of a write does not depend on the
    /// progress of a fold.
    ///
    /// A write does not load a page whose versions are all below its own, so that gives `None` too.
    pub fn exact_stamp(&self, at: BlockAt) -> Option<Stamp> {
        match self.newest(at) {
            Newest::Dirty(block) => (block.content != Content::Absent).then_some(block.stamp),
            Newest::Indexed(found) => {
                (found.exact && found.place != Place::Absent).then_some(found.stamp)
            }
            Newest::Nothing | Newest::NotCached => None,
        }
    }

    /// Returns whether a write with `stamp` supersedes the block's content.
    pub fn is_older(&self, at: BlockAt, stamp: Stamp) -> bool {
        self.exact_stamp(at).is_none_or(|current| {
            stamp.version > current.version
                || (stamp.version == current.version && stamp.epoch > current.epoch)
        })
    }

    /// Returns whether the block has neither data nor a tombstone. Its page must be loaded.
    pub fn is_absent(&self, at: BlockAt) -> bool {
        match self.newest(at) {
            Newest::Dirty(block) => block.content == Content::Absent,
            Newest::Indexed(found) => found.place == Place::Absent,
            Newest::Nothing => true,
            Newest::NotCached => unreachable!("the op has loaded its pages"),
        }
    }

    /// Returns the runs of `blocks` that are not absent from the layer of `origin`, with one lookup for
    /// each chunk. Their pages must be loaded.
    pub fn present_ranges(&self, origin: BlockAt, blocks: Range<u64>) -> Vec<Range<u64>> {
        let mut ranges: Vec<Range<u64>> = Vec::new();
        for chunk in blocks.start / CHUNK..blocks.end.div_ceil(CHUNK) {
            let first = chunk * CHUNK;
            let present = bits(self.present_mask(origin.with(first).key()));
            for block in present.map(|bit| first + bit as u64).filter(|at| blocks.contains(at)) {
                match ranges.last_mut() {
                    Some(last) if last.end == block => last.end += 1,
                    _ => ranges.push(block..block + 1),
                }
            }
        }
        ranges
    }

    fn present_mask(&self, key: Key) -> u32 {
        let Ok(entry) = self.index.get(key) else { unreachable!("the op has loaded its pages") };
        let mut mask = entry.map_or(0, |entry| entry.encoded().present_mask());
        for (bit, block) in self.dirty.chunk(key).into_iter().flat_map(DirtyChunk::iter) {
            if block.content == Content::Absent {
                mask &= !(1 << bit);
            } else {
                mask |= 1 << bit;
            }
        }
        mask
    }

    /// Returns whether the index has a cell for the block, which a fold can overwrite in place.
    pub fn has_cell(&self, at: BlockAt) -> Result<bool, NotCached> {
        Ok(self.cell_mask(at.key())? >> at.bit() & 1 == 1)
    }

    /// Returns the mask of the chunk's blocks for which the index has a cell.
    pub fn cell_mask(&self, key: Key) -> Result<u32, NotCached> {
        Ok(self.index.get(key)?.map_or(0, |entry| entry.encoded().cell_mask()))
    }

    /// Applies a durable change of the index, without freeing any cell or setting its checksums.
    pub fn replay_change(&mut self, change: EntryChange<'_>) {
        self.index.set(change.pg, change.entry, change.added_bytes.into());
        let written = change.written().map(|(cell, _)| cell);
        runs_of(written.chain(change.packed())).for_each(|run| self.space.set_indexed(run, true));
        self.count_usage(change.entry.key().layer, change.added);
        mutant!(FreedCellNotLogged => return);
        runs_of(change.freed()).for_each(|run| self.space.set_indexed(run, false));
    }

    fn count_usage(&mut self, layer: u32, added: Usage) {
        if added.cells != 0 {
            let count = self.layer_blocks.entry(layer).or_default();
            *count = count.saturating_add_signed(added.cells.into());
        }
        if added.blocks != added.cells {
            let saved = self.layer_savings.entry(layer).or_default();
            *saved += i64::from(added.blocks) - i64::from(added.cells);
            if *saved == 0 {
                self.layer_savings.remove(&layer);
            }
        }
    }

    /// Applies a change of the index that has become durable, and frees the cells that it released.
    pub fn apply_change(&mut self, change: EntryChange<'_>) {
        self.replay_change(change);
        self.census.iter_mut().for_each(|census| census.follow(change));
        self.crcs.set_all(change.written());
        self.update_reservation(change.entry.key().layer);
        self.space.release_all(change.freed());
    }

    /// Counts the cells of a layer, given by its local number, towards its reservation.
    pub fn update_reservation(&mut self, layer: u32) {
        if !self.reservations.is_empty()
            && let Some(row) = self.tables.layer(layer)
        {
            let held = self.cells_held(row.layer);
            self.reservations.set_held(row.volume, row.layer, held);
        }
    }

    /// Returns the number of a live layer's cells that count towards its reservation. None does while it
    /// has packed data, because a piece keeps all of its cells until its last block is overwritten.
    pub fn cells_held(&self, layer: LayerId) -> u64 {
        let number = self.tables.live_layer(layer);
        let number = number.filter(|number| !self.layer_savings.contains_key(number));
        number.and_then(|number| self.layer_blocks.get(&number)).copied().unwrap_or(0)
    }

    /// Returns whether the records before `lsn` have left no dirty block, except for a purge.
    pub fn is_folded_below(&self, lsn: u64) -> bool {
        self.dirty.from(Key::MIN).all(|(key, chunk)| {
            chunk.iter().all(|(_, block)| block.lsn >= lsn)
                || self.tables.layer(key.chunk.layer).is_none()
        })
    }

    /// Drops the dirty blocks of deleted layers and dropped PGs.
    pub fn drop_dirty(&mut self, dead: Vec<Key>) {
        for key in dead {
            self.dirty.remove_if(key, |_, block| {
                if let Content::Direct { cell, .. } = block.content {
                    self.space.release(cell);
                }
                true
            });
        }
    }

    /// Returns the number of a layer's data blocks in the index, packed or not.
    pub fn blocks_of(&self, layer: u32) -> u64 {
        let cells = self.layer_blocks.get(&layer).copied().unwrap_or(0);
        cells.saturating_add_signed(self.layer_savings.get(&layer).copied().unwrap_or(0))
    }

    pub fn blocks_stored(&self) -> u64 {
        self.layer_blocks.values().sum()
    }
}
