//! The checksums of data cells, addressed by cell number.
//!
//! On disk they form pages of 1,024 checksums. In memory the table owns an overlay of checksums
//! that are newer than their pages, and a bounded read cache in units of one slot (32 cells, 128
//! bytes).

use std::collections::BTreeMap;

use shoal_types::fast_hash::FastMap;

use crate::ondisk::layout::{CRC_PAGE_CELLS, SLOT_CELLS};
use crate::state::crc_overlay::CrcOverlay;

const SLOT: usize = SLOT_CELLS as usize;
/// The value of a checksum that was never recorded, or was lost with its page.
pub const UNKNOWN: u32 = 0;

pub struct CrcTable {
    overlay: CrcOverlay,
    /// Overlay entries that were merged into a page image that is not durable yet.
    merged: CrcOverlay,
    /// Maps a page number to the cell and checksum of its durable image.
    pages: BTreeMap<u64, (u64, u32)>,
    /// Updated by every `set`, so that storing a page never has to invalidate it.
    cache: Cache,
}

impl CrcTable {
    pub fn new(cache_bytes: u64) -> Self {
        Self {
            overlay: CrcOverlay::default(),
            merged: CrcOverlay::default(),
            pages: BTreeMap::new(),
            cache: Cache::new(cache_bytes),
        }
    }

    pub fn page_number(cell: u64) -> u64 {
        cell / CRC_PAGE_CELLS
    }

    /// Returns the checksum of `cell`, or `None` if its page has to be read first.
    pub fn get(&mut self, cell: u64) -> Option<u32> {
        if let Some(crc) = self.overlay.get(cell).or_else(|| self.merged.get(cell)) {
            return Some(crc);
        }
        if let Some(unit) = self.cache.get(cell / SLOT_CELLS) {
            return Some(unit[(cell % SLOT_CELLS) as usize]);
        }
        // A page that was never written has nothing to read.
        (!self.pages.contains_key(&Self::page_number(cell))).then_some(UNKNOWN)
    }

    pub fn set(&mut self, cell: u64, crc: u32) {
        self.overlay.set(cell, crc);
        self.cache.update(cell, crc);
    }

    /// Caches one slot of a page image that was read from disk and verified.
    pub fn fill(&mut self, number: u64, image: &[u8], slot: u64) {
        let at = ((slot - number * (CRC_PAGE_CELLS / SLOT_CELLS)) * SLOT_CELLS * 4) as usize;
        let mut unit = [UNKNOWN; SLOT];
        let stored = image[at..at + SLOT * 4].as_chunks::<4>().0;
        unit.iter_mut().zip(stored).for_each(|(crc, bytes)| *crc = u32::from_le_bytes(*bytes));
        let cells = slot * SLOT_CELLS..(slot + 1) * SLOT_CELLS;
        for (cell, crc) in self.merged.range(cells.clone()).chain(self.overlay.range(cells)) {
            unit[(cell % SLOT_CELLS) as usize] = crc;
        }
        self.cache.put(slot, unit);
    }

    pub fn page(&self, number: u64) -> Option<(u64, u32)> {
        self.pages.get(&number).copied()
    }

    pub fn pages(&self) -> impl Iterator<Item = (u64, (u64, u32))> + '_ {
        self.pages.iter().map(|(n, p)| (*n, *p))
    }

    /// Returns the pages that have entries in the overlay.
    pub fn dirty_pages(&self) -> Vec<u64> {
        self.overlay.page_numbers()
    }

    /// Builds the new image of a page by applying the overlay to `base`, or to the cached slots if
    /// there is no usable image. Later changes go into the next image.
    pub fn merge(&mut self, number: u64, base: Option<&[u8]>) -> Vec<u8> {
        let mut image = base.map_or_else(|| self.cached(number), <[u8]>::to_vec);
        for (cell, crc) in self.overlay.range(Self::cells_of(number)) {
            let at = (cell % CRC_PAGE_CELLS) as usize * 4;
            image[at..at + 4].copy_from_slice(&crc.to_le_bytes());
        }
        self.merged.put(number, self.overlay.take(number));
        image
    }

    /// Undoes `merge`, because no root will reference that image.
    pub fn abort_merge(&mut self, number: u64) {
        let newer = self.overlay.take(number);
        self.overlay.put(number, self.merged.take(number));
        let first = number * CRC_PAGE_CELLS;
        newer
            .range(0..CRC_PAGE_CELLS as u16)
            .for_each(|(at, crc)| self.overlay.set(first + u64::from(at), crc));
    }

    /// Reconstructs a page image from the cache; uncached checksums are `UNKNOWN`.
    fn cached(&self, number: u64) -> Vec<u8> {
        let slots = Self::cells_of(number).step_by(SLOT).map(|cell| cell / SLOT_CELLS);
        let unit = |slot| self.cache.peek(slot).copied().unwrap_or([UNKNOWN; SLOT]);
        slots.flat_map(unit).flat_map(u32::to_le_bytes).collect()
    }

    /// Records that the durable root references the merged image. Returns the old image's cell.
    pub fn stored(&mut self, number: u64, cell: u64, crc: u32) -> Option<u64> {
        self.merged.take(number);
        self.pages.insert(number, (cell, crc)).map(|p| p.0)
    }

    fn cells_of(number: u64) -> std::ops::Range<u64> {
        number * CRC_PAGE_CELLS..(number + 1) * CRC_PAGE_CELLS
    }

    pub fn load(&mut self, number: u64, cell: u64, crc: u32) {
        self.pages.insert(number, (cell, crc));
    }

    pub fn overlay_bytes(&self) -> u64 {
        self.overlay.bytes() + self.merged.bytes()
    }

    pub fn set_cache_bytes(&mut self, bytes: u64) {
        self.cache.resize(bytes);
    }

    pub fn cache_bytes(&self) -> u64 {
        self.cache.bytes()
    }
}

