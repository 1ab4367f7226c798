//! Brings the layer trees up to date with the disks after a cluster recovery (rule S15).
//!
//! The survivor may have missed a snapshot. Every write since then is in a layer that it does not
//! know. A PG accepts no write before one of its replicas has reported, so it is never too late to
//! add the layer.

use std::collections::BTreeSet;

use shoal_types::{DiskId, LayerId, VolumeId, mutant};

use crate::state::{ClusterState, HeldLayers, Rejection, Severity, Volume};

impl ClusterState {
    /// Rejects a change of a tree while disks may still report layers that it lacks.
    pub(super) fn check_layers_known(&self) -> Result<(), Rejection> {
        let inventory = self.inventory();
        match inventory.is_open {
            true => Err(Rejection::InventoryPending { disks: inventory.unreported.len() as u64 }),
            false => Ok(()),
        }
    }

    /// Applies the report that a disk makes before it first serves in a recovered cluster.
    pub(in crate::state::apply) fn adopt_layers(&mut self, held: &HeldLayers) {
        mutant!(RecoveryForgetsLayer => return);
        for &(volume, layer) in held.live.iter().chain(&held.deleted) {
            self.adopt_layer(volume, layer);
        }
        held.deleted.iter().for_each(|&(volume, layer)| self.drop_deleted_layer(volume, layer));
    }

    fn adopt_layer(&mut self, id: VolumeId, layer: LayerId) {
        // A store that is forgetting a volume uses a placeholder ID above all others.
        let is_newer = layer > self.inventory().newest_layer && layer.0 <= self.counters.layer;
        let is_missed = is_newer || self.take_from_other_volume(id, layer);
        let volume = self.writable(id).ok().filter(|_| is_missed);
        if volume.is_some_and(|volume| volume.tree.stored().all(|known| known != layer)) {
            self.volume_mut(id).tree.adopt(layer);
            self.on_tree_corrected(id);
        }
    }

    /// Removes the layer from any volume but `id`, and returns whether one had it. The survivor's log
    /// may have ended with snapshots that were never committed, whose IDs the lost voters assigned again.
    fn take_from_other_volume(&mut self, id: VolumeId, layer: LayerId) -> bool {
        let base_in = |volume: &Volume| Some((volume.id, volume.tree.layer(layer)?.base?));
        let is_known = self.volumes.get(&id).is_none_or(|own| own.tree.layer(layer).is_some());
        let other = if is_known { None } else { self.volumes.values().find_map(base_in) };
        if let Some((other, base)) = other {
            self.remove_layer(other, (layer, base), &BTreeSet::new());
        }
        other.is_some()
    }

    /// Removes a layer that the lost voters have merged into its base, or discarded in a rollback.
    fn drop_deleted_layer(&mut self, id: VolumeId, layer: LayerId) {
        let base = self.writable(id).ok().and_then(|volume| volume.tree.layer(layer)?.base);
        if let Some(base) = base {
            self.remove_layer(id, (layer, base), &self.disks_of_volume(id));
        }
    }

    fn remove_layer(
        &mut self,
        id: VolumeId,
        (layer, base): (LayerId, LayerId),
        purge: &BTreeSet<DiskId>,
    ) {
        let tree = &mut self.volume_mut(id).tree;
        tree.merge(layer, base, purge);
        if tree.is_top_shared() {
            let top = tree.top;
            self.add_top_layer(id, top);
        }
        self.on_tree_corrected(id);
    }

    fn on_tree_corrected(&mut self, id: VolumeId) {
        self.update_job(id);
        let (subject, name) = (format!("volume {}", id.0), &self.volumes[&id].name);
        let code = "snapshots_missed";
        if !self.events.back().is_some_and(|event| event.code == code && event.subject == subject) {
            let message = format!(
                "the snapshots of volume {name} changed after the state that the cluster was recovered from; verify the volume and its snapshots"
            );
            self.push_event(Severity::Error, code, message, subject);
        }
    }
}
