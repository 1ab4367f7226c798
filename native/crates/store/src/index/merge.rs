//! Merges the overlay into new pages, a few at a time, for a checkpoint.
//!
//! Each step replaces some adjacent pages and their changes at once, so lookups and folds may run
//! between any two steps. Only these steps split and join pages.

use std::sync::Arc;

use shoal_types::mutant;

use super::cache::{Frame, Pins};
use super::compact::FoundEntry;
use super::directory::{Index, PgIndex, Slot};
use super::entry::Encoded;
use super::key::{ChunkKey, Key, KeyRange};
use super::overlay::apply_changes;
use super::page::{CAPACITY, Image, PageSummary, Run};

/// The most pages, and leaves of the overlay, that one step merges. It then takes about 0.1 ms.
const STEP_PAGES: usize = if cfg!(test) { 2 } else { 8 };
const STEP_LEAVES: usize = 16;
/// A step whose result is smaller than this takes in the next page too.
const SPARSE_BYTES: usize = CAPACITY / 3;
/// The number of further changes whose pages are read while a step waits for its own.
const READ_AHEAD_CHANGES: usize = 256;
const READ_AHEAD_PAGES: usize = 24;

/// The result of [`Index::plan_merge`].
pub enum MergeStep {
    /// No further index page has changes.
    Done,
    /// An index page that the step needs is being read. Try again when it has arrived.
    Loading,
    Ready(Merge),
}

/// The new index pages that replace some adjacent old ones, and include their recent changes.
pub struct Merge {
    /// The keys whose changes the new pages include.
    changes: KeyRange,
    /// The last key of each old page.
    replaced: Vec<ChunkKey>,
    pub pages: Vec<Run>,
}

impl Merge {
    pub fn pg(&self) -> u32 {
        self.changes.pg
    }

    /// Returns the key under which the directory lists the first page that this merge replaces,
    /// which is that page's last key.
    pub fn first_replaced(&self) -> Option<Key> {
        self.replaced.first().map(|&chunk| Key { pg: self.changes.pg, chunk })
    }

    /// Returns the key from which the next step continues.
    pub fn next(&self) -> Key {
        Key { pg: self.changes.pg, chunk: self.changes.last }.next()
    }
}

impl Index {
    /// Plans the next step of a checkpoint, which merges the first unwritten changes at or after
    /// `from` into new index pages. The plan must be installed before the index changes again.
    pub fn plan_merge(&mut self, from: Key, pins: &mut Pins) -> MergeStep {
        let Some(first) = self.next_change(from) else { return MergeStep::Done };
        let (mut replaced, last) = self.pgs[&first.pg].choose_pages(first.chunk);
        let changes = KeyRange { pg: first.pg, first: first.chunk, last };
        loop {
            let inputs = replaced.first().zip(replaced.last());
            let inputs = inputs.map(|(&first, &last)| KeyRange { first, last, ..changes });
            if let Some(inputs) = inputs.filter(|inputs| !self.is_cached(*inputs)) {
                *pins = Pins::default();
                self.load(inputs, |_| true, pins);
                self.read_ahead(Key { chunk: last, ..first }, pins);
                return MergeStep::Loading;
            }
            let pg = &self.pgs[&first.pg];
            let entries = pg.merged(&replaced, changes);
            let entries: Vec<Encoded<'_>> = entries.iter().map(FoundEntry::encoded).collect();
            let size: usize = entries.iter().map(|entry| entry.bytes().len()).sum();
            let behind = replaced.last().and_then(|last| pg.pages.range(last.next()?..).next());
            match behind {
                Some((next, _)) if (1..SPARSE_BYTES).contains(&size) => replaced.push(*next),
                _ => {
                    return MergeStep::Ready(Merge {
                        changes,
                        pages: pack(&entries, size),
                        replaced,
                    });
                }
            }
        }
    }

    /// Returns the first key from `from` on that has a change, or ends a page to rewrite.
    fn next_change(&self, from: Key) -> Option<Key> {
        let changed = self.pgs.range(from.pg..).find_map(|(&pg, of_pg)| {
            let first = if pg == from.pg { from.chunk } else { ChunkKey::MIN };
            Some(Key { pg, chunk: of_pg.overlay.from(first).next()?.key() })
        });
        let corrupt = self.rewrites.range(from..).next().map(|(page, _)| *page);
        changed.into_iter().chain(corrupt).min()
    }

    fn read_ahead(&mut self, from: Key, pins: &mut Pins) {
        let pg = &self.pgs[&from.pg];
        let changes = pg.overlay.from(from.chunk).take(READ_AHEAD_CHANGES);
        let mut pages: Vec<_> = changes.filter_map(|entry| pg.owner(entry.key())).collect();
        pages.dedup();
        for chunk in pages.into_iter().take(READ_AHEAD_PAGES) {
            self.load(KeyRange::of_key(Key { chunk, ..from }), |_| true, pins);
        }
    }

