//! The directory of the index: the key range, summary and location of every page, in memory.
//!
//! It owns the overlays and the page cache, and answers lookups from them. It performs no I/O: a
//! caller first asks it to `load` a range, and the store reads the pages that it lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_types::{PgEpoch, mutant};

use super::cache::{Frame, PLAIN_PAGE_BYTES, Page, PageRead, Pins};
use super::compact::{CompactRun, FoundEntry};
use super::entry::{Encoded, HEAD_BYTES};
use super::key::{ChunkKey, Key, KeyRange};
use super::overlay::{Overlay, apply_changes};
use super::page::{FULL_BYTES_MIN, Image, PageSummary, Run};
use crate::ordered_map::OrderedMap;

/// Estimated memory per page in the directory, in bytes.
const SLOT_BYTES: u64 = 170;
/// The number of pages that a scan reads at once.
const READ_AHEAD_PAGES: usize = 8;
/// The most pages that a scan passes over in its search for those to read ahead.
const READ_AHEAD_DISTANCE: usize = 64;

/// The error for an index entry whose page is not in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotCached;

/// A page's place in the directory.
pub(super) struct Slot {
    pub summary: PageSummary,
    pub image: Image,
    pub frame: Option<Arc<Frame>>,
}

/// The index of one PG. A page never holds entries of two.
#[derive(Default)]
pub(super) struct PgIndex {
    /// Each page under its last key. Their ranges do not overlap.
    pub pages: BTreeMap<ChunkKey, Slot>,
    pub overlay: Overlay,
}

impl PgIndex {
    /// Returns the entry of a key that is newer than its page. An empty one records a removal.
    #[inline]
    fn changed(&self, key: ChunkKey) -> Option<Encoded<'_>> {
        let changed = self.overlay.get(key);
        mutant!(OverlaySkipped => let changed = changed.filter(|entry| !entry.is_empty()));
        changed
    }

    fn page_of(&self, key: ChunkKey) -> Option<&Slot> {
        self.pages_in(key, key).next()
    }

    fn pages_in(&self, first: ChunkKey, last: ChunkKey) -> impl Iterator<Item = &Slot> {
        let from = self.pages.range(first..).map(|(_, slot)| slot);
        from.take_while(move |slot| slot.summary.first <= last)
    }
}

#[derive(Default)]
pub struct Index {
    /// The PGs that have a page or a change.
    pub(super) pgs: OrderedMap<u32, PgIndex>,
    pub(super) page_count: u64,
    pub(super) overlay_bytes: u64,
    /// The size of all current entries, in bytes.
    entry_bytes: u64,
    /// The last key of each page that has a frame.
    pub(super) cached: BTreeSet<Key>,
    /// The page that the eviction examined last.
    hand: Option<Key>,
    /// The memory of the frames, in bytes.
    pub(super) cache_bytes: u64,
    /// An index with more pages than this caches them in their compact form.
    plain_pages_max: u64,
    /// The pages whose image is corrupt, until a checkpoint has replaced them.
    pub(super) rewrites: BTreeMap<Key, Pins>,
    /// The reads that the store has not taken yet.
    reads: Vec<PageRead>,
    /// The number of frames that are still empty.
    unread: usize,
}

