//! The root of the cluster state. It owns the tables, lends them to readers and to the handlers of
//! commands (`apply`), and checks their invariants.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use shoal_types::{MapEpoch, PeerId, PolicyId, SnapshotId, VolumeId};

use crate::hex::{ClusterId, PublicKey};
use crate::{
    Access, Alerts, Branch, ClockRecord, ClusterKeys, Counters, Disks, Documents, Event,
    ExportRecords, Exports, Faults, Integrity, Invariants, Iscsi, Journal, Kind, Leases, Losses,
    Maintenance, NewPeer, OutcomeCache, Peer, Peers, PgTable, Placement, Policy, RecoveryHistory,
    RecoveryInventory, Rejection, RequestHistory, RestoreProgress, Services, Sites, SnapshotGroup,
    StoredUnit, TaskControls, Touched, Volumes, Voters, check_name,
};

/// The initial values of a new cluster, chosen by the founding peer.
#[derive(Clone, Debug)]
pub struct Genesis {
    /// A random ID.
    pub cluster_id: ClusterId,
    /// The name of the cluster.
    pub name: String,
    /// The public key of the cluster authority. Join tokens carry its fingerprint.
    pub authority_key: PublicKey,
    /// The initial cluster time, in ms since the Unix epoch.
    pub time_ms: u64,
    /// The founding peer, which becomes peer 1 and the first voter.
    pub peer: NewPeer,
}

/// The replicated state of a cluster. Applying the same log yields byte-identical states on all
/// peers.
#[derive(Clone, Debug)]
pub struct ClusterState {
    pub(crate) cluster_id: ClusterId,
    pub(crate) name: String,
    pub(crate) authority_key: PublicKey,
    pub(crate) journal: Journal,
    pub(crate) peers: Peers,
    pub(crate) disks: Disks,
    pub(crate) placement: Placement,
    pub(crate) volumes: Volumes,
    pub(crate) snapshot_groups: BTreeMap<SnapshotId, SnapshotGroup>,
    pub(crate) exports: Exports,
    pub(crate) iscsi: Iscsi,
    pub(crate) units: BTreeMap<VolumeId, StoredUnit>,
    pub(crate) services: Services,
    pub(crate) access: Access,
    pub(crate) sites: Sites,
    pub(crate) alerts: Alerts,
    pub(crate) keys: ClusterKeys,
    pub(crate) requests: RequestHistory,
    pub(crate) faults: Faults,
    pub(crate) outcomes: OutcomeCache,
    pub(crate) maintenance: Maintenance,
    pub(crate) restored: RestoreProgress,
    pub(crate) leases: Leases,
    pub(crate) losses: Losses,
    pub(crate) history: RecoveryHistory,
    pub(crate) integrity: Integrity,
    pub(crate) tasks: TaskControls,
    pub(crate) documents: Documents,
    pub(crate) recent: crate::RecentChanges,
    pub(crate) timeline: crate::Timeline,
}

impl ClusterState {
    /// The log index of a new cluster's initial snapshot.
    pub const GENESIS_INDEX: u64 = 1;

    /// Creates the state of a new cluster.
    ///
    /// # Errors
    /// [`Rejection::Invalid`] if the cluster name or the founding peer is invalid.
    pub fn genesis(genesis: Genesis) -> Result<Self, Rejection> {
        let Genesis { cluster_id, name, authority_key, time_ms, peer } = genesis;
        check_name(Kind::Cluster, &name)?;
        peer.check()?;
        let mut state = Self::empty(cluster_id, name, authority_key);
        state.journal = Journal::genesis(Self::GENESIS_INDEX, time_ms);
        state.journal.counters.peer = 1;
        state.peers = Peers::founded_by(peer.into_peer(PeerId(1), time_ms));
        state.maintenance.voted.insert(PeerId(1));
        crate::ChangeRecorder(&mut state).begin(Vec::new());
        Ok(state)
    }

    /// Returns a state without any record, which is not yet valid.
    pub(crate) fn empty(cluster_id: ClusterId, name: String, authority_key: PublicKey) -> Self {
        Self {
            cluster_id,
            name,
            authority_key,
            journal: Default::default(),
            peers: Default::default(),
            disks: Default::default(),
            placement: Default::default(),
            volumes: Default::default(),
            snapshot_groups: Default::default(),
            exports: Default::default(),
            iscsi: Default::default(),
            units: Default::default(),
            services: Default::default(),
            access: Default::default(),
            sites: Default::default(),
            alerts: Default::default(),
            keys: Default::default(),
            requests: Default::default(),
            faults: Default::default(),
            outcomes: Default::default(),
            maintenance: Default::default(),
            restored: Default::default(),
            leases: Default::default(),
            losses: Default::default(),
            history: Default::default(),
            integrity: Default::default(),
            tasks: Default::default(),
            documents: Default::default(),
            recent: Default::default(),
            timeline: Default::default(),
        }
    }

    /// Returns the number of steps of the cluster time, and whether expiry is suspended.
    pub fn clock(&self) -> ClockRecord {
        self.journal.clock()
    }

    /// Returns the scrub results and lost blocks.
    pub fn integrity(&self) -> &Integrity {
        &self.integrity
    }

    /// Returns the configuration of iSCSI.
    pub fn iscsi(&self) -> &Iscsi {
        &self.iscsi
    }

    /// Returns the SCSI reservations (the unit record) of a volume that is an iSCSI target.
    pub fn unit(&self, volume: VolumeId) -> Option<&StoredUnit> {
        self.units.get(&volume)
    }

    /// Returns the document with this key.
    pub fn document(&self, key: &str) -> Option<&crate::Document> {
        self.documents.get(key)
    }

