//! Applies the commands that create, clone, resize, rename and delete volumes (rules S8, S12).
//!
//! A volume in the recycle bin remains an active record, so rebuilds, scrubs and recoveries treat it
//! like any detached volume. A purged one remains as a tombstone until every disk has freed its data.

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::{PeerId, PolicyId, SnapshotId, VolumeId, mutant};

use crate::apply::claims::Action;
use crate::apply::handlers::VolumeHandler;
use crate::limits::ANCESTORS_MAX;
use crate::validate::{Checked, check, check_size, check_volume_labels};
use crate::{
    Applied, CloneOptions, Command, Encryption, Fault, Kind, LayerTree, Outcome, Parent, Recycled,
    Rejection, SpaceNeed, Volume, VolumeCopy,
};

impl VolumeHandler<'_> {
    pub(crate) fn create_volume(&mut self, command: &Command) -> Outcome {
        let &Command::CreateVolume {
            ref name,
            size_bytes,
            block_size,
            policy,
            ref labels,
            shared,
            key,
        } = command
        else {
            unreachable!("dispatched by variant");
        };
        self.volumes.check_volume_name(name)?;
        check_volume_labels(labels)?;
        check_size(size_bytes, block_size, self.journal.level())?;
        if !matches!(block_size, 512 | 4096) {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::BlockSize });
        }
        let policy = self.placement.policy(policy)?.id;
        self.keys.check_key(key.as_ref())?;
        self.volumes.check_room_for_volumes(1)?;
        self.access.check_quotas_of(self.journal, self.volumes, name, size_bytes)?;
        let volume = self.volumes.add_volume(
            self.journal,
            self.placement,
            name,
            size_bytes,
            block_size,
            policy,
        );
        volume.labels.clone_from(labels);
        volume.shared = shared;
        volume.encryption = Encryption::of(key);
        Ok(Applied::Volume { volume: volume.id, lineage: volume.lineage, layer: volume.tree.top })
    }

    pub(crate) fn resize_volume(
        &mut self,
        id: VolumeId,
        size_bytes: u64,
        expected: u64,
    ) -> Outcome {
        let current = self.volumes.changeable(id)?.size_bytes;
        self.claims().check_claims(id, Action::Modify)?;
        check_size(size_bytes, self.volumes[&id].block_size, self.journal.level())?;
        if current != expected {
            return Err(Rejection::Stale { what: Kind::Volume, expected, current });
        }
        if size_bytes < current {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Shrink });
        }
        self.access.check_quotas_of(
            self.journal,
            self.volumes,
            &self.volumes[&id].name,
            size_bytes - current,
        )?;
        self.volumes.check_space(self.journal, id, |need| SpaceNeed { size_bytes, ..need })?;
        let volume = self.volumes.volume_mut(id);
        volume.size_bytes = size_bytes;
        volume.plan = None;
        Ok(Applied::Done)
    }

    /// Makes a volume smaller. The caller has found no data beyond `size_bytes`
    /// (docs/internals/snapshots.md). A merge covers only the size of the volume, so no other layer may
    /// reach beyond it either.
    pub(crate) fn shrink_volume(
        &mut self,
        id: VolumeId,
        size_bytes: u64,
        generation: u64,
    ) -> Outcome {
        let volume = self.volumes.changeable(id)?;
        self.claims().check_claims(id, Action::Shrink)?;
        check_size(size_bytes, volume.block_size, self.journal.level())?;
        if volume.generation != generation {
            let current = volume.generation;
            return Err(Rejection::Stale { what: Kind::Volume, expected: generation, current });
        }
        let parent = volume
            .parent
            .and_then(|parent| self.volumes.get(&parent.volume)?.tree.snapshot(parent.snapshot));
        let has_larger_snapshot =
            volume.tree.snapshots.iter().chain(parent).any(|one| one.size_bytes > size_bytes);
        let is_copying = volume.conversion.is_some() || volume.tree.next_merge().is_some();
        if has_larger_snapshot || is_copying || size_bytes > volume.size_bytes {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Shrink });
        }
        let volume = self.volumes.volume_mut(id);
        volume.size_bytes = size_bytes;
        volume.plan = None;
        Ok(Applied::Done)
    }

    pub(crate) fn rename_volume(&mut self, id: VolumeId, name: &str) -> Outcome {
        if self.volumes.changeable(id)?.name != name {
            self.claims().check_claims(id, Action::BypassService)?;
            self.volumes.check_volume_name(name)?;
            let volume = &self.volumes[&id];
            self.journal.check_no_lock(volume)?;
            let enters =
                |prefix: &str| name.starts_with(prefix) && !volume.name.starts_with(prefix);
            self.access.check_quotas(self.journal, self.volumes, |prefix| {
                if enters(prefix) { volume.size_bytes } else { 0 }
            })?;
            let is_reader =
                |one: &&Volume| one.reader.is_some() && one.parent.is_some_and(|p| p.volume == id);
            let readers: Vec<_> =
                self.volumes.values().filter(is_reader).map(|one| one.id).collect();
            let is_renamed =
                |export: &crate::Export| export.volume == id || readers.contains(&export.volume);
            if self.exports.values().any(is_renamed) {
                self.exports.check_room_for_name(self.volumes)?;
            }
            self.exports.hold_export_names(self.journal, self.volumes, is_renamed);
            name.clone_into(&mut self.volumes.volume_mut(id).name);
            mutant!(RenamePanics => panic!("the readers were not renamed"));
            self.volumes.rename_readers(id, name);
        }
        Ok(Applied::Done)
    }

    pub(crate) fn delete_volume(&mut self, id: VolumeId) -> Outcome {
        self.volumes.active(id)?;
        self.claims().check_claims(id, Action::Delete)?;
        self.layer_handler().delete_with_snapshots(id)?;
        self.sites.forget_jobs_of(self.journal, self.volumes, id);
        self.integrity.forget_volume(id);
        self.leases.clear_read_mode(id);
        // The record is gone already if no disk has to purge it.
        if let Some(volume) = self.volumes.get_mut(&id)
            && let Some(recycled) = volume.recycled.take()
            && !volume.keeps_snapshots
        {
            volume.name = recycled.name;
        }
        // A volume that is retained for its clones resumes the merges that the bin has paused.
        self.layer_handler().update_job(id);
        Ok(Applied::Done)
    }

    pub(crate) fn clone_snapshot(
        &mut self,
        (id, snapshot): (VolumeId, SnapshotId),
        names: &[String],
        policy: Option<PolicyId>,
        labels: &BTreeMap<String, String>,
        options: &CloneOptions,
    ) -> Outcome {
        let size_bytes = self.check_clone_options((id, snapshot), options)?;
        let source = &self.volumes[&id];
        if self.volumes.ancestors(source).count() >= ANCESTORS_MAX {
            return Err(Rejection::Limit { what: Kind::Ancestor, max: ANCESTORS_MAX as u64 });
        }
        let block_size = source.block_size;
        let policy = policy.unwrap_or(source.policy);
        let encryption = options.key.map_or(source.encryption, |key| Encryption::Encrypted { key });
        let target = self.placement.policy(policy)?;
        let inherited =
            self.volumes.ancestors(source).map(|parent| self.volumes[&parent.volume].policy);
        inherited
            .chain([source.policy])
            .try_for_each(|below| target.check_above(&self.placement.policies()[&below]))?;
        self.volumes.check_new_names(names)?;
        check_volume_labels(labels)?;
        self.access.check_quotas(self.journal, self.volumes, |prefix| {
            let count = names.iter().filter(|name| name.starts_with(prefix)).count();
            size_bytes * count as u64
        })?;
        let parent = Some(Parent { volume: id, snapshot, is_flattening: options.flatten });
        let is_compressed = self.volumes[&id].is_compressed;
        let is_cached = self.volumes[&id].is_cached;
        let mut volumes = Vec::new();
        for name in names {
            let clone = self.volumes.add_volume(
                self.journal,
                self.placement,
                name,
                size_bytes,
                block_size,
                policy,
            );
            clone.parent = parent;
            clone.encryption = encryption;
            clone.is_compressed |= is_compressed;
            clone.is_cached |= is_cached;
            clone.labels = labels.clone();
            clone.shared = options.shared;
            let clone = clone.id;
            self.layer_handler().update_job(clone);
            volumes.push(clone);
        }
        if options.delete_snapshot {
            self.volumes.mark_deleted(&[snapshot].into());
        }
        Ok(Applied::Volumes { volumes })
    }

    /// Checks the options of new clones, and returns their size in bytes.
    fn check_clone_options(
        &self,
        (id, snapshot): (VolumeId, SnapshotId),
        options: &CloneOptions,
    ) -> Result<u64, Rejection> {
        let found = self.volumes.sealed_or_kept(id, snapshot)?;
        let size_bytes = options.size_bytes.unwrap_or(found.size_bytes);
        check_size(size_bytes, self.volumes[&id].block_size, self.journal.level())?;
        self.keys.check_key(options.key.as_ref())?;
        if size_bytes < found.size_bytes {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Shrink });
        }
        if options.delete_snapshot {
            self.journal.check_unlocked(found)?;
            self.sites.check_no_hold(self.volumes, id, found)?;
            self.volumes.check_not_read(&[snapshot].into())?;
        }
        Ok(size_bytes)
    }

    /// Returns the peer's reader of the snapshot, and creates it if there is none.
    pub(crate) fn open_snapshot(
        &mut self,
        (id, snapshot): (VolumeId, SnapshotId),
        peer: PeerId,
    ) -> Outcome {
        let found = self.volumes.sealed(id, snapshot)?;
        self.peers.peer(peer)?;
        let source = &self.volumes[&id];
        let size_bytes = found.size_bytes;
        let name = format!("{}@{}", source.name, found.name);
        if let Some(existing) = self.volumes.volume_at(&name, peer) {
            return Ok(Applied::Volumes { volumes: vec![existing.id] });
        }
        self.volumes.check_room_for_volumes(1)?;
        let encryption = source.encryption;
        let reader = self.volumes.add_volume(
            self.journal,
            self.placement,
            &name,
            size_bytes,
            source.block_size,
            source.policy,
        );
        reader.parent = Some(Parent { volume: id, snapshot, is_flattening: false });
        reader.reader = Some(peer);
        reader.encryption = encryption;
        reader.tree = LayerTree::default();
        Ok(Applied::Volumes { volumes: vec![reader.id] })
    }

    pub(crate) fn recycle_volume(&mut self, id: VolumeId) -> Outcome {
        self.volumes.changeable(id)?;
        if self.maintenance.settings.volume_retention_ms == 0 {
            return self.delete_volume(id);
        }
        self.move_to_bin(id)
    }

    pub(crate) fn recycle_keeping_snapshots(&mut self, id: VolumeId) -> Outcome {
        self.volumes.changeable(id)?;
        self.move_to_bin(id)?;
        self.volumes.volume_mut(id).keeps_snapshots = true;
        if self.maintenance.settings.volume_retention_ms == 0 {
            self.delete_volume(id).expect("the bin admits only volumes that can be deleted");
        }
        Ok(Applied::Done)
    }

    fn move_to_bin(&mut self, id: VolumeId) -> Outcome {
        self.claims().check_claims(id, Action::Recycle)?;
        let retention_ms = self.maintenance.settings.volume_retention_ms;
        if !self.volumes.deletable_snapshots(self.journal, id)?.is_empty() {
            self.volumes.remove_where(|other| {
                other.reader.is_some() && other.parent.is_some_and(|parent| parent.volume == id)
            });
        }
        self.layer_handler().abort_snapshots_of(id);
        let deleted_ms = self.journal.time_ms();
        let expires_ms = self.journal.time_ms().saturating_add(retention_ms);
        let volume = self.volumes.volume_mut(id);
        // No valid name contains a tilde, so this one is unique and the old one is free.
        let name_in_bin = format!("{}~{}", volume.name, id.0);
        let name = std::mem::replace(&mut volume.name, name_in_bin);
        volume.recycled = Some(Recycled { name, deleted_ms, expires_ms });
        // Otherwise a clone could be purged as soon as it is restored.
        volume.expiry = None;
        self.layer_handler().update_job(id);
        Ok(Applied::Done)
    }

    pub(crate) fn restore_volume(
        &mut self,
        id: VolumeId,
        name: &str,
        labels: &BTreeMap<String, String>,
    ) -> Outcome {
        mutant!(RestoreAfterPurge => if self.volumes.volume(id)?.is_tombstone() {
            self.volumes.volume_mut(id).state = crate::VolumeState::Active;
            return Ok(Applied::Done);
        });
        self.volumes.recycled(id)?;
        self.volumes.check_volume_name(name)?;
        check_volume_labels(labels)?;
        self.access.check_quotas_of(
            self.journal,
            self.volumes,
            name,
            self.volumes[&id].size_bytes,
        )?;
        let volume = self.volumes.volume_mut(id);
        volume.name = name.to_owned();
        volume.labels = labels.clone();
        volume.recycled = None;
        volume.keeps_snapshots = false;
        self.layer_handler().update_job(id);
        Ok(Applied::Done)
    }

    pub(crate) fn purge_volume(&mut self, id: VolumeId, expected: u64) -> Outcome {
        let current = self.volumes.recycled(id)?.deleted_ms;
        if current != expected {
            return Err(Rejection::Stale { what: Kind::Volume, expected, current });
        }
        self.delete_volume(id)
    }

    pub(crate) fn expire_volume(&mut self, id: VolumeId) -> Outcome {
        let expiry = self.volumes.active(id)?.expiry;
        let expires_ms = match expiry {
            Some(expiry) => expiry.expires_ms,
            None => self.volumes.recycled(id)?.expires_ms,
        };
        if self.journal.expiry_time_ms() < expires_ms {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::NotExpired });
        }
        if expiry.is_some() {
            self.claims().check_claims(id, Action::Recycle)?;
        }
        self.delete_volume(id)
    }

    /// Creates the volumes that `all` describes, all or none, and returns their IDs.
    pub(crate) fn create_copies(&mut self, all: &[VolumeCopy]) -> Checked<Vec<VolumeId>> {
        let mut names = BTreeSet::new();
        for copy in all {
            self.volumes.check_volume_name(&copy.name)?;
            check_size(copy.size_bytes, copy.block_size, self.journal.level())?;
            self.placement.policy(copy.policy)?;
            self.keys.check_key(copy.key.as_ref())?;
            check(Kind::Volume, Fault::BlockSize, matches!(copy.block_size, 512 | 4096))?;
            check(Kind::Volume, Fault::Count, names.insert(&copy.name))?;
        }
        self.volumes.check_room_for_volumes(all.len())?;
        self.access.check_quotas(self.journal, self.volumes, |prefix| {
            all.iter().filter(|one| one.name.starts_with(prefix)).map(|one| one.size_bytes).sum()
        })?;
        let add = |one: &VolumeCopy| {
            let volume = self.volumes.add_volume(
                self.journal,
                self.placement,
                &one.name,
                one.size_bytes,
                one.block_size,
                one.policy,
            );
            volume.encryption = Encryption::of(one.key);
            volume.id
        };
        Ok(all.iter().map(add).collect())
    }

    /// Creates the volume of a job as a clone of a snapshot, whose block size it must have. It cannot be
    /// less protected than that snapshot.
    pub(crate) fn clone_as_copy(
        &mut self,
        origin: (VolumeId, SnapshotId),
        copy: &VolumeCopy,
    ) -> Result<Vec<VolumeId>, Rejection> {
        let source = self.volumes.volume(origin.0)?;
        check(Kind::Volume, Fault::BlockSize, copy.block_size == source.block_size)?;
        let keeps_encryption = copy.key.is_some() || source.encryption == Encryption::Plain;
        check(Kind::Volume, Fault::State, keeps_encryption)?;
        let size_bytes = Some(copy.size_bytes);
        let options = CloneOptions { size_bytes, key: copy.key, ..CloneOptions::default() };
        let names = std::slice::from_ref(&copy.name);
        self.clone_snapshot(origin, names, Some(copy.policy), &BTreeMap::new(), &options)?;
        Ok(vec![VolumeId(self.journal.counters.volume)])
    }

    /// Deletes a detached volume that a job has created and never completed.
    pub(crate) fn discard_incomplete(&mut self, id: VolumeId) {
        self.volumes.volume_mut(id).protected = false;
        self.delete_volume(id).expect("it has neither attachments nor snapshots");
    }
}