/// The methods that look up and change entries of the index.
impl Index {
    /// Returns a chunk's entry, or `None` if it has none.
    pub fn get(&self, key: Key) -> Result<Option<FoundEntry<'_>>, NotCached> {
        let Some(pg) = self.pgs.get(&key.pg) else { return Ok(None) };
        if let Some(entry) = pg.changed(key.chunk) {
            return Ok((!entry.is_empty()).then_some(FoundEntry::InPlace(entry)));
        }
        let Some(slot) = pg.page_of(key.chunk) else { return Ok(None) };
        let page = slot.frame.as_ref().and_then(|frame| frame.get());
        Ok(page.ok_or(NotCached)?.get(key.chunk))
    }

    /// Returns whether all pages of the range are in memory.
    pub fn is_cached(&self, keys: KeyRange) -> bool {
        let is_read = |slot: &Slot| slot.frame.as_ref().is_some_and(|frame| frame.peek().is_some());
        self.pgs.get(&keys.pg).is_none_or(|pg| pg.pages_in(keys.first, keys.last).all(is_read))
    }

    /// Iterates over the entries of a range in order, leaving out the pages that `is_wanted` rejects.
    ///
    /// # Panics
    /// If a wanted page was not loaded.
    pub fn entries(
        &self,
        keys: KeyRange,
        is_wanted: impl Fn(&PageSummary) -> bool,
    ) -> impl Iterator<Item = FoundEntry<'_>> {
        let KeyRange { first, last, .. } = keys;
        let pg = self.pgs.get(&keys.pg);
        let pages = pg.into_iter().flat_map(move |pg| pg.pages_in(first, last));
        let stored = pages.filter(move |slot| is_wanted(&slot.summary)).flat_map(move |slot| {
            let page = slot.frame.as_ref().and_then(|frame| frame.get());
            page.expect("the page was loaded").from(first)
        });
        let changed = pg.into_iter().flat_map(move |pg| pg.overlay.from(first));
        let stored = stored.take_while(move |entry| entry.key() <= last);
        apply_changes(stored, changed.take_while(move |entry| entry.key() <= last))
    }

    /// Inserts or replaces an entry, or removes it if it is empty. The sizes of the entries change by
    /// `added_bytes`.
    pub fn set(&mut self, pg: u32, entry: Encoded<'_>, added_bytes: i64) {
        self.entry_bytes = self.entry_bytes.saturating_add_signed(added_bytes);
        let of_pg = self.pgs.get_or_insert(pg, PgIndex::default());
        self.overlay_bytes -= of_pg.overlay.memory();
        if entry.is_empty() && of_pg.page_of(entry.key()).is_none() {
            of_pg.overlay.remove(entry.key());
        } else {
            of_pg.overlay.set(entry);
        }
        self.overlay_bytes += of_pg.overlay.memory();
        self.remove_pg_if_empty(pg);
    }

    pub(super) fn remove_pg_if_empty(&mut self, pg: u32) {
        let of_pg = &self.pgs[&pg];
        if of_pg.pages.is_empty() && of_pg.overlay.is_empty() {
            self.pgs.remove(&pg);
        }
    }

    /// Returns the PGs that may have entries, from `first` on.
    pub fn pgs_from(&self, first: u32) -> impl Iterator<Item = u32> + '_ {
        self.pgs.range(first..).map(|(pg, _)| *pg)
    }

    /// Returns the first range of keys at or after `from` that a scan of the index has to visit,
    /// with the filter bits of its layers for [`PageSummary::may_hold`]. For a PG, `trees_of` gives
    /// those bits for each volume's tree number, or `None` if the scan covers all of the PG.
    pub fn next_range<'a>(
        &self,
        from: Key,
        trees_of: impl Fn(u32) -> Option<&'a BTreeMap<u32, u64>>,
    ) -> Option<(KeyRange, u64)> {
        self.pgs_from(from.pg).find_map(|pg| {
            let first = if pg == from.pg { from.chunk } else { ChunkKey::MIN };
            let Some(trees) = trees_of(pg) else {
                return Some((KeyRange { first, ..KeyRange::of_pg(pg) }, u64::MAX));
            };
            let (&tree, &layers) = trees.range(first.tree..).next()?;
            let keys = KeyRange::of_chunks(pg, tree, 0, u32::MAX);
            Some((KeyRange { first: first.max(keys.first), ..keys }, layers))
        })
    }

    pub fn has_pg(&self, pg: u32) -> bool {
        self.pgs.contains_key(&pg)
    }

    /// Returns an upper bound of the epochs in the stamps of a PG.
    pub fn epoch_max(&self, pg: u32) -> PgEpoch {
        let Some(pg) = self.pgs.get(&pg) else { return PgEpoch::ZERO };
        let stored = pg.pages.values().map(|slot| slot.summary.epoch_max);
        let changed = pg.overlay.from(ChunkKey::MIN).flat_map(Encoded::stamps);
        stored.chain(changed.map(|stamp| stamp.epoch)).max().unwrap_or_default()
    }
}

/// The methods that manage the cache of index pages.
impl Index {
    /// Returns whether every page is in memory, so that nothing needs loading.
    pub fn is_all_cached(&self) -> bool {
        self.cached.len() as u64 == self.page_count && self.unread == 0
    }

    /// Pins the pages of a range that `is_wanted` accepts, and requests those that are missing.
    pub fn load(
        &mut self,
        keys: KeyRange,
        is_wanted: impl Fn(&PageSummary) -> bool,
        pins: &mut Pins,
    ) {
        // A PG without entries has no pages.
        let Some(pg) = self.pgs.get_mut(&keys.pg) else { return };
        let pages = pg.pages.range_mut(keys.first..).map(|(_, slot)| slot);
        let within = pages.take_while(|slot| slot.summary.first <= keys.last);
        for slot in within.filter(|slot| is_wanted(&slot.summary)) {
            let page = Key { pg: keys.pg, chunk: slot.summary.last };
            pins.add(slot.frame.get_or_insert_with(|| {
                let frame = Arc::new(Frame::default());
                self.cached.insert(page);
                self.unread += 1;
                self.reads.push(PageRead { page, image: slot.image, frame: frame.clone() });
                frame
            }));
        }
    }

