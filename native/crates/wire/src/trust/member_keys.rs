//! The allowed set: which key belongs to which peer.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use shoal_types::PeerId;

use crate::identity::PublicKey;

/// What the key of a connection's other side makes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerClass {
    Member(PeerId),
    /// Was one, and is told so: nothing else is said to it, and nothing but its hello is read.
    Removed(PeerId),
    /// Owns this key and is not a member: may show a token, nothing else.
    NonMember(PublicKey),
}

/// Shared by all connections of a process and replaced as a whole with each new map. A removed
/// peer fails its next handshake; its open connections are found with `class_of` and closed.
#[derive(Debug, Default)]
pub struct MemberKeys {
    peers: RwLock<Arc<HashMap<PublicKey, PeerId>>>,
    removed: RwLock<Arc<HashMap<PublicKey, PeerId>>>,
    joins_open: AtomicBool,
}

impl MemberKeys {
    pub fn new(members: impl IntoIterator<Item = (PublicKey, PeerId)>) -> Arc<Self> {
        let keys = Self::default();
        keys.replace(members);
        Arc::new(keys)
    }

    pub fn replace(&self, members: impl IntoIterator<Item = (PublicKey, PeerId)>) {
        let peers = Arc::new(members.into_iter().collect());
        *self.peers.write().unwrap_or_else(PoisonError::into_inner) = peers;
    }

    /// Those who were removed; a member's key counts as one.
    pub fn replace_removed(&self, removed: impl IntoIterator<Item = (PublicKey, PeerId)>) {
        let removed = Arc::new(removed.into_iter().collect());
        *self.removed.write().unwrap_or_else(PoisonError::into_inner) = removed;
    }

    /// Whether strangers get as far as showing a token: only while the cluster has an open one.
    pub fn set_joins_open(&self, open: bool) {
        self.joins_open.store(open, Ordering::Release);
    }

    pub fn joins_open(&self) -> bool {
        self.joins_open.load(Ordering::Acquire)
    }

    pub fn class_of(&self, key: PublicKey) -> PeerClass {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(peer) = peers.get(&key) {
            return PeerClass::Member(*peer);
        }
        let removed = self.removed.read().unwrap_or_else(PoisonError::into_inner).clone();
        removed.get(&key).map_or(PeerClass::NonMember(key), |peer| PeerClass::Removed(*peer))
    }

    pub fn key_of(&self, peer: PeerId) -> Option<PublicKey> {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner).clone();
        peers.iter().find(|(_, id)| **id == peer).map(|(key, _)| *key)
    }
}
