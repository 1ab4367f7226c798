//! The events of the simulation, and the messages between peers and the cluster state.
//! `Simulation::step` routes each event to its handler.

use std::mem::{Discriminant, discriminant};

use shoal_engine::cache::{Hit, SlotWrite};
use shoal_engine::head::{HeadEvent, ReportReason};
use shoal_engine::insync::Probe;
use shoal_engine::member::{JoinFailure, MemberEvent, ResyncNeeded};
use shoal_types::{
    DiskId, HeadEpoch, LayerId, PeerId, PgEpoch, PgId, PgView, Reply, Request, VolumeId,
};

use super::{Cut, Via};

/// The sender of a request to a member: a head or a lane, or another member that resyncs or repairs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Requester {
    Head(u64),
    Member(DiskId),
}

impl Requester {
    fn number(self) -> u64 {
        match self {
            Self::Head(head) => head << 8,
            Self::Member(disk) => disk.0,
        }
    }
}

/// An entry of the event queue. `boot_id` names the run of a peer or member that the event is meant
/// for, and the event is dropped after a restart. `link` names one instance of a connection.
#[derive(Clone, Debug)]
pub enum Event {
    ToMember {
        disk: DiskId,
        requester: Requester,
        link: u64,
        request_id: u64,
        request: Request,
    },
    ToRequester {
        requester: Requester,
        disk: DiskId,
        link: u64,
        request_id: u64,
        reply: Reply,
    },
    /// Checks a connection, and breaks or re-establishes it according to the state of the network.
    Connection {
        requester: Requester,
        disk: DiskId,
    },
    /// A disk completes some of its pending I/O.
    Commit {
        disk: DiskId,
        boot_id: u64,
    },
    HeadTick {
        head: u64,
    },
    HeadInput {
        head: u64,
        event: HeadEvent,
    },
    MemberInput {
        disk: DiskId,
        boot_id: u64,
        event: MemberEvent,
    },
    ToCluster {
        peer: u64,
        message: ToCluster,
    },
    ToPeer {
        peer: u64,
        boot_id: u64,
        message: ToPeer,
    },
    /// A client issues its next request.
    Client {
        volume: VolumeId,
        client: u64,
    },
    /// A peer renews its lease with the oracle.
    Renew {
        peer: u64,
    },
    /// A periodic reconciliation pass, which starts joins, places heads and resends views.
    Reconcile,
    Fault,
    Restart {
        peer: u64,
    },
    /// The peer's process exits and restarts, as after a disk error.
    Bounce {
        peer: u64,
        boot_id: u64,
    },
    /// A client stops waiting for this request.
    ClientTimeout {
        op_id: u64,
    },
    /// The peer checks whether its disk is still stalled.
    StallCheck {
        disk: DiskId,
        boot_id: u64,
    },
    /// Two swapped disks return to their places.
    SwapBack {
        a: DiskId,
        b: DiskId,
    },
    /// Partitions a peer whose messages from the oracle are already delayed.
    CutOff {
        peer: u64,
        for_us: u64,
    },
    /// Creates a volume to replace a deleted one.
    Create,
    /// Unblocks one direction of a link.
    Heal {
        from: u64,
        to: u64,
    },
    /// An event for a peer's data process, in runs with metadata services.
    Service {
        peer: u64,
        boot_id: u64,
        event: ServiceEvent,
    },
    /// The timer of the running clone of a peer.
    CloneTick,
    /// The scheduler of a member may have requests whose turn has come.
    ServeScheduled {
        disk: DiskId,
        boot_id: u64,
    },
    /// The timer of a member that is comparing its replicas.
    RetryComparisons {
        disk: DiskId,
        boot_id: u64,
    },
    /// The operator wipes a disk that was restored with its peer.
    DiscardDisk {
        disk: DiskId,
    },
    /// An event for the monitor of a peer's paths.
    Path {
        peer: u64,
        boot_id: u64,
        event: PathEvent,
    },
    PathFault,
    /// Ends a fault of paths, and with it any refusal of the relays.
    RepairPaths {
        cuts: Vec<Cut>,
    },
    /// The cache device with this serial number completes a command.
    Cache {
        peer: u64,
        serial: u64,
        task: CacheTask,
    },
    /// A random head may be divided or joined.
    ChangeLanes,
    /// This head is divided or joined.
    ToggleLanes {
        head: u64,
    },
    /// The next order for this lane arrives.
    LaneOrder {
        lane: u64,
    },
    /// The next report of this lane arrives at its head.
    LaneReport {
        lane: u64,
    },
}

