//! Applies the commands that limit the I/O of volumes.

use shoal_types::{PolicyId, VolumeId};

use crate::state::limits::{RATE_MAX, VOLUME_WEIGHT_MAX};
use crate::state::{Applied, ClusterState, Fault, IoLimits, Kind, Outcome, Rejection, Touched};

impl ClusterState {
    pub(in crate::state) fn set_volume_limits(
        &mut self,
        id: VolumeId,
        limits: IoLimits,
    ) -> Outcome {
        self.changeable(id)?;
        check(Kind::Volume, limits)?;
        self.volume_mut(id).limits = limits;
        Ok(Applied::Done)
    }

    pub(in crate::state) fn set_weight(&mut self, id: VolumeId, weight: Option<u16>) -> Outcome {
        self.changeable(id)?;
        if weight.is_some_and(|weight| !(1..=VOLUME_WEIGHT_MAX).contains(&weight)) {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Count });
        }
        self.volume_mut(id).weight = weight;
        Ok(Applied::Done)
    }

    pub(in crate::state) fn set_policy_limits(
        &mut self,
        id: PolicyId,
        limits: IoLimits,
    ) -> Outcome {
        check(Kind::Policy, limits)?;
        if self.policy(id)?.limits != limits {
            self.policies.get_mut(&id).expect("found above").limits = limits;
            // Heads are updated only for the volumes that have changed.
            self.volumes.mark_where(|volume| volume.policy == id && !volume.is_idle());
            self.touch(Touched::Policy(id));
        }
        Ok(Applied::Done)
    }
}

fn check(what: Kind, limits: IoLimits) -> Result<(), Rejection> {
    let mut rates = limits.iops_max.into_iter().chain(limits.bandwidth_max);
    let is_valid = rates.all(|rate| (1..=RATE_MAX).contains(&rate));
    if is_valid { Ok(()) } else { Err(Rejection::Invalid { what, fault: Fault::Count }) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::chain_of;
    use crate::state::Command;
    use crate::state::fixture::{Cluster, POLICY};

    #[test]
    fn each_limit_of_a_volume_overrides_that_of_its_policy() {
        let (mut cluster, volume) = (Cluster::new(3), VolumeId(1));
        let limits = IoLimits { iops_max: Some(100), bandwidth_max: Some(4096) };
        cluster.ok(Command::SetPolicyLimits { policy: POLICY, limits });
        let iops = |max| IoLimits { iops_max: Some(max), bandwidth_max: None };
        cluster.ok(Command::SetVolumeLimits { volume, limits: iops(200) });
        cluster.refused(Command::SetVolumeLimits { volume, limits: iops(0) });
        let state = ClusterState::decode(&cluster.state.encode()).unwrap();
        let limits = chain_of(&state, &state.volumes()[&volume]).unwrap().limits;
        assert_eq!([limits.iops, limits.bandwidth].map(|rate| rate.unwrap().get()), [200, 4096]);
    }
}
