//! Schedules the reads of a scrub. The driver submits them like client reads, which verify
//! checksums, and repairs the corrupt blocks that they find (docs/internals/store.md, "Scrub and
//! repair").
//!
//! A scrub first checks the metadata. It then empties both logs with a fold and a checkpoint, so
//! that corruption in them can do no harm. Finally it reads the data: first the unfolded blocks,
//! because direct writes are in cells before they are in the index, then the index page by page.
//! It fences the store if the free map lacks a cell that an entry references.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use shoal_types::{LayerId, PgId, StoreError, StoreOp, StoreReply};

use crate::index::entry::bits;
use crate::index::{ChunkKey, Key, KeyRange, PageSummary, Pins};
use crate::ondisk::layout::CELL_BYTES;
use crate::store::Store;

/// Maximum number of reads in flight. Each covers at most one chunk.
const READS_MAX: usize = 4;
/// The most reads that a scrub has in flight at full speed.
const FULL_SPEED_READS_MAX: usize = 16;
/// Maximum number of index pages scanned per step. Millions of pages may hold only tombstones.
pub(crate) const PAGES_PER_STEP: u64 = 16;

/// The address of a corrupt block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BadBlock {
    /// The PG that holds the block.
    pub pg: PgId,
    /// The layer that holds the block.
    pub layer: LayerId,
    /// Block number within the volume.
    pub block: u64,
}

/// The progress and findings of a scrub.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubStats {
    /// Blocks in scope when the scrub began.
    pub blocks_total: u64,
    /// Estimated number of blocks that were checked before this scrub was resumed.
    pub blocks_passed: u64,
    /// Blocks that this scrub has read.
    pub blocks_checked: u64,
    /// Corrupt blocks found.
    pub bad_blocks: u64,
    /// Corrupt superblocks, roots, pages and cluster state slots found.
    pub bad_metadata: u64,
}

/// The driver's next action for a scrub.
#[derive(Debug, PartialEq, Eq)]
pub enum ScrubStep {
    /// Call [`Store::check_metadata`].
    CheckMetadata {
        /// The token to pass.
        token: u64,
    },
    /// Submit a read to the store.
    Read {
        /// The token to pass.
        token: u64,
        /// The read.
        op: StoreOp,
    },
    /// Step again after the next completion, or at `until_us`.
    Wait {
        /// The time at which the rate limit allows more work, in the clock of [`Scrub::step`].
        until_us: Option<u64>,
    },
    /// The scrub has finished.
    Done,
}

#[derive(Clone, Copy)]
struct Run {
    pg: PgId,
    layer: LayerId,
    block: u64,
    blocks: u32,
    /// The scrub's cursor before this run was listed.
    from: Key,
}

#[derive(PartialEq, Eq)]
enum Phase {
    Start,
    Metadata,
    Data,
}

/// The state of one scrub of one store.
pub struct Scrub {
    /// The layers to check; `None` checks all of them and the metadata.
    layers: Option<BTreeSet<LayerId>>,
    /// Rate limit in bytes per second; 0 for none.
    rate: u64,
    is_full_speed: bool,
    phase: Phase,
    first_token: u64,
    next_token: u64,
    /// The first key of the index that is not listed yet.
    next: Key,
    /// If only some layers are checked: the tree number of each of their volumes, with the filter
    /// bits of those layers for [`PageSummary`].
    trees: Option<BTreeMap<u32, u64>>,
    pins: Pins,
    listed: bool,
    /// Masks of the dirty blocks that were listed before the index; `None` until that has happened.
    unfolded: Option<BTreeMap<Key, u32>>,
    queue: VecDeque<Run>,
    reads: BTreeMap<u64, Run>,
    next_at_us: u64,
    metadata_before: u64,
    stats: ScrubStats,
}

impl Scrub {
    /// Creates a scrub of `layers`, or of everything including metadata if `None`.
    ///
    /// `rate` is in bytes per second, with 0 for no limit. The caller must not use tokens from
    /// `first_token` on for other ops.
    pub fn new(layers: Option<BTreeSet<LayerId>>, rate: u64, first_token: u64) -> Self {
        Self {
            layers,
            rate,
            is_full_speed: false,
            phase: Phase::Start,
            first_token,
            next_token: first_token,
            next: Key::MIN,
            trees: None,
            pins: Pins::default(),
            listed: false,
            unfolded: None,
            queue: VecDeque::new(),
            reads: BTreeMap::new(),
            next_at_us: 0,
            metadata_before: 0,
            stats: ScrubStats::default(),
        }
    }

