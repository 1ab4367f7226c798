//! Which cells are free: one bit per cell, and summary bits per slot.
//! Derived from index, page tables and log at every start, never stored.
//!
//! A SLOT HAS AS MANY CELLS AS A CHUNK HAS BLOCKS. A chunk that is written block by block, in any order, gets a whole free
//! slot, each block the cell of its own place in it: the index needs one piece for them, not one for each. Everything
//! else goes side by side into slots of its own, and into the holes only when no whole slot is left.

use crate::layout::{Region, SLOT_CELLS};

/// Slots looked at for a run of the wished length before a shorter one is taken.
const SEARCH_SLOTS: usize = 256;

pub struct FreeMap {
    first_slot: u64,
    /// Bit set = cell used.
    used: Vec<u32>,
    /// Bit set = the slot has a free cell.
    any_free: Vec<u64>,
    /// Bit set = all cells of the slot are free.
    all_free: Vec<u64>,
    /// How many these are: where there is none, every new block would search the whole disk for one.
    whole_slots: usize,
    free: u64,
    /// Where the next run begins, if that cell is free.
    next_run: u64,
    /// Slots before this one were given to chunks since the last turn.
    next_slot: usize,
    /// Where holes are looked for.
    cursor: usize,
}

impl FreeMap {
    /// All cells of the region free.
    pub fn new(cells: Region) -> Self {
        assert!(cells.first.is_multiple_of(SLOT_CELLS), "slots are aligned");
        let slots = cells.cells.div_ceil(SLOT_CELLS) as usize;
        let mut map = Self {
            first_slot: cells.first / SLOT_CELLS,
            used: vec![0; slots],
            any_free: vec![0; slots.div_ceil(64)],
            all_free: vec![0; slots.div_ceil(64)],
            whole_slots: 0,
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

    /// False if it is used already.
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

    /// True if the cell exists and was free.
    pub fn take_if_free(&mut self, cell: u64) -> bool {
        self.contains(cell) && self.take(cell)
    }

    /// First cell of a slot that nobody uses. It is the caller's only as far as cells are taken.
    pub fn whole_slot(&mut self) -> Option<u64> {
        let slot = next_set(self.whole(), self.next_slot).or_else(|| next_set(self.whole(), 0))?;
        self.next_slot = slot + 1;
        Some((self.first_slot + slot as u64) * SLOT_CELLS)
    }

    /// A run of at most `want` cells, as long as a short search finds; `None` if none is free.
    pub fn allocate(&mut self, want: u64) -> Option<(u64, u64)> {
        let found = self.behind_last_run(want).or_else(|| self.search(self.whole(), want));
        let (slot, bit, len) = found.or_else(|| self.search(&self.any_free, want))?;
        let first = (self.first_slot + slot as u64) * SLOT_CELLS + u64::from(bit);
        for cell in first..first + len {
            assert!(self.take(cell), "the search found free cells");
        }
        self.cursor = self.locate(first + len - 1).0;
        self.next_run = first + len;
        Some((first, len))
    }

    fn whole(&self) -> &[u64] {
        if self.whole_slots == 0 { &[] } else { &self.all_free }
    }

    /// As long as that slot is its own, and there is room for all.
    fn behind_last_run(&self, want: u64) -> Option<(usize, u32, u64)> {
        let is_own = !self.next_run.is_multiple_of(SLOT_CELLS) && self.is_free(self.next_run);
        let (slot, bit) = self.locate(self.next_run);
        let len = if is_own { self.run_at(slot, bit, want) } else { 0 };
        (len == want).then_some((slot, bit, len))
    }

    fn is_free(&self, cell: u64) -> bool {
        let (slot, bit) = self.locate(cell);
        self.used.get(slot).is_some_and(|used| used >> bit & 1 == 0)
    }

    /// Best run found that begins in one of these slots: slot, bit, length.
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

    /// Longest run that starts in the slot, up to `want`.
    fn longest_run(&self, slot: usize, want: u64) -> (u32, u64) {
        let free = !self.used[slot];
        let (mut best, mut bit) = ((0, 0), 0);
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

    /// Up to `want` free cells from this one on. Only a run that reaches the slot's end goes on, into slots that are
    /// wholly free.
    fn run_at(&self, slot: usize, bit: u32, want: u64) -> u64 {
        let mut len = u64::from((!self.used[slot] >> bit).trailing_ones());
        let mut next = slot + 1;
        while u64::from(bit) + len == (next - slot) as u64 * SLOT_CELLS
            && len < want
            && is_set(&self.all_free, next)
        {
            (len, next) = (len + SLOT_CELLS, next + 1);
        }
        len.min(want)
    }

    fn summarize(&mut self, slot: usize) {
        self.whole_slots += usize::from(self.used[slot] == 0);
        self.whole_slots -= usize::from(is_set(&self.all_free, slot));
        let (word, bit) = (slot / 64, 1 << (slot % 64));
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

/// The next set bit at `from` or behind it.
fn next_set(bits: &[u64], from: usize) -> Option<usize> {
    let mut word = from / 64;
    let mut mask = u64::MAX << (from % 64);
    while word < bits.len() {
        let found = bits[word] & mask;
        if found != 0 {
            return Some(word * 64 + found.trailing_zeros() as usize);
        }
        (word, mask) = (word + 1, u64::MAX);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn never_hands_a_cell_out_twice_and_finds_the_last() {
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
        assert_eq!(map.allocate(250), Some((314, 250)), "side by side");
        assert_eq!(map.allocate(20), Some((564, 20)));
        assert_eq!(map.whole_slot(), Some(0));
    }

    #[test]
    fn holes_are_used_when_no_slot_is_whole() {
        let mut map = FreeMap::new(Region { first: 0, cells: 128 });
        while let Some(slot) = map.whole_slot() {
            assert!(map.take_if_free(slot + 3));
        }
        assert_eq!(map.allocate(32), Some((4, 28)));
        assert!(!map.take_if_free(4) && !map.take_if_free(128));
    }
}
