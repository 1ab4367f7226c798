//! Calm periods, which check that clients make progress while faults persist. A *core* of the peers
//! is healed, and no new fault begins. The other peers stay down, stalled or isolated. The core has a
//! majority of the voters and enough replicas, so it must serve reads and writes in every PG.

use std::collections::BTreeSet;

use shoal_engine::insync::PgRecord;
use shoal_meta::state::{ClusterState, MemberState};
use shoal_types::{DiskId, PolicyId, VolumeId};

use super::{HEAL_US, Simulation};
use crate::Exemption;
use crate::atlas::{Atlas, needs_damaged_replica};
use crate::cluster::Clients;
use crate::context::{Context, VolumeRecord, number_of};
use crate::operator::{
    attach, end_drains, keep_attached, keep_shared, observe_volume, operate_keys,
};

/// The shortest calm period.
const CALM_US_MIN: u64 = 3_000_000;
/// The interval at which the progress is checked.
const CHECK_US: u64 = 200_000;

impl Simulation {
    /// Runs one calm period. Returns `false` if the cluster cannot serve without the operator.
    pub fn try_calm_period(&mut self, cx: &mut Context) -> bool {
        if self.needs_operator(cx) {
            return false;
        }
        self.isolate_peers(cx);
        let began_us = cx.now_us;
        self.cluster.clients.answered.clear();
        while cx.is_running() && !self.needs_operator(cx) {
            if !cx.net.isolated.is_empty() && !self.suffices_without(&cx.net.isolated, cx) {
                // A command that was in flight has evicted a replica or changed the voters.
                cx.exempt(Exemption::IsolationEnded);
                self.set_isolated(BTreeSet::new(), cx);
            }
            self.pass(CHECK_US, cx);
            match find_unserved(&self.cluster.clients, &self.cluster.checks.atlas, |_| true, cx) {
                None if cx.now_us >= began_us + CALM_US_MIN => {
                    cx.counts.calm_periods += 1;
                    cx.counts.calm_periods_with_isolation += u64::from(!cx.net.isolated.is_empty());
                    break;
                }
                Some(unserved) if cx.now_us > began_us + HEAL_US => {
                    let core = &cx.core;
                    let reason = self.describe_divergence(cx);
                    cx.fail(format!("the core {core:?} has not served {unserved}: {reason}"));
                }
                _ => {}
            }
        }
        cx.note(|| "the calm period ends".to_owned());
        cx.net.isolated.clear();
        cx.core = None;
        true
    }

    /// Runs in each reconciliation pass of a calm period. The operator only keeps every volume attached
    /// within the core.
    pub fn operate_in_calm(&mut self, cx: &mut Context) {
        // Several drains may leave a PG too few members for a write.
        if !self.suffices_without(&cx.net.isolated, cx) {
            end_drains(cx).into_iter().for_each(|end| self.cluster.propose_anywhere(end, cx));
        }
        let cluster = &mut self.cluster;
        operate_keys(cluster, cx);
        // A deletion may have been in flight when the period began.
        self.operator.empty_recycle_bin(cluster, cx);
        for volume in cx.committed.volumes.keys().copied().collect::<Vec<VolumeId>>() {
            let Some(status) = observe_volume(volume, cx) else { continue };
            keep_attached(volume, &status, cluster, cx);
            keep_shared(volume, cluster, cx);
            let is_stranded = |state: &ClusterState| {
                let mut attachments =
                    state.volumes().get(&volume).into_iter().flat_map(|one| &one.attachments);
                attachments.all(|held| cx.net.isolated.contains(&number_of(held.peer)))
            };
            if let Some(held) = status.attachment
                && cx.newest(is_stranded) == Some(true)
                && cx.rng.percent(10)
            {
                let peer = cx.random_peer();
                attach(volume, peer, Some(held.generation), cluster, cx);
            }
        }
    }

    /// Returns whether a recovery is unfinished, or a PG has lost more than its redundancy covers.
    fn needs_operator(&self, cx: &Context) -> bool {
        let has_its_data = |disk| !cx.disks[&disk].is_discarded && !cx.disks[&disk].is_lost;
        let is_blocked = |pg| !cx.committed.records[pg].is_served_by(has_its_data);
        let has_closed_disk = cx.disks.values().any(|disk| disk.closed_as.is_some());
        let is_recovering = self.recovery.is_under_way()
            || has_closed_disk
            || !self.cluster.checks.guarantees.is_inventory_closed();
        is_recovering || cx.beyond_redundancy.keys().any(is_blocked) || needs_damaged_replica(cx)
    }

