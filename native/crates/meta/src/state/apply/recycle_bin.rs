//! Applies the commands for the recycle bin and for the protection of volumes
//! (`docs/operating/recycle-bin.md`). A volume in the bin remains an active record, so rebuilds,
//! scrubs and recoveries treat it like any detached volume. Only a purge frees its data.

use std::collections::BTreeMap;

use shoal_types::{VolumeId, mutant};

use super::claims::Action;
use super::volumes::check_volume_labels;
use crate::state::{Applied, ClusterState, Fault, Kind, Outcome, Recycled, Rejection, Volume};

impl ClusterState {
    /// Looks up a volume that the operator may change: it is neither a reader nor in the bin.
    pub(super) fn changeable(&self, id: VolumeId) -> Result<&Volume, Rejection> {
        let volume = self.writable(id)?;
        check_not_recycled(volume)?;
        Ok(volume)
    }

    fn recycled(&self, id: VolumeId) -> Result<&Recycled, Rejection> {
        let outside = Rejection::Invalid { what: Kind::Volume, fault: Fault::NotRecycled };
        self.active(id)?.recycled.as_ref().ok_or(outside)
    }

    pub(in crate::state) fn recycle_volume(&mut self, id: VolumeId) -> Outcome {
        self.changeable(id)?;
        if self.maintenance.settings.volume_retention_ms == 0 {
            return self.delete_volume(id);
        }
        self.move_to_bin(id)
    }

    pub(in crate::state) fn recycle_keeping_snapshots(&mut self, id: VolumeId) -> Outcome {
        self.changeable(id)?;
        self.move_to_bin(id)?;
        self.volume_mut(id).keeps_snapshots = true;
        if self.maintenance.settings.volume_retention_ms == 0 {
            self.delete_volume(id).expect("the bin admits only volumes that can be deleted");
        }
        Ok(Applied::Done)
    }

    fn move_to_bin(&mut self, id: VolumeId) -> Outcome {
        self.check_claims(id, Action::Recycle)?;
        let retention_ms = self.maintenance.settings.volume_retention_ms;
        if !self.deletable_snapshots(id)?.is_empty() {
            self.volumes.remove_where(|other| {
                other.reader.is_some() && other.parent.is_some_and(|parent| parent.volume == id)
            });
        }
        self.abort_snapshots_of(id);
        let (deleted_ms, expires_ms) = (self.time_ms, self.time_ms.saturating_add(retention_ms));
        let volume = self.volume_mut(id);
        // No valid name contains a tilde, so this one is unique and the old one is free.
        let name_in_bin = format!("{}~{}", volume.name, id.0);
        let name = std::mem::replace(&mut volume.name, name_in_bin);
        volume.recycled = Some(Recycled { name, deleted_ms, expires_ms });
        self.update_job(id);
        Ok(Applied::Done)
    }

    pub(in crate::state) fn restore_volume(
        &mut self,
        id: VolumeId,
        name: &str,
        labels: &BTreeMap<String, String>,
    ) -> Outcome {
        mutant!(RestoreAfterPurge => if self.volume(id)?.is_tombstone() {
            self.volume_mut(id).state = crate::state::VolumeState::Active;
            return Ok(Applied::Done);
        });
        self.recycled(id)?;
        self.check_volume_name(name)?;
        check_volume_labels(labels)?;
        self.check_quotas_of(name, self.volumes[&id].size_bytes)?;
        let volume = self.volume_mut(id);
        volume.name = name.to_owned();
        volume.labels = labels.clone();
        volume.recycled = None;
        volume.keeps_snapshots = false;
        self.update_job(id);
        Ok(Applied::Done)
    }

    pub(in crate::state) fn purge_volume(&mut self, id: VolumeId, expected: u64) -> Outcome {
        let current = self.recycled(id)?.deleted_ms;
        if current != expected {
            return Err(Rejection::Stale { what: Kind::Volume, expected, current });
        }
        self.delete_volume(id)
    }

    pub(in crate::state) fn expire_volume(&mut self, id: VolumeId) -> Outcome {
        if self.expiry_time_ms() < self.recycled(id)?.expires_ms {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::NotExpired });
        }
        self.delete_volume(id)
    }

    pub(in crate::state) fn set_protected(&mut self, id: VolumeId, protected: bool) -> Outcome {
        self.changeable(id)?;
        self.volume_mut(id).protected = protected;
        Ok(Applied::Done)
    }
}

pub(super) fn check_not_recycled(volume: &Volume) -> Result<(), Rejection> {
    match volume.recycled {
        Some(_) => Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Recycled }),
        None => Ok(()),
    }
}
