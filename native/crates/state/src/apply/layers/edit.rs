//! Changes the name, the expiry and the lock of a snapshot that exists (rule S22).

use shoal_types::{SnapshotId, VolumeId};

use crate::apply::claims::Action;
use crate::apply::handlers::LayerHandler;
use crate::validate::Checked;
use crate::{Applied, Kind, Outcome, Rejection, Snapshot, SnapshotState, check_name};

impl LayerHandler<'_> {
    pub(crate) fn rename_snapshot(
        &mut self,
        volume: VolumeId,
        id: SnapshotId,
        name: &str,
    ) -> Outcome {
        let snapshot = self.editable(volume, id)?;
        if snapshot.name == name {
            return Ok(Applied::Done);
        }
        check_name(Kind::Snapshot, name)?;
        self.journal.check_unlocked(snapshot)?;
        self.volumes.check_not_read(&[id].into())?;
        let has_name = |one: &&Snapshot| one.state != SnapshotState::Deleted && one.name == name;
        if let Some(other) = self.volumes[&volume].tree.snapshots.iter().find(has_name) {
            return Err(Rejection::Exists { what: Kind::Snapshot, id: other.id.0 });
        }
        // A reader that was opened and never attached has the old name.
        self.volumes.remove_where(|one| {
            one.reader.is_some() && one.parent.is_some_and(|parent| parent.snapshot == id)
        });
        name.clone_into(&mut self.snapshot_mut(volume, id).name);
        Ok(Applied::Done)
    }

    pub(crate) fn set_snapshot_expiry(
        &mut self,
        volume: VolumeId,
        id: SnapshotId,
        keep_ms: Option<u64>,
    ) -> Outcome {
        self.editable(volume, id)?;
        let now_ms = self.journal.time_ms();
        let snapshot = self.snapshot_mut(volume, id);
        snapshot.expires_ms = keep_ms.map(|ms| now_ms.saturating_add(ms));
        snapshot.schedule_ms = None;
        Ok(Applied::Done)
    }

    pub(crate) fn lock_snapshot(
        &mut self,
        volume: VolumeId,
        id: SnapshotId,
        lock_ms: u64,
    ) -> Outcome {
        self.editable(volume, id)?;
        self.maintenance.check_lock_length(Some(lock_ms))?;
        let until_ms = Some(self.journal.time_ms().saturating_add(lock_ms));
        let snapshot = self.snapshot_mut(volume, id);
        snapshot.locked_until_ms = snapshot.locked_until_ms.max(until_ms);
        Ok(Applied::Done)
    }

    /// Looks up a snapshot that no backup, restore or mirror is working with.
    fn editable(&self, volume: VolumeId, id: SnapshotId) -> Checked<&Snapshot> {
        self.history.check_inventory_closed()?;
        let snapshot = self.volumes.sealed(volume, id)?;
        self.claims().check_claims(volume, Action::Modify)?;
        self.sites.check_no_hold(self.volumes, volume, snapshot)?;
        Ok(snapshot)
    }

    fn snapshot_mut(&mut self, volume: VolumeId, id: SnapshotId) -> &mut Snapshot {
        let mut snapshots = self.volumes.volume_mut(volume).tree.snapshots.iter_mut();
        snapshots.find(|one| one.id == id).expect("looked up by the same command")
    }
}
