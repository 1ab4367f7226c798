//! The control plane of whoever leads, played: it marks peers down and up, and has members that are
//! out of sync brought up to date. It may be late, ask twice or be gone: every command is a
//! compare-and-set.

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

use super::sim_peer::After;
use crate::cluster::SimCluster;
use decommission::removals;
use placement::Seen;
use presence::Presence;

type Sessions = BTreeMap<PeerId, (SessionState, u64)>;

/// Of a hundred looks, a copy is to lie elsewhere after so many.
const MOVES_PERCENT: u64 = 1;

impl SimCluster {
    pub fn record_turn(&mut self) {
        for peer in 0..self.plan.peers {
            let lazy = !self.healing && self.rng.percent(70);
            let gone = self.services().control_gone_until_us > self.now_us;
            let awake = self.peers[peer as usize].alive && self.pause_left(peer).is_none();
            if awake && !lazy && !gone && self.station(peer).is_leader() {
                self.decide(peer);
            }
            if awake {
                self.drop_left_groups(peer);
                self.let_go_of_disks(peer);
            }
        }
        self.users_turn();
    }

    /// In the order of `src/daemon/reconcile/decide.ts`: what follows from a change is planned at the next look.
    fn decide(&mut self, peer: u64) {
        let Some(sessions) = self.sessions_at(peer) else { return };
        let Some(state) = self.read(peer, ClusterState::clone) else { return };
        let mut commands = standings(&state, &sessions);
        if state.inventory().is_open {
            // Nothing moves before it is known who has what.
            commands.into_iter().for_each(|command| self.propose(peer, command, After::Nothing));
            return;
        }
        if commands.is_empty() {
            commands.extend(self.next_absence(peer, &state));
        }
        if commands.is_empty() {
            let absent = sessions.into_iter().filter(|(_, session)| is_away(*session));
            let absent = absent.map(|(peer, _)| peer).collect();
            let there = Presence::of(&state, &absent, |disk| self.store_seen(disk));
            commands.extend(evictions(&state, &there));
            commands.extend(cancels(&state, &there.serving));
            commands.extend(self.next_table(&state, &there));
            commands.extend(joins(&state, &there.serving));
            commands.extend(removals(&state, &there));
        }
        for command in commands {
            self.propose(peer, command, After::Nothing);
        }
    }

    fn sessions_at(&mut self, peer: u64) -> Option<Sessions> {
        let now_ms = self.now_of(peer).boot_ms;
        Some(self.process(peer).service.as_ref()?.sessions(now_ms))
    }

    fn next_absence(&mut self, leader: u64, state: &ClusterState) -> Option<Command> {
        let (limit_us, width) = (self.plan.growth.rebuild_after_us?, self.plan.copies);
        let now_us = self.now_us;
        let absences = &mut self.services().absences;
        absences.look(leader, state, now_us);
        absences.next(state, now_us, limit_us, width)
    }

    fn next_table(&mut self, state: &ClusterState, there: &Presence) -> Option<Command> {
        self.plan.growth.rebuild_after_us?;
        let seen = Seen { state, there, width: self.plan.copies };
        let moves = !self.healing && self.rng.percent(MOVES_PERCENT);
        let services = self.record.services_mut().expect("asked for where there are some");
        services.places.plan(&seen, &mut self.rng);
        if moves {
            services.places.move_one(state, &mut self.rng);
        }
        services.places.next_table(&seen)
    }

    /// Every group lies where it shall.
    pub fn is_placed(&self) -> bool {
        let Some(services) = self.record.services() else { return true };
        let reached = |record| services.places.is_reached(record, self.plan.copies);
        self.plan.growth.rebuild_after_us.is_none() || self.cluster.records.values().all(reached)
    }
}

fn is_away((state, _): (SessionState, u64)) -> bool {
    matches!(state, SessionState::Gone | SessionState::Lapsed)
}

fn standings(state: &ClusterState, sessions: &Sessions) -> Vec<Command> {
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

/// `planEvictions` in `src/daemon/reconcile/removals.ts`: who went out for good, or lost writes, stops counting as
/// far as another copy is there.
fn evictions(state: &ClusterState, there: &Presence) -> Vec<Command> {
    let is_out = |disk: &DiskId| state.disks()[disk].state == MemberState::Out;
    let is_gone = |disk: &DiskId| is_out(disk) && !there.staying.contains(disk);
    let mut only: BTreeMap<DiskId, Vec<(PgId, PgEpoch)>> = BTreeMap::new();
    for record in state.tables().values().flat_map(|table| table.records()) {
        let whole = || record.in_sync.iter().filter(|disk| record.has_valid_data(**disk));
        let is_served = whole().any(|disk| there.serving.contains(disk));
        let is_given_up = |disk: &DiskId| state.maintenance().given_up.contains(disk);
        let others = |disk: &DiskId| whole().any(|one| one != disk && there.left.contains(one));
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

/// One at a time in each group, where there is a source.
fn joins(state: &ClusterState, present: &BTreeSet<DiskId>) -> Option<Command> {
    let records = state.tables().values().flat_map(|table| table.records());
    let items = records.filter_map(|record: &PgRecord| {
        let is_source = |disk: &DiskId| present.contains(disk) && record.has_valid_data(*disk);
        let has_source = record.in_sync.iter().any(is_source);
        let may = record.joining.is_none() && has_source;
        let out = |m: &&shoal_engine::insync::MemberRecord| {
            !record.is_in_sync(m.disk) && present.contains(&m.disk)
        };
        let disk = record.members.iter().filter(|_| may).find(out)?.disk;
        Some(JoinItem { pg: record.pg, disk, expected: record.epoch })
    });
    let items: Vec<JoinItem> = items.collect();
    (!items.is_empty()).then_some(Command::PgJoin { items })
}
