//! Applies the commands that add, change and remove peers.

use shoal_types::PeerId;

use crate::state::limits::PEERS_MAX;
use crate::state::{
    Applied, ClusterState, Command, Kind, NewPeer, Outcome, Peer, Rejection, Severity, Touched,
    Volume, check_addresses, check_name,
};

impl ClusterState {
    pub(super) fn peer(&self, id: PeerId) -> Result<&Peer, Rejection> {
        self.peers.get(&id).ok_or(Rejection::NotFound { what: Kind::Peer, id: id.0 })
    }

    pub(super) fn check_new_peer(&self, peer: &NewPeer) -> Result<(), Rejection> {
        peer.check()?;
        let taken = |p: &&Peer| p.name == peer.name || p.public_key == peer.public_key;
        if let Some(other) = self.peers.values().find(taken) {
            return Err(Rejection::Exists { what: Kind::Peer, id: other.id.0 });
        }
        if self.peers.len() >= PEERS_MAX {
            return Err(Rejection::Limit { what: Kind::Peer, max: PEERS_MAX as u64 });
        }
        Ok(())
    }

    pub(in crate::state) fn add_peer(&mut self, peer: &NewPeer) -> Outcome {
        self.check_new_peer(peer)?;
        self.counters.peer += 1;
        let id = PeerId(self.counters.peer);
        self.history.admit(peer.public_key);
        self.peers.insert(id, peer.clone().into_peer(id, self.time_ms));
        self.touch(Touched::Peer(id));
        let message = format!("{} joined the cluster", peer.name);
        self.push_event(Severity::Info, "peer_added", message, format!("peer {}", id.0));
        Ok(Applied::Peer { peer: id })
    }

    pub(in crate::state) fn update_peer(&mut self, id: PeerId, command: &Command) -> Outcome {
        let Command::UpdatePeer { name, addresses, domains, state, maintenance_until_ms, .. } =
            command
        else {
            unreachable!("dispatched by variant");
        };
        let mut peer = self.peer(id)?.clone();
        if let Some(name) = name {
            check_name(Kind::Peer, name)?;
            if let Some(other) = self.peers.values().find(|p| p.name == *name && p.id != id) {
                return Err(Rejection::Exists { what: Kind::Peer, id: other.id.0 });
            }
            peer.name.clone_from(name);
        }
        if let Some(addresses) = addresses {
            check_addresses(addresses)?;
            peer.addresses.clone_from(addresses);
        }
        if let Some(domains) = domains {
            domains.check()?;
            peer.domains.clone_from(domains);
        }
        peer.state = state.unwrap_or(peer.state);
        peer.maintenance_until_ms = maintenance_until_ms.unwrap_or(peer.maintenance_until_ms);
        if self.peers[&id] != peer {
            self.track_peer_state(id, peer.state);
            self.peers.insert(id, peer);
            self.touch(Touched::Peer(id));
        }
        Ok(Applied::Done)
    }

    pub(in crate::state) fn remove_peer(&mut self, id: PeerId) -> Outcome {
        let (name, key) = self.peer(id).map(|peer| (peer.name.clone(), peer.public_key))?;
        if let Some((by, by_id)) = self.needs_peer(id) {
            return Err(Rejection::InUse { what: Kind::Peer, id: id.0, by, by_id });
        }
        self.history.remove(id, key);
        self.forget_peer(id);
        self.forget_access_of(id);
        self.touch(Touched::Peer(id));
        let message = format!("{name} was removed from the cluster");
        self.push_event(Severity::Info, "peer_removed", message, format!("peer {}", id.0));
        Ok(Applied::Done)
    }

    /// Removes the peers that were lost before a restore from disks, once nothing depends on them.
    /// Returns their IDs.
    pub(in crate::state) fn forget_lost_peers(&mut self) -> Vec<PeerId> {
        let is_needed = |id: PeerId| match self.level {
            1 => self.voters.contains(id) || self.disks_of(id).next().is_some(),
            _ => self.needs_peer(id).is_some(),
        };
        let gone: Vec<PeerId> =
            self.restored.lost_peers.iter().copied().filter(|id| !is_needed(*id)).collect();
        for &id in &gone {
            self.forget_peer(id);
            if self.level >= 2 {
                self.forget_access_of(id);
            }
        }
        gone
    }

    fn forget_peer(&mut self, id: PeerId) {
        self.peers.remove(&id);
        self.services.iter_mut().for_each(|service| service.forget_peer(id, self.time_ms));
        self.maintenance.forget_peer(id);
        self.faults.forget_peer(id);
        self.restored.lost_peers.remove(&id);
    }

    /// Removes the records by which a peer has served clients.
    fn forget_access_of(&mut self, id: PeerId) {
        self.api.endpoints.remove(&id);
        self.iscsi.forget_peer(id);
        self.volumes.remove_where(|volume| volume.reader == Some(id));
        for volume in self.volumes.select_mut(|volume| !volume.fenced.is_empty()) {
            volume.fenced.retain(|fenced| fenced.peer != id);
        }
    }

    fn needs_peer(&self, id: PeerId) -> Option<(Kind, u64)> {
        if self.voters.contains(id) {
            return Some((Kind::Voter, id.0));
        }
        if let Some(disk) = self.disks_of(id).next() {
            return Some((Kind::Disk, disk.id.0));
        }
        let holds = |v: &&Volume| v.attachment_of(id).is_some();
        self.volumes.values().find(holds).map(|volume| (Kind::Volume, volume.id.0))
    }
}
