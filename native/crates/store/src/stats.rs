//! The statistics that a store reports, for status output and metrics.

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
    /// The soft reserve: cells that client writes leave free for resyncs and the index.
    pub cells_kept_free: u64,
    /// Data blocks in the index.
    pub blocks_stored: u64,
    /// Capacity of the data log.
    pub data_log_bytes: u64,
    /// Bytes of the data log that are not folded yet.
    pub data_log_used: u64,
    /// Capacity of the metadata log.
    pub meta_log_bytes: u64,
    /// Bytes of the metadata log that no checkpoint covers yet.
    pub meta_log_used: u64,
    /// Mutating ops that wait for the batch in flight, for log space or for a fold.
    pub queued_ops: u64,
    /// Batches written to the data log.
    pub commits: u64,
    /// Total size of those batches.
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
    /// Current size of the root's page references and tables.
    pub root_bytes: u64,
    /// The root size above which new blocks are rejected.
    pub root_bytes_max: u64,
    /// Current size of the index pages.
    pub index_bytes: u64,
    /// The index size above which new blocks are rejected.
    pub index_bytes_max: u64,
    /// Whether the root or the index has reached its limit.
    pub tables_full: bool,
    /// Whether the store is fenced.
    pub fenced: bool,
    /// Memory in use.
    pub memory: Memory,
}

/// Memory in use by component, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// Index pages.
    pub index: u64,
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

/// What one recovery read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecoveryStats {
    /// Size of the roots read.
    pub root_bytes: u64,
    /// Size of the index pages loaded.
    pub index_bytes: u64,
    /// Length of the metadata log that was replayed.
    pub meta_log_bytes: u64,
    /// Length of the data log that was replayed.
    pub data_log_bytes: u64,
    /// Entries in the loaded index pages.
    pub index_entries: u64,
    /// Batches replayed from both logs.
    pub replayed_batches: u64,
    /// Blocks that are dirty after replay.
    pub dirty_blocks: u64,
}
