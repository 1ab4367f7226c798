//! The life cycle of layers in a member. A layer is the ID under which a volume's blocks are
//! stored.
//!
//! A head opens a layer before its first write. The cluster later deletes it, and forgets it once
//! every member has confirmed the deletion. The state of a volume is dropped with its last layer.

use shoal_types::{HeadEpoch, LayerId, Raise, Refusal, StoreOp, VolumeId, mutant};

use super::job::Job;
use super::{Member, ReplyTo};
use crate::common::FastSet;

impl Member {
    /// Opens `layer` for the volume's head. It refuses if the store is fenced, the head is stale,
    /// or the layer was deleted or belongs to another volume.
    pub(super) fn on_open_layer(
        &mut self,
        to: ReplyTo,
        volume: VolumeId,
        layer: LayerId,
        head_epoch: HeadEpoch,
    ) {
        let taken = self.layers.get(&layer).is_some_and(|owner| *owner != volume);
        let checked = match self.fenced {
            true => Err(Refusal::Fenced),
            false => self.check_head(volume, head_epoch),
        };
        if let Err(refusal) = checked {
            return self.refuse(to, refusal);
        }
        if taken || self.deleted_layers.contains(layer) {
            return self.refuse(to, Refusal::Deleted);
        }
        self.layers.insert(layer, volume);
        self.submit(Job::OpenLayer { to, layer }, StoreOp::OpenLayer { volume, layer });
    }

    /// Records `layer` as deleted, so that it cannot be reopened, and has the store free its
    /// blocks.
    pub(super) fn on_delete_layer(&mut self, volume: VolumeId, layer: LayerId) {
        self.shards.values_mut().for_each(|shards| shards.forget_layer(volume, layer));
        self.keep_volume(volume, layer);
        let is_known = self.layers.remove(&layer).is_some() || self.deleted_layers.contains(layer);
        if !is_known {
            // The deletion arrives only once, so the store must record it even for an unknown
            // layer. Otherwise, after a restart, a resync from a source that still has the layer
            // would recreate it permanently.
            self.submit(Job::Background, StoreOp::OpenLayer { volume, layer });
        }
        self.deleted_layers.delete(volume, layer);
        if !self.has_layer_of(volume) {
            self.refused.retain(|(_, of), _| *of != volume);
        }
        let op = StoreOp::DeleteLayer { layer };
        mutant!(DeletedLayerKept => let op = StoreOp::Raise(Raise::default()));
        self.submit(Job::DeleteLayer { layer }, op);
    }

    /// Opens the root layer of a live volume before another of its layers goes. The volume's head epoch
    /// and watermarks would otherwise go with its last layer on this disk (rule S13).
    fn keep_volume(&mut self, volume: VolumeId, leaving: LayerId) {
        mutant!(RowsGoWithLayer => return);
        let Some(root) = self.chain_epochs.root(volume).filter(|root| *root != leaving) else {
            return;
        };
        if !self.layers.contains_key(&root) && !self.deleted_layers.contains(root) {
            self.layers.insert(root, volume);
            self.submit(Job::Background, StoreOp::OpenLayer { volume, layer: root });
        }
    }

    /// Drops the record of a deleted layer, and the volume's state if this was its last layer.
    pub(super) fn on_forget_layer(&mut self, layer: LayerId) {
        // If the cluster did not wait for this disk, this is its first notice of the deletion.
        if let Some(volume) = self.layers.remove(&layer) {
            self.shards.values_mut().for_each(|shards| shards.forget_layer(volume, layer));
            self.keep_volume(volume, layer);
            self.deleted_layers.delete(volume, layer);
        }
        if let Some(volume) = self.deleted_layers.forget(layer).filter(|v| !self.has_layer_of(*v)) {
            self.forget_volume(volume);
        }
        let op = StoreOp::ForgetLayer { layer };
        mutant!(DeletedLayerKept => let op = StoreOp::Raise(Raise::default()));
        self.submit(Job::Background, op);
    }

    /// Frees the blocks of `layer` and keeps no record of it, so that a head or a resync can open it.
    pub(super) fn on_reset_layer(&mut self, layer: LayerId) {
        self.on_forget_layer(layer);
        self.deleted_layers.remove_forgotten(layer);
    }

    /// Drops what is left of a volume that the cluster has forgotten, which would otherwise stay
    /// and spread to joiners.
    ///
    /// That may be a layer which a late request has reopened, or only a head epoch. A store forgets
    /// a volume with its last layer, so the second case creates a placeholder layer and forgets that.
    pub(super) fn on_forget_volume(&mut self, volume: VolumeId) {
        let mut reopened: Vec<LayerId> =
            self.layers.iter().filter(|(_, of)| **of == volume).map(|(layer, _)| *layer).collect();
        reopened.sort_unstable();
        reopened.into_iter().for_each(|layer| self.on_forget_layer(layer));
        if !self.heads.contains_key(&volume) || self.has_layer_of(volume) {
            return;
        }
        // Real layer IDs count up from 1, so this one is unused.
        let layer = LayerId(u64::MAX - volume.0);
        self.deleted_layers.delete(volume, layer);
        self.submit(Job::Background, StoreOp::OpenLayer { volume, layer });
        self.on_forget_layer(layer);
    }

    pub(super) fn has_layer_of(&self, volume: VolumeId) -> bool {
        self.layers.values().any(|of| *of == volume)
    }

    /// Refuses a volume whose known layers are all deleted, because state that is stored for it
    /// now would never be removed. A head that receives this refusal reopens its layer, and stops
    /// if that was deleted.
    pub(super) fn check_volume(&self, volume: VolumeId) -> Result<(), Refusal> {
        let is_deleted = self.deleted_layers.has_layer_of(volume) && !self.has_layer_of(volume);
        if is_deleted { Err(Refusal::Deleted) } else { Ok(()) }
    }

    /// Returns the test of `check_volume` as a predicate that is efficient for many volumes. The
    /// source of a resync may list volumes that it does not know to be deleted.
    pub(super) fn is_deleted(&self) -> impl Fn(VolumeId) -> bool + '_ {
        let live: FastSet<VolumeId> = self.layers.values().copied().collect();
        move |volume| !live.contains(&volume) && self.deleted_layers.has_layer_of(volume)
    }

    /// Drops the in-memory state of a volume. The store does the same once the layer's blocks are
    /// freed. Otherwise the records of deleted volumes would fill its metadata tables.
    fn forget_volume(&mut self, volume: VolumeId) {
        self.heads.remove(&volume);
        for pg in self.pgs.keys() {
            self.marks.remove(&(*pg, volume));
        }
    }
}
