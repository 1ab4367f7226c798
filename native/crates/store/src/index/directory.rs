//! The index directory, an extendible hash table per PG whose pages partition the 64-bit hash
//! range.
//!
//! It owns all index pages, which are always in memory, and tracks which of them the next
//! checkpoint has to write.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::entry::{ChunkKey, Entry, IndexedBlock, find_encoded};
use super::page::{EncodedEntry, EntrySummary, Page};
use crate::state::ordered_map::OrderedMap;

/// An in-memory page and the location of its last durable image.
pub struct PageRef {
    pub page: Page,
    /// Cell and checksum of the image that the newest root references.
    pub stored: Option<(u64, u32)>,
    pub dirty: bool,
}

/// Maps (PG, layer, chunk) to an entry. The hash is keyed by the store's UUID, so clients cannot
/// provoke collisions.
pub struct Index {
    key: u64,
    /// For each PG, maps the first hash of each page's range to the page ID.
    pub(super) pgs: OrderedMap<u32, BTreeMap<u64, u32>>,
    pub(super) pages: Vec<Option<PageRef>>,
    vacant: Vec<u32>,
    dirty: BTreeSet<u32>,
    /// Cells of dropped pages that the newest root still references. The next checkpoint frees
    /// them.
    pub retired: Vec<u64>,
    scratch: Vec<u8>,
}

/// 2^2 adjacent chunks share a hash, and therefore a page. More entries of the maximum length would
/// not fit in one page.
const NEIGHBOUR_BITS: u32 = 2;

impl Index {
    pub fn new(store_uuid: &[u8; 16]) -> Self {
        let key = u64::from_le_bytes(std::array::from_fn(|i| store_uuid[i] ^ store_uuid[i + 8]));
        Self {
            key,
            pgs: OrderedMap::default(),
            pages: Vec::new(),
            vacant: Vec::new(),
            dirty: BTreeSet::new(),
            retired: Vec::new(),
            scratch: Vec::new(),
        }
    }

    pub fn find(&self, pg: u32, layer: u32, block: u64) -> Option<IndexedBlock> {
        let key = ChunkKey { layer, chunk: (block / 32) as u32 };
        Some(find_encoded(self.encoded(pg, key)?, (block % 32) as usize))
    }

    /// Returns a chunk's entry in the form that `find_encoded` reads.
    pub fn encoded(&self, pg: u32, key: ChunkKey) -> Option<&[u8]> {
        let hash = self.hash(key);
        self.page_of(pg, hash)?.encoded(key, fingerprint(hash, key))
    }

    pub fn entry(&self, pg: u32, key: ChunkKey) -> Option<Entry> {
        let hash = self.hash(key);
        self.page_of(pg, hash)?.entry(key, fingerprint(hash, key))
    }

    /// Inserts or replaces a chunk's entry, or removes it if it is empty.
    pub fn set(&mut self, pg: u32, entry: &Entry) {
        if entry.is_empty() {
            self.remove(pg, entry.key);
            return;
        }
        let mut record = std::mem::take(&mut self.scratch);
        record.clear();
        entry.encode(&mut record);
        self.set_encoded(
            pg,
            entry.key,
            EncodedEntry { bytes: &record, summary: EntrySummary::of(entry) },
        );
        self.scratch = record;
    }

    /// Inserts or replaces a chunk's entry.
    pub fn set_encoded(&mut self, pg: u32, key: ChunkKey, entry: EncodedEntry<'_>) {
        let hash = self.hash(key);
        let print = fingerprint(hash, key);
        loop {
            let id = self.page_id_or_first(pg, hash);
            self.mark_dirty(id);
            let page = self.page_mut(id);
            let before = page.used();
            if page.set(key, print, entry.bytes, entry.summary).is_ok() {
                if page.used() < before {
                    self.merge(id);
                }
                break;
            }
            self.split(id);
        }
    }

    pub fn remove(&mut self, pg: u32, key: ChunkKey) {
        let hash = self.hash(key);
        // A PG has no page until its first entry is set.
        let Some(id) = self.page_id(pg, hash) else { return };
        if self.page_mut(id).remove(key, fingerprint(hash, key)) {
            self.mark_dirty(id);
            self.merge(id);
        }
    }

    /// Drops all pages of a PG.
    pub fn drop_pg(&mut self, pg: u32) {
        let ids = self.pgs.remove(&pg).unwrap_or_default();
        ids.into_values().for_each(|id| {
            self.drop_page(id);
        });
    }

    /// Removes a page and retires its cell, which the newest root still references.
    pub(super) fn drop_page(&mut self, id: u32) -> Page {
        let gone =
            self.pages[id as usize].take().expect("the directory references only live pages");
        self.retired.extend(gone.stored.map(|(cell, _)| cell));
        self.dirty.remove(&id);
        self.vacant.push(id);
        gone.page
    }

