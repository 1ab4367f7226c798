//! A model of the leader's control plane (`src/daemon/reconcile`). It marks peers down and up,
//! evicts and moves replicas, and starts joins. It may act late, repeat a command or be suspended,
//! which is safe because every command is a compare-and-set.

mod absences;
mod decommission;
mod placement;
mod presence;

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::insync::PgRecord;
use shoal_meta::local;
use shoal_meta::service::SessionState;
use shoal_meta::state::{ClusterState, Command, JoinItem, MemberState, RemovalReason, Target};
use shoal_types::{DiskId, PeerId, PgEpoch, PgId, mutant};

use crate::cluster::SimCluster;
use crate::context::Context;
use crate::operator::Admissions;
use absences::Absences;
use decommission::{removals, remove_unused_disks};
use placement::{Placement, PlanInput};
use presence::{Presence, store_status};

/// Probability, in percent, that a pass moves one replica to another disk.
const MOVES_PERCENT: u64 = 1;
/// Probability, in percent, that a pass starts joins if disks can be full.
const FULL_JOIN_PERCENT: u64 = 5;

#[derive(Default)]
pub struct ControlPlane {
    /// Until this time, the leader's control plane does nothing.
    suspended_until_us: u64,
    /// The target placement, which is shared by successive leaders.
    placement: Placement,
    absences: Absences,
}

type Sessions = BTreeMap<PeerId, (SessionState, u64)>;

impl ControlPlane {
    pub fn suspend_until(&mut self, until_us: u64) {
        self.suspended_until_us = until_us;
    }

    pub fn suspend_at_least_until(&mut self, until_us: u64) {
        self.suspended_until_us = self.suspended_until_us.max(until_us);
    }

    pub fn reconcile(
        &mut self,
        admissions: &Admissions,
        cluster: &mut SimCluster,
        cx: &mut Context,
    ) {
        for peer in 0..cx.plan.peers {
            let skips = !cx.healing && cx.rng.percent(70);
            let suspended = self.suspended_until_us > cx.now_us;
            let awake = cx.is_awake(peer);
            if awake && !skips && !suspended && cx.nodes[peer].is_leader() {
                self.decide(peer, admissions, cluster, cx);
            }
            if awake {
                cluster.drop_left_data(peer, cx);
                remove_unused_disks(peer, admissions, cluster, cx);
                cluster.review_contents(peer, cx);
            }
        }
    }

    /// Plans in the order of `src/daemon/reconcile/decide.ts`. The consequences of a change are
    /// planned in the next pass.
    fn decide(
        &mut self,
        peer: u64,
        admissions: &Admissions,
        cluster: &mut SimCluster,
        cx: &mut Context,
    ) {
        let Some(sessions) = sessions_at(peer, cx) else { return };
        let Some(state) = cx.read(peer, ClusterState::clone) else { return };
        let mut commands = peer_state_changes(&state, &sessions);
        if state.inventory().is_open {
            // After a recovery, nothing moves until the disks have reported their replicas.
            commands.into_iter().for_each(|command| cluster.propose(peer, command, cx));
            return;
        }
        if commands.is_empty() {
            commands.extend(self.next_absence(peer, &state, cx));
        }
        if commands.is_empty() {
            let absent = sessions.into_iter().filter(|(_, session)| is_away(*session));
            let absent = absent.map(|(peer, _)| peer).collect();
            let presence = Presence::of(&state, &absent, |disk| store_status(disk, cx));
            commands.extend(evictions(&state, &presence));
            commands.extend(cancels(&state, &presence.serving));
            commands.extend(self.next_table(&state, &presence, cx));
            // As in production, a full disk retries its join rarely. No takeover could finish otherwise.
            let is_due = !cx.may_lack_space || cx.rng.percent(FULL_JOIN_PERCENT);
            if is_due && cx.now_us >= cx.joins_held_until_us {
                commands.extend(joins(&state, &presence.serving));
            }
            let is_due = |command: &Command| match command {
                Command::RemoveDisk { disk } => {
                    !admissions.may_be_added_again(*disk, &cluster.meta, cx)
                }
                _ => true,
            };
            commands.extend(removals(&state, &presence).into_iter().filter(is_due));
        }
        for command in commands {
            cluster.propose(peer, command, cx);
        }
    }

    fn next_absence(&mut self, leader: u64, state: &ClusterState, cx: &Context) -> Option<Command> {
        let limit_us = cx.plan.scenario.rebuild_after_us?;
        let replicas = cx.plan.replicas;
        let now_us = cx.now_us;
        self.absences.observe(leader, state, now_us);
        self.absences.next(state, now_us, limit_us, replicas)
    }

