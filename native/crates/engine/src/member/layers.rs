//! Layers: known before their first write, gone by name.

use shoal_types::{HeadEpoch, LayerId, Raise, Refusal, StoreOp, VolumeId};

use super::job::Job;
use super::{Member, ReplyTo};
use crate::common::FastSet;
use crate::mutants::{Mutant, is_enabled};

impl Member {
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
        if taken || self.gone.has(layer) {
            return self.refuse(to, Refusal::Deleted);
        }
        self.layers.insert(layer, volume);
        self.submit(Job::OpenLayer { to, layer }, StoreOp::OpenLayer { volume, layer });
    }

    pub(super) fn on_delete_layer(&mut self, volume: VolumeId, layer: LayerId) {
        let is_known = self.layers.remove(&layer).is_some() || self.gone.has(layer);
        if !is_known {
            // THE STORE REMEMBERS what it dropped, for this is said once: after a restart a source that has not
            // dropped it yet would bring it here, for good.
            self.submit(Job::Silent, StoreOp::OpenLayer { volume, layer });
        }
        self.gone.delete(volume, layer);
        if !self.has_layer_of(volume) {
            self.refused.retain(|(_, of), _| *of != volume);
        }
        self.submit(Job::DeleteLayer { layer }, unless_kept(StoreOp::DeleteLayer { layer }));
    }

    pub(super) fn on_forget_layer(&mut self, layer: LayerId) {
        // Where nobody waited for this disk it hears of the deletion only now.
        if let Some(volume) = self.layers.remove(&layer) {
            self.gone.delete(volume, layer);
        }
        if let Some(volume) = self.gone.forget(layer).filter(|v| !self.has_layer_of(*v)) {
            self.forget_volume(volume);
        }
        self.submit(Job::Silent, unless_kept(StoreOp::ForgetLayer { layer }));
    }

    /// A head was heard of, and its layer was not before the store ended: nobody would ever drop that epoch, and
    /// joiners would be told of it. A store forgets a volume with its last layer; SO IT IS GIVEN ONE.
    pub(super) fn on_forget_volume(&mut self, volume: VolumeId) {
        if !self.heads.contains_key(&volume) || self.has_layer_of(volume) {
            return;
        }
        // Layers are numbered from 1.
        let layer = LayerId(u64::MAX - volume.0);
        self.gone.delete(volume, layer);
        self.submit(Job::Silent, StoreOp::OpenLayer { volume, layer });
        self.on_forget_layer(layer);
    }

    fn has_layer_of(&self, volume: VolumeId) -> bool {
        self.layers.values().any(|of| *of == volume)
    }

    /// NOTHING IS KEPT of a volume of which only deleted layers are known: nobody would drop it again. A head
    /// that hears this asks for its layer, and ends if that is gone.
    pub(super) fn check_volume(&self, volume: VolumeId) -> Result<(), Refusal> {
        let is_gone = self.gone.has_layer_of(volume) && !self.has_layer_of(volume);
        if is_gone { Err(Refusal::Deleted) } else { Ok(()) }
    }

    /// The same for many, which the source of a joiner may not know to be deleted.
    pub(super) fn is_deleted(&self) -> impl Fn(VolumeId) -> bool + '_ {
        let living: FastSet<VolumeId> = self.layers.values().copied().collect();
        move |volume| !living.contains(&volume) && self.gone.has_layer_of(volume)
    }

    /// As the store does once the layer's blocks are gone: rows of volumes that were would fill it.
    fn forget_volume(&mut self, volume: VolumeId) {
        self.heads.remove(&volume);
        for pg in self.pgs.keys() {
            self.marks.remove(&(*pg, volume));
        }
    }
}

fn unless_kept(op: StoreOp) -> StoreOp {
    if is_enabled(Mutant::DeletedLayerKept) { StoreOp::Raise(Raise::default()) } else { op }
}
