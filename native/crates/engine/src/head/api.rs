//! The configuration, events and commands of a [`Head`](super::Head).
//!
//! The I/O threads of the runtime and the simulator use these types to drive a head. All times are
//! in microseconds on the caller's monotonic clock. Rule numbers refer to
//! `docs/internals/protocol.md`.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_types::{
    DiskId, HeadEpoch, LayerId, Layout, LineageId, PgId, PgView, PolicyId, Reply, Request, VolumeId,
};

use super::chain::{Chain, ChainReport};
use crate::cache::{CacheCommand, CacheEvent};

pub use crate::client::{ClientError, ClientOp, ClientReply, Segment};

/// The disks from which the heads of one peer read only if no other replica is better.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AvoidedDisks {
    /// The rotating disks of the cluster.
    pub rotating: BTreeSet<DiskId>,
    /// The disks outside this peer's zone.
    pub distant: BTreeSet<DiskId>,
}

/// Describes the volume that a head serves.
///
/// The chain, the policy, the size and `min_in_sync` can change later, through [`HeadEvent::Chain`],
/// [`HeadEvent::Resize`] and [`HeadEvent::MinInSync`].
#[derive(Clone, Debug)]
pub struct HeadConfig {
    /// The volume whose I/O the head orders.
    pub volume: VolumeId,
    /// The volume's lineage, which changes when it moves to another policy.
    pub lineage: LineageId,
    /// The layers to serve.
    pub chain: Chain,
    /// The size of the volume in bytes.
    pub size_bytes: u64,
    /// The policy whose PGs store the volume.
    pub policy: PolicyId,
    /// The number of PGs in the policy. It must be a power of two.
    pub pg_count: u32,
    /// The size of an extent, the unit of placement, in 4 KiB blocks. It must not be 0.
    pub blocks_per_extent: u32,
    /// The layout of rows and shards; `None` if the policy is replicated.
    pub layout: Option<Layout>,
    /// The number of in-sync replicas or shards that a PG needs to accept writes (rule 7). It must not
    /// be 0.
    pub min_in_sync: u32,
    /// The disks of the head's own peer. Reads prefer them.
    pub local_disks: Vec<DiskId>,
    /// Whether every member understands `Request::InstallPgs`, as it does from cluster level 2 on.
    pub batches_installs: bool,
    /// Whether the head combines partial writes (rule 9) and skips the extents that it has discarded
    /// (rule 33). A peer always does. The simulator also runs without, as its recorded seeds need.
    pub takes_shortcuts: bool,
    /// Timeouts and retry intervals.
    pub timing: HeadTiming,
}

/// How a head proves that it has not been deposed before it completes a read (rules 28, 29).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadMode {
    /// The head relies on the session lease while it is valid, and on confirmation rounds
    /// otherwise.
    Lease,
    /// The head always asks the members to confirm that it is still current before it completes a
    /// read.
    Confirmed,
}

/// The timeouts of a head, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeadTiming {
    /// A member is reported if it has an outstanding write and sends no reply at all for this long.
    pub report_after_us: u64,
    /// A read that has no reply after this time is sent to another replica.
    pub read_retry_us: u64,
    /// The delay before a request is resent after a transient refusal.
    pub retry_us: u64,
    /// A PG that has had no write for this long sends its watermark in a separate message (rule
    /// 10).
    pub settle_us: u64,
    /// Reads avoid a replica whose recent reads have taken longer than this, if another one is faster.
    pub loaded_us: u64,
}

impl Default for HeadTiming {
    fn default() -> Self {
        Self {
            report_after_us: 1_500_000,
            read_retry_us: 300_000,
            retry_us: 20_000,
            settle_us: 500_000,
            loaded_us: 2_000,
        }
    }
}

