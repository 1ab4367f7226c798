//! Where the groups shall lie, and the next step on the way there: `src/placement` and
//! `src/daemon/reconcile` in small. What is safe is decided as they do it; where something moves to, by
//! chance.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::insync::PgRecord;
use shoal_meta::state::{ClusterState, Command, MemberState, PgMembers, TableDelta};
use shoal_types::rng::SeededRng;
use shoal_types::{DiskId, PgId, PolicyId};

use super::presence::{Presence, is_away};

#[derive(Default)]
pub struct Places {
    wanted: BTreeMap<PgId, Vec<DiskId>>,
}

/// What a table's step is decided by.
pub struct Seen<'a> {
    pub state: &'a ClusterState,
    pub there: &'a Presence,
    /// Copies of each group.
    pub width: usize,
}

impl Places {
    /// Members whose disks are drained or out are followed by others, as far as there is a place.
    pub fn plan(&mut self, seen: &Seen<'_>, rng: &mut SeededRng) {
        for record in records(seen.state) {
            let now = || record.members.iter().map(|m| m.disk).take(seen.width).collect();
            let row = self.wanted.entry(record.pg).or_insert_with(now);
            row.retain(|disk| {
                matches!(standing(seen.state, *disk), MemberState::In | MemberState::Down)
            });
            while row.len() < seen.width {
                let Some(disk) = free_place(seen.state, row, rng) else { break };
                row.push(disk);
            }
        }
    }

    /// One copy of some group shall lie elsewhere.
    pub fn move_one(&mut self, state: &ClusterState, rng: &mut SeededRng) -> bool {
        let pgs: Vec<PgId> = self.wanted.keys().copied().collect();
        let Some(pg) = rng.pick(&pgs).copied() else { return false };
        let row = self.wanted.get_mut(&pg).expect("one of its own");
        let at = rng.below(row.len().max(1) as u64) as usize;
        let Some(disk) = free_place(state, row, rng).filter(|_| at < row.len()) else {
            return false;
        };
        row[at] = disk;
        true
    }

    pub fn is_reached(&self, record: &PgRecord, width: usize) -> bool {
        let wanted = self.wanted.get(&record.pg);
        let members = record.members.iter().map(|m| &m.disk);
        wanted.is_none_or(|wanted| wanted.len() == width && members.eq(wanted.iter()))
    }

    pub fn next_table(&self, seen: &Seen<'_>) -> Option<Command> {
        let row = |record: &PgRecord| next_row(seen, record, self.wanted.get(&record.pg)?);
        let changes: Vec<PgMembers> = records(seen.state).filter_map(row).collect();
        let policy = PolicyId(1);
        let algorithm_version = seen.state.policies().get(&policy)?.algorithm_version;
        (!changes.is_empty()).then(|| Command::SetPgTable {
            policy,
            expected_map_epoch: seen.state.map_epoch(),
            algorithm_version,
            changes: TableDelta(changes),
        })
    }
}

fn records(state: &ClusterState) -> impl Iterator<Item = &PgRecord> {
    state.tables().values().flat_map(|table| table.records())
}

/// A disk is no better off than its peer.
fn standing(state: &ClusterState, disk: DiskId) -> MemberState {
    let Some(disk) = state.disks().get(&disk) else { return MemberState::Out };
    let both = [disk.state, state.peers()[&disk.peer].state];
    let worse = [MemberState::Out, MemberState::Draining, MemberState::Down];
    worse.into_iter().find(|one| both.contains(one)).unwrap_or(MemberState::In)
}

/// On a peer that has no other copy.
fn free_place(state: &ClusterState, row: &[DiskId], rng: &mut SeededRng) -> Option<DiskId> {
    let peer = |disk: &DiskId| state.disks()[disk].peer;
    let taken: BTreeSet<_> = row.iter().map(peer).collect();
    let is_free =
        |id: &DiskId| standing(state, *id) == MemberState::In && !taken.contains(&peer(id));
    let free: Vec<DiskId> = state.disks().keys().copied().filter(is_free).collect();
    rng.pick(&free).copied()
}

