//! The root of the cluster state, its accessors and its snapshot encoding. The `apply` module
//! contains the mutations.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use shoal_engine::insync::PgRecord;
use shoal_types::{DiskId, MapEpoch, PeerId, PgId, PolicyId, SnapshotId, VolumeId, mutant};

use crate::codec::{
    Codec, DecodeError, Envelope, Reader, Writer, codec_struct, open, peek_version, seal,
};
use crate::hex::{ClusterId, PublicKey, TokenHash};
use crate::level;
use crate::state::{
    ApiAccess, AutoGrowPolicies, Branch, ChangeLog, ClockRecord, Conversion, Counters, Disk, Event,
    Export, Faults, FillFactors, Growth, Integrity, Kind, Leases, Losses, Maintenance, MemberState,
    NewPeer, OutcomeCache, Peer, PgTable, PlacementSettings, Policy, RecoveryHistory,
    RecoveryInventory, Rejection, RequestHistory, RestoreProgress, SnapshotGroup, Token, Touched,
    Volume, VolumeTable, Voters, check_name,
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
    pub(super) cluster_id: ClusterId,
    pub(super) name: String,
    pub(super) authority_key: PublicKey,
    pub(super) incarnation: u32,
    pub(super) level: u32,
    pub(super) index: u64,
    pub(super) time_ms: u64,
    pub(super) clock: ClockRecord,
    pub(super) map_epoch: MapEpoch,
    pub(super) topology_epoch: MapEpoch,
    pub(super) counters: Counters,
    pub(super) voters: Voters,
    pub(super) peers: BTreeMap<PeerId, Peer>,
    pub(super) disks: BTreeMap<DiskId, Disk>,
    pub(super) policies: BTreeMap<PolicyId, Policy>,
    pub(super) tables: BTreeMap<PolicyId, PgTable>,
    pub(super) volumes: VolumeTable,
    pub(super) snapshot_groups: BTreeMap<SnapshotId, SnapshotGroup>,
    pub(super) exports: BTreeMap<u64, Export>,
    /// Oldest first. Those whose hold has ended are removed when the next one is added.
    pub(super) held_names: Vec<super::HeldName>,
    pub(super) iscsi: super::Iscsi,
    /// The unit record of each iSCSI target.
    pub(super) units: BTreeMap<VolumeId, super::StoredUnit>,
    pub(super) services: Vec<super::FloatingService>,
    pub(super) tokens: BTreeMap<TokenHash, Token>,
    pub(super) api: ApiAccess,
    pub(super) sites: super::Sites,
    pub(super) automatic_policy: Option<PolicyId>,
    pub(super) alerts: super::Alerts,
    pub(super) keys: super::ClusterKeys,
    pub(super) drives: BTreeMap<DiskId, super::Drive>,
    pub(super) events: VecDeque<Event>,
    pub(super) requests: RequestHistory,
    pub(super) faults: Faults,
    pub(super) outcomes: OutcomeCache,
    pub(super) placement: PlacementSettings,
    pub(super) maintenance: Maintenance,
    pub(super) fill: FillFactors,
    pub(super) growth: Growth,
    pub(super) restored: RestoreProgress,
    pub(super) auto_grow: AutoGrowPolicies,
    /// The `min_in_sync` that each policy gets once it blocks no writes.
    pub(super) deferred_min_in_sync: BTreeMap<PolicyId, u8>,
    pub(super) leases: Leases,
    pub(super) losses: Losses,
    pub(super) history: RecoveryHistory,
    pub(super) integrity: Integrity,
    pub(super) tasks: super::TaskControls,
    pub(super) documents: super::Documents,
    pub(super) derived: Derived,
}

/// Bookkeeping that is not part of the snapshot.
#[derive(Clone, Debug, Default)]
pub(super) struct Derived {
    pub(super) changes: ChangeLog,
    /// The parts of the map that the current command has changed.
    pub(super) touched: BTreeSet<Touched>,
    /// Identifies this copy of the state and its clones, by address.
    pub(super) origin: Arc<()>,
    /// The number of most recent log entries that only created volumes or extended the history.
    pub(super) trailing_creations: u64,
}

impl ClusterState {
    /// The log index of a new cluster's initial snapshot.
    pub const GENESIS_INDEX: u64 = 1;

