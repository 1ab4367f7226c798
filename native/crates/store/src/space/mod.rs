//! Space management: allocates cells and decides when a released cell may be reused.
//!
//! A cell that a live log record references is pinned and is never reused, even if the record was
//! superseded; after a crash, replay would give its new content to the old owner. A released cell
//! stays quarantined until the log's tail has passed the record (docs/internals/store.md, rule 5).
//!
//! The root stores which cells the index references, so that a start does not have to read the index.

mod cell_set;
mod free_map;
mod pinned_cells;
mod reservations;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use shoal_types::mutant;

use crate::index::entry::bits;
use crate::ondisk::layout::{Region, SLOT_CELLS, ZONE_CELLS, ZONE_SLOTS};
use crate::records::root::RootRecord;
use crate::space::cell_set::CellSet;
use crate::space::free_map::FreeMap;
use crate::space::pinned_cells::PinnedCells;

pub use free_map::Stream;
pub use reservations::Reservations;

/// A zone is discarded once this many of its cells were freed. That also discards its older free
/// space again, so a lower value would multiply the commands.
const DISCARD_AFTER_CELLS: u64 = if cfg!(test) { 1 } else { ZONE_CELLS / 8 };

/// Joins consecutive cells into runs.
pub fn runs_of(mut cells: impl Iterator<Item = u64>) -> impl Iterator<Item = Range<u64>> {
    let mut next = cells.next();
    std::iter::from_fn(move || {
        let first = next?;
        let mut end = first;
        while next == Some(end) {
            end += 1;
            next = cells.next();
        }
        Some(first..end)
    })
}

/// A copy of the set of cells that index entries reference.
pub struct IndexedCells {
    region: Region,
    cells: CellSet,
}

impl IndexedCells {
    /// Removes a cell, which may lie beyond the region if the store has grown since the copy.
    pub fn remove(&mut self, cell: u64) {
        if self.region.contains(cell) {
            self.cells.set(cell - self.region.first, false);
        }
    }

    fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        let zones = (0..self.cells.zones()).filter(|zone| self.cells.count(*zone) > 0);
        zones.flat_map(|zone| zone * ZONE_SLOTS..(zone + 1) * ZONE_SLOTS).flat_map(|slot| {
            let first = self.region.first + slot as u64 * SLOT_CELLS;
            bits(self.cells.word(slot)).map(move |bit| first + bit as u64)
        })
    }
}

pub struct Space {
    region: Region,
    map: FreeMap,
    /// The cells that index entries reference.
    indexed: CellSet,
    /// The cells whose index entries were lost with their page. They are not free yet, because the
    /// newest root may still list them.
    abandoned: Vec<u64>,
    pinned: PinnedCells,
    /// The cells of the log device that hold pages.
    log_pages: Option<(Region, FreeMap)>,
    /// The cells of replaced pages, which the newest root may still reference.
    retired: Vec<u64>,
    /// The number of cells freed in each zone since it was last discarded.
    freed: BTreeMap<usize, u64>,
    /// The zones in which so many were freed that they are to be discarded.
    undiscarded: BTreeSet<usize>,
}

impl Space {
    pub fn new(region: Region, log_pages: Option<Region>) -> Self {
        let mut indexed = CellSet::default();
        indexed.grow(region.cells);
        let map = FreeMap::new(region.cells, indexed.clone());
        Self {
            region,
            map,
            indexed,
            abandoned: Vec::new(),
            pinned: PinnedCells::default(),
            log_pages: log_pages
                .map(|pages| (pages, FreeMap::new(pages.cells, CellSet::default()))),
            retired: Vec::new(),
            freed: BTreeMap::new(),
            undiscarded: BTreeSet::new(),
        }
    }

    /// Adds the cells by which the region has grown.
    pub fn grow(&mut self, region: Region) {
        assert_eq!(region.first, self.region.first, "a region grows at its end");
        self.map.grow(region.cells);
        self.indexed.grow(region.cells);
        self.region = region;
    }

    pub fn free(&self) -> u64 {
        self.map.free()
    }

    /// Returns the number of cells that their owners have released, but that cannot be reused yet
    /// because a live log record references them.
    pub fn quarantined(&self) -> u64 {
        self.pinned.released()
    }

    /// Returns the number of cells that live log records reference, whether or not their owners
    /// have released them.
    pub fn pinned(&self) -> u64 {
        self.pinned.cells()
    }

    /// Returns an upper bound of the memory in use, in bytes.
    pub fn bytes(&self) -> u64 {
        self.map.used().bytes() + self.indexed.bytes() + self.pinned.bytes()
    }

    pub fn contains(&self, cell: u64) -> bool {
        self.region.contains(cell)
    }