    /// Isolates as many peers as the cluster can do without, and first those that are down.
    fn isolate_peers(&mut self, cx: &mut Context) {
        let first = cx.random_peer();
        let mut peers: Vec<u64> = (first..cx.admitted_peers).chain(0..first).collect();
        peers.sort_by_key(|peer| cx.is_awake(*peer));
        let mut isolated = BTreeSet::new();
        for peer in peers {
            isolated.insert(peer);
            if !self.suffices_without(&isolated, cx) {
                isolated.remove(&peer);
            }
        }
        cx.net.forced_takeover = None;
        self.set_isolated(isolated, cx);
        self.cluster.connections.time_out_all(100_000, 900_000, cx);
    }

    fn set_isolated(&mut self, isolated: BTreeSet<u64>, cx: &mut Context) {
        cx.note(|| format!("calm period without the peers {isolated:?}"));
        let core: Vec<u64> = (0..cx.admitted_peers).filter(|p| !isolated.contains(p)).collect();
        self.end_faults_of(&core, cx);
        cx.net.isolated = isolated;
        cx.core = Some(core);
    }

    /// Returns whether the other peers have a quorum, the data of every PG, and room for `min_in_sync`.
    fn suffices_without(&self, isolated: &BTreeSet<u64>, cx: &Context) -> bool {
        let is_core = |disk: DiskId| !isolated.contains(&cx.plan.peer_of(disk));
        let is_out = |disk: DiskId| {
            let is_out = |state: &ClusterState| {
                state.disks().get(&disk).is_none_or(|one| one.state == MemberState::Out)
            };
            cx.newest(is_out) == Some(true)
        };
        let can_serve = |record: &PgRecord| {
            let atlas = &self.cluster.checks.atlas;
            let members = record.members.iter().map(|member| member.disk);
            let min_in_sync = match cx.plan.second_policy {
                Some(second) if record.pg.policy != PolicyId(1) => second.min_in_sync,
                _ => cx.plan.min_in_sync,
            };
            // A single replica that has restarted waits for the others (rule 57).
            let present: Vec<_> = record.in_sync.iter().filter(|disk| is_core(**disk)).collect();
            let is_stranded = record.in_sync.len() > 1
                && matches!(present[..], [disk] if may_be_unverified(*disk, cx));
            !is_stranded
                && record.is_served_by(|disk| is_core(disk) && atlas.is_healthy(disk, cx))
                && record.count(members.filter(|disk| is_core(*disk) && !is_out(*disk)))
                    >= min_in_sync as usize
        };
        has_quorum_without(isolated, cx) && cx.committed.records.values().all(can_serve)
    }
}

/// Returns whether the store is unverified, or will be once it has started.
fn may_be_unverified(disk: DiskId, cx: &Context) -> bool {
    cx.has_services() && (!cx.is_serving(disk) || cx.disks[&disk].is_unverified())
}

fn has_quorum_without(isolated: &BTreeSet<u64>, cx: &Context) -> bool {
    if !cx.has_services() {
        return true;
    }
    let can_vote = |peer: &&u64| {
        let service = cx.nodes[**peer].service.as_ref();
        !isolated.contains(peer)
            && service.is_some_and(|one| !one.lost_log() && one.node().is_some())
    };
    let voters = cx.voters();
    // After a start, an only voter waits for all peers with disks (`docs/internals/tie-breaker.md`, rule T11).
    let may_wait = cx.plan.scenario.confirms_only_voter && voters.len() == 1;
    if may_wait && cx.leader().is_none() && !isolated.is_empty() {
        return false;
    }
    voters.iter().filter(can_vote).count() * 2 > voters.len()
}

/// Describes a PG in which one of the volumes that `is_due` selects has had no read or no write answered.
pub fn find_unserved(
    clients: &Clients,
    atlas: &Atlas,
    is_due: impl Fn(&VolumeRecord) -> bool,
    cx: &Context,
) -> Option<String> {
    let answered = clients.answered.iter();
    let served: BTreeSet<_> = answered
        .map(|&(volume, block, is_write)| (volume, cx.pg_of(volume, block), is_write))
        .collect();
    for (volume, record) in cx.committed.volumes.iter().filter(|(_, record)| is_due(record)) {
        for block in (0..record.used).map(|at| at * cx.plan.stride) {
            let pg = cx.pg_of(*volume, block);
            let is_protected = atlas.is_write_protected(*volume, 0, u64::MAX, cx);
            if !served.contains(&(*volume, pg, false)) {
                return Some(format!("a read of volume {volume} in {pg}"));
            }
            if !served.contains(&(*volume, pg, true)) && !is_protected {
                return Some(format!("a write of volume {volume} in {pg}"));
            }
        }
    }
    None
}