    /// Continues from the [`Self::cursor`] of an earlier scrub of the same layers. The metadata
    /// check is skipped.
    pub fn resume(&mut self, (pg, position): (u32, u64)) {
        let chunk = ChunkKey { tree: (position >> 32) as u32, chunk: position as u32, layer: 0 };
        self.next = Key { pg, chunk };
    }

    /// Returns the index position (local PG number, tree and chunk) up to which all reads have completed, for
    /// [`Self::resume`].
    pub fn cursor(&self) -> Option<(u32, u64)> {
        let unread = self.queue.iter().chain(self.reads.values());
        let Key { pg, chunk } = unread.map(|run| run.from).min().unwrap_or(self.next);
        Some((pg, u64::from(chunk.tree) << 32 | u64::from(chunk.chunk))).filter(|at| *at != (0, 0))
    }

    /// Sets whether the scrub ignores its rate limit and keeps more reads in flight.
    pub fn set_full_speed(&mut self, is_full_speed: bool) {
        self.is_full_speed = is_full_speed;
    }

    /// Returns the progress so far.
    pub fn stats(&self) -> ScrubStats {
        self.stats
    }

    /// Returns the next action. Call it again after each completion and when a wait expires.
    /// `now_us` is a monotonic time in microseconds.
    pub fn step(&mut self, now_us: u64, store: &mut Store) -> ScrubStep {
        if self.phase == Phase::Start {
            return self.start(store);
        }
        let reads_max = if self.is_full_speed { FULL_SPEED_READS_MAX } else { READS_MAX };
        if self.phase == Phase::Metadata || self.reads.len() >= reads_max {
            return ScrubStep::Wait { until_us: None };
        }
        if now_us < self.next_at_us {
            return ScrubStep::Wait { until_us: Some(self.next_at_us) };
        }
        self.fill_queue(store);
        if !self.queue.is_empty() {
            return self.read(now_us);
        }
        if !self.pins.is_ready() {
            return ScrubStep::Wait { until_us: None };
        }
        if !self.listed {
            self.pause_for(now_us, PAGES_PER_STEP * CELL_BYTES);
            return ScrubStep::Wait { until_us: Some(self.next_at_us) };
        }
        if self.reads.is_empty() { ScrubStep::Done } else { ScrubStep::Wait { until_us: None } }
    }

    fn fill_queue(&mut self, store: &mut Store) {
        if self.unfolded.is_none() {
            self.list_unfolded(store);
        }
        for _ in 0..PAGES_PER_STEP {
            if self.queue.is_empty() && !self.listed && self.pins.is_ready() {
                self.list_page(store);
            }
        }
    }

    fn pause_for(&mut self, now_us: u64, bytes: u64) {
        let rate = if self.is_full_speed { 0 } else { self.rate };
        let pause_us = (bytes * 1_000_000).checked_div(rate).unwrap_or(0);
        self.next_at_us = self.next_at_us.max(now_us) + pause_us;
    }

