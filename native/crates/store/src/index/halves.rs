//! A full page is halved; halves that fit into one page well become one again, so that what is deleted
//! gives its room in memory and root back.
//!
//! A ROOT NAMES ALL PAGES OF A PG AT ONCE, and the metadata log knows entries alone: replay halves and
//! joins the very pages that were halved and joined before, for both depend on nothing but the entries.

use super::directory::{Index, PageRef, fingerprint};
use super::page::{Marks, Page};
use crate::mutants::planted;

impl Index {
    /// Halves a page's range. The lower half keeps the number.
    pub(super) fn split(&mut self, id: u32) {
        let old = &self.page_ref(id).page;
        let (pg, start, depth) = (old.pg(), old.start(), old.depth() + 1);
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
            half.set(entry.key, print, &record, Marks::of(&entry)).expect("half of a page fits");
        }
        let [low, high] = halves;
        *self.page_mut(id) = low;
        let new = self.add(PageRef { page: high, stored: None, dirty: true });
        self.mark_dirty(new);
        self.pgs.get_mut(&pg).expect("the page's PG").insert(middle, new);
    }

    /// The page has shrunk: joins it with its other half, and what comes of it with the next one. A PG
    /// that holds nothing needs no page.
    pub(super) fn join(&mut self, mut id: u32) {
        while let Some((low, high)) = self.joinable(id) {
            let high = self.drop_page(high);
            self.pgs.get_mut(&high.pg()).expect("the page's PG").remove(&high.start());
            self.page_mut(low).join(&high);
            if !planted!(JoinUnwritten) {
                self.mark_dirty(low);
            }
            id = low;
        }
        let page = &self.page_ref(id).page;
        if page.depth() == 0 && page.len() == 0 {
            self.drop_pg(page.pg());
        }
    }

    /// What older versions left behind, which did not join pages.
    pub fn join_all(&mut self) {
        for id in 0..self.pages.len() {
            if self.pages[id].is_some() {
                self.join(id as u32);
            }
        }
    }

    /// Both halves, the lower one first, if one page holds them well.
    fn joinable(&self, id: u32) -> Option<(u32, u32)> {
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
