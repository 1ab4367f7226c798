//! Applies the commands that pause, resume and cancel background tasks.

use shoal_types::{DiskId, VolumeId};

use crate::apply::handlers::TaskHandler;
use crate::{
    Applied, BACKGROUND_SCRUB, CancellableTask, DISK_CHECK_ID_MIN, Outcome, PausableTask,
    Rejection, ScrubControl, SweepStatus, Sweeps,
};

impl TaskHandler<'_> {
    pub(crate) fn pause_task(&mut self, task: PausableTask, is_paused: bool) -> Outcome {
        match task {
            PausableTask::Merge { volume } => {
                self.pause_sweep(volume, is_paused, |sweeps| &mut sweeps.merge)?;
            }
            PausableTask::Copy { volume } => {
                self.pause_sweep(volume, is_paused, |sweeps| &mut sweeps.copy)?;
            }
            PausableTask::Rebuild {} => self.tasks.is_rebuild_paused = is_paused,
            PausableTask::Scrub { disk } => {
                self.disks.disk(disk)?;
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
        self.volumes.with_layers(id)?;
        select(&mut self.volumes.volume_mut(id).sweeps).is_paused = is_paused;
        self.layer_handler().update_job(id);
        Ok(())
    }

    pub(crate) fn cancel_task(&mut self, task: CancellableTask) -> Outcome {
        match task {
            CancellableTask::Flatten { volume } => {
                self.volumes.with_layers(volume)?;
                self.volumes.volume_mut(volume).cancel_flatten();
                self.layer_handler().update_job(volume);
            }
            CancellableTask::Scrub { disk, scrub } => self.cancel_scrub(disk, scrub)?,
            CancellableTask::Conversion { volume } => {
                self.layer_handler().cancel_conversion(volume)?
            }
        }
        Ok(Applied::Done)
    }

    fn cancel_scrub(&mut self, disk: DiskId, scrub: u64) -> Result<(), Rejection> {
        self.disks.disk(disk)?;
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
