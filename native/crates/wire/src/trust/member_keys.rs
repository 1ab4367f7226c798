//! The mapping from public keys to peers. The runtime updates it, and every TLS handshake consults
//! it. Here a member is a peer of the cluster, not a disk of a PG.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use shoal_types::PeerId;

use crate::identity::PublicKey;

/// The membership status of a connection's remote key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerClass {
    /// The key belongs to this current member.
    Member(PeerId),
    /// The key belonged to this removed peer. Only its hello is read, and the reply notifies it of
    /// the removal.
    Removed(PeerId),
    /// The key does not belong to a member. Its owner may only present a join token.
    NonMember(PublicKey),
}

/// The keys of current and removed peers, shared by all connections of a process and replaced with
/// each new map.
///
/// A removed peer is refused on its next connection. The owners of its open connections detect the
/// removal with [`MemberKeys::class_of`] and close them.
#[derive(Debug, Default)]
pub struct MemberKeys {
    peers: RwLock<Arc<HashMap<PublicKey, PeerId>>>,
    removed: RwLock<Arc<HashMap<PublicKey, PeerId>>>,
    joins_open: AtomicBool,
}

impl MemberKeys {
    /// Creates a set with these members, no removed peers, and joins closed.
    pub fn new(members: impl IntoIterator<Item = (PublicKey, PeerId)>) -> Arc<Self> {
        let keys = Self::default();
        keys.replace(members);
        Arc::new(keys)
    }

    /// Atomically replaces the current members.
    pub fn replace(&self, members: impl IntoIterator<Item = (PublicKey, PeerId)>) {
        let peers = Arc::new(members.into_iter().collect());
        *self.peers.write().unwrap_or_else(PoisonError::into_inner) = peers;
    }

    /// Atomically replaces the removed peers. A key that is in both sets counts as a member's.
    pub fn replace_removed(&self, removed: impl IntoIterator<Item = (PublicKey, PeerId)>) {
        let removed = Arc::new(removed.into_iter().collect());
        *self.removed.write().unwrap_or_else(PoisonError::into_inner) = removed;
    }

    /// Sets whether non-members may complete a handshake to present a token. It must be true only
    /// while the cluster has an open token.
    pub fn set_joins_open(&self, open: bool) {
        self.joins_open.store(open, Ordering::Release);
    }

    /// Returns the value last passed to [`MemberKeys::set_joins_open`].
    pub fn joins_open(&self) -> bool {
        self.joins_open.load(Ordering::Acquire)
    }

    /// Returns the current status of `key`.
    pub fn class_of(&self, key: PublicKey) -> PeerClass {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(peer) = peers.get(&key) {
            return PeerClass::Member(*peer);
        }
        let removed = self.removed.read().unwrap_or_else(PoisonError::into_inner).clone();
        removed.get(&key).map_or(PeerClass::NonMember(key), |peer| PeerClass::Removed(*peer))
    }

    /// Returns the key of a current member. It takes time linear in the number of members.
    pub fn key_of(&self, peer: PeerId) -> Option<PublicKey> {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner).clone();
        peers.iter().find(|(_, id)| **id == peer).map(|(key, _)| *key)
    }
}
