//! Validates and applies changes of a PG table. The control plane plans them, but the state machine
//! enforces the placement rules and rejects an invalid change entirely.

use std::collections::BTreeSet;

use shoal_engine::insync::PgRecord;
use shoal_types::{DiskId, MapEpoch, PgId, PolicyId};

use crate::state::{
    Applied, ClusterState, Disk, FailureDomain, Fault, Kind, MemberState, Outcome, PG_MEMBERS_MAX,
    PgMembers, PgOutcome, PgResult, Policy, Rejection, TableDelta, Touched, Volume,
};

impl ClusterState {
    pub(in crate::state) fn set_pg_table(
        &mut self,
        id: PolicyId,
        expected: MapEpoch,
        algorithm_version: u32,
        changes: &TableDelta,
    ) -> Outcome {
        self.check_inventory_closed()?;
        let policy = self.policy(id)?;
        let newest = self.topology_epoch.max(policy.table_epoch);
        if expected < newest || expected > self.map_epoch {
            let expected = expected.0;
            let current = newest.0;
            return Err(Rejection::Stale { what: Kind::Map, expected, current });
        }
        if algorithm_version < policy.algorithm_version {
            return Err(Rejection::Invalid { what: Kind::Policy, fault: Fault::Algorithm });
        }
        self.check_table(policy, changes)?;
        let results: Vec<PgResult> =
            changes.0.iter().filter_map(|row| self.set_members(id, row)).collect();
        self.await_purges_by_new_members(id);
        self.touch_pgs(results.iter().map(|r| r.pg));
        let epoch = self.map_epoch.next();
        let policy = self.policies.get_mut(&id).expect("found above");
        if policy.algorithm_version != algorithm_version {
            policy.algorithm_version = algorithm_version;
            self.derived.touched.insert(Touched::Policy(id));
        }
        if !self.derived.touched.is_empty() {
            policy.table_epoch = epoch;
        }
        Ok(Applied::Pgs { results })
    }

    /// Checks every row before any is applied.
    fn check_table(&self, policy: &Policy, changes: &TableDelta) -> Result<(), Rejection> {
        let mut before = None;
        for row in &changes.0 {
            let pg = PgId { policy: policy.id, index: row.index };
            if before.is_some_and(|index| index >= row.index) || row.index >= policy.pg_count {
                return Err(Rejection::Placement { pg, fault: Fault::Order });
            }
            before = Some(row.index);
            self.check_row(policy, self.pg(pg), row)
                .map_err(|fault| Rejection::Placement { pg, fault })?;
        }
        Ok(())
    }

    fn check_row(
        &self,
        policy: &Policy,
        record: Option<&PgRecord>,
        row: &PgMembers,
    ) -> Result<(), Fault> {
        let width = policy.redundancy.width() as usize;
        let total = row.members.len() + row.leaving.len();
        if row.members.is_empty() || row.members.len() > width || total > PG_MEMBERS_MAX {
            return Err(Fault::Count);
        }
        self.check_members(policy, record, row)?;
        let all: Vec<DiskId> = row.members.iter().chain(&row.leaving).copied().collect();
        if all.iter().collect::<BTreeSet<_>>().len() != all.len() {
            return Err(Fault::Duplicate);
        }
        match record {
            // A PG without members has no leaving members either.
            None if row.leaving.is_empty() => Ok(()),
            None => Err(Fault::Count),
            Some(record) if row.leaving.iter().all(|d| record.member(*d).is_some()) => {
                check_in_sync_stays(record, row)
            }
            Some(_) => Err(Fault::UnknownDisk),
        }
    }

    fn check_members(
        &self,
        policy: &Policy,
        record: Option<&PgRecord>,
        row: &PgMembers,
    ) -> Result<(), Fault> {
        let rules = self.rules(policy.id);
        let mut disks = Vec::with_capacity(row.members.len());
        for id in &row.members {
            let disk = self.disks.get(id).ok_or(Fault::UnknownDisk)?;
            let stays = record.is_some_and(|r| r.member(*id).is_some());
            if !stays && !self.takes_data(disk) {
                return Err(Fault::DiskOut);
            }
            if !stays && policy.class.is_some_and(|class| class != disk.class) {
                return Err(Fault::WrongClass);
            }
            if !stays && self.lacks_label(*id, &rules) {
                return Err(Fault::WrongLabel);
            }
            disks.push(disk);
        }
        if self.exceeds_domain_limit(policy, &rules, &disks) {
            return Err(Fault::SameDomain);
        }
        Ok(())
    }

    fn takes_data(&self, disk: &Disk) -> bool {
        let ready = |state| matches!(state, MemberState::In | MemberState::Down);
        ready(disk.state) && ready(self.peers[&disk.peer].state) && disk.weight > 0
    }

    /// Returns a key that identifies the failure domain of `disk`. A peer without a rack or zone
    /// name forms a domain of its own.
    pub(super) fn domain(&self, disk: &Disk, domain: FailureDomain) -> (u64, &str, &str) {
        let peer = &self.peers[&disk.peer];
        let alone = (disk.peer.0, "", "");
        match domain {
            FailureDomain::Disk => (disk.id.0, "", ""),
            FailureDomain::Peer => alone,
            FailureDomain::Rack if peer.domains.rack.is_empty() => alone,
            FailureDomain::Rack => (0, &peer.domains.zone, &peer.domains.rack),
            FailureDomain::Zone if peer.domains.zone.is_empty() => alone,
            FailureDomain::Zone => (0, &peer.domains.zone, ""),
        }
    }

    fn set_members(&mut self, policy: PolicyId, row: &PgMembers) -> Option<PgResult> {
        let pg = PgId { policy, index: row.index };
        let table = self.tables.get_mut(&policy).expect("a policy has a table");
        let members: Vec<DiskId> = row.members.iter().chain(&row.leaving).copied().collect();
        let record = match table.get(row.index) {
            None => PgRecord::for_incarnation(pg, &members, self.incarnation, table.splits())
                .with_layout(self.policies[&policy].layout()),
            Some(old) if old.layout.is_none() && old.members.iter().map(|m| m.disk).eq(members) => {
                return None;
            }
            Some(old) => Some(row.applied_to(old).expect("checked by check_row"))
                .filter(|new| new.members != old.members)?,
        };
        table.set(row.index, record);
        let epoch = table.get(row.index).expect("just set").epoch;
        Some(PgResult { pg, outcome: PgOutcome::Changed { epoch } })
    }

    /// Makes deleted volumes and dropped layers wait for new members too, because those may copy
    /// blocks from a source that has not purged them yet.
    fn await_purges_by_new_members(&mut self, policy: PolicyId) {
        let table = &self.tables[&policy];
        let deleting = |v: &Volume| v.policy == policy && v.awaits_purge();
        if !self.volumes.busy().any(deleting) {
            return;
        }
        let members: BTreeSet<DiskId> =
            table.records().flat_map(|r| r.members.iter().map(|m| m.disk)).collect();
        for volume in self.volumes.select_mut(deleting) {
            volume.update_purges(|purge| purge.extend(&members));
        }
    }
}

/// Allows members to be dropped only if enough replicas or shards remain in sync.
fn check_in_sync_stays(record: &PgRecord, row: &PgMembers) -> Result<(), Fault> {
    let kept = row.applied_to(record).map(|changed| changed.count_in_sync(|_| true));
    let wanted = record.count_in_sync(|_| true).min(row.members.len());
    kept.filter(|kept| *kept >= wanted).map(drop).ok_or(Fault::LosesInSync)
}
