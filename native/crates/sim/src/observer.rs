//! Tracks the newest state that any metadata service has applied. It copies that state into
//! `Context::committed`, and shows it to the checkers.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::insync::PgRecord;
use shoal_meta::local;
use shoal_meta::state::{ClusterState, Volume};
use shoal_types::{DiskId, HeadEpoch, MapEpoch, PeerId, PgId, PolicyId, VolumeId};

use crate::Exemption;
use crate::checks::{Checks, Grant, has_partial_last_replica};
use crate::context::{Context, UNUSED, VolumeRecord, number_of};

/// A larger step in the log index between two observed states is the jump of a cluster recovery.
const INDEX_STEP_MAX: u64 = 1 << 31;

/// The parts of a newly applied state that the simulator tracks.
struct StateSummary {
    index: u64,
    map_epoch: MapEpoch,
    records: Vec<PgRecord>,
    pg_counts: BTreeMap<PolicyId, u32>,
    volumes: Vec<(VolumeId, HeadEpoch, Option<u64>, u64)>,
    grants: Vec<Grant>,
    deleting: Vec<VolumeId>,
    positions: Vec<(DiskId, u64)>,
    down: Vec<PeerId>,
    disks: BTreeSet<DiskId>,
    /// The cluster was recovered and is still collecting the replica reports of its disks.
    is_inventory_open: bool,
}

impl StateSummary {
    fn of(state: &ClusterState, known_epoch: Option<MapEpoch>) -> Self {
        let changed = local::changed_views(state, known_epoch);
        let is_used =
            |v: &&Volume| v.is_active() && v.reader.is_none() && !v.name.starts_with(UNUSED);
        let active = state.volumes().values().filter(is_used);
        let deleting = |v: &&Volume| v.is_tombstone();
        let owner = |v: &Volume| v.head.owner.map(|o| number_of(o.peer));
        Self {
            index: state.index(),
            map_epoch: state.map_epoch(),
            records: changed.iter().filter_map(|view| state.pg(view.pg).cloned()).collect(),
            pg_counts: state
                .policies()
                .values()
                .map(|policy| (policy.id, policy.pg_count))
                .collect(),
            volumes: active.map(|v| (v.id, v.head.epoch, owner(v), v.size_bytes)).collect(),
            grants: state.volumes().values().map(Grant::of).collect(),
            deleting: state.volumes().values().filter(deleting).map(|v| v.id).collect(),
            positions: state.disks().values().map(|d| (d.id, d.log_position)).collect(),
            down: state.maintenance().peers_down.keys().copied().collect(),
            disks: state.disks().keys().copied().collect(),
            is_inventory_open: state.inventory().is_open,
        }
    }
}

#[derive(Default)]
pub struct Observer {
    /// The map epoch and the disks of the newest state that was observed.
    map_epoch: Option<MapEpoch>,
    known_disks: BTreeSet<DiskId>,
    excluded: BTreeSet<PeerId>,
    /// The records of the oracle when they were last observed.
    oracle_records: BTreeMap<PgId, PgRecord>,
}

impl Observer {
    /// Updates the committed state if `peer` has applied a newer one.
    pub fn observe_state(&mut self, peer: u64, checks: &mut Checks, cx: &mut Context) {
        let index = cx.committed.index;
        let state = cx.nodes[peer].state();
        let Some(state) = state.filter(|state| state.index() != index) else { return };
        if state.index() < index {
            return checks.guarantees.changes.observe_superseded(state);
        }
        let summary = StateSummary::of(state, self.map_epoch);
        let excluded: BTreeSet<PeerId> =
            state.faults().exclusions.iter().map(|one| one.peer).collect();
        cx.counts.exclusions += excluded.difference(&self.excluded).count() as u64;
        self.excluded = excluded;
        let is_recovery = summary.index - index > INDEX_STEP_MAX;
        checks.guarantees.changes.observe(state, checks.histories.now());
        if let Some(violation) = checks.ranks.observe(state, cx) {
            cx.fail(violation);
        }
        cx.committed.index = summary.index;
        self.map_epoch = Some(summary.map_epoch);
        if is_recovery {
            // The old voters may have kept committing until they learned of it.
            checks.grants.on_recovery();
        } else {
            cx.counts.commands += summary.index - index;
        }
        observe_absences(&summary.down, cx);
        cx.committed.removed_disks.extend(self.known_disks.difference(&summary.disks));
        self.known_disks = summary.disks;
        summary
            .pg_counts
            .iter()
            .for_each(|(policy, count)| observe_pg_count(*policy, *count, checks, cx));
        for record in summary.records {
            for finest in cx.finest_records(&record, summary.pg_counts[&record.pg.policy]) {
                observe_record(finest, checks, cx);
            }
        }
        if !summary.is_inventory_open {
            checks.guarantees.close_inventory(cx.committed.records.values());
        }
        cx.committed.positions.extend(summary.positions);
        summary.grants.into_iter().for_each(|grant| checks.grants.check_grant(grant, cx));
        checks.time.check(peer, cx);
        if cx.plan.snapshots.is_some() {
            observe_layers(peer, cx);
            checks
                .observe_snapshots(peer, cx)
                .into_iter()
                .for_each(|kind| cx.counts.add_fault(kind));
        }
        if cx.plan.has_fills {
            let state = cx.nodes[peer].state().expect("the peer has a state");
            let kinds = checks.fills.observe(state, &mut checks.histories, cx);
            kinds.into_iter().for_each(|kind| cx.counts.add_fault(kind));
        }
        checks.observe_fences(peer, cx);
        observe_volumes(&summary.volumes, &summary.deleting, cx);
    }

