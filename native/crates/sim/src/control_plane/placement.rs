//! A reduced model of `src/placement`: the target members of each PG, and the next table change
//! towards them. It follows the production rules for when a replica may leave, but picks
//! destinations at random.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::insync::PgRecord;
use shoal_meta::state::{ClusterState, Command, MemberState, PgMembers, TableDelta};
use shoal_types::rng::SeededRng;
use shoal_types::{DiskId, PgId, PolicyId};

use super::presence::{Presence, is_away};

#[derive(Default)]
pub struct Placement {
    wanted: BTreeMap<PgId, Vec<DiskId>>,
}

impl Placement {
    /// Replaces target members that are draining or out, as far as other disks are eligible.
    pub fn plan(&mut self, input: &PlanInput<'_>, rng: &mut SeededRng) {
        for record in records(input.state) {
            let now = || record.members.iter().map(|m| m.disk).take(input.replicas).collect();
            let row = self.wanted.entry(record.pg).or_insert_with(now);
            row.retain(|disk| {
                matches!(effective_state(input.state, *disk), MemberState::In | MemberState::Down)
            });
            separate_members(input.state, row, rng);
            while row.len() < input.replicas {
                let Some(disk) = pick_free_disk(input.state, row, rng) else { break };
                row.push(disk);
            }
        }
    }

    /// Moves one replica of a random PG to another disk in the target. Returns whether it did.
    pub fn move_one(&mut self, state: &ClusterState, rng: &mut SeededRng) -> bool {
        let pgs: Vec<PgId> = self.wanted.keys().copied().collect();
        let Some(pg) = rng.pick(&pgs).copied() else { return false };
        let row = self.wanted.get_mut(&pg).expect("the PG was picked from this map");
        let at = rng.below(row.len().max(1) as u64) as usize;
        let Some(disk) = pick_free_disk(state, row, rng) else { return false };
        if at >= row.len() {
            return false;
        }
        row[at] = disk;
        true
    }

    pub fn is_reached(&self, record: &PgRecord, replicas: usize) -> bool {
        let wanted = self.wanted.get(&record.pg);
        let members = record.members.iter().map(|m| &m.disk);
        wanted.is_none_or(|wanted| wanted.len() == replicas && members.eq(wanted.iter()))
    }

    pub fn next_table(&self, input: &PlanInput<'_>) -> Option<Command> {
        let row = |record: &PgRecord| next_row(input, record, self.wanted.get(&record.pg)?);
        let changes: Vec<PgMembers> = records(input.state).filter_map(row).collect();
        let policy = PolicyId(1);
        let algorithm_version = input.state.policies().get(&policy)?.algorithm_version;
        (!changes.is_empty()).then(|| Command::SetPgTable {
            policy,
            expected_map_epoch: input.state.map_epoch(),
            algorithm_version,
            changes: TableDelta(changes),
        })
    }
}

/// The inputs from which the next table change is planned.
pub struct PlanInput<'a> {
    pub state: &'a ClusterState,
    pub presence: &'a Presence,
    /// Replicas per PG.
    pub replicas: usize,
}

fn records(state: &ClusterState) -> impl Iterator<Item = &PgRecord> {
    state.tables().values().flat_map(|table| table.records())
}

/// Returns the worse of a disk's own state and that of its peer.
fn effective_state(state: &ClusterState, disk: DiskId) -> MemberState {
    let Some(disk) = state.disks().get(&disk) else { return MemberState::Out };
    let both = [disk.state, state.peers()[&disk.peer].state];
    let worse = [MemberState::Out, MemberState::Draining, MemberState::Down];
    worse.into_iter().find(|one| both.contains(one)).unwrap_or(MemberState::In)
}

/// Replaces each member whose peer has an earlier one too, as the adoption of a disk can cause.
fn separate_members(state: &ClusterState, row: &mut [DiskId], rng: &mut SeededRng) {
    let peer = |disk: DiskId| state.disks()[&disk].peer;
    for at in 1..row.len() {
        if row[..at].iter().any(|earlier| peer(*earlier) == peer(row[at]))
            && let Some(disk) = pick_free_disk(state, row, rng)
        {
            row[at] = disk;
        }
    }
}

/// Picks a disk that is in, on a peer that has no disk in `row`.
fn pick_free_disk(state: &ClusterState, row: &[DiskId], rng: &mut SeededRng) -> Option<DiskId> {
    let peer = |disk: &DiskId| state.disks()[disk].peer;
    let taken: BTreeSet<_> = row.iter().map(peer).collect();
    let is_free =
        |id: &DiskId| effective_state(state, *id) == MemberState::In && !taken.contains(&peer(id));
    let free: Vec<DiskId> = state.disks().keys().copied().filter(is_free).collect();
    rng.pick(&free).copied()
}

