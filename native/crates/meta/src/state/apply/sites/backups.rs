//! Applies the commands for backup targets, backup jobs and restores
//! (`docs/internals/formats/backup-target.md`).

use shoal_types::VolumeId;

use super::{check, check_long_texts, check_room, check_status};
use crate::hex::SnapshotIdentity;
use crate::state::limits::{
    BACKUP_JOBS_MAX, MISSING_RANGES_MAX, REMOTES_MAX, SCHEDULE_MS_MIN, SCHEDULES_MAX,
};
use crate::state::{
    Applied, BackupJob, BackupPlace, BackupRun, BackupSchedule, BackupStep, BackupTarget,
    ClusterState, ExportOwner, Fault, JobStatus, Kind, Outcome, Rejection, RestoreJob,
    RestoreSource, RestoreStep, Severity, VolumeCopy, check_name, check_text,
};

impl BackupSchedule {
    fn is_valid(&self) -> bool {
        let tiers = self.tiers.as_deref().unwrap_or_default();
        self.every_ms.min(self.keep_ms).min(self.full_every_ms) >= SCHEDULE_MS_MIN
            && self.keep_min != Some(0)
            && tiers.len() <= SCHEDULES_MAX
            && tiers.iter().all(|(period_ms, count)| *period_ms >= SCHEDULE_MS_MIN && *count > 0)
    }
}

impl BackupJob {
    /// Returns whether the job needs the snapshot. The base of an idle job without a schedule may be
    /// deleted, after which the next backup is a full one.
    pub(super) fn holds(&self, identity: SnapshotIdentity) -> bool {
        let is_active = self.schedule.is_some() || self.current.is_some();
        is_active && self.identities().any(|one| one == identity)
    }

    pub(super) fn identities(&self) -> impl Iterator<Item = SnapshotIdentity> {
        self.base.iter().chain(&self.current).map(|run| run.identity)
    }

    fn take(&mut self, step: &BackupStep, now_ms: u64) -> Result<(), Rejection> {
        match step {
            BackupStep::Schedule { schedule } => {
                check(
                    Kind::Backup,
                    Fault::Schedule,
                    schedule.iter().all(BackupSchedule::is_valid),
                )?;
                self.schedule.clone_from(schedule);
            }
            BackupStep::Request { request } => {
                self.request = Some(*request);
                self.status.error = None;
            }
            BackupStep::Start { identity, name } => {
                check_name(Kind::Snapshot, name)?;
                let is_wanted = self.request.is_some() || self.schedule.is_some();
                check(Kind::Backup, Fault::State, is_wanted && self.current.is_none())?;
                let (identity, request) = (*identity, self.request.take().unwrap_or_default());
                self.current =
                    Some(BackupRun { identity, name: name.clone(), started_ms: now_ms, request });
            }
            BackupStep::Report { status } => {
                check_status(Kind::Backup, status)?;
                self.status.clone_from(status);
            }
            BackupStep::Finish { identity } => {
                let finished = self.current.take_if(|run| run.identity == *identity);
                check(Kind::Backup, Fault::State, finished.is_some())?;
                self.base = finished;
                self.status = JobStatus::default();
            }
            BackupStep::Cancel {} => {
                self.request = None;
                self.current = None;
            }
        }
        if self.schedule.is_none() && self.request.is_none() && self.current.is_none() {
            self.status = JobStatus::default();
        }
        Ok(())
    }
}

impl ClusterState {
    pub(in crate::state) fn set_backup_target(&mut self, target: &BackupTarget) -> Outcome {
        check_name(Kind::Target, &target.name)?;
        let (texts, ca) = match &target.place {
            BackupPlace::Directory { path } => (vec![path], None),
            BackupPlace::S3 { bucket, prefix, endpoint, region, ca } => {
                (endpoint.iter().chain([bucket, prefix, region]).collect(), ca.as_ref())
            }
        };
        texts.into_iter().try_for_each(|text| check_text(Kind::Target, text))?;
        check_long_texts(Kind::Target, ca, &target.sealed)?;
        let targets = &mut self.sites.targets;
        if let Some(known) = targets.iter_mut().find(|one| one.name == target.name) {
            known.clone_from(target);
        } else {
            check_room(Kind::Target, targets.len(), REMOTES_MAX)?;
            targets.push(target.clone());
        }
        Ok(Applied::Done)
    }

