//! The recovery of cluster level 1, which inferred from the disks what its survivor had missed.
//!
//! This version starts no such recovery, and does not run while one is unfinished. But a log may still
//! contain one, and must apply to the same bytes as under release 1.0. Nothing here may change, and all
//! of it goes with level 1 (decision 0083). The rule numbers in this folder are those of that release.

mod adopt;
mod restore;
mod review;

use shoal_types::DiskId;

use super::EPOCH_JUMP;
use crate::apply::handlers::RecoveryHandler;
use crate::{ClusterState, HeldLayers, RecoveryInventory, Volume, level};

impl ClusterState {
    /// Returns whether release 1.0 has recovered the cluster, and has yet to finish that recovery or to
    /// receive the report of a disk.
    pub fn has_unfinished_recovery(&self) -> bool {
        let inventory = &self.history.inventory;
        let awaits_disks = inventory.is_open
            || !inventory.unreported.is_empty()
            || !self.restored.missing.is_empty();
        self.history.review.is_some() || (self.level() == level::FIRST && awaits_disks)
    }
}

impl RecoveryHandler<'_> {
    pub(super) fn begin_first_level_inventory(&mut self, skipped: u32) {
        let (old, newest_layer) =
            (&self.history.inventory, self.history.newest_known_layer(self.journal));
        // The diverged replicas of an inventory that never closed are still there.
        let unresolved = if old.is_open && old.abandoned > 0 { old.abandoned + 1 } else { 0 };
        // A restore from disks needs no inventory, because each disk reports its epochs when it
        // returns.
        let inventory = if self.restored.missing.is_empty() {
            RecoveryInventory {
                newest_layer,
                ..RecoveryInventory::begin(self.disks.keys().copied())
            }
        } else {
            RecoveryInventory { newest_layer, ..Default::default() }
        };
        let was_served = |v: &&Volume| {
            v.reader.is_none() && !v.is_tombstone() && !v.head.epoch.0.is_multiple_of(EPOCH_JUMP)
        };
        let unseen = self.volumes.values().filter(was_served).map(|volume| volume.id).collect();
        self.history.inventory =
            RecoveryInventory { unseen, abandoned: unresolved + skipped, ..inventory };
    }

    /// Applies the layers in the report of a disk, after its replicas have been compared.
    pub(super) fn infer_from_layers(&mut self, id: DiskId, layers: &HeldLayers) {
        self.record_held_volumes(id, layers);
        self.adopt_layers(layers);
        if !self.history.inventory.is_open {
            self.mark_vanished_volumes();
        }
        self.adopt_conversions(id, layers);
        self.history.inventory.end_adoption();
    }
}
