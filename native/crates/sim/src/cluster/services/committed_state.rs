//! Tracks the newest state that any metadata service has applied, and copies it into
//! `SimCluster::committed` for the checkers and the fault atlas. It also checks head grants, and
//! that all peers apply the same state.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::insync::PgRecord;
use shoal_meta::local;
use shoal_meta::state::{ClusterState, Volume};
use shoal_types::{DiskId, HeadEpoch, MapEpoch, PeerId, PolicyId, VolumeId};

use super::number_of;
use super::operator::UNUSED;
use crate::cluster::SimCluster;
use crate::cluster::oracle::VolumeRecord;

/// The head of a volume, the attachment that it was granted to, and the volume's oldest attachment.
struct Grant {
    volume: VolumeId,
    head_epoch: HeadEpoch,
    granted_to: Option<u64>,
    generation: u64,
}

/// A larger step in the log index between two observed states is the jump of a cluster recovery.
const INDEX_STEP_MAX: u64 = 1 << 31;

impl Grant {
    fn of(volume: &Volume) -> Self {
        let granted_to = volume.head.owner.map(|owner| owner.generation);
        let oldest = volume.attachments.first().map(|attachment| attachment.generation);
        let (head_epoch, generation) = (volume.head.epoch, oldest.unwrap_or(volume.generation));
        Self { volume: volume.id, head_epoch, granted_to, generation }
    }
}

/// The parts of a newly applied state that the simulator tracks.
struct StateSummary {
    index: u64,
    map_epoch: MapEpoch,
    records: Vec<PgRecord>,
    pg_counts: BTreeMap<PolicyId, u32>,
    volumes: Vec<(VolumeId, HeadEpoch, Option<u64>, u64)>,
    /// The highest ID of an existing volume.
    volume_max: u64,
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
            volume_max: state.volumes().keys().next_back().map_or(0, |id| id.0),
            grants: state.volumes().values().map(Grant::of).collect(),
            deleting: state.volumes().values().filter(deleting).map(|v| v.id).collect(),
            positions: state.disks().values().map(|d| (d.id, d.log_position)).collect(),
            down: state.maintenance().peers_down.keys().copied().collect(),
            disks: state.disks().keys().copied().collect(),
            is_inventory_open: state.inventory().is_open,
        }
    }
}

impl SimCluster {
    /// Reads the newest state that any running peer has applied.
    pub fn newest<R>(&self, read: impl FnOnce(&ClusterState) -> R) -> Option<R> {
        let services = self.meta.services()?;
        let states = services.sim_peers.iter().filter_map(|sim_peer| sim_peer.state());
        states.max_by_key(|state| state.index()).map(read)
    }

    /// Updates the committed state if `peer` has applied a newer one.
    pub fn observe_state(&mut self, peer: u64) {
        let services = self.meta.services().expect("the run has metadata services");
        let (index, known_epoch) = (services.index, services.map_epoch);
        let state = services.sim_peers[peer as usize].state();
        let Some(state) = state.filter(|state| state.index() != index) else { return };
        if state.index() < index {
            let services = self.services();
            let state = services.sim_peers[peer as usize].state().expect("it was read above");
            return services.recovery.review.observe_superseded(state);
        }
        let summary = StateSummary::of(state, known_epoch);
        let services = self.services();
        if let Some(state) = services.sim_peers[peer as usize].state() {
            services.recovery.review.observe(state, summary.index - index > INDEX_STEP_MAX);
        }
        services.index = summary.index;
        services.map_epoch = Some(summary.map_epoch);
        services.recovery.volume_max = services.recovery.volume_max.max(summary.volume_max);
        // A recovery skips more log indexes than any run commits.
        let index_step = summary.index - index;
        if index_step > INDEX_STEP_MAX {
            // A recovery changes head epochs without a grant, and the old voters may have kept
            // committing until they learned of it.
            self.services().attached.clear();
        }
        self.counts.commands += if index_step > INDEX_STEP_MAX { 0 } else { index_step };
        self.observe_absences(&summary.down);
        self.services().decommissions.observe_state(summary.disks);
        summary.pg_counts.iter().for_each(|(policy, count)| self.observe_pg_count(*policy, *count));
        for record in summary.records {
            for finest in self.finest_records(&record, summary.pg_counts[&record.pg.policy]) {
                self.observe_record(finest);
            }
        }
        if !summary.is_inventory_open {
            let services = self.meta.services_mut().expect("the run has metadata services");
            services.guarantees.close_inventory(self.committed.records.values());
        }
        self.committed.positions.extend(summary.positions);
        summary.grants.into_iter().for_each(|grant| self.check_grant(grant));
        self.check_cluster_time(peer);
        self.observe_snapshots(peer);
        self.observe_fences(peer);
        self.observe_volumes(&summary.volumes, &summary.deleting);
    }

