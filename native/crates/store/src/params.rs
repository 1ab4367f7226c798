//! The parameters that the driver passes when it formats or opens a store.

use std::path::PathBuf;

use shoal_types::DiskId;

/// Identifies a store, its disk and its cluster. Recorded in the superblock at format time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster that owns the store.
    pub cluster_id: [u8; 16],
    /// The disk's ID in its cluster.
    pub disk: DiskId,
    /// Random for every format, to distinguish this store from an earlier one on the same disk.
    pub store_uuid: [u8; 16],
    /// The cluster's incarnation at format time.
    pub incarnation: u64,
}

/// A faster device that is to hold the roots, the logs and the pages of a store.
#[derive(Clone, Debug)]
pub struct LogDevice {
    /// The size of the log device. A remainder of less than 4096 bytes is not used.
    pub bytes: u64,
    /// Where to look for it first. The superblock records this, unless it exceeds 1,024 bytes.
    pub path: PathBuf,
}

/// The parameters of [`Format`](crate::Format).
#[derive(Clone, Debug)]
pub struct FormatParams {
    /// The identity of the new store.
    pub identity: Identity,
    /// Size of the disk. A remainder of less than 4096 bytes is not used.
    pub device_bytes: u64,
    /// The last known [`log_position`](crate::Store::log_position) of the previous store with this
    /// disk ID; 0 if there was none.
    ///
    /// The new data log starts beyond any position that the old one could have reached. The new
    /// store therefore never looks like a rollback of the old one, and the old disk never looks
    /// newer if it returns.
    pub previous_log_position: u64,
    /// The log device; `None` keeps everything on the disk.
    pub log: Option<LogDevice>,
}

/// The parameters of [`Recovery`](crate::Recovery).
#[derive(Clone, Copy, Debug)]
pub struct Params {
    /// The expected cluster. A store of another cluster is rejected.
    pub cluster_id: [u8; 16],
    /// The expected disk; `None` accepts any.
    pub disk: Option<DiskId>,
    /// Current size of the disk.
    pub device_bytes: u64,
    /// Current size of the log device, if the driver has found one.
    pub log_bytes: Option<u64>,
    /// Random for every start, and written into every batch header.
    pub start_id: u64,
    /// Applies until [`Store::set_budget`](crate::Store::set_budget) replaces it.
    pub budget: Budget,
}

/// Limits on a store's memory and background I/O.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// All memory of the store. Index pages and checksums are cached in what the rest leaves of it.
    /// It limits only speed; a directory of pages that needs more gets it.
    pub memory_bytes: u64,
    /// The part of it that data may take which is logged but not folded. At the limit, writes wait
    /// for a fold.
    pub dirty_bytes: u64,
    /// Maximum number of fold or checkpoint writes in flight.
    pub background_depth: u32,
    /// The same limit while the log and memory are less than 5/8 full.
    pub gentle_depth: u32,
    /// The rate at which free space is discarded, in bytes per second; 0 for never.
    pub discard_rate: u64,
}

impl Default for Budget {
    fn default() -> Self {
        Self {
            memory_bytes: 512 << 20,
            dirty_bytes: 64 << 20,
            background_depth: 16,
            gentle_depth: 2,
            discard_rate: 0,
        }
    }
}
