//! Fills a store with terabytes of zero blocks in a minute, for the benchmark of large disks.
//!
//! It writes only index entries and checksums. The cells must read as zeros already, as the holes of
//! a sparse file do.

use shoal_types::{LayerId, PgEpoch, PgId, Version};

use crate::index::{Encoded, Entry, Place, Stamp};
use crate::space::Stream;
use crate::state::CHUNK;
use crate::store::Store;

impl Store {
    /// Records whole chunks from `block` on as written, with one checksum per block in `crcs`. They
    /// are durable after the next checkpoint that starts.
    ///
    /// # Panics
    /// If the store is not idle, lacks the layer or the PG, or has no run of free cells for a chunk.
    pub fn preload(
        &mut self,
        (pg, layer, block): (PgId, LayerId, u64),
        (version, epoch): (Version, PgEpoch),
        crcs: &[u32],
    ) {
        assert!(self.is_idle() && block.is_multiple_of(CHUNK), "whole chunks, and no job runs");
        self.is_settled = false;
        let state = &mut self.cx.state;
        let at = state.tables.locate(pg, layer, block).expect("the layer and the PG exist");
        let mut bytes = Vec::new();
        let (chunks, _) = crcs.as_chunks::<{ CHUNK as usize }>();
        for (key, crcs) in at.keys(crcs.len() as u64).zip(chunks) {
            let run = state.space.allocate(Stream::Runs, CHUNK).filter(|(_, len)| *len == CHUNK);
            let (first, _) = run.expect("a slot is empty");
            let mut entry = Entry::new(key.chunk);
            entry.base = Stamp { version, epoch };
            for ((place, cell), crc) in entry.places.iter_mut().zip(first..).zip(crcs) {
                *place = Place::Cell(cell);
                state.crcs.set(cell, *crc);
                state.space.set_indexed(cell..cell + 1, true);
            }
            bytes.clear();
            entry.encode(&mut bytes);
            state.index.set(key.pg, Encoded::new(&bytes), bytes.len() as i64);
            *state.layer_blocks.entry(at.layer).or_default() += CHUNK;
        }
    }
}