    /// Creates the state of a new cluster.
    ///
    /// # Errors
    /// [`Rejection::Invalid`] if the cluster name or the founding peer is invalid.
    pub fn genesis(genesis: Genesis) -> Result<Self, Rejection> {
        check_name(Kind::Cluster, &genesis.name)?;
        genesis.peer.check()?;
        let first = PeerId(1);
        let peer = genesis.peer.into_peer(first, genesis.time_ms);
        Ok(Self {
            cluster_id: genesis.cluster_id,
            name: genesis.name,
            authority_key: genesis.authority_key,
            incarnation: 1,
            level: level::supported(),
            index: Self::GENESIS_INDEX,
            time_ms: genesis.time_ms,
            clock: ClockRecord::default(),
            map_epoch: MapEpoch(1),
            topology_epoch: MapEpoch(1),
            counters: Counters { peer: 1, ..Counters::default() },
            voters: Voters { voters: [first].into(), learners: BTreeSet::new() },
            peers: [(first, peer)].into(),
            disks: BTreeMap::new(),
            policies: BTreeMap::new(),
            tables: BTreeMap::new(),
            volumes: VolumeTable::default(),
            snapshot_groups: BTreeMap::new(),
            exports: BTreeMap::new(),
            held_names: Vec::new(),
            iscsi: Default::default(),
            units: BTreeMap::new(),
            services: Vec::new(),
            tokens: BTreeMap::new(),
            api: ApiAccess::default(),
            sites: Default::default(),
            automatic_policy: None,
            alerts: Default::default(),
            keys: Default::default(),
            drives: BTreeMap::new(),
            events: VecDeque::new(),
            requests: RequestHistory::default(),
            faults: Faults::default(),
            outcomes: OutcomeCache::default(),
            placement: PlacementSettings::default(),
            maintenance: Maintenance { voted: [first].into(), ..Maintenance::default() },
            fill: FillFactors::default(),
            growth: Growth::default(),
            restored: RestoreProgress::default(),
            auto_grow: AutoGrowPolicies::default(),
            deferred_min_in_sync: BTreeMap::new(),
            leases: Leases::default(),
            losses: Losses::default(),
            history: RecoveryHistory::default(),
            integrity: Integrity::default(),
            tasks: Default::default(),
            documents: Default::default(),
            derived: Derived { changes: ChangeLog::starting_at(MapEpoch(1)), ..Derived::default() },
        })
    }

    /// Returns the permanent ID of the cluster.
    pub fn cluster_id(&self) -> ClusterId {
        self.cluster_id
    }

    /// Returns the name given at creation.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the public key of the cluster authority. A recovery replaces it.
    pub fn authority_key(&self) -> PublicKey {
        self.authority_key
    }

    /// Returns the incarnation, which starts at 1 and grows with each recovery.
    pub fn incarnation(&self) -> u32 {
        self.incarnation
    }

