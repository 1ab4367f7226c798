//! The results of the methods that concern volumes, devices and exports.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::Serialize;
use shoal_meta::state::Via;
use shoal_types::{DiskId, HeadEpoch, VolumeId};
use ts_rs::TS;

use crate::params::ExportKind;

/// A block device that serves I/O.
#[derive(Clone, Debug, Serialize, TS)]
pub struct AttachedDevice {
    /// The path of the device, such as `/dev/ublkb0`. A successful reply always has one.
    #[ts(type = "string")]
    pub device: Option<PathBuf>,
    /// The kernel driver; never `export`.
    pub kind: Via,
    /// The attachment generation.
    pub generation: u64,
}

/// A new NBD export.
#[derive(Clone, Debug, Serialize, TS)]
pub struct CreatedExport {
    /// The ID of the export.
    pub export_id: u64,
    /// The path of the NBD socket.
    pub socket: String,
    /// Whether clients can connect already. Otherwise the export waits for an earlier head of the
    /// volume to stop.
    #[ts(as = "Option<bool>", optional)]
    pub is_served: bool,
}

/// The space that several volumes use.
#[derive(Clone, Debug, Serialize, TS)]
pub struct VolumeUsages {
    /// For each disk that has replied, and each volume that has data on it: the stored bytes before
    /// compression, and those that compression saves.
    pub disks: BTreeMap<DiskId, BTreeMap<VolumeId, (u64, i64)>>,
}

/// A process that uses a volume through a Unix socket of this peer.
#[derive(Clone, Debug, Serialize, TS)]
pub struct LocalClient {
    /// The ID of the volume.
    pub volume_id: VolumeId,
    /// The protocol.
    pub kind: ExportKind,
    /// The ID of the process.
    pub pid: u32,
    /// Whether the process is refused, because the export that it had opened has ended.
    pub is_fenced: bool,
    /// Whether the process has writes that are held until the pool has space.
    pub waits_for_space: bool,
}

/// A device or an export of this peer.
#[derive(Clone, Debug, Serialize, TS)]
pub struct ServedDevice {
    /// The ID of the volume.
    pub volume_id: VolumeId,
    /// The name of the volume.
    pub volume: String,
    /// The path of the device, once it exists, or of the NBD socket.
    pub path: Option<PathBuf>,
    /// The kernel driver, or `export`.
    pub kind: Via,
    /// Whether NBD clients can connect to the volume.
    pub exported: bool,
    /// Whether the volume is served.
    pub state: ServeState,
    /// Why the volume is not served, if it is not.
    pub reason: Option<String>,
    /// The epoch of the head, if one runs and reported in time.
    pub head_epoch: Option<HeadEpoch>,
    /// The attachment generation.
    pub generation: u64,
    /// The number of NBD connections.
    pub clients: u32,
    /// Whether the device rejects writes. Absent for an export.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    pub read_only: Option<bool>,
    /// The capacity of the device. Absent for an export, and until the device is up.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    pub size_bytes: Option<u64>,
    /// Why the device has not grown with its volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    pub resize_error: Option<String>,
    /// Why the clients' requests wait. Absent unless one has waited for several seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    pub held: Option<Hold>,
    /// The gauges of the head.
    #[serde(flatten)]
    pub head: HeadStats,
}

/// What the requests of a volume's clients wait for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, TS)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Hold {
    /// Another connection with TLS has the right to write.
    Writer {
        /// The host whose write waits.
        host: String,
        /// The host that has the right, which may be the same.
        rival: String,
    },
    /// A process on this peer has the right to write.
    Process {
        /// The host whose write waits.
        host: String,
        /// The ID of that process.
        pid: u32,
    },
    /// The host may still run a client that has lost the right to write.
    Barred {
        /// The host whose write waits.
        host: String,
    },
    /// The cluster state has yet to record a new writer.
    Record {
        /// The host whose write waits.
        host: String,
    },
    /// The writes of a client that is gone have yet to end.
    Predecessor,
    /// The limits of the volume, of its policy or of its project.
    Limit,
    /// The head of a shared volume does not answer.
    Head,
    /// The replicas do not answer, or too few are in sync.
    Replicas,
}

/// A ublk device that the kernel does not release from an earlier data process. Its I/O is blocked.
#[derive(Clone, Debug, Serialize, TS)]
pub struct StuckDevice {
    /// The path of the device, such as `/dev/ublkb0`.
    pub path: PathBuf,
    /// The name of its volume, or null after a forced detach has abandoned the device.
    pub volume: Option<String>,
}

