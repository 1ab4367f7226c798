//! The data of a block in a reply. It remembers the buffer that it lies in, so that adjacent blocks can be
//! sent, decrypted and delivered as one run, without a copy.

use std::ops::{Deref, Range};

use bytes::Bytes;

/// A part of a shared buffer, usually one block. It compares by its content.
#[derive(Clone)]
pub struct BlockBytes {
    /// The part, and whatever follows it in its buffer.
    rest: Bytes,
    len: usize,
}

impl BlockBytes {
    /// Returns the bytes `range` of `buffer`.
    ///
    /// # Panics
    /// If `range` is out of bounds.
    pub fn within(buffer: &Bytes, range: Range<usize>) -> Self {
        assert!(range.end <= buffer.len(), "the block lies in its buffer");
        Self { rest: buffer.slice(range.start..), len: range.len() }
    }

    /// Appends `next` if it directly follows in the same buffer, and returns whether it does.
    pub fn try_append(&mut self, next: &[u8]) -> bool {
        let following = self.rest.get(self.len..self.len + next.len());
        let is_adjacent = following.is_some_and(|bytes| std::ptr::eq(bytes, next));
        if is_adjacent {
            self.len += next.len();
        }
        is_adjacent
    }
}

impl Deref for BlockBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.rest[..self.len]
    }
}

impl From<Bytes> for BlockBytes {
    fn from(bytes: Bytes) -> Self {
        Self { len: bytes.len(), rest: bytes }
    }
}

impl From<Vec<u8>> for BlockBytes {
    fn from(bytes: Vec<u8>) -> Self {
        Bytes::from(bytes).into()
    }
}

impl From<BlockBytes> for Bytes {
    fn from(BlockBytes { mut rest, len }: BlockBytes) -> Self {
        rest.truncate(len);
        rest
    }
}

impl PartialEq for BlockBytes {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for BlockBytes {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_next_bytes_of_the_same_buffer_are_appended() {
        let buffer = Bytes::from(vec![1, 2, 3, 4, 3, 4]);
        let mut run = BlockBytes::within(&buffer, 0..2);
        assert!(!run.try_append(&buffer[4..6]), "equal bytes at another place");
        assert!(run.try_append(&buffer[2..4]));
        assert_eq!(Bytes::from(run), [1, 2, 3, 4][..]);
        assert!(!BlockBytes::from(buffer.slice(0..2)).try_append(&buffer[2..4]), "beyond its end");
    }
}
