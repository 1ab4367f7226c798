//! Enforces the cluster level (`docs/internals/formats/meta.md`, "Levels"). A committed command
//! halts every peer that does not know it. The leader therefore proposes no command above the
//! cluster's level, and raises the level only when all peers support it.

use shoal_types::{PeerId, mutant};

use crate::log_store::LogStore;
use crate::raft::Fatal;
use crate::service::{MetaService, ProposeRefused, ServiceMessage};
use crate::state::{ClusterState, Command, Rejection};

impl<S: LogStore> MetaService<S> {
    /// Returns the rejection for a command that the cluster level does not allow yet.
    pub(super) fn check_level(&self, command: &Command) -> Option<Rejection> {
        let state = self.state()?;
        if let Command::SetClusterLevel { level } = command {
            return self.check_upgrade(state, *level);
        }
        mutant!(CommandAboveLevel => return None);
        state.check_level(command).err()
    }

    /// Handles a message that needs the level `needed`, which this version lacks. If it is a proposal, the
    /// proposer receives an answer, and does not have to wait for its deadline.
    pub(super) fn on_newer_message(
        &mut self,
        from: PeerId,
        bytes: &[u8],
        needed: u32,
    ) -> Result<(), Fatal> {
        let Some(id) = ServiceMessage::peek_proposal_id(bytes) else { return Ok(()) };
        let why = match self.state() {
            Some(state) if self.is_leader() => {
                let outcome = Err(Rejection::Level { needed, level: state.level() });
                ProposeRefused::Rejected { outcome }
            }
            _ => ProposeRefused::NotLeader { leader: self.leader().map_or(0, |leader| leader.0) },
        };
        self.send(from, ServiceMessage::NotProposed { id, why });
        Ok(())
    }

    fn check_upgrade(&self, state: &ClusterState, level: u32) -> Option<Rejection> {
        let peers = self.peers_below(state, level);
        (!peers.is_empty()).then_some(Rejection::Behind { level, peers })
    }

    /// Returns the peers that may not support `level`, which can include the leader. A peer reports its
    /// level with each renewal, and the report ends with the lease, because an absent peer may have
    /// been downgraded.
    fn peers_below(&self, state: &ClusterState, level: u32) -> Vec<PeerId> {
        mutant!(LevelRaisedEarly => return Vec::new());
        let is_behind = |peer: &PeerId| {
            let is_present = self.sessions.is_held(*peer, self.now.boot_ms);
            mutant!(LevelOfAbsentPeerTrusted => let is_present = true);
            !is_present || self.sessions.level_of(*peer) < level
        };
        state.peers().keys().copied().filter(is_behind).collect()
    }
}
