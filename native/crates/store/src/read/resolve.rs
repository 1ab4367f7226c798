//! Answers `StoreOp::Resolve`: finds the highest of several layers that holds each block of a run.
//!
//! The layers of a chunk are adjacent in the dirty map and in the index, so the cost does not depend
//! on the number of layers that lack the chunk. It does not wait for ops in the queue.

use shoal_types::{LayerId, LayerSet, PgId, Presence, StoreError, StoreReply, VolumeId, invariant};

use crate::context::Context;
use crate::index::{FoundEntry, Key, KeyRange, Pins, Place};
use crate::read::{Loading, Lookup, Reader};
use crate::state::dirty::{Content, DirtyBlock, DirtyChunk};
use crate::state::{BlockAt, CHUNK, State};

const ABSENT: (LayerId, Presence) = (LayerId(0), Presence::Absent);

/// A request to find out which layer holds each of some consecutive blocks.
pub(crate) struct Resolve {
    pub token: u64,
    pub volume: VolumeId,
    pub pg: PgId,
    pub layers: LayerSet,
    pub block: u64,
    pub blocks: u64,
}

/// What one layer holds of a chunk.
struct Candidate<'a> {
    layer: LayerId,
    dirty: Option<&'a DirtyChunk>,
    entry: Option<FoundEntry<'a>>,
}

impl Reader {
    /// Finds the layer that holds each requested block and answers the op, or makes it wait for its
    /// index pages. `next_op` is the number of the first op that follows it.
    pub fn resolve(&mut self, resolve: Resolve, next_op: u64, cx: &mut Context) {
        let Resolve { token, volume, pg, block, blocks, .. } = resolve;
        let Some(keys) = cx.state.chain_keys((volume, pg), block, blocks) else {
            return cx.out.done(token, Ok(StoreReply::Resolved(vec![ABSENT; blocks as usize])));
        };
        if cx.state.tables.is_lost(keys) {
            return cx.out.done(token, Err(StoreError::BadBlock { block }));
        }
        if !cx.state.index.is_cached(keys) {
            let mut pins = Pins::default();
            cx.state.index.load(keys, |_| true, &mut pins);
            cx.counters.index_misses += 1;
            return self.loading.push(Loading { pins, next_op, lookup: Lookup::Resolve(resolve) });
        }
        let found = match blocks {
            1 => vec![cx.state.resolve_block(keys, &resolve.layers, block)],
            _ => cx.state.resolve(keys, &resolve.layers, block..block + blocks),
        };
        cx.out.done(token, Ok(StoreReply::Resolved(found)));
    }
}

impl State {
    /// Returns the keys of a run in all layers of a volume, unless the store has none of them.
    fn chain_keys(
        &self,
        (volume, pg): (VolumeId, PgId),
        block: u64,
        blocks: u64,
    ) -> Option<KeyRange> {
        let (pg, tree) = self.tables.pg_number(pg).zip(self.tables.tree_of(volume))?;
        let space = self.tables.space_of(pg);
        Some(BlockAt { pg, space, tree, layer: 0, block }.keys_of_all_layers(blocks))
    }

    /// Returns the layer and the presence that all blocks of a run share. Returns `None` if they differ,
    /// or if an index page is lost or not in memory.
    pub(crate) fn resolve_uniform(
        &self,
        volume_in_pg: (VolumeId, PgId),
        layers: &LayerSet,
        block: u64,
        blocks: u32,
    ) -> Option<(LayerId, Presence)> {
        let Some(keys) = self.chain_keys(volume_in_pg, block, blocks.into()) else {
            return Some(ABSENT);
        };
        if !self.index.is_cached(keys) || self.tables.is_lost(keys) {
            return None;
        }
        if blocks == 1 {
            return Some(self.resolve_block(keys, layers, block));
        }
        let found = self.resolve(keys, layers, block..block + u64::from(blocks));
        found.iter().all(|one| *one == found[0]).then_some(found[0])
    }

