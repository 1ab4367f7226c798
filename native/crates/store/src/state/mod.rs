//! The in-memory state of a store: the index, dirty blocks, checksums, tables and free space.
//!
//! Recovery builds it, and commits and background jobs modify it. It performs no I/O.

mod crc_overlay;
pub mod crc_table;
pub mod dirty;
mod overlays;
pub mod tables;
pub mod unsettled;

use std::collections::BTreeMap;

use shoal_types::VolumeId;

use crate::index::{ChunkKey, Entry, Index, IndexedBlock, Place, Stamp};
use crate::read::lookahead::Lookaheads;
use crate::space::Space;
use crate::state::crc_table::CrcTable;
use crate::state::dirty::{Content, Dirty, DirtyBlock, DirtyKey};
use crate::state::overlays::Overlays;
use crate::state::tables::Tables;
use crate::state::unsettled::Unsettled;

/// Blocks per chunk.
pub const CHUNK: u64 = crate::index::entry::BLOCKS as u64;

pub struct State {
    pub tables: Tables,
    pub index: Index,
    pub crcs: CrcTable,
    pub space: Space,
    pub dirty: Dirty,
    pub unsettled: Unsettled,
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
        let version = block.stamp.version;
        let listed = version > self.tables.watermark_row(volume, at.pg).watermark
            && block.content != Content::Absent;
        let old = self.dirty.insert(at.key(), at.bit(), block);
        if let Some(old) = &old {
            self.unsettled.remove(volume, at.pg, old.stamp.version, at.layer, at.block);
        }
        if listed {
            self.unsettled.insert(volume, at.pg, version, at.layer, at.block);
        }
        self.tables.raise_newest(volume, at.pg, version);
        self.overlays.insert(volume, at.key());
        old
    }

    /// Removes a block from the dirty map once the index has it.
    pub fn clean(&mut self, key: DirtyKey, bit: usize) {
        let Some(block) = self.dirty.remove(key, bit) else { return };
        let number = u64::from(key.chunk.chunk) * CHUNK + bit as u64;
        if let Some(row) = self.tables.layer(key.chunk.layer) {
            let version = block.stamp.version;
            self.unsettled.remove(row.volume, key.pg, version, key.chunk.layer, number);
        }
    }

    /// Replaces a chunk's entry and updates its layer's block count.
    pub fn set_entry(&mut self, pg: u32, entry: &Entry) {
        let before = self.index.entry(pg, entry.key).map_or(0, |e| e.cells().count() as u64);
        self.index.set(pg, entry);
        if self.lookaheads.has_pg(pg)
            && let Some(row) = self.tables.layer(entry.key.layer)
        {
            self.lookaheads.note_change(pg, (row.layer, u64::from(entry.key.chunk) * CHUNK));
        }
        let count = self.layer_blocks.entry(entry.key.layer).or_default();
        *count = *count + entry.cells().count() as u64 - before;
    }

    pub fn remove_entry(&mut self, pg: u32, key: ChunkKey) {
        self.set_entry(pg, &Entry::new(key));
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
        for (key, bit, block) in self.dirty.drain(dead) {
            if let Content::Direct { cell, .. } = block.content {
                self.space.release(cell);
            }
            if let Some(row) = self.tables.layer(key.chunk.layer) {
                let number = u64::from(key.chunk.chunk) * CHUNK + bit as u64;
                let version = block.stamp.version;
                self.unsettled.remove(row.volume, key.pg, version, key.chunk.layer, number);
            }
        }
    }

    pub fn blocks_stored(&self) -> u64 {
        self.layer_blocks.values().sum()
    }
}