/// An input to [`Head::handle`](super::Head::handle).
#[derive(Clone, Debug)]
pub enum HeadEvent {
    /// The cluster granted the volume to this head (rule 11). A head receives at most one grant.
    Granted {
        /// The new head epoch. It must not be zero.
        head_epoch: HeadEpoch,
        /// The read mode that the cluster recorded with the grant. The cluster relies on it for the
        /// lifetime of the head.
        reads: ReadMode,
        /// The views of the volume's PGs. They must have been read at or after the commit of the
        /// grant (rule 12). The head requests missing views with [`HeadCommand::RefreshView`].
        views: Vec<PgView>,
    },
    /// Exempts one request from the volume's IOPS and bandwidth limits, so that it starts at once.
    /// The caller ensures that it overlaps no earlier request which it may not overtake.
    Expedite {
        /// The ID of the request, which may have started or ended already.
        op_id: u64,
    },
    /// The sender of a request is gone. If the request still waits for the volume's limits, it fails with
    /// [`ClientError::Interrupted`] and has no effect. Otherwise it completes as usual.
    Abandon {
        /// The ID of the request, which may have started or ended already.
        op_id: u64,
    },
    /// All requests that wait for the volume's limits must start now, in their order, because a virtual
    /// machine is blocked until they complete.
    LiftLimits,
    /// The cluster state shows that another head holds the volume, or that the attachment is
    /// fenced.
    Revoked,
    /// A view of a PG. The head ignores views that are not newer than its own, so this may come
    /// from any source.
    View(PgView),
    /// The volume's layers, or the work on them, have changed. This must precede every view that was
    /// read from the same cluster state or a later one.
    Chain {
        /// The new chain.
        chain: Box<Chain>,
        /// The views of the same cluster state. They are required if the ancestors have changed.
        views: Vec<PgView>,
    },
    /// Ciphers for the keys that the chain names. Reads and writes wait until all have arrived.
    Keys(Vec<shoal_types::cipher::Cipher>),
    /// The response to a [`HeadCommand::RefreshView`].
    ViewRefreshed {
        /// The result of the linearizable read.
        view: PgView,
        /// The `refresh_id` of the command.
        refresh_id: u64,
    },
    /// The expiry of the session lease changed. This replaces the previous value.
    Lease {
        /// The time at which the lease expires; 0 if there is no lease.
        valid_until_us: u64,
    },
    /// The disks that reads avoid. This replaces the previous ones.
    AvoidedDisks(Arc<AvoidedDisks>),
    /// An event from the read cache of the head's peer, such as the result of a lookup.
    Cache(CacheEvent),
    /// The client submitted a request.
    Request {
        /// An ID chosen by the caller, which [`HeadCommand::Complete`] returns.
        op_id: u64,
        /// The operation to perform.
        op: ClientOp,
    },
    /// The restore that is filling the volume submitted a request. It fails with
    /// [`ClientError::Fenced`] unless the chain names this attempt, and a write also unless all of its range
    /// is missing.
    Fill {
        /// An ID that no request of a client has, which [`HeadCommand::Complete`] returns.
        op_id: u64,
        /// The attempt of the restore.
        attempt: u64,
        /// The operation to perform.
        op: ClientOp,
    },
    /// A member replied to a [`HeadCommand::Send`]. Late and duplicate replies are ignored.
    Reply {
        /// The disk that replied.
        disk: DiskId,
        /// The `request_id` of the command.
        request_id: u64,
        /// The member's reply.
        reply: Reply,
    },
    /// The connection to a disk broke, so the outcome of its outstanding requests is unknown. The
    /// head sends nothing to the disk until `Connected`; the caller must keep trying to reconnect.
    Disconnected {
        /// The disk that is unreachable.
        disk: DiskId,
    },
    /// A connection to a disk was established or reestablished.
    Connected {
        /// The disk that is reachable.
        disk: DiskId,
    },
    /// The time returned by [`Head::next_deadline_us`](super::Head::next_deadline_us) has come.
    Tick,
    /// The volume was resized. Before shrinking, the caller must ensure that the removed range is
    /// unused.
    Resize {
        /// The new size in bytes.
        size_bytes: u64,
    },
    /// From now on, the head must confirm every read, whatever its grant says, because its clock may
    /// stop while its clients continue (rule 56). This may precede the grant.
    ConfirmReads,
    /// The policy's `min_in_sync` changed.
    MinInSync {
        /// The new minimum. It must not be 0.
        count: u32,
    },
    /// Starts an orderly release (rule 28). The head rejects new requests, waits for those in
    /// flight, and then emits [`HeadCommand::Released`].
    Close {
        /// Requests that are still in flight at this time fail with an unknown outcome.
        deadline_us: u64,
    },
}

