//! Applies the commands with which a job writes to a volume: here those of a restore
//! (`docs/internals/formats/backup-target.md`), in `in_place` what an existing volume adds to them, in
//! `fills` those with which a volume serves clients meanwhile, and in `mirrors` those of a mirror.

mod fills;
mod in_place;
mod mirrors;

use shoal_types::{SnapshotId, VolumeId};

use crate::apply::handlers::SiteHandler;
use crate::hex::TransferId;
use crate::limits::{BACKUP_JOBS_MAX, MISSING_RANGES_MAX};
use crate::validate::{Checked, check, check_room, check_status};
use crate::{
    Applied, ExportOwner, Fault, InPlaceRestore, JobStatus, Kind, Outcome, Rejection, RestoreJob,
    RestoreSource, RestoreStep, Severity, VolumeCopy, check_name,
};

impl SiteHandler<'_> {
    pub(crate) fn start_restore(
        &mut self,
        copy: &VolumeCopy,
        source: &RestoreSource,
        origin: Option<(VolumeId, SnapshotId)>,
    ) -> Outcome {
        self.check_new_restore(source)?;
        let volumes = match origin {
            Some(origin) => self.volume_handler().clone_as_copy(origin, copy)?,
            None => self.volume_handler().create_copies(std::slice::from_ref(copy))?,
        };
        self.add_restore(volumes[0], source, None);
        Ok(Applied::Volumes { volumes })
    }

    fn check_new_restore(&self, source: &RestoreSource) -> Checked {
        self.sites.check_target(&source.target)?;
        let names = [&source.volume, &source.chain, &source.snapshot];
        names.into_iter().try_for_each(|name| check_name(Kind::Restore, name))?;
        check_room(Kind::Restore, self.sites.restores.len(), BACKUP_JOBS_MAX)
    }

    fn add_restore(
        &mut self,
        volume: VolumeId,
        source: &RestoreSource,
        in_place: Option<InPlaceRestore>,
    ) {
        self.sites.restores.push(RestoreJob {
            volume,
            source: source.clone(),
            position: (0, 0),
            missing: Vec::new(),
            is_done: false,
            status: JobStatus::default(),
            in_place,
        });
    }

    pub(crate) fn change_restore(&mut self, id: VolumeId, step: &RestoreStep) -> Outcome {
        let at = self.sites.restores.iter().position(|job| job.volume == id);
        let at = at.ok_or(Rejection::NotFound { what: Kind::Restore, id: id.0 })?;
        if self.sites.restores[at].is_done {
            check(Kind::Restore, Fault::State, matches!(step, RestoreStep::Cancel {}))?;
            self.sites.restores.remove(at);
            return Ok(Applied::Done);
        }
        self.volumes.changeable(id)?;
        let in_place = self.sites.restores[at].in_place.clone();
        let wrong_state = || Rejection::Invalid { what: Kind::Restore, fault: Fault::State };
        match step {
            RestoreStep::Save {} => {
                return self.begin_planned(id, &in_place.ok_or_else(wrong_state)?.saved);
            }
            RestoreStep::Seal { transfer } => {
                self.check_open(id, *transfer)?;
                let result = in_place.and_then(|plan| plan.result).ok_or_else(wrong_state)?;
                return self.begin_planned(id, &result);
            }
            RestoreStep::Serve { is_on_demand, skips_damage } => {
                return self.serve(at, *is_on_demand, *skips_damage);
            }
            RestoreStep::Claim { writer, restarts } => {
                return self.claim_fill(at, *writer, *restarts);
            }
            RestoreStep::Fill { .. } => return self.advance_fill(at, step),
            RestoreStep::Finish {} => return self.finish_fill(at),
            RestoreStep::Keep {} => return self.keep_fill(at),
            RestoreStep::Open { export } => {
                self.check_not_serving(id)?;
                if let Some(plan) = &in_place {
                    return self.open_in_place(id, plan, export);
                }
                return self.attachment_handler().export_for_job(id, export);
            }
            RestoreStep::Advance { transfer, position, missing, is_done } => {
                self.check_not_serving(id)?;
                self.check_open(id, *transfer)?;
                check(Kind::Restore, Fault::Count, missing.len() <= MISSING_RANGES_MAX)?;
                // The volume of a test restore is never released.
                let is_test = self.sites.restores[at].source.digest.is_some();
                check(Kind::Restore, Fault::State, !*is_done || !is_test)?;
                if *is_done && let Some(plan) = &in_place {
                    self.finish_in_place(id, plan)?;
                }
                let job = &mut self.sites.restores[at];
                job.position = *position;
                job.missing.clone_from(missing);
                if *is_done {
                    self.attachment_handler().fence_job_exports(id);
                    self.finish_restore(at);
                }
            }
            RestoreStep::Report { status } => {
                check_status(Kind::Restore, status)?;
                self.sites.restores[at].status.clone_from(status);
            }
            RestoreStep::Cancel {} => return self.cancel_restore(at),
        }
        Ok(Applied::Done)
    }

    fn cancel_restore(&mut self, at: usize) -> Outcome {
        let RestoreJob { volume: id, in_place, .. } = self.sites.restores[at].clone();
        if self.has_clients(at) {
            return self.keep_fill(at);
        }
        if let Some(plan) = &in_place {
            self.undo_in_place(id, plan)?;
            self.sites.restores.remove(at);
            self.layer_handler().drop_fill(id);
        } else {
            self.attachment_handler().fence_job_exports(id);
            self.volume_handler().discard_incomplete(id);
        }
        Ok(Applied::Done)
    }

    /// Checks that the transfer is the newest attempt to restore the volume.
    fn check_open(&self, id: VolumeId, transfer: TransferId) -> Checked {
        let owner = ExportOwner::Transfer { id: transfer, undo: None };
        let is_open = self.exports.values().any(|one| one.volume == id && one.owner == owner);
        check(Kind::Restore, Fault::State, is_open)
    }

    /// Ends the restore job at this index. Its record stays only if it has missing ranges to show.
    fn finish_restore(&mut self, at: usize) {
        let job = &mut self.sites.restores[at];
        job.is_done = true;
        job.status = JobStatus::default();
        let RestoreJob { volume: id, source, missing, in_place, .. } = job.clone();
        let name = match in_place.and_then(|plan| plan.result) {
            Some(snapshot) => format!("{}@{}", self.volumes[&id].name, snapshot.name),
            None => self.volumes[&id].name.clone(),
        };
        let message = format!(
            "{name} was restored from {}/{}@{}",
            source.target, source.volume, source.snapshot
        );
        let subject = format!("volume {}", id.0);
        if missing.is_empty() {
            self.sites.restores.remove(at);
            self.journal.push_event(Severity::Info, "backup_restored", message, subject);
        } else {
            let message = format!("{message}, except for {} damaged ranges", missing.len());
            self.journal.push_event(Severity::Warn, "backup_restored", message, subject);
        }
    }
}
