//! The requests that a volume's clients submit, and their results.
//!
//! Front ends create these requests, and a [head](crate::head) or the forwarder of a
//! [shared volume](crate::shared) completes them. The methods of [`ClientOp`] have no wildcard arms,
//! so that a new operation has to be classified before it compiles. Rule numbers refer to
//! `docs/internals/protocol.md`.

use std::ops::Range;

use bytes::Bytes;
use shoal_types::SnapshotId;

/// A request from the volume's client. Offsets and lengths need no alignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientOp {
    /// Reads a range.
    Read {
        /// The start of the range, in bytes.
        offset: u64,
        /// The length of the range, in bytes.
        len: u32,
    },
    /// Writes a range durably.
    Write {
        /// The start of the range, in bytes.
        offset: u64,
        /// The new contents.
        data: Bytes,
    },
    /// Zeroes a range and frees its space. It implements both discard and write-zeroes.
    Zero {
        /// The start of the range, in bytes.
        offset: u64,
        /// The length of the range, in bytes.
        len: u64,
    },
    /// Finds the data and the holes in a range without reading any data (rule 33). The reply
    /// consists of [`Segment::Allocated`] and [`Segment::Zeros`], and may cover only a prefix.
    Allocation {
        /// The start of the range, in bytes.
        offset: u64,
        /// The length of the range, in bytes.
        len: u64,
    },
    /// Finds the blocks of a range that were written since a snapshot, without reading any data. The
    /// reply consists of [`Segment::Allocated`], [`Segment::Zeros`] and [`Segment::Unchanged`], and may
    /// cover only a prefix. It fails with [`ClientError::Deleted`] unless the snapshot is one of
    /// [`Chain::bases`](crate::head::Chain::bases).
    Changes {
        /// The snapshot to compare with.
        since: SnapshotId,
        /// The start of the range, in bytes.
        offset: u64,
        /// The length of the range, in bytes.
        len: u64,
    },
    /// Completes when all writes that arrived before it have completed.
    Flush,
}

impl ClientOp {
    /// Returns the byte range of the request, which is empty for a flush. An end beyond `u64::MAX`
    /// saturates.
    pub fn range(&self) -> Range<u64> {
        let (offset, len) = match self {
            Self::Read { offset, len } => (*offset, u64::from(*len)),
            Self::Write { offset, data } => (*offset, data.len() as u64),
            Self::Zero { offset, len }
            | Self::Allocation { offset, len }
            | Self::Changes { offset, len, .. } => (*offset, *len),
            Self::Flush => (0, 0),
        };
        offset..offset.saturating_add(len)
    }

    /// Returns the category of the request.
    pub fn kind(&self) -> OpKind {
        match self {
            Self::Read { .. } => OpKind::Read,
            Self::Write { .. } => OpKind::Write,
            Self::Zero { .. } => OpKind::Zero,
            Self::Allocation { .. } | Self::Changes { .. } => OpKind::Status,
            Self::Flush => OpKind::Flush,
        }
    }

    /// Returns whether the request changes the contents of its range.
    pub fn is_write(&self) -> bool {
        match self.kind() {
            OpKind::Write | OpKind::Zero => true,
            OpKind::Read | OpKind::Status | OpKind::Flush => false,
        }
    }

    /// Returns the most data that the request or its reply carries, in bytes.
    pub fn data_bytes(&self) -> u64 {
        match self {
            Self::Read { len, .. } => u64::from(*len),
            Self::Write { data, .. } => data.len() as u64,
            Self::Zero { .. } | Self::Allocation { .. } | Self::Changes { .. } | Self::Flush => 0,
        }
    }
}

/// The category of a [`ClientOp`], as metrics and the slow log report it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum OpKind {
    /// A request that returns data.
    Read,
    /// A write of data.
    Write,
    /// A discard or write-zeroes request.
    Zero,
    /// A flush.
    Flush,
    /// A block status query.
    Status,
}

impl OpKind {
    /// Every kind, in order of discriminant.
    pub const ALL: [Self; 5] = [Self::Read, Self::Write, Self::Zero, Self::Flush, Self::Status];

    /// Returns the value of the `op` metric label.
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Zero => "zero",
            Self::Flush => "flush",
            Self::Status => "status",
        }
    }
}

/// The result of a [`ClientOp`].
pub type OpResult = Result<ClientReply, ClientError>;

/// The result of a successful [`ClientOp`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientReply {
    /// The contents of the range, in order. The lengths add up to the requested length; for
    /// [`ClientOp::Allocation`] and [`ClientOp::Changes`] they may add up to less.
    Read(Vec<Segment>),
    /// The write or discard is durable on every in-sync replica.
    Written,
    /// All earlier writes have completed.
    Flushed,
}

/// A contiguous part of the result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Segment {
    /// Stored data whose checksum has been verified.
    Data(Bytes),
    /// A hole of this many bytes.
    Zeros(usize),
    /// This many bytes of data that were not read. Only a block status has it.
    Allocated(usize),
    /// This many bytes that are the same as in the snapshot of a [`ClientOp::Changes`].
    Unchanged(usize),
}

impl Segment {
    /// Returns the length in bytes.
    pub fn len(&self) -> usize {
        match self {
            Self::Data(data) => data.len(),
            Self::Zeros(len) | Self::Allocated(len) | Self::Unchanged(len) => *len,
        }
    }

    /// Returns whether the length is 0.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// The reason why a [`ClientOp`] failed.
///
/// After `NoSpace` or `OutOfRange`, a write (or at least one of its sub-requests) did not take
/// effect. After any other error its outcome is unknown: it may or may not have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ClientError {
    /// A block is corrupt on every in-sync replica (rule 27).
    BadBlock {
        /// The position of the block in the volume, in bytes.
        offset: u64,
    },
    /// A member is out of space. The request, or one of its sub-requests, wrote nothing.
    NoSpace,
    /// The range extends beyond the end of the volume.
    OutOfRange,
    /// Another head took over, or the attachment was fenced. The device returns EIO until it is
    /// detached.
    Fenced,
    /// The head is being released or has been released.
    Closed,
    /// The volume, its layer or the snapshot to compare with was deleted.
    Deleted,
    /// The head serves a snapshot, which cannot be written, or the volume's project is suspended.
    ReadOnly,
    /// The forwarder of a shared volume was suspended while this write was in flight, a lane could not
    /// copy its data from the client, or its sender has abandoned it. Later requests are served.
    Interrupted,
}
