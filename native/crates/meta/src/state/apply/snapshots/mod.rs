//! Applies the commands for snapshots and clones. Rule numbers refer to
//! `docs/internals/snapshots.md`.
//!
//! `create` takes snapshots, `delete` removes them and frees their layers, `locks` protects
//! them, `clones` derives volumes
//! from them, `conversion` moves a volume to another policy, `reversal` moves it back, `jobs` gives a head
//! to each detached volume that has work to do, and `adopt` restores the layers that a recovered cluster has missed.

mod adopt;
mod clones;
mod conversion;
mod create;
mod delete;
mod jobs;
mod locks;
mod reversal;

use std::collections::BTreeSet;

use shoal_engine::head::SweepTask;
use shoal_types::{DiskId, HeadEpoch, LayerId, PolicyId, SnapshotId, VolumeId};

use crate::state::limits::{LAYERS_MAX, SCHEDULE_MS_MIN, SCHEDULES_MAX};
use crate::state::{
    Applied, ClusterState, Fault, Kind, LayerReport, Outcome, Rejection, Schedule, Snapshot,
    SnapshotState, Volume,
};

impl ClusterState {
    /// Looks up an active volume that has layers of its own.
    pub(super) fn writable(&self, id: VolumeId) -> Result<&Volume, Rejection> {
        self.active(id)?;
        self.with_layers(id)
    }

    /// Looks up a volume that has layers of its own, which may be retained for its clones.
    pub(super) fn with_layers(&self, id: VolumeId) -> Result<&Volume, Rejection> {
        let volume = self.with_data(id)?;
        let read_only = Rejection::Invalid { what: Kind::Volume, fault: Fault::ReadOnly };
        if volume.reader.is_none() { Ok(volume) } else { Err(read_only) }
    }

    fn sealed(&self, volume: VolumeId, id: SnapshotId) -> Result<&Snapshot, Rejection> {
        self.changeable(volume)?;
        self.sealed_or_kept(volume, id)
    }

    /// Looks up a snapshot that can be cloned and deleted. Its volume may have been deleted without it.
    pub(super) fn sealed_or_kept(
        &self,
        volume: VolumeId,
        id: SnapshotId,
    ) -> Result<&Snapshot, Rejection> {
        let owner = self.with_layers(volume)?;
        if !owner.keeps_snapshots {
            self.changeable(volume)?;
        }
        let found = owner.tree.snapshot(id);
        let sealed = found.filter(|snapshot| snapshot.state == SnapshotState::Sealed);
        sealed.ok_or(Rejection::NotFound { what: Kind::Snapshot, id: id.0 })
    }

    /// Returns the disks that may hold blocks of the volume.
    pub(super) fn disks_of_volume(&self, id: VolumeId) -> BTreeSet<DiskId> {
        self.disks_of_policy(self.volumes[&id].policy)
    }

    fn disks_of_policy(&self, policy: PolicyId) -> BTreeSet<DiskId> {
        let records = self.tables[&policy].records();
        records.flat_map(|record| record.members.iter().map(|member| member.disk)).collect()
    }

    /// Puts a new, empty top layer on `base`.
    pub(super) fn add_top_layer(&mut self, id: VolumeId, base: LayerId) {
        let layer = self.counters.next_layer();
        let volume = self.volume_mut(id);
        volume.tree.push_top(layer, base);
        volume.plan = None;
    }

    /// Applies a head's report. Only the newest head may report, because its successor has begun
    /// the work again. A report that no longer applies succeeds and changes nothing.
    pub(in crate::state) fn report_layers(
        &mut self,
        id: VolumeId,
        head_epoch: HeadEpoch,
        report: LayerReport,
    ) -> Outcome {
        let current = self.with_layers(id)?.head.epoch;
        if current != head_epoch {
            let (expected, current) = (u64::from(head_epoch.0), u64::from(current.0));
            return Err(Rejection::Stale { what: Kind::Head, expected, current });
        }
        match report {
            LayerReport::Cut { group } => self.record_cut(id, group, false),
            LayerReport::Held { group } => self.record_cut(id, group, true),
            LayerReport::Missed { group } => self.abort_group(group),
            LayerReport::Merged { upper, lower } => self.finish_merge(id, upper, lower),
            LayerReport::Flattened { root } => self.finish_flatten(id, root),
            LayerReport::Drained { epoch } => self.switch_policy(id, epoch),
            LayerReport::Reversed { top } => self.advance_reversal(id, top),
            LayerReport::Progress { progress } => {
                let volume = self.volume_mut(id);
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

    pub(in crate::state) fn set_schedules(&mut self, id: VolumeId, all: &[Schedule]) -> Outcome {
        let current = &self.writable(id)?.schedules;
        let mut added = all.iter().filter(|one| !current.contains(one));
        added.try_for_each(|one| self.check_lock_length(one.lock_ms))?;
        let is_valid = |one: &Schedule| {
            let is_tier =
                |(period_ms, count): &(u64, u32)| *period_ms >= one.every_ms && *count > 0;
            one.every_ms >= SCHEDULE_MS_MIN
                && (1..=SCHEDULES_MAX).contains(&one.keep.len())
                && one.keep.iter().all(is_tier)
        };
        let is_ascending = all.is_sorted_by(|one, next| one.every_ms < next.every_ms);
        if all.len() > SCHEDULES_MAX || !is_ascending || !all.iter().all(is_valid) {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Schedule });
        }
        self.volume_mut(id).schedules = all.to_vec();
        Ok(Applied::Done)
    }
}

pub(super) fn check_room_for_layer(volume: &Volume) -> Result<(), Rejection> {
    if volume.tree.stored().count() < LAYERS_MAX {
        Ok(())
    } else {
        Err(Rejection::Limit { what: Kind::Layer, max: LAYERS_MAX as u64 })
    }
}