    /// Notes the changes that the oracle has made to the PGs. It is called after each event.
    pub fn observe_oracle(&mut self, checks: &mut Checks, cx: &Context) {
        for record in cx.committed.records.values() {
            if self.oracle_records.get(&record.pg).is_some_and(|old| old.epoch == record.epoch) {
                continue;
            }
            if let Some(old) = self.oracle_records.insert(record.pg, record.clone()) {
                checks.guarantees.losses.note_record(&old, record, checks.histories.now());
            }
        }
    }
}

fn observe_record(record: PgRecord, checks: &mut Checks, cx: &mut Context) {
    let pg = record.pg;
    cx.note(|| format!("view {:?}", record.view()));
    checks.guarantees.note_record(&record);
    if checks.guarantees.has_shards_in_doubt(&record, cx) {
        cx.beyond_redundancy.insert(pg, Exemption::ShardsInDoubt);
    }
    if has_partial_last_replica(&record, cx) {
        cx.beyond_redundancy.insert(pg, Exemption::LastReplicaPartial);
    }
    if let Some(old) = cx.committed.records.insert(pg, record) {
        let new = &cx.committed.records[&pg];
        checks.guarantees.losses.note_record(&old, new, checks.histories.now());
        let left = old.in_sync.iter().filter(|d| !new.is_in_sync(**d)).count();
        let joined = new.in_sync.iter().filter(|d| !old.is_in_sync(**d)).count();
        cx.counts.removals += left as u64;
        cx.counts.joins += joined as u64;
    }
    checks.atlas.keep_a_good_replica(pg, cx);
}

/// Gives the halves of the PGs that have split what the checkers know about their parents.
fn observe_pg_count(policy: PolicyId, pg_count: u32, checks: &mut Checks, cx: &mut Context) {
    let before = cx.pg_count(policy);
    for index in before..pg_count {
        let parent = PgId { policy, index: index % before };
        let half = PgId { policy, index };
        if let Some(record) = cx.committed.records.get(&parent).cloned() {
            cx.committed.records.insert(half, PgRecord { pg: half, ..record });
        }
        if let Some(cause) = cx.beyond_redundancy.get(&parent).copied() {
            cx.beyond_redundancy.insert(half, cause);
        }
        checks.guarantees.inherit(parent, half);
        checks.atlas.inherit(parent, half);
    }
    cx.committed.pg_counts.insert(policy, pg_count.max(before));
}

/// Copies the layers and the placement of each volume, and counts its conversions.
fn observe_layers(peer: u64, cx: &mut Context) {
    let state = cx.nodes[peer].state().expect("the peer has a state");
    let is_reader = |volume: &Volume| volume.reader.is_some() && volume.parent.is_some();
    cx.committed.layers.clear();
    for volume in state.volumes().values().filter(|one| !one.is_tombstone() && !is_reader(one)) {
        cx.committed.layers.insert(volume.id, volume.tree.live().collect());
        let before = cx.committed.placements.insert(volume.id, (volume.policy, volume.lineage));
        if before.is_some_and(|(_, lineage)| lineage != volume.lineage)
            && (cx.plan.second_policy.is_some() || cx.plan.has_keys)
        {
            let kind = if volume.reversal().is_some() { "reversal" } else { "conversion" };
            cx.counts.add_fault(kind);
        }
    }
}

fn observe_absences(down: &[PeerId], cx: &mut Context) {
    let known = &mut cx.committed.down;
    known.retain(|peer, _| down.contains(peer));
    for peer in down {
        known.entry(*peer).or_insert(cx.peers[number_of(*peer)].boot_id);
    }
}

fn observe_volumes(
    volumes: &[(VolumeId, HeadEpoch, Option<u64>, u64)],
    deleting: &[VolumeId],
    cx: &mut Context,
) {
    let gone: Vec<VolumeId> = cx.committed.volumes.keys().copied().collect();
    for volume in gone.into_iter().filter(|v| volumes.iter().all(|(id, ..)| id != v)) {
        cx.committed.volumes.remove(&volume);
        cx.committed.deleted.begin(volume);
    }
    cx.committed.deleted.forget_all_but(deleting);
    for (volume, head_epoch, owner, size_bytes) in volumes {
        let used = cx.used_blocks(*size_bytes);
        let is_new = !cx.committed.volumes.contains_key(volume);
        let record = cx.committed.volumes.entry(*volume).or_insert_with(|| VolumeRecord::new(used));
        cx.counts.takeovers += u64::from(record.head_epoch != *head_epoch);
        record.head_epoch = *head_epoch;
        record.owner = owner.map(|peer| (peer, 0));
        record.used = used;
        if is_new {
            cx.start_clients(*volume);
        }
    }
}
