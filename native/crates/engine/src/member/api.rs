//! The configuration, events and outputs of a [`Member`](super::Member).
//!
//! The store threads of the runtime and the simulator use these types to drive a member. Rule
//! numbers refer to `docs/internals/protocol.md`.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_types::split::PgMapping;
use shoal_types::{
    DiskId, HeadEpoch, LayerId, PgEpoch, PgId, PgView, Refusal, Reply, Request, StoreError,
    StoreOp, StoreReply, Version, VolumeId,
};

use super::VolumeChains;

/// The caller's opaque handle for a connection and request ID. The member returns it with the
/// reply. It must be below 2^63.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ReplyTo(pub u64);

impl ReplyTo {
    /// The first of the handles that the member reserves for itself, to identify the parts of a
    /// batched request.
    pub(super) const RESERVED: Self = Self(1 << 63);
}

/// The durable state with which a member starts (rule 2).
#[derive(Clone, Debug, Default)]
pub struct Recovered {
    /// The installed head epoch of each volume.
    pub heads: Vec<(VolumeId, HeadEpoch)>,
    /// The newest epoch seen in each PG.
    pub pgs: Vec<(PgId, PgEpoch)>,
    /// Tuples of volume, PG, watermark and newest version. Volume 0 encodes the history of the
    /// replica itself; see [`Recovered::replicas`].
    pub watermarks: Vec<(VolumeId, PgId, Version, Version)>,
    /// The layers that exist in the store.
    pub layers: Vec<(VolumeId, LayerId)>,
    /// The layers that were deleted but not yet forgotten.
    pub deleted_layers: Vec<(VolumeId, LayerId)>,
    /// The PGs in which the cluster record marks this disk `full`. The member refuses their
    /// requests until a `full` join starts or [`MemberEvent::Admit`] arrives (rule 30).
    pub unfit_pgs: Vec<PgId>,
}

/// The fixed settings of a member.
#[derive(Clone, Debug)]
pub struct MemberConfig {
    /// The disk that holds the member's store.
    pub disk: DiskId,
    /// Whether the member serves PGs for which it has no durable epoch.
    ///
    /// If `false`, it refuses such a PG until a join starts or [`MemberEvent::Admit`] arrives.
    /// Otherwise a head with a stale view could use an empty replacement store as an in-sync member
    /// (rule 30). `true` is safe only if stores are never reformatted. A durable epoch alone does
    /// not prove that the data is valid; see [`Recovered::unfit_pgs`].
    pub admit_all_pgs: bool,
    /// Whether each replica is compared with the other in-sync members before it serves (rule 34).
    /// The first view of each PG must then be no older than the start of the store. `false` is safe
    /// only if a store is never restored to an earlier state of the same run, and a member of an
    /// erasure-coded PG receives its view before any request.
    pub verify_replicas: bool,
    /// The limit, per PG, on resync data that has been requested and not yet stored, in bytes.
    pub copy_window_bytes: u32,
}

