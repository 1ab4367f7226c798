//! Resets clones to a snapshot of their source (`docs/internals/snapshots.md`, rule S21).

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::{DiskId, HeadEpoch, SnapshotId, VolumeId};

use crate::apply::claims::Action;
use crate::apply::handlers::VolumeHandler;
use crate::records::volume::check_room_for_layer;
use crate::validate::{Checked, check};
use crate::{Applied, Fault, Kind, Outcome, Parent, Rejection, SnapshotState, SpaceNeed, Sweeps};

impl VolumeHandler<'_> {
    /// Gives each clone the content of a snapshot of its source, all or none.
    pub(crate) fn reset_clones(&mut self, all: &[(VolumeId, SnapshotId)]) -> Outcome {
        self.history.check_inventory_closed()?;
        let mut sizes = BTreeMap::new();
        for &(id, snapshot) in all {
            let size_bytes = self.check_reset(id, snapshot)?;
            check(Kind::Volume, Fault::Count, sizes.insert(id, size_bytes).is_none())?;
        }
        self.access.check_quotas(self.journal, self.volumes, |prefix| {
            let clones = sizes.iter().map(|(id, size_bytes)| (&self.volumes[id], size_bytes));
            let covered = clones.filter(|(clone, _)| clone.name.starts_with(prefix));
            covered.map(|(clone, size_bytes)| size_bytes - clone.size_bytes).sum()
        })?;

        let mut disks_by_policy = BTreeMap::new();
        let mut old_parents = BTreeMap::new();
        for &(id, snapshot) in all {
            let policy = self.volumes[&id].policy;
            let disks = disks_by_policy
                .entry(policy)
                .or_insert_with(|| self.placement.disks_of_policy(policy));
            let old = self.reset(id, snapshot, sizes[&id], disks);
            old_parents.insert(old.snapshot, old);
        }
        old_parents.into_values().for_each(|parent| self.layer_handler().release_parent(parent));
        Ok(Applied::Done)
    }

    /// Checks that a clone can be reset to a snapshot, and returns its size in bytes after that.
    fn check_reset(&self, id: VolumeId, snapshot: SnapshotId) -> Checked<u64> {
        let clone = self.volumes.changeable(id)?;
        let no_parent = Rejection::Invalid { what: Kind::Volume, fault: Fault::NoParent };
        let parent = clone.parent.ok_or(no_parent)?;
        self.claims().check_claims(id, Action::Reset)?;
        let is_unlayered =
            clone.tree.snapshots.iter().all(|one| one.state == SnapshotState::Pending);
        check(Kind::Volume, Fault::Layered, is_unlayered)?;
        check_room_for_layer(clone)?;
        // The present parent may have been deleted, and then stays only for its clones.
        let found = match self.volumes.origin_of(clone).filter(|origin| origin.id == snapshot) {
            Some(origin) => origin,
            None => self.volumes.sealed_or_kept(parent.volume, snapshot)?,
        };
        let size_bytes = clone.size_bytes.max(found.size_bytes);
        let with_new_root = |need| SpaceNeed { size_bytes, replaces_top: true, ..need };
        self.volumes.check_space(self.journal, id, with_new_root)?;
        Ok(size_bytes)
    }

    /// Replaces the layers of a clone by an empty root, and returns its former parent. `disks` are those
    /// of its policy.
    fn reset(
        &mut self,
        id: VolumeId,
        snapshot: SnapshotId,
        size_bytes: u64,
        disks: &BTreeSet<DiskId>,
    ) -> Parent {
        self.layer_handler().abort_snapshots_of(id);
        self.integrity.forget_volume(id);
        self.losses.forget(self.volumes[&id].lineage);
        let root = self.journal.counters.next_layer();
        let clone = self.volumes.volume_mut(id);
        let old = clone.parent.expect("checked by the same command");
        clone.parent = Some(Parent { snapshot, ..old });
        // A clone that has never had a head has no blocks to purge.
        let no_disks = BTreeSet::new();
        let is_unwritten = clone.head.epoch == HeadEpoch::ZERO;
        clone.tree.replace_root(root, if is_unwritten { &no_disks } else { disks });
        clone.size_bytes = size_bytes;
        clone.plan = None;
        clone.sweeps = Sweeps::default();
        // As in a rollback, this revokes a head that still uses the old layers.
        clone.job = None;
        clone.generation += 1;
        self.layer_handler().update_job(id);
        old
    }
}