impl HeadEvent {
    /// Returns the PG views that the event carries.
    pub fn views(&self) -> &[PgView] {
        match self {
            Self::View(view) | Self::ViewRefreshed { view, .. } => std::slice::from_ref(view),
            Self::Granted { views, .. } | Self::Chain { views, .. } => views,
            _ => &[],
        }
    }

    /// Returns whether the event comes from the connections, the cache or the timers of the head's thread.
    pub fn is_of_thread(&self) -> bool {
        matches!(
            self,
            Self::Reply { .. }
                | Self::Connected { .. }
                | Self::Disconnected { .. }
                | Self::Cache(_)
                | Self::Tick
        )
    }
}

/// An output of [`Head::handle`](super::Head::handle). The caller must execute commands in order.
#[derive(Clone, Debug)]
pub enum HeadCommand {
    /// Sends a request to a member. If there has never been a connection to the disk, the caller
    /// connects first, and delivers [`HeadEvent::Disconnected`] if that fails.
    Send {
        /// The destination.
        disk: DiskId,
        /// The ID to return in [`HeadEvent::Reply`].
        request_id: u64,
        /// The message to send.
        request: Request,
    },
    /// Uses the read cache of the head's peer. It is never emitted before [`CacheEvent::Available`].
    Cache(CacheCommand),
    /// Completes a client request.
    Complete {
        /// The `op_id` of the [`HeadEvent::Request`].
        op_id: u64,
        /// The result for the client.
        result: Result<ClientReply, ClientError>,
        /// The latency breakdown of the request.
        trace: OpTrace,
    },
    /// Completes a read whose result the driver has yet to decrypt.
    Decrypt {
        /// The `op_id` of the [`HeadEvent::Request`].
        op_id: u64,
        /// The verified ciphertext.
        read: super::EncryptedRead,
        /// The latency breakdown of the request.
        trace: OpTrace,
        /// The number of other requests that the head has in flight.
        others: usize,
    },
    /// Asks the leader to consider evicting a disk. The head repeats the report while the reason
    /// persists.
    ReportUnreachable {
        /// The disk that blocks the head.
        disk: DiskId,
        /// What the head observed.
        reason: ReportReason,
    },
    /// Requests the current view of a PG. The read must be linearizable: no newer view may have
    /// been committed before this command was emitted. If no response arrives, the head repeats the
    /// command with a new ID.
    RefreshView {
        /// The PG whose view is needed.
        pg: PgId,
        /// The ID to return in [`HeadEvent::ViewRefreshed`].
        refresh_id: u64,
    },
    /// Reports a corrupt block, which should be repaired from a good replica.
    BadBlock {
        /// The disk that holds the corrupt replica.
        disk: DiskId,
        /// The PG of the block.
        pg: PgId,
        /// The layer of the block.
        layer: LayerId,
        /// The block number within the volume.
        block: u64,
    },
    /// Asks the caller to propose the result of a snapshot or of a background task to the cluster
    /// state. The caller proposes it once, and does not retry.
    Report {
        /// The epoch of this head.
        head_epoch: HeadEpoch,
        /// What the head has done.
        report: ChainReport,
    },
    /// The takeover is complete in every PG, so all in-doubt writes of earlier heads are resolved.
    Active {
        /// The epoch of this head.
        head_epoch: HeadEpoch,
    },
    /// The head has shut down in an orderly way. Reads have stopped, so the lease may be released.
    Released,
    /// The head has stopped because a newer head exists or the volume was deleted. All of its
    /// requests have failed.
    Fenced {
        /// The newer head epoch that a member reported. It is zero after [`HeadEvent::Revoked`],
        /// and this head's own epoch after a deletion.
        installed: HeadEpoch,
    },
}

