//! The changes of mirrors, backups and verifications that attach, create and delete no volume. The
//! others are in `apply/sites`.

mod backups;
mod mirrors;
mod verification;

pub(crate) use mirrors::{members, tier_ms};

use shoal_types::VolumeId;

use crate::validate::Checked;
use crate::{
    BackupJob, Invariants, Journal, Kind, MirrorRole, Rejection, RestoreJob, Sites, Snapshot,
    TimeStep, Volumes, ensure, member_identity,
};

impl Sites {
    /// Checks that no mirror, backup job or restore needs the snapshot.
    pub(crate) fn check_no_hold(
        &self,
        volumes: &Volumes,
        id: VolumeId,
        snapshot: &Snapshot,
    ) -> Checked {
        let mirror = self.mirror_of(id).filter(|mirror| {
            let index = mirror.volumes.iter().position(|one| *one == id).unwrap_or_default();
            mirror.state.held().any(|point| member_identity(point, index) == snapshot.identity)
        });
        let mut jobs = self.backups.iter().filter(|job| job.volume == id);
        let (by, by_name) = match (mirror, jobs.find(|job| job.holds(snapshot.identity))) {
            (Some(mirror), _) => (Kind::Mirror, mirror.name.clone()),
            (None, Some(job)) => (Kind::Target, job.target.clone()),
            (None, None) => match self.restore_holding(id, snapshot) {
                Some(job) => (Kind::Restore, job.source.snapshot.clone()),
                None => return Ok(()),
            },
        };
        let name = format!("{}@{}", volumes[&id].name, snapshot.name);
        Err(Rejection::Reserved { what: Kind::Snapshot, name, by, by_name })
    }

    fn restore_holding(&self, id: VolumeId, snapshot: &Snapshot) -> Option<&RestoreJob> {
        let job = self.restores.iter().find(|job| job.volume == id && !job.is_done)?;
        job.in_place
            .as_ref()?
            .snapshots()
            .any(|one| one.identity == snapshot.identity)
            .then_some(job)
    }

    /// Removes the jobs of a volume that has been deleted.
    pub(crate) fn forget_jobs_of(
        &mut self,
        journal: &Journal,
        volumes: &mut Volumes,
        id: VolumeId,
    ) {
        let jobs = self.backups.iter().filter(|job| job.volume == id);
        let held: Vec<_> = jobs.flat_map(BackupJob::identities).collect();
        held.into_iter().for_each(|identity| volumes.release_snapshot(journal, id, identity));
        self.backups.retain(|job| job.volume != id);
        self.restores.retain(|job| job.volume != id);
    }

    /// Moves the times from which mirrors, backups and verifications are due and late.
    pub(crate) fn shift_job_times(&mut self, step: TimeStep) {
        for mirror in &mut self.mirrors {
            step.shift_past(&mut mirror.created_ms);
            if mirror.requested_ms > 0 {
                step.shift_past(&mut mirror.requested_ms);
            }
            // The points of a secondary have the time of the other cluster.
            if mirror.state.role != MirrorRole::Secondary {
                let state = &mut mirror.state;
                let points = [&mut state.base, &mut state.current, &mut state.cutting];
                points.into_iter().flatten().for_each(|point| step.shift_past(&mut point.taken_ms));
            }
        }
        for job in &mut self.backups {
            let runs = job.base.iter_mut().chain(&mut job.current);
            runs.for_each(|run| step.shift_past(&mut run.started_ms));
        }
        for job in &mut self.verifications {
            step.shift_past(&mut job.created_ms);
            job.finished_ms.iter_mut().for_each(|time_ms| step.shift_past(time_ms));
        }
    }

    /// Checks what the control processes assume about mirrors, backups and restores.
    pub(crate) fn check(&self, volumes: &Volumes) -> Invariants {
        let restored = self.restores.iter().map(|job| job.volume);
        let mut with_job = self.backups.iter().map(|job| job.volume).chain(restored);
        ensure(with_job.all(|id| volumes.active(id).is_ok()), "a job has a volume")?;
        for job in self.restores.iter().filter(|job| !job.is_done) {
            let Some(plan) = &job.in_place else { continue };
            let is_saved = volumes.snapshot_with(job.volume, plan.saved.identity).is_some();
            let is_untouched =
                job.position == (0, 0) && volumes[&job.volume].attachments.is_empty();
            ensure(is_saved || is_untouched, "a restore overwrites only what it has saved")?;
        }
        for volume in volumes.values().filter(|volume| volume.fill.is_some()) {
            let is_its_own = |job: &RestoreJob| job.volume == volume.id && !job.is_done;
            ensure(self.restores.iter().any(is_its_own), "a volume that lacks data has a restore")?;
        }
        for mirror in &self.mirrors {
            let state = &mirror.state;
            let may_be_attached = state.role == MirrorRole::Primary || state.incoming.is_some();
            for id in &mirror.volumes {
                let volume = volumes.changeable(*id).map_err(|_| "a mirror has its volumes")?;
                ensure(may_be_attached || volume.attachments.is_empty(), "a secondary is idle")?;
            }
            let mut held = state.held().flat_map(|point| members(mirror, point));
            let exists = |(id, identity)| volumes.snapshot_with(id, identity).is_some();
            ensure(held.all(exists), "the points that a mirror holds exist")?;
        }
        Ok(())
    }
}
