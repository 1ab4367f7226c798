//! What a sub-request does, and the data that each kind of work needs.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use shoal_types::{BLOCK_BYTES, BlockState, Body, DiskId, LayerId, mutant};

use super::in_doubt::{Candidates, InDoubt};
use crate::common::Key;

/// What a sub-request does. Most kinds turn into `Write` once the data to write is known.
#[derive(Clone, Debug)]
pub(crate) enum Work {
    Read,
    /// Finds out which of the blocks hold data (rule 33).
    Allocation,
    /// Lists the allocated extents of the PG, starting after this cursor (rule 33). It covers no
    /// blocks.
    List(Option<(LayerId, u64)>),
    /// Writes whole blocks as the client sent them, which may have to be encrypted.
    Plaintext(Bytes),
    /// Writes whole blocks in their stored form. The checksums are computed when the write starts.
    Raw(Bytes),
    Write(Body),
    /// Writes the blocks of whole rows, which are encoded when the write starts.
    Rows(Vec<BlockState>, Siblings),
    /// Writes one shard to each member of an erasure-coded PG.
    Shards(Box<RowWrite>),
    /// Decodes a write during a takeover, for the members that lack it (rule E7).
    Complete(Box<InDoubt>),
    /// Writes part of one block, or of one row, by read-modify-write. The siblings are known once
    /// the row has been read.
    Merge(Patch, Siblings),
    /// Reads one block range for a merge or a flatten, and then keeps the range locked while the
    /// sweep copies it.
    Sweep {
        is_flatten: bool,
    },
    /// Reads the newest value of a block during a takeover, and rewrites it under a new version.
    RollForward(Candidates),
    /// Undoes a write that one member refused for lack of space after another may have accepted it.
    /// The old data is read and written back run by run, and the client then receives `NoSpace`.
    Undo(Undo),
}

impl Work {
    /// Returns whether this is a partial write that needs nothing of `block`, because it replaces every
    /// byte of it below `size_bytes`. `first` is the first block of the sub-request.
    ///
    /// No client can write beyond the volume's end, so a lost block there or across it could otherwise
    /// never be replaced (rule E6).
    pub(crate) fn replaces(&self, first: u64, block: u64, size_bytes: u64) -> bool {
        let Self::Merge(patch, _) = self else { return false };
        let byte_of = |block: u64| block * BLOCK_BYTES as u64;
        let needed = byte_of(block)..size_bytes.min(byte_of(block + 1));
        let start = byte_of(first) + patch.range().start as u64;
        let end = byte_of(first) + patch.range().end as u64;
        needed.is_empty() || (start <= needed.start && needed.end <= end)
    }
}

/// The change to a partly written block or row. `at` is a byte offset within it.
#[derive(Clone, Debug)]
pub(crate) enum Patch {
    Data { at: usize, data: Bytes },
    Zeros { at: usize, len: usize },
}

impl Patch {
    pub(crate) fn range(&self) -> Range<usize> {
        match self {
            Self::Data { at, data } => *at..at + data.len(),
            Self::Zeros { at, len } => *at..at + len,
        }
    }

    /// Returns the indexes of the blocks that it changes.
    pub(crate) fn blocks(&self) -> Range<usize> {
        self.range().start / BLOCK_BYTES..self.range().end.div_ceil(BLOCK_BYTES)
    }

    pub(crate) fn apply(&self, block: &mut [u8]) {
        match self {
            Self::Data { data, .. } => block[self.range()].copy_from_slice(data),
            Self::Zeros { .. } => block[self.range()].fill(0),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Undo {
    /// The in-sync member that refused the write, and therefore still holds the old data.
    pub(crate) holder: DiskId,
    /// The client's write. It is resumed if the holder leaves the in-sync set.
    pub(crate) new_body: Body,
    /// The runs of old data that the undo has yet to write back, as (first block, body). The first
    /// one is in flight.
    pub(crate) runs: VecDeque<(u64, Body)>,
    /// The members that are known to still hold the old data, because they refused the write and it
    /// was sent under only one version.
    pub(crate) unchanged: Vec<DiskId>,
    /// The requests of the refused write that are still unanswered. A member that refuses one of
    /// them is added to `unchanged`.
    pub(crate) unanswered: Vec<Key>,
}

/// Records which other blocks of a partly written erasure-coded row were read from their members,
/// as bit masks of shards. Such a shard need not be written again if it is already in the layer of
/// the write (rule E2).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Siblings {
    layer: LayerId,
    in_layer: u16,
    absent: u16,
}

impl Siblings {
    pub(crate) fn stored_in(self, layer: LayerId, is_bottom: bool) -> u16 {
        mutant!(RowSpansLayers => return self.in_layer | self.absent);
        (if layer == self.layer { self.in_layer } else { 0 })
            | (if is_bottom { self.absent } else { 0 })
    }

    pub(crate) fn remove(&mut self, shard: usize) {
        self.in_layer &= !(1 << shard);
        self.absent &= !(1 << shard);
    }

    pub(crate) fn add(&mut self, shard: u8, layer: LayerId, state: &BlockState) {
        if *state == BlockState::Absent {
            self.absent |= 1 << shard;
        } else if self.in_layer == 0 || self.layer == layer {
            self.layer = layer;
            self.in_layer |= 1 << shard;
        }
    }
}

/// A write of whole rows, ready to be sent.
#[derive(Clone, Debug)]
pub(crate) struct RowWrite {
    pub(crate) rows: Range<u64>,
    pub(crate) content: Content,
    /// The content to write again later, if a member had no space only for the moment and the write
    /// is being withdrawn meanwhile (rule E20).
    pub(crate) postponed: Option<Content>,
}

#[derive(Clone, Debug)]
pub(crate) enum Content {
    /// One body per shard. The members that are in sync already hold the shards in the mask `unchanged`.
    Shards {
        bodies: Vec<Body>,
        unchanged: u16,
    },
    Zero,
    Pass,
    /// Withdraws the pending write of these rows (rule E5).
    Void,
    /// Carries no data, and only gives the current PG epoch as a new stamp to an uncommitted write
    /// that every target already has.
    Restamp,
}

impl RowWrite {
    /// Sends every member its shard, including those that were thought to hold it.
    pub(crate) fn send_all_shards(&mut self) {
        if let Content::Shards { unchanged, .. } =
            self.postponed.as_mut().unwrap_or(&mut self.content)
        {
            *unchanged = 0;
        }
    }

    pub(crate) fn work(rows: Range<u64>, content: Content) -> Work {
        Work::Shards(Box::new(Self { rows, content, postponed: None }))
    }

    pub(crate) fn is_void(&self) -> bool {
        matches!(self.content, Content::Void)
    }
}