/// The reason why a disk is reported to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ReportReason {
    /// The head has no connection to the disk.
    Disconnected,
    /// The disk is connected, but has not replied to this head for too long. It may have replied to
    /// other heads.
    Slow,
    /// One request has been outstanding for too long, even if the disk replies to others.
    Overdue,
    /// The store is fenced after a disk error.
    StoreFenced,
    /// The store was wiped, rolled back or damaged.
    StoreUnfit,
    /// The member's newest version is older than a write that it acknowledged, so it lost writes.
    LostWrites,
    /// The replica lacks writes, as with `LostWrites`, but they predate a cluster recovery. They
    /// belong to a diverged history, or the surviving voter did not know that this replica had been
    /// dropped. The disk's other PGs may be intact.
    Behind {
        /// The PG in which the replica is behind.
        pg: PgId,
    },
    /// The disk is joining a PG and has no space for a write that the other members accepted. It
    /// may have space for other PGs.
    Full {
        /// The PG that the disk is joining.
        pg: PgId,
    },
    /// The member refused a write for lack of space and cannot read the old data. No other member
    /// is certain to have that data, so the write cannot be undone.
    Unreadable,
}

/// The latency breakdown of one client request.
///
/// A timestamp is 0 if the request never reached that stage. If the request has several
/// sub-requests, a "first" time is the earliest among them and a "last" time is the latest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpTrace {
    /// When the head admitted the request.
    pub arrived_us: u64,
    /// How long the volume's IOPS and bandwidth limits delayed the request before it was admitted.
    pub throttled_us: u64,
    /// When the last sub-request was first sent. Until then it waited for overlapping requests,
    /// views or space.
    pub sent_us: u64,
    /// When the first reply arrived.
    pub first_ack_us: u64,
    /// When the last reply arrived.
    pub last_ack_us: u64,
    /// The disk that sent the last reply.
    pub last_disk: DiskId,
    /// The PG of the last reply.
    pub last_pg: PgId,
    /// The longest wait for a single disk, whether or not it replied. Waits below a millisecond
    /// count as 0.
    pub waited_us: u64,
    /// The disk that caused `waited_us`.
    pub waited_disk: DiskId,
    /// The number of sub-requests into which the request was split.
    pub sub_requests: u32,
    /// How often a sub-request was resent after a new view, a reconnection, a refusal or a corrupt
    /// block.
    pub resends: u32,
}

/// A snapshot of a head's state, for monitoring.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeadStatus {
    /// The stage of the head's life cycle.
    pub phase: HeadPhase,
    /// The granted epoch; zero before the grant.
    pub head_epoch: HeadEpoch,
    /// The number of PGs to which the volume's extents map.
    pub pgs: u32,
    /// The number of PGs whose takeover is complete.
    pub pgs_active: u32,
    /// The number of PGs with fewer than `min_in_sync` in-sync members. Writes to them wait.
    pub pgs_below_min: u32,
    /// The number of client requests that were admitted and have not completed, or wait for a restore.
    pub ops_in_flight: u32,
    /// The number of further client requests that the volume's limits hold back.
    pub ops_throttled: u32,
    /// The arrival time of the oldest of those; 0 if there is none.
    pub oldest_throttled_us: u64,
    /// The number of sub-requests that have not completed, including those of a roll-forward.
    pub sub_requests_in_flight: u32,
    /// The arrival time of the oldest request in flight; 0 if there is none.
    pub oldest_arrived_us: u64,
    /// The time at which the session lease expires; 0 if there is no lease.
    pub lease_valid_until_us: u64,
    /// The number of lanes among which the volume is divided; 0 if its head is whole.
    pub lanes: u8,
}

/// The stages of a head's life cycle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum HeadPhase {
    /// The head has not been granted yet. Requests wait.
    #[default]
    Waiting,
    /// At least one PG is collecting or rolling forward (rules 12–15). The others already serve
    /// I/O.
    TakingOver,
    /// The takeover is complete in every PG.
    Active,
    /// The head rejects new requests and waits for those in flight.
    Closing,
    /// The head has shut down in an orderly way. This phase is final.
    Released,
    /// The head was deposed or its volume was deleted. This phase is final.
    Fenced,
}
