//! Cells and when they may be used again.
//!
//! A CELL THAT A LIVE LOG RECORD NAMES IS NEVER REUSED, even if the record was superseded: after
//! a crash replay would hand its new content to the old owner. Such cells wait here until the
//! log's tail has passed the record.

use crate::free_map::FreeMap;
use crate::index::entry::bits;
use crate::layout::Region;
use crate::mutants::planted;
use crate::named_cells::NamedCells;

pub struct Space {
    map: FreeMap,
    named: NamedCells,
}

impl Space {
    pub fn new(cells: Region) -> Self {
        Self { map: FreeMap::new(cells), named: NamedCells::default() }
    }

    pub fn free(&self) -> u64 {
        self.map.free()
    }

    /// Released, but still named.
    pub fn waiting(&self) -> u64 {
        self.named.released()
    }

    /// Cells that the log's tail pins, released or not.
    pub fn named(&self) -> u64 {
        self.named.cells()
    }

    pub fn bytes(&self) -> u64 {
        self.map.bytes() + self.named.bytes()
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

    pub fn whole_slot(&mut self) -> Option<u64> {
        self.map.whole_slot()
    }

    /// At start: this cell has an owner. False if it had one before.
    pub fn own(&mut self, cell: u64) -> bool {
        self.map.take(cell)
    }

    /// A record at `lsn` names these cells.
    pub fn name(&mut self, lsn: u64, cell: u64, count: u64) {
        self.named.add(lsn, cell, count);
    }

    /// At start, when all owners took theirs: named cells without an owner wait for the tail.
    pub fn quarantine_orphans(&mut self) {
        self.named.release_all(|cell| self.map.take(cell));
    }

    /// The owner does not need the cell any more.
    pub fn release(&mut self, cell: u64) {
        if planted!(FreeNamed) || !self.named.release(cell) {
            self.map.release(cell);
        }
    }

    /// Records below `tail` are gone from the log: frees what they named, so many pieces at a time. True when
    /// that was all.
    pub fn free_below(&mut self, tail: u64, most: usize) -> bool {
        for _ in 0..most {
            let Some((first, released)) = self.named.pop_below(tail) else { return true };
            bits(released).for_each(|bit| self.map.release(first + bit as u64));
        }
        false
    }
}
