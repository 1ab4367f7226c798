//! The changes of layers and snapshots that concern no other table. Rule numbers refer to
//! `docs/internals/snapshots.md`.

use std::collections::BTreeSet;

use shoal_types::{LayerId, SnapshotId, VolumeId};

use crate::hex::SnapshotIdentity;
use crate::limits::{SCHEDULE_MS_MIN, SCHEDULES_MAX};
use crate::{
    Applied, Conversion, Expiry, Fault, Journal, Kind, Maintenance, Outcome, Parent, Placement,
    Recycled, Rejection, ReversalStep, Schedule, Snapshot, SnapshotState, SweepProgress, TimeStep,
    Volume, Volumes,
};

impl Volumes {
    /// Puts a new, empty top layer on `base`.
    pub(crate) fn add_top_layer(&mut self, journal: &mut Journal, id: VolumeId, base: LayerId) {
        let layer = journal.counters.next_layer();
        let volume = self.volume_mut(id);
        volume.tree.push_top(layer, base);
        volume.plan = None;
    }

    /// Puts a new top on `base`, beside the old one, and ends the job of a head that uses the old one.
    pub(crate) fn replace_top_layer(&mut self, journal: &mut Journal, id: VolumeId, base: LayerId) {
        self.add_top_layer(journal, id, base);
        let volume = self.volume_mut(id);
        volume.job = None;
        volume.sweeps.merge.progress = SweepProgress::default();
        volume.generation += 1;
    }

    pub(crate) fn set_step(&mut self, id: VolumeId, next: ReversalStep) {
        let volume = self.volume_mut(id);
        if let Some(Conversion::Reversing { step, .. }) = &mut volume.conversion {
            *step = next;
        }
        volume.tree.epoch = volume.tree.epoch.next();
    }

    pub(crate) fn finish_merge(
        &mut self,
        placement: &Placement,
        id: VolumeId,
        upper: LayerId,
        lower: LayerId,
    ) {
        let purge = self.disks_of_volume(placement, id);
        let volume = self.volume_mut(id);
        if volume.tree.can_merge(upper, lower) {
            volume.tree.merge(upper, lower, &purge);
            volume.sweeps.merge.progress = SweepProgress::default();
        }
    }

    /// Checks that no peer has one of the snapshots attached.
    pub(crate) fn check_not_read(&self, ids: &BTreeSet<SnapshotId>) -> Result<(), Rejection> {
        for reader in self.values().filter(|volume| volume.reader.is_some()) {
            if let (Some(parent), Some(attachment)) = (reader.parent, reader.attachments.first())
                && ids.contains(&parent.snapshot)
            {
                let what = Kind::Snapshot;
                let id = parent.snapshot.0;
                let by = Kind::Peer;
                return Err(Rejection::InUse { what, id, by, by_id: attachment.peer.0 });
            }
        }
        Ok(())
    }

    /// Returns the sealed snapshots of a volume, provided that none is locked or attached.
    pub(crate) fn deletable_snapshots(
        &self,
        journal: &Journal,
        id: VolumeId,
    ) -> Result<BTreeSet<SnapshotId>, Rejection> {
        let tree = &self.writable(id)?.tree;
        tree.sealed().try_for_each(|snapshot| journal.check_unlocked(snapshot))?;
        let ids: BTreeSet<SnapshotId> = tree.sealed().map(|snapshot| snapshot.id).collect();
        if !ids.is_empty() {
            self.check_not_read(&ids)?;
        }
        Ok(ids)
    }

    /// Frees the names of the snapshots, and removes their readers, which are not attached.
    pub(crate) fn mark_deleted(&mut self, ids: &BTreeSet<SnapshotId>) {
        let is_deleted = |parent: Parent| ids.contains(&parent.snapshot);
        self.remove_where(|v| v.reader.is_some() && v.parent.is_some_and(is_deleted));
        let is_owner = |v: &Volume| v.tree.snapshots.iter().any(|one| ids.contains(&one.id));
        let snapshots = self.select_mut(is_owner).flat_map(|volume| &mut volume.tree.snapshots);
        let deleted = snapshots.filter(|snapshot| ids.contains(&snapshot.id));
        deleted.for_each(|snapshot| snapshot.state = SnapshotState::Deleted);
    }

    /// Changes when the snapshot with this identity expires, if it exists.
    pub(crate) fn change_expiry(
        &mut self,
        id: VolumeId,
        identity: SnapshotIdentity,
        change: impl Fn(Option<u64>) -> Option<u64>,
    ) {
        let snapshots = self.get_mut(&id).into_iter().flat_map(|v| &mut v.tree.snapshots);
        for snapshot in snapshots.filter(|one| one.identity == identity) {
            snapshot.expires_ms = change(snapshot.expires_ms);
        }
    }

    /// Lets a snapshot that a job no longer holds expire, unless it has an expiry already.
    pub(crate) fn release_snapshot(
        &mut self,
        journal: &Journal,
        id: VolumeId,
        identity: SnapshotIdentity,
    ) {
        let now_ms = journal.time_ms();
        self.change_expiry(id, identity, |expiry| expiry.or(Some(now_ms)));
    }

    /// Counts the retention of a received point from the arrival of its successor. After a long
    /// outage, the first new point would otherwise make the last good one expire at once.
    pub(crate) fn restart_retention(
        &mut self,
        journal: &Journal,
        id: VolumeId,
        identity: SnapshotIdentity,
        longest_ms: u64,
    ) {
        let Some(snapshot) = self.snapshot_with(id, identity) else { return };
        let created_ms = snapshot.created_ms;
        let now_ms = journal.time_ms();
        let restart = |expires_ms: u64| {
            let keep_ms = expires_ms.saturating_sub(created_ms).min(longest_ms);
            expires_ms.max(now_ms.saturating_add(keep_ms))
        };
        self.change_expiry(id, identity, |expiry| expiry.map(restart));
    }

    pub(crate) fn set_schedules(
        &mut self,
        maintenance: &Maintenance,
        id: VolumeId,
        all: &[Schedule],
    ) -> Outcome {
        let current = &self.writable(id)?.schedules;
        let mut added = all.iter().filter(|one| !current.contains(one));
        added.try_for_each(|one| maintenance.check_lock_length(one.lock_ms))?;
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

    pub(crate) fn shift_data_deadlines(&mut self, step: TimeStep) {
        let changes = |snapshot: &Snapshot| step.changes_snapshot(snapshot);
        for volume in self.select_mut(|volume| volume.tree.snapshots.iter().any(changes)) {
            volume.tree.snapshots.iter_mut().for_each(|snapshot| step.shift_snapshot(snapshot));
        }
        let is_moved = |bin: &Recycled| step.moves_deadline(bin.deleted_ms, bin.expires_ms);
        let recycled = self.select_mut(|one| one.recycled.as_ref().is_some_and(is_moved));
        for bin in recycled.filter_map(|volume| volume.recycled.as_mut()) {
            step.shift(&mut bin.expires_ms);
            if step.was_wrong_at(bin.deleted_ms) {
                step.shift(&mut bin.deleted_ms);
            }
        }
        let is_moved = |expiry: Expiry| step.moves_deadline(expiry.set_ms, expiry.expires_ms);
        let expiring = self.select_mut(|one| one.expiry.is_some_and(is_moved));
        for expiry in expiring.filter_map(|volume| volume.expiry.as_mut()) {
            step.shift(&mut expiry.expires_ms);
            step.shift_past(&mut expiry.set_ms);
        }
    }
}
