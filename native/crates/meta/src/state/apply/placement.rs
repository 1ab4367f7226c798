//! Applies the commands that steer placement: rules, labels, fill factors and rebalance
//! limits. The control plane computes the resulting PG tables later.

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::{DiskId, PolicyId, VolumeId};

use crate::state::limits::RATE_MAX;
use crate::state::{
    Applied, ClassRule, ClusterState, Command, Disk, FACTOR_MAX, FACTOR_MIN, FailureDomain, Fault,
    Kind, MoveRates, Movement, Outcome, Policy, Rejection, Rules, Touched, check_labels,
    check_min_in_sync,
};

impl ClusterState {
    /// Does not change the map, because the limits do not affect placement.
    pub(in crate::state) fn set_movement(&mut self, command: &Command) -> Outcome {
        let Command::SetMovement { paused, per_disk, per_peer, total } = command else {
            unreachable!("dispatched by variant");
        };
        let now = self.placement.movement;
        let movement = Movement {
            paused: paused.unwrap_or(now.paused),
            per_disk: per_disk.unwrap_or(now.per_disk),
            per_peer: per_peer.unwrap_or(now.per_peer),
            total: total.unwrap_or(now.total),
        };
        movement.check()?;
        self.placement.movement = movement;
        Ok(Applied::Done)
    }

    /// PGs that violate the new rules stay as they are until placement moves them.
    pub(in crate::state) fn set_policy_placement(&mut self, command: &Command) -> Outcome {
        let Command::SetPolicyPlacement {
            policy: id,
            redundancy,
            min_in_sync,
            failure_domain,
            class,
            rules,
        } = command
        else {
            unreachable!("dispatched by variant");
        };
        let mut policy = self.policy(*id)?.clone();
        let layout = policy.layout();
        policy.redundancy = redundancy.unwrap_or(policy.redundancy);
        if policy.layout() != layout {
            return Err(Rejection::Invalid { what: Kind::Policy, fault: Fault::Scheme });
        }
        policy.min_in_sync = min_in_sync.unwrap_or(policy.min_in_sync);
        policy.failure_domain = failure_domain.unwrap_or(policy.failure_domain);
        match class {
            None => {}
            Some(ClassRule::Any) => policy.class = None,
            Some(ClassRule::Only(class)) => policy.class = Some(*class),
        }
        check_policy(&policy).map_err(|fault| Rejection::Invalid { what: Kind::Policy, fault })?;
        if let Some(rules) = rules {
            rules.check()?;
        }
        self.check_keeps_locked_data(&policy, rules.as_ref())?;
        self.commit_placement(policy, rules.as_ref());
        Ok(Applied::Done)
    }

    fn commit_placement(&mut self, policy: Policy, rules: Option<&Rules>) {
        let id = policy.id;
        let rules = rules.filter(|rules| **rules != self.rules(id)).cloned();
        if self.policies[&id] == policy && rules.is_none() {
            return;
        }
        self.policies.insert(id, policy);
        match rules {
            None => {}
            Some(rules) if rules.is_empty() => {
                self.placement.rules.remove(&id);
            }
            Some(rules) => {
                self.placement.rules.insert(id, rules);
            }
        }
        self.touch(Touched::Policy(id));
    }

    pub(in crate::state) fn set_disk_labels(
        &mut self,
        id: DiskId,
        labels: &BTreeSet<String>,
    ) -> Outcome {
        self.disk(id)?;
        check_labels(Kind::Disk, labels)?;
        if self.labels(id) == *labels {
            return Ok(Applied::Done);
        }
        if labels.is_empty() {
            self.placement.labels.remove(&id);
        } else {
            self.placement.labels.insert(id, labels.clone());
        }
        self.touch(Touched::Disk(id));
        Ok(Applied::Done)
    }

