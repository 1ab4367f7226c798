//! Applies the commands that create, change and delete policies.

use shoal_types::PolicyId;

use crate::state::limits::{PGS_TOTAL_MAX, POLICIES_MAX};
use crate::state::{
    Applied, ClusterState, Kind, NewPolicy, Outcome, PgTable, Policy, ReadMode, Rejection, Touched,
    check_min_in_sync, check_name,
};

impl ClusterState {
    pub(super) fn policy(&self, id: PolicyId) -> Result<&Policy, Rejection> {
        let missing = Rejection::NotFound { what: Kind::Policy, id: u64::from(id.0) };
        self.policies.get(&id).ok_or(missing)
    }

    fn check_policy_name(&self, name: &str, own: Option<PolicyId>) -> Result<(), Rejection> {
        check_name(Kind::Policy, name)?;
        match self.policies.values().find(|p| p.name == name && Some(p.id) != own) {
            Some(other) => Err(Rejection::Exists { what: Kind::Policy, id: u64::from(other.id.0) }),
            None => Ok(()),
        }
    }

    pub(in crate::state) fn create_policy(&mut self, policy: &NewPolicy) -> Outcome {
        policy.check()?;
        self.check_policy_name(&policy.name, None)?;
        let pgs: usize = self.tables.values().map(PgTable::len).sum();
        if self.policies.len() >= POLICIES_MAX {
            return Err(Rejection::Limit { what: Kind::Policy, max: POLICIES_MAX as u64 });
        }
        if pgs + policy.pg_count as usize > PGS_TOTAL_MAX {
            return Err(Rejection::Limit { what: Kind::Pg, max: PGS_TOTAL_MAX as u64 });
        }
        self.counters.policy += 1;
        let id = PolicyId(self.counters.policy);
        let epoch = self.touch(Touched::Policy(id));
        self.tables.insert(id, PgTable::new(id, policy.pg_count));
        self.policies.insert(id, policy.clone().into_policy(id, epoch));
        Ok(Applied::Policy { policy: id })
    }

    pub(in crate::state) fn set_policy(
        &mut self,
        id: PolicyId,
        name: Option<&str>,
        min_in_sync: Option<u8>,
        reads: Option<ReadMode>,
    ) -> Outcome {
        let mut policy = self.policy(id)?.clone();
        if let Some(name) = name {
            self.check_policy_name(name, Some(id))?;
            name.clone_into(&mut policy.name);
        }
        policy.min_in_sync = min_in_sync.unwrap_or(policy.min_in_sync);
        check_min_in_sync(policy.min_in_sync, policy.redundancy)
            .map_err(|fault| Rejection::Invalid { what: Kind::Policy, fault })?;
        policy.reads = reads.unwrap_or(policy.reads);
        self.deferred_min_in_sync.retain(|of, count| *of != id || *count > policy.min_in_sync);
        if self.policies[&id] != policy {
            self.policies.insert(id, policy);
            self.touch(Touched::Policy(id));
        }
        Ok(Applied::Done)
    }

    pub(in crate::state) fn set_automatic_policy(&mut self, id: Option<PolicyId>) -> Outcome {
        if let Some(id) = id {
            self.policy(id)?;
        }
        self.automatic_policy = id;
        Ok(Applied::Done)
    }

    pub(in crate::state) fn defer_min_in_sync(
        &mut self,
        id: PolicyId,
        count: Option<u8>,
    ) -> Outcome {
        let redundancy = self.policy(id)?.redundancy;
        let Some(count) = count else {
            self.deferred_min_in_sync.remove(&id);
            return Ok(Applied::Done);
        };
        check_min_in_sync(count, redundancy)
            .map_err(|fault| Rejection::Invalid { what: Kind::Policy, fault })?;
        self.deferred_min_in_sync.insert(id, count);
        Ok(Applied::Done)
    }

    pub(in crate::state) fn delete_policy(&mut self, id: PolicyId) -> Outcome {
        self.policy(id)?;
        if let Some(volume) = self.volumes.values().find(|v| v.uses_policy(id) && !v.is_tombstone())
        {
            let (by, by_id) = (Kind::Volume, volume.id.0);
            return Err(Rejection::InUse { what: Kind::Policy, id: u64::from(id.0), by, by_id });
        }
        // No resync can bring their blocks back any more, and a store drops what the state lacks.
        self.volumes.remove_where(|volume| volume.uses_policy(id));
        self.losses.restarts.retain(|pg, _| pg.policy != id);
        self.policies.remove(&id);
        self.tables.remove(&id);
        self.placement.rules.remove(&id);
        self.auto_grow.0.remove(&id);
        self.automatic_policy.take_if(|automatic| *automatic == id);
        self.deferred_min_in_sync.remove(&id);
        self.touch(Touched::Policy(id));
        Ok(Applied::Done)
    }
}