    /// Returns the recovery that this state descends from.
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
        self.level
    }

    /// Overrides the cluster level.
    #[cfg(test)]
    pub fn at_level(self, level: u32) -> Self {
        Self { level, ..self }
    }

    /// Returns the log index of the last applied entry.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the cluster time of the last applied proposal, in ms since the Unix epoch. Compare
    /// deadlines that protect data with [`Self::expiry_time_ms`] instead.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// Returns the epoch of the topology map.
    pub fn map_epoch(&self) -> MapEpoch {
        self.map_epoch
    }

    /// Returns the last map epoch that changed the inputs of placement: peers, disks or policies.
    pub fn topology_epoch(&self) -> MapEpoch {
        self.topology_epoch
    }

    /// Returns the last allocated ID of each kind.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// Returns the Raft membership.
    pub fn voters(&self) -> &Voters {
        &self.voters
    }

    /// Returns all peers.
    pub fn peers(&self) -> &BTreeMap<PeerId, Peer> {
        &self.peers
    }

    /// Returns all disks.
    pub fn disks(&self) -> &BTreeMap<DiskId, Disk> {
        &self.disks
    }

    /// Iterates over the disks of `peer`, in ID order.
    pub fn disks_of(&self, peer: PeerId) -> impl Iterator<Item = &Disk> {
        self.disks.values().filter(move |disk| disk.peer == peer)
    }

    /// Returns all policies.
    pub fn policies(&self) -> &BTreeMap<PolicyId, Policy> {
        &self.policies
    }

    /// Returns the PG table of `policy`, if the policy exists.
    pub fn table(&self, policy: PolicyId) -> Option<&PgTable> {
        self.tables.get(&policy)
    }

    /// Returns the PG tables of all policies.
    pub fn tables(&self) -> &BTreeMap<PolicyId, PgTable> {
        &self.tables
    }

    /// Returns the record of a PG, or `None` if the PG does not exist or has no members yet.
    pub fn pg(&self, pg: PgId) -> Option<&PgRecord> {
        self.tables.get(&pg.policy)?.get(pg.index)
    }

    /// Returns whether the owning peer reported the disk down and has not reported it up since.
    /// This includes a disk that was given up in the meantime.
    pub fn is_disk_down(&self, disk: DiskId) -> bool {
        let is_down = |disk: &Disk| disk.state == MemberState::Down;
        self.disks.get(&disk).is_some_and(is_down) || self.is_given_up_while_peer_up(disk)
    }

    /// Returns whether the state considers the disk available: neither it nor its peer is down, and
    /// it is neither given up nor missing after a restore. A peer that is draining or out counts as
    /// up, because those states carry no liveness information.
    pub fn is_disk_available(&self, id: DiskId) -> bool {
        let Some(disk) = self.disks.get(&id) else { return false };
        let is_peer_up = self.peers.get(&disk.peer).is_some_and(|p| p.state != MemberState::Down);
        let is_gone =
            self.maintenance.given_up.contains(&id) || self.restored.missing.contains(&id);
        is_peer_up && !is_gone && !self.is_disk_down(id)
    }

    /// Returns whether the disk was given up because the disk itself was down, and not its peer.
    pub fn is_given_up_while_peer_up(&self, disk: DiskId) -> bool {
        self.maintenance.given_up.contains(&disk) && self.maintenance.disks_down.contains_key(&disk)
    }

    /// Returns all volumes, including tombstones.
    pub fn volumes(&self) -> &BTreeMap<VolumeId, Volume> {
        &self.volumes
    }

    /// Iterates over the volumes that are not [idle](Volume::is_idle), in ID order.
    pub fn busy_volumes(&self) -> impl Iterator<Item = &Volume> {
        self.volumes.busy()
    }

    /// Finds an active volume. The name of a deleted volume can be reused immediately.
    pub fn volume_by_name(&self, name: &str) -> Option<&Volume> {
        self.volumes.named(name).find(|volume| volume.is_active() && volume.reader.is_none())
    }

    /// Finds what `peer` attaches under this name: an active volume, or its reader of a snapshot.
    pub fn volume_at(&self, name: &str, peer: PeerId) -> Option<&Volume> {
        let is_usable = |v: &&Volume| v.is_active() && v.reader.is_none_or(|reader| reader == peer);
        self.volumes.named(name).find(is_usable)
    }

    /// Returns the records of mirrors, backups and restores.
    pub fn sites(&self) -> &super::Sites {
        &self.sites
    }

    /// Returns all exports by ID.
    pub fn exports(&self) -> &BTreeMap<u64, Export> {
        &self.exports
    }

    /// Returns the join tokens, including used and expired ones that have not been pruned.
    pub fn tokens(&self) -> &BTreeMap<TokenHash, Token> {
        &self.tokens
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
        &self.events
    }

    /// Returns the history of API requests.
    pub fn requests(&self) -> &RequestHistory {
        &self.requests
    }

    /// Returns the parts of the map that changed after `epoch`, or `None` if the change log does
    /// not reach back that far.
    pub fn changed_after(&self, epoch: MapEpoch) -> Option<BTreeSet<Touched>> {
        self.derived.changes.after(epoch)
    }

    /// Encodes a snapshot in an `SHST` envelope, in the layout of the cluster level. It is identical
    /// on all peers at the same log index, whichever versions they run.
    pub fn encode(&self) -> Vec<u8> {
        let level = self.level;
        mutant!(SnapshotAboveLevel => let level = level::supported());
        let mut out = Writer::new(level);
        self.put(&mut out);
        debug_assert!(out.needed_level() <= level, "a command set a field above the cluster level");
        let version = u16::try_from(level).expect("a small level") + VERSION_BEFORE_LEVELS;
        seal(Envelope { version, ..SNAPSHOT }, &out)
    }

    /// Verifies the envelope of a snapshot, and returns a reader for its body.
    ///
    /// # Errors
    /// If the bytes are corrupt, and [`DecodeError::Newer`] if this version lacks their level.
    pub fn snapshot_body(bytes: &[u8]) -> Result<Reader<'_>, DecodeError> {
        let version = peek_version(bytes).unwrap_or(0).max(SNAPSHOT.version);
        let (body, _) = open(Envelope { version, ..SNAPSHOT }, bytes)?;
        Reader::at_level(body, u32::from(version - VERSION_BEFORE_LEVELS))
    }

    /// Decodes the output of [`Self::encode`].
    ///
    /// # Errors
    /// If the bytes are corrupt, contain dangling references, or have an unsupported version or
    /// cluster level.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let reader = Self::snapshot_body(bytes)?;
        let level = reader.level();
        let mut state: Self = reader.get_last()?;
        if state.level != level {
            return Err(DecodeError::Malformed { what: "cluster level" });
        }
        state.check_references()?;
        state.derived.changes = ChangeLog::starting_at(state.map_epoch);
        Ok(state)
    }

    fn is_valid_volume(&self, volume: &Volume) -> bool {
        // A parent is older than its clone, which rules out a cycle.
        let has_parent = volume.parent.is_none_or(|parent| {
            let source = self.volumes.get(&parent.volume).filter(|source| source.id < volume.id);
            source.is_some_and(|source| source.tree.snapshot(parent.snapshot).is_some())
        });
        let has_group =
            volume.tree.pending().is_none_or(|one| self.snapshot_groups.contains_key(&one.group));
        let has_layers = volume.reader.is_some() || volume.tree.is_valid();
        let mut policies =
            volume.conversion.map(Conversion::policy).into_iter().chain([volume.policy]);
        has_parent && has_group && has_layers && policies.all(|id| self.policies.contains_key(&id))
    }

    /// Checks the references that `apply` relies on. A valid checksum does not rule out a faulty
    /// writer.
    fn check_references(&self) -> Result<(), DecodeError> {
        let tables = self.policies.len() == self.tables.len()
            && self.policies.values().all(|policy| {
                self.tables.get(&policy.id).is_some_and(|t| t.len() == policy.pg_count as usize)
            });
        let volumes = self.volumes.values().all(|volume| self.is_valid_volume(volume))
            && self
                .snapshot_groups
                .values()
                .flat_map(|group| &group.members)
                .all(|member| self.volumes.contains_key(&member.volume));
        let disks = self.disks.values().all(|disk| self.peers.contains_key(&disk.peer));
        let mut with_settings = self.auto_grow.0.iter().chain(self.deferred_min_in_sync.keys());
        let settings = with_settings.all(|id| self.policies.contains_key(id));
        let heads = self.leases.confirmed.iter().all(|id| self.volumes.contains_key(id));
        let voters = self.voters.voters.iter().chain(&self.voters.learners);
        let known = voters.clone().all(|peer| self.peers.contains_key(peer));
        let has_data = |id| self.volumes.get(&id).is_some_and(|volume| !volume.is_tombstone());
        let is_mirror_valid = |mirror: &super::Mirror| !mirror.volumes.is_empty();
        if tables
            && self.sites.mirrors.iter().all(is_mirror_valid)
            && self.iscsi.targets.iter().all(|target| has_data(target.volume))
            && self.services.iter().all(|service| has_data(service.volume))
            && self.integrity.is_valid(has_data)
            && volumes
            && settings
            && heads
            && disks
            && known
            && !self.voters.voters.is_empty()
        {
            Ok(())
        } else {
            Err(DecodeError::Malformed { what: "references in a snapshot" })
        }
    }
}

