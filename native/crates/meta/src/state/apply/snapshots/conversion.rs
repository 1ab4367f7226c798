//! Moves a volume to another policy (`docs/internals/erasure-coding.md`, rules E16 and E17).

use shoal_types::{ChainEpoch, LayerId, LineageId, PolicyId, VolumeId};

use crate::state::{
    Applied, ClusterState, Conversion, DroppedLayer, Fault, Kind, Layer, Outcome, Rejection,
    Severity, Volume,
};

impl ClusterState {
    pub(in crate::state) fn convert_volume(&mut self, id: VolumeId, policy: PolicyId) -> Outcome {
        self.check_layers_known()?;
        let (volume, target) = (self.changeable(id)?, self.policy(policy)?);
        let conversion = match volume.conversion {
            Some(Conversion::Draining { .. }) if policy == volume.policy => None,
            Some(Conversion::Draining { policy: wanted }) if policy == wanted => {
                return Ok(Applied::Done);
            }
            _ if policy == volume.policy => return Ok(Applied::Done),
            _ => {
                check_not_converting(volume)?;
                if volume.parent.is_some() || volume.tree.layers.len() > 1 {
                    return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Layered });
                }
                target.check_above(&self.policies[&volume.policy])?;
                Some(Conversion::Draining { policy })
            }
        };
        let volume = self.volume_mut(id);
        // The new epoch invalidates the report of a drain that was cancelled.
        volume.conversion = conversion;
        volume.tree.epoch = volume.tree.epoch.next();
        self.update_job(id);
        Ok(Applied::Done)
    }

    /// Gives a drained volume an empty root under its new policy.
    pub(super) fn switch_policy(&mut self, id: VolumeId, epoch: ChainEpoch) {
        let volume = &self.volumes[&id];
        let is_current = volume.tree.epoch == epoch && self.check_layers_known().is_ok();

        if !is_current {
            return;
        }
        let Some(Conversion::Draining { policy }) = volume.conversion else {
            return;
        };
        if volume.tree.layers.len() > 1 {
            // A cluster recovery has found layers that the state had missed.
            return self.drop_conversion(id);
        }
        let old = Conversion::Copying {
            policy: volume.policy,
            lineage: volume.lineage,
            layer: volume.tree.top,
        };
        self.counters.lineage += 1;
        self.counters.layer += 1;
        let (lineage, root) = (LineageId(self.counters.lineage), LayerId(self.counters.layer));
        let volume = self.volume_mut(id);
        volume.policy = policy;
        volume.lineage = lineage;
        volume.conversion = Some(old);
        let tree = &mut volume.tree;
        tree.layers = vec![Layer { id: root, base: None }];
        tree.top = root;
        tree.epoch = tree.epoch.next();
    }

    /// Frees the old layer once all of its blocks have been copied.
    pub(super) fn finish_conversion(&mut self, id: VolumeId) {
        let volume = &self.volumes[&id];
        if volume.conversion.and_then(Conversion::old_layer).is_some() {
            let message = format!(
                "volume {} has moved to policy {}",
                volume.name, self.policies[&volume.policy].name
            );
            self.push_event(
                Severity::Info,
                "volume_converted",
                message,
                format!("volume {}", id.0),
            );
            self.drop_conversion(id);
        }
    }

    /// Ends a conversion in either phase, and drops the old layer if there is one.
    pub(super) fn drop_conversion(&mut self, id: VolumeId) {
        let Some(conversion) = self.volume_mut(id).conversion.take() else { return };
        if let Conversion::Copying { lineage, .. } = conversion {
            self.losses.forget(lineage);
        }
        let purge = self.disks_of_policy(conversion.policy());
        let volume = self.volume_mut(id);
        if !purge.is_empty()
            && let Some(id) = conversion.old_layer()
        {
            volume.tree.dropped.push(DroppedLayer { id, purge });
        }
        volume.tree.epoch = volume.tree.epoch.next();
    }
}

pub(super) fn check_not_converting(volume: &Volume) -> Result<(), Rejection> {
    match volume.conversion {
        Some(_) => Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Converting }),
        None => Ok(()),
    }
}