    pub(in crate::state) fn remove_backup_target(&mut self, name: &str) -> Outcome {
        let jobs = || self.sites.backups.iter().filter(|job| job.target == name);
        let busy =
            jobs().filter(|j| j.schedule.is_some() || j.request.is_some() || j.current.is_some());
        let restores = self.sites.restores.iter().filter(|j| j.source.target == name && !j.is_done);
        if let Some(id) = busy.map(|job| job.volume).chain(restores.map(|job| job.volume)).next() {
            let (name, by_name) = (name.to_owned(), self.volume(id)?.name.clone());
            return Err(Rejection::Reserved {
                what: Kind::Target,
                name,
                by: Kind::Volume,
                by_name,
            });
        }
        let bases: Vec<_> =
            jobs().filter_map(|j| Some((j.volume, j.base.as_ref()?.identity))).collect();
        bases.into_iter().for_each(|(id, identity)| self.release_snapshot(id, identity));
        self.sites.backups.retain(|job| job.target != name);
        self.sites.damaged.retain(|backup| backup.target != name);
        self.sites.verifications.retain(|job| job.target != name);
        self.sites.targets.retain(|target| target.name != name);
        Ok(Applied::Done)
    }

    pub(super) fn check_target(&self, name: &str) -> Result<(), Rejection> {
        let found = self.sites.targets.iter().find(|target| target.name == name);
        found.map(drop).ok_or(Rejection::NotFound { what: Kind::Target, id: 0 })
    }

    pub(in crate::state) fn change_backup(
        &mut self,
        volume: VolumeId,
        target: &str,
        step: &BackupStep,
    ) -> Outcome {
        self.writable(volume)?;
        self.check_target(target)?;
        let jobs = &mut self.sites.backups;
        let at = jobs.iter().position(|job| job.volume == volume && job.target == target);
        let old = match at {
            Some(at) => jobs[at].clone(),
            None => {
                check_room(Kind::Backup, jobs.len(), BACKUP_JOBS_MAX)?;
                let (target, status) = (target.to_owned(), JobStatus::default());
                BackupJob {
                    volume,
                    target,
                    schedule: None,
                    request: None,
                    base: None,
                    current: None,
                    status,
                }
            }
        };
        let mut job = old.clone();
        job.take(step, self.time_ms)?;
        let released: Vec<_> =
            old.identities().filter(|id| job.identities().all(|kept| kept != *id)).collect();
        let is_needed =
            job.schedule.is_some() || job.request.is_some() || job.identities().next().is_some();
        let replaced = at.map_or(jobs.len()..jobs.len(), |at| at..at + 1);
        jobs.splice(replaced, is_needed.then_some(job));
        released.into_iter().for_each(|identity| self.release_snapshot(volume, identity));
        Ok(Applied::Done)
    }

    pub(in crate::state) fn start_restore(
        &mut self,
        copy: &VolumeCopy,
        source: &RestoreSource,
    ) -> Outcome {
        self.check_target(&source.target)?;
        let names = [&source.volume, &source.chain, &source.snapshot];
        names.into_iter().try_for_each(|name| check_name(Kind::Restore, name))?;
        check_room(Kind::Restore, self.sites.restores.len(), BACKUP_JOBS_MAX)?;
        let volumes = self.create_copies(std::slice::from_ref(copy))?;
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

    pub(in crate::state) fn change_restore(&mut self, id: VolumeId, step: &RestoreStep) -> Outcome {
        let at = self.sites.restores.iter().position(|job| job.volume == id);
        let at = at.ok_or(Rejection::NotFound { what: Kind::Restore, id: id.0 })?;
        if self.sites.restores[at].is_done {
            check(Kind::Restore, Fault::State, matches!(step, RestoreStep::Cancel {}))?;
            self.sites.restores.remove(at);
            return Ok(Applied::Done);
        }
        self.changeable(id)?;
        match step {
            RestoreStep::Open { export } => return self.export_for_job(id, export),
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
                self.fence_job_exports(id);
                self.discard_incomplete(id);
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
        self.fence_job_exports(id);
        let name = &self.volumes[&id].name;
        let message = format!(
            "{name} was restored from {}/{}@{}",
            source.target, source.volume, source.snapshot
        );
        let subject = format!("volume {}", id.0);
        if missing.is_empty() {
            self.sites.restores.remove(at);
            self.push_event(Severity::Info, "backup_restored", message, subject);
        } else {
            let message = format!("{message}, except for {} damaged ranges", missing.len());
            self.push_event(Severity::Warn, "backup_restored", message, subject);
        }
    }
}