    /// Loads the index page of one key. It needs no page if the key is in the overlay.
    pub fn load_key(
        &mut self,
        key: Key,
        is_wanted: impl Fn(&PageSummary) -> bool,
        pins: &mut Pins,
    ) {
        if self.pgs.get(&key.pg).is_some_and(|pg| pg.changed(key.chunk).is_none()) {
            self.load(KeyRange::of_key(key), is_wanted, pins);
        }
    }

    /// Prepares the next step of a scan of the index. Returns the leading part of `keys` that lies
    /// within one page and one leaf of the unwritten changes, or `None` while the pages in `pins`
    /// are still being read.
    pub fn next_segment(
        &mut self,
        keys: KeyRange,
        is_wanted: impl Fn(&PageSummary) -> bool,
        pins: &mut Pins,
    ) -> Option<KeyRange> {
        let Some(pg) = self.pgs.get(&keys.pg) else { return Some(keys) };
        let segment = keys.until(pg.overlay.end_of_leaves(keys.first, 1));
        let Some(page) = pg.pages_in(keys.first, segment.last).next() else { return Some(segment) };
        let segment = segment.until(page.summary.last);
        if !is_wanted(&page.summary) || self.is_cached(segment) {
            return Some(segment);
        }
        let ahead = pg.pages_in(keys.first, keys.last).take(READ_AHEAD_DISTANCE);
        let wanted = ahead.filter(|slot| is_wanted(&slot.summary)).take(READ_AHEAD_PAGES);
        let last = wanted.last().expect("the first page is wanted").summary.last;
        *pins = Pins::default();
        self.load(keys.until(last), is_wanted, pins);
        None
    }

    /// Returns whether [`Self::take_reads`] would return any.
    pub fn has_requests(&self) -> bool {
        !self.reads.is_empty()
    }

    /// Takes the pages that were requested since the last call.
    pub fn take_reads(&mut self) -> Vec<PageRead> {
        std::mem::take(&mut self.reads)
    }

    /// Puts the entries of a page that was read in the cache.
    pub fn complete_read(&mut self, read: PageRead, run: Run) {
        self.unread = self.unread.checked_sub(1).expect("the page was requested");
        read.frame.fill(self.page_to_cache(run));
        self.cache_bytes += read.frame.memory();
    }

    /// Converts the entries of a page to the form in which the cache keeps them.
    pub(super) fn page_to_cache(&self, run: Run) -> Page {
        if self.pages_expected() <= self.plain_pages_max {
            Page::Plain(run)
        } else {
            Page::Compact(CompactRun::of(&run))
        }
    }

    pub fn set_plain_pages_max(&mut self, pages: u64) {
        self.plain_pages_max = pages;
    }

    /// Advances the clock's hand to the next cached page, and evicts that unless it is pinned, or a
    /// lookup has used it since the hand last passed.
    ///
    /// # Panics
    /// If the cache is empty.
    pub fn advance_hand(&mut self) {
        let ahead = self.hand.and_then(|hand| self.cached.range(hand.next()..).next());
        let page = *ahead.or(self.cached.first()).expect("the cache is not empty");
        self.hand = Some(page);
        let slot = self.pgs.get_mut(&page.pg).and_then(|pg| pg.pages.get_mut(&page.chunk));
        let frame = &mut slot.expect("a cached page is in the directory").frame;
        if let Some(frame) = frame.take_if(|frame| frame.is_evictable()) {
            self.cached.remove(&page);
            self.cache_bytes = self.cache_bytes.strict_sub(frame.memory());
        }
    }
}

/// The methods that track the index pages on the disk.
impl Index {
    /// Adds a page that the root lists. Returns `false` unless it follows all pages of its PG.
    pub fn add_page(&mut self, pg: u32, summary: PageSummary, image: Image) -> bool {
        let pages = &mut self.pgs.get_or_insert(pg, PgIndex::default()).pages;
        if pages.last_key_value().is_some_and(|(last, _)| *last >= summary.first) {
            return false;
        }
        pages.insert(summary.last, Slot { summary, image, frame: None });
        self.page_count += 1;
        true
    }

