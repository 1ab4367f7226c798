//! Lets tests put a state into conditions that would take many commands to reach.

use crate::fixture::Cluster;
use crate::{ClusterState, Losses, RecoveryInventory};

impl ClusterState {
    /// Overrides the cluster level.
    pub fn at_level(mut self, level: u32) -> Self {
        self.journal.level = level;
        self
    }
}

impl Cluster {
    /// Sets the cluster time, without moving any deadline.
    pub fn set_time(&mut self, time_ms: u64) {
        self.state.journal.time_ms = time_ms;
    }

    /// Lets `ms` of cluster time pass.
    pub fn wait(&mut self, ms: u64) {
        self.state.journal.time_ms += ms;
    }

    /// Returns the inventory of a recovery.
    pub fn inventory_mut(&mut self) -> &mut RecoveryInventory {
        &mut self.state.history.inventory
    }

    /// Returns the records of lost data.
    pub fn losses_mut(&mut self) -> &mut Losses {
        &mut self.state.losses
    }
}

/// Encodes all that a rejected command must leave as it is.
pub fn content(mut state: ClusterState) -> Vec<u8> {
    state.journal.index = 0;
    state.journal.time_ms = 0;
    state.outcomes = Default::default();
    state.encode()
}
