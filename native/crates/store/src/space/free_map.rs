//! The cell allocator: one bit per cell, plus summary bits per slot. Recovery derives it from the
//! index, the root and the log; it is never stored.
//!
//! A slot has as many cells as a chunk has blocks. A chunk that is written block by block, in any
//! order, gets an empty slot with each block at its own offset, so that the index needs one piece
//! instead of one per block. Other allocations are packed into separate slots, and use holes only
//! when no empty slot is left.

use crate::ondisk::layout::{Region, SLOT_CELLS};

/// Number of slots searched for a run of the requested length before a shorter one is accepted.
const SEARCH_SLOTS: usize = 256;

pub struct FreeMap {
    first_slot: u64,
    /// One word per slot; a set bit is a used cell.
    used: Vec<u32>,
    /// One bit per slot, set if it has a free cell.
    any_free: Vec<u64>,
    /// One bit per slot, set if all its cells are free.
    all_free: Vec<u64>,
    /// Number of empty slots. Without it, every new block would scan a disk that has none.
    empty_slots: usize,
    free: u64,
    /// The cell after the previous run, where the next one starts if it is free.
    next_run: u64,
    /// Round-robin cursor for assigning empty slots to chunks.
    next_slot: usize,
    /// The slot at which the search for a run starts.
    cursor: usize,
}

impl FreeMap {
    /// Creates a map in which all cells of the region are free.
    pub fn new(cells: Region) -> Self {
        assert!(cells.first.is_multiple_of(SLOT_CELLS), "slots are aligned");
        let slots = cells.cells.div_ceil(SLOT_CELLS) as usize;
        let mut map = Self {
            first_slot: cells.first / SLOT_CELLS,
            used: vec![0; slots],
            any_free: vec![0; slots.div_ceil(64)],
            all_free: vec![0; slots.div_ceil(64)],
            empty_slots: 0,
            free: cells.cells,
            next_run: cells.first,
            next_slot: 0,
            cursor: 0,
        };
        let tail = cells.cells % SLOT_CELLS;
        if tail != 0 {
            map.used[slots - 1] = u32::MAX << tail;
        }
        (0..slots).for_each(|slot| map.summarize(slot));
        map
    }

    /// Extends the region from `old` to `new`, which starts at the same cell. The new cells are free.
    pub fn grow(&mut self, old: Region, new: Region) {
        assert!(new.first == old.first && new.cells >= old.cells, "a region grows at its end");
        let slots = new.cells.div_ceil(SLOT_CELLS) as usize;
        // Cells beyond the end of a region count as used.
        self.used.resize(slots, u32::MAX);
        self.any_free.resize(slots.div_ceil(64), 0);
        self.all_free.resize(slots.div_ceil(64), 0);
        for slot in (old.cells / SLOT_CELLS) as usize..slots {
            let cells_before = |end: u64| end.saturating_sub(slot as u64 * SLOT_CELLS);
            let mask = |end: u64| ((1u64 << cells_before(end).min(SLOT_CELLS)) - 1) as u32;
            self.used[slot] &= !(mask(new.cells) & !mask(old.cells));
            self.summarize(slot);
        }
        self.free += new.cells - old.cells;
    }

    pub fn free(&self) -> u64 {
        self.free
    }

    pub fn bytes(&self) -> u64 {
        (self.used.len() * 4 + self.any_free.len() * 16) as u64
    }

    pub fn contains(&self, cell: u64) -> bool {
        let slot = (cell / SLOT_CELLS).checked_sub(self.first_slot);
        slot.is_some_and(|s| s < self.used.len() as u64)
    }

    /// Marks a cell as used. Returns false if it already was.
    pub fn take(&mut self, cell: u64) -> bool {
        let (slot, bit) = self.locate(cell);
        if self.used[slot] >> bit & 1 == 1 {
            return false;
        }
        self.used[slot] |= 1 << bit;
        self.free -= 1;
        self.summarize(slot);
        true
    }

    pub fn release(&mut self, cell: u64) {
        let (slot, bit) = self.locate(cell);
        assert!(self.used[slot] >> bit & 1 == 1, "cell {cell} is freed twice");
        self.used[slot] &= !(1 << bit);
        self.free += 1;
        self.summarize(slot);
    }

    /// Marks a cell as used if it exists and is free. Returns whether it did.
    pub fn take_if_free(&mut self, cell: u64) -> bool {
        self.contains(cell) && self.take(cell)
    }

    /// Returns the first cell of an empty slot, without allocating any of its cells.
    pub fn empty_slot(&mut self) -> Option<u64> {
        let slot = next_set(self.empty_slot_bits(), self.next_slot)
            .or_else(|| next_set(self.empty_slot_bits(), 0))?;
        self.next_slot = slot + 1;
        Some((self.first_slot + slot as u64) * SLOT_CELLS)
    }

    /// Allocates up to `want` consecutive cells: the longest run that a bounded search finds.
    /// Returns (first cell, length), or `None` if no cell is free.
    pub fn allocate(&mut self, want: u64) -> Option<(u64, u64)> {
        let found =
            self.continue_last_run(want).or_else(|| self.search(self.empty_slot_bits(), want));
        let (slot, bit, len) = found.or_else(|| self.search(&self.any_free, want))?;
        assert!((1..=want).contains(&len), "a run has 1 to {want} cells, not {len}");
        let first = (self.first_slot + slot as u64) * SLOT_CELLS + u64::from(bit);
        for cell in first..first + len {
            assert!(self.take(cell), "the search found free cells");
        }
        self.cursor = self.locate(first + len - 1).0;
        self.next_run = first + len;
        Some((first, len))
    }

