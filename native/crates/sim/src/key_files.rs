//! The keys of encrypted volumes (`docs/internals/encryption.md`), with the production ciphers.
//! The transfer of a key is a model.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::head::{Chain, HeadEvent, LayerKey};
use shoal_keys::Key;
use shoal_meta::hex::{Hex, KeyId};
use shoal_meta::local;
use shoal_meta::state::{ClusterState, Command, WrappedKey};
use shoal_types::{LayerId, VolumeId};

use crate::context::Context;

#[derive(Default)]
pub struct Keys {
    /// Every key that was generated. The operator has the cluster keys in recovery files.
    all: BTreeMap<KeyId, Key>,
    /// The cluster keys in each peer's directory.
    held: BTreeMap<u64, BTreeSet<KeyId>>,
    /// The key of each encrypted layer that a head has served.
    layers: BTreeMap<(VolumeId, LayerId), KeyId>,
}

impl Keys {
    /// Returns the cluster keys in a peer's directory.
    pub fn held_by(&mut self, peer: u64) -> &mut BTreeSet<KeyId> {
        self.held.entry(peer).or_default()
    }

    fn generate(&mut self) -> KeyId {
        let mut secret = [0xa5; 64];
        secret[..8].copy_from_slice(&self.all.len().to_le_bytes());
        let key = Key::new(&secret);
        let id = Hex(key.id());
        self.all.insert(id, key);
        id
    }

    pub fn wrap(&self, wrapper: KeyId, id: KeyId) -> WrappedKey {
        WrappedKey { id, wrapper, sealed: Hex(self.all[&wrapper].wrap(&self.all[&id], [0; 12])) }
    }

    /// Opens a wrapped key, if one of the `held` cluster keys leads to it.
    pub fn unwrap(
        &self,
        state: &ClusterState,
        key: &WrappedKey,
        held: &BTreeSet<KeyId>,
    ) -> Option<Key> {
        let path = local::unwrap_path(state, key, held)?;
        let unwrap = |wrapper: Key, one: &WrappedKey| wrapper.unwrap(one.id.0, &one.sealed.0);
        path.iter().try_fold(self.all[&path[0].wrapper].clone(), unwrap)
    }

    /// Returns the command that creates or rotates the cluster key, which `peer` then stores.
    pub fn new_cluster_key(&mut self, peer: u64, cx: &mut Context) -> Command {
        let known = cx.newest(|state| state.keys().clone()).unwrap_or_default();
        // A peer cannot wrap the current key without holding it, so the operator imports that first.
        known.current.into_iter().for_each(|id| self.add_key(peer, id, cx));
        let id = self.generate();
        self.held_by(peer).insert(id);
        let previous = known.in_use().map(|old| self.wrap(id, old)).collect();
        Command::SetClusterKey { id, expected: known.current, previous }
    }

    /// Returns the key of a new volume, in `percent` of the calls of a run with keys.
    pub fn new_volume_key(&mut self, percent: u64, cx: &mut Context) -> Option<WrappedKey> {
        if !cx.plan.has_keys || !cx.rng.percent(percent) {
            return None;
        }
        let wrapper = cx.newest(|state| state.keys().current)??;
        let id = self.generate();
        Some(self.wrap(wrapper, id))
    }

    /// Gives a peer a key from a running one. After the faults, the operator imports a missing key.
    pub fn fetch_key(&mut self, peer: u64, id: KeyId, cx: &mut Context) {
        let holders = self.held.iter().filter(|(_, held)| held.contains(&id));
        let holders: Vec<u64> = holders.map(|(peer, _)| *peer).collect();
        let is_offered = holders.iter().any(|holder| cx.peers[*holder].alive);
        if cx.is_calm() || (is_offered && cx.rng.percent(30)) {
            self.add_key(peer, id, cx);
        }
    }

    fn add_key(&mut self, peer: u64, id: KeyId, cx: &mut Context) {
        if self.held_by(peer).insert(id) {
            for head in cx.heads_on(peer) {
                let Some(volume) = cx.heads.get(&head).map(|head| head.volume) else { continue };
                self.send_keys(peer, head, volume, cx);
            }
        }
    }

    /// Records the key of a head's layers, and soon sends the head the keys that its peer can unwrap.
    pub fn on_chain_sent(
        &mut self,
        peer: u64,
        head: u64,
        volume: VolumeId,
        chain: &Chain,
        cx: &mut Context,
    ) {
        if let LayerKey::Encrypted(id) = chain.key {
            self.layers.extend(chain.live.iter().map(|layer| ((volume, *layer), Hex(id))));
        }
        self.send_keys(peer, head, volume, cx);
    }

    fn send_keys(&self, peer: u64, head: u64, volume: VolumeId, cx: &mut Context) {
        let (Some(state), Some(held)) = (cx.nodes[peer].state(), self.held.get(&peer)) else {
            return;
        };
        let cipher = |key| Some(self.unwrap(state, key, held)?.cipher());
        let ciphers: Vec<_> = local::keys_of(state, volume).iter().filter_map(cipher).collect();
        if !ciphers.is_empty() {
            cx.head_event_soon(head, HeadEvent::Keys(ciphers));
        }
    }

    /// Returns the key of an encrypted layer that a head has served.
    pub fn key_of(&self, volume: VolumeId, layer: LayerId) -> Option<&Key> {
        Some(&self.all[self.layers.get(&(volume, layer))?])
    }
}
