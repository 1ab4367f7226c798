//! Finds the layers that may hold a chunk, so that a read below many snapshots does not look up each
//! of them (docs/internals/snapshots.md, rule S1).
//!
//! The map is derived from the index and the dirty blocks, and exists only in memory. One layer of
//! each volume is left out and always looked up, so a volume without snapshots costs one row.

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::VolumeId;

use crate::state::dirty::DirtyKey;

#[derive(Default)]
pub struct Overlays {
    volumes: BTreeMap<VolumeId, VolumeOverlays>,
}

struct VolumeOverlays {
    /// The number of the layer that is left out: the first one that was opened, usually the root.
    first: u32,
    /// (PG number, chunk, layer number) of each chunk that the other layers hold.
    chunks: BTreeSet<(u32, u32, u32)>,
}

impl Overlays {
    /// Registers a layer. It must be called before the layer gets its first block.
    pub fn add_layer(&mut self, volume: VolumeId, layer: u32) {
        self.volumes
            .entry(volume)
            .or_insert(VolumeOverlays { first: layer, chunks: BTreeSet::new() });
    }

    /// Registers a chunk. Those of pending shards are left out, because no chain is resolved there.
    pub fn insert(&mut self, volume: VolumeId, key: DirtyKey) {
        if u64::from(key.chunk.chunk) * super::CHUNK >= shoal_types::erasure::AREA_BLOCKS {
            return;
        }
        if let Some(of) = self.volumes.get_mut(&volume).filter(|of| of.first != key.chunk.layer) {
            of.chunks.insert((key.pg, key.chunk.chunk, key.chunk.layer));
        }
    }

    pub fn remove(&mut self, volume: VolumeId, key: DirtyKey) {
        if let Some(of) = self.volumes.get_mut(&volume) {
            of.chunks.remove(&(key.pg, key.chunk.chunk, key.chunk.layer));
        }
    }

    pub fn retain_volumes(&mut self, is_kept: impl Fn(VolumeId) -> bool) {
        self.volumes.retain(|volume, _| is_kept(*volume));
    }

    /// Returns the numbers of the layers that may hold the chunk, in no particular order.
    pub fn layers(&self, volume: VolumeId, pg: u32, chunk: u32) -> impl Iterator<Item = u32> + '_ {
        self.volumes.get(&volume).into_iter().flat_map(move |of| {
            let others = of.chunks.range((pg, chunk, 0)..=(pg, chunk, u32::MAX));
            others.map(|(.., layer)| *layer).chain([of.first])
        })
    }

    /// Returns the approximate memory in use, in bytes.
    pub fn bytes(&self) -> u64 {
        self.volumes.values().map(|of| of.chunks.len() as u64 * 20).sum()
    }
}
