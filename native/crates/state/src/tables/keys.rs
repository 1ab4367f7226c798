//! Applies the commands that create and rotate the cluster key (`docs/internals/encryption.md`).

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::{PeerId, mutant};

use crate::hex::KeyId;
use crate::{
    Applied, ClusterKeys, Disks, Fault, Journal, Kind, Outcome, Peers, Rejection, Severity, Volume,
    Volumes, WrappedKey,
};

/// The number of retired keys that the state lists.
const RETIRED_MAX: usize = 64;

impl ClusterKeys {
    /// Checks that a new key is wrapped by a cluster key that the peers keep.
    pub(crate) fn check_key(&self, key: Option<&WrappedKey>) -> Result<(), Rejection> {
        match key {
            Some(key) if !self.in_use().any(|id| id == key.wrapper) => Err(wrong_wrapper()),
            _ => Ok(()),
        }
    }

    pub(crate) fn set_cluster_key(
        &mut self,
        journal: &mut Journal,
        disks: &Disks,
        volumes: &Volumes,
        id: KeyId,
        expected: Option<KeyId>,
        previous: &[WrappedKey],
    ) -> Outcome {
        if self.current == Some(id) {
            return Ok(Applied::Done);
        }
        let mut known = self.in_use().chain(self.retired.iter().copied());
        if self.current != expected || known.any(|one| one == id) {
            return Err(Rejection::Invalid { what: Kind::Key, fault: Fault::State });
        }
        drop(known);
        let used = volumes.used_wrappers(disks);
        let is_kept = |old: &KeyId| previous.iter().any(|key| key.id == *old && key.wrapper == id);
        if !used.iter().all(is_kept) {
            return Err(wrong_wrapper());
        }
        let unused: Vec<KeyId> = self.in_use().filter(|old| !used.contains(old)).collect();
        *self = Self {
            current: Some(id),
            created_ms: journal.time_ms(),
            holders: BTreeSet::new(),
            previous: previous.iter().filter(|key| used.contains(&key.id)).copied().collect(),
            retired: std::mem::take(&mut self.retired),
        };
        let message = format!("the cluster key is now {id}");
        journal.push_event(Severity::Info, "key_created", message, "cluster".into());
        self.retire(journal, unused);
        Ok(Applied::Done)
    }

    pub(crate) fn hold_cluster_key(
        &mut self,
        peers: &Peers,
        peer: PeerId,
        id: KeyId,
        is_held: bool,
    ) -> Outcome {
        peers.peer(peer)?;
        if self.current == Some(id) {
            self.holders.retain(|holder| *holder != peer && peers.contains_key(holder));
            self.holders.extend(is_held.then_some(peer));
        }
        Ok(Applied::Done)
    }

    /// Replaces wrapped keys, and retires each previous cluster key that no record names (rule K6).
    pub(crate) fn rewrap_keys(
        &mut self,
        journal: &mut Journal,
        disks: &mut Disks,
        volumes: &mut Volumes,
        keys: &[WrappedKey],
    ) -> Outcome {
        if keys.iter().any(|key| Some(key.wrapper) != self.current) {
            return Err(wrong_wrapper());
        }
        let new: BTreeMap<KeyId, WrappedKey> = keys.iter().map(|key| (key.id, *key)).collect();
        let is_affected = |volume: &Volume| volume.keys().any(|key| new.contains_key(&key.id));
        let of_volumes = volumes.select_mut(is_affected).flat_map(Volume::keys_mut);
        for key in of_volumes.chain(disks.disk_keys_mut()) {
            *key = new.get(&key.id).copied().unwrap_or(*key);
        }
        let used = volumes.used_wrappers(disks);
        mutant!(OldKeyDroppedEarly => let used = BTreeSet::<KeyId>::new());
        let unused = self.previous.extract_if(.., |key| !used.contains(&key.id));
        let unused = unused.map(|key| key.id).collect();
        self.retire(journal, unused);
        Ok(Applied::Done)
    }

    fn retire(&mut self, journal: &mut Journal, ids: Vec<KeyId>) {
        for id in ids {
            if self.retired.len() == RETIRED_MAX {
                self.retired.remove(0);
            }
            self.retired.push(id);
            let message = format!("the cluster key {id} protects nothing any more");
            journal.push_event(Severity::Info, "key_retired", message, "cluster".into());
        }
    }
}

fn wrong_wrapper() -> Rejection {
    Rejection::Invalid { what: Kind::Key, fault: Fault::Wrapper }
}
