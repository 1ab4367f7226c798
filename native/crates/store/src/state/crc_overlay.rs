//! Block checksums that are newer than their on-disk checksum pages.
//!
//! There may be millions, so they are grouped by page, and writing a page removes its group in one
//! step. `CrcTable` owns the overlays.

use std::collections::BTreeMap;

use crate::ondisk::layout::CRC_PAGE_CELLS;

/// Estimated memory per checksum, and per non-empty page (vector, key and tree overhead), in bytes.
const CRC_BYTES: u64 = 9;
const PAGE_BYTES: u64 = 48;

/// (cell within the page, checksum), sorted by cell.
type PageCrcs = Vec<(u16, u32)>;

#[derive(Default)]
pub struct CrcOverlay {
    /// Keyed by page number.
    pages: BTreeMap<u64, PageCrcs>,
    count: u64,
}

impl CrcOverlay {
    pub fn get(&self, cell: u64) -> Option<u32> {
        let crcs = self.pages.get(&(cell / CRC_PAGE_CELLS))?;
        let at = crcs.binary_search_by_key(&within(cell), |sum| sum.0).ok()?;
        Some(crcs[at].1)
    }

    pub fn set(&mut self, cell: u64, crc: u32) {
        let crcs = self.pages.entry(cell / CRC_PAGE_CELLS).or_default();
        // Fast path: most checksums arrive in cell order.
        let at = match crcs.last().is_none_or(|last| last.0 < within(cell)) {
            true => Err(crcs.len()),
            false => crcs.binary_search_by_key(&within(cell), |sum| sum.0),
        };
        match at {
            Ok(at) => crcs[at].1 = crc,
            Err(at) => {
                if crcs.len() == crcs.capacity() {
                    crcs.reserve_exact(crcs.len() / 4 + 1);
                }
                crcs.insert(at, (within(cell), crc));
                self.count += 1;
            }
        }
    }

    pub fn page_numbers(&self) -> impl Iterator<Item = u64> + '_ {
        self.pages.keys().copied()
    }

    /// Returns (cell, checksum) for a range of cells that lies within one page.
    pub fn range(&self, cells: std::ops::Range<u64>) -> impl Iterator<Item = (u64, u32)> + '_ {
        let number = cells.start / CRC_PAGE_CELLS;
        let crcs = self.pages.get(&number).map_or(&[][..], Vec::as_slice);
        let from = crcs.partition_point(|sum| sum.0 < within(cells.start));
        let all = crcs[from..]
            .iter()
            .map(move |(at, crc)| (number * CRC_PAGE_CELLS + u64::from(*at), *crc));
        all.take_while(move |(cell, _)| *cell < cells.end)
    }

    /// Removes and returns all checksums of one page.
    pub fn take(&mut self, number: u64) -> PageCrcs {
        let crcs = self.pages.remove(&number).unwrap_or_default();
        self.count -= crcs.len() as u64;
        crcs
    }

    /// Inserts the checksums of a page that has none in this overlay.
    pub fn put(&mut self, number: u64, crcs: PageCrcs) {
        self.count += crcs.len() as u64;
        let before = self.pages.insert(number, crcs);
        assert!(before.is_none(), "one image of a page at a time");
    }

    pub fn bytes(&self) -> u64 {
        self.count * CRC_BYTES + self.pages.len() as u64 * PAGE_BYTES
    }
}

fn within(cell: u64) -> u16 {
    (cell % CRC_PAGE_CELLS) as u16
}