    /// Allocates up to `want` consecutive cells. Returns (first cell, length), or `None` if no cell
    /// is free.
    pub fn allocate(&mut self, stream: Stream, want: u64) -> Option<(u64, u64)> {
        let (first, len) = self.map.allocate(stream, want)?;
        Some((self.region.first + first, len))
    }

    /// Marks a cell as used if it exists and is free. Returns whether it did.
    pub fn take_if_free(&mut self, cell: u64) -> bool {
        self.contains(cell) && self.map.take(cell - self.region.first)
    }

    /// Returns the first cell of an empty slot, unless they are scarce.
    pub fn spare_slot(&mut self) -> Option<u64> {
        self.map.spare_slot().map(|first| self.region.first + first)
    }

    /// Keeps `count` cells from `cell` from being reused for as long as the log record at `lsn` is
    /// live.
    pub fn pin(&mut self, lsn: u64, cell: u64, count: u64) {
        self.pinned.add(lsn, cell, count);
    }

    /// Frees a cell. If a live log record references it, it becomes free only when the log's tail
    /// has passed that record.
    pub fn release(&mut self, cell: u64) {
        self.release_run(cell..cell + 1);
    }

    /// Like [`Self::release`] for each cell. Consecutive cells are released together.
    pub fn release_all(&mut self, cells: impl Iterator<Item = u64>) {
        runs_of(cells).for_each(|run| self.release_run(run));
    }

    fn release_run(&mut self, mut cells: Range<u64>) {
        mutant!(FreeNamed => return cells.for_each(|cell| self.map.release(cell - self.region.first)));
        while !cells.is_empty() {
            let (unpinned, pinned) = self.pinned.release_last(cells.clone());
            self.free_run(unpinned);
            cells.end = pinned.start;
        }
    }

    fn free_run(&mut self, cells: Range<u64>) {
        let mut first = cells.start - self.region.first;
        let end = cells.end - self.region.first;
        while first < end {
            let zone = first / ZONE_CELLS;
            let count = end.min((zone + 1) * ZONE_CELLS) - first;
            self.map.mark(first, count, false);
            let freed = self.freed.entry(zone as usize).or_default();
            if (*freed + 1..=*freed + count).contains(&DISCARD_AFTER_CELLS) {
                self.undiscarded.insert(zone as usize);
            }
            *freed += count;
            first += count;
        }
    }

    /// Unpins up to `limit` ranges whose records precede `tail`, and frees their released cells.
    /// Returns true when none is left.
    pub fn free_below(&mut self, tail: u64, limit: usize) -> bool {
        for _ in 0..limit {
            let Some((first, released)) = self.pinned.pop_below(tail) else { return true };
            let cells = bits(released).map(|bit| first + bit as u64);
            runs_of(cells).for_each(|run| self.free_run(run));
        }
        false
    }
}

/// The cells of index and checksum pages, which prefer the log device.
impl Space {
    /// Returns the number of free cells on the log device.
    pub fn free_on_log(&self) -> u64 {
        self.log_pages.as_ref().map_or(0, |(_, map)| map.free())
    }

    pub fn free_for_pages(&self) -> u64 {
        self.free() + self.free_on_log()
    }

    /// Allocates the cell of a page, or returns `None` if no cell is free.
    pub fn allocate_page(&mut self) -> Option<u64> {
        let on_log = self.log_pages.as_mut().and_then(|(region, map)| {
            map.allocate(Stream::Pages, 1).map(|(cell, _)| region.first + cell)
        });
        on_log.or_else(|| self.allocate(Stream::Pages, 1).map(|(cell, _)| cell))
    }

    pub fn release_page(&mut self, cell: u64) {
        match &mut self.log_pages {
            Some((region, map)) if region.contains(cell) => map.release(cell - region.first),
            _ => self.release(cell),
        }
    }

    /// Keeps the cell of a replaced page allocated until a new root is durable (rule 6).
    pub fn retire_page(&mut self, cell: u64) {
        self.retired.push(cell);
    }

    pub fn retired_pages(&self) -> &[u64] {
        &self.retired
    }

    /// Frees up to `limit` retired pages.
    pub fn free_retired_pages(&mut self, limit: usize) {
        let kept = self.retired.len().saturating_sub(limit);
        self.retired.split_off(kept).into_iter().for_each(|cell| self.release_page(cell));
    }

    /// Marks a cell as used if it is a free one of the log device. Returns whether it did.
    pub fn take_log_page(&mut self, cell: u64) -> bool {
        let Some((region, map)) = &mut self.log_pages else { return false };
        region.contains(cell) && map.take(cell - region.first)
    }
}

/// The free cells that the disk is to discard or to overwrite.
impl Space {
    pub fn has_undiscarded(&self) -> bool {
        !self.undiscarded.is_empty()
    }

    /// Forgets which free space has been discarded, so that all zones are discarded again.
    pub fn forget_discards(&mut self) {
        self.undiscarded = (0..self.zones()).collect();
    }

