//! Applies the commands that change the layers of a volume. Rule numbers refer to
//! `docs/internals/snapshots.md`.
//!
//! `create` takes snapshots, `edit` changes them, and `delete` removes them and frees their layers.
//! `conversion` moves a volume to another policy, and `reversal` moves it back.
//!
//! This module receives the reports of the heads that
//! do that work. It assigns a *job head* to each detached volume that has a snapshot to cut, layers to
//! sweep (rule S7) or a fence to confirm. Any attachment replaces that head.

mod conversion;
mod create;
mod delete;
mod edit;
mod reversal;

use shoal_engine::head::SweepTask;
use shoal_types::{HeadEpoch, LayerId, VolumeId};

use crate::apply::handlers::LayerHandler;
use crate::tables::placements;
use crate::{Applied, Fault, Fill, Kind, LayerReport, Outcome, Rejection, Volume};

impl LayerHandler<'_> {
    /// Applies a head's report. Only the newest head may report, because its successor has begun
    /// the work again. A report that no longer applies succeeds and changes nothing.
    pub(crate) fn report_layers(
        &mut self,
        id: VolumeId,
        head_epoch: HeadEpoch,
        report: LayerReport,
    ) -> Outcome {
        let current = self.volumes.with_layers(id)?.head.epoch;
        if current != head_epoch {
            let expected = u64::from(head_epoch.0);
            let current = u64::from(current.0);
            return Err(Rejection::Stale { what: Kind::Head, expected, current });
        }
        match report {
            LayerReport::Cut { group } => self.record_cut(id, group, false),
            LayerReport::Held { group } => self.record_cut(id, group, true),
            LayerReport::Missed { group } => self.abort_group(group),
            LayerReport::Merged { upper, lower } => {
                self.volumes.finish_merge(self.placement, id, upper, lower)
            }
            LayerReport::Flattened { root } => self.finish_flatten(id, root),
            LayerReport::Drained { epoch } => self.switch_policy(id, epoch),
            LayerReport::Reversed { top } => self.advance_reversal(id, top),
            LayerReport::Wanted { offset, length } => {
                if let Some(fill) = &mut self.volumes.volume_mut(id).fill {
                    fill.add_wanted((offset, length));
                }
            }
            LayerReport::Progress { progress } => {
                let volume = self.volumes.volume_mut(id);
                match volume.next_sweep() {
                    Some(SweepTask::Merge { .. }) => volume.sweeps.merge.progress = progress,
                    Some(_) => volume.sweeps.copy.progress = progress,
                    None => {}
                }
            }
        }
        self.update_job(id);
        Ok(Applied::Done)
    }

    /// Starts, moves or ends the volume's job: the head that some peer runs for a detached volume,
    /// to take snapshots and merge layers. It also forgets the sweeps that have ended. Each change
    /// of the job starts a new attachment generation.
    pub(crate) fn update_job(&mut self, id: VolumeId) {
        let Some(volume) = self.volumes.get(&id) else { return };
        // `Restrictions` assigns the job of an attached volume.
        let job = if volume.attachments.is_empty() {
            self.needs_job(volume)
                .then(|| self.peers.choose_job_peer(volume, self.faults))
                .flatten()
        } else {
            volume.job
        };
        let has_moved = job != volume.job;
        let sweeps = volume.remaining_sweeps();
        if sweeps != volume.sweeps {
            self.volumes.volume_mut(id).sweeps = sweeps;
        }
        if has_moved {
            let volume = self.volumes.volume_mut(id);
            volume.job = job;
            volume.generation += 1;
        }
    }

    /// Reconsiders which peer runs the head of each detached volume with background work, because a
    /// peer or the exclusions have changed.
    pub(crate) fn update_jobs(&mut self) {
        let has_work = |volume: &&Volume| volume.job.is_some() || self.needs_job(volume);
        let ids: Vec<VolumeId> = self.volumes.values().filter(has_work).map(|v| v.id).collect();
        ids.into_iter().for_each(|id| self.update_job(id));
    }

    fn needs_job(&self, volume: &Volume) -> bool {
        let group = volume.tree.pending().and_then(|one| self.snapshot_groups.get(&one.group));
        let must_cut = || group.is_some_and(|group| group.phase(volume.id).is_some());
        !volume.is_tombstone()
            && volume.recycled.is_none()
            && volume.attachments.is_empty()
            && (must_cut()
                || volume.is_draining()
                || volume.fill.as_ref().and_then(Fill::copying_peer).is_some()
                || self.losses.permitted_sweep(volume).is_some()
                || !volume.fencing.is_empty())
    }

    /// Ends the restore of a volume that serves clients, if it has one, because its content is replaced.
    pub(crate) fn drop_fill(&mut self, id: VolumeId) {
        if self.volumes[&id].fill.is_some() {
            self.volumes.volume_mut(id).fill = None;
            self.sites.restores.retain(|job| job.volume != id);
            self.update_job(id);
        }
    }

    pub(crate) fn flatten(&mut self, id: VolumeId) -> Outcome {
        self.volumes.writable(id)?;
        let no_parent = Rejection::Invalid { what: Kind::Volume, fault: Fault::NoParent };
        self.volumes.volume_mut(id).parent.as_mut().ok_or(no_parent)?.is_flattening = true;
        self.update_job(id);
        Ok(Applied::Done)
    }

    fn finish_flatten(&mut self, id: VolumeId, root: LayerId) {
        let volume = &self.volumes[&id];
        // A reversal may have freed the copies since the report was sent.
        if volume.tree.root() != Some(root) || volume.reversal().is_some() {
            return;
        }
        self.finish_conversion(id);
        let volume = self.volumes.volume_mut(id);
        if let Some(parent) = volume.parent.take_if(|parent| parent.is_flattening) {
            self.release_parent(parent);
        }
    }

    /// Clears the record of a volume's lost ranges. A deleted volume cannot be named any more, so
    /// its clones clear its loss.
    pub(crate) fn clear_loss(&mut self, id: VolumeId) -> Outcome {
        let volume = self.volumes.writable(id)?;
        let ancestors = self.volumes.ancestors(volume).map(|parent| &self.volumes[&parent.volume]);
        let cleared = ancestors.filter(|ancestor| !ancestor.is_active()).chain([volume]);
        for (_, lineage) in cleared.flat_map(placements).collect::<Vec<_>>() {
            self.losses.forget(lineage);
        }
        self.volumes.mark_where(|volume| !volume.is_idle());
        if self.volumes[&id].reversal().is_some() {
            self.update_job(id);
        }
        Ok(Applied::Done)
    }
}
