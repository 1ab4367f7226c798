//! Applies the commands that pause, resume and cancel background tasks.

use shoal_types::{DiskId, VolumeId};

use crate::state::{
    Applied, BACKGROUND_SCRUB, CancellableTask, ClusterState, DISK_CHECK_ID_MIN, Outcome,
    PausableTask, Rejection, ScrubControl, SweepStatus, Sweeps, TaskControls,
};

impl ClusterState {
    /// Returns the operator's orders for the rebuild and for scrubs.
    pub fn task_controls(&self) -> &TaskControls {
        &self.tasks
    }

    pub(in crate::state) fn pause_task(&mut self, task: PausableTask, is_paused: bool) -> Outcome {
        match task {
            PausableTask::Merge { volume } => {
                self.pause_sweep(volume, is_paused, |sweeps| &mut sweeps.merge)?;
            }
            PausableTask::Copy { volume } => {
                self.pause_sweep(volume, is_paused, |sweeps| &mut sweeps.copy)?;
            }
            PausableTask::Rebuild {} => self.tasks.is_rebuild_paused = is_paused,
            PausableTask::Scrub { disk } => {
                self.disk(disk)?;
                self.tasks.set_scrub(ScrubControl { is_paused, ..self.tasks.scrub(disk) });
            }
        }
        Ok(Applied::Done)
    }

    fn pause_sweep(
        &mut self,
        id: VolumeId,
        is_paused: bool,
        select: impl FnOnce(&mut Sweeps) -> &mut SweepStatus,
    ) -> Result<(), Rejection> {
        self.with_layers(id)?;
        select(&mut self.volume_mut(id).sweeps).is_paused = is_paused;
        self.update_job(id);
        Ok(())
    }

    pub(in crate::state) fn cancel_task(&mut self, task: CancellableTask) -> Outcome {
        match task {
            CancellableTask::Flatten { volume } => {
                self.with_layers(volume)?;
                self.volume_mut(volume).cancel_flatten();
                self.update_job(volume);
            }
            CancellableTask::Scrub { disk, scrub } => self.cancel_scrub(disk, scrub)?,
            CancellableTask::Conversion { volume } => self.cancel_conversion(volume)?,
        }
        Ok(Applied::Done)
    }

    fn cancel_scrub(&mut self, disk: DiskId, scrub: u64) -> Result<(), Rejection> {
        self.disk(disk)?;
        if scrub == BACKGROUND_SCRUB || scrub >= DISK_CHECK_ID_MIN {
            let old = self.tasks.scrub(disk);
            let cancellations = old.cancellations + 1;
            self.tasks.set_scrub(ScrubControl { cancellations, cancelled_scrub: scrub, ..old });
        } else {
            self.integrity.scrubs.retain(|record| record.id != scrub);
        }
        Ok(())
    }
}
