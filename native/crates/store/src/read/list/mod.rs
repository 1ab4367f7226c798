//! Answers the listing ops of takeovers and resyncs (`Unsettled`, `Changed`, `Recent` and
//! `ListAreas`).
//!
//! A list goes through the layers in ID order, and scans each one's volume in the PG. The summaries
//! in the directory spare it most pages. It runs in time slices, so ops that follow it may show in
//! it; its reply then waits until they are durable.

mod selection;

use std::collections::{BTreeMap, VecDeque};

use shoal_types::erasure::AREA_BLOCKS;
use shoal_types::{LayerId, PgId, StoreError, StoreOp, StoreReply};

use crate::index::{ChunkKey, FoundEntry, Key, KeyRange, PageSummary, Pins};
use crate::records::rows::LayerRow;
use crate::state::dirty::DirtyChunk;
use crate::state::tables::Tables;
use crate::state::{CHUNK, State};

use selection::{Found, Selection};

/// The work of one time slice, which takes about 0.5 ms. An entry that is examined counts 1.
const SLICE_WORK: usize = if cfg!(test) { 100 } else { 16_384 };
/// The work, in the units of `SLICE_WORK`, that a list counts for visiting a layer or a page, and
/// for listing a chunk.
const STEP_WORK: usize = 16;
/// The most dirty chunks in one step.
const STEP_DIRTY: usize = 256;

/// One page of a list that is being collected.
pub(crate) struct List {
    pub token: u64,
    pub pg: PgId,
    /// The number of the first op that follows the list.
    pub next_op: u64,
    selection: Selection,
    after: Option<(LayerId, u64)>,
    /// If the list is of one volume: its layers that are left, in ID order.
    layers: Option<VecDeque<u32>>,
    /// If the list is of all volumes: the lowest layer ID that is left.
    next_layer: Option<LayerId>,
    scan: Option<Scan>,
    pins: Pins,
    found: Found,
}

/// The part of one layer that is left to scan.
#[derive(Clone, Copy)]
struct Scan {
    /// The number of the PG, which may own only a part of `keys`.
    pg: u32,
    number: u32,
    row: LayerRow,
    keys: KeyRange,
}

impl List {
    pub fn new(token: u64, op: StoreOp, next_op: u64) -> Self {
        let (pg, selection, after, limit) = match op {
            StoreOp::Unsettled { volume, pg, after, limit } => {
                (pg, Selection::Unsettled(volume), after, limit)
            }
            StoreOp::Changed { pg, since, after, limit } => {
                (pg, Selection::Since(since), after, limit)
            }
            StoreOp::Recent { pg, until, above, after, limit } => {
                (pg, Selection::Recent { until, above: above.into_iter().collect() }, after, limit)
            }
            StoreOp::ListAreas { pg, after, limit } => (pg, Selection::Areas, after, limit),
            _ => unreachable!("not a listing op"),
        };
        let found = Found::new(limit.max(1) as usize);
        let next_layer = Some(after.map_or(LayerId(0), |(layer, _)| layer));
        let layers = None;
        let scan = None;
        let pins = Pins::default();
        Self { token, pg, next_op, selection, after, layers, next_layer, scan, pins, found }
    }

    /// Returns whether the pages for the next time slice are in memory.
    pub fn is_ready(&self) -> bool {
        self.pins.is_ready()
    }

    /// Runs one time slice. Returns the reply once the list is complete.
    pub fn step(&mut self, state: &mut State) -> Option<Result<StoreReply, StoreError>> {
        let mut work = 0;
        let pg = state.tables.pg_number(self.pg);
        while let Some(pg) = pg
            && !self.found.is_full()
        {
            if work >= SLICE_WORK {
                return None;
            }
            work += STEP_WORK;
            if let Some(scan) = self.scan {
                work += self.scan_segment(scan, state)?;
                // A page that the scan itself found to be lost has read as empty.
                if self.selection.needs_every_entry() && state.tables.is_lost(scan.keys) {
                    return Some(Err(StoreError::BadBlock { block: 0 }));
                }
            } else if let Some(number) = self.take_layer(&state.tables) {
                self.scan = self.begin_layer(pg, number, &state.tables);
            } else {
                break;
            }
        }
        Some(Ok(self.found.take_reply(&self.selection)))
    }

