//! A map with constant-time lookups and ordered iteration.
//!
//! Every write looks up several table rows and PGs, whereas only background jobs and status reports
//! iterate over them.

use std::collections::BTreeSet;
use std::hash::Hash;
use std::ops::{Index, RangeBounds};

use shoal_types::fast_hash::FastMap;

pub struct OrderedMap<K, V> {
    values: FastMap<K, V>,
    /// The keys of `values`.
    order: BTreeSet<K>,
}

impl<K, V> Default for OrderedMap<K, V> {
    fn default() -> Self {
        Self { values: FastMap::default(), order: BTreeSet::new() }
    }
}

impl<K: Copy + Ord + Hash, V> OrderedMap<K, V> {
    pub fn len(&self) -> usize {
        self.values.len()
    }

    pub fn contains_key(&self, key: &K) -> bool {
        self.values.contains_key(key)
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        self.values.get(key)
    }

    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.values.get_mut(key)
    }

    /// Returns the key's value, after inserting `initial` if it has none.
    pub fn get_or_insert(&mut self, key: K, initial: V) -> &mut V {
        self.values.entry(key).or_insert_with(|| {
            self.order.insert(key);
            initial
        })
    }

    /// Returns the previous value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let previous = self.values.insert(key, value);
        if previous.is_none() {
            self.order.insert(key);
        }
        previous
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        self.order.remove(key);
        self.values.remove(key)
    }

    pub fn retain(&mut self, is_kept: impl Fn(&K) -> bool) {
        self.order.retain(&is_kept);
        self.values.retain(|key, _| is_kept(key));
    }

    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.order.iter()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.range(..)
    }

    pub fn range(&self, keys: impl RangeBounds<K>) -> impl Iterator<Item = (&K, &V)> {
        self.order.range(keys).map(|key| (key, &self.values[key]))
    }
}

impl<K: Hash + Eq, V> Index<&K> for OrderedMap<K, V> {
    type Output = V;

    fn index(&self, key: &K) -> &V {
        &self.values[key]
    }
}
