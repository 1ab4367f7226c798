//! The in-memory state of a store: the index, dirty blocks, checksums, tables and free space.
//!
//! Recovery builds it, and commits and background jobs modify it. It performs no I/O.

mod crc_overlay;
pub mod crc_table;
pub mod dirty;
pub mod ordered_map;
mod overlays;
pub mod tables;

use std::collections::BTreeMap;

use shoal_types::VolumeId;

use crate::index::{ChunkKey, EncodedEntry, Index, IndexedBlock, Place, Stamp};
use crate::read::lookahead::Lookaheads;
use crate::space::Space;
use crate::state::crc_table::CrcTable;
use crate::state::dirty::{Content, Dirty, DirtyBlock, DirtyKey};
use crate::state::overlays::Overlays;
use crate::state::tables::Tables;

/// Blocks per chunk.
pub const CHUNK: u64 = crate::index::entry::BLOCKS as u64;

pub struct State {
    pub tables: Tables,
    pub index: Index,
    pub crcs: CrcTable,
    pub space: Space,
    pub dirty: Dirty,

    pub overlays: Overlays,
    pub lookaheads: Lookaheads,
    /// Number of data cells in the index, per local layer number.
    pub layer_blocks: BTreeMap<u32, u64>,
}

/// The newest state of a block, and where it was found.
pub enum Newest<'a> {
    Dirty(&'a DirtyBlock),
    Indexed(IndexedBlock),
    Nothing,
}

/// The address of a block, by local PG and layer numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct BlockAt {
    pub pg: u32,
    pub layer: u32,
    pub block: u64,
}

impl BlockAt {
    pub fn key(self) -> DirtyKey {
        let chunk = ChunkKey { layer: self.layer, chunk: (self.block / CHUNK) as u32 };
        DirtyKey { pg: self.pg, chunk }
    }

    pub fn bit(self) -> usize {
        (self.block % CHUNK) as usize
    }
}

impl State {
    pub fn has_pg_data(&self, pg: u32) -> bool {
        self.index.pages_of(pg).next().is_some()
            || self.dirty.chunks_of_pg(pg).next().is_some()
            || self.tables.watermarks().any(|(_, of, _)| of == pg)
    }

    pub fn newest(&self, at: BlockAt) -> Newest<'_> {
        if let Some(block) = self.dirty.get(at.key(), at.bit()) {
            return Newest::Dirty(block);
        }
        self.index.find(at.pg, at.layer, at.block).map_or(Newest::Nothing, Newest::Indexed)
    }

    /// Returns the block's exact stamp, or `None` if it is settled or absent. An absent block has
    /// no stamp even while it is dirty, so that the outcome of a write does not depend on the
    /// progress of a fold.
    pub fn exact_stamp(&self, at: BlockAt) -> Option<Stamp> {
        match self.newest(at) {
            Newest::Dirty(block) => (block.content != Content::Absent).then_some(block.stamp),
            Newest::Indexed(found) => {
                (found.exact && found.place != Place::Absent).then_some(found.stamp)
            }
            Newest::Nothing => None,
        }
    }

    /// Returns whether a write with `stamp` supersedes the block's content.
    pub fn is_older(&self, at: BlockAt, stamp: Stamp) -> bool {
        self.exact_stamp(at).is_none_or(|current| {
            stamp.version > current.version
                || (stamp.version == current.version && stamp.epoch > current.epoch)
        })
    }

    /// Returns whether the block has neither data nor a tombstone.
    pub fn is_absent(&self, at: BlockAt) -> bool {
        match self.newest(at) {
            Newest::Dirty(block) => block.content == Content::Absent,
            Newest::Indexed(found) => found.place == Place::Absent,
            Newest::Nothing => true,
        }
    }

    /// Returns whether the index has a cell for the block, which a fold can overwrite in place.
    pub fn has_cell(&self, at: BlockAt) -> bool {
        let found = self.index.find(at.pg, at.layer, at.block);
        found.is_some_and(|f| matches!(f.place, Place::Cell(_)))
    }

    /// Sets the block's newest state. Returns the dirty block that it replaces.
    pub fn put_dirty(
        &mut self,
        volume: VolumeId,
        at: BlockAt,
        block: DirtyBlock,
    ) -> Option<DirtyBlock> {
        self.tables.raise_newest(volume, at.pg, block.stamp.version);
        self.overlays.insert(volume, at.key());
        self.dirty.insert(at.key(), at.bit(), block)
    }

    /// Replaces a chunk's entry, which gains `added_cells` data cells. `None` removes it.
    pub fn set_entry(&mut self, key: DirtyKey, entry: Option<EncodedEntry<'_>>, added_cells: i64) {
        let DirtyKey { pg, chunk } = key;
        match entry {
            Some(entry) => self.index.set_encoded(pg, chunk, entry),
            None => self.index.remove(pg, chunk),
        }
        if self.lookaheads.has_pg(pg)
            && let Some(row) = self.tables.layer(chunk.layer)
        {
            self.lookaheads.note_change(pg, (row.layer, u64::from(chunk.chunk) * CHUNK));
        }
        let count = self.layer_blocks.entry(chunk.layer).or_default();
        *count = count.strict_add_signed(added_cells);
    }

    pub fn remove_entry(&mut self, pg: u32, chunk: ChunkKey) {
        let cells = self.index.entry(pg, chunk).map_or(0, |entry| entry.cells().count());
        self.set_entry(DirtyKey { pg, chunk }, None, -(cells as i64));
    }

    /// Removes a chunk of a deleted layer or a dropped PG from the map of overlays.
    pub fn forget_overlay(&mut self, key: DirtyKey) {
        if let Some(row) = self.tables.layer(key.chunk.layer) {
            self.overlays.remove(row.volume, key);
        }
    }

    /// Drops the dirty blocks of deleted layers and dropped PGs.
    pub fn drop_dirty(&mut self, dead: Vec<DirtyKey>) {
        dead.iter().for_each(|key| self.forget_overlay(*key));
        for block in self.dirty.drain(dead) {
            if let Content::Direct { cell, .. } = block.content {
                self.space.release(cell);
            }
        }
    }

    pub fn blocks_stored(&self) -> u64 {
        self.layer_blocks.values().sum()
    }
}
