//! Applies the commands of cluster recovery: the inventory of replicas after `cluster recover`, and
//! the return of disks after `cluster recover --from-disks`.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::insync::{CompareOutcome, ReplicaState};
use shoal_types::pg::HeldReplica;
use shoal_types::{DiskId, PeerId, PgEpoch, PgId, mutant};

use super::disks::SAME_LOG_CELLS;
use crate::hex::StoreUuid;
use crate::state::{
    Applied, ClusterState, DiskReport, Fault, HeldLayers, Kind, MemberState, Outcome, Rejection,
    Severity, Touched, check_text,
};

impl ClusterState {
    /// Records which replicas a disk holds (rule 32). Idempotent.
    ///
    /// `position` is the end of the disk's data log, in cells. A position below the recorded one
    /// means that the disk lost writes, and its replicas are ignored. A position far above it means
    /// that the disk was reformatted.
    pub(in crate::state) fn report_replicas(
        &mut self,
        (id, store): (DiskId, StoreUuid),
        position: u64,
        lost_writes: bool,
        replicas: &[HeldReplica],
        layers: &HeldLayers,
    ) -> Outcome {
        let disk = self.disk(id)?;
        if disk.store != store {
            return Err(Rejection::Invalid { what: Kind::Disk, fault: Fault::State });
        }
        let lost_writes = lost_writes || position < disk.log_position;
        let is_reset = lost_writes || position - disk.log_position >= SAME_LOG_CELLS;
        if self.review().is_some_and(|review| review.withheld.contains(&id)) {
            return Err(Rejection::Invalid { what: Kind::Disk, fault: Fault::Held });
        }
        if !is_reset && self.withhold_if_newer(id, replicas, layers) {
            return Ok(Applied::Done);
        }
        if !self.history.inventory.unreported.remove(&id) {
            return Ok(Applied::Done);
        }
        self.adopt_splits(layers);
        let replicas = if lost_writes { &[] } else { replicas };
        let replicas = self.for_current_pgs(layers, replicas.iter().map(|one| (one.pg, *one)));
        let replicas: Vec<_> =
            replicas.into_iter().map(|(pg, one)| HeldReplica { pg, ..one }).collect();
        let inventory = &mut self.history.inventory;
        inventory.reports.insert(id, DiskReport::new(is_reset, &replicas));
        if !inventory.is_open {
            let waiting = inventory.waiting.clone();
            self.compare_replicas(waiting);
        }
        self.record_held_volumes(id, layers);
        self.adopt_layers(layers);
        if !self.inventory().is_open {
            self.mark_vanished_volumes();
        }
        self.adopt_conversions(id, layers);
        self.history.inventory.end_adoption();
        Ok(Applied::Done)
    }

    /// Stops waiting for disks that have not reported, and selects the best replicas of every PG.
    pub(in crate::state) fn close_inventory(&mut self) -> Outcome {
        if !std::mem::take(&mut self.history.inventory.is_open) {
            return Err(Rejection::Invalid { what: Kind::Cluster, fault: Fault::State });
        }
        let records = self.tables.values().flat_map(|table| table.records());
        self.compare_replicas(records.map(|record| record.pg).collect());
        self.mark_vanished_volumes();
        self.history.inventory.end_adoption();
        Ok(Applied::Done)
    }

    /// Checks that heads, joins and table changes are allowed.
    ///
    /// # Errors
    /// [`Rejection::InventoryPending`] while the inventory after a cluster recovery is open.
    pub fn check_inventory_closed(&self) -> Result<(), Rejection> {
        let inventory = &self.history.inventory;
        let disks = inventory.unreported.len() as u64;
        if inventory.is_open { Err(Rejection::InventoryPending { disks }) } else { Ok(()) }
    }

    fn compare_replicas(&mut self, pgs: BTreeSet<PgId>) {
        let was_blocked = std::mem::take(&mut self.history.inventory.blocked);
        let mut blocked = BTreeMap::<DiskId, BTreeSet<PgId>>::new();
        let (inventory, mut changed, mut waiting) =
            (&self.history.inventory, vec![], BTreeSet::new());
        for pg in pgs {
            let table = self.tables.get_mut(&pg.policy);
            let Some(record) = table.and_then(|table| table.get_mut(pg.index)) else { continue };
            let before = record.epoch;
            for (disk, _) in was_blocked.iter().filter(|(_, pgs)| pgs.contains(&pg)) {
                record.unblock(*disk);
            }
            let valid: Vec<DiskId> = record
                .in_sync
                .iter()
                .copied()
                .filter(|disk| record.has_valid_data(*disk))
                .collect();
            let diverged = inventory.diverged_members(record);
            mutant!(AbandonedReplicaWins => let diverged = Vec::new());
            let state = |disk| {
                if diverged.contains(&disk) {
                    ReplicaState::Invalid
                } else {
                    inventory.replica_state(disk, pg)
                }
            };
            let may_hold = |disk| {
                !matches!(
                    state(disk),
                    ReplicaState::Invalid
                        | ReplicaState::Partial
                        | ReplicaState::Valid { until: PgEpoch::ZERO, .. }
                )
            };
            let is_outsider = |disk: &&DiskId| record.member(**disk).is_none() && may_hold(**disk);
            let outsiders =
                record.layout.map_or(0, |_| self.disks.keys().filter(is_outsider).count());
            if record.compare(state, outsiders) == CompareOutcome::Pending {
                waiting.insert(pg);
                let is_marked = |disk: &DiskId| {
                    record.layout.is_some()
                        && record.is_in_sync(*disk)
                        && !record.has_valid_data(*disk)
                };
                for disk in valid.into_iter().filter(is_marked) {
                    blocked.entry(disk).or_default().insert(pg);
                }
            }
            changed.extend((record.epoch != before).then_some(pg));
        }
        self.record_comparison(changed.len(), waiting.len());
        self.history.inventory.blocked = blocked;
        self.history.inventory.wait_for(waiting);
        self.touch_pgs(changed.into_iter());
    }

