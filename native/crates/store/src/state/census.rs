//! Finds the cells that belonged to the entries of a lost index page (docs/internals/store.md, "Lost
//! index pages").
//!
//! Only a scan of the whole index shows which used cells no entry references. The [`Census`] runs
//! beside the jobs, and follows their changes. It also corrects the totals that included those entries.

use std::collections::BTreeMap;

use crate::index::{Entry, Key, Pins, Usage};
use crate::records::meta_record::EntryChange;
use crate::space::IndexedCells;
use crate::state::State;

pub struct Census {
    /// The first key that has not been scanned; `None` once all have.
    next: Option<Key>,
    pins: Pins,
    /// The cells that were in use at the start, and that no entry has been seen to reference since.
    unseen: IndexedCells,
    /// The numbers of blocks and of cells before `next`, by local layer number.
    totals: BTreeMap<u32, (i64, i64)>,
    entry_bytes: i64,
}

impl Census {
    /// Updates the census, a running scan of the index, for a change of an index entry.
    pub(super) fn follow(&mut self, change: EntryChange<'_>) {
        self.see(&change.entry.decode());
        change.freed().for_each(|cell| self.unseen.remove(cell));
        let key = Key { pg: change.pg, chunk: change.entry.key() };
        if self.next.is_none_or(|next| key < next) {
            self.count(key.chunk.layer, change.added, change.added_bytes.into());
        }
    }

    fn see(&mut self, entry: &Entry) {
        entry.cells().for_each(|cell| self.unseen.remove(cell));
    }

    fn count(&mut self, layer: u32, usage: Usage, bytes: i64) {
        let (blocks, cells) = self.totals.entry(layer).or_default();
        *blocks += i64::from(usage.blocks);
        *cells += i64::from(usage.cells);
        self.entry_bytes += bytes;
    }
}

impl State {
    /// Starts a census: a scan of the whole index that finds the used cells which no entry
    /// references. It replaces one that is running.
    pub fn begin_census(&mut self) {
        let next = Some(Key::MIN);
        let unseen = self.space.indexed_cells();
        let (pins, totals) = Default::default();
        self.census = Some(Census { next, pins, unseen, totals, entry_bytes: 0 });
    }

    /// Scans the next page for the census. Returns `false` if there is none, or if it is being read.
    pub fn step_census(&mut self) -> bool {
        let Some(census) = self.census.as_mut().filter(|census| census.pins.is_ready()) else {
            return false;
        };
        let Some((keys, _)) = census.next.and_then(|from| self.index.next_range(from, |_| None))
        else {
            census.next = None;
            return false;
        };
        let Some(segment) = self.index.next_segment(keys, |_| true, &mut census.pins) else {
            return false;
        };
        for found in self.index.entries(segment, |_| true) {
            let encoded = found.encoded();
            let entry = encoded.decode();
            census.see(&entry);
            census.count(encoded.key().layer, entry.usage(), encoded.bytes().len() as i64);
        }
        census.next = Some(Key { pg: keys.pg, chunk: segment.last }.next());
        true
    }

    /// Ends a census that has scanned everything. Returns whether it has found cells, which the next
    /// checkpoint frees. No job may be running, because it may hold an entry of a page that was lost
    /// later. Nor may a checkpoint, whose root could still list that page.
    pub fn finish_census(&mut self) -> bool {
        let Some(census) = self.census.take_if(|census| census.next.is_none()) else {
            return false;
        };
        self.index.set_entry_bytes(census.entry_bytes.max(0) as u64);
        let before = std::mem::take(&mut self.layer_blocks);
        self.layer_savings.clear();
        for (layer, (blocks, cells)) in census.totals {
            self.layer_blocks.extend((cells > 0).then_some((layer, cells as u64)));
            self.layer_savings.extend((blocks != cells).then_some((layer, blocks - cells)));
        }
        before.into_keys().for_each(|layer| self.update_reservation(layer));
        self.space.abandon(&census.unseen)
    }
}
