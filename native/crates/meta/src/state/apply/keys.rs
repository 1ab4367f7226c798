//! Applies the commands that create and rotate the cluster key (`docs/internals/encryption.md`).

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::{PeerId, mutant};

use crate::hex::KeyId;
use crate::state::{
    Applied, ClusterKeys, ClusterState, Fault, Kind, Outcome, Rejection, Severity, Volume,
    WrappedKey,
};

/// The number of retired keys that the state lists.
const RETIRED_MAX: usize = 64;

impl ClusterState {
    /// Returns the cluster keys.
    pub fn keys(&self) -> &ClusterKeys {
        &self.keys
    }

    /// Iterates over the keys of all volumes and disks. Clones repeat the key of their parent.
    pub fn wrapped_keys(&self) -> impl Iterator<Item = &WrappedKey> {
        let disks = self.disks.values().filter_map(|disk| disk.key.as_ref());
        self.volumes.values().flat_map(Volume::keys).chain(disks)
    }

    /// Checks that a new key is wrapped by a cluster key that the peers keep.
    pub(super) fn check_key(&self, key: Option<&WrappedKey>) -> Result<(), Rejection> {
        match key {
            Some(key) if !self.keys.in_use().any(|id| id == key.wrapper) => Err(wrong_wrapper()),
            _ => Ok(()),
        }
    }

    pub(in crate::state) fn set_cluster_key(
        &mut self,
        id: KeyId,
        expected: Option<KeyId>,
        previous: &[WrappedKey],
    ) -> Outcome {
        if self.keys.current == Some(id) {
            return Ok(Applied::Done);
        }
        let mut known = self.keys.in_use().chain(self.keys.retired.iter().copied());
        if self.keys.current != expected || known.any(|one| one == id) {
            return Err(Rejection::Invalid { what: Kind::Key, fault: Fault::State });
        }
        drop(known);
        let used = self.used_wrappers();
        let is_kept = |old: &KeyId| previous.iter().any(|key| key.id == *old && key.wrapper == id);
        if !used.iter().all(is_kept) {
            return Err(wrong_wrapper());
        }
        let unused: Vec<KeyId> = self.keys.in_use().filter(|old| !used.contains(old)).collect();
        self.keys = ClusterKeys {
            current: Some(id),
            created_ms: self.time_ms,
            holders: BTreeSet::new(),
            previous: previous.iter().filter(|key| used.contains(&key.id)).copied().collect(),
            retired: std::mem::take(&mut self.keys.retired),
        };
        let message = format!("the cluster key is now {id}");
        self.push_event(Severity::Info, "key_created", message, "cluster".into());
        self.retire(unused);
        Ok(Applied::Done)
    }

    pub(in crate::state) fn hold_cluster_key(
        &mut self,
        peer: PeerId,
        id: KeyId,
        is_held: bool,
    ) -> Outcome {
        self.peer(peer)?;
        if self.keys.current == Some(id) {
            self.keys.holders.retain(|holder| *holder != peer && self.peers.contains_key(holder));
            self.keys.holders.extend(is_held.then_some(peer));
        }
        Ok(Applied::Done)
    }

    /// Replaces wrapped keys, and retires each previous cluster key that no record names (rule K6).
    pub(in crate::state) fn rewrap_keys(&mut self, keys: &[WrappedKey]) -> Outcome {
        if keys.iter().any(|key| Some(key.wrapper) != self.keys.current) {
            return Err(wrong_wrapper());
        }
        let new: BTreeMap<KeyId, WrappedKey> = keys.iter().map(|key| (key.id, *key)).collect();
        let is_affected = |volume: &Volume| volume.keys().any(|key| new.contains_key(&key.id));
        let volumes = self.volumes.select_mut(is_affected).flat_map(Volume::keys_mut);
        for key in volumes.chain(self.disks.values_mut().filter_map(|disk| disk.key.as_mut())) {
            *key = new.get(&key.id).copied().unwrap_or(*key);
        }
        let used = self.used_wrappers();
        mutant!(OldKeyDroppedEarly => let used = BTreeSet::<KeyId>::new());
        let unused = self.keys.previous.extract_if(.., |key| !used.contains(&key.id));
        let unused = unused.map(|key| key.id).collect();
        self.retire(unused);
        Ok(Applied::Done)
    }

    fn used_wrappers(&self) -> BTreeSet<KeyId> {
        self.wrapped_keys().map(|key| key.wrapper).collect()
    }

    fn retire(&mut self, ids: Vec<KeyId>) {
        for id in ids {
            if self.keys.retired.len() == RETIRED_MAX {
                self.keys.retired.remove(0);
            }
            self.keys.retired.push(id);
            let message = format!("the cluster key {id} protects nothing any more");
            self.push_event(Severity::Info, "key_retired", message, "cluster".into());
        }
    }
}

fn wrong_wrapper() -> Rejection {
    Rejection::Invalid { what: Kind::Key, fault: Fault::Wrapper }
}
