//! The entries of one PG that are newer than its pages. An empty entry records a removal.
//!
//! There may be millions, so they are packed into sorted runs instead of being allocated one by one.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::compact::FoundEntry;
use super::entry::Encoded;
use super::key::ChunkKey;
use super::page::Run;

/// A leaf is split when it exceeds this size. Tests use a smaller one, so that they have many leaves.
const LEAF_BYTES_MAX: usize = if cfg!(test) { 256 } else { 2048 };
/// Estimated memory of a leaf apart from its entries, in bytes.
const LEAF_OVERHEAD_BYTES: u64 = 100;

#[derive(Default)]
pub struct Overlay {
    /// Each leaf under the highest key that it may hold. No leaf is empty.
    leaves: BTreeMap<ChunkKey, Run>,
    memory: u64,
}

impl Overlay {
    pub fn is_empty(&self) -> bool {
        self.leaves.is_empty()
    }

    /// Returns the memory in use, in bytes.
    pub fn memory(&self) -> u64 {
        self.memory
    }

    pub fn get(&self, key: ChunkKey) -> Option<Encoded<'_>> {
        self.leaves.range(key..).next()?.1.get(key)
    }

    /// Iterates over the entries from `first` on.
    pub fn from(&self, first: ChunkKey) -> impl Iterator<Item = Encoded<'_>> {
        self.leaves.range(first..).flat_map(move |(_, leaf)| leaf.from(first))
    }

    /// Returns the key at which a step from `first` must end in order to cover at most `count`
    /// leaves of this overlay.
    pub fn end_of_leaves(&self, first: ChunkKey, count: usize) -> ChunkKey {
        self.leaves.range(first..).nth(count - 1).map_or(ChunkKey::MAX, |(bound, _)| *bound)
    }

    pub fn set(&mut self, entry: Encoded<'_>) {
        let Some((&bound, leaf)) = self.leaves.range_mut(entry.key()..).next() else {
            return self.put(ChunkKey::MAX, Run::from_iter([entry]));
        };
        self.memory -= leaf.memory();
        leaf.set(entry);
        self.memory += leaf.memory();
        if leaf.size() > LEAF_BYTES_MAX && leaf.len() > 1 {
            let leaf = self.take(bound);
            let half = leaf.len() / 2;
            self.put(leaf.at(half - 1).key(), leaf.iter().take(half).collect());
            self.put(bound, leaf.iter().skip(half).collect());
        }
    }

    pub fn remove(&mut self, key: ChunkKey) {
        // No leaf follows the key if it is above all entries.
        let Some((&bound, leaf)) = self.leaves.range_mut(key..).next() else { return };
        leaf.remove(key);
        if leaf.is_empty() {
            self.take(bound);
        }
    }

    /// Removes the entries from `first` to `last`.
    pub fn remove_range(&mut self, first: ChunkKey, last: ChunkKey) {
        let leaves = self.leaves.range(first..).take_while(|(_, leaf)| leaf.at(0).key() <= last);
        for bound in leaves.map(|(bound, _)| *bound).collect::<Vec<_>>() {
            let leaf = self.take(bound);
            let kept = leaf.iter().filter(|entry| !(first..=last).contains(&entry.key()));
            self.put(bound, kept.collect());
        }
    }

    fn put(&mut self, bound: ChunkKey, leaf: Run) {
        if !leaf.is_empty() {
            self.memory += leaf.memory() + LEAF_OVERHEAD_BYTES;
            self.leaves.insert(bound, leaf);
        }
    }

    fn take(&mut self, bound: ChunkKey) -> Run {
        let leaf = self.leaves.remove(&bound).expect("the leaf exists");
        self.memory -= leaf.memory() + LEAF_OVERHEAD_BYTES;
        leaf
    }
}

/// Merges two ascending sequences. An entry of `newer` replaces the one of `older` with its key,
/// and removals are left out.
pub fn apply_changes<'a>(
    older: impl Iterator<Item = FoundEntry<'a>>,
    newer: impl Iterator<Item = Encoded<'a>>,
) -> impl Iterator<Item = FoundEntry<'a>> {
    let mut older = older.peekable();
    let mut newer = newer.peekable();
    std::iter::from_fn(move || {
        loop {
            let Some(key) = newer.peek().map(|entry| entry.key()) else { return older.next() };
            match older.peek().map(|entry| entry.key().cmp(&key)) {
                Some(Ordering::Less) => return older.next(),
                Some(Ordering::Equal) => _ = older.next(),
                Some(Ordering::Greater) | None => {}
            }
            if let Some(change) = newer.next().filter(|entry| !entry.is_empty()) {
                return Some(FoundEntry::InPlace(change));
            }
        }
    })
}
