//! Encrypted volumes (`docs/internals/encryption.md`), with the production ciphers. Each peer takes the
//! production steps to fetch, report, rewrap and delete cluster keys. The transfer of a key is a model.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::head::{Chain, HeadEvent, LayerKey};
use shoal_keys::Key;
use shoal_meta::hex::{Hex, KeyId};
use shoal_meta::local::{self, KeyStep};
use shoal_meta::state::{ClusterState, Command, WrappedKey};
use shoal_types::cipher::is_hole;
use shoal_types::{BlockState, Body, LayerId, Request, VolumeId};

use super::id_of;
use super::sim_peer::Continuation;
use crate::check::value::{SECTOR_BYTES, SECTORS, value_of};
use crate::cluster::SimCluster;
use crate::cluster::faults::held_value;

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
    fn generate(&mut self) -> KeyId {
        let mut secret = [0xa5; 64];
        secret[..8].copy_from_slice(&self.all.len().to_le_bytes());
        let key = Key::new(&secret);
        let id = Hex(key.id());
        self.all.insert(id, key);
        id
    }

    fn wrap(&self, wrapper: KeyId, id: KeyId) -> WrappedKey {
        WrappedKey { id, wrapper, sealed: Hex(self.all[&wrapper].wrap(&self.all[&id], [0; 12])) }
    }

    fn unwrap(
        &self,
        state: &ClusterState,
        key: &WrappedKey,
        held: &BTreeSet<KeyId>,
    ) -> Option<Key> {
        let path = local::unwrap_path(state, key, held)?;
        let unwrap = |wrapper: Key, one: &WrappedKey| wrapper.unwrap(one.id.0, &one.sealed.0);
        path.iter().try_fold(self.all[&path[0].wrapper].clone(), unwrap)
    }
}

impl SimCluster {
    fn keys(&mut self) -> &mut Keys {
        &mut self.services().keys
    }

    /// Returns the command that creates or rotates the cluster key, which `peer` then stores.
    pub(super) fn new_cluster_key(&mut self, peer: u64) -> Command {
        let known = self.newest(|state| state.keys().clone()).unwrap_or_default();
        // A peer cannot wrap the current key without holding it, so the operator imports that first.
        known.current.into_iter().for_each(|id| self.add_key(peer, id));
        let keys = self.keys();
        let id = keys.generate();
        keys.held.entry(peer).or_default().insert(id);
        let previous = known.in_use().map(|old| keys.wrap(id, old)).collect();
        Command::SetClusterKey { id, expected: known.current, previous }
    }

    /// Returns the key of a new volume, in `percent` of the calls of a run with keys.
    pub(super) fn new_volume_key(&mut self, percent: u64) -> Option<WrappedKey> {
        if !self.plan.has_keys || !self.rng.percent(percent) {
            return None;
        }
        let wrapper = self.newest(|state| state.keys().current)??;
        let id = self.keys().generate();
        Some(self.keys().wrap(wrapper, id))
    }

    /// Runs in each reconciliation pass.
    pub(super) fn operate_keys(&mut self) {
        if !self.plan.has_keys {
            return;
        }
        if !self.healing && self.services().is_set_up && self.rng.below(200) == 0 {
            let peer = self.random_peer();
            let command = self.new_cluster_key(peer);
            self.propose(peer, command, Continuation::Nothing);
            *self.counts.faults.entry("key rotation").or_default() += 1;
        }
        (0..self.plan.peers).for_each(|peer| self.take_key_steps(peer));
        self.check_recovery_file();
    }

    fn take_key_steps(&mut self, peer: u64) {
        let held = self.keys().held.entry(peer).or_default().clone();
        let Some(state) = self.sim_peer(peer).state() else { return };
        for step in local::key_steps(state, id_of(peer), &held) {
            match step {
                KeyStep::Fetch(id) => self.fetch_key(peer, id),
                KeyStep::Report(command) => self.propose(peer, command, Continuation::Nothing),
                KeyStep::Rewrap(wrapper, old) => {
                    let keys = old.iter().map(|key| self.keys().wrap(wrapper, key.id)).collect();
                    self.propose(peer, Command::RewrapKeys { keys }, Continuation::Nothing);
                }
                KeyStep::Delete(id) => _ = self.keys().held.entry(peer).or_default().remove(&id),
            }
        }
    }

