//! Adds the layers that the disks report to the trees of the volumes, and removes those that a disk has
//! deleted.

use std::collections::BTreeSet;

use shoal_engine::insync::PgRecord;
use shoal_types::{DiskId, LayerId, VolumeId};

use crate::apply::handlers::RecoveryHandler;
use crate::{Counters, DroppedLayer, Encryption, HeldLayers, ReversalStep, Severity, Volume};

impl RecoveryHandler<'_> {
    /// Applies the report that a disk makes before it first serves in a recovered cluster.
    pub(crate) fn adopt_layers(&mut self, held: &HeldLayers) {
        // A deleted layer is adopted only to be dropped, so that the other disks purge it too.
        let deleted = held.deleted.iter().filter(|(volume, _)| !self.history.has_resumed(*volume));
        for (volume, layer) in held.live.iter().chain(deleted).copied().collect::<Vec<_>>() {
            self.adopt_layer(volume, layer);
        }
        held.deleted.iter().for_each(|&(volume, layer)| self.drop_deleted_layer(volume, layer));
    }

    /// Stops reading the old layer of a conversion from a disk that has purged it. Call it
    /// after the disk's replicas have been compared, unless the inventory is still open.
    pub(crate) fn adopt_conversions(&mut self, disk: DiskId, held: &HeldLayers) {
        for &(id, layer) in &held.deleted {
            let conversion = self.volumes.get(&id).and_then(|volume| volume.conversion);
            let Some(conversion) = conversion.filter(|one| one.old_layer() == Some(layer)) else {
                continue;
            };
            let needs_disk = |record: &PgRecord| {
                record.member(disk).is_some()
                    && (record.is_in_sync(disk) || !record.is_served_by(|_| true))
            };
            let is_needed = self.placement.tables()[&conversion.policy()].records().any(needs_disk);
            if self.history.has_resumed(id) && !is_needed {
                self.placement.require_rebuild(self.journal, conversion.policy(), disk);
            } else {
                self.layer_handler().finish_conversion(id);
                self.layer_handler().update_job(id);
                self.history.record_missed_change(id);
            }
        }
    }

    fn adopt_layer(&mut self, id: VolumeId, layer: LayerId) {
        let is_new = self.history.is_missed(self.journal, layer)
            && !self.history.inventory.adopted.contains(&layer);
        if !is_new || !self.take_from_other_volume(id, layer) {
            return;
        }
        if self
            .volumes
            .with_layers(id)
            .is_ok_and(|volume| volume.stored_layers().all(|known| known != layer))
        {
            self.volumes.volume_mut(id).tree.adopt(layer);
            if Counters::is_rekeyed(layer) {
                self.record_lost_key(id);
            }
            self.history.inventory.adopted.insert(layer);
            self.on_tree_corrected(id);
        }
    }

    /// Makes a volume unreadable, because some of its blocks have a key that this state lacks (rule K8).
    fn record_lost_key(&mut self, id: VolumeId) {
        let volume = self.volumes.volume_mut(id);
        volume.encryption = Encryption::Lost;
        let message = format!(
            "volume {} got a new key after the state that the cluster was recovered from, and cannot be read; recover from a newer state, or restore the volume from a backup",
            volume.name
        );
        self.journal.push_event(
            Severity::Error,
            "volume_key_lost",
            message,
            format!("volume {}", id.0),
        );
    }

    /// Removes the layer from any volume but `id`, and returns `false` if one has to keep it. The
    /// survivor's log may have ended with commands that were never committed, whose IDs the lost
    /// voters assigned again.
    fn take_from_other_volume(&mut self, id: VolumeId, layer: LayerId) -> bool {
        if self.volumes.get(&id).is_some_and(|own| own.tree.stores(layer)) {
            return true;
        }
        let Some(other) = self.volumes.values().find(|volume| volume.tree.stores(layer)) else {
            return true;
        };
        let (base, is_unused) =
            (other.tree.layer(layer).map(|layer| layer.base), !self.history.has_resumed(other.id));
        let (other, has_snapshots) = (other.id, !other.tree.snapshots.is_empty());
        match base {
            None => {
                self.volumes.volume_mut(other).tree.dropped.retain(|dropped| dropped.id != layer)
            }
            Some(Some(base)) if is_unused => {
                self.remove_layer(other, (layer, base), &BTreeSet::new());
            }
            Some(None) if is_unused && !has_snapshots => {
                let spare = self.journal.counters.next_layer();
                self.volumes.volume_mut(other).tree.remove_root(spare);
                self.volumes.keep_top_of_reversal(self.journal, other);
                self.layer_handler().update_job(other);
            }
            Some(_) => return false,
        }
        true
    }

    /// Removes a layer that the lost voters have merged into its base, or discarded in a rollback.
    fn drop_deleted_layer(&mut self, id: VolumeId, layer: LayerId) {
        let base =
            self.volumes.with_layers(id).ok().and_then(|volume| volume.tree.layer(layer)?.base);
        match base {
            Some(_) if self.history.has_resumed(id) => self.report_missed_snapshots(id),
            Some(base) => {
                // The top of a reversal is merged only after the reversal has ended (rule E19).
                if self.volumes[&id].reversal() == Some(ReversalStep::WritingBack) {
                    self.layer_handler().finish_conversion(id);
                }
                self.remove_layer(
                    id,
                    (layer, base),
                    &self.volumes.disks_of_volume(self.placement, id),
                );
            }
            None if self.history.has_resumed(id) => self.drop_unknown_layer(id, layer),
            None => {}
        }
    }

    /// Has all disks purge a missed layer that no volume knows. A later report could otherwise add it
    /// to the tree, and the disk that has deleted it would refuse every merge into it.
    fn drop_unknown_layer(&mut self, id: VolumeId, layer: LayerId) {
        let is_known =
            self.volumes.values().flat_map(Volume::stored_layers).any(|one| one == layer);
        if is_known
            || !self.history.is_missed(self.journal, layer)
            || self.volumes.with_layers(id).is_err()
        {
            return;
        }
        let purge = self.volumes.disks_of_volume(self.placement, id);
        let tree = &mut self.volumes.volume_mut(id).tree;
        tree.dropped.push(DroppedLayer { id: layer, purge });
        tree.epoch = tree.epoch.next();
        self.on_tree_corrected(id);
    }

    fn remove_layer(
        &mut self,
        id: VolumeId,
        (layer, base): (LayerId, LayerId),
        purge: &BTreeSet<DiskId>,
    ) {
        let tree = &mut self.volumes.volume_mut(id).tree;
        tree.merge(layer, base, purge);
        if tree.is_top_shared() {
            let top = tree.top;
            self.volumes.add_top_layer(self.journal, id, top);
        }
        self.volumes.keep_top_of_reversal(self.journal, id);
        self.on_tree_corrected(id);
    }

    fn on_tree_corrected(&mut self, id: VolumeId) {
        self.layer_handler().update_job(id);
        self.report_missed_snapshots(id);
    }

    fn report_missed_snapshots(&mut self, id: VolumeId) {
        self.history.record_missed_change(id);
        let (subject, name) = (format!("volume {}", id.0), &self.volumes[&id].name);
        let code = "snapshots_missed";
        if !self
            .journal
            .events()
            .back()
            .is_some_and(|event| event.code == code && event.subject == subject)
        {
            let message = format!(
                "the snapshots of volume {name} changed after the state that the cluster was recovered from; verify the volume and its snapshots"
            );
            self.journal.push_event(Severity::Error, code, message, subject);
        }
    }
}
