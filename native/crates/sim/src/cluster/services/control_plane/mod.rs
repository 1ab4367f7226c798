//! A model of the leader's control plane (`src/daemon/reconcile`). It marks peers down and up,
//! evicts and moves replicas, and starts joins. It may act late, repeat a command or be suspended,
//! which is safe because every command is a compare-and-set.

pub mod absences;
pub mod decommission;
pub mod placement;
mod presence;

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::insync::PgRecord;
use shoal_meta::local;
use shoal_meta::service::SessionState;
use shoal_meta::state::{ClusterState, Command, JoinItem, MemberState, RemovalReason, Target};
use shoal_types::{DiskId, PeerId, PgEpoch, PgId};

use super::sim_peer::Continuation;
use crate::cluster::SimCluster;
use decommission::removals;
use placement::PlanInput;
use presence::Presence;

type Sessions = BTreeMap<PeerId, (SessionState, u64)>;

/// Probability, in percent, that a pass moves one replica to another disk.
const MOVES_PERCENT: u64 = 1;

/// Probability, in percent, that a pass starts joins if disks can be full.
const FULL_JOIN_PERCENT: u64 = 5;

impl SimCluster {
    pub fn reconcile_services(&mut self) {
        for peer in 0..self.plan.peers {
            let skips = !self.healing && self.rng.percent(70);
            let suspended = self.services().control_outage_until_us > self.now_us;
            let awake = self.peers[peer as usize].alive && self.remaining_pause_us(peer).is_none();
            if awake && !skips && !suspended && self.sim_peer(peer).is_leader() {
                self.decide(peer);
            }
            if awake {
                self.drop_left_pgs(peer);
                self.remove_unused_disks(peer);
                self.list_contents(peer);
            }
        }
        self.run_operator();
    }

    /// Plans in the order of `src/daemon/reconcile/decide.ts`. The consequences of a change are
    /// planned in the next pass.
    fn decide(&mut self, peer: u64) {
        let Some(sessions) = self.sessions_at(peer) else { return };
        let Some(state) = self.read(peer, ClusterState::clone) else { return };
        let mut commands = peer_state_changes(&state, &sessions);
        if state.inventory().is_open {
            // After a recovery, nothing moves until the disks have reported their replicas.
            commands
                .into_iter()
                .for_each(|command| self.propose(peer, command, Continuation::Nothing));
            return;
        }
        if commands.is_empty() {
            commands.extend(self.next_absence(peer, &state));
        }
        if commands.is_empty() {
            let absent = sessions.into_iter().filter(|(_, session)| is_away(*session));
            let absent = absent.map(|(peer, _)| peer).collect();
            let presence = Presence::of(&state, &absent, |disk| self.store_status(disk));
            commands.extend(evictions(&state, &presence));
            commands.extend(cancels(&state, &presence.serving));
            commands.extend(self.next_table(&state, &presence));
            // As in production, a full disk retries its join rarely. No takeover could finish otherwise.
            if !self.plan.can_run_full() || self.rng.percent(FULL_JOIN_PERCENT) {
                commands.extend(joins(&state, &presence.serving));
            }
            let is_due = |command: &Command| match command {
                Command::RemoveDisk { disk } => !self.may_be_added_again(*disk),
                _ => true,
            };
            commands.extend(removals(&state, &presence).into_iter().filter(is_due));
        }
        for command in commands {
            self.propose(peer, command, Continuation::Nothing);
        }
    }

    fn sessions_at(&mut self, peer: u64) -> Option<Sessions> {
        let now_ms = self.now_of(peer).boot_ms;
        Some(self.process(peer).service.as_ref()?.sessions(now_ms))
    }

    fn next_absence(&mut self, leader: u64, state: &ClusterState) -> Option<Command> {
        let (limit_us, replicas) = (self.plan.scenario.rebuild_after_us?, self.plan.replicas);
        let now_us = self.now_us;
        let absences = &mut self.services().absences;
        absences.observe(leader, state, now_us);
        absences.next(state, now_us, limit_us, replicas)
    }

    fn next_table(&mut self, state: &ClusterState, presence: &Presence) -> Option<Command> {
        self.plan.scenario.rebuild_after_us?;
        let input = PlanInput { state, presence, replicas: self.plan.replicas };
        let moves = !self.healing && self.rng.percent(MOVES_PERCENT);
        let services = self.meta.services_mut().expect("the run has metadata services");
        services.placement.plan(&input, &mut self.rng);
        if moves {
            services.placement.move_one(state, &mut self.rng);
        }
        services.placement.next_table(&input)
    }

