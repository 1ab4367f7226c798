//! Applies the commands that create, resize, rename and delete volumes. A deleted volume remains as
//! a tombstone until every disk has purged it.

use std::collections::BTreeMap;

use shoal_types::{DiskId, LineageId, PolicyId, VolumeId, mutant};

use super::claims::Action;
use crate::state::limits::{LABELS_MAX, VOLUME_ALIGN_BYTES, VOLUME_BYTES_MAX, VOLUMES_MAX};
use crate::state::{
    Applied, ClusterState, Command, Encryption, Fault, Head, Kind, LayerTree, Outcome, Rejection,
    SpaceNeed, Volume, VolumeState, check_name, check_text,
};

impl ClusterState {
    pub(super) fn volume(&self, id: VolumeId) -> Result<&Volume, Rejection> {
        let volume = self.volumes.get(&id);
        volume.ok_or(Rejection::NotFound { what: Kind::Volume, id: id.0 })
    }

    /// Looks up a volume that is not being deleted.
    pub(super) fn active(&self, id: VolumeId) -> Result<&Volume, Rejection> {
        let volume = self.volume(id)?;
        let deleting = Rejection::Invalid { what: Kind::Volume, fault: Fault::Deleting };
        if volume.is_active() { Ok(volume) } else { Err(deleting) }
    }

    /// Looks up a volume whose data is still stored: it is active, or retained for its clones.
    pub(super) fn with_data(&self, id: VolumeId) -> Result<&Volume, Rejection> {
        let volume = self.volume(id)?;
        let deleting = Rejection::Invalid { what: Kind::Volume, fault: Fault::Deleting };
        if volume.is_tombstone() { Err(deleting) } else { Ok(volume) }
    }

    pub(super) fn volume_mut(&mut self, id: VolumeId) -> &mut Volume {
        self.volumes.get_mut(&id).expect("looked up by the same command")
    }

    pub(super) fn check_volume_name(&self, name: &str) -> Result<(), Rejection> {
        check_name(Kind::Volume, name)?;
        match self.volume_by_name(name) {
            Some(other) => Err(Rejection::Exists { what: Kind::Volume, id: other.id.0 }),
            None => Ok(()),
        }
    }

