//! Tracks which extents may hold data, so that unwritten ranges need no I/O (rule 33).
//!
//! Before a large discard, a block status or a sweep, the head fetches the list of allocated
//! extents from each PG in the range. One fetch is enough, because the head is the only writer and
//! keeps the bitmap current from then on. Each [`Scope`] has its own bitmap.

use std::collections::BTreeMap;
use std::ops::Range;

use shoal_types::{BLOCK_BYTES, DiskId, LayerId, Layout, mutant};

use super::Head;
use super::api::ClientError;
use super::layers::Scope;
use super::op::Effect;
use super::pg::PgRef;
use super::sub_request::{Confirmation, Fetch, Owner, Stage, SubRequest, Work};
use crate::common::{FastSet, Key};
use crate::cover::cover;

/// The bitmaps of a head. That of `Scope::All` always exists, and the others once they are needed.
#[derive(Clone, Debug)]
pub(super) struct Extents {
    maps: BTreeMap<Scope, ExtentMap>,
}

#[derive(Clone, Debug, Default)]
struct ExtentMap {
    /// One bit per extent of the volume. A set bit means that the extent may hold data.
    bits: Vec<u64>,
    listings: BTreeMap<PgRef, Listing>,
}

/// The state of one PG's extent list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Listing {
    /// This sub-request is fetching the list.
    Requested(Key),
    Complete,
}

impl Default for Extents {
    fn default() -> Self {
        Self { maps: [(Scope::All, ExtentMap::default())].into() }
    }
}

impl ExtentMap {
    fn add(&mut self, extent: u64) {
        if let Some(word) = self.bits.get_mut((extent / 64) as usize) {
            *word |= 1 << (extent % 64);
        }
    }

    fn may_hold(&self, extent: u64) -> bool {
        self.bits.get((extent / 64) as usize).is_none_or(|word| word >> (extent % 64) & 1 == 1)
    }
}

impl Extents {
    /// Forgets the lists of a PG, so that they are fetched again. No bit is ever cleared.
    pub(super) fn invalidate(&mut self, pg_ref: PgRef) {
        self.maps.values_mut().for_each(|map| _ = map.listings.remove(&pg_ref));
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(Scope) -> bool) {
        self.maps.retain(|scope, _| is_kept(*scope));
    }

    /// Counts the extents with an index below `end` that may hold data.
    pub(super) fn count_below(&self, scope: Scope, end: u64) -> u64 {
        let count = |(at, word): (u64, &u64)| {
            let kept = end.saturating_sub(at * 64).min(64) as u32;
            u64::from(word.checked_shl(64 - kept).unwrap_or(0).count_ones())
        };
        self.maps.get(&scope).map_or(0, |map| (0..).zip(&map.bits).map(count).sum())
    }
}

impl Head {
    /// Grows the bitmaps to the volume's size. The lists must then be fetched again, because extents
    /// beyond the old end were ignored.
    pub(super) fn grow_extent_bitmaps(&mut self) {
        let words = self.config.size_bytes.div_ceil(self.extent_bytes()).div_ceil(64) as usize;
        for map in self.extents.maps.values_mut().filter(|map| words > map.bits.len()) {
            map.bits.resize(words, 0);
            map.listings.clear();
        }
    }

    /// Records a write to the extent of `block`. Zeros are a change, but allocate nothing.
    pub(super) fn record_extent(&mut self, block: u64, is_data: bool) {
        let extent = block / u64::from(self.config.blocks_per_extent);
        let maps =
            self.extents.maps.iter_mut().filter(|(scope, _)| is_data || **scope != Scope::All);
        maps.for_each(|(_, map)| map.add(extent));
    }

    /// Creates a bitmap with the writes in flight, which the lists may not include.
    fn add_extent_map(&mut self, scope: Scope) {
        let bits = vec![0; self.extents.maps[&Scope::All].bits.len()];
        let mut map = ExtentMap { bits, listings: BTreeMap::new() };
        for (_, sub) in self.sub_requests.iter().filter(|(_, sub)| !sub.is_read()) {
            map.add(sub.block / u64::from(self.config.blocks_per_extent));
        }
        self.extents.maps.insert(scope, map);
    }

    /// Starts the lists that a request needs. It is split only after all of them have completed.
    pub(super) fn list_extents(&mut self, key: Key, effect: Effect) {
        let op = self.ops.get_mut(key).expect("inserted above");
        let (scope, bytes) = (effect.scope(), op.offset..op.offset + op.len);
        (op.deferred_effect, op.listed_under) = (Some(effect), self.layers.ancestor_changes());
        let lists = self.start_lists(scope, bytes, |part| Owner::Op { op: key, part });
        self.ops.get_mut(key).expect("checked above").expect_parts(lists, Vec::new());
    }

