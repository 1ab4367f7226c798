//! The memory of cached index pages, and the pins that keep them there.
//!
//! The directory owns the frame of each page that is cached or being read. A request that has to
//! wait pins every frame that it needs, so it makes progress however small the cache is.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use super::compact::{CompactEntries, CompactRun, FoundEntry};
use super::key::{ChunkKey, Key};
use super::page::{Image, Run};

/// Estimated memory per cached page apart from its entries, in bytes.
const FRAME_BYTES: u64 = 130;
/// Estimated memory of a full page that is cached in its plain form, in bytes.
pub const PLAIN_PAGE_BYTES: u64 = 4500;

/// The entries of a cached page.
pub enum Page {
    Plain(Run),
    Compact(CompactRun),
}

impl Page {
    /// Returns the memory of the page and its frame, in bytes.
    pub fn memory(&self) -> u64 {
        match self {
            Self::Plain(run) => FRAME_BYTES + run.memory(),
            Self::Compact(run) => FRAME_BYTES + run.memory(),
        }
    }

    #[inline]
    pub fn get(&self, key: ChunkKey) -> Option<FoundEntry<'_>> {
        match self {
            Self::Plain(run) => run.get(key).map(FoundEntry::InPlace),
            Self::Compact(run) => run.get(key),
        }
    }

    /// Iterates over the entries from `first` on.
    pub fn from(&self, first: ChunkKey) -> PageEntries<'_> {
        match self {
            Self::Plain(run) => PageEntries::Plain(run, run.position_from(first)..run.len()),
            Self::Compact(run) => PageEntries::Compact(Box::new(run.from(first))),
        }
    }
}

/// An iterator over the entries of a [`Page`].
pub enum PageEntries<'a> {
    Plain(&'a Run, Range<usize>),
    Compact(Box<CompactEntries<'a>>),
}

impl<'a> Iterator for PageEntries<'a> {
    type Item = FoundEntry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Plain(run, positions) => Some(FoundEntry::InPlace(run.at(positions.next()?))),
            Self::Compact(entries) => entries.next(),
        }
    }
}

/// One cached page. It is empty while the page is being read.
#[derive(Default)]
pub struct Frame {
    page: OnceLock<Page>,
    /// Whether a lookup has used the page since the cache's eviction last examined it.
    is_referenced: AtomicBool,
}

impl Frame {
    pub fn holding(page: Page) -> Self {
        Self { page: page.into(), ..Self::default() }
    }

    pub fn fill(&self, page: Page) {
        assert!(self.page.set(page).is_ok(), "a frame is read once");
    }

    /// Returns the entries without marking the page as used.
    pub fn peek(&self) -> Option<&Page> {
        self.page.get()
    }

    pub fn get(&self) -> Option<&Page> {
        self.is_referenced.store(true, Ordering::Relaxed);
        self.page.get()
    }

    /// Returns the memory in use, in bytes. A frame counts only once its page has been read.
    pub fn memory(&self) -> u64 {
        self.peek().map_or(0, Page::memory)
    }

    /// Returns whether the page may be evicted, because it is neither pinned nor recently used. It
    /// also clears the mark of recent use.
    pub fn is_evictable(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) == 1 && !self.is_referenced.swap(false, Ordering::Relaxed)
    }
}

/// Keeps pages in the cache until it is dropped.
#[derive(Default)]
pub struct Pins(Vec<Arc<Frame>>);

impl Pins {
    pub(super) fn add(&mut self, frame: &Arc<Frame>) {
        if self.0.last().is_none_or(|last| !Arc::ptr_eq(last, frame)) {
            self.0.push(frame.clone());
        }
    }

    /// Returns whether all of the pages have been read.
    pub fn is_ready(&self) -> bool {
        self.0.iter().all(|frame| frame.peek().is_some())
    }
}

/// A page that the store has to read for the cache.
pub struct PageRead {
    /// The page's last key.
    pub page: Key,
    pub image: Image,
    pub(super) frame: Arc<Frame>,
}