    /// Returns the layer and the presence of each block. The layer of an absent block is 0. The pages
    /// of `keys` must be in memory.
    pub(crate) fn resolve(
        &self,
        keys: KeyRange,
        layers: &LayerSet,
        blocks: std::ops::Range<u64>,
    ) -> Vec<(LayerId, Presence)> {
        let first = blocks.start;
        let mut candidates = Vec::new();
        let resolve = |block: u64| {
            if block == first || block.is_multiple_of(CHUNK) {
                let chunk = (block / CHUNK) as u32;
                let keys = KeyRange::of_chunks(keys.pg, keys.first.tree, chunk, chunk);
                self.find_candidates(keys, layers, &mut candidates);
            }
            let bit = (block % CHUNK) as usize;
            let mut found = candidates.iter().rev().map(|one| (one.layer, one.presence(bit)));
            found.find(|(_, presence)| *presence != Presence::Absent).unwrap_or(ABSENT)
        };
        blocks.map(resolve).collect()
    }

    /// Finds the layer that holds one block, which is the common case of [`Self::resolve`]. It
    /// allocates nothing, and looks up only the layers that hold the block. `keys` are those of its
    /// chunk.
    pub(crate) fn resolve_block(
        &self,
        keys: KeyRange,
        layers: &LayerSet,
        block: u64,
    ) -> (LayerId, Presence) {
        let bit = (block % CHUNK) as usize;
        let dirty = self
            .dirty
            .range(keys)
            .filter_map(|(key, chunk)| Some((key.chunk.layer, presence_of_dirty(chunk.get(bit)?))));
        let indexed = self.index.entries(keys, |_| true).filter_map(|entry| {
            let presence = presence_of(entry.encoded().place(bit));
            let is_current =
                || self.dirty.get(Key { pg: keys.pg, chunk: entry.key() }, bit).is_none();
            (presence != Presence::Absent && is_current()).then(|| (entry.key().layer, presence))
        });
        let found =
            dirty.filter(|(_, presence)| *presence != Presence::Absent).chain(indexed).filter_map(
                |(number, presence)| Some((self.selected_layer(number, layers)?, presence)),
            );
        let highest = found.max_by_key(|(layer, _)| *layer).unwrap_or(ABSENT);
        invariant!(
            highest == self.resolve(keys, layers, block..block + 1)[0],
            "a single block resolves as a range does"
        );
        highest
    }

    fn selected_layer(&self, number: u32, layers: &LayerSet) -> Option<LayerId> {
        let row = self.tables.layer(number).filter(|row| !row.deleted)?;
        layers.contains(row.layer).then_some(row.layer)
    }

    /// Lists the selected layers that hold a chunk, lowest first.
    fn find_candidates<'a>(
        &'a self,
        keys: KeyRange,
        layers: &LayerSet,
        found: &mut Vec<Candidate<'a>>,
    ) {
        let selected = |number| self.selected_layer(number, layers);
        found.clear();
        for entry in self.index.entries(keys, |_| true) {
            let layer = selected(entry.key().layer);
            found.extend(layer.map(|layer| Candidate { layer, dirty: None, entry: Some(entry) }));
        }
        for (key, chunk) in self.dirty.range(keys) {
            let Some(layer) = selected(key.chunk.layer) else { continue };
            match found.iter_mut().find(|one| one.layer == layer) {
                Some(one) => one.dirty = Some(chunk),
                None => found.push(Candidate { layer, dirty: Some(chunk), entry: None }),
            }
        }
        found.sort_unstable_by_key(|one| one.layer);
    }
}

impl Candidate<'_> {
    fn presence(&self, bit: usize) -> Presence {
        if let Some(block) = self.dirty.and_then(|chunk| chunk.get(bit)) {
            return presence_of_dirty(block);
        }
        presence_of(self.entry.as_ref().map_or(Place::Absent, |entry| entry.encoded().place(bit)))
    }
}

fn presence_of(place: Place) -> Presence {
    match place {
        Place::Cell(_) | Place::Packed { .. } => Presence::Data,
        Place::Zero => Presence::Zero,
        Place::Pass | Place::Absent => Presence::Absent,
    }
}

fn presence_of_dirty(block: &DirtyBlock) -> Presence {
    match block.content {
        Content::Inline { .. } | Content::Direct { .. } => Presence::Data,
        Content::Zero => Presence::Zero,
        Content::Pass | Content::Absent => Presence::Absent,
    }
}