    pub fn pgs(&self) -> impl Iterator<Item = u32> + '_ {
        self.pgs.keys().copied()
    }

    /// Returns the pages of one PG, in hash order.
    pub fn pages_of(&self, pg: u32) -> impl Iterator<Item = &Page> + '_ {
        let ids = self.pgs.get(&pg);
        ids.into_iter().flatten().map(|(_, id)| &self.page_ref(*id).page)
    }

    /// Returns the page that holds the hash following the cursor `after` = (PG, hash), or the first
    /// page of the next PG.
    pub fn page_after(&self, after: Option<(u32, u64)>) -> Option<&Page> {
        let same = after.and_then(|(pg, hash)| {
            let next = hash.checked_add(1)?;
            self.pgs.get(&pg)?.range(..=next).next_back().map(|(_, id)| id)
        });
        let id = same.or_else(|| {
            let behind = after.map_or(Bound::Unbounded, |(pg, _)| Bound::Excluded(pg));
            let mut later = self.pgs.range((behind, Bound::Unbounded));
            later.find_map(|(_, pages)| pages.values().next())
        });
        id.map(|id| &self.page_ref(*id).page)
    }

    /// Returns the number of pages that a `page_after` walk has visited at this cursor.
    pub fn pages_until(&self, (pg, hash): (u32, u64)) -> u64 {
        let before: usize = self.pgs.range(..pg).map(|(_, pages)| pages.len()).sum();
        (before + self.pgs.get(&pg).map_or(0, |pages| pages.range(..=hash).count())) as u64
    }

    /// Returns every page with its ID, in ID order.
    pub fn all(&self) -> impl Iterator<Item = (u32, &PageRef)> + '_ {
        self.pages.iter().enumerate().filter_map(|(i, p)| Some((i as u32, p.as_ref()?)))
    }

    /// Returns the cell and checksum of the page's durable image, if the page still exists and has
    /// one.
    pub fn image_of(&self, id: u32) -> Option<(u64, u32)> {
        self.pages.get(id as usize)?.as_ref()?.stored
    }

    pub fn page_ref(&self, id: u32) -> &PageRef {
        self.pages[id as usize].as_ref().expect("the directory references only live pages")
    }

    pub fn page_count(&self) -> u64 {
        (self.pages.len() - self.vacant.len()) as u64
    }

    pub fn dirty_pages(&self) -> Vec<u32> {
        self.dirty.iter().copied().collect()
    }

    /// Records that the newest root references this image. Returns the previous image's cell.
    pub fn stored(&mut self, id: u32, cell: u64, crc: u32) -> Option<u64> {
        self.dirty.remove(&id);
        let page = self.pages[id as usize].as_mut().expect("pages live through a checkpoint");
        page.dirty = false;
        page.stored.replace((cell, crc)).map(|s| s.0)
    }

    /// Adds a page that was read from disk.
    pub fn load(&mut self, page: Page, cell: u64, crc: u32) {
        let pg = page.pg();
        let start = page.start();
        let id = self.add(PageRef { page, stored: Some((cell, crc)), dirty: false });
        self.pgs.get_or_insert(pg, BTreeMap::new()).insert(start, id);
    }

    /// Returns a PG whose pages overlap or leave a gap in the hash range, if any.
    pub fn untiled_pg(&self) -> Option<u32> {
        self.pgs.iter().find(|(_, pages)| !self.tiles(pages)).map(|(pg, _)| *pg)
    }

    fn tiles(&self, pages: &BTreeMap<u64, u32>) -> bool {
        let mut next = 0u128;
        for (start, id) in pages {
            let page = &self.page_ref(*id).page;
            if u128::from(*start) != next || page.depth() > 64 {
                return false;
            }
            next += 1u128 << (64 - page.depth());
            let here = |key| u128::from(self.hash(key));
            if page.entries().any(|e| here(e.key) < u128::from(*start) || here(e.key) >= next) {
                return false;
            }
        }
        next == 1 << 64
    }

    pub(super) fn hash(&self, key: ChunkKey) -> u64 {
        let group = u64::from(key.layer) << 32 | u64::from(key.chunk >> NEIGHBOUR_BITS);
        let mut h = group ^ self.key;
        for _ in 0..2 {
            h = (h ^ (h >> 32)).wrapping_mul(0x9E37_79B9_7F4A_7C15 ^ (self.key | 1));
            h ^= h >> 29;
        }
        (h ^ (h >> 32)).wrapping_mul(0xD6E8_FEB8_6659_FD93)
    }

    fn page_id(&self, pg: u32, hash: u64) -> Option<u32> {
        self.pgs.get(&pg)?.range(..=hash).next_back().map(|(_, id)| *id)
    }

    fn page_of(&self, pg: u32, hash: u64) -> Option<&Page> {
        self.page_id(pg, hash).map(|id| &self.page_ref(id).page)
    }

    fn page_id_or_first(&mut self, pg: u32, hash: u64) -> u32 {
        self.page_id(pg, hash).unwrap_or_else(|| {
            let page = Page::new(pg, 0, 0);
            let id = self.add(PageRef { page, stored: None, dirty: true });
            self.pgs.get_or_insert(pg, BTreeMap::new()).insert(0, id);
            id
        })
    }

    pub(super) fn page_mut(&mut self, id: u32) -> &mut Page {
        &mut self.pages[id as usize]
            .as_mut()
            .expect("the directory references only live pages")
            .page
    }

    pub(super) fn add(&mut self, page: PageRef) -> u32 {
        if let Some(id) = self.vacant.pop() {
            self.pages[id as usize] = Some(page);
            return id;
        }
        self.pages.push(Some(page));
        (self.pages.len() - 1) as u32
    }

    /// Makes the next checkpoint write the page.
    pub fn mark_dirty(&mut self, id: u32) {
        let page =
            self.pages[id as usize].as_mut().expect("the directory references only live pages");
        if !std::mem::replace(&mut page.dirty, true) || page.stored.is_none() {
            self.dirty.insert(id);
        }
    }
}

pub(super) fn fingerprint(hash: u64, key: ChunkKey) -> u8 {
    (hash as u8).rotate_left(2) ^ key.chunk as u8
}