    fn start(&mut self, store: &mut Store) -> ScrubStep {
        self.stats.blocks_total = match &self.layers {
            None => store.stats().blocks_logical,
            Some(layers) => layers.iter().map(|layer| store.layer_usage(*layer)).sum(),
        };
        let index = &store.cx.state.index;
        let passed =
            u128::from(self.stats.blocks_total) * u128::from(index.pages_before(self.next));
        self.stats.blocks_passed = (passed / u128::from(index.page_count().max(1))) as u64;
        self.trees = self.layers.as_ref().map(|layers| trees_of(layers, store));
        if self.layers.is_some() || self.next != Key::MIN {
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
        let run = self.queue.pop_front().expect("the queue is not empty");
        self.pause_for(now_us, u64::from(run.blocks) * shoal_types::BLOCK_BYTES as u64);
        let token = self.token();
        self.reads.insert(token, run);
        let Run { pg, layer, block, blocks, .. } = run;
        ScrubStep::Read { token, op: StoreOp::Read { pg, layer, block, blocks } }
    }

    /// Returns whether this scrub issued `token`.
    pub fn owns_token(&self, token: u64) -> bool {
        (self.first_token..self.next_token).contains(&token)
    }

    /// Handles the completion of one of this scrub's tokens. Returns the corrupt block that it
    /// identified, if any.
    pub fn on_done(
        &mut self,
        token: u64,
        result: &Result<StoreReply, StoreError>,
        store: &mut Store,
    ) -> Option<BadBlock> {
        let Some(run) = self.reads.remove(&token) else {
            self.stats.bad_metadata = store.stats().bad_metadata - self.metadata_before;
            store.fold();
            store.checkpoint();
            self.phase = Phase::Data;
            return None;
        };
        let Run { pg, layer, block, blocks, .. } = run;
        let bad = matches!(result, Err(StoreError::BadBlock { .. }));
        if bad && blocks > 1 {
            // Reread the run block by block to find the corrupt ones.
            let singles = (block..block + u64::from(blocks)).rev();
            singles.for_each(|block| self.queue.push_front(Run { block, blocks: 1, ..run }));
            return None;
        }
        self.stats.blocks_checked += u64::from(blocks);
        self.stats.bad_blocks += u64::from(bad);
        bad.then_some(BadBlock { pg, layer, block })
    }

    fn list_unfolded(&mut self, store: &Store) {
        let mut listed = BTreeMap::new();
        for (key, chunk) in store.cx.state.dirty.from(Key::MIN) {
            let Some((pg, layer)) = self.wanted(key, store) else { continue };
            let data = chunk.iter().filter(|(_, block)| block.content.is_data());
            let mask = data.fold(0u32, |mask, (bit, _)| mask | 1 << bit);
            self.queue.extend(runs_of(mask, key, (pg, layer), self.next));
            listed.insert(key, mask);
        }
        self.unfolded = Some(listed);
    }

    /// Queues the runs of the next index page.
    fn list_page(&mut self, store: &mut Store) {
        let Some((keys, layers)) =
            store.cx.state.index.next_range(self.next, |_| self.trees.as_ref())
        else {
            self.listed = true;
            return;
        };
        let is_wanted = |page: &PageSummary| page.may_hold(layers);
        // The store reads the page when it is polled.
        let Some(segment) = store.cx.state.index.next_segment(keys, is_wanted, &mut self.pins)
        else {
            return;
        };
        let from =
            std::mem::replace(&mut self.next, Key { pg: keys.pg, chunk: segment.last }.next());
        let mut is_allocated = true;
        for entry in store.cx.state.index.entries(segment, is_wanted) {
            let entry = entry.encoded();
            let key = Key { pg: keys.pg, chunk: entry.key() };
            let Some((pg, layer)) = self.wanted(key, store) else { continue };
            is_allocated &=
                entry.decode().cells().all(|cell| store.cx.state.space.is_indexed(cell));
            let dirty_mask = self.unfolded.as_ref().and_then(|listed| listed.get(&key));
            let mask = entry.data_mask() & !dirty_mask.copied().unwrap_or(0);
            let Key { pg: space, chunk: ChunkKey { tree, chunk, .. } } = key;
            if !store.cx.state.tables.is_lost(KeyRange::of_chunks(space, tree, chunk, chunk)) {
                self.queue.extend(runs_of(mask, key, (pg, layer), from));
            }
        }
        if !is_allocated {
            // The allocator could give such a cell to another block.
            store.fence();
        }
    }

    /// Returns the PG and layer of a chunk, if both still exist and the layer is in scope.
    fn wanted(&self, key: Key, store: &Store) -> Option<(PgId, LayerId)> {
        let tables = &store.cx.state.tables;
        let pg = tables.live_pg(tables.owner_of(key))?.pg;
        let layer = tables.layer(key.chunk.layer).filter(|layer| !layer.deleted)?.layer;
        let wants = self.layers.as_ref().is_none_or(|layers| layers.contains(&layer));
        wants.then_some((pg, layer))
    }
}

/// Returns the trees of these layers, each with their bits for [`PageSummary`].
fn trees_of(layers: &BTreeSet<LayerId>, store: &Store) -> BTreeMap<u32, u64> {
    let tables = &store.cx.state.tables;
    let mut trees = BTreeMap::new();
    for number in layers.iter().filter_map(|layer| tables.live_layer(*layer)) {
        let row = tables.layer(number).expect("numbered layers have rows");
        *trees.entry(row.tree).or_default() |= PageSummary::layer_bit(number);
    }
    trees
}

/// Groups the blocks in `mask` into runs of consecutive blocks.
fn runs_of(mask: u32, key: Key, (pg, layer): (PgId, LayerId), from: Key) -> Vec<Run> {
    let first = key.first_block();
    let mut runs: Vec<Run> = Vec::new();
    for bit in bits(mask) {
        let block = first + bit as u64;
        match runs.last_mut().filter(|run| run.block + u64::from(run.blocks) == block) {
            Some(run) => run.blocks += 1,
            None => runs.push(Run { pg, layer, block, blocks: 1, from }),
        }
    }
    runs
}
