//! Deletes snapshots, rolls volumes back, and frees the layers that are no longer needed (rules S10,
//! S13 and S14).

use std::collections::BTreeSet;

use shoal_types::{DiskId, LayerId, SnapshotId, VolumeId};

use super::check_room_for_layer;
use crate::state::apply::claims::Action;
use crate::state::{
    Applied, ClusterState, Kind, Outcome, Parent, Rejection, Snapshot, SnapshotState,
    SweepProgress, Sweeps, Volume, VolumeState,
};

impl ClusterState {
    pub(in crate::state) fn delete_snapshots(&mut self, all: &[(VolumeId, SnapshotId)]) -> Outcome {
        self.check_layers_known()?;
        for &(volume, id) in all {
            let snapshot = self.sealed_or_kept(volume, id)?;
            self.check_unlocked(snapshot)?;
            self.check_no_hold(volume, snapshot)?;
        }
        let ids = all.iter().map(|(_, id)| *id).collect();
        self.check_not_read(&ids)?;
        self.mark_deleted(&ids);
        let volumes: BTreeSet<VolumeId> = all.iter().map(|(volume, _)| *volume).collect();
        volumes.into_iter().for_each(|volume| self.collect_snapshots(volume));
        Ok(Applied::Done)
    }

    /// Checks that no peer has one of the snapshots attached.
    pub(super) fn check_not_read(&self, ids: &BTreeSet<SnapshotId>) -> Result<(), Rejection> {
        for reader in self.volumes.values().filter(|volume| volume.reader.is_some()) {
            if let (Some(parent), Some(attachment)) = (reader.parent, reader.attachments.first())
                && ids.contains(&parent.snapshot)
            {
                let (what, id, by) = (Kind::Snapshot, parent.snapshot.0, Kind::Peer);
                return Err(Rejection::InUse { what, id, by, by_id: attachment.peer.0 });
            }
        }
        Ok(())
    }

    /// Frees the names of the snapshots, and removes their readers, which are not attached.
    pub(super) fn mark_deleted(&mut self, ids: &BTreeSet<SnapshotId>) {
        let is_deleted = |parent: Parent| ids.contains(&parent.snapshot);
        self.volumes.remove_where(|v| v.reader.is_some() && v.parent.is_some_and(is_deleted));
        let is_owner = |v: &Volume| v.tree.snapshots.iter().any(|one| ids.contains(&one.id));
        let snapshots =
            self.volumes.select_mut(is_owner).flat_map(|volume| &mut volume.tree.snapshots);
        let deleted = snapshots.filter(|snapshot| ids.contains(&snapshot.id));
        deleted.for_each(|snapshot| snapshot.state = SnapshotState::Deleted);
    }

    /// Removes the volume's deleted snapshots that have no clone left. A retained volume becomes a
    /// tombstone with its last snapshot.
    pub(super) fn collect_snapshots(&mut self, id: VolumeId) {
        let parents = self.volumes.values().filter_map(|volume| volume.parent);
        let cloned: BTreeSet<SnapshotId> = parents.map(|parent| parent.snapshot).collect();
        let purge = self.disks_of_volume(id);
        let volume = self.volume_mut(id);
        let (tree, before) = (&mut volume.tree, volume.state.clone());
        let count = tree.snapshots.len();
        tree.snapshots
            .retain(|one| one.state != SnapshotState::Deleted || cloned.contains(&one.id));
        let is_changed = tree.snapshots.len() < count;
        match (before, tree.snapshots.last().map(|newest| newest.layer)) {
            (VolumeState::Retained, None) => return self.make_tombstone(id, purge),
            // The top of a retained volume is empty, and keeps alive only what the clones need.
            (VolumeState::Retained, Some(newest)) => self.replace_top_layer(id, newest),
            _ if !is_changed => return,
            _ => {}
        }
        self.volume_mut(id).tree.prune(&purge);
        self.update_job(id);
    }

    /// Returns the sealed snapshots of a volume, provided that none is locked or attached.
    pub(in crate::state::apply) fn deletable_snapshots(
        &self,
        id: VolumeId,
    ) -> Result<BTreeSet<SnapshotId>, Rejection> {
        let tree = &self.writable(id)?.tree;
        tree.sealed().try_for_each(|snapshot| self.check_unlocked(snapshot))?;
        let ids: BTreeSet<SnapshotId> = tree.sealed().map(|snapshot| snapshot.id).collect();
        if !ids.is_empty() {
            self.check_not_read(&ids)?;
        }
        Ok(ids)
    }

