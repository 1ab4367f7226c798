//! A scrub: reads everything that a store holds and has the reads verify it. It decides what is
//! read when; the driver carries its reads to the store like any other, and repairs what it finds.
//!
//! ORDER: metadata; then the logs are emptied by a fold and a checkpoint, so that damage in them does
//! no harm any more (memory has all that they hold); then data: first WHAT NO FOLD HAS BROUGHT INTO THE INDEX YET, for
//! large writes lie in their cells before that; then page of the index by page.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use shoal_types::{LayerId, PgId, StoreError, StoreOp, StoreReply};

use crate::dirty::DirtyKey;
use crate::index::entry::{BLOCKS, bits};
use crate::index::{Entry, Place};
use crate::layout::CELL_BYTES;
use crate::state::CHUNK;
use crate::store::Store;

/// Reads out at once; each of at most a chunk.
const READS_MAX: usize = 4;
/// Pages of the index looked through at once: a large one may hold nothing of the layers for millions.
pub(crate) const PAGES_AT_ONCE: u64 = 16;

/// A block whose stored copy is bad.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BadBlock {
    pub pg: PgId,
    pub layer: LayerId,
    pub block: u64,
}

/// How far a scrub is, and what it found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubFigures {
    /// Stored when it began.
    pub blocks_total: u64,
    /// About so many were checked by the scrub that this one resumes.
    pub blocks_passed: u64,
    pub blocks_checked: u64,
    pub bad_blocks: u64,
    pub bad_metadata: u64,
}

/// What the driver is to do next.
#[derive(Debug, PartialEq, Eq)]
pub enum ScrubStep {
    /// `Store::check_metadata` with this token.
    CheckMetadata {
        token: u64,
    },
    /// Submit this read under this token.
    Read {
        token: u64,
        op: StoreOp,
    },
    /// Nothing before an answer comes, or before this time.
    Wait {
        until_us: Option<u64>,
    },
    Done,
}

#[derive(Clone, Copy)]
struct Run {
    pg: PgId,
    layer: LayerId,
    block: u64,
    blocks: u32,
    /// The cursor before it was listed.
    after: Option<(u32, u64)>,
}

#[derive(PartialEq, Eq)]
enum Phase {
    Start,
    Metadata,
    Data,
}

pub struct Scrub {
    /// Only these; `None`: everything, and metadata too.
    layers: Option<BTreeSet<LayerId>>,
    /// Bytes read per second; 0: as fast as it goes.
    rate: u64,
    phase: Phase,
    first_token: u64,
    next_token: u64,
    /// PG number and last hash of the page of the index that was listed last.
    cursor: Option<(u32, u64)>,
    listed: bool,
    /// Blocks of each chunk that were listed before the index was; `None`: not yet.
    unfolded: Option<BTreeMap<DirtyKey, u32>>,
    queue: VecDeque<Run>,
    reads: BTreeMap<u64, Run>,
    next_at_us: u64,
    metadata_before: u64,
    figures: ScrubFigures,
}

impl Scrub {
    /// Tokens from `first_token` on are the scrub's.
    pub fn new(layers: Option<BTreeSet<LayerId>>, rate: u64, first_token: u64) -> Self {
        Self {
            layers,
            rate,
            phase: Phase::Start,
            first_token,
            next_token: first_token,
            cursor: None,
            listed: false,
            unfolded: None,
            queue: VecDeque::new(),
            reads: BTreeMap::new(),
            next_at_us: 0,
            metadata_before: 0,
            figures: ScrubFigures::default(),
        }
    }

    /// Goes on where an earlier one of the same kind was (see `cursor`): that one was through with metadata.
    pub fn resume(&mut self, cursor: (u32, u64)) {
        self.cursor = Some(cursor);
    }

    /// How far ALL IS READ in the index, for `resume`: what is only listed does not count.
    pub fn cursor(&self) -> Option<(u32, u64)> {
        let unread = self.queue.iter().chain(self.reads.values());
        unread.map(|run| run.after).min().unwrap_or(self.cursor)
    }

    pub fn figures(&self) -> ScrubFigures {
        self.figures
    }

    /// Asked again after each answer, and when the time has come.
    pub fn step(&mut self, now_us: u64, store: &mut Store) -> ScrubStep {
        if self.phase == Phase::Start {
            return self.start(store);
        }
        if self.phase == Phase::Metadata || self.reads.len() >= READS_MAX {
            return ScrubStep::Wait { until_us: None };
        }
        if now_us < self.next_at_us {
            return ScrubStep::Wait { until_us: Some(self.next_at_us) };
        }
        self.list_on(store);
        if !self.queue.is_empty() {
            return self.read(now_us);
        }
        if !self.listed {
            self.pause_for(now_us, PAGES_AT_ONCE * CELL_BYTES);
            return ScrubStep::Wait { until_us: Some(self.next_at_us) };
        }
        if self.reads.is_empty() { ScrubStep::Done } else { ScrubStep::Wait { until_us: None } }
    }

    fn list_on(&mut self, store: &Store) {
        if self.unfolded.is_none() {
            self.list_unfolded(store);
        }
        for _ in 0..PAGES_AT_ONCE {
            if self.queue.is_empty() && !self.listed {
                self.list_page(store);
            }
        }
    }

