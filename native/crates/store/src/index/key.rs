//! The keys of the index and of the dirty map.
//!
//! Their order makes a PG, and a volume within it, one range each, and puts the layers of a chunk
//! next to each other.

use crate::ondisk::codec::{Codec, Reader, codec_struct};

/// Identifies a chunk of one layer within a PG, by local numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChunkKey {
    /// The number that all layers of one volume share.
    pub tree: u32,
    pub chunk: u32,
    pub layer: u32,
}

impl ChunkKey {
    pub const MIN: Self = Self { tree: 0, chunk: 0, layer: 0 };
    pub const MAX: Self = Self { tree: u32::MAX, chunk: u32::MAX, layer: u32::MAX };
    /// Size of an encoded key, in bytes.
    pub const BYTES: usize = 12;

    /// Returns the next key, or `None` after [`Self::MAX`].
    pub fn next(self) -> Option<Self> {
        (self != Self::MAX).then(|| Self::from_number(self.number() + 1))
    }

    /// Returns the previous key, or `None` before [`Self::MIN`].
    pub fn previous(self) -> Option<Self> {
        self.number().checked_sub(1).map(Self::from_number)
    }

    /// Returns an integer with the same order, which can be compared without branches.
    #[inline]
    pub(super) fn number(self) -> u128 {
        u128::from(self.tree) << 64 | u128::from(self.chunk) << 32 | u128::from(self.layer)
    }

    fn from_number(number: u128) -> Self {
        Self { tree: (number >> 64) as u32, chunk: (number >> 32) as u32, layer: number as u32 }
    }
}

/// Identifies a chunk of one layer within the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// The PG's key space: its local number, or that of its oldest ancestor if it comes from a split.
    pub pg: u32,
    pub chunk: ChunkKey,
}

impl Key {
    pub const MIN: Self = Self::first_of(0);

    /// Returns the lowest key of a PG.
    pub const fn first_of(pg: u32) -> Self {
        Self { pg, chunk: ChunkKey::MIN }
    }

    /// Returns the next key, which may be in the next PG.
    pub fn next(self) -> Self {
        match self.chunk.next() {
            Some(chunk) => Self { chunk, ..self },
            None => Self::first_of(self.pg + 1),
        }
    }

    /// Returns the number of the chunk's first block.
    pub fn first_block(self) -> u64 {
        u64::from(self.chunk.chunk) * super::entry::BLOCKS as u64
    }
}

/// The keys of one PG from `first` to `last`, inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRange {
    pub pg: u32,
    pub first: ChunkKey,
    pub last: ChunkKey,
}

codec_struct!(ChunkKey { tree, chunk, layer });
codec_struct!(KeyRange { pg, first, last });

impl KeyRange {
    pub fn of_key(key: Key) -> Self {
        Self { pg: key.pg, first: key.chunk, last: key.chunk }
    }

    pub fn of_pg(pg: u32) -> Self {
        Self { pg, first: ChunkKey::MIN, last: ChunkKey::MAX }
    }

    /// Returns the keys of all layers of a tree, for the chunks from `first` to `last`.
    pub fn of_chunks(pg: u32, tree: u32, first: u32, last: u32) -> Self {
        let first = ChunkKey { tree, chunk: first, layer: 0 };
        Self { pg, first, last: ChunkKey { tree, chunk: last, layer: u32::MAX } }
    }

    /// Returns the part that follows `key`, if there is any.
    pub fn after(self, key: ChunkKey) -> Option<Self> {
        let first = key.next()?;
        (first <= self.last).then_some(Self { first, ..self })
    }

    /// Returns the part up to `key`, which must not precede the range.
    pub fn until(self, key: ChunkKey) -> Self {
        assert!(key >= self.first, "a range is not empty");
        Self { last: self.last.min(key), ..self }
    }

    pub fn overlaps(self, other: Self) -> bool {
        self.pg == other.pg && self.first <= other.last && other.first <= self.last
    }
}