    /// Advances to the next layer that the listing covers, and returns its number in this store.
    fn take_layer(&mut self, tables: &Tables) -> Option<u32> {
        let first = self.next_layer?;
        let Some(volume) = self.selection.only_volume() else {
            let (number, row) = tables.layer_from(first)?;
            self.next_layer = row.layer.0.checked_add(1).map(LayerId);
            return Some(number);
        };
        let of_volume = || {
            let left =
                tables.layers_of(volume).filter(|(_, row)| !row.deleted && row.layer >= first);
            let by_id: BTreeMap<_, _> = left.map(|(number, row)| (row.layer, number)).collect();
            by_id.into_values().collect()
        };
        self.layers.get_or_insert_with(of_volume).pop_front()
    }

    /// Returns the keys to scan for a layer, or `None` if it is not listed.
    fn begin_layer(&self, pg: u32, number: u32, tables: &Tables) -> Option<Scan> {
        let row = *tables
            .layer(number)
            .filter(|row| !row.deleted && self.selection.includes(row.volume))?;
        let resumed =
            self.after.filter(|(layer, _)| *layer == row.layer).map_or(0, |(_, block)| block);
        let lowest = if matches!(self.selection, Selection::Areas) { AREA_BLOCKS } else { 0 };
        let chunk = u32::try_from(resumed.max(lowest) / CHUNK).ok()?;
        let keys = KeyRange::of_chunks(tables.space_of(pg), row.tree, chunk, u32::MAX);
        Some(Scan { pg, number, row, keys })
    }

    /// Lists the next chunks of a layer. Returns the work done, or `None` if a page has to be read.
    fn scan_segment(&mut self, scan: Scan, state: &mut State) -> Option<usize> {
        let Scan { pg, number, row, keys } = scan;
        let watermark = state.tables.watermark_row(row.volume, pg).watermark;
        let filter = self.selection.filter(row.volume, watermark);
        let is_wanted = |page: &PageSummary| {
            page.may_hold(PageSummary::layer_bit(number)) && filter.may_accept(page)
        };
        let mut segment = state.index.next_segment(keys, is_wanted, &mut self.pins)?;
        if let Some((key, _)) = state.dirty.range(segment).nth(STEP_DIRTY) {
            segment = segment.until(key.chunk);
        }
        let mut work = 0;
        let mut chunks: BTreeMap<u32, (Option<FoundEntry<'_>>, Option<&DirtyChunk>)> =
            BTreeMap::new();
        for entry in state.index.entries(segment, is_wanted) {
            work += 1;
            if entry.key().layer == number
                && entry.encoded().stamps().any(|stamp| filter.accepts(stamp))
            {
                let chunk = entry.key().chunk;
                chunks.entry(chunk).or_default().0 = Some(entry);
            }
        }
        for (key, dirty) in state.dirty.range(segment) {
            work += 1;
            if key.chunk.layer == number {
                chunks.entry(key.chunk.chunk).or_default().1 = Some(dirty);
            }
        }
        work += chunks.len() * STEP_WORK;
        for (chunk, (entry, dirty)) in chunks {
            let key = Key { pg: keys.pg, chunk: ChunkKey { tree: row.tree, chunk, layer: number } };
            if !self.found.is_full() && state.tables.owner_of(key) == pg {
                let held = (entry.map(|entry| entry.encoded().decode()), dirty);
                self.found.add(filter, &row, u64::from(chunk) * CHUNK, held, self.after);
            }
        }
        self.scan = keys.after(segment.last).map(|keys| Scan { keys, ..scan });
        Some(work)
    }
}
