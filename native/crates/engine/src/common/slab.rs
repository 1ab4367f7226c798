//! A slab whose keys are never reused, so that they can serve as request IDs: a late reply cannot
//! match a later entry. It adds a generation to each index of the `slab` crate.

use std::fmt;

/// Holds the index in the low 32 bits and the generation in the high 32 bits. It is never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Key(pub(crate) u64);

impl Key {
    fn new(index: usize, generation: u32) -> Self {
        Self((u64::from(generation) << 32) | index as u64)
    }

    fn index(self) -> usize {
        (self.0 & 0xFFFF_FFFF) as usize
    }

    fn generation(self) -> u32 {
        (self.0 >> 32) as u32
    }
}

#[derive(Clone)]
pub(crate) struct Slab<T> {
    /// `None` occupies an index whose generations are exhausted, so that it is not used again.
    entries: slab::Slab<Option<T>>,
    /// The generation of the current or next entry at each index.
    generations: Vec<u32>,
    retired: usize,
}

/// Prints only the live entries. Removed entries affect nothing but the values of future keys.
impl<T: fmt::Debug> fmt::Debug for Slab<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Self { entries: slab::Slab::new(), generations: Vec::new(), retired: 0 }
    }
}

impl<T> Slab<T> {
    pub(crate) fn insert(&mut self, value: T) -> Key {
        let index = self.entries.insert(Some(value));
        if index >= self.generations.len() {
            self.generations.resize(index + 1, 1);
        }
        Key::new(index, self.generations[index])
    }

    pub(crate) fn get(&self, key: Key) -> Option<&T> {
        self.entries.get(self.index_of(key)?)?.as_ref()
    }

    pub(crate) fn get_mut(&mut self, key: Key) -> Option<&mut T> {
        self.entries.get_mut(self.index_of(key)?)?.as_mut()
    }

    pub(crate) fn remove(&mut self, key: Key) -> Option<T> {
        let index = self.index_of(key)?;
        let value = self.entries.get_mut(index)?.take()?;
        if let Some(next) = key.generation().checked_add(1) {
            self.generations[index] = next;
            self.entries.remove(index);
        } else {
            self.retired += 1;
        }
        Some(value)
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len() - self.retired
    }

    /// Iterates in the order of the indexes.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Key, &T)> {
        self.entries.iter().filter_map(|(index, value)| {
            Some((Key::new(index, self.generations[index]), value.as_ref()?))
        })
    }

    pub(crate) fn clear(&mut self) {
        for index in 0..self.generations.len() {
            self.remove(Key::new(index, self.generations[index]));
        }
    }

    /// Returns the index of a key, unless that has moved on to another generation.
    fn index_of(&self, key: Key) -> Option<usize> {
        (self.generations.get(key.index()) == Some(&key.generation())).then_some(key.index())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_invalid_after_removal() {
        let mut slab = Slab::default();
        let first = slab.insert('a');
        assert_eq!(slab.remove(first), Some('a'));
        let second = slab.insert('b');
        assert_eq!(slab.get(first), None);
        assert_eq!(slab.remove(first), None);
        assert_eq!(slab.get(second), Some(&'b'));
        assert_eq!(slab.len(), 1);
        slab.clear();
        assert_eq!(slab.get(second), None);
        assert_eq!(slab.len(), 0);
    }

    #[test]
    fn an_index_is_retired_after_its_last_generation() {
        let mut slab = Slab::default();
        let first = slab.insert('a');
        slab.remove(first);
        slab.generations[0] = u32::MAX;
        let last = slab.insert('b');
        assert_eq!(slab.remove(last), Some('b'));
        assert_eq!(slab.remove(last), None);
        assert_eq!(slab.len(), 0);
        assert_eq!(slab.insert('c').index(), 1);
        assert_eq!(slab.iter().count(), 1);
    }
}
