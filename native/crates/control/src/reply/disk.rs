//! The results of the methods that concern the disks and stores of this peer.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use shoal_meta::hex::{ClusterId, StoreUuid};
use shoal_types::{DiskId, LayerId, PolicyId};
use ts_rs::TS;

/// What a block device or file contains.
#[derive(Clone, Debug, Serialize, TS)]
pub struct DiskProbe {
    /// The size in bytes.
    pub size: u64,
    /// Whether it is a block device or a file.
    pub kind: DiskKind,
    /// The content, unless the disk is empty.
    pub found: Option<DiskContent>,
    /// Why `disk.add` would refuse the disk without `wipe`.
    pub refusal: Option<String>,
}

/// What backs a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum DiskKind {
    /// A block device or partition.
    Raw,
    /// A regular file.
    File,
}

/// The content that a probe recognized. The IDs are present only for a Shoal store or its log.
#[derive(Clone, Debug, Serialize, TS)]
pub struct DiskContent {
    /// What the disk holds, such as the name of a file system.
    #[serde(rename = "type")]
    pub description: String,
    /// The cluster of the store.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    pub cluster_id: Option<ClusterId>,
    /// The disk ID in the superblock.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    pub disk_id: Option<DiskId>,
    /// The UUID in the superblock.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    pub store_uuid: Option<StoreUuid>,
    /// Set if this is a read cache, which holds nothing of value.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    pub is_cache: Option<bool>,
    /// Set if this is the log device of that store.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    pub is_log: Option<bool>,
}

/// A disk that was registered and opened.
#[derive(Clone, Debug, Serialize, TS)]
pub struct AddedDisk {
    /// The ID that the cluster assigned.
    pub disk_id: DiskId,
    /// The UUID of the store.
    pub store_uuid: StoreUuid,
    /// The size in bytes.
    pub size: u64,
}

/// The result of `disk.resize`. Both sizes are equal if there was no space to grow into.
#[derive(Clone, Debug, Serialize, TS)]
pub struct ResizedDisk {
    /// The previous size of the store in bytes.
    pub previous_size: u64,
    /// The present size of the disk, in bytes.
    pub size: u64,
}

/// How far a store has overwritten the remains of a volume's deleted layers.
#[derive(Clone, Debug, Serialize, TS)]
pub struct WipeProgress {
    /// It is 100 only once all zeros are durable.
    pub percent: u8,
    /// Whether it waits because the disk is full.
    pub lacks_space: bool,
}

/// A disk of this peer and the status of its store.
#[derive(Clone, Debug, Serialize, TS)]
pub struct LocalDisk {
    /// The ID of the disk.
    pub disk_id: DiskId,
    /// The path of the block device or file.
    pub path: PathBuf,
    /// Whether the store serves I/O.
    pub state: StoreStatus,
    /// Why the store failed to open, or was fenced.
    pub reason: Option<String>,
    /// The size in bytes to which `disk.resize` would grow the store, if its disk was enlarged.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    pub enlarged_size: Option<u64>,
    /// Set while the cluster state is too large for the disk's backup of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    pub backup_outgrown: Option<bool>,
    /// Set if the store is fenced because its drive or its log device was removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    pub drive_removed: Option<bool>,
    /// Set while the store waits for other disks to verify its replicas after a start.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    pub unverified: Option<bool>,
    /// The store's counters. The JSON is `{}` if its thread did not report in time.
    #[serde(serialize_with = "serialize_or_empty")]
    #[ts(type = "Partial<StoreStats>")]
    pub stats: Option<StoreStats>,
    /// The scrub that is running.
    pub scrub: Option<ScrubProgress>,
    /// The milliseconds since the end of the last scrub of the whole disk, if this process has run one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    pub scrubbed_ago_ms: Option<u64>,
    /// The IDs of the requested disk checks whose results the cluster has not recorded yet.
    pub checks: Vec<u64>,
    /// What the store read when it was opened.
    pub recovery: Option<StartupStats>,
}

