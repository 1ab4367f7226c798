//! Applies the commands that record damaged backups, and those of the jobs that verify a target.

use crate::limits::{DAMAGED_BACKUPS_MAX, EVENT_BYTES_MAX, SCHEDULE_MS_MIN};
use crate::validate::{check, check_room, check_status};
use crate::{
    Applied, DamagedBackup, Fault, JobStatus, Journal, Kind, Outcome, Rejection, Severity, Sites,
    VerifyJob, VerifySchedule, VerifyStep, check_name,
};

impl Sites {
    pub(crate) fn mark_backup(
        &mut self,
        journal: &mut Journal,
        backup: &DamagedBackup,
        is_damaged: bool,
    ) -> Outcome {
        let DamagedBackup { target, volume, chain, sequence } = backup;
        self.check_target(target)?;
        [volume, chain].into_iter().try_for_each(|name| check_name(Kind::Backup, name))?;
        let damaged = &mut self.damaged;
        if !is_damaged {
            damaged.retain(|known| known != backup);
        } else if !damaged.contains(backup) {
            check_room(Kind::Backup, damaged.len(), DAMAGED_BACKUPS_MAX)?;
            damaged.push(backup.clone());
            let message = format!(
                "the backup of {volume} in {target} at position {sequence} of chain {chain} is damaged"
            );
            let subject = format!("backup target {target}");
            journal.push_event(Severity::Error, "backup_damaged", message, subject);
        }
        Ok(Applied::Done)
    }

    pub(crate) fn change_verification(
        &mut self,
        journal: &Journal,
        target: &str,
        step: &VerifyStep,
    ) -> Outcome {
        self.check_target(target)?;
        let now_ms = journal.time_ms();
        match step {
            VerifyStep::Schedule { schedule: Some(schedule) } => {
                self.schedule_verification(journal, target, *schedule)?;
            }
            VerifyStep::Schedule { schedule: None } => {
                self.verifications.retain(|job| job.target != target);
            }
            VerifyStep::Advance { position } => {
                check(Kind::Backup, Fault::Text, position.len() <= EVENT_BYTES_MAX)?;
                self.verification_mut(target)?.position.clone_from(position);
            }
            VerifyStep::Report { status } => {
                check_status(Kind::Backup, status)?;
                self.verification_mut(target)?.status.clone_from(status);
            }
            VerifyStep::Finish {} => {
                let job = self.verification_mut(target)?;
                job.finished_ms = Some(now_ms);
                job.position.clear();
                job.status = JobStatus::default();
            }
        }
        Ok(Applied::Done)
    }

    fn schedule_verification(
        &mut self,
        journal: &Journal,
        target: &str,
        schedule: VerifySchedule,
    ) -> Result<(), Rejection> {
        let is_valid = schedule.every_ms >= SCHEDULE_MS_MIN && schedule.limit > 0;
        check(Kind::Backup, Fault::Schedule, is_valid)?;
        if let Ok(job) = self.verification_mut(target) {
            job.schedule = schedule;
            job.status.error = None;
            return Ok(());
        }
        self.verifications.push(VerifyJob {
            target: target.to_owned(),
            schedule,
            created_ms: journal.time_ms(),
            finished_ms: None,
            position: String::new(),
            status: JobStatus::default(),
        });
        Ok(())
    }

    fn verification_mut(&mut self, target: &str) -> Result<&mut VerifyJob, Rejection> {
        let found = self.verifications.iter_mut().find(|job| job.target == target);
        found.ok_or(Rejection::Invalid { what: Kind::Backup, fault: Fault::State })
    }
}
