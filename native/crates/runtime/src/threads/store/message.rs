//! The messages that a store thread receives from other threads, and the reports and notices that
//! it sends to the supervisor.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::mpsc::SyncSender;

use bytes::Bytes;
use shoal_engine::member::{AuditOutcome, DisputedChunk, JoinFailure, ResyncNeeded, VolumeChains};
use shoal_meta::local::{CompressedVolumes, SavedState};
use shoal_meta::state::DiskClass;
use shoal_store::{
    BadBlock, Budget, DIRECT_BLOCKS_MIN, GrowError, MapOrder, MapRefused, Stats, WipeOrder,
    WipeProgress,
};
use shoal_types::split::PgMapping;
use shoal_types::{DiskId, LayerId, PgEpoch, PgId, PgView, Request, Reservation, VolumeId};

use super::join_clock::RunningJoin;
use super::latency::Medians;
use super::medium_check::StoreFault;
use super::resync_throttle::ThrottleSettings;
use super::row_sample::RowSample;
use super::scrubs::{ScrubProgress, ScrubRequest, ScrubResult, ScrubTiming};
use super::stack_counts::StackQuery;
use crate::disk::Shrinkage;
use crate::net::{Established, LinkMessage, LinkThreadUpdate, LocalRequest, LocalStore, ReplyPort};
use crate::ring::{Sender, Wakeup};

/// A request or event for a store thread.
pub enum StoreMessage {
    /// A request from a head or joining member in this process. The reply goes through `port`.
    Request { port: ReplyPort, local: LocalRequest },
    /// Another peer has connected to this store.
    Accepted(Box<Established>),
    /// New views of the PGs of which this disk is, was or is becoming a member.
    Views(Vec<PgView>),
    /// The disks in other zones, which resyncs avoid as sources.
    DistantDisks(BTreeSet<DiskId>),
    /// The PGs in which a reformatted store counts as a member, each from the given epoch.
    Admit(Vec<(PgId, PgEpoch)>),
    /// The PGs that are blocked because this disk is their last in-sync member and has lost writes.
    NeedsReformat(Vec<PgId>),
    /// New limits for resyncs to this disk.
    Throttle(ThrottleSettings),
    /// The disk's class, which determines the expected latency.
    Class(DiskClass),
    /// The store's new memory budget.
    Budget(Budget),
    /// The space to hold back for thick volumes.
    Reservations(Vec<Reservation>),
    /// The weights of the volumes that do not have the default.
    Weights(Arc<BTreeMap<VolumeId, u16>>),
    /// The volumes to compress.
    Compress(Arc<CompressedVolumes>),
    /// Grows the store into its enlarged disk. The answer follows once that is durable.
    Grow { device_bytes: u64, answer: SyncSender<Result<(), GrowError>> },
    /// Queues a scrub.
    Scrub(ScrubRequest),
    /// Pauses or resumes all scrubs.
    PauseScrubs(bool),
    /// Sets when and how fast background scrubs read.
    TimeScrubs(ScrubTiming),
    /// Abandons the scrub with this ID, if it is running or queued.
    CancelScrub(u64),
    /// Replaces the set of lost blocks for which this store holds a current replica.
    WatchLost(BTreeSet<BadBlock>),
    /// Replaces the disputed chunks of this store's PGs.
    Disputes(Vec<DisputedChunk>),
    /// Saves the cluster state on the disk.
    SaveMap(StateToSave),
    /// Deletes a layer's data. [`StoreNotice::LayerDeleted`] follows.
    DeleteLayer(VolumeId, LayerId),
    /// The chain epochs of all volumes, which must precede the deletions of the same cluster state.
    Chains(Arc<VolumeChains>),
    /// The PGs of a policy have split. Their views follow.
    Split(PgMapping),
    /// The PG has moved off this disk as of `epoch`.
    PgMovedAway { pg: PgId, epoch: PgEpoch },
    /// Drops the replica of a PG that was abandoned by `epoch`. [`StoreNotice::PgEmptied`] follows.
    EmptyPg { pg: PgId, epoch: PgEpoch },
    /// Drops what the member still records about a deleted layer.
    ForgetLayer(LayerId),
    /// Drops what the member still records about a deleted volume.
    ForgetVolume(VolumeId),
    /// Replaces the orders to overwrite the remains of deleted layers, and reports their progress.
    Wipe { orders: Vec<WipeOrder>, answer: Box<dyn FnOnce(Vec<WipeProgress>) + Send> },
    /// Requests [`StoreNotice::Contents`].
    ListContents,
    /// A message for the links through which this store reads from other stores.
    Link(LinkMessage),
    /// The requests and events of one of this store's link threads.
    LinkThread(LinkThreadUpdate),
    /// The store may use the formats of cluster level 3.
    Upgrade,
    /// Stops all writes permanently, because the supervisor has found a fault.
    Fence,
    /// Closes the connections to peers that have left the cluster.
    MembersChanged,
    /// Requests a [`StoreReport`] that includes the usage of `layers`.
    Report { layers: Vec<LayerId>, answer: SyncSender<StoreReport> },
    /// Counts the erasure-coded rows that a sample of a volume's data would occupy.
    CountRows(RowSample),
    /// Counts, in these PGs, the blocks that are visible in each stack of a volume's layers.
    CountStacks(Arc<StackQuery>, Vec<PgId>),
    /// Finishes the work in progress, signals the sender and ends the thread.
    Stop(SyncSender<()>),
}

