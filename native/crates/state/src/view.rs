//! The cluster state in the form that the control process receives as JSON
//! (`docs/internals/formats/meta.md`, section 6). The TypeScript types in `src/data/generated/state.ts`
//! are generated from these types.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use shoal_types::{DiskId, MapEpoch, PeerId, PolicyId};
use ts_rs::TS;

use crate::hex::{ClusterId, PublicKey};
use crate::{
    Alerts, ApiEndpoint, ApiToken, ClockRecord, ClusterKeys, ClusterState, Damage, Disk,
    DiskResult, Disks, Document, Drive, Event, Export, Faults, FloatingService, HeldName, Iscsi,
    Loss, MoveRates, Movement, Peer, PgJson, Placement, Policy, Rules, Scrub, Settings, Sites,
    SnapshotGroup, TaskControls, Token, Volume,
};

/// A copy of the cluster state. Lists are sorted by ID, and times are in ms of cluster time.
#[derive(Clone, Debug, Serialize, Deserialize, TS)]
pub struct StateView {
    /// The permanent ID of the cluster.
    pub cluster_id: ClusterId,
    /// The name of the cluster.
    pub name: String,
    /// The key whose fingerprint join tokens carry.
    pub authority_key: PublicKey,
    /// The record of the cluster's signing key and its rotation.
    #[serde(default)]
    #[ts(as = "Option<crate::Authority>", optional)]
    pub authority: crate::Authority,
    /// Incremented by each cluster recovery.
    pub incarnation: u32,
    /// The cluster level, which determines the commands that may be committed.
    pub level: u32,
    /// The log index of the last applied entry.
    pub index: u64,
    /// The cluster time of the last applied proposal, in ms since the Unix epoch.
    pub time_ms: u64,
    /// The steps of the cluster time, and whether expiry is suspended.
    pub clock: ClockRecord,
    /// The epoch of the topology map.
    pub map_epoch: MapEpoch,
    /// The last map epoch that changed a peer, a disk or a policy.
    pub topology_epoch: MapEpoch,
    /// The peers that vote.
    pub voters: BTreeSet<PeerId>,
    /// The peers that replicate the log in order to become voters.
    pub learners: BTreeSet<PeerId>,
    /// The tie-breaker, with which a cluster of two peers has two voters.
    #[serde(default)]
    #[ts(optional = nullable)]
    pub tie_break: Option<crate::TieBreak>,
    /// All peers.
    pub peers: Vec<Peer>,
    /// All disks.
    pub disks: Vec<DiskView>,
    /// All policies, with their PG tables.
    pub policies: Vec<PolicyView>,
    /// The active volumes and the tombstones of deleted ones.
    pub volumes: Vec<VolumeView>,
    /// The records through which peers attach snapshots.
    pub readers: Vec<VolumeView>,
    /// The groups of snapshots that are being taken.
    pub snapshot_groups: Vec<SnapshotGroup>,
    /// All exports.
    pub exports: Vec<Export>,
    /// The names that are reserved after a forced release, including some whose hold has ended.
    pub held_names: Vec<HeldName>,
    /// The records that only control processes read.
    pub documents: Vec<Document>,
    /// The iSCSI portals, hosts and targets.
    pub iscsi: Iscsi,
    /// The shares and the NVMe exports, oldest first.
    pub services: Vec<FloatingService>,
    /// The join tokens, by hash.
    pub tokens: Vec<Token>,
    /// The tokens of the remote API, by name.
    pub api_tokens: Vec<ApiToken>,
    /// The certificate of the authority that signs the certificates of the remote API, in PEM
    /// format.
    pub api_ca: Option<String>,
    /// The peers that serve the remote API.
    pub api_endpoints: Vec<ApiEndpoint>,
    /// The remotes, mirrors, backup targets and their jobs.
    pub sites: Sites,
    /// The policy whose number of replicas the leader raises as peers are added.
    pub automatic_policy: Option<PolicyId>,
    /// The zone that continues when the link between two equally able zones fails.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    pub preferred_zone: Option<String>,
    /// The alert targets, and what has been sent to them.
    pub alerts: Alerts,
    /// The cluster keys, by their IDs.
    pub keys: ClusterKeys,
    /// The drives of the disks whose peers have identified them.
    pub drives: Vec<Drive>,
    /// The limits for rebalancing.
    pub movement: MovementView,
    /// The operator's orders for the rebuild and for scrubs.
    pub tasks: TaskControls,
    /// The timeouts of automatic maintenance.
    pub settings: Settings,
    /// The peers that are down.
    pub peers_down: Vec<DownPeer>,
    /// The disks that are down although their peer is up.
    pub disks_down: Vec<DownDisk>,
    /// The peers that shut down cleanly and have not returned.
    pub left: Vec<PeerId>,
    /// The disks that were marked out automatically because they were down too long.
    pub given_up: BTreeSet<DiskId>,
    /// The peers that are or were voters.
    #[serde(default)]
    #[ts(as = "Option<BTreeSet<PeerId>>", optional)]
    pub voted: BTreeSet<PeerId>,
    /// The peers that lost their consensus log and must not vote until they have rebuilt it.
    pub never_vote: BTreeSet<PeerId>,
    /// The disks that have not returned since the cluster was restored from its disks.
    pub missing: BTreeSet<DiskId>,
    /// While the inventory after a cluster recovery is open, the disks that have not reported their
    /// replicas.
    pub unreported: Option<BTreeSet<DiskId>>,
    /// The faults on which backoffs and other decisions are based.
    pub faults: Faults,
    /// The PGs that have lost blocks of existing volumes.
    pub losses: Vec<Loss>,
    /// The most recent events, oldest first.
    pub events: Vec<Event>,
    /// The most recent scrubs of active volumes, oldest first.
    pub scrubs: Vec<Scrub>,
    /// The most recent results of disk checks and of background scrubs that found errors.
    pub disk_checks: Vec<DiskResult>,
    /// The volumes that have lost blocks, including retained ones.
    pub damage: Vec<Damage>,
}