/// The gauges of a head. They are absent (the default) for a device without a head, and null if the
/// head's I/O thread did not report in time.
#[derive(Clone, Copy, Debug, Default, Serialize, TS)]
#[ts(optional_fields)]
pub struct HeadStats {
    /// The number of PGs that the head has used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pgs: Option<Option<u32>>,
    /// The number of these PGs that accept writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pgs_active: Option<Option<u32>>,
    /// The number of these PGs that have fewer than `min_in_sync` replicas in sync.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pgs_below_min: Option<Option<u32>>,
    /// The number of client operations that wait for a reply.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ops_in_flight: Option<Option<u32>>,
}

/// The state of a head or a device. `device` and `gone` occur only in `head.changed` events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum ServeState {
    /// The volume serves I/O.
    Active,
    /// The head is taking the volume over, and collects the unfinished writes of its predecessor.
    Collecting,
    /// The leader has not yet granted this peer the right to run the volume's head.
    Waiting,
    /// The head is draining its I/O before it is released.
    Closing,
    /// Another attachment has taken over.
    Fenced,
    /// The device is being created.
    Starting,
    /// A device that an earlier data process left is being taken back.
    Recovering,
    /// The kernel has not released the device from an earlier data process for a minute.
    Stuck,
    /// The device could not be started.
    Failed,
    /// The device is being removed.
    Detaching,
    /// The device has just started to serve.
    Device,
    /// The head or the device has just been removed.
    Gone,
}

/// The result of a benchmark. All times are in microseconds.
#[derive(Clone, Debug, Serialize, TS)]
pub struct BenchResult {
    /// The number of completed requests.
    pub requests: u64,
    /// The duration of the benchmark.
    pub elapsed_us: u64,
    /// The median latency.
    pub p50_us: u64,
    /// The 99th percentile of the latency.
    pub p99_us: u64,
    /// The 99.9th percentile of the latency.
    pub p999_us: u64,
    /// The highest latency.
    pub max_us: u64,
}

/// The space that a volume uses.
#[derive(Clone, Debug, Serialize, TS)]
pub struct VolumeUsage {
    /// The stored bytes before compression, by disk.
    pub written_bytes: BTreeMap<DiskId, u64>,
    /// The state of compression on the same disks.
    #[ts(as = "Option<_>", optional)]
    pub compression: BTreeMap<DiskId, DiskCompression>,
}

/// How a sample of a volume's blocks would fill the rows of an erasure code. Both numbers are 0 if the
/// volume is empty, or if no disk has replied.
#[derive(Clone, Copy, Debug, Default, Serialize, serde::Deserialize, TS)]
pub struct RowCount {
    /// The blocks in the sample.
    pub blocks: u64,
    /// The rows that hold at least one of them.
    pub rows: u64,
}

impl std::iter::Sum for RowCount {
    fn sum<I: Iterator<Item = Self>>(counts: I) -> Self {
        counts.fold(Self::default(), |sum, one| Self {
            blocks: sum.blocks.saturating_add(one.blocks),
            rows: sum.rows.saturating_add(one.rows),
        })
    }
}

/// The result of `volume.stacks`, summed over all in-sync members. A disk that cannot scan the whole
/// volume in time contributes a sample.
#[derive(Clone, Debug, Default, Serialize, serde::Deserialize, TS)]
pub struct StackCounts {
    /// The data blocks that were found in all layers of the stacks. Each layer counts once.
    pub blocks: u64,
    /// For each stack of layers, the number of its blocks that no higher layer of the stack hides.
    pub visible: Vec<u64>,
    /// The disks that have scanned the whole volume.
    pub complete: Vec<DiskId>,
}

impl StackCounts {
    /// Adds the counts of other disks for the same stacks.
    pub fn add(&mut self, other: &Self) {
        self.blocks = self.blocks.saturating_add(other.blocks);
        self.visible.resize(self.visible.len().max(other.visible.len()), 0);
        for (sum, blocks) in self.visible.iter_mut().zip(&other.visible) {
            *sum = sum.saturating_add(*blocks);
        }
        self.complete.extend(&other.complete);
    }
}

/// The compression of a volume on one disk.
#[derive(Clone, Copy, Debug, Serialize, serde::Deserialize, TS)]
pub struct DiskCompression {
    /// The bytes that compression saves. Overwritten parts of compressed data can make this
    /// negative.
    pub saved_bytes: i64,
    /// The number of requests to compress the volume at once (`pack_requests`) if the disk has
    /// finished them all, or else 0.
    pub finished_requests: u64,
    /// Whether a request would skip the latest writes, because their watermark has not arrived
    /// yet. Release 2.0.0 omits it.
    #[serde(default)]
    #[ts(as = "Option<_>", optional)]
    pub has_unsettled_writes: bool,
}
