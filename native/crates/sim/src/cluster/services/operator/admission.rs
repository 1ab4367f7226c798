//! Peers that join long after the others: people let them in one after the other, each with its disks.

use shoal_meta::state::{ClusterState, Command};
use shoal_types::DiskId;

use crate::cluster::SimCluster;
use crate::cluster::services::bootstrap::{new_disk, new_peer};
use crate::cluster::services::id_of;
use crate::cluster::services::sim_peer::After;

/// What a peer asked for is decided so long after its death, if at all.
const LATE_US: u64 = 5_000_000;

#[derive(Debug)]
pub struct Newcomers {
    /// Peers that shall be there.
    wanted: u64,
    /// Peers that were let in, and started.
    here: u64,
    /// When the last one was asked for; 0: none was.
    asked_us: u64,
}

impl Newcomers {
    pub fn new(founders: u64) -> Self {
        Self { wanted: founders, here: founders, asked_us: 0 }
    }
}

impl SimCluster {
    pub fn fault_newcomer(&mut self) -> bool {
        let peers = self.plan.peers;
        let newcomers = &mut self.services().newcomers;
        let is_one_left = newcomers.wanted < peers;
        newcomers.wanted += u64::from(is_one_left);
        is_one_left
    }

    pub fn peers_here(&self) -> u64 {
        self.record.services().map_or(self.plan.peers, |services| services.newcomers.here)
    }

    /// Whoever did comes back after each crash.
    pub fn has_joined(&self, peer: u64) -> bool {
        peer < self.peers_here()
    }

    /// The next step of whoever is next: NAMES ARE GIVEN IN ORDER, to peers and disks alike.
    pub fn let_in(&mut self) {
        if self.healing {
            self.services().newcomers.wanted = self.plan.peers;
        }
        for peer in self.plan.founders()..self.services().newcomers.wanted {
            if let Some(command) = self.next_step_of(peer) {
                let (by, now_us) = (self.some_peer(), self.now_us);
                self.services().newcomers.asked_us = now_us;
                return self.propose(by, command, After::LetIn);
            }
        }
    }

    /// Somebody waits for an answer, or did and died: it may be let in once more.
    pub fn is_letting_in(&mut self) -> bool {
        let asked_us = self.services().newcomers.asked_us;
        if asked_us > 0 && self.now_us < asked_us + LATE_US {
            return true;
        }
        let stations = &self.services().stations;
        let mut waiting = stations.iter().flat_map(|station| station.process.proposals.values());
        waiting.any(|after| matches!(after, After::LetIn))
    }

    fn next_step_of(&mut self, peer: u64) -> Option<Command> {
        let disks: Vec<DiskId> = self.plan.disks_of(peer);
        // One that was let go again has had its name.
        let is_missing = |state: &ClusterState, disk: &DiskId| state.counters().disk < disk.0;
        let missing = self.newest(|s| disks.iter().copied().find(|disk| is_missing(s, disk)))?;
        if !self.has_joined(peer) {
            if self.newest(|state| state.peers().contains_key(&id_of(peer))) != Some(true) {
                return Some(Command::AddPeer { peer: new_peer(peer) });
            }
            self.services().newcomers.here = peer + 1;
            self.restart_peer(peer);
        }
        missing.map(|disk| Command::AddDisk { disk: new_disk(peer, disk) })
    }
}