/// An input to [`Member::handle`](super::Member::handle).
#[derive(Clone, Debug)]
pub enum MemberEvent {
    /// A head or another member sent a request.
    Request {
        /// The handle to return with the reply.
        to: ReplyTo,
        /// The decoded message.
        request: Request,
    },
    /// The store completed a [`MemberOutput::Store`] operation.
    Store {
        /// The token of the operation.
        token: u64,
        /// The store's result.
        result: Result<StoreReply, StoreError>,
    },
    /// A view of a PG of which this disk is or was a member. Older views are ignored. A view that
    /// names this disk as the joiner starts a resync, and any other view ends it.
    View(PgView),
    /// The PGs of a policy have split (rule 44). This must precede their views, also after a start,
    /// and ends their resyncs.
    Split(PgMapping),
    /// Another member replied to a [`MemberOutput::RemoteRequest`].
    RemoteReply {
        /// The disk that replied.
        disk: DiskId,
        /// The `request_id` of the request.
        request_id: u64,
        /// The other member's reply.
        reply: Reply,
    },
    /// The connection to another disk, such as the source of a resync, broke.
    Disconnected {
        /// The disk that is unreachable.
        disk: DiskId,
    },
    /// The connection to another disk was established. Outstanding requests to it are resent.
    Connected {
        /// The disk that is reachable.
        disk: DiskId,
    },
    /// The disks in other zones, which later resyncs avoid as sources. This replaces the previous set.
    DistantDisks(BTreeSet<DiskId>),
    /// The chain epochs of a current cluster state. They must arrive before any `DeleteLayer` or
    /// `ForgetLayer` that the same state orders.
    Chains(Arc<VolumeChains>),
    /// A layer was deleted in the cluster state.
    DeleteLayer {
        /// The volume that owned the layer.
        volume: VolumeId,
        /// The layer whose blocks are to be freed.
        layer: LayerId,
    },
    /// This disk has been absent from a PG's member list for long enough that its replica may be
    /// dropped.
    RemovedFromPg {
        /// The PG whose replica is to be dropped.
        pg: PgId,
        /// The epoch of the view that excludes the disk. The event is ignored unless that view is
        /// the current one.
        epoch: PgEpoch,
    },
    /// The PG was abandoned and restarts on this disk, which must first drop what it holds of it (rule
    /// 40). [`MemberOutput::PgEmptied`] follows, unless the member has seen a newer epoch.
    EmptyPg {
        /// The abandoned PG.
        pg: PgId,
        /// An epoch in which it has not restarted yet.
        epoch: PgEpoch,
    },
    /// Every member has confirmed the deletion of a layer, so its tombstone may be dropped.
    ForgetLayer {
        /// The deleted layer.
        layer: LayerId,
    },
    /// The cluster has forgotten a volume, and this member has forgotten all of its layers.
    ForgetVolume {
        /// The deleted volume.
        volume: VolumeId,
    },
    /// Repairs a corrupt block of this store from another replica. A read that fails starts a
    /// repair without this event.
    Repair {
        /// The PG of the block.
        pg: PgId,
        /// The layer of the block.
        layer: LayerId,
        /// The block number within the volume.
        block: u64,
    },
    /// Compares a chunk with another in-sync replica, and repairs the older one (rule 36). Only a
    /// difference produces an output.
    Audit {
        /// The PG of the chunk.
        pg: PgId,
        /// The layer of the chunk.
        layer: LayerId,
        /// The first block to compare, a multiple of [`AUDIT_BLOCKS`](super::AUDIT_BLOCKS).
        block: u64,
    },
    /// Replaces the chunks of this disk's PGs that the cluster state lists as disputed (rule 63).
    Disputes(Vec<DisputedChunk>),
    /// Allows the member to serve a PG, because the cluster state counts this disk as in sync and
    /// not in need of a rebuild. Either the PG was created with this disk, or the replica has been
    /// rebuilt since (rule 30).
    Admit {
        /// The PG that the member may serve.
        pg: PgId,
        /// The epoch from which the member may serve it.
        epoch: PgEpoch,
    },
    /// Makes the member refuse all requests in a PG, because this disk is its last in-sync member
    /// and has lost writes. The PG blocks until a full rebuild starts or `Admit` arrives (rule 30).
    MarkUnfit {
        /// The PG that the member must refuse.
        pg: PgId,
    },
    /// A timer tick on which the member repeats its unanswered comparisons of replicas and of suspected
    /// chunks. The caller
    /// sends it every [`COMPARISON_RETRY_US`](super::COMPARISON_RETRY_US) while
    /// [`Member::is_comparing`](super::Member::is_comparing) holds.
    RetryComparisons,
    /// The store has failed or was found unfit. The member refuses all further I/O.
    StoreFenced,
}

