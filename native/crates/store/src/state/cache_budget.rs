//! Gives the caches of index pages and of checksums the memory that the rest of the store leaves.
//!
//! Both evict by the clock algorithm, and their hands make their revolutions together. Whatever was
//! not used for one revolution leaves, so each cache gets memory according to its use. A page of the
//! index covers a hundred times as much data as a unit of checksums, and so usually stays.

use crate::index::PLAIN_PAGE_BYTES;
use crate::ondisk::layout::{CRC_PAGE_CELLS, SLOT_CELLS};
use crate::state::State;
use crate::state::crc_cache::UNIT_BYTES;
use crate::stats::Memory;

/// The caches get at least this fraction of the budget, even if the store then exceeds it.
const CACHE_DIVISOR_MAX: u64 = 8;
/// An index whose plain pages take at most this fraction of the budget is not compacted, which makes
/// its lookups faster.
const PLAIN_INDEX_DIVISOR: u64 = 8;
const PAGE_UNITS: u64 = CRC_PAGE_CELLS / SLOT_CELLS;
/// The units of checksums that stay with any budget, so that a read finds again what it has fetched.
const UNITS_MIN: u64 = PAGE_UNITS;
/// The most units of checksums that one eviction examines, which takes about 0.1 ms. The next
/// constant is the number of them that an index page counts as.
const EVICTION_WORK: u64 = 2048;
const PAGE_WORK: u64 = 8;
/// The distance that a hand moves in one revolution.
const REVOLUTION: u64 = 1 << 48;

#[derive(Default)]
pub(super) struct CacheBudget {
    memory_bytes: u64,
    /// The most memory that dirty blocks have taken since there were none. It stays reserved, or else
    /// the caches would grow after each fold, only to evict again.
    dirty_peak_bytes: u64,
    /// How far the hand of the index is ahead of that of the checksums.
    index_lead: i64,
}

impl State {
    /// Sets the memory of the whole store. A change empties the cache of checksums.
    pub fn set_memory_budget(&mut self, bytes: u64) {
        if bytes != self.cache_budget.memory_bytes {
            self.cache_budget.memory_bytes = bytes;
            self.index.set_plain_pages_max(bytes / PLAIN_INDEX_DIVISOR / PLAIN_PAGE_BYTES);
            self.crcs.reset_cache(bytes);
        }
    }

    /// Returns the memory in use.
    #[inline]
    pub fn memory(&self) -> Memory {
        Memory {
            index: self.index.fixed_bytes() + self.crcs.directory_bytes(),
            index_cache: self.index.cache_bytes(),
            dirty: self.dirty.bytes(),
            crc_overlay: self.crcs.overlay_bytes(),
            crc_cache: self.crcs.cached_slots() * UNIT_BYTES,
            free_map: self.space.bytes(),
            tables: self.tables.bytes(),
        }
    }

    /// Returns the memory besides the dirty blocks with which the caches would hold the whole index and
    /// all checksums.
    pub fn memory_for_all_metadata(&self) -> u64 {
        let index_cache = self.index.full_cache_bytes();
        let crc_cache = self.blocks_stored() / SLOT_CELLS * UNIT_BYTES;
        Memory { index_cache, crc_cache, dirty: 0, ..self.memory() }.total()
    }

    /// Caches the checksums of the slot of `cell`, from the verified current image of its page. It
    /// caches the whole page if that displaces nothing, and the rest of it if reads are sequential.
    pub fn cache_checksums(&mut self, cell: u64, image: &[u8], is_sequential: bool) {
        let slot = cell / SLOT_CELLS;
        if self.crcs.is_cached(slot) {
            return;
        }
        let first = slot - slot % PAGE_UNITS;
        let continues = self.crcs.record_miss(slot);
        let limit = self.cache_limit();
        let slots = if self.cache_bytes(0) + PAGE_UNITS * UNIT_BYTES <= limit {
            first..first + PAGE_UNITS
        } else if is_sequential || continues {
            slot..first + PAGE_UNITS
        } else {
            slot..slot + 1
        };
        self.evict(slots.end - slots.start, limit);
        self.crcs.fill(slots, image);
    }

    /// Evicts some pages and checksums if the caches exceed their limit.
    #[inline]
    pub fn trim_caches(&mut self) {
        let peak = &mut self.cache_budget.dirty_peak_bytes;
        *peak = if self.dirty.is_empty() { 0 } else { self.dirty.bytes().max(*peak) };
        let bytes = self.cache_bytes(0);
        if bytes > self.cache_budget.memory_bytes / CACHE_DIVISOR_MAX {
            self.evict(0, self.cache_limit());
        }
    }

    fn cache_limit(&self) -> u64 {
        let CacheBudget { memory_bytes, dirty_peak_bytes: dirty, .. } = self.cache_budget;
        let taken = Memory { index_cache: 0, crc_cache: 0, dirty, ..self.memory() }.total();
        memory_bytes.saturating_sub(taken).max(memory_bytes / CACHE_DIVISOR_MAX)
    }

    /// Returns the memory of the caches that counts towards their limit, with `added` more units.
    fn cache_bytes(&self, added: u64) -> u64 {
        self.index.cache_bytes() + self.evictable_units(added) * UNIT_BYTES
    }

    fn evictable_units(&self, added: u64) -> u64 {
        (self.crcs.cached_slots() + added).saturating_sub(UNITS_MIN)
    }

    /// Evicts until `added` more units of checksums fit into `limit`, or a time slice has been used.
    fn evict(&mut self, added: u64, limit: u64) {
        // After two revolutions, only pinned pages are left.
        let revolution = self.index.cached_pages() * PAGE_WORK + self.crcs.cached_slots();
        let work_max = EVICTION_WORK.min(2 * revolution);
        let mut work = 0;
        while work < work_max && self.cache_bytes(added) > limit {
            let pages = self.index.cached_pages();
            let has_units = self.evictable_units(added) > 0;
            let lead = &mut self.cache_budget.index_lead;
            if pages == 0 || !has_units {
                *lead = 0;
            }
            if has_units && *lead >= 0 {
                *lead -= (REVOLUTION / self.crcs.cached_slots()).cast_signed();
                self.crcs.advance_hand();
                work += 1;
            } else {
                *lead += (REVOLUTION / pages).cast_signed();
                self.index.advance_hand();
                work += PAGE_WORK;
            }
        }
    }
}