/// The state of a store. Only an `open` store is fully in service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum StoreStatus {
    /// The store is recovering, or waits for the cluster to register it.
    Opening,
    /// The store serves I/O.
    Open,
    /// The store lost writes and is being rebuilt.
    Unfit,
    /// The store could not be opened.
    Failed,
    /// The disk does not complete requests, or has only recently resumed.
    Stalled,
    /// The store is out of service because of its latency.
    Slow,
    /// The storage beneath the disk is full. Reads are served, and writes wait for space.
    NoSpace,
    /// A write failed, and the store serves no more I/O.
    Fenced,
}

/// The progress of a scrub on one disk.
#[derive(Clone, Debug, Serialize, TS)]
pub struct ScrubProgress {
    /// The ID of the scrub; 0 for a background scrub.
    pub order: u64,
    /// The bytes read so far.
    pub done: u64,
    /// The bytes to read in total.
    pub total: u64,
    /// The number of corrupt blocks found so far.
    pub bad_blocks: u64,
    /// The estimated remaining time, in seconds.
    pub eta_s: Option<u64>,
}

/// A scrub or disk check that was requested.
#[derive(Clone, Debug, Serialize, TS)]
pub struct StartedScrub {
    /// The ID under which the cluster state records the results.
    pub scrub: u64,
}

/// The gauges and counters of a store. Counters start at zero when the store is opened.
#[derive(Clone, Debug, Serialize, TS)]
pub struct StoreStats {
    /// The number of 4 KiB cells.
    pub cells_total: u64,
    /// The number of cells that can be allocated.
    pub cells_free: u64,
    /// The space for new blocks.
    pub free_bytes: u64,
    /// The size of the stored blocks, in bytes.
    pub used_bytes: u64,
    /// The space that clients may still write.
    pub writable_bytes: u64,
    /// The space that is reserved for rebuilds and for the index.
    pub kept_free_bytes: u64,
    /// The space that thick volumes may still need. It is not part of `writable_bytes`.
    pub reserved_bytes: u64,
    /// The part of `reserved_bytes` for which the disk has no free space.
    pub overcommitted_bytes: u64,
    /// The median latency of a small read, in microseconds.
    pub read_us: u64,
    /// The median latency of a small write, in microseconds.
    pub write_us: u64,
    /// The size of the data log.
    pub data_log_bytes: u64,
    /// The bytes of the data log whose blocks have not been moved (folded) to their final places
    /// yet.
    pub data_log_used: u64,
    /// The size of the metadata log.
    pub meta_log_bytes: u64,
    /// The bytes of the metadata log that no checkpoint covers yet.
    pub meta_log_used: u64,
    /// The size of the log device; 0 if there is none.
    pub log_device_bytes: u64,
    /// The room that is left there for index and checksum pages. Further pages go to the disk.
    pub log_device_free_bytes: u64,
    /// The size of the index pages.
    pub index_bytes: u64,
    /// The number of index pages that were read because they were not cached.
    pub index_reads: u64,
    /// The number of reads since the store was opened.
    pub reads: u64,
    /// The number of those reads that had to wait for an index page.
    pub index_misses: u64,
    /// The number of those reads whose checksums were not in memory.
    pub checksum_misses: u64,
    /// The peer's memory budget whose share would let this store cache its whole index and all checksums.
    pub memory_for_all_metadata: u64,
    /// The number of unreadable index pages whose replicas have not been rebuilt yet.
    pub lost_index_pages: u64,
    /// The free space that was discarded.
    pub discarded_bytes: u64,
    /// The number of mutations that wait for a commit, log space or a fold.
    pub queued_ops: u64,
    /// The mean number of unanswered client requests over the last ten minutes.
    pub mean_queue: u64,
    /// The number of group commits.
    pub commits: u64,
    /// The bytes written to the logs.
    pub committed_bytes: u64,
    /// The number of folds, each of which moves blocks from the data log to their final places.
    pub folds: u64,
    /// The bytes that were moved from the data log to their final places.
    pub fold_bytes: u64,
    /// The number of checkpoints.
    pub checkpoints: u64,
    /// The bytes written by checkpoints.
    pub checkpoint_bytes: u64,
    /// The bytes written directly to cells, bypassing the log.
    pub direct_bytes: u64,
    /// The number of blocks that failed their checksum.
    pub bad_blocks: u64,
    /// The number of corrupt metadata pages and superblocks.
    pub bad_metadata: u64,
    /// The number of cells that the disk could not read.
    pub read_errors: u64,
    /// The number of blocks that were rewritten from another replica.
    pub repaired_blocks: u64,
    /// The number of writes that were rejected for lack of space.
    pub refused_no_space: u64,
    /// The size of the index and the tables in the checkpoint root.
    pub root_bytes: u64,
    /// The limit of `root_bytes`, at which writes that would exceed it are rejected.
    pub root_bytes_max: u64,
    /// 1 if the tables are at their limit, otherwise 0.
    pub tables_full: u64,
    /// The memory of the index that cannot be evicted, in bytes.
    pub memory_index: u64,
    /// The memory of the cached index pages, in bytes.
    pub memory_index_cache: u64,
    /// The memory of the dirty blocks, in bytes.
    pub memory_dirty: u64,
    /// The memory of the checksums that are not checkpointed yet, in bytes.
    pub memory_crc_overlay: u64,
    /// The memory of the checksum cache, in bytes.
    pub memory_crc_cache: u64,
    /// The memory of the free space map, in bytes.
    pub memory_free_map: u64,
    /// The memory of the tables, in bytes.
    pub memory_tables: u64,
}