/// A disk with its labels and fill factor.
#[derive(Clone, Debug, Serialize, Deserialize, TS)]
#[ts(rename = "DiskRecord")]
pub struct DiskView {
    /// The disk.
    #[serde(flatten)]
    pub disk: Disk,
    /// The labels by which policies select the disk.
    pub labels: BTreeSet<String>,
    /// The correction of the disk's weight by measured usage, in units of 1/1024.
    pub fill_factor: u16,
}

/// A policy with its rules and its PG table.
#[derive(Clone, Debug, Serialize, Deserialize, TS)]
#[ts(rename = "PolicyRecord")]
pub struct PolicyView {
    /// The policy.
    #[serde(flatten)]
    pub policy: Policy,
    /// The additional placement rules.
    #[serde(flatten)]
    pub rules: Rules,
    /// Whether the leader grows `pg_count` with the number of disks.
    pub follows_disks: bool,
    /// The value to which the leader raises `min_in_sync` once enough replicas are in sync.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    pub deferred_min_in_sync: Option<u8>,
    /// The PGs that have members, in order of their index.
    pub pgs: Vec<PgJson>,
}

/// A volume, or the tombstone of a deleted one.
#[derive(Clone, Debug, Serialize, Deserialize, TS)]
#[ts(rename = "VolumeRecord")]
pub struct VolumeView {
    /// The volume.
    #[serde(flatten)]
    pub volume: Volume,
    /// The number of PGs over which the volume is spread, which is that of its policy.
    pub pg_count: u32,
}

/// The limits for rebalancing. They do not apply to rebuilds.
#[derive(Clone, Debug, Serialize, Deserialize, TS)]
#[ts(rename = "MovementRecord")]
pub struct MovementView {
    /// The concurrency limits.
    #[serde(flatten)]
    pub movement: Movement,
    /// The bandwidth limits.
    #[serde(flatten)]
    pub rates: MoveRates,
}

/// A peer that is down.
#[derive(Clone, Debug, Serialize, Deserialize, TS)]
pub struct DownPeer {
    /// The ID of the peer.
    pub peer: PeerId,
    /// The cluster time at which it went down.
    pub since_ms: u64,
}

/// A disk that is down.
#[derive(Clone, Debug, Serialize, Deserialize, TS)]
pub struct DownDisk {
    /// The ID of the disk.
    pub disk: DiskId,
    /// The cluster time at which it went down.
    pub since_ms: u64,
}

impl ClusterState {
    /// Copies the state into the form that the control process receives.
    pub fn view(&self) -> StateView {
        let mut view = self.outline();
        let volumes = self.volumes.values().map(|volume| VolumeView::new(volume, &self.placement));
        (view.volumes, view.readers) = volumes.partition(|view| view.volume.reader.is_none());
        view.events = self.journal.events().iter().cloned().collect();
        view.snapshot_groups = self.snapshot_groups.values().cloned().collect();
        view.exports = self.exports.values().cloned().collect();
        view.held_names = self.exports.all_held_names().to_vec();
        view.documents = self.documents.all().to_vec();
        for one in &mut view.policies {
            let records =
                self.placement.table(one.policy.id).into_iter().flat_map(|table| table.records());
            one.pgs = records.map(PgJson::from).collect();
        }
        view
    }

