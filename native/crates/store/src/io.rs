//! The disk commands that a store issues, and the outputs of `Store::poll`.
//!
//! The driver (the runtime or the simulator) may execute commands in any order and with any
//! concurrency.

use bytes::Bytes;
use shoal_types::{StoreError, StoreReply};

use crate::ondisk::layout::{CELL_BYTES, LOG_DEVICE_OFFSET};

/// Identifies one disk command. A store never reuses an ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct IoId(pub u64);

/// Delays before each retry of a failed read, in milliseconds. They keep a slow or reconnecting
/// disk from being treated as damaged.
pub(crate) const READ_RETRY_MS: [u64; 4] = [0, 100, 500, 1500];

/// One of the two devices that a store may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Device {
    /// The disk itself, which holds the blocks.
    Data,
    /// A faster device for the roots, the logs and the pages.
    Log,
}

impl Device {
    /// Returns the device of a command's offset, and the position on that device in bytes.
    pub fn locate(offset: u64) -> (Self, u64) {
        match offset.checked_sub(LOG_DEVICE_OFFSET) {
            Some(position) => (Self::Log, position),
            None => (Self::Data, offset),
        }
    }
}

/// One disk command. Offsets and lengths are multiples of 4096 bytes. An offset also selects the
/// device; see [`Device::locate`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskIo {
    /// The ID to pass to `on_io` on completion.
    pub id: IoId,
    /// What to do.
    pub kind: IoKind,
}

/// The operation of a [`DiskIo`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IoKind {
    /// Completes with `Ok(Some(bytes))` of exactly `len` bytes.
    Read {
        /// Position on the disk, in bytes.
        offset: u64,
        /// Length in bytes.
        len: u64,
    },
    /// A vectored write. Completes with `Ok(None)`.
    Write {
        /// Position on the disk, in bytes.
        offset: u64,
        /// Written consecutively. Each length is a multiple of 4096 bytes.
        bufs: Vec<Bytes>,
        /// If set, the write completes only when it is on stable media (`RWF_DSYNC`, or a
        /// non-volatile cache). Otherwise the next `Sync` makes it stable.
        durable: bool,
    },
    /// Completes when every write to the device that completed before it was issued is on stable
    /// media.
    Sync(Device),
    /// A hint that a range is unused. The driver may ignore it, and its result does not matter.
    Discard {
        /// Position on the disk, in bytes.
        offset: u64,
        /// Length in bytes.
        len: u64,
    },
}

impl IoKind {
    /// Returns the device that executes the command.
    pub fn device(&self) -> Device {
        match self {
            Self::Read { offset, .. }
            | Self::Write { offset, .. }
            | Self::Discard { offset, .. } => Device::locate(*offset).0,
            Self::Sync(device) => *device,
        }
    }

    /// Returns whether the offset and all lengths are multiples of the cell size.
    pub(crate) fn is_aligned(&self) -> bool {
        let is_aligned = |bytes: u64| bytes.is_multiple_of(CELL_BYTES);
        match self {
            Self::Read { offset, len } | Self::Discard { offset, len } => {
                is_aligned(*offset) && is_aligned(*len)
            }
            Self::Write { offset, bufs, .. } => {
                is_aligned(*offset) && bufs.iter().all(|buf| is_aligned(buf.len() as u64))
            }
            Self::Sync(_) => true,
        }
    }
}

/// A disk command failed. The store never retries a write or a sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", std::io::Error::from_raw_os_error(*.code))]
pub struct IoError {
    /// The `errno` value.
    pub code: i32,
}

/// An output of [`Store::poll`](crate::Store::poll).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// A disk command for the driver to execute.
    Io(DiskIo),
    /// An op has completed. If it succeeded, its changes are durable.
    Done {
        /// The token with which the op was submitted.
        token: u64,
        /// The op's result.
        result: Result<StoreReply, StoreError>,
    },
    /// The store yields in the middle of long work, and no disk completion will wake it. The driver
    /// should serve other work and then poll again.
    More,
}