/// The use of the stores on the peers that replied.
#[derive(Clone, Debug, Serialize, TS)]
pub struct StoreUsages {
    /// The running stores, by disk.
    pub disks: BTreeMap<DiskId, StoreUsage>,
}

/// The space that the policies use on the disks that replied.
#[derive(Clone, Debug, Serialize, TS)]
pub struct PolicyUsage {
    /// The stored bytes by disk and policy, without the data that is being purged. A policy without
    /// volumes is absent.
    pub disks: BTreeMap<DiskId, BTreeMap<PolicyId, u64>>,
    /// The bytes of `disks` that compression saves, by disk and policy.
    #[ts(as = "Option<_>", optional)]
    pub saved: BTreeMap<DiskId, BTreeMap<PolicyId, i64>>,
}

/// The space that one store uses for the layers of a volume, and the size of its root.
#[derive(Clone, Debug, Serialize, Deserialize, TS)]
pub struct StoreUsage {
    /// The stored bytes, by layer. A layer without data on this disk is absent.
    pub layer_bytes: BTreeMap<LayerId, u64>,
    /// The size of the store's checkpoint root in bytes, which holds its tables and the references
    /// to the index pages of all volumes.
    pub root_bytes: u64,
    /// The size of the root above which the store rejects new blocks.
    pub root_bytes_max: u64,
    /// The space that thick volumes may still need.
    pub reserved_bytes: u64,
    /// The part of `reserved_bytes` for which the disk has no free space.
    pub overcommitted_bytes: u64,
    /// The log index of the cluster state from which the reservations stem.
    pub reservations_index: u64,
}

/// What a store read and replayed when it was opened.
#[derive(Clone, Debug, Serialize, TS)]
pub struct StartupStats {
    /// The size of the checkpoint root.
    pub root_bytes: u64,
    /// The bytes read from the metadata log.
    pub meta_log_bytes: u64,
    /// The bytes read from the data log.
    pub data_log_bytes: u64,
    /// The number of index pages, which are read on demand.
    pub index_pages: u64,
    /// The number of log batches that were replayed.
    pub replayed_batches: u64,
    /// The number of blocks that were in the log but not folded yet.
    pub dirty_blocks: u64,
}

fn serialize_or_empty<S: serde::Serializer>(
    stats: &Option<StoreStats>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    match stats {
        Some(stats) => stats.serialize(serializer),
        None => crate::Empty {}.serialize(serializer),
    }
}
