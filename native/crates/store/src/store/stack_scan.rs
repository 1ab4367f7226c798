//! Counts the data blocks that stacks of layers would hold if each were merged into one layer. From
//! those counts the control process derives the space of snapshots (docs/internals/snapshots.md,
//! "Space"). The scan reads only the index, in time slices, and the driver may end it at any point.

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::{LayerId, PgId};

use super::Store;
use crate::index::{ChunkKey, Key, KeyRange, PageSummary, Pins};
use crate::state::State;
use crate::state::dirty::Content;

/// The index entries that one time slice examines. A page counts as one more.
const SLICE_ENTRIES: u64 = if cfg!(test) { 50 } else { 4_096 };
/// The most dirty chunks in one segment.
const SEGMENT_DIRTY: usize = 256;

/// The outcome of [`StackScan::step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanStep {
    /// The scan has used up its time slice, and needs further steps.
    More,
    /// An index page is needed. Poll the store, and step again after a disk completion.
    Wait,
    /// The counts are complete.
    Done,
}

/// The blocks of one chunk in one layer.
#[derive(Clone, Copy, Default)]
struct Masks {
    data: u32,
    /// Data and tombstones, which hide the blocks of lower layers.
    opaque: u32,
}

/// A scan of the layers of one volume. Writes that arrive during the scan may or may not count.
pub struct StackScan {
    /// For each local layer number, where the layer occurs in the scanned stacks: the index of each
    /// stack that contains it, and its position from the bottom of that stack.
    positions: BTreeMap<u32, Vec<(usize, usize)>>,
    /// The numbers of the PGs whose blocks count.
    pgs: BTreeSet<u32>,
    /// The keys that are left, by key space. The last range is being scanned.
    left: Vec<KeyRange>,
    pins: Pins,
    /// The chunk that is being collected, whose layers may lie in several pages.
    chunk: u32,
    layers: Vec<(u32, Masks)>,
    entries: u64,
    blocks: u64,
    visible: Vec<u64>,
}

impl StackScan {
    /// Prepares a scan of `pgs`, in that order. Each stack lists layers of the same volume from the
    /// bottom up. Layers and PGs that the store lacks count as empty.
    pub fn new(store: &Store, pgs: &[PgId], stacks: &[Vec<LayerId>]) -> Self {
        let tables = &store.cx.state.tables;
        let mut positions: BTreeMap<u32, Vec<(usize, usize)>> = BTreeMap::new();
        for (stack, layers) in stacks.iter().enumerate() {
            for (height, layer) in layers.iter().enumerate() {
                if let Some(number) = tables.live_layer(*layer) {
                    positions.entry(number).or_default().push((stack, height));
                }
            }
        }
        let tree = positions.keys().find_map(|number| tables.layer(*number)).map(|row| row.tree);
        let numbers: Vec<u32> = pgs.iter().filter_map(|pg| tables.pg_number(*pg)).collect();
        // The halves of a split PG share a key space.
        let mut seen = BTreeSet::new();
        let spaces = numbers.iter().rev().map(|pg| tables.space_of(*pg));
        let left = spaces
            .filter(|space| seen.insert(*space))
            .filter_map(|space| Some(KeyRange::of_chunks(space, tree?, 0, u32::MAX)))
            .collect();
        Self {
            positions,
            pgs: numbers.into_iter().collect(),
            left,
            pins: Pins::default(),
            chunk: 0,
            layers: Vec::new(),
            entries: 0,
            blocks: 0,
            visible: vec![0; stacks.len()],
        }
    }

    /// Returns the number of index entries that have been examined.
    pub fn entries(&self) -> u64 {
        self.entries
    }

    /// Returns the data blocks that were found in all layers of the stacks. Each layer counts once.
    pub fn blocks(&self) -> u64 {
        self.blocks
    }

    /// Returns, for each stack, those of its blocks that no higher layer of the stack hides.
    pub fn visible(&self) -> &[u64] {
        &self.visible
    }

    /// Runs one time slice.
    pub fn step(&mut self, store: &mut Store) -> ScanStep {
        let state = &mut store.cx.state;
        let slice_end = self.entries + SLICE_ENTRIES;
        while let Some(keys) = self.left.last().copied() {
            if self.entries >= slice_end {
                return ScanStep::More;
            }
            if !self.pins.is_ready() {
                return ScanStep::Wait;
            }
            let Some(segment) = state.index.next_segment(keys, every_page, &mut self.pins) else {
                return ScanStep::Wait;
            };
            let last = self.scan_segment(segment, state);
            self.left.pop();
            match keys.after(last) {
                Some(rest) => self.left.push(rest),
                None => self.count_chunk(),
            }
        }
        ScanStep::Done
    }

    /// Collects the entries at the start of a segment that is in memory. Returns the last key covered.
    fn scan_segment(&mut self, mut segment: KeyRange, state: &State) -> ChunkKey {
        if let Some((key, _)) = state.dirty.range(segment).nth(SEGMENT_DIRTY) {
            segment = segment.until(key.chunk);
        }
        let mut found: BTreeMap<ChunkKey, Masks> = BTreeMap::new();
        for entry in state.index.entries(segment, every_page) {
            let entry = entry.encoded();
            found.insert(
                entry.key(),
                Masks { data: entry.data_mask(), opaque: entry.opaque_mask() },
            );
        }
        for (key, dirty) in state.dirty.range(segment) {
            let masks = found.entry(key.chunk).or_default();
            for (bit, block) in dirty.iter() {
                let is_data = block.content.is_data();
                let is_opaque = is_data || block.content == Content::Zero;
                masks.data = masks.data & !(1 << bit) | u32::from(is_data) << bit;
                masks.opaque = masks.opaque & !(1 << bit) | u32::from(is_opaque) << bit;
            }
        }
        self.entries += 1 + found.len() as u64;
        for (key, masks) in found {
            if key.chunk != self.chunk {
                self.count_chunk();
                self.chunk = key.chunk;
            }
            if self.positions.contains_key(&key.layer)
                && self.pgs.contains(&state.tables.owner_of(Key { pg: segment.pg, chunk: key }))
            {
                self.layers.push((key.layer, masks));
            }
        }
        segment.last
    }

    /// Adds the collected layers of one chunk to the counts.
    fn count_chunk(&mut self) {
        let mut stacked = Vec::new();
        for (layer, masks) in self.layers.drain(..) {
            self.blocks += u64::from(masks.data.count_ones());
            stacked.extend(self.positions[&layer].iter().map(|position| (*position, masks)));
        }
        stacked.sort_unstable_by_key(|(position, _)| *position);
        for stack in stacked.chunk_by(|((one, _), _), ((next, _), _)| one == next) {
            let shown =
                stack.iter().fold(0, |below, (_, masks)| below & !masks.opaque | masks.data);
            let ((index, _), _) = stack[0];
            self.visible[index] += u64::from(u32::count_ones(shown));
        }
    }
}

fn every_page(_: &PageSummary) -> bool {
    true
}
