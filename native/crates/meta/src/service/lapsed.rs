//! Peers whose sessions are over are marked as down before anything is decided that counts on who is there. The
//! control plane does it, too, some seconds later.

use shoal_types::{DiskId, PeerId};

use super::meta_service::MetaService;
use crate::local::{set_disk_state, set_down, set_peer_state};
use crate::log_store::LogStore;
use crate::raft::Fatal;
use crate::state::{Command, MemberState, Peer, Proposal, Severity};

impl<S: LogStore> MetaService<S> {
    /// As the leader: what is proposed next is applied after it.
    pub(super) fn mark_lapsed(&mut self) -> Result<(), Fatal> {
        let now_ms = self.now.boot_ms;
        let Some(state) = self.state().filter(|_| self.is_leader()) else { return Ok(()) };
        let peers = state.peers().values().filter(|peer| peer.state == MemberState::In);
        let lapsed: Vec<(PeerId, String)> = peers
            .filter(|peer| self.sessions.is_over(peer.id, now_ms))
            .map(|peer| (peer.id, peer.name.clone()))
            .collect();
        let is_on_its_way = |(peer, _): &(PeerId, String)| {
            let told_ms = self.marked_down.get(peer);
            told_ms.is_some_and(|told_ms| now_ms - told_ms < self.config.retry_ms)
        };
        let new: Vec<_> = lapsed.into_iter().filter(|one| !is_on_its_way(one)).collect();
        for (peer, name) in new {
            self.marked_down.insert(peer, now_ms);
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

    /// A store that does not answer, while its peer is there as far as the state says. One that comes back takes
    /// it back by itself.
    pub(super) fn mark_silent(&mut self, disk: DiskId) -> Result<(), Fatal> {
        let now_ms = self.now.boot_ms;
        let Some(state) = self.state() else { return Ok(()) };
        let owner = state.disks().get(&disk).and_then(|record| state.peers().get(&record.peer));
        // Marked as a whole (`mark_lapsed`). Of a peer that drains its own standing does not say that it died.
        let is_marked =
            |peer: &Peer| peer.state == MemberState::In && self.sessions.is_over(peer.id, now_ms);
        let down = owner.filter(|peer| !is_marked(peer)).and_then(|_| {
            match state.disks()[&disk].state {
                // It is left all the same when it is back.
                MemberState::Draining => Some(set_disk_state(disk, MemberState::Down)),
                _ => set_down(state, disk, true),
            }
        });
        down.map_or(Ok(()), |command| self.propose_own(command))
    }

    pub(super) fn propose_own(&mut self, command: Command) -> Result<(), Fatal> {
        let (id, own) = (self.proposals.fresh_id(), self.config.peer);
        self.propose_as_leader(own, Proposal { id, time_ms: self.now.wall_ms, command })
    }
}
