//! The statistics that a store reports, for status output and metrics.

use std::sync::atomic::{AtomicU64, Ordering};

/// Gauges, and counters since the store was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Cells available for data, index pages and checksum pages.
    pub cells_total: u64,
    /// Cells that are neither in use nor quarantined.
    pub cells_free: u64,
    /// Released cells that a live log record still references. They become free with the next fold.
    pub cells_quarantined: u64,
    /// New blocks that clients may still write
    /// ([`Store::free_blocks_soft`](crate::Store::free_blocks_soft)).
    pub blocks_writable: u64,
    /// The cells that thick volumes may still need.
    pub cells_reserved: u64,
    /// The part of the reserved cells that is not free.
    pub cells_overcommitted: u64,
    /// The soft reserve: cells that client writes leave free for resyncs and the index.
    pub cells_kept_free: u64,
    /// Cells that the data blocks in the index occupy.
    pub blocks_stored: u64,
    /// What `blocks_stored` will be after a fold. A client that keeps writing can postpone the fold
    /// indefinitely, so only this figure is current. It changes in step with `blocks_writable`.
    pub blocks_used: u64,
    /// Data blocks in the index. Without packed ones, this equals `blocks_stored`.
    pub blocks_logical: u64,
    /// Capacity of the data log.
    pub data_log_bytes: u64,
    /// Bytes of the data log that are not folded yet.
    pub data_log_used: u64,
    /// Capacity of the metadata log.
    pub meta_log_bytes: u64,
    /// Bytes of the metadata log that no checkpoint covers yet.
    pub meta_log_used: u64,
    /// The part of the log device that the store uses; 0 if it has none.
    pub log_device_bytes: u64,
    /// The room that is left there for index and checksum pages. Further pages go to the disk.
    pub log_device_free_bytes: u64,
    /// Mutating ops that wait for the batch in flight, for log space or for a fold.
    pub queued_ops: u64,
    /// Batches written to the data log.
    pub commits: u64,
    /// The total size of the committed batches, in bytes.
    pub committed_bytes: u64,
    /// Completed folds.
    pub folds: u64,
    /// Dirty blocks that folds have processed.
    pub folded_blocks: u64,
    /// Data that folds have written to cells.
    pub fold_bytes: u64,
    /// Completed checkpoints.
    pub checkpoints: u64,
    /// Total size of the pages and roots that checkpoints have written.
    pub checkpoint_bytes: u64,
    /// Data written directly to cells, bypassing the log.
    pub direct_bytes: u64,
    /// Data that the pack job has read.
    pub pack_read_bytes: u64,
    /// The bytes of compressed data that the pack job has written.
    pub pack_written_bytes: u64,
    /// Free space that was discarded.
    pub discarded_bytes: u64,
    /// Distinct cells whose block was corrupt, excluding blocks that were stored as lost.
    pub bad_blocks: u64,
    /// Distinct cells for which the disk returned a read error.
    pub read_errors: u64,
    /// Blocks repaired from another replica.
    pub repaired_blocks: u64,
    /// Corrupt superblocks, roots, pages and cluster state slots that metadata checks have found.
    pub bad_metadata: u64,
    /// Ops rejected with `NoSpace`.
    pub refused_no_space: u64,
    /// Expected size of the next root.
    pub root_bytes: u64,
    /// The root size above which new blocks are rejected.
    pub root_bytes_max: u64,
    /// Current size of the index pages on the disk.
    pub index_bytes: u64,
    /// Index pages read, because they were not cached.
    pub index_reads: u64,
    /// Checksum pages that reads had to fetch.
    pub crc_reads: u64,
    /// Reads of blocks, including those that other threads have planned.
    pub reads: u64,
    /// Reads that had to wait for an index page.
    pub index_misses: u64,
    /// Reads whose checksums were not in memory.
    pub crc_misses: u64,
    /// The memory besides the dirty blocks with which the whole index and all checksums would be cached.
    pub memory_for_all_metadata: u64,
    /// Key ranges that were lost with their index page, and whose PG is not rebuilt yet.
    pub lost_ranges: u64,
    /// Whether the root has reached its limit.
    pub tables_full: bool,
    /// Whether the store is fenced.
    pub fenced: bool,
    /// Memory in use.
    pub memory: Memory,
}

/// The counters of [`Stats`] that several threads increase, as they plan reads.
#[derive(Default)]
pub(crate) struct ReadCounters {
    pub reads: AtomicU64,
    pub crc_misses: AtomicU64,
}

impl ReadCounters {
    pub fn count(&self, lacks_checksums: bool) {
        self.reads.fetch_add(1, Ordering::Relaxed);
        if lacks_checksums {
            self.crc_misses.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Memory in use by component, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// The directories of the index and checksum pages, and entries that are newer than their pages.
    pub index: u64,
    /// Cached index pages.
    pub index_cache: u64,
    /// Blocks that are logged but not folded.
    pub dirty: u64,
    /// Checksums that are newer than their pages.
    pub crc_overlay: u64,
    /// Cached checksum pages.
    pub crc_cache: u64,
    /// The free map and the set of pinned cells.
    pub free_map: u64,
    /// The volume, PG, layer and watermark tables.
    pub tables: u64,
}

impl Memory {
    /// Returns the sum of all components.
    pub fn total(&self) -> u64 {
        let caches = self.index_cache + self.crc_cache;
        self.index + self.dirty + self.crc_overlay + self.free_map + self.tables + caches
    }
}

/// What one recovery read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecoveryStats {
    /// Size of the roots read.
    pub root_bytes: u64,
    /// Length of the metadata log that was replayed.
    pub meta_log_bytes: u64,
    /// Length of the data log that was replayed.
    pub data_log_bytes: u64,
    /// Index pages that the root lists.
    pub index_pages: u64,
    /// Batches replayed from both logs.
    pub replayed_batches: u64,
    /// Blocks that are dirty after replay.
    pub dirty_blocks: u64,
}