    pub(in crate::state) fn create_volume(&mut self, command: &Command) -> Outcome {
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
        self.check_volume_name(name)?;
        check_volume_labels(labels)?;
        check_size(size_bytes)?;
        if !matches!(block_size, 512 | 4096) {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::BlockSize });
        }
        let policy = self.policy(policy)?.id;
        self.check_key(key.as_ref())?;
        self.check_room_for_volumes(1)?;
        self.check_quotas_of(name, size_bytes)?;
        let volume = self.add_volume(name, size_bytes, block_size, policy);
        volume.labels.clone_from(labels);
        volume.shared = shared;
        volume.encryption = Encryption::of(key);
        Ok(Applied::Volume { volume: volume.id, lineage: volume.lineage, layer: volume.tree.top })
    }

    pub(super) fn check_room_for_volumes(&self, count: usize) -> Result<(), Rejection> {
        if self.volumes.len() + count <= VOLUMES_MAX {
            Ok(())
        } else {
            Err(Rejection::Limit { what: Kind::Volume, max: VOLUMES_MAX as u64 })
        }
    }

    /// Adds an empty volume with a new lineage. The caller has validated the arguments.
    pub(super) fn add_volume(
        &mut self,
        name: &str,
        size_bytes: u64,
        block_size: u32,
        policy: PolicyId,
    ) -> &mut Volume {
        self.counters.volume += 1;
        self.counters.lineage += 1;
        let id = VolumeId(self.counters.volume);
        let (lineage, layer) = (LineageId(self.counters.lineage), self.counters.next_layer());
        let volume = Volume {
            id,
            name: name.to_owned(),
            size_bytes,
            block_size,
            policy,
            lineage,
            tree: LayerTree::new(layer),
            parent: None,
            reader: None,
            conversion: None,
            encryption: Encryption::Plain,
            rekey: None,
            job: None,
            sweeps: Default::default(),
            schedules: Vec::new(),
            state: VolumeState::Active,
            created_ms: self.time_ms,
            head: Head::default(),
            generation: 0,
            shared: false,
            is_handing_over: false,
            attachments: Vec::new(),
            forwarders: Vec::new(),
            fencing: Vec::new(),
            fenced: Vec::new(),
            labels: BTreeMap::new(),
            limits: Default::default(),
            weight: None,
            is_thick: false,
            plan: None,
            is_compressed: self.policies[&policy].compresses,
            pack_requests: 0,
            protected: false,
            recycled: None,
            keeps_snapshots: false,
        };
        self.volumes.add(volume)
    }

    pub(in crate::state) fn resize_volume(
        &mut self,
        id: VolumeId,
        size_bytes: u64,
        expected: u64,
    ) -> Outcome {
        let current = self.changeable(id)?.size_bytes;
        self.check_claims(id, Action::Modify)?;
        check_size(size_bytes)?;
        if current != expected {
            return Err(Rejection::Stale { what: Kind::Volume, expected, current });
        }
        if size_bytes < current {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Shrink });
        }
        self.check_quotas_of(&self.volumes[&id].name, size_bytes - current)?;
        self.check_space(id, |need| SpaceNeed { size_bytes, ..need })?;
        let volume = self.volume_mut(id);
        volume.size_bytes = size_bytes;
        volume.plan = None;
        Ok(Applied::Done)
    }

    pub(in crate::state) fn rename_volume(&mut self, id: VolumeId, name: &str) -> Outcome {
        if self.changeable(id)?.name != name {
            self.check_claims(id, Action::BypassService)?;
            self.check_volume_name(name)?;
            let volume = &self.volumes[&id];
            self.check_no_lock(volume)?;
            let enters =
                |prefix: &str| name.starts_with(prefix) && !volume.name.starts_with(prefix);
            self.check_quotas(|prefix| if enters(prefix) { volume.size_bytes } else { 0 })?;
            let is_reader =
                |one: &&Volume| one.reader.is_some() && one.parent.is_some_and(|p| p.volume == id);
            let readers: Vec<_> =
                self.volumes.values().filter(is_reader).map(|one| one.id).collect();
            self.hold_export_names(|export| {
                export.volume == id || readers.contains(&export.volume)
            });
            name.clone_into(&mut self.volume_mut(id).name);
            mutant!(RenamePanics => panic!("the readers were not renamed"));
            self.rename_readers(id, name);
        }
        Ok(Applied::Done)
    }

    pub(in crate::state) fn delete_volume(&mut self, id: VolumeId) -> Outcome {
        self.active(id)?;
        self.check_claims(id, Action::Delete)?;
        self.delete_with_snapshots(id)?;
        self.forget_jobs_of(id);
        self.integrity.forget_volume(id);
        self.clear_read_mode(id);
        // The record is gone already if no disk has to purge it.
        if let Some(volume) = self.volumes.get_mut(&id)
            && let Some(recycled) = volume.recycled.take()
            && !volume.keeps_snapshots
        {
            volume.name = recycled.name;
        }
        // A volume that is retained for its clones resumes the merges that the bin has paused.
        self.update_job(id);
        Ok(Applied::Done)
    }

    /// Idempotent: it succeeds even if the disks or the whole tombstone were removed before.
    pub(in crate::state) fn purge_done(&mut self, id: VolumeId, disks: &[DiskId]) -> Outcome {
        let Some(volume) = self.volumes.get_mut(&id) else { return Ok(Applied::Done) };
        let VolumeState::Deleting { purge } = &mut volume.state else {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::State });
        };
        purge.retain(|disk| !disks.contains(disk));
        if purge.is_empty() {
            self.volumes.remove(&id);
            self.documents.forget_volume(id);
        }
        Ok(Applied::Done)
    }
}

pub(super) fn check_volume_labels(labels: &BTreeMap<String, String>) -> Result<(), Rejection> {
    if labels.len() > LABELS_MAX {
        return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Count });
    }
    labels.iter().try_for_each(|(key, value)| {
        check_name(Kind::Volume, key)?;
        check_text(Kind::Volume, value)
    })
}

pub(super) fn check_size(size_bytes: u64) -> Result<(), Rejection> {
    if size_bytes == 0
        || size_bytes > VOLUME_BYTES_MAX
        || !size_bytes.is_multiple_of(VOLUME_ALIGN_BYTES)
    {
        return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Size });
    }
    Ok(())
}