    /// Returns the view without the rows that [`crate::StateChanges`] lists separately.
    pub(crate) fn outline(&self) -> StateView {
        let maintenance = &self.maintenance;
        let inventory = self.inventory();
        let down_peer = |(&peer, &since_ms)| DownPeer { peer, since_ms };
        let down_disk = |(&disk, &since_ms)| DownDisk { disk, since_ms };
        StateView {
            cluster_id: self.cluster_id,
            name: self.name.clone(),
            authority_key: self.authority_key,
            authority: self.access.authority().clone(),
            incarnation: self.journal.incarnation(),
            level: self.journal.level(),
            index: self.journal.index(),
            time_ms: self.journal.time_ms(),
            clock: self.journal.clock(),
            map_epoch: self.journal.map_epoch(),
            topology_epoch: self.journal.topology_epoch(),
            voters: self.peers.voters().voters.clone(),
            learners: self.peers.voters().learners.clone(),
            tie_break: self.peers.tie_break().cloned(),
            peers: self.peers.values().cloned().collect(),
            disks: self.disks.values().map(|disk| DiskView::new(disk, &self.disks)).collect(),
            policies: self
                .placement
                .policies()
                .values()
                .map(|policy| PolicyView::new(policy, &self.placement))
                .collect(),
            volumes: Vec::new(),
            readers: Vec::new(),
            snapshot_groups: Vec::new(),
            exports: Vec::new(),
            held_names: Vec::new(),
            documents: Vec::new(),
            iscsi: self.iscsi.clone(),
            services: self.services.to_vec(),
            tokens: self.access.join_tokens().values().cloned().collect(),
            api_tokens: self.access.api().tokens.values().cloned().collect(),
            api_ca: self.access.api().ca.clone(),
            api_endpoints: self.access.api().endpoints.values().cloned().collect(),
            sites: self.sites.clone(),
            automatic_policy: self.placement.automatic_policy(),
            preferred_zone: self.maintenance.preferred_zone.clone(),
            alerts: self.alerts.clone(),
            keys: self.keys.clone(),
            drives: self.disks.drives().cloned().collect(),
            movement: MovementView {
                movement: self.placement.movement(),
                rates: self.placement.move_rates(),
            },
            tasks: self.tasks.clone(),
            settings: maintenance.settings,
            peers_down: maintenance.peers_down.iter().map(down_peer).collect(),
            disks_down: maintenance.disks_down.iter().map(down_disk).collect(),
            left: maintenance.left.keys().copied().collect(),
            given_up: maintenance.given_up.clone(),
            voted: maintenance.voted.clone(),
            never_vote: maintenance.never_vote.clone(),
            missing: self.restored.missing.clone(),
            unreported: inventory.is_open.then(|| inventory.unreported.clone()),
            faults: self.faults.clone(),
            losses: self.losses.records.clone(),
            events: Vec::new(),
            scrubs: self.integrity.scrubs.clone(),
            disk_checks: self.integrity.disk_checks.clone(),
            damage: self.integrity.damage.values().cloned().collect(),
        }
    }
}

impl DiskView {
    fn new(disk: &Disk, disks: &Disks) -> Self {
        let labels = disks.labels(disk.id);
        let fill_factor = disks.fill_factor(disk.id);
        Self { disk: disk.clone(), labels, fill_factor }
    }
}

impl PolicyView {
    /// Creates the view of a policy, with an empty list of PGs.
    fn new(policy: &Policy, placement: &Placement) -> Self {
        Self {
            policy: policy.clone(),
            rules: placement.rules(policy.id),
            follows_disks: placement.follows_disks(policy.id),
            deferred_min_in_sync: placement.deferred_min_in_sync(policy.id),
            pgs: Vec::new(),
        }
    }
}

impl VolumeView {
    pub(crate) fn new(volume: &Volume, placement: &Placement) -> Self {
        Self { volume: volume.clone(), pg_count: placement.policies()[&volume.policy].pg_count }
    }
}

/// Returns [`ClusterState::view`] as a JSON value.
pub fn state_json(state: &ClusterState) -> serde_json::Value {
    serde_json::json!(state.view())
}