    fn empty_slot_bits(&self) -> &[u64] {
        if self.empty_slots == 0 { &[] } else { &self.all_free }
    }

    /// Continues the previous run if it ended inside a slot and all `want` cells fit.
    fn continue_last_run(&self, want: u64) -> Option<(usize, u32, u64)> {
        let is_open = !self.next_run.is_multiple_of(SLOT_CELLS) && self.is_free(self.next_run);
        let (slot, bit) = self.locate(self.next_run);
        let len = if is_open { self.run_at(slot, bit, want) } else { 0 };
        (len == want).then_some((slot, bit, len))
    }

    fn is_free(&self, cell: u64) -> bool {
        let (slot, bit) = self.locate(cell);
        self.used.get(slot).is_some_and(|used| used >> bit & 1 == 0)
    }

    /// Returns (slot, bit, length) of the longest run found that starts in one of `slots`.
    fn search(&self, slots: &[u64], want: u64) -> Option<(usize, u32, u64)> {
        let mut best: Option<(usize, u32, u64)> = None;
        let mut seen = 0;
        let mut from = self.cursor;
        for _ in 0..2 {
            while let Some(slot) = next_set(slots, from) {
                let (bit, len) = self.longest_run(slot, want);
                if best.is_none_or(|b| len > b.2) {
                    best = Some((slot, bit, len));
                }
                seen += 1;
                if len >= want || seen >= SEARCH_SLOTS {
                    return best;
                }
                from = slot + ((u64::from(bit) + len) / SLOT_CELLS).max(1) as usize;
            }
            from = 0;
        }
        best
    }

    /// Returns (bit, length) of the longest run that starts in the slot, capped at `want`.
    fn longest_run(&self, slot: usize, want: u64) -> (u32, u64) {
        let free = !self.used[slot];
        let mut best = (0, 0);
        let mut bit = 0;
        while bit < 32 {
            let gap = (free >> bit).trailing_zeros();
            if gap == 32 {
                break;
            }
            let start = bit + gap;
            let len = self.run_at(slot, start, want);
            if len > best.1 {
                best = (start, len);
            }
            bit = start + (free >> start).trailing_ones();
        }
        best
    }

    /// Counts the free cells from this one on, up to `want`. A run continues past the end of its
    /// slot only into empty slots.
    fn run_at(&self, slot: usize, bit: u32, want: u64) -> u64 {
        let mut len = u64::from((!self.used[slot] >> bit).trailing_ones());
        let mut next = slot + 1;
        while u64::from(bit) + len == (next - slot) as u64 * SLOT_CELLS
            && len < want
            && is_set(&self.all_free, next)
        {
            len += SLOT_CELLS;
            next += 1;
        }
        len.min(want)
    }

    fn summarize(&mut self, slot: usize) {
        self.empty_slots += usize::from(self.used[slot] == 0);
        self.empty_slots -= usize::from(is_set(&self.all_free, slot));
        let word = slot / 64;
        let bit = 1 << (slot % 64);
        let put = |bits: &mut u64, is_set: bool| if is_set { *bits |= bit } else { *bits &= !bit };
        put(&mut self.any_free[word], self.used[slot] != u32::MAX);
        put(&mut self.all_free[word], self.used[slot] == 0);
    }

    fn locate(&self, cell: u64) -> (usize, u32) {
        ((cell / SLOT_CELLS - self.first_slot) as usize, (cell % SLOT_CELLS) as u32)
    }
}

fn is_set(bits: &[u64], at: usize) -> bool {
    bits.get(at / 64).is_some_and(|word| word >> (at % 64) & 1 == 1)
}

/// Returns the position of the first set bit at or after `from`.
fn next_set(bits: &[u64], from: usize) -> Option<usize> {
    let mut word = from / 64;
    let mut mask = u64::MAX << (from % 64);
    while word < bits.len() {
        let found = bits[word] & mask;
        if found != 0 {
            return Some(word * 64 + found.trailing_zeros() as usize);
        }
        word += 1;
        mask = u64::MAX;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocates_every_cell_exactly_once() {
        let region = Region { first: 64, cells: 1000 };
        let mut map = FreeMap::new(region);
        let mut owned = vec![false; 1064];
        let mut left = 1000;
        for round in 0..10_000u64 {
            let want = round % 70 + 1;
            let Some((first, len)) = map.allocate(want) else { break };
            assert!(len >= 1 && len <= want && first >= 64 && first + len <= 1064);
            for cell in first..first + len {
                assert!(!std::mem::replace(&mut owned[cell as usize], true));
            }
            left -= len;
            if round % 3 == 0 {
                map.release(first);
                owned[first as usize] = false;
                left += 1;
            }
            assert_eq!(map.free(), left);
        }
        assert_eq!(map.free(), 0);
    }

    #[test]
    fn long_runs_span_slots() {
        let mut map = FreeMap::new(Region { first: 0, cells: 1024 });
        assert!(map.take(40));
        assert_eq!(map.allocate(250), Some((64, 250)));
        assert_eq!(map.allocate(250), Some((314, 250)), "contiguous");
        assert_eq!(map.allocate(20), Some((564, 20)));
        assert_eq!(map.empty_slot(), Some(0));
    }

    #[test]
    fn holes_are_used_when_no_slot_is_empty() {
        let mut map = FreeMap::new(Region { first: 0, cells: 128 });
        while let Some(slot) = map.empty_slot() {
            assert!(map.take_if_free(slot + 3));
        }
        assert_eq!(map.allocate(32), Some((4, 28)));
        assert!(!map.take_if_free(4) && !map.take_if_free(128));
    }
}
