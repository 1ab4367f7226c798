//! The steps of a restore into an existing volume (docs/internals/backups.md). The volume is not exported
//! to the job before a snapshot holds its content, and no client gets it back with only a part of the backup.

use shoal_types::VolumeId;

use crate::apply::claims::Action;
use crate::apply::handlers::SiteHandler;
use crate::records::volume::{check_not_converting, check_room_for_layer};
use crate::validate::{Checked, check};
use crate::{
    Applied, Command, Fault, InPlaceRestore, JobExport, Kind, NewSnapshot, Outcome,
    PlannedSnapshot, Rejection, RestoreSource, check_name,
};

impl SiteHandler<'_> {
    pub(crate) fn start_restore_in_place(
        &mut self,
        id: VolumeId,
        source: &RestoreSource,
        plan: &InPlaceRestore,
    ) -> Outcome {
        self.check_new_restore(source)?;
        let volume = self.volumes.changeable(id)?;
        check_not_converting(volume)?;
        self.claims().check_claims(id, Action::RestoreInPlace)?;
        let has_record = self.sites.restores.iter().any(|job| job.volume == id);
        check(Kind::Restore, Fault::State, !has_record && source.digest.is_none())?;
        // An existing snapshot of that identity would pass for one that the restore has taken.
        let mut taken: Vec<_> =
            volume.tree.snapshots.iter().map(|one| (one.identity, &one.name)).collect();
        for PlannedSnapshot { identity, name } in plan.snapshots() {
            check_name(Kind::Snapshot, name)?;
            if taken.iter().any(|other| other.0 == *identity || other.1 == name) {
                return Err(Rejection::Exists { what: Kind::Snapshot, id: 0 });
            }
            taken.push((*identity, name));
        }
        self.add_restore(id, source, Some(plan.clone()));
        Ok(Applied::Done)
    }

    /// Begins one of the snapshots that a restore into an existing volume takes. Once it is sealed,
    /// a second attempt fails because its name is taken.
    pub(super) fn begin_planned(&mut self, volume: VolumeId, planned: &PlannedSnapshot) -> Outcome {
        let PlannedSnapshot { identity, name } = planned.clone();
        self.layer_handler().begin_group(&Command::BeginSnapshots {
            snapshots: vec![NewSnapshot { volume, name, identity, labels: [].into() }],
            keep_ms: None,
            lock_ms: None,
            schedule_ms: None,
        })
    }

    /// Starts an attempt of a restore into an existing volume. The new attempt may repeat older
    /// parts, which the pending snapshot of an earlier one must not get.
    pub(super) fn open_in_place(
        &mut self,
        id: VolumeId,
        plan: &InPlaceRestore,
        export: &JobExport,
    ) -> Outcome {
        self.check_sealed(id, &plan.saved)?;
        let applied = self.attachment_handler().export_for_job(id, export)?;
        self.layer_handler().abort_snapshots_of(id);
        Ok(applied)
    }

    /// Ends a restore into an existing volume. If the backup was restored as a new snapshot, the
    /// volume gets its earlier content back.
    pub(super) fn finish_in_place(&mut self, id: VolumeId, plan: &InPlaceRestore) -> Checked {
        let Some(result) = &plan.result else { return Ok(()) };
        self.check_sealed(id, result)?;
        self.return_to_saved(id, plan)
    }

    /// Cancels a restore into an existing volume: the volume gets its earlier content back, and the
    /// restore's snapshots are left to expire.
    pub(super) fn undo_in_place(&mut self, id: VolumeId, plan: &InPlaceRestore) -> Checked {
        self.return_to_saved(id, plan)?;
        if let Some(result) = &plan.result {
            self.volumes.release_snapshot(self.journal, id, result.identity);
        }
        Ok(())
    }

    fn return_to_saved(&mut self, id: VolumeId, plan: &InPlaceRestore) -> Checked {
        let Some(layer) = self.volumes.snapshot_with(id, plan.saved.identity).map(|one| one.layer)
        else {
            // The restore is cancelled before its first snapshot, and so has written nothing.
            self.layer_handler().abort_snapshots_of(id);
            return Ok(());
        };
        self.history.check_inventory_closed()?;
        self.volumes.check_space_for_top(self.journal, id)?;
        check_room_for_layer(&self.volumes[&id])?;
        self.attachment_handler().fence_job_exports(id);
        self.layer_handler().roll_back(id, layer);
        self.volumes.release_snapshot(self.journal, id, plan.saved.identity);
        Ok(())
    }

    pub(super) fn check_sealed(&self, id: VolumeId, planned: &PlannedSnapshot) -> Checked {
        check(
            Kind::Restore,
            Fault::State,
            self.volumes.snapshot_with(id, planned.identity).is_some(),
        )
    }
}