    /// Returns whether every PG has reached its target placement.
    pub fn is_placed(&self) -> bool {
        let Some(services) = self.meta.services() else { return true };
        let reached = |record| services.placement.is_reached(record, self.plan.replicas);
        self.plan.scenario.rebuild_after_us.is_none()
            || self.committed.records.values().all(reached)
    }
}

fn is_away((state, _): (SessionState, u64)) -> bool {
    matches!(state, SessionState::Gone | SessionState::Lapsed)
}

fn peer_state_changes(state: &ClusterState, sessions: &Sessions) -> Vec<Command> {
    let wrong = state.peers().values().filter_map(|peer| {
        let session = *sessions.get(&peer.id)?;
        let is_back = session.0 == SessionState::Live;
        let to = match peer.state {
            MemberState::In if is_away(session) => MemberState::Down,
            MemberState::Down if is_back && !state.maintenance().left.contains_key(&peer.id) => {
                MemberState::In
            }
            _ => return None,
        };
        Some(local::set_peer_state(peer.id, to))
    });
    wrong.collect()
}

/// Evicts disks that are permanently out or have lost writes, where another replica is available.
/// Mirrors `planEvictions` in `src/daemon/reconcile/removals.ts`.
fn evictions(state: &ClusterState, presence: &Presence) -> Vec<Command> {
    let is_out = |disk: &DiskId| state.disks()[disk].state == MemberState::Out;
    let is_gone = |disk: &DiskId| is_out(disk) && !presence.staying.contains(disk);
    let mut only: BTreeMap<DiskId, Vec<(PgId, PgEpoch)>> = BTreeMap::new();
    for record in state.tables().values().flat_map(|table| table.records()) {
        let is_served = record.is_served_by(|disk| presence.serving.contains(&disk));
        let is_given_up = |disk: &DiskId| state.maintenance().given_up.contains(disk);
        let others =
            |disk: &DiskId| record.is_served_by(|one| one != *disk && presence.left.contains(&one));
        let may_leave = |disk: &DiskId| is_served || (!is_given_up(disk) && others(disk));
        let leaves =
            |disk: &&DiskId| (is_gone(disk) || !record.has_valid_data(**disk)) && may_leave(disk);
        if let Some(disk) = record.in_sync.iter().find(leaves) {
            only.entry(*disk).or_default().push((record.pg, record.epoch));
        }
    }
    let remove = |(disk, rows)| {
        let (target, reason) = (Target::Disk(disk), RemovalReason::Ordered);
        Command::PgRemove { target, reason, only: Some(rows) }
    };
    only.into_iter().map(remove).collect()
}

fn cancels(state: &ClusterState, present: &BTreeSet<DiskId>) -> Vec<Command> {
    let records = state.tables().values().flat_map(|table| table.records());
    let away = records.filter_map(|record| {
        let joining = record.joining.filter(|j| !present.contains(&j.disk))?;
        let (pg, disk, expected) = (record.pg, joining.disk, record.epoch);
        Some(Command::PgCancelJoin { pg, disk, expected })
    });
    away.collect()
}

/// Starts one join in each PG that has no joiner and has an available source.
fn joins(state: &ClusterState, present: &BTreeSet<DiskId>) -> Option<Command> {
    let records = state.tables().values().flat_map(|table| table.records());
    let items = records.filter_map(|record: &PgRecord| {
        let is_usable = |disk: &DiskId| present.contains(disk) && record.has_valid_data(*disk);
        let is_salvaged = record.is_salvaged() && record.in_sync.iter().all(is_usable);
        let has_source = is_salvaged || record.is_served_by(|disk| present.contains(&disk));
        if record.joining.is_some() || !has_source {
            return None;
        }
        let out = |m: &&shoal_engine::insync::MemberRecord| {
            !record.is_in_sync(m.disk) && present.contains(&m.disk)
        };
        let disk = record.members.iter().find(out)?.disk;
        Some(JoinItem { pg: record.pg, disk, expected: record.epoch })
    });
    let items: Vec<JoinItem> = items.collect();
    (!items.is_empty()).then_some(Command::PgJoin { items })
}
