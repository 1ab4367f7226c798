//! Selects the replicas after a restore from disks, by the epochs that each returning store has
//! installed. If one is newer than the restored state, the in-sync members with an older one are stale.

use std::collections::BTreeSet;

use shoal_engine::insync::PgRecord;
use shoal_types::{DiskId, PeerId, PgEpoch, PgId};

use crate::apply::handlers::RecoveryHandler;
use crate::{HeldLayers, Severity};

impl RecoveryHandler<'_> {
    pub(crate) fn record_base_epochs(&mut self) {
        self.restored.index = self.journal.index();
        self.restored.base_epochs = self.placement.pgs().map(|one| (one.pg, one.epoch)).collect();
        self.history.inventory.newest_layer = self.history.newest_known_layer(self.journal);
    }

    pub(crate) fn return_with_epochs(
        &mut self,
        id: DiskId,
        (peer, path): (PeerId, &str),
        epochs: &[(PgId, PgEpoch)],
        layers: &HeldLayers,
    ) {
        self.pg_handler().adopt_splits(layers);
        let epochs = self.placement.for_current_pgs(layers, epochs.iter().copied());
        let mut changed = self.record_installed_epochs(id, &epochs);
        self.record_held_volumes(id, layers);
        self.adopt_layers(layers);
        self.move_disk(id, peer, path);
        changed.extend(self.evict_stale_members());
        self.mark_vanished_volumes();
        self.adopt_conversions(id, layers);
        self.journal.touch_pgs(changed.into_iter());
    }

    pub(crate) fn report_pgs_in_doubt(&mut self) {
        self.history.inventory.end_adoption();
        let in_doubt = self.pgs_in_doubt();
        if in_doubt > 0 {
            let message = format!(
                "{in_doubt} placement groups changed after the restored state was saved; \
                 their latest writes may be missing"
            );
            self.journal.push_event(Severity::Error, "copies_in_doubt", message, "cluster".into());
        }
    }

    /// Counts the PGs that may lack acknowledged writes. Either no in-sync member has the newest
    /// installed epoch, or the PG changed more than once after the state was saved. In the latter
    /// case a member may have been evicted and been joining again, which its epoch does not reveal.
    fn pgs_in_doubt(&self) -> usize {
        let restored = &self.restored;
        let in_doubt = |pg: &&PgId| {
            let newest = restored.newest(**pg);
            let is_current = |disk: &DiskId| restored.newer_epoch(**pg, *disk) == newest;
            let next = restored.base_epochs.get(*pg).map(|at| at.next());
            let is_served = |record: &PgRecord| {
                record.count_in_sync(|disk| is_current(&disk)) >= record.needed()
            };
            newest > next || !self.placement.pg(**pg).is_some_and(is_served)
        };
        restored.newer_epochs.keys().filter(in_doubt).count()
    }

    /// Evicts the returned in-sync members whose epoch is older than that of another in-sync
    /// member, and returns their PGs.
    fn evict_stale_members(&mut self) -> Vec<PgId> {
        let restored = &self.restored;
        let mut stale = Vec::new();
        for pg in restored.newer_epochs.keys() {
            let Some(record) = self.placement.pg(*pg) else {
                continue;
            };
            let newest = restored.newest(*pg);
            let is_current = |disk: &&DiskId| restored.newer_epoch(*pg, **disk) == newest;
            let has_returned = |disk: &&DiskId| !restored.missing.contains(*disk);
            if record.count_in_sync(|disk| is_current(&&disk)) < record.needed() {
                continue;
            }
            let old = record.in_sync.iter().filter(has_returned).filter(|disk| !is_current(disk));
            stale.extend(old.map(|disk| (*pg, *disk)));
        }
        for (pg, disk) in &stale {
            let record = self.placement.pg_mut(*pg).expect("just seen");
            // The time of the original eviction is unknown, so the replica needs a full rebuild.
            record.mark_full(*disk).expect("in sync is a member");
        }
        if !stale.is_empty() {
            let message = format!(
                "{} replicas were already stale when the cluster was lost and will be rebuilt",
                stale.len()
            );
            self.journal.push_event(Severity::Warn, "stale_copies", message, "cluster".into());
        }
        stale.into_iter().map(|(pg, _)| pg).collect()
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
        for record in self.placement.pgs_mut() {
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