    fn pause_for(&mut self, now_us: u64, bytes: u64) {
        let pause_us = (bytes * 1_000_000).checked_div(self.rate).unwrap_or(0);
        self.next_at_us = self.next_at_us.max(now_us) + pause_us;
    }

    fn start(&mut self, store: &mut Store) -> ScrubStep {
        self.figures.blocks_total = match &self.layers {
            None => store.stats().blocks_stored,
            Some(layers) => layers.iter().map(|layer| store.layer_usage(*layer)).sum(),
        };
        if let Some(cursor) = self.cursor {
            let index = &store.state.index;
            let (passed, all) = (index.pages_until(cursor), index.page_count().max(1));
            self.figures.blocks_passed = self.figures.blocks_total * passed / all;
        }
        if self.layers.is_some() || self.cursor.is_some() {
            self.phase = Phase::Data;
            return ScrubStep::Wait { until_us: Some(0) };
        }
        self.phase = Phase::Metadata;
        self.metadata_before = store.stats().bad_metadata;
        ScrubStep::CheckMetadata { token: self.token() }
    }

    fn token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token - 1
    }

    fn read(&mut self, now_us: u64) -> ScrubStep {
        let run = self.queue.pop_front().expect("just seen");
        self.pause_for(now_us, u64::from(run.blocks) * shoal_types::BLOCK_BYTES as u64);
        let token = self.token();
        self.reads.insert(token, run);
        let Run { pg, layer, block, blocks, .. } = run;
        ScrubStep::Read { token, op: StoreOp::Read { pg, layer, block, blocks } }
    }

    pub fn is_own(&self, token: u64) -> bool {
        (self.first_token..self.next_token).contains(&token)
    }

    /// The answer to a read or check of this scrub; a bad block, if it found one.
    pub fn on_done(
        &mut self,
        token: u64,
        result: &Result<StoreReply, StoreError>,
        store: &mut Store,
    ) -> Option<BadBlock> {
        let Some(run) = self.reads.remove(&token) else {
            self.figures.bad_metadata = store.stats().bad_metadata - self.metadata_before;
            store.fold();
            store.checkpoint();
            self.phase = Phase::Data;
            return None;
        };
        let Run { pg, layer, block, blocks, .. } = run;
        let bad = matches!(result, Err(StoreError::BadBlock { .. }));
        if bad && blocks > 1 {
            // One of them: find out which.
            let singles = (block..block + u64::from(blocks)).rev();
            singles.for_each(|block| self.queue.push_front(Run { block, blocks: 1, ..run }));
            return None;
        }
        self.figures.blocks_checked += u64::from(blocks);
        self.figures.bad_blocks += u64::from(bad);
        bad.then_some(BadBlock { pg, layer, block })
    }

    fn list_unfolded(&mut self, store: &Store) {
        let mut listed = BTreeMap::new();
        for (key, chunk) in store.state.dirty.chunks() {
            let Some((pg, layer)) = self.wanted(key, store) else { continue };
            let data = chunk.iter().filter(|(_, block)| block.content.is_data());
            let mask = data.fold(0u32, |mask, (bit, _)| mask | 1 << bit);
            self.queue.extend(runs_of(mask, key, (pg, layer), self.cursor));
            listed.insert(key, mask);
        }
        self.unfolded = Some(listed);
    }

    /// Queues the runs of the next page of the index.
    fn list_page(&mut self, store: &Store) {
        let Some(page) = store.state.index.page_behind(self.cursor) else {
            self.listed = true;
            return;
        };
        let after = self.cursor.replace((page.pg(), page.last()));
        for at in 0..page.len() {
            let key = DirtyKey { pg: page.pg(), chunk: page.key_at(at) };
            let Some((pg, layer)) = self.wanted(key, store) else { continue };
            let known = self.unfolded.as_ref().and_then(|listed| listed.get(&key));
            let mask = cells_of(&page.entry_at(at)) & !known.copied().unwrap_or(0);
            self.queue.extend(runs_of(mask, key, (pg, layer), after));
        }
    }

    /// Whose chunk it is, if it is still there and shall be read.
    fn wanted(&self, key: DirtyKey, store: &Store) -> Option<(PgId, LayerId)> {
        let tables = &store.state.tables;
        let pg = tables.live_pg(key.pg)?.pg;
        let layer = tables.layer(key.chunk.layer).filter(|layer| !layer.deleted)?.layer;
        let wants = self.layers.as_ref().is_none_or(|layers| layers.contains(&layer));
        wants.then_some((pg, layer))
    }
}

fn cells_of(entry: &Entry) -> u32 {
    let has_cell = |bit: &usize| matches!(entry.places[*bit], Place::Cell(_));
    (0..BLOCKS).filter(has_cell).fold(0, |mask, bit| mask | 1 << bit)
}

/// Neighbouring blocks in one run.
fn runs_of(
    mask: u32,
    key: DirtyKey,
    (pg, layer): (PgId, LayerId),
    after: Option<(u32, u64)>,
) -> Vec<Run> {
    let first = u64::from(key.chunk.chunk) * CHUNK;
    let mut runs: Vec<Run> = Vec::new();
    for bit in bits(mask) {
        let block = first + bit as u64;
        match runs.last_mut().filter(|run| run.block + u64::from(run.blocks) == block) {
            Some(run) => run.blocks += 1,
            None => runs.push(Run { pg, layer, block, blocks: 1, after }),
        }
    }
    runs
}