    /// Takes the next zone to discard, and returns its cells.
    pub fn take_undiscarded(&mut self) -> Option<Range<u64>> {
        let zone = self.undiscarded.pop_first()?;
        self.freed.remove(&zone);
        let first = self.region.first + zone as u64 * ZONE_CELLS;
        Some(first..self.region.end().min(first + ZONE_CELLS))
    }

    /// Returns the first run of empty slots within `cells` that has at least `min_cells`.
    pub fn empty_run(&self, cells: Range<u64>, min_cells: u64) -> Option<Range<u64>> {
        let Range { mut start, end } = cells;
        for cell in (start..end).step_by(SLOT_CELLS as usize) {
            if self.map.used().word(((cell - self.region.first) / SLOT_CELLS) as usize) == 0 {
                continue;
            }
            if cell - start >= min_cells {
                return Some(start..cell);
            }
            start = cell + SLOT_CELLS;
        }
        (start + min_cells <= end).then_some(start..end)
    }

    pub fn is_free(&self, cell: u64) -> bool {
        !self.map.used().contains(cell - self.region.first)
    }

    /// Returns the first free cell among `cells`.
    pub fn first_free(&self, cells: Range<u64>) -> Option<u64> {
        let mut cell = cells.start;
        while cell < cells.end {
            let index = cell - self.region.first;
            let bit = index % SLOT_CELLS;
            let free = !self.map.used().word((index / SLOT_CELLS) as usize) >> bit;
            if free != 0 {
                return Some(cell + u64::from(free.trailing_zeros())).filter(|at| *at < cells.end);
            }
            cell += SLOT_CELLS - bit;
        }
        None
    }

    /// Withholds free cells from the allocator, or returns them to it.
    pub fn withhold(&mut self, cells: &Range<u64>, is_withheld: bool) {
        self.map.mark(cells.start - self.region.first, cells.end - cells.start, is_withheld);
    }
}

/// The cells of the index entries, as the root stores them.
impl Space {
    pub fn is_indexed(&self, cell: u64) -> bool {
        self.contains(cell) && self.indexed.contains(cell - self.region.first)
    }

    /// Records that an entry references the cell, or no longer does.
    pub fn set_indexed(&mut self, cells: Range<u64>, is_indexed: bool) {
        let first = self.region.first;
        self.indexed.set_run(cells.start - first..cells.end - first, is_indexed);
    }

    pub fn indexed_cells(&self) -> IndexedCells {
        IndexedCells { region: self.region, cells: self.indexed.clone() }
    }

    /// Records that no entry references these cells. Returns whether there are any.
    pub fn abandon(&mut self, cells: &IndexedCells) -> bool {
        for cell in cells.iter() {
            self.set_indexed(cell..cell + 1, false);
            self.abandoned.push(cell);
        }
        !self.abandoned.is_empty()
    }

    /// Frees the abandoned cells, once a root without them is durable.
    pub fn free_abandoned(&mut self) {
        std::mem::take(&mut self.abandoned).into_iter().for_each(|cell| self.release(cell));
    }

    pub fn zones(&self) -> usize {
        self.indexed.zones()
    }

    /// Returns the root's record for a zone, or `None` if no entry references any of its cells.
    pub fn zone_record(&mut self, zone: usize) -> Option<RootRecord> {
        self.indexed.share(zone, self.map.used());
        let number = zone as u32;
        match self.indexed.count(zone) {
            0 => None,
            ZONE_CELLS => Some(RootRecord::FullZone { number }),
            _ => {
                let words = self.indexed.words(zone);
                let last = words.iter().rposition(|word| *word != 0)?;
                Some(RootRecord::Zone { number, words: words[..=last].to_vec() })
            }
        }
    }

    /// Restores a zone from the root. Returns `None` if it names cells beyond the region.
    pub fn load_zone(&mut self, zone: u32, words: &[u32]) -> Option<()> {
        let last = words.last().filter(|word| **word != 0)?;
        let len = words.len() as u64 * u64::from(u32::BITS) - u64::from(last.leading_zeros());
        if u64::from(zone) * ZONE_CELLS + len > self.region.cells {
            return None;
        }
        let mut all = [0; ZONE_SLOTS];
        all[..words.len()].copy_from_slice(words);
        self.indexed.set_zone(zone as usize, &all);
        Some(())
    }

    /// Marks the cells of the entries as used, once recovery has replayed the metadata log.
    pub fn claim_indexed(&mut self) {
        self.map = FreeMap::new(self.region.cells, self.indexed.clone());
    }

    /// At the end of recovery, marks the cells that live log records reference, but that nothing
    /// owns, as released. They become free when the log's tail passes those records.
    pub fn quarantine_orphans(&mut self) {
        self.pinned.release_all(|cell| self.map.take(cell - self.region.first));
    }
}
