//! The liveness check, which can follow a run with metadata services. Whatever has happened, the
//! operator's documented steps and the deletion of all volumes must end in a healthy, empty cluster.
//!
//! Half of the runs that stayed within the redundancy first exceed it (`disaster`). The operator then
//! does what `shoal status` advises: it gives up the PGs that have no replica left.

mod disaster;

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::head::{ClientError, ClientReply};
use shoal_engine::insync::PgRecord;
use shoal_meta::state::{
    ClusterState, Command, Disk, JoinItem, MemberState, PgMembers, TableDelta,
};
use shoal_types::{DiskId, PgId};

use super::sim_peer::Continuation;
use crate::cluster::SimCluster;

/// The time within which each stage must be complete.
const STAGE_US: u64 = 90_000_000;
/// The interval at which the operator checks the cluster.
const CHECK_US: u64 = 200_000;
/// The time for which a PG must have been offline before the operator gives it up.
const OFFLINE_US: u64 = 8_000_000;

#[derive(Default)]
pub struct Liveness {
    /// Whether the check has begun. The fault atlas no longer protects any replica then.
    is_running: bool,
    offline_since_us: BTreeMap<PgId, u64>,
    last_request: u64,
    reply: Option<Result<ClientReply, ClientError>>,
}

impl SimCluster {
    fn liveness(&mut self) -> &mut Liveness {
        &mut self.services().liveness
    }

    pub fn is_checking_liveness(&self) -> bool {
        self.meta.services().is_some_and(|services| services.liveness.is_running)
    }

    /// Runs the check. `has_converged` is false if the run has already exceeded the redundancy.
    pub fn check_liveness(&mut self, has_converged: bool) {
        self.note(|| "liveness check".to_owned());
        self.liveness().is_running = true;
        self.clients.stopped = true;
        self.idling = false;
        self.heal();
        if has_converged && self.rng.percent(50) {
            self.survive_disaster();
        }
        self.advise_until("an empty cluster", |cluster| {
            cluster.delete_everything();
            cluster.newest(is_empty) == Some(true) && cluster.is_whole() && cluster.is_quiescent()
        });
        if self.failure.is_none() {
            self.settle_stores();
            self.check_nothing_leaks();
        }
    }

    /// Follows the advice of `shoal status` until `is_done`, or fails the run.
    fn advise_until(&mut self, what: &str, mut is_done: impl FnMut(&mut Self) -> bool) {
        let deadline_us = self.now_us + STAGE_US;
        while self.failure.is_none() && !is_done(self) {
            if self.now_us > deadline_us {
                let (reason, losses) =
                    (self.describe_divergence(), self.newest(|s| s.losses().clone()));
                return self.fail(format!(
                    "the operator's steps did not lead to {what}: {losses:?}, {reason}"
                ));
            }
            self.abandon_offline_pgs();
            self.complete_restarted_pgs();
            self.pass(CHECK_US);
        }
    }

    fn is_serving(&self, disk: DiskId) -> bool {
        let state = &self.disks[&disk];
        state.member.is_some() && !state.failed && !self.is_disk_removed(disk)
    }

    /// Returns whether every PG has all of its members in sync.
    fn is_whole(&self) -> bool {
        self.committed.records.values().all(|record| {
            let is_valid = |disk: &DiskId| self.is_serving(*disk) && record.has_valid_data(*disk);
            record.in_sync.len() == record.members.len()
                && record.in_sync.iter().all(is_valid)
                && self.newest(|state| self.missing_member(state, record)).flatten().is_none()
        })
    }