    /// Deletes the snapshots of a detached volume, and the volume itself unless clones or kept
    /// snapshots need it.
    pub(in crate::state::apply) fn delete_with_snapshots(
        &mut self,
        id: VolumeId,
    ) -> Result<(), Rejection> {
        let mut ids = self.deletable_snapshots(id)?;
        let volume = &self.volumes[&id];
        // Nothing would ever delete the snapshots of a schedule that has ended.
        let is_kept = |one: &&Snapshot| volume.keeps_snapshots && one.schedule_ms.is_none();
        for kept in volume.tree.sealed().filter(is_kept) {
            ids.remove(&kept.id);
        }
        let volume_has_snapshots = !volume.tree.snapshots.is_empty();
        if volume_has_snapshots {
            self.abort_snapshots_of(id);
            self.mark_deleted(&ids);
        }
        self.drop_conversion(id);
        let volume = self.volume_mut(id);
        volume.state = VolumeState::Retained;
        volume.schedules = Vec::new();
        volume.sweeps = Sweeps::default();
        volume.cancel_flatten();
        if volume_has_snapshots {
            self.collect_snapshots(id)
        } else {
            self.make_tombstone(id, self.disks_of_volume(id))
        }
        Ok(())
    }

    fn make_tombstone(&mut self, id: VolumeId, mut purge: BTreeSet<DiskId>) {
        // A dropped layer may be on the disks of a former policy.
        purge.extend(self.volumes[&id].tree.dropped.iter().flat_map(|layer| &layer.purge));
        self.integrity.forget_volume(id);
        self.clear_read_mode(id);
        self.losses.forget(self.volumes[&id].lineage);
        let parent = self.volume_mut(id).parent.take();
        if purge.is_empty() {
            self.volumes.remove(&id);
            self.documents.forget_volume(id);
        } else {
            self.volume_mut(id).state = VolumeState::Deleting { purge };
            self.update_job(id);
        }
        parent.into_iter().for_each(|parent| self.release_parent(parent));
    }

    /// Frees a deleted snapshot that has just lost a clone, if that was its last one.
    pub(super) fn release_parent(&mut self, parent: Parent) {
        let snapshot = self.volumes[&parent.volume].tree.snapshot(parent.snapshot);
        let is_parent = |other: Parent| other.snapshot == parent.snapshot;
        if snapshot.is_some_and(|snapshot| snapshot.state == SnapshotState::Deleted)
            && !self.volumes.values().any(|volume| volume.parent.is_some_and(is_parent))
        {
            self.collect_snapshots(parent.volume);
        }
    }

    /// Replaces the top layer by an empty one on the snapshot. The volume keeps its size and its
    /// later snapshots (rule S14).
    pub(in crate::state) fn rollback(&mut self, id: VolumeId, snapshot: SnapshotId) -> Outcome {
        self.check_claims(id, Action::Modify)?;
        let layer = self.sealed(id, snapshot)?.layer;
        self.check_space_for_top(id)?;
        self.check_layers_known()?;
        self.check_claims(id, Action::RollBack)?;
        check_room_for_layer(&self.volumes[&id])?;
        self.roll_back(id, layer);
        Ok(Applied::Done)
    }

    /// Gives a detached volume the content of the snapshot whose layer is `layer`.
    pub(in crate::state::apply) fn roll_back(&mut self, id: VolumeId, layer: LayerId) {
        self.abort_snapshots_of(id);
        self.replace_top_layer(id, layer);
        let purge = self.disks_of_volume(id);
        self.volume_mut(id).tree.prune(&purge);
        self.update_job(id);
    }

    /// Puts a new top on `base`, beside the old one, and ends the job of a head that uses the old one.
    fn replace_top_layer(&mut self, id: VolumeId, base: LayerId) {
        self.add_top_layer(id, base);
        let volume = self.volume_mut(id);
        volume.job = None;
        volume.sweeps.merge.progress = SweepProgress::default();
        volume.generation += 1;
    }

    pub(super) fn finish_merge(&mut self, id: VolumeId, upper: LayerId, lower: LayerId) {
        let purge = self.disks_of_volume(id);
        let volume = self.volume_mut(id);
        if volume.tree.can_merge(upper, lower) {
            volume.tree.merge(upper, lower, &purge);
            volume.sweeps.merge.progress = SweepProgress::default();
        }
    }

    /// Idempotent: it succeeds even if the layer or the whole volume was forgotten before.
    pub(in crate::state) fn layer_purged(
        &mut self,
        id: VolumeId,
        layer: LayerId,
        disks: &[DiskId],
    ) -> Outcome {
        if let Some(volume) = self.volumes.get_mut(&id) {
            let is_awaited = |of: LayerId, disk: &DiskId| of != layer || !disks.contains(disk);
            volume.tree.update_purges(|of, purge| purge.retain(|disk| is_awaited(of, disk)));
            if !volume.tree.stores(layer) {
                self.retire_layer(layer);
            }
        }
        Ok(Applied::Done)
    }
}
