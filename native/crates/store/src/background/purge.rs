//! The purge job: frees the cells and index entries of deleted layers and dropped PGs.
//!
//! A layer may fill the disk, so the purge works in steps. Each step scans a few index pages of the
//! affected volume or PG, logs the removal of their dead entries, and applies it to memory once it
//! is durable. A fold never runs during a step, and dead dirty blocks are dropped first, so no fold
//! can restore an entry. After a crash the purge restarts from the beginning.

use std::collections::{BTreeMap, BTreeSet};

use crate::background::{Conditions, Step};
use crate::context::Context;
use crate::index::{Encoded, Entry, Key, PageSummary, Pins, Usage};
use crate::log::Logs;
use crate::records::meta_record::{CellChanges, EntryChange};
use crate::state::State;
use crate::state::tables::Tables;

/// A step stops scanning once it has found this many dead entries, about 1 ms of work. Tests use
/// smaller steps, so that ops and folds interleave more often.
pub(crate) const STEP_ENTRIES: usize = if cfg!(test) { 2 } else { 256 };
/// Maximum number of index pages scanned per step.
const STEP_PAGES: usize = if cfg!(test) { 2 } else { 64 };
/// Maximum number of dirty chunks scanned per step.
const STEP_DIRTY: usize = if cfg!(test) { 2 } else { 256 };
/// Number of steps after which the purge yields to a due fold, so that the log does not fill up.
const STEPS_BEFORE_FOLD: u32 = if cfg!(test) { 3 } else { 128 };
/// Upper bound of the size of the record that removes an entry, in bytes.
const REMOVAL_BYTES_MAX: usize = 256;

pub(super) struct Purge {
    /// The PGs and layers that were durably deleted when the purge began. Later deletions are left
    /// to the next purge.
    pgs: BTreeSet<u32>,
    layers: BTreeSet<u32>,
    /// The key spaces of the PGs that are being purged. Live PGs may share them.
    spaces: BTreeSet<u32>,
    forgotten: BTreeSet<u32>,
    /// The volumes (by tree number) that have index entries to purge, each with the filter bits of
    /// its deleted layers for [`PageSummary`].
    trees: BTreeMap<u32, u64>,
    /// The next key of the dirty map, which is purged first so that no fold moves dead blocks to the
    /// index; `None` once it has been scanned.
    dirty_cursor: Option<Key>,
    /// The next key of the index; `None` once it has been scanned.
    cursor: Option<Key>,
    pins: Pins,
    /// The records of the metadata batch that is in flight, or durable but not yet applied.
    logged: Vec<u8>,
    /// Steps since the last fold.
    steps: u32,
}

impl Purge {
    /// Starts a purge. All deletions in memory must be durable, because a crash could otherwise
    /// revive a layer whose cells were freed. It removes forgotten layers only if it `may_forget`.
    pub fn begin(state: &State, may_forget: bool) -> Self {
        let tables = &state.tables;
        let unknown = state.index.pgs_from(0).filter(|pg| tables.is_dead(*pg));
        let pgs: BTreeSet<u32> = tables.dead_pgs().into_iter().chain(unknown).collect();
        let mut purge = Self {
            spaces: pgs.iter().map(|pg| tables.space_of(*pg)).collect(),
            pgs,
            layers: BTreeSet::new(),
            forgotten: BTreeSet::new(),
            trees: BTreeMap::new(),
            dirty_cursor: Some(Key::MIN),
            cursor: Some(Key::MIN),
            pins: Pins::default(),
            logged: Vec::new(),
            steps: 0,
        };
        for (number, row) in tables.deleted_layers() {
            purge.layers.insert(number);
            if row.forget && may_forget {
                purge.forgotten.insert(number);
            }
            if !row.purged {
                *purge.trees.entry(row.tree).or_default() |= PageSummary::layer_bit(number);
            }
        }
        purge
    }