/// The version of a snapshot is this number plus its cluster level. No release wrote a lower one.
const VERSION_BEFORE_LEVELS: u16 = 26;

/// The envelope at the first level. The size limit is far above the snapshot of any cluster within
/// [`super::limits`].
const SNAPSHOT: Envelope =
    Envelope { magic: *b"SHST", version: VERSION_BEFORE_LEVELS + 1, body_max: 1 << 30 };

/// Occupies no bytes in the snapshot.
impl Codec for Derived {
    fn put(&self, _: &mut Writer) {}

    fn get(_: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self::default())
    }
}

codec_struct!(ClusterState {
    cluster_id,
    name,
    authority_key,
    incarnation,
    level,
    index,
    time_ms,
    clock,
    map_epoch,
    topology_epoch,
    counters,
    voters,
    peers,
    disks,
    policies,
    tables,
    volumes,
    snapshot_groups,
    exports,
    held_names since 2,
    iscsi,
    units,
    services,
    tokens,
    api,
    sites,
    automatic_policy,
    alerts,
    keys,
    drives,
    events,
    requests,
    faults,
    outcomes,
    placement,
    maintenance,
    fill,
    growth,
    restored,
    auto_grow,
    deferred_min_in_sync,
    leases,
    losses,
    history,
    integrity,
    tasks,
    documents since 2,
    derived,
});
