//! Who has been away for too long is given up, who is back is taken back (`src/daemon/reconcile/absences.ts`).

use std::collections::BTreeMap;

use shoal_meta::state::{ClusterState, Command, Disk, MemberState};
use shoal_types::{DiskId, PeerId};

use super::placement::of_help;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Who {
    Peer(PeerId),
    Disk(DiskId),
}

/// Counted by whoever leads, from when it first saw the absence. A new leader counts from nothing.
#[derive(Default)]
pub struct Absences {
    leader: u64,
    /// As the state tells its beginning, and when it was first seen here.
    seen: BTreeMap<Who, (u64, u64)>,
}

impl Absences {
    pub fn look(&mut self, leader: u64, state: &ClusterState, now_us: u64) {
        let before = std::mem::take(&mut self.seen);
        let before = if self.leader == leader { before } else { BTreeMap::new() };
        self.leader = leader;
        let peers =
            state.maintenance().peers_down.iter().map(|(peer, since)| (Who::Peer(*peer), since));
        let disks =
            state.maintenance().disks_down.iter().map(|(disk, since)| (Who::Disk(*disk), since));
        for (who, since) in peers.chain(disks) {
            let first_us = before.get(&who).filter(|known| known.0 == *since).map(|known| known.1);
            self.seen.insert(who, (*since, first_us.unwrap_or(now_us)));
        }
    }

    /// Those that came back first.
    pub fn next(
        &self,
        state: &ClusterState,
        now_us: u64,
        limit_us: u64,
        width: usize,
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
        let is_over =
            |who: Who| self.seen.get(&who).is_some_and(|seen| seen.1 + limit_us <= now_us);
        let is_gone = |disk: &&Disk| {
            let alone = is_over(Who::Disk(disk.id)) && is_in(disk);
            matches!(disk.state, MemberState::In | MemberState::Down)
                && (is_over(Who::Peer(disk.peer)) || alone)
        };
        let gone: Vec<DiskId> = state.disks().values().filter(is_gone).map(|d| d.id).collect();
        let disks = of_help(state, &gone, width);
        (!disks.is_empty()).then_some(Command::GiveUpDisks { disks })
    }
}
