//! The set of deleted layers, which the member uses to reject late requests.
//!
//! A request can name a deleted layer after an arbitrary delay. For example, a head may finish its
//! writes after it has lost its volume, or a source may have listed the layer to a joiner before
//! deleting it.

use std::collections::BTreeMap;

use shoal_types::{LayerId, VolumeId};

use crate::common::FastMap;

/// The maximum number of layers to remember after the store has forgotten them. Layer IDs are never
/// reused, so the lowest are the oldest.
const FORGOTTEN_MAX: usize = 65_536;

#[derive(Clone, Debug, Default)]
pub struct DeletedLayers {
    /// The deleted layers that the store also records. They survive a restart.
    deleted: FastMap<LayerId, VolumeId>,
    /// The layers that the store has forgotten, each with its volume if that was known.
    forgotten: BTreeMap<LayerId, Option<VolumeId>>,
    /// For each volume, the number of its layers in the two maps.
    volumes: FastMap<VolumeId, u32>,
}

impl DeletedLayers {
    pub fn new(deleted: Vec<(VolumeId, LayerId)>) -> Self {
        let mut set = Self::default();
        deleted.into_iter().for_each(|(volume, layer)| set.delete(volume, layer));
        set
    }

    pub fn contains(&self, layer: LayerId) -> bool {
        self.deleted.contains_key(&layer) || self.forgotten.contains_key(&layer)
    }

    pub fn has_layer_of(&self, volume: VolumeId) -> bool {
        self.volumes.contains_key(&volume)
    }

    pub fn delete(&mut self, volume: VolumeId, layer: LayerId) {
        if !self.contains(layer) {
            self.deleted.insert(layer, volume);
            *self.volumes.entry(volume).or_default() += 1;
        }
    }

    /// Marks a layer as forgotten, because the cluster no longer waits for its deletion. Returns
    /// its volume if that has no other deleted layer left to forget.
    pub fn forget(&mut self, layer: LayerId) -> Option<VolumeId> {
        let volume = self.deleted.remove(&layer);
        self.forgotten.entry(layer).or_insert(volume);
        if self.forgotten.len() > FORGOTTEN_MAX
            && let Some(&oldest) = self.forgotten.keys().next()
        {
            self.remove_forgotten(oldest);
        }
        volume.filter(|volume| !self.deleted.values().any(|other| other == volume))
    }

    /// Stops rejecting a layer that is forgotten.
    fn remove_forgotten(&mut self, layer: LayerId) {
        // A layer that this store never had is forgotten without a volume.
        let Some(Some(volume)) = self.forgotten.remove(&layer) else { return };
        let layers = self.volumes.get_mut(&volume).expect("counted with its layers");
        *layers -= 1;
        if *layers == 0 {
            self.volumes.remove(&volume);
        }
    }
}
