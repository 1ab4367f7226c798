//! Block checksums that are newer than their on-disk checksum pages.
//!
//! There may be millions, so they are grouped by page, and writing a page removes its group in one
//! step. `CrcTable` owns the overlays.

use std::ops::Range;

use shoal_types::fast_hash::FastMap;

use crate::ondisk::layout::{CRC_PAGE_CELLS, SLOT_CELLS};

/// Estimated memory per checksum, and per non-empty page (masks, vector and key), in bytes.
const CRC_BYTES: u64 = 5;
const PAGE_BYTES: u64 = 240;

const SLOTS: usize = (CRC_PAGE_CELLS / SLOT_CELLS) as usize;

/// The new checksums of one page. Cells are numbered within the page.
#[derive(Default)]
pub struct PageCrcs {
    /// One word per slot; a set bit is a cell that has a checksum.
    masks: [u32; SLOTS],
    /// The number of checksums before each slot.
    ranks: [u16; SLOTS],
    /// One checksum per set bit, in cell order.
    crcs: Vec<u32>,
}

impl PageCrcs {
    fn has(&self, at: u16) -> bool {
        self.masks[usize::from(at / 32)] >> (at % 32) & 1 == 1
    }

    /// Returns the number of checksums before the cell `at`.
    fn rank(&self, at: u16) -> usize {
        let slot = usize::from(at / 32);
        usize::from(self.ranks[slot])
            + (self.masks[slot] & ((1 << (at % 32)) - 1)).count_ones() as usize
    }

    /// Returns whether the cell had no checksum before.
    fn set(&mut self, at: u16, crc: u32) -> bool {
        let rank = self.rank(at);
        if self.has(at) {
            self.crcs[rank] = crc;
            return false;
        }
        if self.crcs.len() == self.crcs.capacity() {
            self.crcs.reserve_exact(self.crcs.len() / 4 + 1);
        }
        self.crcs.insert(rank, crc);
        let slot = usize::from(at / 32);
        self.masks[slot] |= 1 << (at % 32);
        self.ranks[slot + 1..].iter_mut().for_each(|rank| *rank += 1);
        true
    }

    /// Returns (cell, checksum) for a non-empty range of cells.
    pub fn range(&self, cells: Range<u16>) -> impl Iterator<Item = (u16, u32)> + '_ {
        let crcs = &self.crcs[self.rank(cells.start)..];
        cells.filter(|at| self.has(*at)).zip(crcs.iter().copied())
    }
}

#[derive(Default)]
pub struct CrcOverlay {
    /// Keyed by page number.
    pages: FastMap<u64, Box<PageCrcs>>,
    count: u64,
}

impl CrcOverlay {
    pub fn get(&self, cell: u64) -> Option<u32> {
        let page = self.pages.get(&(cell / CRC_PAGE_CELLS))?;
        page.has(within(cell)).then(|| page.crcs[page.rank(within(cell))])
    }

    pub fn set(&mut self, cell: u64, crc: u32) {
        let page = self.pages.entry(cell / CRC_PAGE_CELLS).or_default();
        self.count += u64::from(page.set(within(cell), crc));
    }

    /// Returns the numbers of the pages, ascending.
    pub fn page_numbers(&self) -> Vec<u64> {
        let mut numbers: Vec<u64> = self.pages.keys().copied().collect();
        numbers.sort_unstable();
        numbers
    }

    /// Returns (cell, checksum) for a non-empty range of cells that lies within one page.
    pub fn range(&self, cells: Range<u64>) -> impl Iterator<Item = (u64, u32)> + '_ {
        let number = cells.start / CRC_PAGE_CELLS;
        let from = within(cells.start);
        let to = within(cells.end - 1) + 1;
        let found = self.pages.get(&number).into_iter().flat_map(move |page| page.range(from..to));
        found.map(move |(at, crc)| (number * CRC_PAGE_CELLS + u64::from(at), crc))
    }

    /// Removes and returns all checksums of one page.
    pub fn take(&mut self, number: u64) -> Box<PageCrcs> {
        let page = self.pages.remove(&number).unwrap_or_default();
        self.count -= page.crcs.len() as u64;
        page
    }

    /// Inserts the checksums of a page that has none in this overlay.
    pub fn put(&mut self, number: u64, page: Box<PageCrcs>) {
        self.count += page.crcs.len() as u64;
        let before = self.pages.insert(number, page);
        assert!(before.is_none(), "one image of a page at a time");
    }

    pub fn bytes(&self) -> u64 {
        self.count * CRC_BYTES + self.pages.len() as u64 * PAGE_BYTES
    }
}

fn within(cell: u64) -> u16 {
    (cell % CRC_PAGE_CELLS) as u16
}