/// A command of a cache device.
#[derive(Clone, Debug)]
pub enum CacheTask {
    Read { head: u64, lookup_id: u64, hit: Hit },
    Write(SlotWrite),
}

/// An event for the monitor of one peer's paths.
#[derive(Clone, Debug)]
pub enum PathEvent {
    Tick,
    /// A connection to that peer has had no acknowledgement for several round trips.
    Silence {
        to: u64,
    },
    /// The metadata service has all paths probed.
    ProbeAll,
    /// The packets of the probe with this serial number arrive, or are retransmitted.
    Probe {
        to: u64,
        via: Via,
        serial: u64,
    },
    /// The dials that move the peer's connections finish.
    Review,
}

impl Event {
    pub fn trace_key(&self) -> TraceKey {
        let (a, b, c) = match self {
            Self::ToMember { disk, requester, request_id, .. }
            | Self::ToRequester { disk, requester, request_id, .. } => {
                (disk.0, requester.number(), *request_id)
            }
            Self::Connection { requester, disk } => (disk.0, requester.number(), 0),
            Self::Commit { disk, boot_id }
            | Self::RetryComparisons { disk, boot_id }
            | Self::ServeScheduled { disk, boot_id }
            | Self::StallCheck { disk, boot_id }
            | Self::MemberInput { disk, boot_id, .. } => (disk.0, *boot_id, 0),
            Self::HeadTick { head } | Self::ToggleLanes { head } | Self::HeadInput { head, .. } => {
                (*head, 0, 0)
            }
            Self::LaneOrder { lane } | Self::LaneReport { lane } => (*lane, 0, 0),
            Self::ToCluster { peer, .. } => (*peer, 0, 0),
            Self::ToPeer { peer, boot_id, .. }
            | Self::Bounce { peer, boot_id }
            | Self::Path { peer, boot_id, .. } => (*peer, *boot_id, 0),
            Self::Cache { peer, serial, .. } => (*peer, *serial, 0),
            Self::RepairPaths { cuts } => (cuts.len() as u64, 0, 0),
            Self::Client { volume, client } => (volume.0, *client, 0),
            Self::Renew { peer } | Self::Restart { peer } => (*peer, 0, 0),
            Self::DiscardDisk { disk } => (disk.0, 0, 0),
            Self::ClientTimeout { op_id } => (*op_id, 0, 0),
            Self::SwapBack { a, b } => (a.0, b.0, 0),
            Self::Heal { from: a, to: b } | Self::CutOff { peer: a, for_us: b } => (*a, *b, 0),
            Self::Service { peer, boot_id, event } => (*peer, *boot_id, event.number()),
            Self::Reconcile
            | Self::ChangeLanes
            | Self::CloneTick
            | Self::Fault
            | Self::PathFault
            | Self::Create => (0, 0, 0),
        };
        (discriminant(self), a, b, c)
    }
}

/// A request from a peer to the oracle or to its own metadata service.
#[derive(Clone, Debug)]
pub enum ToCluster {
    Renew {
        sent_ms: u64,
        boot_id: u64,
    },
    Report {
        disk: DiskId,
        reason: ReportReason,
        head: u64,
    },
    Refresh {
        head: u64,
        pg: PgId,
        refresh_id: u64,
    },
    JoinDone {
        disk: DiskId,
        boot_id: u64,
        pg: PgId,
        join_at: PgEpoch,
        source: DiskId,
    },
    JoinFailed {
        disk: DiskId,
        boot_id: u64,
        pg: PgId,
        join_at: PgEpoch,
        reason: JoinFailure,
    },
    ResyncNeeded {
        disk: DiskId,
        replica: ResyncNeeded,
    },
    /// The replica has lost an index page.
    Damaged {
        disk: DiskId,
        pg: PgId,
    },
    /// The disk has durably deleted the layer.
    LayerPurged {
        disk: DiskId,
        layer: LayerId,
    },
    Released {
        volume: VolumeId,
        head_epoch: HeadEpoch,
    },
    /// The owner reports that a disk failed or stalled. It is evicted and may not rejoin for
    /// `for_us`.
    DiskOut {
        disk: DiskId,
        for_us: u64,
    },
}

