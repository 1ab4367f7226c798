//! Enforces snapshot locks (rule S20). A lock protects the snapshot and what it depends on: its
//! volume's name, and the redundancy of every policy that stores one of its blocks.

use shoal_types::PolicyId;

use crate::state::{
    ClusterState, FailureDomain, Policy, Rejection, Rules, Snapshot, SnapshotState, Volume,
};

const DOMAINS: [FailureDomain; 3] = [FailureDomain::Peer, FailureDomain::Rack, FailureDomain::Zone];

impl ClusterState {
    pub(super) fn check_unlocked(&self, snapshot: &Snapshot) -> Result<(), Rejection> {
        match snapshot.locked_until_ms.filter(|until_ms| *until_ms > self.expiry_time_ms()) {
            Some(until_ms) => Err(Rejection::Locked { snapshot: snapshot.id, until_ms }),
            None => Ok(()),
        }
    }

    /// Checks that no snapshot of the volume is locked, including one that is being taken.
    pub(in crate::state::apply) fn check_no_lock(&self, volume: &Volume) -> Result<(), Rejection> {
        let snapshots = volume.tree.snapshots.iter().rev();
        let mut live = snapshots.filter(|snapshot| snapshot.state != SnapshotState::Deleted);
        live.try_for_each(|snapshot| self.check_unlocked(snapshot))
    }

    pub(super) fn check_lock_length(&self, lock_ms: Option<u64>) -> Result<(), Rejection> {
        let max_ms = self.maintenance.settings.longest_lock_ms;
        match lock_ms {
            Some(lock_ms) if lock_ms > max_ms => Err(Rejection::LockTooLong { max_ms }),
            _ => Ok(()),
        }
    }

    /// Checks that a change of a policy either keeps its redundancy or affects no locked data.
    pub(in crate::state::apply) fn check_keeps_locked_data(
        &self,
        changed: &Policy,
        rules: Option<&Rules>,
    ) -> Result<(), Rejection> {
        let (current, current_rules) = (&self.policies[&changed.id], self.rules(changed.id));
        let rules = rules.unwrap_or(&current_rules);
        let is_denser = |domain: &FailureDomain| {
            members_per(*domain, changed, rules) > members_per(*domain, current, &current_rules)
        };
        let is_narrower = changed.redundancy.width() < current.redundancy.width();
        if !is_narrower && !DOMAINS.iter().any(is_denser) {
            return Ok(());
        }
        let mut affected = self.volumes.values().filter(|one| self.reads_from(one, changed.id));
        affected.try_for_each(|volume| self.check_no_lock(volume))
    }

    /// Returns whether the volume or one of its ancestors is stored under the policy.
    fn reads_from(&self, volume: &Volume, policy: PolicyId) -> bool {
        let parent_of = |volume: &&Volume| self.volumes.get(&volume.parent?.volume);
        std::iter::successors(Some(volume), parent_of).any(|one| one.uses_policy(policy))
    }
}

/// Returns how many members of one PG may share a domain. The limit of a domain also applies to the
/// smaller ones within it.
fn members_per(domain: FailureDomain, policy: &Policy, rules: &Rules) -> u8 {
    let limit_of = |outer: &FailureDomain| {
        rules.max_per.get(outer).copied().or((*outer == policy.failure_domain).then_some(1))
    };
    DOMAINS.iter().filter(|outer| **outer >= domain).filter_map(limit_of).min().unwrap_or(u8::MAX)
}