/// `look` in `src/placement/migration/batch.ts`: successors first; a copy goes once they are in sync.
fn next_row(seen: &Seen<'_>, record: &PgRecord, wanted: &[DiskId]) -> Option<PgMembers> {
    let is_source = |disk: &DiskId| is_there(seen, *disk) && record.has_valid_data(*disk);
    if wanted.is_empty() || !record.in_sync.iter().any(is_source) {
        return None;
    }
    let leaving = leaving_of(seen, record, wanted);
    let fills = wanted.iter().filter(|disk| record.member(**disk).is_none());
    if !fills.copied().all(|disk| is_there(seen, disk)) {
        return None;
    }
    let now = record.members.iter().map(|m| &m.disk);
    let is_same = now.eq(wanted.iter().chain(&leaving));
    let (index, members) = (record.pg.index, wanted.to_vec());
    (!is_same).then_some(PgMembers { index, members, leaving })
}

fn is_there(seen: &Seen<'_>, disk: DiskId) -> bool {
    standing(seen.state, disk) != MemberState::Down && seen.there.serving.contains(&disk)
}

/// `leavingOf` there: for each one that leaves another is in sync, and there. Where nobody will succeed
/// them, those out of sync stay as well; so do those that were only away for too long, until two are in sync.
fn leaving_of(seen: &Seen<'_>, record: &PgRecord, wanted: &[DiskId]) -> Vec<DiskId> {
    let (state, width) = (seen.state, seen.width);
    let may_stay = |disk: &DiskId| standing(state, *disk) != MemberState::Out;
    let serves = |disk: &&DiskId| record.is_in_sync(**disk) && is_there(seen, **disk);
    let settled = wanted.iter().filter(serves).count();
    let left = record.members.iter().map(|m| m.disk).filter(|disk| !wanted.contains(disk));
    let left: Vec<DiskId> = left.collect();
    let is_done = settled == wanted.len();
    let (in_sync, others): (Vec<DiskId>, Vec<DiskId>) =
        left.iter().copied().partition(|disk| record.is_in_sync(*disk));
    let in_sync = in_sync.into_iter().filter(|disk| !is_done || may_stay(disk)).collect();
    let kept = choose(seen, in_sync, width.saturating_sub(settled));
    let staying = kept.iter().filter(|disk| may_stay(disk)).count();
    let holes = width.saturating_sub(wanted.len() + staying);
    let back = choose(seen, others.into_iter().filter(may_stay).collect(), holes);
    let is_alone = record.in_sync.iter().filter(|d| is_there(seen, **d)).count() < width.min(2);
    let is_older = |disk: &DiskId| {
        is_alone && state.maintenance().given_up.contains(disk) && record.has_valid_data(*disk)
    };
    let stays = |disk: &DiskId| kept.contains(disk) || back.contains(disk) || is_older(disk);
    left.into_iter().filter(stays).collect()
}

/// `chooseLeaving`: before all goes who is away; then what is out; then what is drained.
fn choose(seen: &Seen<'_>, mut kept: Vec<DiskId>, count: usize) -> Vec<DiskId> {
    let burden = |disk: DiskId| match standing(seen.state, disk) {
        _ if !is_there(seen, disk) => 3,
        MemberState::Out => 2,
        MemberState::Draining => 1,
        MemberState::In | MemberState::Down => 0,
    };
    while kept.len() > count {
        let heaviest = (0..kept.len()).max_by_key(|at| burden(kept[*at]));
        kept.remove(heaviest.expect("there is more than none"));
    }
    kept
}

/// `ofHelp` in `src/daemon/reconcile/absences.ts`: where nothing else could hold the data, giving up a copy would
/// help nobody.
pub fn of_help(state: &ClusterState, gone: &[DiskId], width: usize) -> Vec<DiskId> {
    let away = |disk: DiskId| gone.contains(&disk) || is_away(state, &state.disks()[&disk]);
    let is_place = |disk: &DiskId| !away(*disk) && standing(state, *disk) == MemberState::In;
    let peers = state.disks().keys().filter(|d| is_place(d)).map(|d| state.disks()[d].peer);
    let places = peers.collect::<BTreeSet<_>>().len().min(width);
    let (mut movable, mut stuck) = (BTreeSet::new(), BTreeSet::new());
    for record in records(state) {
        let stays = |disk: &DiskId| !away(*disk) && state.disks()[disk].state != MemberState::Out;
        let left = record.members.iter().filter(|m| stays(&m.disk)).count();
        if left >= width {
            continue;
        }
        let found = if left < places { &mut movable } else { &mut stuck };
        found.extend(record.members.iter().map(|m| m.disk).filter(|disk| gone.contains(disk)));
    }
    let helps = |disk: &DiskId| movable.contains(disk) || !stuck.contains(disk);
    gone.iter().copied().filter(helps).collect()
}