/// Plans the next member list of one PG, as `src/placement/migration/batch.ts` does. New members
/// are added first, and an old replica leaves once they are in sync.
fn next_row(input: &PlanInput<'_>, record: &PgRecord, wanted: &[DiskId]) -> Option<PgMembers> {
    if wanted.is_empty() || !record.is_served_by(|disk| is_available(input, disk)) {
        return None;
    }
    let leaving = leaving_of(input, record, wanted);
    let fills = wanted.iter().filter(|disk| record.member(**disk).is_none());
    if !fills.copied().all(|disk| is_available(input, disk)) {
        return None;
    }
    let now = record.members.iter().map(|m| &m.disk);
    // A leaving member that is wanted again may share its position with its successor.
    let is_same = now.eq(wanted.iter().chain(&leaving))
        && record.count(wanted.iter().copied()) == wanted.len();
    let index = record.pg.index;
    let members = wanted.to_vec();
    (!is_same).then_some(PgMembers { index, members, leaving })
}

fn is_available(input: &PlanInput<'_>, disk: DiskId) -> bool {
    effective_state(input.state, disk) != MemberState::Down
        && input.presence.serving.contains(&disk)
}

/// Returns the old members that must stay for now, as `migration/batch.ts` does. One may leave for
/// each new member that is in sync and available. Out-of-sync members stay if they have no
/// successor, and disks that were given up stay until two members are in sync.
fn leaving_of(input: &PlanInput<'_>, record: &PgRecord, wanted: &[DiskId]) -> Vec<DiskId> {
    let state = input.state;
    let replicas = input.replicas;
    let may_stay = |disk: &DiskId| effective_state(state, *disk) != MemberState::Out;
    let serves = |disk: &&DiskId| record.is_in_sync(**disk) && is_available(input, **disk);
    let settled = wanted.iter().filter(serves).count();
    let left = record.members.iter().map(|m| m.disk).filter(|disk| !wanted.contains(disk));
    let left: Vec<DiskId> = left.collect();
    let is_done = settled == wanted.len();
    let (in_sync, others): (Vec<DiskId>, Vec<DiskId>) =
        left.iter().copied().partition(|disk| record.is_in_sync(*disk));
    let in_sync = in_sync.into_iter().filter(|disk| !is_done || may_stay(disk)).collect();
    let position = |disk: &DiskId| record.member(*disk).map(|member| member.position);
    let is_succeeded =
        |old: &DiskId| wanted.iter().filter(serves).any(|new| position(new) == position(old));
    let kept = match record.layout {
        Some(_) => left
            .iter()
            .copied()
            .filter(|disk| record.is_in_sync(*disk) && !is_succeeded(disk))
            .collect(),
        None => choose(input, in_sync, replicas.saturating_sub(settled)),
    };
    let staying = kept.iter().filter(|disk| may_stay(disk)).count();
    let holes = replicas.saturating_sub(wanted.len() + staying);
    let back = choose(input, others.into_iter().filter(may_stay).collect(), holes);
    let is_alone =
        record.count_in_sync(|disk| is_available(input, disk)) < replicas.min(record.needed() + 1);
    let is_older = |disk: &DiskId| {
        is_alone && state.maintenance().given_up.contains(disk) && record.has_valid_data(*disk)
    };
    let stays = |disk: &DiskId| kept.contains(disk) || back.contains(disk) || is_older(disk);
    left.into_iter().filter(stays).collect()
}

/// Reduces `kept` to `count` disks, as `migration/leaving-members.ts` does. Unavailable disks are
/// dropped first, then those that are out, then those that are draining.
fn choose(input: &PlanInput<'_>, mut kept: Vec<DiskId>, count: usize) -> Vec<DiskId> {
    let drop_priority = |disk: DiskId| match effective_state(input.state, disk) {
        _ if !is_available(input, disk) => 3,
        MemberState::Out => 2,
        MemberState::Draining => 1,
        MemberState::In | MemberState::Down => 0,
    };
    while kept.len() > count {
        let heaviest = (0..kept.len()).max_by_key(|at| drop_priority(kept[*at]));
        kept.remove(heaviest.expect("the list is not empty"));
    }
    kept
}

/// Filters out the disks whose data no other disk could hold, because giving them up gains nothing.
/// Mirrors `worthGivingUp` in `src/daemon/reconcile/absences.ts`.
pub fn worth_giving_up(state: &ClusterState, gone: &[DiskId], replicas: usize) -> Vec<DiskId> {
    let away = |disk: DiskId| gone.contains(&disk) || is_away(state, &state.disks()[&disk]);
    let is_place = |disk: &DiskId| !away(*disk) && effective_state(state, *disk) == MemberState::In;
    let peers = state.disks().keys().filter(|d| is_place(d)).map(|d| state.disks()[d].peer);
    let eligible_peers = peers.collect::<BTreeSet<_>>().len().min(replicas);
    let mut movable = BTreeSet::new();
    let mut stuck = BTreeSet::new();
    for record in records(state) {
        let stays = |disk: &DiskId| !away(*disk) && state.disks()[disk].state != MemberState::Out;
        let left = record.members.iter().filter(|m| stays(&m.disk)).count();
        if left >= replicas {
            continue;
        }
        let found = if left < eligible_peers { &mut movable } else { &mut stuck };
        found.extend(record.members.iter().map(|m| m.disk).filter(|disk| gone.contains(disk)));
    }
    let helps = |disk: &DiskId| movable.contains(disk) || !stuck.contains(disk);
    gone.iter().copied().filter(helps).collect()
}