/// A cluster state for the backup on a disk.
pub struct StateToSave {
    pub order: MapOrder,
    pub body: Bytes,
    pub summary: Arc<SavedState>,
    /// Whether it answers [`StoreNotice::StateWanted`].
    pub is_current: bool,
}

impl LocalStore for Sender<StoreMessage> {
    fn submit(&self, port: &ReplyPort, requests: &mut Vec<LocalRequest>) -> Wakeup {
        let is_deferrable = requests.iter().all(|local| goes_to_log(&local.request));
        let messages =
            requests.drain(..).map(|local| StoreMessage::Request { port: port.clone(), local });
        if is_deferrable { self.post_deferrable(messages) } else { self.post(messages) }
    }
}

/// Returns whether a request is a write that cannot start before the log's batch in flight is durable.
fn goes_to_log(request: &Request) -> bool {
    matches!(request, Request::Write(write) if u64::from(write.body.blocks()) < DIRECT_BLOCKS_MIN)
}

impl StoreMessage {
    /// Returns whether this is a client read from a head in this process.
    pub fn is_read(&self) -> bool {
        matches!(self, Self::Request { local, .. } if local.request.is_read())
    }
}

/// The status of a store.
#[derive(Clone, Debug)]
pub struct StoreReport {
    pub stats: Stats,
    pub latency: Medians,
    /// The mean number of unanswered client requests over the last ten minutes.
    pub mean_queue: u64,
    pub free_blocks: u64,
    /// The number of stored blocks of each requested layer.
    pub usage: Vec<(LayerId, u64)>,
    /// For each of those layers, the cells that compression saves.
    pub savings: Vec<i64>,
    /// The volumes for which the store has finished all requests to compress them at once.
    pub packed: CompressedVolumes,
    /// Whether a compressed volume of those layers has writes that cannot be compressed yet.
    pub has_unsettled_writes: bool,
    pub joins: Vec<RunningJoin>,
    pub scrub: Option<ScrubProgress>,
    pub connections: usize,
}

/// An event that a store thread reports to the supervisor.
#[derive(Debug)]
pub enum StoreNotice {
    /// The store needs a current cluster state, read after a read barrier, before it can continue
    /// some work (docs/internals/protocol.md, rule 37).
    StateWanted,
    /// The store refused to save the cluster state.
    MapRefused(MapRefused),
    /// The join that started at epoch `join_at` has copied everything from `source`.
    JoinDone { pg: PgId, join_at: PgEpoch, source: DiskId },
    /// The join that started at epoch `join_at` has failed.
    JoinFailed { pg: PgId, join_at: PgEpoch, reason: JoinFailure },
    /// These replicas could not be verified after the start, and must be resynced.
    ResyncNeeded(Vec<ResyncNeeded>),
    /// These replicas have lost an index page, and must be rebuilt. Repeated until they are dropped,
    /// or the volumes whose entries the page may have held are deleted.
    Damaged(Vec<PgId>, BTreeSet<VolumeId>),
    /// The outcomes of repairs of corrupt blocks since the previous notice.
    Repairs { repaired: u64, postponed: u64, lost: Vec<BadBlock> },
    /// A scrub found data that differs from the replica on `other`.
    ReplicasDiffer { other: DiskId, outcome: AuditOutcome },
    /// A lost block was written, discarded or repaired.
    Readable(BadBlock),
    /// A dispute about some blocks has begun or ended.
    Dispute { chunk: DisputedChunk, is_open: bool },
    /// A scrub and all of its repairs have finished.
    ScrubDone(ScrubResult),
    /// The position of the background scrub, to persist for the next start. `None`: a full scrub
    /// has finished.
    ScrubCursor(Option<(u32, u64)>),
    /// The disk's error counts exceed the limits for a healthy disk.
    Failing { read_errors: u64, bad_blocks: u64 },
    /// A [`StoreMessage::DeleteLayer`] has finished.
    LayerDeleted { layer: LayerId },
    /// The volumes of which the store holds anything.
    Contents(BTreeSet<VolumeId>),
    /// The store durably holds nothing of an abandoned PG.
    PgEmptied { pg: PgId, epoch: PgEpoch },
    /// The disk has not completed any command for too long.
    Stalled,
    /// A stalled disk has completed a command.
    Resumed,
    /// Most commands have exceeded `limit_ms` for a second. Repeated while the condition lasts.
    Slow {
        limit_ms: u64,
        /// Whether the disk is too slow for resync load to explain it.
        is_severe: bool,
    },
    /// Writes have begun, or ceased, to wait for space in the storage beneath the disk.
    BackingFull(bool),
    /// The store is fenced, and has to be closed.
    Fenced(StoreFault),
    /// A command failed because its device has shrunk, so the store is fenced.
    Shrunk(Shrinkage),
}