/// A two-generation approximation of LRU. When the young generation is full it replaces the old
/// one, and a hit in the old one is promoted. A hit in the young one costs a single lookup.
struct Cache {
    young: FastMap<u64, Box<[u32; SLOT]>>,
    old: FastMap<u64, Box<[u32; SLOT]>>,
    units_max: usize,
}

/// Estimated memory per cached slot (checksums, key and table overhead), in bytes.
const UNIT_BYTES: u64 = SLOT_CELLS * 4 + 40;

impl Cache {
    fn new(bytes: u64) -> Self {
        Self { young: FastMap::default(), old: FastMap::default(), units_max: units_max(bytes) }
    }

    /// Changes the budget. A generation that exceeds it is dropped entirely.
    fn resize(&mut self, bytes: u64) {
        self.units_max = units_max(bytes);
        for generation in [&mut self.young, &mut self.old] {
            if generation.len() > self.units_max {
                *generation = FastMap::default();
            }
        }
    }

    fn get(&mut self, slot: u64) -> Option<&[u32; SLOT]> {
        if !self.young.contains_key(&slot) {
            let unit = self.old.remove(&slot)?;
            self.insert(slot, unit);
        }
        self.young.get(&slot).map(|u| &**u)
    }

    fn peek(&self, slot: u64) -> Option<&[u32; SLOT]> {
        self.young.get(&slot).or_else(|| self.old.get(&slot)).map(|u| &**u)
    }

    fn put(&mut self, slot: u64, crcs: [u32; SLOT]) {
        self.old.remove(&slot);
        self.insert(slot, Box::new(crcs));
    }

    /// Updates one checksum if its slot is cached.
    fn update(&mut self, cell: u64, crc: u32) {
        let slot = cell / SLOT_CELLS;
        let unit = self.young.get_mut(&slot).or_else(|| self.old.get_mut(&slot));
        if let Some(unit) = unit {
            unit[(cell % SLOT_CELLS) as usize] = crc;
        }
    }

    fn insert(&mut self, slot: u64, unit: Box<[u32; SLOT]>) {
        if self.young.len() >= self.units_max {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(slot, unit);
    }

    fn bytes(&self) -> u64 {
        (self.young.len() + self.old.len()) as u64 * UNIT_BYTES
    }
}

/// Returns the capacity of one generation, in slots.
fn units_max(bytes: u64) -> usize {
    (bytes / UNIT_BYTES / 2).max(16) as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_types::rng::SeededRng;

    const CELLS: u64 = 3 * CRC_PAGE_CELLS;

    /// The model: the stored pages, and the newest checksum of every cell.
    struct Disk {
        pages: BTreeMap<u64, Vec<u8>>,
        newest: BTreeMap<u64, u32>,
    }

    impl Disk {
        fn check(&self, table: &mut CrcTable, cell: u64) {
            let number = CrcTable::page_number(cell);
            if table.get(cell).is_none() {
                table.fill(number, &self.pages[&number], cell / SLOT_CELLS);
            }
            assert_eq!(table.get(cell), Some(self.newest.get(&cell).copied().unwrap_or(UNKNOWN)));
        }

        /// Merges all dirty pages, then commits or aborts, with concurrent updates.
        fn checkpoint(&mut self, table: &mut CrcTable, rng: &mut SeededRng) {
            let aborted = rng.one_in(4);
            let numbers = table.dirty_pages();
            let merge = |n: &u64| (*n, table.merge(*n, self.pages.get(n).map(Vec::as_slice)));
            let images: Vec<(u64, Vec<u8>)> = numbers.iter().map(merge).collect();
            (0..rng.below(50)).for_each(|_| self.write(table, rng));
            for (number, image) in images {
                if aborted {
                    table.abort_merge(number);
                } else {
                    table.stored(number, 1, 1);
                    self.pages.insert(number, image);
                }
                self.check(table, rng.below(CELLS));
            }
        }

        fn write(&mut self, table: &mut CrcTable, rng: &mut SeededRng) {
            let cell = rng.below(CELLS);
            let crc = rng.next_u64() as u32;
            table.set(cell, crc);
            self.newest.insert(cell, crc);
        }
    }

    #[test]
    fn always_returns_the_newest_checksum() {
        let mut rng = SeededRng::new(1);
        let mut table = CrcTable::new(0);
        let mut disk = Disk { pages: BTreeMap::new(), newest: BTreeMap::new() };
        for _ in 0..300 {
            (0..rng.below(50)).for_each(|_| disk.write(&mut table, &mut rng));
            disk.checkpoint(&mut table, &mut rng);
            (0..100).for_each(|_| disk.check(&mut table, rng.below(CELLS)));
        }
        (0..CELLS).for_each(|cell| disk.check(&mut table, cell));
        disk.checkpoint(&mut table, &mut rng);
        assert!(table.overlay_bytes() < 10_000, "stored checksums leave the overlay");
    }
}
