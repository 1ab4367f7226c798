//! The metadata state of one simulated peer. [`SimPeer`] holds what survives a crash, and
//! [`Process`] holds the volatile state of its data process. The `data_process` modules operate on
//! both.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use shoal_meta::hex::{Hex, ProcessNonce, ProposalId};
use shoal_meta::local::{DeletedVolumes, ProcessGate, Purpose, ResyncBackoff, VolumeInput};
use shoal_meta::log_store::{DirLog, MemDir};
use shoal_meta::service::{MetaService, Unavailable};
use shoal_meta::state::{ClusterState, InSyncItem, JoinItem, Outcome, Voters};
use shoal_types::rng::SeededRng;
use shoal_types::{DiskId, LayerId, MapEpoch, PgEpoch, PgId, VolumeId};

use super::data_process::handshake::Handshake;
use super::data_process::heads::LocalHeads;
use super::data_process::shutdown::Closing;
use super::time::WallClock;

pub type Service = MetaService<DirLog<MemDir>>;

pub struct SimPeer {
    /// The directory of the Raft log.
    pub dir: MemDir,
    /// The encoded cluster state that a non-voter caches beside the log. It is replaced atomically.
    pub cached_state: Option<Vec<u8>>,
    pub cached_at_ms: u64,
    /// The cluster incarnation recorded in this peer's `cluster.json`.
    pub config_incarnation: u32,
    pub wall_clock: WallClock,
    pub process: Process,
}

/// The state that a crash destroys.
pub struct Process {
    pub service: Option<Service>,
    pub nonce: ProcessNonce,
    pub handshake: Handshake,
    pub gate: ProcessGate,
    /// The local time at which the leader next contacts absent peers.
    pub call_at_ms: u64,
    /// The voters in the state that was cached last.
    pub cached_voters: Voters,
    pub lease_until_ms: u64,
    /// The time of the next tick. Tick events that arrive earlier are stale.
    pub tick_at_us: u64,
    /// The map epoch whose views the heads and members have received.
    pub published_epoch: Option<MapEpoch>,
    /// A read barrier has confirmed that the state includes all commits from before the start.
    pub is_current: bool,
    /// That barrier is in flight.
    pub is_barrier_pending: bool,
    pub proposals: BTreeMap<ProposalId, Continuation>,
    pub barriers: BTreeMap<u64, BarrierPurpose>,
    pub next_barrier: u64,
    pub notifications: VecDeque<Notification>,
    pub notifications_due: bool,
    /// Until this time, notifications are not handled.
    pub stalled_until_us: u64,
    pub heads: LocalHeads,
    /// Disks for which a change between down and in is being proposed.
    pub disk_states_in_flight: BTreeSet<DiskId>,
    /// Layers that members were instructed to delete.
    pub deleting: BTreeSet<(DiskId, LayerId)>,
    /// Disks that stay down until their backoff after a stall ends.
    pub in_backoff: BTreeSet<DiskId>,
    pub resync_backoff: ResyncBackoff,
    pub forgotten: DeletedVolumes,
    /// When the stores next list their contents.
    pub next_listing_us: u64,
    pub started_us: u64,
    /// Set during a graceful shutdown.
    pub closing: Option<Closing>,
    /// A `ReturnPeer` command for this peer is in flight.
    pub is_returning: bool,
}

/// Identifies what to do when the reply to a proposal arrives.
#[derive(Clone, Debug)]
pub enum Continuation {
    Nothing,
    Admitted,
    Volume(VolumeId, Purpose),
    Joined(InSyncItem),
    Emptied(JoinItem),
    ReplicasReported { disk: DiskId, boot_id: u64 },
    PositionQueried { disk: DiskId, boot_id: u64 },
    Announced { disk: DiskId, boot_id: u64 },
    Unfit { disk: DiskId, boot_id: u64 },
    Purged { disk: DiskId, layer: LayerId },
    Restarted { disk: DiskId, pg: PgId, join_at: PgEpoch },
    DiskStateSet { disk: DiskId },
    Cancelled { disk: DiskId, pg: PgId, join_at: PgEpoch },
    Left,
    Returned,
    DiskRemoved { disk: DiskId },
}

/// The reason for a read barrier, which waits until the local state is current.
#[derive(Clone, Debug)]
pub enum BarrierPurpose {
    Startup,
    /// The operator wants to recover the cluster from this peer.
    Recover,
    View {
        head: u64,
        pg: PgId,
        refresh_id: u64,
    },
}

/// An output of the metadata service for the supervisor. They are handled in order.
#[derive(Debug)]
pub enum Notification {
    StateChanged,
    Lease { until_ms: u64 },
    ProposalDone { continuation: Continuation, result: Result<Outcome, Unavailable> },
    BarrierDone { purpose: BarrierPurpose, is_newest: bool },
    Volume(VolumeId, VolumeInput),
}

impl SimPeer {
    pub fn new(rng: &mut SeededRng) -> Self {
        Self {
            dir: MemDir::new(),
            cached_state: None,
            cached_at_ms: 0,
            config_incarnation: 1,
            wall_clock: WallClock::default(),
            process: Process::new(rng),
        }
    }

    /// Returns the cluster state that this peer has applied.
    pub fn state(&self) -> Option<&ClusterState> {
        self.process.service.as_ref()?.state()
    }

    pub fn is_leader(&self) -> bool {
        self.process.service.as_ref().is_some_and(MetaService::is_leader)
    }
}

impl Process {
    pub fn new(rng: &mut SeededRng) -> Self {
        let nonce = Hex::from_u128(u128::from(rng.next_u64()) << 64 | u128::from(rng.next_u64()));
        Self {
            service: None,
            nonce,
            handshake: Handshake::from_config(1),
            gate: ProcessGate::default(),
            call_at_ms: 0,
            cached_voters: Voters::default(),
            lease_until_ms: 0,
            tick_at_us: u64::MAX,
            published_epoch: None,
            is_current: false,
            is_barrier_pending: false,
            proposals: BTreeMap::new(),
            barriers: BTreeMap::new(),
            next_barrier: 1,
            notifications: VecDeque::new(),
            notifications_due: false,
            stalled_until_us: 0,
            heads: LocalHeads::new(nonce),
            disk_states_in_flight: BTreeSet::new(),
            deleting: BTreeSet::new(),
            in_backoff: BTreeSet::new(),
            resync_backoff: ResyncBackoff::default(),
            forgotten: DeletedVolumes::default(),
            next_listing_us: 0,
            started_us: 0,
            closing: None,
            is_returning: false,
        }
    }
}
