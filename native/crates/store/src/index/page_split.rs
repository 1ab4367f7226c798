//! Splits full index pages and merges sparse siblings, so that deletions return memory and root
//! space.
//!
//! Splits and merges are not logged. A root references all pages of a PG at once, and both
//! operations depend only on the entries, so replaying the metadata log repeats them exactly.

use shoal_types::mutant;

use super::directory::{Index, PageRef, fingerprint};
use super::page::{EntrySummary, Page};

impl Index {
    /// Splits a page's hash range in half. The lower half keeps the page ID.
    pub(super) fn split(&mut self, id: u32) {
        let old = &self.page_ref(id).page;
        let pg = old.pg();
        let start = old.start();
        let depth = old.depth() + 1;
        assert!(depth <= 64, "neighbours fit into one page");
        let middle = start | 1 << (64 - depth);
        let mut halves = [Page::new(pg, start, depth), Page::new(pg, middle, depth)];
        let mut record = Vec::new();
        for entry in old.entries() {
            let hash = self.hash(entry.key);
            record.clear();
            entry.encode(&mut record);
            let half = &mut halves[usize::from(hash >= middle)];
            let print = fingerprint(hash, entry.key);
            half.set(entry.key, print, &record, EntrySummary::of(&entry))
                .expect("half of a page fits");
        }
        let [low, high] = halves;
        *self.page_mut(id) = low;
        let new = self.add(PageRef { page: high, stored: None, dirty: true });
        self.mark_dirty(new);
        self.pgs.get_mut(&pg).expect("the page's PG").insert(middle, new);
    }

    /// Merges a page that has shrunk with its sibling, repeatedly while they fit. Drops the last
    /// page of a PG that is empty.
    pub(super) fn merge(&mut self, mut id: u32) {
        while let Some((low, high)) = self.mergeable(id) {
            let high = self.drop_page(high);
            self.pgs.get_mut(&high.pg()).expect("the page's PG").remove(&high.start());
            self.page_mut(low).merge(&high);
            id = low;
            mutant!(JoinUnwritten => continue);
            self.mark_dirty(low);
        }
        let page = &self.page_ref(id).page;
        if page.depth() == 0 && page.len() == 0 {
            self.drop_pg(page.pg());
        }
    }

    /// Merges every pair of siblings that fits. Tests use it to check that none was missed.
    #[cfg(test)]
    pub fn merge_all(&mut self) {
        for id in 0..self.pages.len() {
            if self.pages[id].is_some() {
                self.merge(id as u32);
            }
        }
    }

    /// Returns the IDs of a page and its sibling, lower first, if they fit in one page with room to
    /// spare.
    fn mergeable(&self, id: u32) -> Option<(u32, u32)> {
        let page = &self.page_ref(id).page;
        if page.depth() == 0 || !page.has_room_for(0) {
            return None;
        }
        let start = page.start() ^ 1 << (64 - page.depth());
        let other = *self.pgs.get(&page.pg())?.get(&start)?;
        let half = &self.page_ref(other).page;
        let fits = half.depth() == page.depth() && page.has_room_for(half.used());
        fits.then_some(if start > page.start() { (id, other) } else { (other, id) })
    }
}