/// An output of [`Member::handle`](super::Member::handle). The caller must execute outputs in
/// order.
#[derive(Clone, Debug)]
pub enum MemberOutput {
    /// Submits an operation to the store. Operations must become durable in this order.
    Store {
        /// The ID to return in [`MemberEvent::Store`].
        token: u64,
        /// The operation to submit.
        op: StoreOp,
    },
    /// Replies to a request. Everything that the reply acknowledges is durable.
    Reply {
        /// The handle that came with the request.
        to: ReplyTo,
        /// The message to send.
        reply: Reply,
    },
    /// Sends a request to another member, for a resync or a repair.
    RemoteRequest {
        /// The destination.
        disk: DiskId,
        /// The ID to return in [`MemberEvent::RemoteReply`].
        request_id: u64,
        /// The message to send.
        request: Request,
    },
    /// A resync has copied everything, so the cluster should mark this disk in sync (rule 26). This
    /// is emitted once. The caller retries until a newer view of the PG arrives.
    JoinDone {
        /// The PG that was resynced.
        pg: PgId,
        /// The joining epoch of the resync.
        join_at: PgEpoch,
        /// The disk from which the data was copied.
        source: DiskId,
    },
    /// A resync cannot complete, so the cluster should issue a new joining epoch (rule 25). This is
    /// emitted once. The caller retries with backoff until a newer view of the PG arrives.
    JoinFailed {
        /// The PG that was being resynced.
        pg: PgId,
        /// The joining epoch of the failed resync.
        join_at: PgEpoch,
        /// The cause of the failure.
        reason: JoinFailure,
    },
    /// A replica must leave the in-sync set and be resynced (rule 34). The member repeats this until
    /// a newer view arrives, so the caller does not retry.
    ResyncNeeded(ResyncNeeded),
    /// The repair of a corrupt block has ended.
    RepairEnded {
        /// The PG of the block.
        pg: PgId,
        /// The layer of the block.
        layer: LayerId,
        /// The block number within the volume.
        block: u64,
        /// Whether the block is readable again.
        outcome: RepairOutcome,
    },
    /// An audit found that a chunk differs from another in-sync replica, and is not the newer one, or
    /// a parity check found rows whose shards do not fit together.
    ChunkDiffered {
        /// The PG of the chunk.
        pg: PgId,
        /// The layer of the chunk.
        layer: LayerId,
        /// The first block of the chunk.
        block: u64,
        /// The member with the other replica, or with the shards that do not fit.
        other: DiskId,
        /// The number of blocks that differed.
        blocks: u32,
        /// Whether they are equal now.
        outcome: AuditOutcome,
    },
    /// A dispute has begun or ended, which the cluster state should record (rule 63).
    Dispute {
        /// The blocks concerned.
        chunk: DisputedChunk,
        /// Whether they are disputed now.
        is_open: bool,
    },
    /// The deletion of a layer is durable.
    LayerDeleted {
        /// The deleted layer.
        layer: LayerId,
    },
    /// The store durably holds nothing of an abandoned PG.
    PgEmptied {
        /// The abandoned PG.
        pg: PgId,
        /// The epoch of the request.
        epoch: PgEpoch,
    },
    /// The store has failed permanently. The member refuses all further I/O.
    StoreLost {
        /// The error that the store returned.
        error: StoreError,
    },
}

/// Blocks of one chunk in which the replicas differ, or rows whose shards do not fit together, while
/// nothing shows which member is right (rule 63).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DisputedChunk {
    /// The PG of the chunk.
    pub pg: PgId,
    /// The layer of the chunk.
    pub layer: LayerId,
    /// The first block or row, a multiple of [`AUDIT_BLOCKS`](super::AUDIT_BLOCKS).
    pub block: u64,
    /// One bit for each block or row from there on.
    pub mask: u32,
}

/// A replica that could not be verified after a start (rule 34).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResyncNeeded {
    /// The PG of the replica.
    pub pg: PgId,
    /// The epoch of the view under which it was compared. The request applies to no other.
    pub epoch: PgEpoch,
    /// Whether it provably lacks complete writes. Otherwise the resync is a precaution.
    pub has_lost_writes: bool,
}