    /// Sets all of the factors, or none if one is invalid.
    pub(in crate::state) fn set_fill_factors(&mut self, factors: &[(DiskId, u16)]) -> Outcome {
        for (disk, factor) in factors {
            self.disk(*disk)?;
            if !(FACTOR_MIN..=FACTOR_MAX).contains(factor) {
                return Err(Rejection::Invalid { what: Kind::Disk, fault: Fault::Weight });
            }
        }
        for (disk, factor) in factors {
            if self.fill.of(*disk) != *factor {
                self.fill.set(*disk, *factor);
                self.touch(Touched::Disk(*disk));
            }
        }
        Ok(Applied::Done)
    }

    /// Returns the correction of the disk's weight, in units of 1/1024.
    pub fn fill_factor(&self, disk: DiskId) -> u16 {
        self.fill.of(disk)
    }

    /// Returns the concurrency limits for rebalancing.
    pub fn movement(&self) -> Movement {
        self.placement.movement
    }

    /// Returns the policy's additional placement rules, which are empty by default.
    pub fn rules(&self, policy: PolicyId) -> Rules {
        self.placement.rules.get(&policy).cloned().unwrap_or_default()
    }

    /// Returns the labels of the disk, which are empty by default.
    pub fn labels(&self, disk: DiskId) -> BTreeSet<String> {
        self.placement.labels.get(&disk).cloned().unwrap_or_default()
    }

    pub(super) fn lacks_label(&self, disk: DiskId, rules: &Rules) -> bool {
        let carried = self.placement.labels.get(&disk);
        let carries = |label: &String| carried.is_some_and(|labels| labels.contains(label));
        !rules.labels.iter().all(carries)
    }

    /// Returns whether too many of `disks` share a failure domain.
    pub(super) fn exceeds_domain_limit(
        &self,
        policy: &Policy,
        rules: &Rules,
        disks: &[&Disk],
    ) -> bool {
        let own = [(policy.failure_domain, 1)];
        let mut bounds: BTreeMap<FailureDomain, u8> = own.into();
        bounds.extend(&rules.max_per);
        bounds.iter().any(|(domain, max)| {
            let mut domains: Vec<_> = disks.iter().map(|disk| self.domain(disk, *domain)).collect();
            domains.sort_unstable();
            domains.chunk_by(|a, b| a == b).any(|run| run.len() > usize::from(*max))
        })
    }
}

fn check_policy(policy: &Policy) -> Result<(), Fault> {
    policy.redundancy.check()?;
    check_min_in_sync(policy.min_in_sync, policy.redundancy)
}

impl ClusterState {
    /// Does not change the map, because the rates do not affect placement.
    pub(in crate::state) fn set_move_rates(
        &mut self,
        disk: Option<u64>,
        peer: Option<u64>,
    ) -> Outcome {
        let now = self.growth.rates;
        let rates = MoveRates {
            disk_rate: disk.unwrap_or(now.disk_rate),
            peer_rate: peer.unwrap_or(now.peer_rate),
        };
        if rates.disk_rate.max(rates.peer_rate) > RATE_MAX {
            return Err(Rejection::Invalid { what: Kind::Cluster, fault: Fault::Count });
        }
        self.growth.rates = rates;
        Ok(Applied::Done)
    }

    /// Turns automatic growth on or off. The current PG count is unchanged.
    pub(in crate::state) fn set_policy_growth(
        &mut self,
        id: PolicyId,
        follows_disks: bool,
    ) -> Outcome {
        self.policy(id)?;
        if follows_disks {
            self.auto_grow.0.insert(id);
        } else {
            self.auto_grow.0.remove(&id);
        }
        Ok(Applied::Done)
    }

    /// Returns whether the policy's PG count grows automatically with the number of disks.
    pub fn follows_disks(&self, id: PolicyId) -> bool {
        self.auto_grow.0.contains(&id)
    }

    /// Returns the bandwidth limits for rebalancing.
    pub fn move_rates(&self) -> MoveRates {
        self.growth.rates
    }

    /// Returns the number of PGs over which the volume's extents are spread, or `None` if the
    /// volume does not exist.
    pub fn volume_pg_count(&self, id: VolumeId) -> Option<u32> {
        Some(self.policies.get(&self.volumes.get(&id)?.policy)?.pg_count)
    }
}
