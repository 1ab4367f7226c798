//! Tracks which extents may hold data, so that unwritten ranges need no I/O (rule 33).
//!
//! Before a large discard, a block status or a sweep, the head fetches the list of allocated
//! extents from each PG in the range (`read/listing.rs`). One fetch is enough, because the head is
//! the only writer and keeps the bitmap current from then on. Each [`Scope`] has its own bitmap.
//!
//! The lists and the bitmaps divide an extent into *units* of at most one message, so that a single
//! written block costs one sub-request.

use std::collections::BTreeMap;
use std::ops::Range;

use shoal_types::geometry::MESSAGE_BLOCKS_MAX;
use shoal_types::{BLOCK_BYTES, mutant};

use super::layers::Scope;
use super::pg::PgRef;
use crate::common::Key;
use crate::cover::cover;

/// The head's bitmaps of the extents that may hold data, one for each [`Scope`]. That of
/// `Scope::All` always exists, and the others are created when they are needed.
#[derive(Clone, Debug)]
pub(crate) struct Extents {
    blocks_per_extent: u64,
    unit_blocks: u64,
    maps: BTreeMap<Scope, ExtentMap>,
    /// The units that a request in flight discards whole and that no later one writes, each with
    /// that request.
    discards: BTreeMap<u64, Key>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ExtentMap {
    /// One bit per unit of the volume. A set bit means that the unit may hold data.
    bits: Vec<u64>,
    pub(crate) listings: BTreeMap<PgRef, Listing>,
}

/// The state of one PG's extent list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listing {
    /// This sub-request is fetching the list.
    Requested(Key),
    Complete,
}

impl ExtentMap {
    fn add(&mut self, unit: u64) {
        if let Some(word) = self.bits.get_mut((unit / 64) as usize) {
            *word |= 1 << (unit % 64);
        }
    }

    fn remove(&mut self, unit: u64) {
        if let Some(word) = self.bits.get_mut((unit / 64) as usize) {
            *word &= !(1 << (unit % 64));
        }
    }

    /// Returns the first of `units` that may hold data, or else their end.
    fn first_held(&self, units: Range<u64>) -> u64 {
        let mut unit = units.start;
        while unit < units.end {
            let Some(word) = self.bits.get((unit / 64) as usize) else { return unit };
            match word >> (unit % 64) {
                0 => unit = (unit + 1).next_multiple_of(64),
                rest => return units.end.min(unit + u64::from(rest.trailing_zeros())),
            }
        }
        units.end
    }
}

impl Extents {
    pub(crate) fn new(blocks_per_extent: u32) -> Self {
        let maps = [(Scope::All, ExtentMap::default())].into();
        let unit_blocks = 1 << (blocks_per_extent | MESSAGE_BLOCKS_MAX).trailing_zeros();
        let blocks_per_extent = blocks_per_extent.into();
        Self { blocks_per_extent, unit_blocks, maps, discards: BTreeMap::new() }
    }

    pub(crate) fn unit_blocks(&self) -> u64 {
        self.unit_blocks
    }

    fn unit_bytes(&self) -> u64 {
        self.unit_blocks * BLOCK_BYTES as u64
    }

    /// Returns the units that contain any of `blocks`.
    fn units_of(&self, blocks: Range<u64>) -> Range<u64> {
        blocks.start / self.unit_blocks..blocks.end.div_ceil(self.unit_blocks)
    }

    /// Returns the units that lie wholly within `bytes`.
    fn units_within(&self, bytes: &Range<u64>) -> Range<u64> {
        let first = bytes.start.div_ceil(self.unit_bytes());
        first..first.max(bytes.end / self.unit_bytes())
    }

    pub(crate) fn blocks_per_extent(&self) -> u64 {
        self.blocks_per_extent
    }

    pub(crate) fn extent_bytes(&self) -> u64 {
        self.blocks_per_extent * BLOCK_BYTES as u64
    }

    /// Returns the bitmap of a scope, or `None` if its snapshot or layer was deleted.
    pub(crate) fn map(&mut self, scope: Scope) -> Option<&mut ExtentMap> {
        self.maps.get_mut(&scope)
    }

    /// Creates the bitmap of a scope unless it exists. `written` are the blocks of the writes
    /// in flight, which the lists may not include.
    pub(crate) fn add_scope(&mut self, scope: Scope, written: impl Iterator<Item = Range<u64>>) {
        if self.maps.contains_key(&scope) {
            return;
        }
        let bits = vec![0; self.maps[&Scope::All].bits.len()];
        let mut map = ExtentMap { bits, listings: BTreeMap::new() };
        written.flat_map(|blocks| self.units_of(blocks)).for_each(|unit| map.add(unit));
        self.maps.insert(scope, map);
    }

    pub(crate) fn retain(&mut self, is_kept: impl Fn(Scope) -> bool) {
        self.maps.retain(|scope, _| is_kept(*scope));
    }

