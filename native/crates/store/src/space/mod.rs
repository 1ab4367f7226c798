//! Space management: allocates cells and decides when a released cell may be reused.
//!
//! A cell that a live log record references is pinned and is never reused, even if the record was
//! superseded; after a crash, replay would give its new content to the old owner. A released cell
//! stays quarantined until the log's tail has passed the record (docs/internals/store.md, rule 5).

mod free_map;
mod pinned_cells;

use shoal_types::mutant;

use crate::index::entry::bits;
use crate::ondisk::layout::Region;
use crate::space::free_map::FreeMap;
use crate::space::pinned_cells::PinnedCells;

pub struct Space {
    map: FreeMap,
    pinned: PinnedCells,
}

impl Space {
    pub fn new(cells: Region) -> Self {
        Self { map: FreeMap::new(cells), pinned: PinnedCells::default() }
    }

    /// Adds the cells by which the region has grown.
    pub fn grow(&mut self, old: Region, new: Region) {
        self.map.grow(old, new);
    }

    pub fn free(&self) -> u64 {
        self.map.free()
    }

    /// Returns the number of cells that are released but still pinned.
    pub fn quarantined(&self) -> u64 {
        self.pinned.released()
    }

    /// Returns the number of pinned cells, released or not.
    pub fn pinned(&self) -> u64 {
        self.pinned.cells()
    }

    pub fn bytes(&self) -> u64 {
        self.map.bytes() + self.pinned.bytes()
    }

    pub fn contains(&self, cell: u64) -> bool {
        self.map.contains(cell)
    }

    pub fn allocate(&mut self, want: u64) -> Option<(u64, u64)> {
        self.map.allocate(want)
    }

    pub fn take_if_free(&mut self, cell: u64) -> bool {
        self.map.take_if_free(cell)
    }

    pub fn empty_slot(&mut self) -> Option<u64> {
        self.map.empty_slot()
    }

    /// Marks a cell as used during recovery. Returns false if it already has an owner.
    pub fn claim(&mut self, cell: u64) -> bool {
        self.map.take(cell)
    }

    /// Pins `count` cells from `cell` for the record at `lsn`.
    pub fn pin(&mut self, lsn: u64, cell: u64, count: u64) {
        self.pinned.add(lsn, cell, count);
    }

    /// Quarantines the pinned cells that no owner has claimed, at the end of recovery.
    pub fn quarantine_orphans(&mut self) {
        self.pinned.release_all(|cell| self.map.take(cell));
    }

    /// Frees a cell, or quarantines it if it is pinned.
    pub fn release(&mut self, cell: u64) {
        mutant!(FreeNamed => return self.map.release(cell));
        if !self.pinned.release(cell) {
            self.map.release(cell);
        }
    }

    /// Unpins up to `limit` ranges whose records precede `tail`, and frees their released cells.
    /// Returns true when none is left.
    pub fn free_below(&mut self, tail: u64, limit: usize) -> bool {
        for _ in 0..limit {
            let Some((first, released)) = self.pinned.pop_below(tail) else { return true };
            bits(released).for_each(|bit| self.map.release(first + bit as u64));
        }
        false
    }
}
