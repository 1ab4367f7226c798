//! Applies the commands that add, change and remove disks and that record the state of their
//! stores.

use std::collections::BTreeSet;

use shoal_engine::insync::PgRecord;
use shoal_types::{DiskId, PgId};

use crate::hex::StoreUuid;
use crate::state::limits::DISKS_MAX;
use crate::state::{
    Applied, ClusterState, Command, Disk, Drive, Fault, Kind, MemberState, NewDisk, Outcome,
    PgOutcome, PgRefused, PgResult, Rejection, Severity, Touched, Volume, VolumeState, check_text,
    check_weight,
};

/// Two positions of the same log differ by fewer cells than this. A reformatted store starts its
/// log further ahead (`docs/internals/formats/store.md`).
pub(super) const SAME_LOG_CELLS: u64 = 1 << 45;

impl ClusterState {
    pub(super) fn disk(&self, id: DiskId) -> Result<&Disk, Rejection> {
        self.disks.get(&id).ok_or(Rejection::NotFound { what: Kind::Disk, id: id.0 })
    }

    pub(in crate::state) fn add_disk(&mut self, disk: &NewDisk) -> Outcome {
        disk.check()?;
        self.check_key(disk.key.as_ref())?;
        self.peer(disk.peer)?.check_may_have_disks()?;
        if let Some(other) = self.disks.values().find(|d| d.store == disk.store) {
            return Err(Rejection::Exists { what: Kind::Disk, id: other.id.0 });
        }
        if self.disks.len() >= DISKS_MAX {
            return Err(Rejection::Limit { what: Kind::Disk, max: DISKS_MAX as u64 });
        }
        self.counters.disk += 1;
        let id = DiskId(self.counters.disk);
        self.disks.insert(id, disk.clone().into_disk(id, self.incarnation));
        self.touch(Touched::Disk(id));
        Ok(Applied::Disk { disk: id })
    }

    pub(in crate::state) fn set_disk(&mut self, command: &Command) -> Outcome {
        let Command::SetDisk { disk: id, state, weight, size_bytes, reserve_bytes, path, peer } =
            command
        else {
            unreachable!("dispatched by variant");
        };
        let mut disk = self.disk(*id)?.clone();
        disk.state = state.unwrap_or(disk.state);
        let new_state = *state;
        disk.weight = weight.unwrap_or(disk.weight);
        check_weight(disk.weight)?;
        disk.size_bytes = size_bytes.unwrap_or(disk.size_bytes);
        disk.reserve_bytes = reserve_bytes.unwrap_or(disk.reserve_bytes);
        if disk.size_bytes == 0 || disk.reserve_bytes >= disk.size_bytes {
            return Err(Rejection::Invalid { what: Kind::Disk, fault: Fault::Size });
        }
        if let Some(path) = path {
            check_text(Kind::Disk, path)?;
            disk.path.clone_from(path);
        }
        if let Some(peer) = peer {
            disk.peer = self.peer(*peer)?.id;
        }
        if let Some(new_state) = new_state {
            if new_state == MemberState::Out {
                // The operator has written the disk off, so a restore no longer waits for it.
                self.restored.forget_disk(*id);
            }
            self.track_disk_state(*id, new_state);
        }
        if self.disks[id] != disk {
            self.disks.insert(*id, disk);
            self.touch(Touched::Disk(*id));
        }
        Ok(Applied::Done)
    }

    /// Records the store's log position. This does not change the map, because it moves no data.
    pub(in crate::state) fn announce_store(
        &mut self,
        id: DiskId,
        store: StoreUuid,
        position: u64,
    ) -> Outcome {
        let disk = self.disk(id)?;
        if disk.store != store {
            return Err(Rejection::Invalid { what: Kind::Disk, fault: Fault::State });
        }
        if self.history.inventory.unreported.contains(&id) {
            return Err(Rejection::InventoryPending { disks: 1 });
        }
        if position <= disk.log_position && !self.accepts_rollback(disk, position) {
            let current = disk.log_position;
            return Err(Rejection::Stale { what: Kind::Disk, expected: position, current });
        }
        self.disks.get_mut(&id).expect("found above").log_position = position;
        Ok(Applied::Done)
    }