/// A message from the oracle to a peer.
#[derive(Clone, Debug)]
pub enum ToPeer {
    /// A lease grant with the current head epochs. The peer must revoke older heads before using
    /// it.
    Leased {
        sent_ms: u64,
        heads: Vec<(VolumeId, HeadEpoch)>,
    },
    View(PgView),
    /// The reply to [`ToCluster::Refresh`].
    RefreshedView {
        head: u64,
        view: PgView,
        refresh_id: u64,
    },
    Granted {
        volume: VolumeId,
        head_epoch: HeadEpoch,
        views: Vec<PgView>,
        used: u64,
    },
    /// The volume was resized and now has `used` blocks in use.
    Resized {
        volume: VolumeId,
        used: u64,
    },
    /// Lists the volumes that are being deleted, and those that every disk has purged.
    Deleted {
        volumes: Vec<VolumeId>,
        forgotten: Vec<VolumeId>,
    },
    Revoked {
        head: u64,
    },
}

/// The part of an event that enters the trace hash.
pub type TraceKey = (Discriminant<Event>, u64, u64, u64);

/// An event for the data process of one peer.
#[derive(Clone, Debug)]
pub enum ServiceEvent {
    Tick,
    Message {
        from: PeerId,
        bytes: Vec<u8>,
    },
    /// A busy metadata thread takes the messages that have arrived.
    Inbox,
    /// The connection to that peer broke.
    Disconnected {
        from: PeerId,
    },
    /// Notifications from the metadata service are waiting to be handled.
    Notifications,
    /// The leader's probe of a disk finished.
    Probed {
        disk: DiskId,
        probe: Probe,
    },
    /// The leader's probe reached a store that is still verifying its replicas.
    ProbedUnverified {
        disk: DiskId,
    },
    /// The attempt to connect to a peer whose connection had closed has ended.
    PeerProbed {
        other: PeerId,
        probe: Probe,
    },
    /// A claim reaches the tie-breaker.
    Claim {
        generation: u64,
    },
    /// The tie-breaker's answer reaches the voter.
    Claimed {
        generation: u64,
        winner: u64,
    },
    /// Retries opening a disk that could not be announced.
    Open {
        disk: DiskId,
    },
    /// The backoff of a stalled disk has ended.
    BackoffEnded {
        disk: DiskId,
    },
    /// Retries the heads that were not granted.
    Retry,
    /// At the leader: destroys the log of `voter` and crashes the leader.
    LoseLog {
        voter: u64,
    },
    /// Advances a graceful shutdown.
    Shutdown,
    /// Recovers the cluster from this peer's state.
    Recover,
    Shared(SharedTask),
    /// Repeats the read barrier for a store that waits for a current state.
    ConfirmState {
        disk: DiskId,
        boot_id: u64,
    },
    /// The oldest cluster state that the store is writing may have become durable.
    StateSaved {
        disk: DiskId,
        boot_id: u64,
    },
}

impl ServiceEvent {
    /// Returns the value that represents this event in the trace hash.
    pub fn number(&self) -> u64 {
        match self {
            Self::Tick => 1,
            Self::Message { from, bytes } => 2 + (from.0 << 8) + ((bytes.len() as u64) << 16),
            Self::Disconnected { from } => 3 + (from.0 << 8),
            Self::Notifications => 4,
            Self::Probed { disk, probe } => 5 + ((*probe as u64) << 4) + (disk.0 << 8),
            Self::ProbedUnverified { disk } => 5 + (15 << 4) + (disk.0 << 8),
            Self::PeerProbed { other, probe } => 6 + ((*probe as u64) << 4) + (other.0 << 8),
            Self::Open { disk } => 7 + (disk.0 << 8),
            Self::BackoffEnded { disk } => 8 + (disk.0 << 8),
            Self::Retry => 9,
            Self::LoseLog { voter } => 10 + (voter << 8),
            Self::Shutdown => 11,
            Self::Recover => 12,
            Self::Shared(_) => 13,
            Self::ConfirmState { disk, .. } => 14 + (disk.0 << 8),
            Self::StateSaved { disk, .. } => 15 + (disk.0 << 8),
            Self::Claim { generation } => 16 + (generation << 8),
            Self::Claimed { generation, winner } => 17 + (winner << 8) + (generation << 16),
            Self::Inbox => 18,
        }
    }
}

/// An event for the shared volumes of one peer.
#[derive(Clone, Debug)]
pub enum SharedTask {
    Tick {
        endpoint: u64,
    },
    Dial {
        endpoint: u64,
        to: u64,
        attempt: u64,
    },
    /// The next message in one direction of a link arrives.
    Deliver {
        link: u64,
        to_head: bool,
    },
    /// The endpoint's head stops as if it had been deposed.
    FailHead {
        endpoint: u64,
    },
}
