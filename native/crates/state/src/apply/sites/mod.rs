//! Applies the commands with which a job creates a volume and writes to it: here those of a restore
//! (`docs/internals/formats/backup-target.md`), and in `mirrors` those of a mirror.

mod mirrors;

use shoal_types::VolumeId;

use crate::apply::handlers::SiteHandler;
use crate::limits::{BACKUP_JOBS_MAX, MISSING_RANGES_MAX};
use crate::validate::{check, check_room, check_status};
use crate::{
    Applied, ExportOwner, Fault, JobStatus, Kind, Outcome, Rejection, RestoreJob, RestoreSource,
    RestoreStep, Severity, VolumeCopy, check_name,
};

impl SiteHandler<'_> {
    pub(crate) fn start_restore(&mut self, copy: &VolumeCopy, source: &RestoreSource) -> Outcome {
        self.sites.check_target(&source.target)?;
        let names = [&source.volume, &source.chain, &source.snapshot];
        names.into_iter().try_for_each(|name| check_name(Kind::Restore, name))?;
        check_room(Kind::Restore, self.sites.restores.len(), BACKUP_JOBS_MAX)?;
        let volumes = self.volume_handler().create_copies(std::slice::from_ref(copy))?;
        self.sites.restores.push(RestoreJob {
            volume: volumes[0],
            source: source.clone(),
            position: (0, 0),
            missing: Vec::new(),
            is_done: false,
            status: JobStatus::default(),
        });
        Ok(Applied::Volumes { volumes })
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
        match step {
            RestoreStep::Open { export } => {
                return self.attachment_handler().export_for_job(id, export);
            }
            RestoreStep::Advance { transfer, position, missing, is_done } => {
                let owner = ExportOwner::Transfer { id: *transfer, undo: None };
                let is_open =
                    self.exports.values().any(|one| one.volume == id && one.owner == owner);
                check(Kind::Restore, Fault::State, is_open)?;
                check(Kind::Restore, Fault::Count, missing.len() <= MISSING_RANGES_MAX)?;
                let job = &mut self.sites.restores[at];
                // The volume of a test restore is never released.
                check(Kind::Restore, Fault::State, !*is_done || job.source.digest.is_none())?;
                job.position = *position;
                job.missing.clone_from(missing);
                if *is_done {
                    self.finish_restore(at);
                }
            }
            RestoreStep::Report { status } => {
                check_status(Kind::Restore, status)?;
                self.sites.restores[at].status.clone_from(status);
            }
            RestoreStep::Cancel {} => {
                self.attachment_handler().fence_job_exports(id);
                self.volume_handler().discard_incomplete(id);
            }
        }
        Ok(Applied::Done)
    }

    /// The record stays only if it has missing ranges to show.
    fn finish_restore(&mut self, at: usize) {
        let job = &mut self.sites.restores[at];
        job.is_done = true;
        job.status = JobStatus::default();
        let RestoreJob { volume: id, source, missing, .. } = job.clone();
        self.attachment_handler().fence_job_exports(id);
        let name = &self.volumes[&id].name;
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