    /// Returns whether to accept a log position that went backwards.
    ///
    /// This is the case if the store lost writes, the loss is already recorded, and the store is
    /// still the last replica of some PG. Once the operator continues from it, the older and higher
    /// position must not make every start look like a new loss.
    fn accepts_rollback(&self, disk: &Disk, position: u64) -> bool {
        let mut records = self.tables.values().flat_map(|table| table.records());
        let is_last_replica = |record: &PgRecord| {
            record.is_in_sync(disk.id) && record.member(disk.id).is_some_and(|member| member.full)
        };
        let went_back = disk.log_position - position;
        position > 0 && (1..SAME_LOG_CELLS).contains(&went_back) && records.any(is_last_replica)
    }

    pub(in crate::state) fn mark_store_unfit(&mut self, id: DiskId) -> Outcome {
        self.disk(id)?;
        let others = self.disks.keys().filter(|other| **other != id);
        let available: BTreeSet<DiskId> =
            others.copied().filter(|other| self.is_disk_available(*other)).collect();
        let mut results = Vec::new();
        for record in self.tables.values_mut().flat_map(|table| table.records_mut()) {
            let Some(member) = record.member(id) else { continue };
            if member.full && !record.is_in_sync(id) {
                continue;
            }
            let is_served = record.is_served_by(|one| available.contains(&one));
            let marked =
                if is_served { record.mark_full(id).map(drop) } else { record.distrust(id) };
            marked.expect("it is a member");
            let epoch = record.epoch;
            let outcome = if !is_served {
                PgOutcome::Refused { reason: PgRefused::LastInSync }
            } else {
                PgOutcome::Changed { epoch }
            };
            results.push(PgResult { pg: record.pg, outcome });
        }
        self.touch_pgs(results.iter().map(|r| r.pg));
        self.history.inventory.blocked.remove(&id);
        self.await_purges_again(id);
        let message = "the store lost writes and will be rebuilt".to_owned();
        self.push_event(Severity::Error, "store_unfit", message, format!("disk {}", id.0));
        Ok(Applied::Pgs { results })
    }

    pub(in crate::state) fn remove_disk(&mut self, id: DiskId) -> Outcome {
        self.disk(id)?;
        let named = |record: &&PgRecord| record.member(id).is_some();
        let user = self.tables.values().find_map(|table| table.records().find(named));
        if let Some(record) = user {
            let (by, by_id) = (Kind::Policy, u64::from(record.pg.policy.0));
            return Err(Rejection::InUse { what: Kind::Disk, id: id.0, by, by_id });
        }
        self.disks.remove(&id);
        self.placement.labels.remove(&id);
        self.fill.0.remove(&id);
        self.drives.remove(&id);
        self.maintenance.forget_disk(id);
        self.faults.forget_disk(id);
        self.restored.forget_disk(id);
        self.integrity.forget_disk(id);
        self.tasks.forget_disk(id);
        self.history.inventory.forget_disk(id);
        self.losses.restarts.retain(|_, (disk, _)| *disk != id);
        for gone in self.forget_lost_peers() {
            self.touch(Touched::Peer(gone));
        }
        self.forget_purges_of(id);
        self.touch(Touched::Disk(id));
        Ok(Applied::Done)
    }

    pub(in crate::state) fn set_drive(&mut self, drive: &Drive) -> Outcome {
        self.disk(drive.disk)?;
        check_text(Kind::Disk, &drive.model)?;
        check_text(Kind::Disk, &drive.serial)?;
        self.drives.insert(drive.disk, drive.clone());
        Ok(Applied::Done)
    }

    /// Makes deleted volumes wait for the disk again. A reformatted store has forgotten the
    /// deletions, and may be rebuilt from a source that has not purged them yet.
    fn await_purges_again(&mut self, id: DiskId) {
        for volume in self.volumes.select_mut(Volume::awaits_purge) {
            let table = self.tables.get(&volume.policy);
            let is_member = table.is_some_and(|t| t.records().any(|r| r.member(id).is_some()));
            volume.update_purges(|purge| purge.extend(is_member.then_some(id)));
        }
    }

    /// Stops waiting for a removed disk to purge deleted volumes.
    fn forget_purges_of(&mut self, id: DiskId) {
        for volume in self.volumes.select_mut(Volume::awaits_purge) {
            volume.update_purges(|purge| _ = purge.remove(&id));
        }
        self.volumes.remove_where(
            |volume| matches!(&volume.state, VolumeState::Deleting { purge } if purge.is_empty()),
        );
    }

    pub(super) fn touch_pgs(&mut self, pgs: impl Iterator<Item = PgId>) {
        for pg in pgs {
            self.touch(Touched::Pg(pg));
        }
    }
}