    /// Returns the cluster keys.
    pub fn keys(&self) -> &ClusterKeys {
        &self.keys
    }

    /// Returns the abandoned PGs and the data that was lost with them.
    pub fn losses(&self) -> &Losses {
        &self.losses
    }

    /// Returns the groups of snapshots that are being taken.
    pub fn snapshot_groups(&self) -> &BTreeMap<SnapshotId, SnapshotGroup> {
        &self.snapshot_groups
    }

    /// Returns the operator's orders for the rebuild and for scrubs.
    pub fn task_controls(&self) -> &TaskControls {
        &self.tasks
    }

    /// Returns an upper bound, in ms, on the length of any unexpired lease; 0 if none was ever
    /// granted.
    pub fn longest_lease_ms(&self) -> u64 {
        self.leases.longest_ms
    }

    /// Returns the progress of a restore from disks.
    pub fn restored(&self) -> &RestoreProgress {
        &self.restored
    }

    /// Returns the permanent ID of the cluster.
    pub fn cluster_id(&self) -> ClusterId {
        self.cluster_id
    }

    /// Returns the name given at creation.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the public key of the cluster authority. A rotation replaces it, and a recovery may.
    pub fn authority_key(&self) -> PublicKey {
        self.authority_key
    }

    /// Returns the incarnation, which starts at 1 and grows with each recovery.
    pub fn incarnation(&self) -> u32 {
        self.journal.incarnation()
    }

    /// Returns the ID of the cluster recovery from which this state descends.
    pub fn branch(&self) -> Branch {
        self.history.branch
    }

    /// Returns the replica reports that are collected after a cluster recovery.
    pub fn inventory(&self) -> &RecoveryInventory {
        &self.history.inventory
    }

    /// Returns the most recently removed peers, which are notified of their removal if they
    /// reconnect.
    pub fn removed(&self) -> &BTreeMap<PeerId, PublicKey> {
        &self.history.removed
    }

    /// Returns the cluster level, which determines the commands that may be committed.
    pub fn level(&self) -> u32 {
        self.journal.level()
    }

    /// Returns the log index of the last applied entry.
    pub fn index(&self) -> u64 {
        self.journal.index()
    }

    /// Returns the cluster time of the last applied proposal, in ms since the Unix epoch. Compare
    /// deadlines that protect data with [`Self::expiry_time_ms`] instead.
    pub fn time_ms(&self) -> u64 {
        self.journal.time_ms()
    }

    /// Returns the epoch of the topology map.
    pub fn map_epoch(&self) -> MapEpoch {
        self.journal.map_epoch()
    }

    /// Returns the last map epoch that changed the inputs of placement: peers, disks or policies.
    pub fn topology_epoch(&self) -> MapEpoch {
        self.journal.topology_epoch()
    }

    /// Returns the last allocated ID of each kind.
    pub fn counters(&self) -> Counters {
        self.journal.counters
    }

    /// Returns the Raft membership.
    pub fn voters(&self) -> &Voters {
        self.peers.voters()
    }

    /// Returns the tie-breaker, if one is set.
    pub fn tie_break(&self) -> Option<&crate::TieBreak> {
        self.peers.tie_break()
    }

    /// Returns all peers.
    pub fn peers(&self) -> &BTreeMap<PeerId, Peer> {
        &self.peers
    }

    /// Returns all disks.
    pub fn disks(&self) -> &Disks {
        &self.disks
    }

    /// Returns all policies.
    pub fn policies(&self) -> &BTreeMap<PolicyId, Policy> {
        self.placement.policies()
    }

    /// Returns the PG tables of all policies.
    pub fn tables(&self) -> &BTreeMap<PolicyId, PgTable> {
        self.placement.tables()
    }

    /// Returns all volumes, including tombstones.
    pub fn volumes(&self) -> &Volumes {
        &self.volumes
    }

    /// Returns the records of mirrors, backups and restores.
    pub fn sites(&self) -> &Sites {
        &self.sites
    }

    /// Returns all exports by ID.
    pub fn exports(&self) -> &ExportRecords {
        &self.exports
    }

    /// Returns the credentials of the cluster.
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Returns the policies with their PGs, and the settings that steer placement.
    pub fn placement(&self) -> &Placement {
        &self.placement
    }

    /// Returns the records of absences and of voter eligibility.
    pub fn maintenance(&self) -> &Maintenance {
        &self.maintenance
    }

    /// Returns the faults on which backoffs and other decisions are based.
    pub fn faults(&self) -> &Faults {
        &self.faults
    }

    /// Returns the retained events, oldest first.
    pub fn events(&self) -> &VecDeque<Event> {
        self.journal.events()
    }

    /// Returns the history of API requests.
    pub fn requests(&self) -> &RequestHistory {
        &self.requests
    }

    /// Returns the parts of the map that changed after `epoch`, or `None` if the change log does
    /// not reach back that far.
    pub fn changed_after(&self, epoch: MapEpoch) -> Option<BTreeSet<Touched>> {
        self.journal.changed_after(epoch)
    }

    /// Checks the invariants of all tables, which no command can break. It reads every record, so
    /// only tests and the simulator call it.
    ///
    /// # Errors
    /// The first invariant that does not hold.
    pub fn check(&self) -> Invariants {
        self.journal.check()?;
        self.peers.check()?;
        self.disks.check(&self.peers)?;
        self.placement.check(&self.disks)?;
        self.volumes.check(&self.peers, &self.placement, &self.snapshot_groups)?;
        crate::apply::Restrictions::check(self)?;
        self.access.check()?;
        self.exports.check(&self.journal)?;
        self.iscsi.check(&self.volumes)?;
        self.services.check(&self.volumes, &self.iscsi)?;
        self.sites.check(&self.volumes)
    }
}
