//! Keeps a paged list linear in the size of its PG.
//!
//! Lists are ordered by layer and block, but the index is a hash table, so finding the next page
//! takes a scan of the whole PG. A [`Lookahead`] keeps the result of one scan for the following
//! pages. It holds about an eighth of the PG's keys, so a list needs about eight scans in all.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use shoal_types::{LayerId, PgEpoch, Version, VolumeId};

use crate::index::{Page, Stamp};

/// The layer and the first block of a chunk, in the order of a list.
pub type ListKey = (LayerId, u64);

/// The number of keys that one scan keeps for each page of the index.
pub const KEYS_PER_PAGE: usize = 8;
/// The number of lists of one PG that keep their lookahead. Callers may abandon a list silently.
const LISTS_PER_PG: usize = 4;

/// Selects the blocks of a list by their stamps.
#[derive(Debug, PartialEq, Eq)]
pub enum Filter {
    /// The blocks that were written in this PG epoch or later.
    Since(PgEpoch),
    /// The blocks that were written up to epoch `until`, above the given version of their volume.
    Recent { until: PgEpoch, above: BTreeMap<VolumeId, Version> },
}

impl Filter {
    pub fn accepts(&self, volume: VolumeId, stamp: Stamp) -> bool {
        match self {
            Self::Since(since) => stamp.epoch >= *since,
            Self::Recent { until, above } => {
                stamp.epoch <= *until && above.get(&volume).is_some_and(|v| stamp.version > *v)
            }
        }
    }

    /// Returns `false` if the page certainly has no block that the filter accepts.
    pub fn may_accept(&self, page: &Page) -> bool {
        !matches!(self, Self::Since(since) if page.epoch_max() < *since)
    }
}

/// The keys of all index entries in a range that a filter may accept.
pub struct Lookahead {
    filter: Filter,
    /// The range starts after this key, or at the beginning.
    after: Option<ListKey>,
    /// The range ends with this key, or includes everything that follows.
    until: Option<ListKey>,
    keys: BTreeSet<ListKey>,
    /// The number of keys that the scan could keep.
    capacity: usize,
}

impl Lookahead {
    /// Keeps at least the `capacity` lowest keys. `scan` passes all candidates that follow `after`
    /// to its second argument.
    pub fn collect(
        filter: Filter,
        after: Option<ListKey>,
        capacity: usize,
        scan: impl FnOnce(&Filter, &mut dyn FnMut(ListKey)),
    ) -> Self {
        let mut lowest = Vec::new();
        let mut until = None;
        scan(&filter, &mut |key| {
            if until.is_none_or(|until| key < until) {
                lowest.push(key);
            }
            if lowest.len() == 2 * capacity {
                until = Some(*lowest.select_nth_unstable(capacity - 1).1);
                lowest.truncate(capacity);
            }
        });
        Self { filter, after, until, keys: lowest.into_iter().collect(), capacity }
    }

    pub fn filter(&self) -> &Filter {
        &self.filter
    }

    /// Iterates over the candidates in ascending order.
    pub fn keys(&self) -> impl Iterator<Item = ListKey> + '_ {
        self.keys.iter().copied()
    }

    /// Returns the last key of the range, if candidates may follow it.
    pub fn until(&self) -> Option<ListKey> {
        self.until
    }

    pub fn into_filter(self) -> Filter {
        self.filter
    }

    fn covers(&self, key: ListKey) -> bool {
        Some(key) > self.after && self.until.is_none_or(|until| key <= until)
    }
}

/// The lookaheads of the unfinished lists, by local PG number, oldest first.
#[derive(Default)]
pub struct Lookaheads {
    pgs: BTreeMap<u32, Vec<Lookahead>>,
    /// The number of scans since the start.
    pub scans: u64,
}

impl Lookaheads {
    /// Removes the lookahead that continues a list after the key `after`, and returns it without
    /// the keys up to there.
    pub fn take(&mut self, pg: u32, filter: &Filter, after: ListKey) -> Option<Lookahead> {
        let lists = self.pgs.get_mut(&pg)?;
        let continues = |list: &Lookahead| {
            list.filter == *filter
                && list.after <= Some(after)
                && list.until.is_none_or(|until| after < until)
        };
        let mut list = lists.remove(lists.iter().rposition(continues)?);
        if lists.is_empty() {
            self.pgs.remove(&pg);
        }
        let first = list.keys.range((Excluded(after), Unbounded)).next().copied();
        list.keys = first.map_or_else(BTreeSet::new, |first| list.keys.split_off(&first));
        list.after = Some(after);
        Some(list)
    }

    /// Keeps the lookahead of a list that has more pages.
    pub fn keep(&mut self, pg: u32, list: Lookahead) {
        let lists = self.pgs.entry(pg).or_default();
        if lists.len() == LISTS_PER_PG {
            lists.remove(0);
        }
        lists.push(list);
    }

    pub fn has_pg(&self, pg: u32) -> bool {
        self.pgs.contains_key(&pg)
    }

    /// Makes a changed index entry a candidate of every list that has yet to reach it. A lookahead
    /// that outgrows its capacity is dropped, and its list scans again.
    pub fn note_change(&mut self, pg: u32, key: ListKey) {
        // Most PGs are not being listed.
        let Some(lists) = self.pgs.get_mut(&pg) else { return };
        lists.retain_mut(|list| {
            if list.covers(key) {
                list.keys.insert(key);
            }
            list.keys.len() <= 4 * list.capacity
        });
        if lists.is_empty() {
            self.pgs.remove(&pg);
        }
    }

    pub fn remove_pg(&mut self, pg: u32) {
        self.pgs.remove(&pg);
    }
}
