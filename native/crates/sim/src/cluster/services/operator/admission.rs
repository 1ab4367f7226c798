//! Adds peers to a running cluster. The operator admits them one at a time, each with its disks.

use shoal_meta::state::{ClusterState, Command};
use shoal_types::DiskId;

use crate::cluster::SimCluster;
use crate::cluster::services::bootstrap::{new_disk, new_peer};
use crate::cluster::services::id_of;
use crate::cluster::services::sim_peer::Continuation;

/// Time within which a crashed peer's proposal commits, if it ever does.
const LATE_US: u64 = 5_000_000;

#[derive(Debug)]
pub struct Admissions {
    /// Number of peers that should have joined by now.
    wanted: u64,
    /// Number of peers that were admitted and started.
    admitted: u64,
    /// The time of the last admission command; 0 if there was none.
    proposed_us: u64,
}

impl Admissions {
    pub fn new(founders: u64) -> Self {
        Self { wanted: founders, admitted: founders, proposed_us: 0 }
    }
}

impl SimCluster {
    pub fn fault_add_peer(&mut self) -> bool {
        let peers = self.plan.peers;
        let late_peers = &mut self.services().late_peers;
        let is_one_left = late_peers.wanted < peers;
        late_peers.wanted += u64::from(is_one_left);
        is_one_left
    }

    pub fn admitted_peers(&self) -> u64 {
        self.meta.services().map_or(self.plan.peers, |services| services.late_peers.admitted)
    }

    /// Returns whether the peer was admitted. Only such peers restart after a crash.
    pub fn has_joined(&self, peer: u64) -> bool {
        peer < self.admitted_peers()
    }

    /// Proposes the next admission step. Peers and disks must be added in order, because the
    /// cluster assigns their IDs sequentially.
    pub fn admit_next_peer(&mut self) {
        if self.healing {
            self.services().late_peers.wanted = self.plan.peers;
        }
        for peer in self.plan.founders()..self.services().late_peers.wanted {
            if let Some(command) = self.next_step_of(peer) {
                let by = self.random_peer();
                let now_us = self.now_us;
                self.services().late_peers.proposed_us = now_us;
                return self.propose(by, command, Continuation::Admitted);
            }
        }
    }

    /// Returns whether an admission command may still commit, including one from a crashed peer.
    pub fn is_admitting(&mut self) -> bool {
        let proposed_us = self.services().late_peers.proposed_us;
        if proposed_us > 0 && self.now_us < proposed_us + LATE_US {
            return true;
        }
        let sim_peers = &self.services().sim_peers;
        let mut waiting = sim_peers.iter().flat_map(|sim_peer| sim_peer.process.proposals.values());
        waiting.any(|after| matches!(after, Continuation::Admitted))
    }

    /// Returns whether a repeated `AddDisk` may still commit. If the disk were removed before that, it
    /// would return under an ID that the plan does not have.
    pub fn may_be_added_again(&mut self, disk: DiskId) -> bool {
        self.plan.peer_of(disk) >= self.plan.founders() && self.is_admitting()
    }

    fn next_step_of(&mut self, peer: u64) -> Option<Command> {
        let disks: Vec<DiskId> = self.plan.disks_of(peer);
        // The counter also covers disks that were added and have been removed again.
        let is_missing = |state: &ClusterState, disk: &DiskId| state.counters().disk < disk.0;
        let missing = self.newest(|s| disks.iter().copied().find(|disk| is_missing(s, disk)))?;
        if !self.has_joined(peer) {
            if self.newest(|state| state.peers().contains_key(&id_of(peer))) != Some(true) {
                return Some(Command::AddPeer { peer: new_peer(peer) });
            }
            self.services().late_peers.admitted = peer + 1;
            self.restart_peer(peer);
        }
        missing.map(|disk| Command::AddDisk { disk: new_disk(peer, disk) })
    }
}
