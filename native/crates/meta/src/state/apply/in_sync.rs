//! Applies the commands that change in-sync sets. The rules for one PG are in
//! `shoal_engine::insync`; this module applies them to the PG tables.

use std::collections::BTreeSet;

use shoal_engine::insync::{InsyncError, PgRecord};
use shoal_types::{DiskId, PgEpoch, PgId};

use crate::state::{
    Applied, ClusterState, InSyncItem, JoinItem, Outcome, PgOutcome, PgRefused, PgResult,
    RemovalReason, Severity, Target,
};

impl ClusterState {
    pub(in crate::state) fn pg_remove(
        &mut self,
        target: Target,
        reason: RemovalReason,
        only: Option<&[(PgId, PgEpoch)]>,
    ) -> Outcome {
        let mut disks: BTreeSet<DiskId> = match target {
            Target::Disk(disk) => [self.disk(disk)?.id].into(),
            Target::Peer(peer) => {
                self.peer(peer)?;
                self.disks_of(peer).map(|disk| disk.id).collect()
            }
        };
        if reason != RemovalReason::Ordered {
            // A disk that is missing after a restore may be newer than those that returned, so only
            // the operator may evict it.
            disks.retain(|disk| !self.restored.missing.contains(disk));
        }
        let unavailable = self.unavailable_disks(reason);
        let results = match only {
            Some(pgs) if reason == RemovalReason::Damaged => {
                self.invalidate_replicas(&disks, pgs, &unavailable)
            }
            None => self.remove_everywhere(&disks, &unavailable),
            Some(pgs) => self.remove_from(&disks, pgs, &unavailable),
        };
        self.touch_changed(&results);
        if results.iter().any(|r| matches!(r.outcome, PgOutcome::Changed { .. })) {
            self.record_eviction(target, reason, &results);
        }
        Ok(Applied::Pgs { results })
    }

    /// Returns the disks that are unavailable at commit time, on which an automatic eviction must
    /// not rely. The leader's checks may be old: it can append the eviction, crash, and commit it
    /// after a restart.
    fn unavailable_disks(&self, reason: RemovalReason) -> BTreeSet<DiskId> {
        let is_automatic = reason != RemovalReason::Ordered;
        let unavailable =
            self.disks.keys().filter(|disk| is_automatic && !self.is_disk_available(**disk));
        unavailable.copied().collect()
    }

    fn remove_everywhere(
        &mut self,
        disks: &BTreeSet<DiskId>,
        unavailable: &BTreeSet<DiskId>,
    ) -> Vec<PgResult> {
        let mut results = Vec::new();
        for record in self.tables.values_mut().flat_map(|table| table.records_mut()) {
            let takes_part = |disk: &DiskId| {
                record.is_in_sync(*disk) || record.joining.is_some_and(|j| j.disk == *disk)
            };
            let members: Vec<DiskId> =
                record.members.iter().map(|m| m.disk).filter(|d| disks.contains(d)).collect();
            let members: Vec<DiskId> = members.into_iter().filter(takes_part).collect();
            if !members.is_empty() {
                results.push(remove_all(record, &members, unavailable));
            }
        }
        results
    }

    fn remove_from(
        &mut self,
        disks: &BTreeSet<DiskId>,
        pgs: &[(PgId, PgEpoch)],
        unavailable: &BTreeSet<DiskId>,
    ) -> Vec<PgResult> {
        let pgs: std::collections::BTreeMap<PgId, PgEpoch> = pgs.iter().copied().collect();
        let remove = |(pg, expected): (&PgId, &PgEpoch)| {
            let Some(record) = self.tables.get_mut(&pg.policy).and_then(|t| t.get_mut(pg.index))
            else {
                return refused(*pg, PgRefused::Unknown);
            };
            if record.epoch != *expected {
                return refused(*pg, PgRefused::Stale { current: record.epoch });
            }
            let members: Vec<DiskId> =
                record.members.iter().map(|m| m.disk).filter(|d| disks.contains(d)).collect();
            if members.is_empty() {
                refused(*pg, PgRefused::NotMember)
            } else {
                remove_all(record, &members, unavailable)
            }
        };
        pgs.iter().map(remove).collect()
    }

