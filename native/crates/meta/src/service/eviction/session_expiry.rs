//! Marks peers with expired sessions, and unresponsive disks, as down before the leader proposes a
//! command that depends on which disks are available. The control plane marks them too, but some
//! seconds later.

use shoal_types::{DiskId, PeerId};

use crate::local::{set_disk_state, set_down, set_peer_state};
use crate::log_store::LogStore;
use crate::raft::Fatal;
use crate::service::MetaService;
use crate::state::{Command, MemberState, Peer, Severity};

impl<S: LogStore> MetaService<S> {
    /// Proposes to mark every peer with an expired session down. Later proposals are applied after
    /// these.
    pub(super) fn mark_expired_peers(&mut self) -> Result<(), Fatal> {
        let now_ms = self.now.boot_ms;
        if !self.is_leader() {
            return Ok(());
        }
        let Some(state) = self.state() else { return Ok(()) };
        let peers = state.peers().values().filter(|peer| peer.state == MemberState::In);
        let expired: Vec<(PeerId, String)> = peers
            .filter(|peer| self.sessions.is_expired(peer.id, now_ms))
            .map(|peer| (peer.id, peer.name.clone()))
            .collect();
        let is_in_flight = |(peer, _): &(PeerId, String)| {
            let proposed_ms = self.eviction.marked_down_ms.get(peer);
            proposed_ms.is_some_and(|proposed_ms| now_ms - proposed_ms < self.config.retry_ms)
        };
        let new: Vec<_> = expired.into_iter().filter(|one| !is_in_flight(one)).collect();
        for (peer, name) in new {
            self.eviction.marked_down_ms.insert(peer, now_ms);
            self.propose_own(set_peer_state(peer, MemberState::Down))?;
            self.propose_own(Command::RecordEvent {
                severity: Severity::Warn,
                code: "peer_down".into(),
                message: format!("peer {name} is down"),
                subject: format!("peer {name}"),
            })?;
        }
        Ok(())
    }

    /// Proposes to mark a disk down whose store does not respond although its peer is not marked
    /// down. The owner reverts this when the store returns.
    pub(super) fn mark_unresponsive_disk(&mut self, disk: DiskId) -> Result<(), Fatal> {
        let now_ms = self.now.boot_ms;
        let Some(state) = self.state() else { return Ok(()) };
        let owner = state.disks().get(&disk).and_then(|record| state.peers().get(&record.peer));
        // `mark_expired_peers` covers the whole peer in this case. It skips a draining peer, whose
        // state cannot show that it is down.
        let is_marked = |peer: &Peer| {
            peer.state == MemberState::In && self.sessions.is_expired(peer.id, now_ms)
        };
        let down = owner.filter(|peer| !is_marked(peer)).and_then(|_| {
            match state.disks()[&disk].state {
                // It is drained again after it returns.
                MemberState::Draining => Some(set_disk_state(disk, MemberState::Down)),
                _ => set_down(state, disk, true),
            }
        });
        down.map_or(Ok(()), |command| self.propose_own(command))
    }
}