    fn record_comparison(&mut self, changed: usize, waiting: usize) {
        let mut record = |severity, count: usize, code: &str, what: &str| {
            if count > 0 {
                let message = format!("{count} placement groups {what}");
                self.push_event(severity, code, message, "cluster".into());
            }
        };
        let better =
            "continue from other replicas than the survivor had recorded; the rest are stale";
        record(Severity::Warn, changed, "copies_compared", better);
        let missing = "have no complete replica on the available disks; reconnect the other disks, \
                       or see: shoal volume recover VOLUME";
        record(Severity::Error, waiting, "copies_missing", missing);
    }

    pub(in crate::state) fn return_disk(
        &mut self,
        (id, store): (DiskId, StoreUuid),
        peer: PeerId,
        path: &str,
        epochs: &[(PgId, PgEpoch)],
        layers: &HeldLayers,
    ) -> Outcome {
        let disk = self.disk(id)?;
        let is_back = disk.peer == peer && !self.restored.missing.contains(&id);
        if disk.store != store {
            return Err(Rejection::Invalid { what: Kind::Disk, fault: Fault::State });
        }
        if is_back {
            return Ok(Applied::Done);
        }
        if !self.restored.missing.contains(&id) || self.restored.lost_peers.contains(&peer) {
            return Err(Rejection::Invalid { what: Kind::Disk, fault: Fault::State });
        }
        self.peer(peer)?.check_may_have_disks()?;
        check_text(Kind::Disk, path)?;
        self.adopt_splits(layers);
        let epochs = self.for_current_pgs(layers, epochs.iter().copied());
        let mut changed = self.record_installed_epochs(id, &epochs);
        self.restored.missing.remove(&id);
        self.record_held_volumes(id, layers);
        self.adopt_layers(layers);
        self.move_disk(id, peer, path);
        changed.extend(self.evict_stale_members());
        self.mark_vanished_volumes();
        self.adopt_conversions(id, layers);
        self.touch_pgs(changed.into_iter());
        for gone in self.forget_lost_peers() {
            self.touch(Touched::Peer(gone));
        }
        if self.restored.missing.is_empty() {
            self.end_restore();
        }
        Ok(Applied::Done)
    }

    fn end_restore(&mut self) {
        let in_doubt = self.pgs_in_doubt();
        self.restored = Default::default();
        self.history.inventory.end_adoption();
        let message = "all disks have returned".to_owned();
        self.push_event(Severity::Info, "disks_returned", message, "cluster".into());
        if in_doubt > 0 {
            let message = format!(
                "{in_doubt} placement groups changed after the restored state was saved; \
                 their latest writes may be missing"
            );
            self.push_event(Severity::Error, "copies_in_doubt", message, "cluster".into());
        }
    }

    fn move_disk(&mut self, id: DiskId, peer: PeerId, path: &str) {
        let disk = self.disks.get_mut(&id).expect("looked up by the same command");
        disk.peer = peer;
        path.clone_into(&mut disk.path);
        if disk.state == MemberState::Down {
            disk.state = MemberState::In;
        }
        self.maintenance.disks_down.remove(&id);
        self.touch(Touched::Disk(id));
        let message = format!("disk {} ({path}) has returned", id.0);
        self.push_event(Severity::Info, "disk_returned", message, format!("disk {}", id.0));
    }

    /// Records the disk's epochs that are newer than the restored state, and returns the PGs that
    /// changed. Where the disk was evicted only after the restore, it is unknown how many writes it
    /// had already missed, so its replica is marked for a full rebuild.
    fn record_installed_epochs(
        &mut self,
        id: DiskId,
        epochs: &[(PgId, PgEpoch)],
    ) -> BTreeSet<PgId> {
        for (pg, epoch) in epochs {
            if self.restored.base_epochs.get(pg).is_some_and(|at| epoch > at) {
                self.restored.newer_epochs.entry(*pg).or_default().insert(id, *epoch);
            }
        }
        let mut changed = BTreeSet::new();
        for record in self.tables.values_mut().flat_map(|table| table.records_mut()) {
            let at = self.restored.base_epochs.get(&record.pg).copied();
            let is_in_sync = record.is_in_sync(id);
            // A member that was in sync at the restore is evicted as of the restored epoch (see
            // `PgRecord::skip_epochs`).
            let left_since = |out: PgEpoch| at.is_some_and(|at| out >= at);
            let Some(member) = record.member(id) else { continue };
            if !is_in_sync && !member.full && left_since(member.out_at) {
                record.mark_full(id).expect("it is a member");
                changed.insert(record.pg);
            }
        }
        changed
    }
}
