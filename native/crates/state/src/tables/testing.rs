//! Lets tests put a state into conditions that would take many commands to reach.

use crate::fixture::Cluster;
use crate::{ClusterState, Losses};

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

    /// Enables every iSCSI target without a check, as a command at cluster level 1 could.
    pub fn enable_targets(&mut self) {
        self.state.iscsi.targets.iter_mut().for_each(|target| target.is_enabled = true);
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