    /// Iterates over the pages that end at or after `first`, with their PG numbers.
    pub fn pages_from(&self, first: Key) -> impl Iterator<Item = (u32, &PageSummary, Image)> {
        self.pgs.range(first.pg..).flat_map(move |(&pg, of_pg)| {
            let from = if pg == first.pg { first.chunk } else { ChunkKey::MIN };
            of_pg.pages.range(from..).map(move |(_, slot)| (pg, &slot.summary, slot.image))
        })
    }

    /// Returns the key range and the image of the page with this last key.
    pub fn page(&self, page: Key) -> Option<(KeyRange, Image)> {
        let slot = self.pgs.get(&page.pg)?.pages.get(&page.chunk)?;
        Some((KeyRange { pg: page.pg, first: slot.summary.first, last: page.chunk }, slot.image))
    }

    /// Makes the next checkpoint replace a page whose image is corrupt. The page is read first if
    /// it is not cached.
    pub fn rewrite(&mut self, page: Key) {
        let mut pins = Pins::default();
        self.load(KeyRange::of_key(page), |_| true, &mut pins);
        self.rewrites.insert(page, pins);
    }

    /// Returns the approximate number of pages that precede `key`.
    pub fn pages_before(&self, key: Key) -> u64 {
        let before: usize = self.pgs.range(..key.pg).map(|(_, pg)| pg.pages.len()).sum();
        (before + self.pgs.get(&key.pg).map_or(0, |pg| pg.pages.range(..key.chunk).count())) as u64
    }
}

/// The sizes of the index, on the disk and in memory.
impl Index {
    pub fn page_count(&self) -> u64 {
        self.page_count
    }

    /// Returns an estimate of the number of pages after the next checkpoint that errs upwards.
    pub fn pages_expected(&self) -> u64 {
        self.page_count.max(self.pages_needed())
    }

    fn pages_needed(&self) -> u64 {
        self.entry_bytes / FULL_BYTES_MIN as u64 + self.pgs.len() as u64
    }

    /// Returns whether so many entries were removed that a checkpoint would free most pages.
    pub fn is_mostly_removed(&self) -> bool {
        self.overlay_bytes >= HEAD_BYTES as u64 && self.page_count > 3 * self.pages_needed()
    }

    pub fn entry_bytes(&self) -> u64 {
        self.entry_bytes
    }

    /// Sets the size of all entries to the one that the root recorded.
    pub fn set_entry_bytes(&mut self, bytes: u64) {
        self.entry_bytes = bytes;
    }

    pub fn overlay_bytes(&self) -> u64 {
        self.overlay_bytes
    }

    /// Returns the memory that cannot be evicted, in bytes.
    pub fn fixed_bytes(&self) -> u64 {
        self.page_count * SLOT_BYTES + self.overlay_bytes
    }

    pub fn cache_bytes(&self) -> u64 {
        self.cache_bytes
    }

    pub fn cached_pages(&self) -> u64 {
        self.cached.len() as u64
    }

    /// Returns the memory that a cache of all pages would take, judging by the cached ones, in bytes.
    pub fn full_cache_bytes(&self) -> u64 {
        let pages = (self.cached.len() - self.unread) as u64;
        self.page_count * self.cache_bytes.checked_div(pages).unwrap_or(PLAIN_PAGE_BYTES)
    }
}

#[cfg(test)]
impl Index {
    /// Returns every entry. `read` fetches a page of a PG that is not cached.
    pub fn all_entries(&self, read: impl Fn(u32, Image) -> Run) -> BTreeMap<Key, super::Entry> {
        let mut all = BTreeMap::new();
        for (&pg, of_pg) in self.pgs.iter() {
            let run = |slot: &Slot| {
                let Some(page) = slot.frame.as_ref().and_then(|frame| frame.peek()) else {
                    return read(pg, slot.image);
                };
                let entries: Vec<_> = page.from(ChunkKey::MIN).collect();
                entries.iter().map(FoundEntry::encoded).collect()
            };
            let runs: Vec<Run> = of_pg.pages.values().map(run).collect();
            let entries = apply_changes(
                runs.iter().flat_map(|run| run.iter()).map(FoundEntry::InPlace),
                of_pg.overlay.from(ChunkKey::MIN),
            );
            all.extend(
                entries.map(|entry| (Key { pg, chunk: entry.key() }, entry.encoded().decode())),
            );
        }
        all
    }
}
