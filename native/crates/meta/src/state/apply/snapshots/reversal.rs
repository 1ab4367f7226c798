//! Cancels a change of policy or key, and reverses it if its copy has begun
//! (`docs/internals/erasure-coding.md`, rules E18 and E19).

use shoal_types::{LayerId, VolumeId};

use crate::state::{
    ClusterState, Conversion, Layer, Rejection, ReversalStep, Severity, SpaceNeed, SweepProgress,
    SweepStatus, Volume,
};

impl ClusterState {
    /// Idempotent: a volume without a conversion, or whose conversion is being reversed, stays as it is.
    pub(in crate::state::apply) fn cancel_conversion(
        &mut self,
        id: VolumeId,
    ) -> Result<(), Rejection> {
        self.check_layers_known()?;
        let volume = self.changeable(id)?;
        match volume.conversion {
            Some(Conversion::Draining { .. }) => self.set_conversion(id, None, None),
            Some(Conversion::Copying { policy, lineage, layer }) => {
                self.check_space(id, |need| SpaceNeed { policy, replaces_top: true, ..need })?;
                let step = ReversalStep::Unflattening;
                let reversing = Conversion::Reversing { step, policy, lineage, layer };
                let (rekey, name) = (volume.rekey, &volume.name);
                let what = if rekey.is_some() { "key" } else { "policy" };
                let message =
                    format!("the change of the {what} of volume {name} is being reversed");
                self.push_event(
                    Severity::Warn,
                    "volume_reversing",
                    message,
                    format!("volume {}", id.0),
                );
                self.volume_mut(id).sweeps.copy = SweepStatus::default();
                self.set_conversion(id, Some(reversing), rekey);
            }
            Some(Conversion::Reversing { .. }) | None => {}
        }
        Ok(())
    }

    /// Returns whether a reversal has to wait until the operator has cleared the losses of the old
    /// layer. The next top would share them, and hide the blocks that the new layer has there.
    pub fn is_reversal_blocked(&self, volume: &Volume) -> bool {
        let Some(conversion @ Conversion::Reversing { lineage, .. }) = volume.conversion else {
            return false;
        };
        conversion.awaits_switch() && !self.losses.of(lineage).is_empty()
    }

    /// Ends the step of a reversal whose sweep has run beneath `top`.
    pub(super) fn advance_reversal(&mut self, id: VolumeId, top: LayerId) {
        let volume = &self.volumes[&id];
        if volume.tree.top != top {
            return;
        }
        match volume.reversal() {
            Some(ReversalStep::Unflattening) => self.set_step(id, ReversalStep::Draining),
            Some(ReversalStep::WritingBack) => self.finish_conversion(id),
            Some(ReversalStep::Draining) | None => {}
        }
    }

    fn set_step(&mut self, id: VolumeId, next: ReversalStep) {
        let volume = self.volume_mut(id);
        if let Some(Conversion::Reversing { step, .. }) = &mut volume.conversion {
            *step = next;
        }
        volume.tree.epoch = volume.tree.epoch.next();
    }

    /// Makes the old layer the root of a drained volume again, beneath an empty top.
    pub(super) fn switch_back(&mut self, id: VolumeId) {
        let volume = &self.volumes[&id];
        let Some(Conversion::Reversing { step: ReversalStep::Draining, policy, lineage, layer }) =
            volume.conversion
        else {
            return;
        };
        if self.is_reversal_blocked(volume) {
            return self.set_step(id, ReversalStep::Unflattening);
        }
        if volume.tree.layers.len() > 1 {
            // A cluster recovery has found layers that the state had missed. Only the copy ends with those.
            let copying = Conversion::Copying { policy, lineage, layer };
            return self.set_conversion(id, Some(copying), volume.rekey);
        }
        let reversing = Conversion::Reversing {
            step: ReversalStep::WritingBack,
            policy: volume.policy,
            lineage: volume.lineage,
            layer: volume.tree.top,
        };
        let top = match volume.rekey {
            Some(_) => self.counters.next_rekeyed_layer(),
            None => self.counters.next_layer(),
        };
        let volume = self.volume_mut(id);
        if let Some(other) = &mut volume.rekey {
            std::mem::swap(other, &mut volume.encryption);
        }
        volume.policy = policy;
        volume.lineage = lineage;
        volume.conversion = Some(reversing);
        volume.plan = None;
        volume.sweeps.copy.progress = SweepProgress::default();
        volume.tree.layers = vec![Layer { id: layer, base: None }];
        volume.tree.push_top(top, layer);
        volume.tree.epoch = volume.tree.epoch.next();
    }

    /// Replaces the top of a reversal, if a cluster recovery has taken it away.
    pub(super) fn keep_top_of_reversal(&mut self, id: VolumeId) {
        let volume = &self.volumes[&id];
        if volume.reversal() == Some(ReversalStep::WritingBack) && volume.tree.layers.len() == 1 {
            self.add_top_layer(id, volume.tree.top);
        }
    }
}