    /// Marks replicas for a full rebuild, where the other members can serve without them (rule 42).
    fn invalidate_replicas(
        &mut self,
        disks: &BTreeSet<DiskId>,
        pgs: &[(PgId, PgEpoch)],
        unavailable: &BTreeSet<DiskId>,
    ) -> Vec<PgResult> {
        let mut invalidate = |pg: PgId, expected: PgEpoch, disk: DiskId| {
            let Some(record) = self.tables.get_mut(&pg.policy).and_then(|t| t.get_mut(pg.index))
            else {
                return refused(pg, PgRefused::Unknown);
            };
            match record.invalidate(disk, expected, |other| !unavailable.contains(&other)) {
                Ok(()) => changed(record),
                Err(error) => refused(pg, error.into()),
            }
        };
        let replicas = pgs.iter().flat_map(|pg| disks.iter().map(move |disk| (pg, *disk)));
        replicas.map(|((pg, expected), disk)| invalidate(*pg, *expected, disk)).collect()
    }

    /// See `PgRecord::promote` and `PgRecord::salvage`. Writes made after the disk left the in-sync set are lost.
    pub(in crate::state) fn pg_promote(
        &mut self,
        pg: PgId,
        disk: DiskId,
        expected: PgEpoch,
    ) -> Outcome {
        let name = self.disk(disk)?.path.clone();
        let gone = self.unavailable_disks(RemovalReason::SessionLapsed);
        let is_abandoned = self.losses.restarts.contains_key(&pg);
        let promote = |record: &mut PgRecord| match record.layout {
            _ if is_abandoned => Err(InsyncError::BadSource),
            Some(_) => record.salvage(disk, |one| gone.contains(&one), expected),
            None => record.promote(disk, expected),
        };
        let table = self.tables.get_mut(&pg.policy);
        let result = match table.and_then(|table| table.get_mut(pg.index)) {
            None => refused(pg, PgRefused::Unknown),
            Some(record) => match promote(record) {
                Ok(()) => PgResult { pg, outcome: PgOutcome::Changed { epoch: record.epoch } },
                Err(error) => refused(pg, error.into()),
            },
        };
        let results = vec![result];
        self.touch_changed(&results);
        if matches!(results[0].outcome, PgOutcome::Changed { .. }) {
            self.history.inventory.stop_waiting(pg);
            let message =
                format!("{pg} continues from an outdated replica on disk {} ({name})", disk.0);
            self.push_event(Severity::Error, "copy_promoted", message, format!("disk {}", disk.0));
        }
        Ok(Applied::Pgs { results })
    }

    fn record_eviction(&mut self, target: Target, reason: RemovalReason, results: &[PgResult]) {
        let changed = |r: &&PgResult| matches!(r.outcome, PgOutcome::Changed { .. });
        let count = results.iter().filter(changed).count();
        let why = match reason {
            RemovalReason::SessionLapsed => "its session expired",
            RemovalReason::StoreOut => "its store is unavailable",
            RemovalReason::IndependentReports => "two peers cannot reach it",
            RemovalReason::LeaderProbe => "the leader cannot reach it",
            RemovalReason::Ordered => "on request",
            RemovalReason::Unverified => "it restarted, and is resynced as a precaution",
            RemovalReason::Damaged => "it lost an index page, and is rebuilt",
            // The `peer_left` event covers this case.
            RemovalReason::Leaves => return,
        };
        let subject = match target {
            Target::Disk(disk) => format!("disk {}", disk.0),
            Target::Peer(peer) => format!("peer {}", peer.0),
        };
        let message = format!("evicted from the in-sync sets of {count} placement groups: {why}");
        // A restart is no new failure, and a member that was ordered out is not expected to return.
        if !matches!(
            reason,
            RemovalReason::Unverified | RemovalReason::Ordered | RemovalReason::Damaged
        ) {
            self.faults.record_eviction(target, self.time_ms);
        }
        let (severity, code) = match reason {
            RemovalReason::Unverified => (Severity::Info, "member_restarted"),
            _ => (Severity::Warn, "member_removed"),
        };
        self.push_event(severity, code, message, subject);
    }