    /// Starts one listing sub-request for each PG that stores part of the range, and returns their
    /// number. `owner` receives the number of each.
    pub(super) fn start_lists(
        &mut self,
        scope: Scope,
        bytes: Range<u64>,
        owner: impl Fn(u32) -> Owner,
    ) -> u32 {
        if !self.extents.maps.contains_key(&scope) {
            self.add_extent_map(scope);
        }
        let first = self.layers.first_level();
        let last = if scope == Scope::All { self.layers.last_level() } else { first };
        mutant!(ExtentsOfTopOnly => let last = first);
        let mut pg_refs: FastSet<PgRef> = FastSet::default();
        let sizes: Vec<u64> = self.pgs.extent_sizes().collect();
        for (level, size) in (first..=last).map(|level| (level, sizes[usize::from(level)])) {
            let extent_bytes = size * BLOCK_BYTES as u64;
            for extent in bytes.start / extent_bytes..bytes.end.div_ceil(extent_bytes) {
                let pg_ref = self.pgs.of_block(level, extent * size);
                if pg_refs.insert(pg_ref) {
                    let (owner, layer) = (owner(pg_refs.len() as u32 - 1), self.layers.written());
                    let mut sub = SubRequest::new(owner, pg_ref, layer, 0, 0, Work::List(None));
                    sub.scope = scope;
                    self.ready.push_back(self.sub_requests.insert(sub));
                }
            }
        }
        pg_refs.len() as u32
    }

    /// Starts a listing sub-request. Even if the list is cached, it needs the same proof of
    /// ownership as a read.
    pub(super) fn begin_list(&mut self, key: Key) {
        let SubRequest { pg: pg_ref, scope, .. } =
            *self.sub_requests.get(key).expect("sub-request exists");
        let Some(map) = self.extents.maps.get_mut(&scope) else {
            return self.fail_fetch(key, ClientError::Deleted);
        };
        match map.listings.get(&pg_ref).copied() {
            Some(Listing::Complete) => {
                let sub = self.sub_requests.get_mut(key).expect("checked above");
                (sub.fetch.done, sub.times.sent_us) = (true, self.now_us);
                self.enter_active(key);
                self.try_finish_read(key);
            }
            Some(Listing::Requested(other))
                if other != key && self.sub_requests.get(other).is_some() =>
            {
                self.sub_requests.get_mut(key).expect("checked above").stage = Stage::Parked;
                self.pgs[pg_ref].parked.push(key);
            }
            Some(Listing::Requested(_)) | None => {
                map.listings.insert(pg_ref, Listing::Requested(key));
                self.begin_fetch(key);
            }
        }
    }

    /// Returns a listing to its beginning, because its members or its layers have changed. The
    /// caller restarts it.
    pub(super) fn reset_listing(&mut self, key: Key) {
        self.leave_active(key);
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        (sub.work, sub.fetch) = (Work::List(None), Fetch::default());
        (sub.confirm, sub.stage) = (Confirmation::None, Stage::Locked);
    }

    pub(super) fn on_extents(
        &mut self,
        key: Key,
        disk: DiskId,
        extents: Vec<u64>,
        next: Option<(LayerId, u64)>,
    ) {
        let now = self.now_us;
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        sub.record_reply(disk, now);
        let (pg_ref, scope) = (sub.pg, sub.scope);
        let Work::List(after) = &mut sub.work else { return self.refetch(key, disk) };
        // Reject a page that announces more but does not advance the cursor.
        if next.is_some() && next <= *after {
            return self.refetch(key, disk);
        }
        *after = next;
        let Some(map) = self.extents.maps.get_mut(&scope) else {
            return self.fail_fetch(key, ClientError::Deleted);
        };
        let (layout, extent_blocks) =
            (self.pgs[pg_ref].layout, u64::from(self.config.blocks_per_extent));
        match layout.map(Layout::unit_blocks) {
            None => extents.into_iter().for_each(|extent| map.add(extent)),
            Some(unit) => {
                let blocks = extents.into_iter().filter_map(|index| index.checked_mul(unit));
                let covered = blocks.flat_map(|at| {
                    at / extent_blocks..at.saturating_add(unit).div_ceil(extent_blocks)
                });
                covered.for_each(|extent| map.add(extent));
            }
        }
        if next.is_some() {
            cover!("extents in several pages");
            return self.try_fetch(key);
        }
        if layout.is_some() && !self.finish_shard_list(key, disk) {
            return self.try_fetch(key);
        }
        self.extents
            .maps
            .get_mut(&scope)
            .expect("checked above")
            .listings
            .insert(pg_ref, Listing::Complete);
        self.sub_requests.get_mut(key).expect("checked above").fetch.done = true;
        self.unpark(pg_ref);
        self.try_finish_read(key);
    }

    /// Returns the end of the unallocated range that starts at byte `at`, limited to `end`. Returns
    /// `at` if that extent may hold data.
    pub(super) fn hole_end(&self, scope: Scope, at: u64, end: u64) -> u64 {
        let Some(map) = self.extents.maps.get(&scope) else { return at };
        let extent_bytes = self.extent_bytes();
        let mut extent = at / extent_bytes;
        while extent * extent_bytes < end && !map.may_hold(extent) {
            extent += 1;
        }
        (extent * extent_bytes).clamp(at, end)
    }
}