    /// Grows the bitmaps to the volume's size. The lists must then be fetched again, because extents
    /// beyond the old end were ignored.
    pub(crate) fn grow(&mut self, size_bytes: u64) {
        let words = size_bytes.div_ceil(self.unit_bytes()).div_ceil(64) as usize;
        for map in self.maps.values_mut().filter(|map| words > map.bits.len()) {
            map.bits.resize(words, 0);
            map.listings.clear();
        }
    }

    /// Records a write to `blocks`. Zeros are a change, but allocate nothing.
    pub(crate) fn record_write(&mut self, blocks: Range<u64>, is_data: bool) {
        let units = self.units_of(blocks);
        for (scope, map) in &mut self.maps {
            if is_data || *scope != Scope::All {
                units.clone().for_each(|unit| map.add(unit));
            }
        }
        mutant!(DiscardHidesLaterWrite => return);
        if is_data {
            units.for_each(|unit| _ = self.discards.remove(&unit));
        }
    }

    /// Records that the request `op` has requested the lock with which it discards `bytes`.
    pub(crate) fn record_discard(&mut self, op: Key, bytes: Range<u64>) {
        self.discards.extend(self.units_within(&bytes).map(|unit| (unit, op)));
    }

    /// Records the end of the request `op` for `bytes`. If `is_emptied` is set, the units that it has
    /// discarded whole count as unwritten again.
    pub(crate) fn end_request(&mut self, op: Key, bytes: &Range<u64>, is_emptied: bool) {
        if self.discards.is_empty() {
            return;
        }
        let units = self.units_within(bytes);
        let all = self.maps.get_mut(&Scope::All).expect("this bitmap always exists");
        for (unit, _) in self.discards.extract_if(units, |_, owner| *owner == op) {
            if is_emptied {
                cover!("discarded extent forgotten");
                all.remove(unit);
            }
        }
    }

    /// Records that a member has listed `blocks` as allocated.
    pub(crate) fn record_listed(&mut self, scope: Scope, blocks: Range<u64>) {
        let units = self.units_of(blocks);
        let map = self.maps.get_mut(&scope).expect("the scope is being listed");
        for unit in units {
            map.add(unit);
            // A promoted replica may have missed a part of a discard that is still in flight.
            self.discards.remove(&unit);
        }
    }

    /// Forgets the lists of a PG, so that they are fetched again. That clears no bit.
    pub(crate) fn invalidate(&mut self, pg_ref: PgRef) {
        self.maps.values_mut().for_each(|map| _ = map.listings.remove(&pg_ref));
    }

    /// Forgets the lists of the PGs that `is_kept` rejects.
    pub(crate) fn retain_listings(&mut self, is_kept: impl Fn(PgRef) -> bool) {
        self.maps.values_mut().for_each(|map| map.listings.retain(|pg_ref, _| is_kept(*pg_ref)));
    }

    /// Adds the extents that an idle lane knows, and its lists of the PGs that `is_taken` accepts.
    pub(crate) fn absorb(&mut self, lane: &Self, is_taken: impl Fn(PgRef) -> bool) {
        for (scope, theirs) in &lane.maps {
            let ours = self.maps.entry(*scope).or_default();
            ours.bits.resize(theirs.bits.len(), 0);
            ours.bits.iter_mut().zip(&theirs.bits).for_each(|(our, their)| *our |= their);
            ours.listings.extend(theirs.listings.iter().filter(|(pg_ref, _)| is_taken(**pg_ref)));
        }
    }

    /// Records that the sub-request `sub` has ended without fetching a PG's list of allocated
    /// extents, so that another one can fetch it.
    pub(crate) fn abandon_listing(&mut self, scope: Scope, pg_ref: PgRef, sub: Key) {
        if let Some(map) = self.maps.get_mut(&scope)
            && map.listings.get(&pg_ref) == Some(&Listing::Requested(sub))
        {
            map.listings.remove(&pg_ref);
        }
    }

    /// Returns the end of the unallocated range that starts at byte `at`, limited to `end`. Returns
    /// `at` if that unit may hold data, or if the scope has no bitmap.
    pub(crate) fn hole_end(&self, scope: Scope, at: u64, end: u64) -> u64 {
        let Some(map) = self.maps.get(&scope) else { return at };
        let size = self.unit_bytes();
        (map.first_held(at / size..end.div_ceil(size)) * size).clamp(at, end)
    }

    /// Counts the units with an index below `end` that may hold data.
    pub(crate) fn count_below(&self, scope: Scope, end: u64) -> u64 {
        let count = |(at, word): (u64, &u64)| {
            let kept = end.saturating_sub(at * 64).min(64) as u32;
            u64::from(word.checked_shl(64 - kept).unwrap_or(0).count_ones())
        };
        self.maps.get(&scope).map_or(0, |map| (0..).zip(&map.bits).map(count).sum())
    }
}
