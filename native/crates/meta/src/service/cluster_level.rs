//! Enforces the cluster level (`docs/internals/formats/meta.md`, "Levels"). A committed command
//! halts every peer that does not know it. The leader therefore proposes no command above the
//! cluster's level, and raises the level only when all peers support it.

use shoal_types::PeerId;

use crate::log_store::LogStore;
use crate::service::MetaService;
use crate::state::{ClusterState, Command, Fault, Kind, Rejection};

impl<S: LogStore> MetaService<S> {
    /// Returns the rejection for a command that the cluster level does not allow yet.
    pub(super) fn check_level(&self, command: &Command) -> Option<Rejection> {
        let state = self.state()?;
        if let Command::SetClusterLevel { level } = command {
            return self.check_upgrade(state, *level);
        }
        let needed = command.level();
        let level = state.level();
        (needed > level).then_some(Rejection::Level { needed, level })
    }

    /// Peers report their level with each lease renewal. A peer that has not reported to this
    /// leader blocks the upgrade, because it could return to a log that it cannot read.
    fn check_upgrade(&self, state: &ClusterState, level: u32) -> Option<Rejection> {
        if level > self.config.level {
            return Some(Rejection::Invalid { what: Kind::Cluster, fault: Fault::Unsupported });
        }
        let is_behind = |peer: &PeerId| self.sessions.level_of(*peer) < level;
        let peers: Vec<PeerId> = state.peers().keys().copied().filter(is_behind).collect();
        (!peers.is_empty()).then_some(Rejection::Behind { level, peers })
    }
}