    /// Gives a peer a key from a running one. After the faults, the operator imports a missing key.
    fn fetch_key(&mut self, peer: u64, id: KeyId) {
        let holders = self.keys().held.iter().filter(|(_, held)| held.contains(&id));
        let holders: Vec<u64> = holders.map(|(peer, _)| *peer).collect();
        let is_offered = holders.iter().any(|holder| self.peers[*holder as usize].alive);
        if self.healing || (is_offered && self.rng.percent(30)) {
            self.add_key(peer, id);
        }
    }

    fn add_key(&mut self, peer: u64, id: KeyId) {
        if self.keys().held.entry(peer).or_default().insert(id) {
            for head in self.heads_on(peer) {
                let Some(volume) = self.heads.get(&head).map(|head| head.volume) else { continue };
                self.send_keys(peer, head, volume);
            }
        }
    }

    /// Records the key of a head's layers, and soon sends the head the keys that its peer can unwrap.
    pub(super) fn on_chain_sent(&mut self, peer: u64, head: u64, volume: VolumeId, chain: &Chain) {
        if let LayerKey::Encrypted(id) = chain.key {
            self.keys().layers.extend(chain.live.iter().map(|layer| ((volume, *layer), Hex(id))));
        }
        self.send_keys(peer, head, volume);
    }

    fn send_keys(&mut self, peer: u64, head: u64, volume: VolumeId) {
        let Some(services) = self.meta.services() else { return };
        let (keys, state) = (&services.keys, services.sim_peers[peer as usize].state());
        let (Some(state), Some(held)) = (state, keys.held.get(&peer)) else { return };
        let cipher = |key| Some(keys.unwrap(state, key, held)?.cipher());
        let ciphers: Vec<_> = local::keys_of(state, volume).iter().filter_map(cipher).collect();
        if !ciphers.is_empty() {
            self.head_event_soon(head, HeadEvent::Keys(ciphers));
        }
    }

    /// Checks that the newest recovery file opens every key of the state (rule K6).
    fn check_recovery_file(&mut self) {
        let Some(services) = self.meta.services() else { return };
        let locked = self.newest(|state| {
            let held = state.keys().current.into_iter().collect();
            let is_locked = |key: &&WrappedKey| services.keys.unwrap(state, key, &held).is_none();
            state.wrapped_keys().find(is_locked).map(|key| key.id)
        });
        if let Some(id) = locked.flatten() {
            self.fail(format!("the current cluster key does not open the key {id}"));
        }
    }

    /// Checks that a head sends no plaintext for an encrypted layer (rule K1).
    pub fn check_ciphertext(&mut self, request: &Request) {
        let (volume, layer, body) = match request {
            Request::Write(write) => (write.volume, write.layer, Some(&write.body)),
            Request::WriteShard(write) => (write.volume, write.layer, write.body.as_ref()),
            _ => return,
        };
        let is_plain = |sector: &[u8]| !is_hole(sector) && value_of(sector).is_some();
        if let Some(Body::Data { data, .. }) = body
            && self.key_of(volume, layer).is_some()
            && data.chunks_exact(SECTOR_BYTES).any(is_plain)
        {
            self.fail(format!("a head sends plaintext for {layer} of volume {volume}"));
        }
    }

    /// Returns the value of one sector of a stored block, or `None` if it is lost or corrupt.
    pub fn stored_value(
        &self,
        (volume, layer): (VolumeId, LayerId),
        state: &BlockState,
        sector: u64,
    ) -> Option<u64> {
        match (self.key_of(volume, layer), state) {
            (Some(key), BlockState::Data { data, crc }) if !is_hole(data) => {
                let mut plain = data.to_vec();
                key.cipher().decrypt(sector / SECTORS, &mut plain);
                held_value(&BlockState::Data { data: plain.into(), crc: *crc }, sector)
            }
            _ => held_value(state, sector),
        }
    }

    fn key_of(&self, volume: VolumeId, layer: LayerId) -> Option<&Key> {
        let keys = &self.meta.services()?.keys;
        Some(&keys.all[keys.layers.get(&(volume, layer))?])
    }
}