    fn observe_absences(&mut self, down: &[PeerId]) {
        let boot_ids: Vec<u64> = self.peers.iter().map(|peer| peer.boot_id).collect();
        let known = &mut self.services().down;
        known.retain(|peer, _| down.contains(peer));
        for peer in down {
            known.entry(*peer).or_insert(boot_ids[number_of(*peer) as usize]);
        }
    }

    fn observe_record(&mut self, record: PgRecord) {
        let pg = record.pg;
        self.note(|| format!("view {:?}", record.view()));
        self.services().guarantees.note_record(&record);
        self.end_if_shards_are_in_doubt(&record);
        self.end_if_last_replica_is_partial(&record);
        if let Some(old) = self.committed.records.insert(pg, record) {
            let new = &self.committed.records[&pg];
            let left = old.in_sync.iter().filter(|d| !new.is_in_sync(**d)).count();
            let joined = new.in_sync.iter().filter(|d| !old.is_in_sync(**d)).count();
            self.counts.removals += left as u64;
            self.counts.joins += joined as u64;
        }
        if self.disks.len() as u64 == self.plan.disks() {
            self.keep_a_good_replica(pg);
        }
    }

    /// Checks that no head is granted to an attachment after it was fenced.
    fn check_grant(&mut self, grant: Grant) {
        let Grant { volume, head_epoch, granted_to, generation } = grant;
        let before = self.services().attached.insert(volume, (head_epoch, generation));
        let (Some(before), Some(granted_to)) = (before, granted_to) else { return };
        if head_epoch > before.0 && granted_to < before.1 {
            let reason = format!(
                "the head of volume {volume} was given to attachment {granted_to}, fenced by {}",
                before.1
            );
            self.fail(reason);
        }
    }

    fn observe_volumes(
        &mut self,
        volumes: &[(VolumeId, HeadEpoch, Option<u64>, u64)],
        deleting: &[VolumeId],
    ) {
        let gone: Vec<VolumeId> = self.committed.volumes.keys().copied().collect();
        for volume in gone.into_iter().filter(|v| volumes.iter().all(|(id, ..)| id != v)) {
            self.committed.volumes.remove(&volume);
            self.committed.deleted.begin(volume);
        }
        self.committed.deleted.forget_all_but(deleting);
        for (volume, head_epoch, owner, size_bytes) in volumes {
            let used = self.used_blocks(*size_bytes);
            let is_new = !self.committed.volumes.contains_key(volume);
            let record =
                self.committed.volumes.entry(*volume).or_insert_with(|| VolumeRecord::new(used));
            self.counts.takeovers += u64::from(record.head_epoch != *head_epoch);
            record.head_epoch = *head_epoch;
            record.owner = owner.map(|peer| (peer, 0));
            record.used = used;
            if is_new {
                self.start_clients(*volume);
            }
        }
    }

    /// Describes each peer's metadata service, for a failure message.
    pub fn describe_services(&self) -> String {
        let Some(services) = self.meta.services() else { return String::new() };
        let mut text = String::new();
        for (peer, sim_peer) in services.sim_peers.iter().enumerate() {
            let Some(service) = &sim_peer.process.service else { continue };
            let node =
                service.node().map(|n| (n.term(), n.committed(), n.is_voter(), n.incidents()));
            let state = service.state().map(|s| (s.index(), s.voters().clone()));
            let (leader, heads) = (service.leader(), sim_peer.process.heads.entries());
            let lost = service.lost_log();
            text += &format!(
                "\n  peer {peer}: leader {leader:?}, node {node:?}, state {state:?}, \
                 lost log {lost}, heads {heads:?}"
            );
        }
        text
    }

    /// Checks that peers at the same log index have byte-identical states.
    pub fn check_states_agree(&mut self) {
        let Some(services) = self.meta.services() else { return };
        let mut seen: Vec<(u64, Vec<u8>)> = Vec::new();
        for state in services.sim_peers.iter().filter_map(|sim_peer| sim_peer.state()) {
            let bytes = state.encode();
            match seen.iter().find(|(index, _)| *index == state.index()) {
                Some((index, other)) if *other != bytes => {
                    let reason = format!("two peers hold different states at index {index}");
                    return self.fail(reason);
                }
                Some(_) => {}
                None => seen.push((state.index(), bytes)),
            }
        }
    }
}
