//! Derives volumes from snapshots: writable clones, and the read-only records through which a peer
//! attaches a snapshot (rules S8, S12).

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::{LayerId, PeerId, PolicyId, SnapshotId, VolumeId};

use crate::state::apply::volumes::{check_size, check_volume_labels};
use crate::state::limits::ANCESTORS_MAX;
use crate::state::{
    Applied, CloneOptions, ClusterState, Encryption, Fault, Kind, LayerTree, Outcome, Parent,
    Rejection, Volume, check_name,
};

impl ClusterState {
    /// Iterates over the snapshots that a volume reads from, nearest first.
    pub fn ancestors(&self, volume: &Volume) -> impl Iterator<Item = Parent> + '_ {
        std::iter::successors(volume.parent, |parent| self.volumes.get(&parent.volume)?.parent)
    }

    pub(in crate::state) fn clone_snapshot(
        &mut self,
        (id, snapshot): (VolumeId, SnapshotId),
        names: &[String],
        policy: Option<PolicyId>,
        labels: &BTreeMap<String, String>,
        options: &CloneOptions,
    ) -> Outcome {
        let size_bytes = self.check_clone_options((id, snapshot), options)?;
        let source = &self.volumes[&id];
        if self.ancestors(source).count() >= ANCESTORS_MAX {
            return Err(Rejection::Limit { what: Kind::Ancestor, max: ANCESTORS_MAX as u64 });
        }
        let (block_size, policy) = (source.block_size, policy.unwrap_or(source.policy));
        let encryption = options.key.map_or(source.encryption, |key| Encryption::Encrypted { key });
        let target = self.policy(policy)?;
        let inherited = self.ancestors(source).map(|parent| self.volumes[&parent.volume].policy);
        inherited
            .chain([source.policy])
            .try_for_each(|below| target.check_above(&self.policies[&below]))?;
        self.check_new_names(names)?;
        check_volume_labels(labels)?;
        self.check_quotas(|prefix| {
            let count = names.iter().filter(|name| name.starts_with(prefix)).count();
            size_bytes * count as u64
        })?;
        let parent = Some(Parent { volume: id, snapshot, is_flattening: options.flatten });
        let is_compressed = self.volumes[&id].is_compressed;
        let mut volumes = Vec::new();
        for name in names {
            let clone = self.add_volume(name, size_bytes, block_size, policy);
            clone.parent = parent;
            clone.encryption = encryption;
            clone.is_compressed |= is_compressed;
            clone.labels = labels.clone();
            clone.shared = options.shared;
            let clone = clone.id;
            self.update_job(clone);
            volumes.push(clone);
        }
        if options.delete_snapshot {
            self.mark_deleted(&[snapshot].into());
        }
        Ok(Applied::Volumes { volumes })
    }

    /// Returns the size of the clones.
    fn check_clone_options(
        &self,
        (id, snapshot): (VolumeId, SnapshotId),
        options: &CloneOptions,
    ) -> Result<u64, Rejection> {
        let found = self.sealed_or_kept(id, snapshot)?;
        let size_bytes = options.size_bytes.unwrap_or(found.size_bytes);
        check_size(size_bytes)?;
        self.check_key(options.key.as_ref())?;
        if size_bytes < found.size_bytes {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Shrink });
        }
        if options.delete_snapshot {
            self.check_unlocked(found)?;
            self.check_no_hold(id, found)?;
            self.check_not_read(&[snapshot].into())?;
        }
        Ok(size_bytes)
    }

    fn check_new_names(&self, names: &[String]) -> Result<(), Rejection> {
        names.iter().try_for_each(|name| check_name(Kind::Volume, name))?;
        let distinct: BTreeSet<&String> = names.iter().collect();
        if names.is_empty() || distinct.len() < names.len() {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Count });
        }
        let taken = names.iter().flat_map(|name| self.volumes.named(name));
        match taken.filter(|other| other.is_active()).min_by_key(|other| other.id) {
            Some(other) => Err(Rejection::Exists { what: Kind::Volume, id: other.id.0 }),
            None => self.check_room_for_volumes(names.len()),
        }
    }

    pub(in crate::state) fn flatten(&mut self, id: VolumeId) -> Outcome {
        self.writable(id)?;
        let no_parent = Rejection::Invalid { what: Kind::Volume, fault: Fault::NoParent };
        self.volume_mut(id).parent.as_mut().ok_or(no_parent)?.is_flattening = true;
        self.update_job(id);
        Ok(Applied::Done)
    }

    pub(super) fn finish_flatten(&mut self, id: VolumeId, root: LayerId) {
        let volume = &self.volumes[&id];
        // A reversal may have freed the copies since the report was sent.
        if volume.tree.root() != Some(root) || volume.reversal().is_some() {
            return;
        }
        self.finish_conversion(id);
        let volume = self.volume_mut(id);
        if let Some(parent) = volume.parent.take_if(|parent| parent.is_flattening) {
            self.release_parent(parent);
        }
    }

    /// Returns the peer's reader of the snapshot, and creates it if there is none.
    pub(in crate::state) fn open_snapshot(
        &mut self,
        (id, snapshot): (VolumeId, SnapshotId),
        peer: PeerId,
    ) -> Outcome {
        let found = self.sealed(id, snapshot)?;
        self.peer(peer)?;
        let (source, size_bytes) = (&self.volumes[&id], found.size_bytes);
        let name = format!("{}@{}", source.name, found.name);
        if let Some(existing) = self.volume_at(&name, peer) {
            return Ok(Applied::Volumes { volumes: vec![existing.id] });
        }
        self.check_room_for_volumes(1)?;
        let encryption = source.encryption;
        let reader = self.add_volume(&name, size_bytes, source.block_size, source.policy);
        reader.parent = Some(Parent { volume: id, snapshot, is_flattening: false });
        reader.reader = Some(peer);
        reader.encryption = encryption;
        reader.tree = LayerTree::default();
        Ok(Applied::Volumes { volumes: vec![reader.id] })
    }

    /// Updates the names of the readers of a volume's snapshots, after the volume was renamed.
    pub(in crate::state::apply) fn rename_readers(&mut self, id: VolumeId, name: &str) {
        let readers = self
            .volumes
            .select_mut(|v| v.reader.is_some() && v.parent.is_some_and(|p| p.volume == id));
        for reader in readers {
            let at = reader.name.find('@').unwrap_or_default();
            reader.name.replace_range(..at, name);
        }
    }
}