    pub(in crate::state) fn pg_join(&mut self, items: &[JoinItem]) -> Outcome {
        self.check_inventory_closed()?;
        self.each_pg(items.iter().map(|item| (item.pg, item)), |record, item| {
            record.join(item.disk, item.expected).map(|_| ())
        })
    }

    pub(in crate::state) fn pg_in_sync(&mut self, items: &[InSyncItem]) -> Outcome {
        self.each_pg(items.iter().map(|item| (item.pg, item)), |record, item| {
            record.mark_in_sync(item.disk, item.join_at, item.source)
        })
    }

    pub(in crate::state) fn pg_cancel_join(
        &mut self,
        pg: PgId,
        disk: DiskId,
        expected: PgEpoch,
    ) -> Outcome {
        self.each_pg(std::iter::once((pg, ())), |record, ()| {
            record.cancel_join(disk, Some(expected))
        })
    }

    /// Applies `change` to each item independently, and returns the results in the same order.
    pub(super) fn each_pg<T>(
        &mut self,
        items: impl Iterator<Item = (PgId, T)>,
        mut change: impl FnMut(&mut PgRecord, T) -> Result<(), InsyncError>,
    ) -> Outcome {
        let mut one = |(pg, item): (PgId, T)| {
            let Some(record) = self.tables.get_mut(&pg.policy).and_then(|t| t.get_mut(pg.index))
            else {
                return refused(pg, PgRefused::Unknown);
            };
            match change(record, item) {
                Ok(()) => changed(record),
                Err(error) => refused(pg, error.into()),
            }
        };
        let results: Vec<PgResult> = items.map(&mut one).collect();
        self.touch_changed(&results);
        Ok(Applied::Pgs { results })
    }

    fn touch_changed(&mut self, results: &[PgResult]) {
        let changed = |r: &&PgResult| matches!(r.outcome, PgOutcome::Changed { .. });
        self.touch_pgs(results.iter().filter(changed).map(|r| r.pg));
    }
}

/// Evicts `members` from one PG, except for the last in-sync member. A peer can hold several
/// members of a PG if the failure domain is `disk`. The result is a refusal only if none was
/// evicted.
fn remove_all(
    record: &mut PgRecord,
    members: &[DiskId],
    unavailable: &BTreeSet<DiskId>,
) -> PgResult {
    let before = record.epoch;
    let mut last_error = None;
    for disk in members {
        let removed = if is_needed(record, *disk, unavailable) {
            Err(InsyncError::LastInSync)
        } else {
            record.remove(*disk, None)
        };
        last_error = removed.err().or(last_error);
    }
    match last_error {
        Some(error) if record.epoch == before => refused(record.pg, error.into()),
        _ => changed(record),
    }
}

/// Returns whether the other valid in-sync members that are available cannot serve the PG without `disk`.
fn is_needed(record: &PgRecord, disk: DiskId, unavailable: &BTreeSet<DiskId>) -> bool {
    let serves = |one: DiskId| one != disk && !unavailable.contains(&one);
    let counts = record.is_in_sync(disk) && record.has_valid_data(disk);
    counts && !unavailable.is_empty() && !record.is_served_by(serves)
}

fn changed(record: &PgRecord) -> PgResult {
    PgResult { pg: record.pg, outcome: PgOutcome::Changed { epoch: record.epoch } }
}

fn refused(pg: PgId, reason: PgRefused) -> PgResult {
    PgResult { pg, outcome: PgOutcome::Refused { reason } }
}
