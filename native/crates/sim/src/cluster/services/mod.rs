//! Runs in which the cluster state is kept as in production: each peer has a `MetaService`, the
//! voters run Raft over a simulated directory, and messages use the simulated network.
//!
//! Peers interpret the state and sequence their heads with the production code in
//! `shoal_meta::local`. The code around it is a model: `data_process` mirrors the supervisor,
//! `control_plane` mirrors the TypeScript reconciler, and `operator` issues a user's commands.

mod bootstrap;
mod clones;
mod committed_state;
mod control_plane;
mod data_process;
mod event;
mod faults;
mod keys;
mod liveness;
mod operator;
mod options;
mod recovery;
mod shared;
mod sim_peer;
mod snapshots;
mod splits;
mod thick;
mod time;

use std::collections::{BTreeMap, BTreeSet};

use shoal_meta::hex::{ClusterId, Hex, ProposalId, StoreUuid};
use shoal_types::rng::SeededRng;
use shoal_types::{DiskId, HeadEpoch, MapEpoch, PeerId, VolumeId};

use crate::plan::Plan;
use control_plane::absences::Absences;
use control_plane::decommission::Decommissions;
use control_plane::placement::Placement;
use data_process::handshake::Connections;
use operator::admission::Admissions;
use operator::forced_takeover::ForcedTakeover;
use recovery::Recovery;
use recovery::guarantees::Guarantees;

pub use clones::Clones;
pub use event::ServiceEvent;
pub use sim_peer::SimPeer;

/// The component that decides the cluster state, which `SimCluster::committed` reflects.
pub enum MetaBackend {
    /// A single linearizable object that never fails.
    Oracle,
    Services(Box<Services>),
}

/// The metadata services of all peers, and the state of the models and checkers around them.
pub struct Services {
    sim_peers: Vec<SimPeer>,
    next_proposal: u128,
    /// The log index of the newest state that any peer has applied.
    index: u64,
    map_epoch: Option<MapEpoch>,
    /// The newest head of each volume that became active, and its attachment generation.
    served: BTreeMap<VolumeId, (HeadEpoch, u64)>,
    /// The newest committed head epoch and attachment generation of each volume.
    attached: BTreeMap<VolumeId, (HeadEpoch, u64)>,
    /// Volumes that the operator intends to delete.
    to_delete: BTreeSet<VolumeId>,
    /// Number of volume names generated so far.
    names: u64,
    /// Until this time, all messages between metadata services are dropped.
    meta_outage_until_us: u64,
    /// Number of Raft logs that faults have destroyed.
    lost_logs: u64,
    /// Until this time, the leader's control plane does nothing.
    control_outage_until_us: u64,
    /// The current forced takeover from a partitioned peer.
    forced_takeover: Option<ForcedTakeover>,
    is_set_up: bool,
    /// The target placement, which is shared by successive leaders.
    placement: Placement,
    /// Peers that are marked down, each with its boot ID at the time of that commit.
    down: BTreeMap<PeerId, u64>,
    absences: Absences,
    connections: Connections,
    recovery: Recovery,
    guarantees: Guarantees,
    late_peers: Admissions,
    decommissions: Decommissions,
    snapshots: snapshots::Snapshots,
    shared: shared::Shared,
    time_origin: time::TimeOrigin,
    liveness: liveness::Liveness,
    keys: keys::Keys,
    thick: thick::ThickVolumes,
}

/// The ID of every simulated cluster.
const CLUSTER: ClusterId = Hex([7; 16]);
/// The wall-clock time at the start of a run, in milliseconds since the Unix epoch.
const WALL_START_MS: u64 = 1_700_000_000_000;

impl MetaBackend {
    pub fn services(&self) -> Option<&Services> {
        match self {
            Self::Oracle => None,
            Self::Services(services) => Some(services),
        }
    }

    pub fn services_mut(&mut self) -> Option<&mut Services> {
        match self {
            Self::Oracle => None,
            Self::Services(services) => Some(services),
        }
    }
}

impl Services {
    pub fn new(plan: &Plan, rng: &mut SeededRng) -> Self {
        Self {
            sim_peers: (0..plan.peers).map(|_| SimPeer::new(rng)).collect(),
            next_proposal: 1,
            index: 0,
            map_epoch: None,
            served: BTreeMap::new(),
            attached: BTreeMap::new(),
            to_delete: BTreeSet::new(),
            names: 0,
            meta_outage_until_us: 0,
            lost_logs: 0,
            control_outage_until_us: 0,
            forced_takeover: None,
            is_set_up: false,
            placement: Placement::default(),
            down: BTreeMap::new(),
            absences: Absences::default(),
            connections: Connections::new(),
            recovery: Recovery::new(),
            guarantees: Guarantees::default(),
            late_peers: Admissions::new(plan.founders()),
            decommissions: Decommissions::default(),
            snapshots: snapshots::Snapshots::default(),
            shared: shared::Shared::default(),
            time_origin: time::TimeOrigin::default(),
            liveness: Default::default(),
            keys: Default::default(),
            thick: Default::default(),
        }
    }

    fn fresh_id(&mut self) -> ProposalId {
        self.next_proposal += 1;
        Hex::from_u128(self.next_proposal)
    }
}

fn id_of(peer: u64) -> PeerId {
    PeerId(peer + 1)
}

fn number_of(peer: PeerId) -> u64 {
    peer.0 - 1
}

/// Returns the UUID of a disk's store, which a reformat preserves.
fn uuid_of(disk: DiskId) -> StoreUuid {
    Hex::from_u128(u128::from(disk.0))
}
