//! Gives up disks that have been down for too long, so that they are rebuilt elsewhere, and takes
//! them back when they return. Mirrors `src/daemon/reconcile/absences.ts`.

use std::collections::BTreeMap;

use shoal_meta::state::{ClusterState, Command, Disk, MemberState};
use shoal_types::{DiskId, PeerId};

use super::placement::worth_giving_up;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Peer(PeerId),
    Disk(DiskId),
}

/// The leader's timers for absent peers and disks. A new leader restarts them.
#[derive(Default)]
pub struct Absences {
    leader: u64,
    /// The start of each absence in the cluster state, and the virtual time when it was first
    /// observed.
    seen: BTreeMap<Subject, (u64, u64)>,
}

impl Absences {
    pub fn observe(&mut self, leader: u64, state: &ClusterState, now_us: u64) {
        let before = std::mem::take(&mut self.seen);
        let before = if self.leader == leader { before } else { BTreeMap::new() };
        self.leader = leader;
        let peers = state
            .maintenance()
            .peers_down
            .iter()
            .map(|(peer, since)| (Subject::Peer(*peer), since));
        let disks = state
            .maintenance()
            .disks_down
            .iter()
            .map(|(disk, since)| (Subject::Disk(*disk), since));
        for (subject, since) in peers.chain(disks) {
            let first_us =
                before.get(&subject).filter(|known| known.0 == *since).map(|known| known.1);
            self.seen.insert(subject, (*since, first_us.unwrap_or(now_us)));
        }
    }

    /// Returns the next command, if any. Taking disks back has priority over giving disks up.
    pub fn next(
        &self,
        state: &ClusterState,
        now_us: u64,
        limit_us: u64,
        replicas: usize,
    ) -> Option<Command> {
        let is_in = |disk: &Disk| state.peers()[&disk.peer].state == MemberState::In;
        let upkeep = state.maintenance();
        let is_back = |disk: &&Disk| {
            upkeep.given_up.contains(&disk.id) && !upkeep.disks_down.contains_key(&disk.id)
        };
        let back = state.disks().values().filter(is_back).filter(|disk| is_in(disk));
        let back: Vec<DiskId> = back.map(|disk| disk.id).collect();
        if !back.is_empty() {
            return Some(Command::TakeBackDisks { disks: back });
        }
        let is_overdue = |subject: Subject| {
            self.seen.get(&subject).is_some_and(|seen| seen.1 + limit_us <= now_us)
        };
        let is_gone = |disk: &&Disk| {
            let alone = is_overdue(Subject::Disk(disk.id)) && is_in(disk);
            matches!(disk.state, MemberState::In | MemberState::Down)
                && (is_overdue(Subject::Peer(disk.peer)) || alone)
        };
        let gone: Vec<DiskId> = state.disks().values().filter(is_gone).map(|d| d.id).collect();
        let disks = worth_giving_up(state, &gone, replicas);
        (!disks.is_empty()).then_some(Command::GiveUpDisks { disks })
    }
}
