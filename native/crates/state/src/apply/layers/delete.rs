//! Deletes snapshots, rolls volumes back, and frees the layers that are no longer needed (rules S10,
//! S13 and S14).

use std::collections::BTreeSet;

use shoal_types::{DiskId, LayerId, SnapshotId, VolumeId};

use crate::apply::claims::Action;
use crate::apply::handlers::LayerHandler;
use crate::records::volume::check_room_for_layer;
use crate::{Applied, Outcome, Parent, Rejection, Snapshot, SnapshotState, Sweeps, VolumeState};

impl LayerHandler<'_> {
    pub(crate) fn delete_snapshots(&mut self, all: &[(VolumeId, SnapshotId)]) -> Outcome {
        self.history.check_inventory_closed()?;
        for &(volume, id) in all {
            let snapshot = self.volumes.sealed_or_kept(volume, id)?;
            self.journal.check_unlocked(snapshot)?;
            self.sites.check_no_hold(self.volumes, volume, snapshot)?;
        }
        let ids = all.iter().map(|(_, id)| *id).collect();
        self.volumes.check_not_read(&ids)?;
        self.volumes.mark_deleted(&ids);
        let volumes: BTreeSet<VolumeId> = all.iter().map(|(volume, _)| *volume).collect();
        volumes.into_iter().for_each(|volume| self.collect_snapshots(volume));
        Ok(Applied::Done)
    }

    /// Removes the volume's deleted snapshots that have no clone left. A retained volume becomes a
    /// tombstone with its last snapshot.
    fn collect_snapshots(&mut self, id: VolumeId) {
        let parents = self.volumes.values().filter_map(|volume| volume.parent);
        let cloned: BTreeSet<SnapshotId> = parents.map(|parent| parent.snapshot).collect();
        let purge = self.volumes.disks_of_volume(self.placement, id);
        let volume = self.volumes.volume_mut(id);
        let tree = &mut volume.tree;
        let before = volume.state.clone();
        let count = tree.snapshots.len();
        tree.snapshots
            .retain(|one| one.state != SnapshotState::Deleted || cloned.contains(&one.id));
        let is_changed = tree.snapshots.len() < count;
        match (before, tree.snapshots.last().map(|newest| newest.layer)) {
            (VolumeState::Retained, None) => return self.make_tombstone(id, purge),
            // The top of a retained volume is empty, and keeps alive only what the clones need.
            (VolumeState::Retained, Some(newest)) => {
                self.volumes.replace_top_layer(self.journal, id, newest)
            }
            _ if !is_changed => return,
            _ => {}
        }
        self.volumes.volume_mut(id).tree.prune(&purge);
        self.update_job(id);
    }

    /// Deletes the snapshots of a detached volume, and the volume itself unless clones or kept
    /// snapshots need it.
    pub(crate) fn delete_with_snapshots(&mut self, id: VolumeId) -> Result<(), Rejection> {
        let mut ids = self.volumes.deletable_snapshots(self.journal, id)?;
        let volume = &self.volumes[&id];
        // Nothing would ever delete the snapshots of a schedule that has ended.
        let is_kept = |one: &&Snapshot| volume.keeps_snapshots && one.schedule_ms.is_none();
        for kept in volume.tree.sealed().filter(is_kept) {
            ids.remove(&kept.id);
        }
        let volume_has_snapshots = !volume.tree.snapshots.is_empty();
        if volume_has_snapshots {
            self.abort_snapshots_of(id);
            self.volumes.mark_deleted(&ids);
        }
        self.drop_conversion(id);
        let volume = self.volumes.volume_mut(id);
        volume.state = VolumeState::Retained;
        volume.schedules = Vec::new();
        volume.sweeps = Sweeps::default();
        volume.cancel_flatten();
        volume.fill = None;
        if volume_has_snapshots {
            self.collect_snapshots(id)
        } else {
            self.make_tombstone(id, self.volumes.disks_of_volume(self.placement, id))
        }
        Ok(())
    }

    fn make_tombstone(&mut self, id: VolumeId, mut purge: BTreeSet<DiskId>) {
        // A dropped layer may be on the disks of a former policy.
        purge.extend(self.volumes[&id].tree.dropped.iter().flat_map(|layer| &layer.purge));
        self.integrity.forget_volume(id);
        self.leases.clear_read_mode(id);
        self.losses.forget(self.volumes[&id].lineage);
        let parent = self.volumes.volume_mut(id).parent.take();
        if purge.is_empty() {
            self.volumes.remove(&id);
        } else {
            self.volumes.volume_mut(id).state = VolumeState::Deleting { purge };
            self.update_job(id);
        }
        parent.into_iter().for_each(|parent| self.release_parent(parent));
    }

    /// Frees a deleted snapshot that was kept only for its clones, if it has just lost the last
    /// one.
    pub(crate) fn release_parent(&mut self, parent: Parent) {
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
    pub(crate) fn rollback(&mut self, id: VolumeId, snapshot: SnapshotId) -> Outcome {
        self.claims().check_claims(id, Action::Revert)?;
        let layer = self.volumes.sealed(id, snapshot)?.layer;
        self.volumes.check_space_for_top(self.journal, id)?;
        self.history.check_inventory_closed()?;
        self.claims().check_claims(id, Action::RollBack)?;
        check_room_for_layer(&self.volumes[&id])?;
        self.roll_back(id, layer);
        self.drop_fill(id);
        Ok(Applied::Done)
    }

    /// Gives a detached volume the content of the snapshot whose layer is `layer`.
    pub(crate) fn roll_back(&mut self, id: VolumeId, layer: LayerId) {
        self.abort_snapshots_of(id);
        self.volumes.replace_top_layer(self.journal, id, layer);
        let purge = self.volumes.disks_of_volume(self.placement, id);
        self.volumes.volume_mut(id).tree.prune(&purge);
        self.update_job(id);
    }

    /// Records that `disks` have deleted a layer. Idempotent: it succeeds even if the layer or the
    /// whole volume was forgotten before.
    pub(crate) fn layer_purged(
        &mut self,
        id: VolumeId,
        layer: LayerId,
        disks: &[DiskId],
    ) -> Outcome {
        if let Some(volume) = self.volumes.get_mut(&id) {
            let is_awaited = |of: LayerId, disk: &DiskId| of != layer || !disks.contains(disk);
            volume.tree.update_purges(|of, purge| purge.retain(|disk| is_awaited(of, disk)));
        }
        Ok(Applied::Done)
    }
}