    /// Scans some dirty chunks or index pages, or applies the removals that have become durable.
    pub fn step(&mut self, now: Conditions, logs: &mut Logs, cx: &mut Context) -> Step {
        if logs.meta.is_busy() {
            return Step::Wait;
        } else if let Some(from) = self.dirty_cursor {
            self.drop_dead_dirty(from, &mut cx.state);
        } else if self.has_unapplied_records() {
            EntryChange::decode_all(&self.logged).for_each(|change| cx.state.apply_change(change));
            self.logged.clear();
        } else if now.is_abandoned {
            return Step::Aborted;
        } else if self.steps >= STEPS_BEFORE_FOLD && now.is_awaited {
            self.steps = 0;
            return Step::YieldToFold;
        } else if self.cursor.is_none() {
            self.end(&mut cx.state);
            return Step::Done;
        } else if now.may_append(&logs.meta, cx) && self.pins.is_ready() {
            self.steps += 1;
            self.log_removals(logs, cx);
        } else {
            return Step::Wait;
        }
        Step::Continue
    }

    pub fn has_unapplied_records(&self) -> bool {
        !self.logged.is_empty()
    }

    fn drop_dead_dirty(&mut self, from: Key, state: &mut State) {
        let chunks = state.dirty.from(from).take(STEP_DIRTY);
        let mut keys: Vec<Key> = chunks.map(|(key, _)| key).collect();
        self.dirty_cursor = keys.get(STEP_DIRTY - 1).map(|last| last.next());
        keys.retain(|key| self.is_dead(*key, &state.tables));
        state.drop_dirty(keys);
    }

    /// Scans the next pages, and logs the removal of their dead entries.
    fn log_removals(&mut self, logs: &mut Logs, cx: &mut Context) {
        let limit = STEP_ENTRIES.min(logs.meta.record_bytes_max() / REMOVAL_BYTES_MAX);
        let mut count = 0;
        for _ in 0..STEP_PAGES {
            let index = &mut cx.state.index;
            let dead_trees = |pg| (!self.spaces.contains(&pg)).then_some(&self.trees);
            let Some((keys, layers)) =
                self.cursor.and_then(|from| index.next_range(from, dead_trees))
            else {
                self.cursor = None;
                break;
            };
            let is_wanted = |page: &PageSummary| page.may_hold(layers);
            let Some(segment) = index.next_segment(keys, is_wanted, &mut self.pins) else { break };
            let key = |chunk| Key { pg: keys.pg, chunk };
            let mut last = segment.last;
            for entry in index.entries(segment, is_wanted) {
                if self.is_dead(key(entry.key()), &cx.state.tables) {
                    encode_removal(keys.pg, entry.encoded(), &mut self.logged);
                    count += 1;
                }
                if count == limit {
                    last = entry.key();
                    break;
                }
            }
            self.cursor = Some(key(last).next());
            if count == limit {
                break;
            }
        }
        if count > 0 {
            logs.append_meta(&self.logged, count as u32, cx);
        }
    }

    /// Removes the table rows of what was purged. The next fold logs the removals.
    fn end(&self, state: &mut State) {
        self.pgs.iter().for_each(|pg| state.tables.remove_purged_pg(*pg));
        for layer in &self.layers {
            state.tables.mark_purged(*layer);
            state.layer_blocks.remove(layer);
            state.layer_savings.remove(layer);
            state.update_reservation(*layer);
        }
        state.tables.remove_purged_losses();
        state.tables.remove_watermarks(&self.layers);
        state.tables.remove_layers(&self.forgotten);
    }

    fn is_dead(&self, key: Key, tables: &Tables) -> bool {
        let layer = key.chunk.layer;
        self.pgs.contains(&tables.owner_of(key))
            || self.layers.contains(&layer)
            || tables.layer(layer).is_none()
    }
}

fn encode_removal(pg: u32, entry: Encoded<'_>, out: &mut Vec<u8>) {
    let before = entry.decode();
    let cells = CellChanges { freed: before.cells().collect(), ..CellChanges::default() };
    let entries = (Some(entry), &Entry::new(entry.key()));
    EntryChange::encode(pg, entries, Usage::default() - before.usage(), &cells, out);
}
