//! Splits the PGs of a policy (`docs/internals/protocol.md`, rules 43 and 47).
//!
//! Both halves of a PG inherit everything that the state records about it, so a split is safe in
//! any state. The operator or the reconciler orders one, and a cluster recovery repeats those that
//! its survivor has missed.

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::split::PgMapping;
use shoal_types::{PgEpoch, PgId, PolicyId, mutant};

use crate::state::limits::{PG_COUNT_MAX, PGS_TOTAL_MAX};
use crate::state::{
    Applied, ClusterState, Fault, HeldLayers, Kind, Outcome, PgTable, Rejection, Touched,
};

impl ClusterState {
    /// Returns how the addresses of a policy's volumes map to its PGs, or `None` if it does not exist.
    pub fn pg_mapping(&self, id: PolicyId) -> Option<PgMapping> {
        let policy = self.policies.get(&id)?;
        Some(PgMapping {
            policy: id,
            pg_count: policy.pg_count,
            splits: self.tables.get(&id)?.splits(),
            extent_len: policy.layout().map_or(policy.blocks_per_extent, |one| one.extent_len()),
        })
    }

    /// Splits every PG of the policy until it has `pg_count`. No data moves until placement gives
    /// the halves other members.
    pub(in crate::state) fn grow_policy(
        &mut self,
        id: PolicyId,
        expected: u32,
        pg_count: u32,
    ) -> Outcome {
        self.check_inventory_closed()?;
        let current = self.policy(id)?.pg_count;
        if expected != current {
            let (expected, current) = (u64::from(expected), u64::from(current));
            return Err(Rejection::Stale { what: Kind::Policy, expected, current });
        }
        if !pg_count.is_power_of_two() || pg_count > PG_COUNT_MAX || pg_count < current {
            return Err(Rejection::Invalid { what: Kind::Policy, fault: Fault::PgCount });
        }
        let pgs: usize = self.tables.values().map(PgTable::len).sum();
        if pgs + (pg_count - current) as usize > PGS_TOTAL_MAX {
            return Err(Rejection::Limit { what: Kind::Pg, max: PGS_TOTAL_MAX as u64 });
        }
        let steps = (pg_count / current).ilog2() as u8;
        let allowed = PgEpoch::SPLITS_MAX - self.tables[&id].splits();
        if steps > allowed {
            return Err(Rejection::Limit { what: Kind::Pg, max: u64::from(current) << allowed });
        }
        (0..steps).for_each(|_| self.split_pgs(id));
        Ok(Applied::Done)
    }

    /// Repeats the splits that a disk has applied and that this state has missed (rule 47).
    pub(super) fn adopt_splits(&mut self, held: &HeldLayers) {
        mutant!(SplitNotAdopted => return);
        for &(pg, splits) in &held.splits {
            let is_behind = |table: &PgTable| {
                table.records().next().is_some()
                    && table.splits() < splits.min(PgEpoch::SPLITS_MAX)
                    && table.len() < PG_COUNT_MAX as usize
            };
            while self.tables.get(&pg.policy).is_some_and(is_behind) {
                self.split_pgs(pg.policy);
            }
        }
    }

    /// Extends what a disk reports about its replicas to the halves of those that it has yet to split.
    pub(super) fn for_current_pgs<T: Copy>(
        &self,
        held: &HeldLayers,
        reports: impl Iterator<Item = (PgId, T)>,
    ) -> Vec<(PgId, T)> {
        let splits: BTreeMap<PgId, u8> = held.splits.iter().copied().collect();
        let mut current = Vec::new();
        for (pg, report) in reports {
            match self.pg_mapping(pg.policy).zip(splits.get(&pg)) {
                Some((mapping, splits)) => {
                    current.extend(mapping.descendants(pg, *splits).map(|pg| (pg, report)));
                }
                None => current.push((pg, report)),
            }
        }
        current
    }

    fn split_pgs(&mut self, policy: PolicyId) {
        let table = self.tables.get_mut(&policy).expect("a policy has a table");
        let halves = Halves { policy, pg_count: table.len() as u32 };
        table.split();
        let pgs: Vec<PgId> = table.records().map(|record| record.pg).collect();
        self.policies.get_mut(&policy).expect("a table has a policy").pg_count *= 2;

        halves.inherit(&mut self.losses.restarts);
        for loss in self.losses.records.iter_mut().filter(|loss| loss.policy == policy) {
            loss.pgs = loss.pgs.iter().flat_map(|pg| [*pg, pg + halves.pg_count]).collect();
        }
        halves.inherit(&mut self.restored.base_epochs);
        halves.inherit(&mut self.restored.newer_epochs);
        let inventory = &mut self.history.inventory;
        halves.include(&mut inventory.waiting);
        inventory.blocked.values_mut().for_each(|pgs| halves.include(pgs));
        for report in inventory.reports.values_mut() {
            halves.inherit(&mut report.replicas);
            report.replicas.iter_mut().for_each(|(pg, replica)| replica.pg = *pg);
        }

        // A volume's view shows the PG count, and the chain of a clone that of its ancestors.
        self.volumes.mark_where(|volume| volume.policy == policy || !volume.is_idle());
        self.touch(Touched::Policy(policy));
        self.touch_pgs(pgs.into_iter());
    }
}

/// One split of a policy that has `pg_count` PGs before it.
#[derive(Clone, Copy)]
struct Halves {
    policy: PolicyId,
    pg_count: u32,
}

impl Halves {
    fn upper_of(self, pg: PgId) -> Option<PgId> {
        let splits = pg.policy == self.policy && pg.index < self.pg_count;
        splits.then(|| PgId { index: pg.index + self.pg_count, ..pg })
    }

    /// Gives each upper half the value of its parent.
    fn inherit<V: Clone>(self, map: &mut BTreeMap<PgId, V>) {
        let upper = map.iter().filter_map(|(pg, value)| Some((self.upper_of(*pg)?, value.clone())));
        map.extend(upper.collect::<Vec<_>>());
    }

    /// Adds the upper half of each PG in the set.
    fn include(self, set: &mut BTreeSet<PgId>) {
        set.extend(set.iter().filter_map(|pg| self.upper_of(*pg)).collect::<Vec<_>>());
    }
}
