//! The operator's splits of PGs (rules 43 to 47), and what the checkers have to know of them.
//!
//! `SimCluster::committed` keeps the finest PGs that any state has had. While a recovered cluster
//! has missed a split, each of its records stands for both halves.

use shoal_engine::insync::PgRecord;
use shoal_meta::state::Command;
use shoal_types::{PgId, PolicyId};

use super::sim_peer::Continuation;
use crate::cluster::SimCluster;

/// The number of PGs beyond which a policy does not grow.
const PG_COUNT_MAX: u32 = 16;

impl SimCluster {
    /// Returns the highest number of PGs that the policy has had.
    pub fn pg_count(&self, policy: PolicyId) -> u32 {
        self.committed.pg_counts.get(&policy).copied().unwrap_or(self.plan.pg_count)
    }

    /// Splits the PGs of a random policy once or twice, whatever their state is.
    pub fn fault_split(&mut self) -> bool {
        let policies = self.newest_pg_counts();
        let Some((policy, expected)) = self.rng.pick(&policies).copied() else { return false };
        let pg_count = PG_COUNT_MAX.min(expected << if self.rng.percent(20) { 2 } else { 1 });
        let peer = self.random_peer();
        self.propose(
            peer,
            Command::GrowPolicy { policy, expected, pg_count },
            Continuation::Nothing,
        );
        pg_count > expected
    }

    /// Repeats the splits that a recovery has missed and that no store had applied.
    pub fn repeat_lost_splits(&mut self) {
        for (policy, expected) in self.newest_pg_counts() {
            let pg_count = self.pg_count(policy);
            if self.healing && expected < pg_count {
                let (peer, grow) =
                    (self.random_peer(), Command::GrowPolicy { policy, expected, pg_count });
                self.propose(peer, grow, Continuation::Nothing);
            }
        }
    }

    fn newest_pg_counts(&self) -> Vec<(PolicyId, u32)> {
        let counts =
            self.newest(|state| state.policies().values().map(|p| (p.id, p.pg_count)).collect());
        counts.unwrap_or_default()
    }

    /// Gives the halves of the PGs that have split what the checkers know about their parents.
    pub(super) fn observe_pg_count(&mut self, policy: PolicyId, pg_count: u32) {
        let before = self.pg_count(policy);
        for index in before..pg_count {
            let (parent, half) = (PgId { policy, index: index % before }, PgId { policy, index });
            if let Some(record) = self.committed.records.get(&parent).cloned() {
                self.committed.records.insert(half, PgRecord { pg: half, ..record });
            }
            self.services().guarantees.inherit(parent, half);
            self.rollback.inherit(parent, half);
            let reverted = self.reverted_shards.iter().filter(|(_, pg)| *pg == parent);
            let reverted: Vec<_> = reverted.map(|(disk, _)| (*disk, half)).collect();
            self.reverted_shards.extend(reverted);
        }
        self.committed.pg_counts.insert(policy, pg_count.max(before));
    }

    /// Returns the records of the finest PGs for which a record stands, in a policy with `pg_count`.
    pub(super) fn finest_records(&self, record: &PgRecord, pg_count: u32) -> Vec<PgRecord> {
        let PgId { policy, index } = record.pg;
        let indexes = (index..self.pg_count(policy).max(pg_count)).step_by(pg_count as usize);
        indexes.map(|index| PgRecord { pg: PgId { policy, index }, ..record.clone() }).collect()
    }
}
