//! A cache of the peers' addresses and the disks' owners. The supervisor copies them from the
//! cluster state, so that other threads can dial without locking that state.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{PoisonError, RwLock};

use shoal_types::{DiskId, PeerId};
use shoal_wire::identity::PublicKey;

/// The identity and addresses of one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    pub peer: PeerId,
    pub key: PublicKey,
    /// The `host:port` addresses of its data process, in order of preference.
    pub addresses: Vec<String>,
}

#[derive(Debug, Default)]
struct Tables {
    peers: HashMap<PeerId, PeerAddress>,
    owners: HashMap<DiskId, PeerId>,
    hosts: HashSet<IpAddr>,
}

/// The address cache that all threads share.
#[derive(Debug, Default)]
pub struct AddressBook {
    tables: RwLock<Tables>,
}

impl AddressBook {
    /// Replaces the entire contents atomically.
    pub fn replace(
        &self,
        peers: impl IntoIterator<Item = PeerAddress>,
        owners: impl IntoIterator<Item = (DiskId, PeerId)>,
    ) {
        let peers: HashMap<_, _> = peers.into_iter().map(|peer| (peer.peer, peer)).collect();
        let addresses = peers.values().flat_map(|peer| &peer.addresses);
        let sockets = addresses.filter_map(|address| address.parse::<SocketAddr>().ok());
        let hosts = sockets.map(|socket| socket.ip().to_canonical()).collect();
        let tables = Tables { peers, owners: owners.into_iter().collect(), hosts };
        *self.tables.write().unwrap_or_else(PoisonError::into_inner) = tables;
    }

    /// Looks up a peer.
    pub fn peer(&self, peer: PeerId) -> Option<PeerAddress> {
        let tables = self.tables.read().unwrap_or_else(PoisonError::into_inner);
        tables.peers.get(&peer).cloned()
    }

    /// Returns the addresses of all peers except `peer`.
    pub fn addresses_except(&self, peer: PeerId) -> Vec<String> {
        let tables = self.tables.read().unwrap_or_else(PoisonError::into_inner);
        let others = tables.peers.values().filter(|one| one.peer != peer);
        others.flat_map(|one| one.addresses.iter().cloned()).collect()
    }

    /// Returns whether a peer has registered this IP address. Host names are not resolved.
    pub fn has_host(&self, host: IpAddr) -> bool {
        let tables = self.tables.read().unwrap_or_else(PoisonError::into_inner);
        tables.hosts.contains(&host.to_canonical())
    }

    /// Returns the ID of the peer that has `disk`.
    pub fn owner_id(&self, disk: DiskId) -> Option<PeerId> {
        self.tables.read().unwrap_or_else(PoisonError::into_inner).owners.get(&disk).copied()
    }

    /// Returns whether `disk` is in the topology map.
    pub fn has_disk(&self, disk: DiskId) -> bool {
        let tables = self.tables.read().unwrap_or_else(PoisonError::into_inner);
        tables.owners.contains_key(&disk)
    }

    /// Looks up the peer that owns `disk`.
    pub fn owner(&self, disk: DiskId) -> Option<PeerAddress> {
        let tables = self.tables.read().unwrap_or_else(PoisonError::into_inner);
        tables.peers.get(tables.owners.get(&disk)?).cloned()
    }
}