    fn next_table(
        &mut self,
        state: &ClusterState,
        presence: &Presence,
        cx: &mut Context,
    ) -> Option<Command> {
        cx.plan.scenario.rebuild_after_us?;
        let input = PlanInput { state, presence, replicas: cx.plan.replicas };
        let moves = !cx.healing && !cx.is_in_trial && cx.rng.percent(MOVES_PERCENT);
        self.placement.plan(&input, &mut cx.rng);
        if moves {
            self.placement.move_one(state, &mut cx.rng);
        }
        self.placement.next_table(&input)
    }

    /// Returns whether every PG has reached its target placement.
    pub fn is_placed(&self, cx: &Context) -> bool {
        let reached = |record| self.placement.is_reached(record, cx.plan.replicas);
        cx.plan.scenario.rebuild_after_us.is_none() || cx.committed.records.values().all(reached)
    }
}

fn sessions_at(peer: u64, cx: &Context) -> Option<Sessions> {
    let now_ms = cx.now_of(peer).boot_ms;
    Some(cx.nodes[peer].service.as_ref()?.sessions(now_ms))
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
        let target = Target::Disk(disk);
        let reason = RemovalReason::Ordered;
        Command::PgRemove { target, reason, only: Some(rows) }
    };
    only.into_iter().map(remove).collect()
}

fn cancels(state: &ClusterState, present: &BTreeSet<DiskId>) -> Vec<Command> {
    let records = state.tables().values().flat_map(|table| table.records());
    let away = records.filter_map(|record| {
        let is_waiting = |disk: &DiskId| !record.is_in_sync(*disk) && present.contains(disk);
        let must_yield = |joiner| {
            let mut waiting = record.members.iter().map(|one| one.disk).filter(is_waiting);
            waiting.any(|disk| join_rank(state, record, disk) < join_rank(state, record, joiner))
        };
        let joining =
            record.joining.filter(|j| !present.contains(&j.disk) || must_yield(j.disk))?;
        let pg = record.pg;
        let disk = joining.disk;
        let expected = record.epoch;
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
            !record.is_in_sync(m.disk)
                && present.contains(&m.disk)
                && !is_held_out(state, record, m.disk)
        };
        let disks = record.members.iter().filter(out).map(|member| member.disk);
        let disk = disks.min_by_key(|disk| join_rank(state, record, *disk))?;
        Some(JoinItem { pg: record.pg, disk, expected: record.epoch })
    });
    let items: Vec<JoinItem> = items.collect();
    (!items.is_empty()).then_some(Command::PgJoin { items })
}

/// The order in which members join a PG, as in `JoinOrder` of the control process.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum JoinRank {
    /// The PG has too few replicas for a write, and the member can resync within its zone.
    NearSource,
    Normal,
    Excluded,
}

/// Ranks a member by how surely it reaches a source. One that reaches none would keep the other
/// members from joining.
fn join_rank(state: &ClusterState, record: &PgRecord, disk: DiskId) -> JoinRank {
    mutant!(ExcludedPeerJoinsFirst => return JoinRank::Normal);
    if state.faults().exclusion_of(state.disks()[&disk].peer).is_some() {
        return JoinRank::Excluded;
    }
    let zone_of = |disk: &DiskId| &state.peers()[&state.disks()[disk].peer].domains.zone;
    let min_in_sync = usize::from(state.policies()[&record.pg.policy].min_in_sync);
    let lacks_replicas = record.layout.is_none() && record.in_sync.len() < min_in_sync;
    let zone = zone_of(&disk);
    let has_source = !zone.is_empty() && record.in_sync.iter().any(|one| zone_of(one) == zone);
    let is_resync =
        record.members.iter().any(|one| one.disk == disk && one.out_at.0 > 0 && !one.full);
    if lacks_replicas && has_source && is_resync { JoinRank::NearSource } else { JoinRank::Normal }
}

/// Returns whether the disk's peer is excluded, and the PG can be written without it.
fn is_held_out(state: &ClusterState, record: &PgRecord, disk: DiskId) -> bool {
    mutant!(ExcludedPeerResynced => return false);
    let min_in_sync = usize::from(state.policies()[&record.pg.policy].min_in_sync);
    state.faults().exclusion_of(state.disks()[&disk].peer).is_some()
        && record.count(record.in_sync.iter().copied()) >= min_in_sync
}

fn is_away((state, _): (SessionState, u64)) -> bool {
    matches!(state, SessionState::Gone | SessionState::Lapsed)
}