    /// As `shoal policy recover`, but it also gives up stale replicas, so that a disk has leftovers to drop.
    fn abandon_offline_pgs(&mut self) {
        let is_offline = |record: &&PgRecord| {
            let is_usable = |disk: &DiskId| self.is_serving(*disk) && record.has_valid_data(*disk);
            let is_rebuilding = record.is_salvaged() && record.in_sync.iter().all(is_usable);
            !record.is_served_by(|disk| self.is_serving(disk)) && !is_rebuilding
        };
        let offline = self.committed.records.values().filter(is_offline);
        let offline: BTreeMap<_, _> = offline.map(|record| (record.pg, record.epoch)).collect();
        let serving = self.newest(|state| self.eligible_disks(state).map(|disk| disk.id).collect());
        let (serving, now_us): (Vec<DiskId>, _) = (serving.unwrap_or_default(), self.now_us);
        self.liveness().offline_since_us.retain(|pg, _| offline.contains_key(pg));
        for (pg, expected) in offline {
            let since_us = self.liveness().offline_since_us.entry(pg).or_insert(now_us);
            if now_us < *since_us + OFFLINE_US {
                continue;
            }
            *since_us = now_us;
            let Some(disk) = self.rng.pick(&serving).copied() else { return };
            // The model of the placement cannot complete such a PG, so this module takes over.
            self.plan.scenario.rebuild_after_us = None;
            self.propose_at_leader(Command::PgAbandon {
                items: vec![JoinItem { pg, disk, expected }],
            });
            *self.counts.faults.entry("abandoned PG").or_default() += 1;
        }
    }

    fn eligible_disks<'a>(&'a self, state: &'a ClusterState) -> impl Iterator<Item = &'a Disk> {
        state.disks().values().filter(|disk| {
            let states = [disk.state, state.peers()[&disk.peer].state];
            states == [MemberState::In; 2] && self.is_serving(disk.id)
        })
    }

    /// Returns a disk that placement would add to a PG which has too few members.
    fn missing_member(&self, state: &ClusterState, record: &PgRecord) -> Option<DiskId> {
        let width = state.policies()[&record.pg.policy].redundancy.width();
        if record.members.len() >= usize::from(width) {
            return None;
        }
        let members = record.members.iter().filter_map(|member| state.disks().get(&member.disk));
        let peers: BTreeSet<_> = members.map(|disk| disk.peer).collect();
        let mut free = self.eligible_disks(state).filter(|disk| !peers.contains(&disk.peer));
        free.next().map(|disk| disk.id)
    }

    fn complete_restarted_pgs(&mut self) {
        let next_table = |state: &ClusterState| {
            let records = state.tables().values().flat_map(|table| table.records());
            let mut records = records.filter(|record| record.has_valid_data(record.in_sync[0]));
            let (record, disk) =
                records.find_map(|record| Some((record, self.missing_member(state, record)?)))?;
            let members = record.members.iter().map(|member| member.disk).chain([disk]).collect();
            let row = PgMembers { index: record.pg.index, members, leaving: Vec::new() };
            Some(Command::SetPgTable {
                policy: record.pg.policy,
                expected_map_epoch: state.map_epoch(),
                algorithm_version: 1,
                changes: TableDelta(vec![row]),
            })
        };
        if self.plan.scenario.rebuild_after_us.is_none()
            && let Some(command) = self.newest(next_table).flatten()
        {
            self.propose_at_leader(command);
        }
    }

    fn propose_at_leader(&mut self, command: Command) {
        if let Some(leader) = self.leader() {
            self.propose(leader, command, Continuation::Nothing);
        }
    }

    /// Takes the next step towards the deletion of each volume.
    fn delete_everything(&mut self) {
        let volumes = self.committed.volumes.keys().copied().collect::<Vec<_>>();
        self.services().to_delete.extend(volumes);
        self.distrust_snapshots();
        let is_unused = |id: &_| !self.committed.volumes.contains_key(id);
        let unused = |state: &ClusterState| {
            let active = state.volumes().values().filter(|v| v.is_active() && v.reader.is_none());
            active.map(|volume| volume.id).filter(is_unused).collect::<Vec<_>>()
        };
        for volume in self.newest(unused).unwrap_or_default() {
            self.propose_at_leader(Command::DeleteVolume { volume });
        }
    }

    /// Lets the stores free the blocks of the layers that they have just forgotten.
    fn settle_stores(&mut self) {
        self.idling = true;
        self.advise_until("idle stores", |cluster| {
            cluster.disks.values().all(|disk| disk.store.is_idle())
        });
        self.pass(3_000_000);
    }
}

/// Returns whether the state has no volume, no task and no record of either.
fn is_empty(state: &ClusterState) -> bool {
    state.volumes().is_empty()
        && state.snapshot_groups().is_empty()
        && state.review().is_none()
        && *state.losses() == Default::default()
}
