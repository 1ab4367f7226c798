//! Finds the pending shards of an erasure-coded PG after a start (rule E3). The member serves nothing
//! in the PG until it has them all in memory.

use std::collections::hash_map::Entry;

use shoal_types::erasure::{Area, row_at};
use shoal_types::message::Encoding;
use shoal_types::{
    BlockState, Body, LayerId, PgId, StoreError, StoreOp, StoreReply, Version, VolumeId, mutant,
};

use super::ShardJob;
use super::pending::{Pending, Rows, Stage};
use crate::cover::cover;
use crate::member::Member;
use crate::member::job::Job;

/// The number of chunks in one page of the list.
const PAGE_CHUNKS: u32 = 4096;

impl Member {
    /// Starts loading a PG's pending shards, unless an earlier view has.
    pub(in crate::member) fn load_shards(&mut self, pg: PgId) {
        if let Entry::Vacant(entry) = self.shards.entry(pg) {
            entry.insert(Default::default());
            self.submit_load(
                pg,
                ShardJob::List,
                StoreOp::ListAreas { pg, after: None, limit: PAGE_CHUNKS },
            );
        }
    }

    fn submit_load(&mut self, pg: PgId, job: ShardJob, op: StoreOp) {
        self.pg_shards(pg).open_loads += 1;
        self.submit(Job::Shards { pg, job }, op);
    }

    pub(super) fn on_areas_listed(&mut self, pg: PgId, result: Result<StoreReply, StoreError>) {
        // Only a store that is fenced fails, and the member then refuses everything anyway.
        let Ok(StoreReply::Changed { entries, more }) = result else { return };
        for chunk in &entries {
            let (volume, layer) = (chunk.volume, chunk.layer);
            for bit in (0..u64::from(u32::BITS)).filter(|bit| chunk.mask >> bit & 1 == 1) {
                let address = chunk.block + bit;
                let op = StoreOp::Describe { pg, layer, block: address };
                self.submit_load(pg, ShardJob::Load { volume, layer, address }, op);
            }
        }
        if let Some(last) = entries.last().filter(|_| more) {
            let after = Some((last.layer, last.block));
            self.submit_load(
                pg,
                ShardJob::List,
                StoreOp::ListAreas { pg, after, limit: PAGE_CHUNKS },
            );
        }
        self.finish_load(pg);
    }

    /// Adds one row. The version of a write below the watermark may be inexact, but is below it too.
    pub(super) fn on_entry_loaded(
        &mut self,
        pg: PgId,
        (volume, layer, address): (VolumeId, LayerId, u64),
        result: Result<StoreReply, StoreError>,
    ) {
        let found = match result {
            Ok(StoreReply::Versioned(mut found)) => {
                found.pop().filter(|(.., state)| *state != BlockState::Absent)
            }
            _ => None,
        };
        mutant!(PendingForgotten => let found = None);
        if let Some((version, stamp, state)) = found.filter(|_| self.layers.contains_key(&layer)) {
            cover!("shards: pending shard loaded");
            let rows = Rows::new(layer, row_at(address), 1);
            let body = match Area::of(address) {
                Some(Area::PendingPass) => Some(Body::Pass { blocks: 1 }),
                _ => Some(state).filter(|state| *state != BlockState::Pass).map(body_of),
            };
            let shards = self.pg_shards(pg);
            match Area::of(address) {
                Some(Area::Suspect) => shards.suspects.push((volume, rows)),
                _ => drop(shards.add(
                    volume,
                    Pending { id: 0, stage: Stage::Staged, rows, version, stamp, body },
                )),
            }
        }
        self.finish_load(pg);
    }

    fn finish_load(&mut self, pg: PgId) {
        let shards = self.pg_shards(pg);
        shards.open_loads -= 1;
        if !shards.is_loaded() {
            return;
        }
        // The watermark may have become durable without the commits that preceded it.
        shards
            .volumes()
            .into_iter()
            .for_each(|volume| self.advance_watermark(pg, volume, Version::ZERO));
        if self.resyncs.get(&pg).is_some_and(|resync| !resync.failed) {
            self.open_resync(pg);
        }
        self.clear_suspects(pg);
    }
}

/// Converts the content of one row to the body of a write.
pub(super) fn body_of(state: BlockState) -> Body {
    match state {
        BlockState::Data { data, crc } => {
            Body::Data { data, crcs: vec![crc], encoding: Encoding::PLAIN }
        }
        BlockState::Zero | BlockState::Absent => Body::Zero { blocks: 1 },
        BlockState::Pass => Body::Pass { blocks: 1 },
        BlockState::Lost { crc } => Body::Lost { crc },
    }
}
