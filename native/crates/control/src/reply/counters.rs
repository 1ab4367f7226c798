//! The result of `counters.get`, from which `shoal top` derives rates. A counter starts again at 0
//! when its volume is attached or its store is opened.

use std::collections::BTreeMap;

use serde::Serialize;
use shoal_types::DiskId;
use ts_rs::TS;

/// The I/O counters of one peer.
#[derive(Clone, Debug, Serialize, TS)]
pub struct IoCounters {
    /// The volumes that this peer serves.
    pub volumes: Vec<VolumeCounters>,
    /// The volumes that were detached lately, and those whose I/O thread has not replied.
    pub others: Vec<VolumeCounters>,
    /// The stores that replied in time.
    pub disks: Vec<DiskCounters>,
}

/// The client I/O of one volume.
#[derive(Clone, Debug, Serialize, TS)]
pub struct VolumeCounters {
    /// Identifies the head or forwarder that counts. The counts of a new one start at 0.
    pub head: u64,
    /// The name of the volume.
    pub name: String,
    /// The completed reads.
    pub read: OpCounters,
    /// The completed writes.
    pub write: OpCounters,
    /// The failed operations of all kinds.
    pub errors: u64,
    /// The operations that are in flight now, including those that wait at a limit.
    pub in_flight: u64,
    /// The index of the volume's I/O thread.
    pub io_thread: u32,
    /// The number of its lanes, which is 0 unless it is divided.
    pub lanes: u8,
    /// The time that the requests have spent in each stage of the head. It stays 0 on a peer that
    /// only forwards a shared volume.
    pub stages: StageCounters,
}

/// The time that a head's completed requests have spent in each stage, in microseconds.
#[derive(Clone, Debug, Serialize, TS)]
pub struct StageCounters {
    /// The number of requests. Those that reached no disk, such as flushes, are left out.
    pub ops: u64,
    /// The time that requests have waited for the volume's I/O limits.
    pub throttled_us: u64,
    /// The time that requests have waited for overlapping writes, for the member lists of their
    /// PGs, or for space.
    pub queued_us: u64,
    /// The time from sending a request to its last reply.
    pub members_us: u64,
    /// For each disk, the part of `members_us` in which it was the last to reply. Waits of less
    /// than a millisecond are left out.
    pub awaited_us: BTreeMap<DiskId, u64>,
}

/// The completed operations of one kind.
#[derive(Clone, Debug, Serialize, TS)]
pub struct OpCounters {
    /// The bytes that they covered.
    pub bytes: u64,
    /// The sum of their latencies, in microseconds.
    pub total_us: u64,
    /// The latency buckets that are not empty, in ascending order.
    pub buckets: Vec<LatencyBucket>,
}

/// One bucket of a latency histogram. It does not include the lower buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, TS)]
pub struct LatencyBucket {
    /// The upper bound, in microseconds. The last bucket has none.
    pub bound_us: Option<u64>,
    /// The number of operations.
    pub count: u64,
}

/// The work of one store.
#[derive(Clone, Debug, Serialize, TS)]
pub struct DiskCounters {
    /// The disk.
    pub id: DiskId,
    /// All bytes written to the disk: logs, cells and checkpoints.
    pub written_bytes: u64,
    /// The number of group commits, each of which writes a batch of requests to the log.
    pub commits: u64,
    /// The operations that are waiting now.
    pub queued: u64,
    /// The median latency of small reads, in microseconds, or 0 if it is unknown.
    pub read_us: u64,
    /// The median latency of small writes, in microseconds, or 0 if it is unknown.
    pub write_us: u64,
}
