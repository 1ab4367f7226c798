//! Answers `StoreOp::Resolve`: finds the highest of several layers that holds each block of a run.
//!
//! It uses only the dirty map and the index, and does not wait for ops in the queue.

use shoal_types::{LayerId, LayerSet, PgId, Presence, VolumeId};

use crate::index::Place;
use crate::state::dirty::Content;
use crate::state::{BlockAt, CHUNK, Newest, State};

impl State {
    /// Returns the layer and the presence of each block. The layer of an absent block is 0.
    pub(crate) fn resolve(
        &self,
        (volume, pg): (VolumeId, PgId),
        layers: &LayerSet,
        blocks: std::ops::Range<u64>,
    ) -> Vec<(LayerId, Presence)> {
        let absent = (LayerId::default(), Presence::Absent);
        let Some(pg) = self.tables.pg_number(pg) else { return blocks.map(|_| absent).collect() };
        let first = blocks.start;
        let mut candidates = Vec::new();
        let resolve = |block: u64| {
            if block == first || block.is_multiple_of(CHUNK) {
                let numbers = self.overlays.layers(volume, pg, (block / CHUNK) as u32);
                let rows = numbers.filter_map(|number| Some((self.tables.layer(number)?, number)));
                let selected = rows.filter(|(row, _)| !row.deleted && layers.contains(row.layer));
                candidates.clear();
                candidates.extend(selected.map(|(row, number)| (row.layer, number)));
                candidates.sort_unstable();
            }
            let mut found = candidates
                .iter()
                .rev()
                .map(|&(id, layer)| (id, self.presence(BlockAt { pg, layer, block })));
            found.find(|(_, presence)| *presence != Presence::Absent).unwrap_or(absent)
        };
        blocks.map(resolve).collect()
    }

    fn presence(&self, at: BlockAt) -> Presence {
        match self.newest(at) {
            Newest::Dirty(block) => match block.content {
                Content::Inline { .. } | Content::Direct { .. } => Presence::Data,
                Content::Zero => Presence::Zero,
                Content::Pass | Content::Absent => Presence::Absent,
            },
            Newest::Indexed(found) => match found.place {
                Place::Cell(_) => Presence::Data,
                Place::Zero => Presence::Zero,
                Place::Pass | Place::Absent => Presence::Absent,
            },
            Newest::Nothing => Presence::Absent,
        }
    }

    /// Builds the map of overlays, once recovery has restored the index and the dirty blocks.
    pub(crate) fn rebuild_overlays(&mut self) {
        let Self { tables, index, dirty, overlays, .. } = self;
        let mut volumes = std::collections::BTreeSet::new();
        let mut is_layered = false;
        for (number, row) in tables.layers().filter(|(_, row)| !row.deleted) {
            overlays.add_layer(row.volume, number);
            is_layered |= !volumes.insert(row.volume);
        }
        if !is_layered {
            return;
        }
        let pages = index.all().map(|(_, stored)| &stored.page);
        let indexed = pages.flat_map(|page| {
            page.keys().map(|chunk| crate::state::dirty::DirtyKey { pg: page.pg(), chunk })
        });
        for key in indexed.chain(dirty.chunks().map(|(key, _)| key)) {
            if let Some(row) = tables.layer(key.chunk.layer).filter(|row| !row.deleted) {
                overlays.insert(row.volume, key);
            }
        }
    }
}