    /// Switches to the new pages, which are being written to `images`, and pins them until then.
    /// Returns the cells of the old pages.
    pub fn install(&mut self, merge: Merge, images: &[Image], pins: &mut Pins) -> Vec<u64> {
        assert_eq!(merge.pages.len(), images.len(), "each page has an image");
        let KeyRange { pg, first, last } = merge.changes;
        let summarize = |run: Run| (PageSummary::of(&run), self.page_to_cache(run));
        let pages: Vec<_> = merge.pages.into_iter().map(summarize).collect();
        let of_pg = self.pgs.get_mut(&pg).expect("the PG had a change");
        self.overlay_bytes -= of_pg.overlay.memory();
        let merged_until = last;
        mutant!(UnmergedChangeDropped => let merged_until = ChunkKey::MAX);
        of_pg.overlay.remove_range(first, merged_until);
        self.overlay_bytes += of_pg.overlay.memory();
        let mut retired = Vec::with_capacity(merge.replaced.len());
        for chunk in merge.replaced {
            let slot = of_pg.pages.remove(&chunk).expect("the page was planned");
            retired.push(slot.image.cell);
            let frame = slot.frame.expect("the plan has read the page");
            self.cache_bytes = self.cache_bytes.strict_sub(frame.memory());
            self.cached.remove(&Key { pg, chunk });
            self.rewrites.remove(&Key { pg, chunk });
        }
        for ((summary, page), &image) in pages.into_iter().zip(images) {
            let frame = Arc::new(Frame::holding(page));
            self.cache_bytes += frame.memory();
            pins.add(&frame);
            self.cached.insert(Key { pg, chunk: summary.last });
            of_pg.pages.insert(summary.last, Slot { summary, image, frame: Some(frame) });
        }
        self.page_count = self.page_count + images.len() as u64 - retired.len() as u64;
        self.remove_pg_if_empty(pg);
        retired
    }
}

impl PgIndex {
    /// Returns the page into which a change of `key` is merged, identified by its last key. That is
    /// the last page that starts at or before `key`, or else the first one.
    fn owner(&self, key: ChunkKey) -> Option<ChunkKey> {
        let ahead = self.pages.range(key..).next();
        if ahead.is_some_and(|(_, slot)| slot.summary.first <= key) {
            return ahead.map(|(last, _)| *last);
        }
        self.pages.range(..key).next_back().or(ahead).map(|(last, _)| *last)
    }

    /// Chooses the adjacent pages into which one step merges the changes from `first` on. Returns
    /// their last keys, and the key up to which they take the changes.
    fn choose_pages(&self, first: ChunkKey) -> (Vec<ChunkKey>, ChunkKey) {
        let limit = self.overlay.end_of_leaves(first, STEP_LEAVES);
        let Some(owner) = self.owner(first) else { return (Vec::new(), limit) };
        let mut chosen = vec![owner];
        for (last, slot) in self.pages.range(owner..).skip(1) {
            let start = slot.summary.first;
            let change = self.overlay.from(start).next().map(Encoded::key);
            let has_change = change.is_some_and(|key| key <= limit.min(*last));
            if !has_change || chosen.len() == STEP_PAGES {
                return (chosen, limit.min(start.previous().expect("a page precedes it")));
            }
            chosen.push(*last);
        }
        (chosen, limit)
    }

    fn merged(&self, pages: &[ChunkKey], changes: KeyRange) -> Vec<FoundEntry<'_>> {
        let page = |last| self.pages[last].frame.as_ref().and_then(|frame| frame.peek());
        let pages = pages.iter().map(|last| page(last).expect("the page is cached"));
        let stored = pages.flat_map(|page| page.from(ChunkKey::MIN));
        let changed = self.overlay.from(changes.first);
        apply_changes(stored, changed.take_while(|entry| entry.key() <= changes.last)).collect()
    }
}

/// Divides entries of `size` bytes among the fewest pages, about evenly.
fn pack(mut entries: &[Encoded<'_>], mut size: usize) -> Vec<Run> {
    let mut pages = Vec::new();
    while !entries.is_empty() {
        let share = size.div_ceil(size.div_ceil(CAPACITY));
        let mut used = 0;
        let fits = |entry: &&Encoded<'_>| {
            let has_room = used < share && used + entry.bytes().len() <= CAPACITY;
            used += entry.bytes().len();
            has_room
        };
        let page: Run = entries.iter().take_while(fits).copied().collect();
        entries = &entries[page.len()..];
        size -= page.size();
        pages.push(page);
    }
    pages
}
