//! Applies the commands that decide which volumes the stores compress.

use shoal_types::{PolicyId, VolumeId};

use crate::state::{Applied, ClusterState, Outcome, Touched};

impl ClusterState {
    pub(in crate::state) fn set_volume_compression(
        &mut self,
        id: VolumeId,
        is_on: bool,
    ) -> Outcome {
        self.changeable(id)?;
        self.volume_mut(id).is_compressed = is_on;
        Ok(Applied::Done)
    }

    pub(in crate::state) fn set_policy_compression(
        &mut self,
        id: PolicyId,
        is_on: bool,
    ) -> Outcome {
        if self.policy(id)?.compresses != is_on {
            self.policies.get_mut(&id).expect("found above").compresses = is_on;
            self.touch(Touched::Policy(id));
        }
        Ok(Applied::Done)
    }

    pub(in crate::state) fn pack_volume(&mut self, id: VolumeId) -> Outcome {
        self.changeable(id)?;
        self.volume_mut(id).pack_requests += 1;
        Ok(Applied::Done)
    }
}