/// What an audit did about a chunk that differed (rule 36).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AuditOutcome {
    /// The other replica was newer or in the majority, and its blocks have durably replaced the local
    /// ones. The local replica is resynced completely (rule 51).
    Repaired,
    /// The other shards of a row prove that those of the named member are outdated. That member
    /// verifies this, and is then resynced completely (rule 51).
    Rebuilding,
    /// Nothing was changed, because no replica is provably wrong or the store refused the repair.
    Unresolved,
}

/// The result of repairing one block (`docs/internals/protocol.md`, "Bad blocks").
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairOutcome {
    /// The repair is durable, or the block was overwritten or deleted meanwhile.
    Repaired,
    /// Every in-sync member was queried, and the block is corrupt on all of them.
    Lost,
    /// A member was unreachable or currently holds different data. The repair should be retried
    /// later.
    Postponed,
}

/// The reason why a resync failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinFailure {
    /// A resync of this epoch may have run before a restart, and the set of blocks that it received
    /// live is lost (rule 25).
    Restarted,
    /// No other member is in sync.
    NoSource,
    /// The source left the in-sync set, disconnected while another source was available, or sent an
    /// unexpected reply.
    SourceLeft {
        /// The source of the resync.
        source: DiskId,
    },
    /// The source refused a request or returned corrupt data.
    SourceRefused {
        /// The source of the resync.
        source: DiskId,
        /// The source's refusal; `BadBlock` for corrupt data.
        refusal: Refusal,
    },
    /// A required source is unreachable before the resync accepts live writes, so those writes are
    /// blocked.
    SourceUnreachable {
        /// The disk that could not be reached.
        source: DiskId,
    },
    /// An operation on the local store failed.
    Store(StoreError),
}

impl JoinFailure {
    /// Returns whether an immediate retry would fail too. The caller then cancels the join instead
    /// of restarting it, so that heads can write without this member.
    pub fn is_persistent(&self) -> bool {
        matches!(self, Self::SourceUnreachable { .. } | Self::Store(StoreError::NoSpace))
    }
}

/// The progress of one resync into this store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JoinProgress {
    /// The PG that is being resynced.
    pub pg: PgId,
    /// The joining epoch, which identifies the resync.
    pub join_at: PgEpoch,
    /// The disk from which the data is copied.
    pub source: DiskId,
    /// The current step.
    pub phase: JoinPhase,
    /// The number of blocks that have been copied durably.
    pub blocks_copied: u64,
    /// The size of the copied blocks, in bytes.
    pub bytes_copied: u64,
    /// The number of blocks that are known to need copying. It grows while the source's list is
    /// being read.
    pub blocks_listed: u64,
    /// Whether the source has announced more pages of its list.
    pub lists_more: bool,
}

/// The steps of a resync, in order. The variant names appear in lower case in status JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum JoinPhase {
    /// The member that is copied from stores the PG epoch of the join (rule 20).
    Opening,
    /// The joiner installs the epochs and lists its own unsettled entries (rule 21).
    Listing,
    /// The joiner replaces its unsettled entries with the source's data.
    Cleaning,
    /// The joiner copies the remaining blocks (rule 23).
    Copying,
    /// Everything is copied, and the joiner waits to be marked in sync (rule 26).
    Done,
}

/// A head's read that has passed all checks. See [`Member::approve_read`](super::Member::approve_read).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ApprovedRead<'a> {
    /// The volume that owns the layers.
    pub volume: VolumeId,
    /// The PG that holds the blocks.
    pub pg: PgId,
    /// The layers to read.
    pub layers: ReadLayers<'a>,
    /// The first block.
    pub block: u64,
    /// The number of blocks, which is not validated.
    pub blocks: u32,
}

/// The layers that an [`ApprovedRead`] covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadLayers<'a> {
    /// One layer. The reply is `Reply::Blocks`.
    One(LayerId),
    /// Each block comes from the highest of these layers that has it. The reply is `Reply::ChainBlocks`.
    Chain(&'a shoal_types::LayerSet),
}
