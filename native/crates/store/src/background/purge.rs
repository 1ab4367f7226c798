//! The purge job: frees the cells and index entries of deleted layers and dropped PGs.
//!
//! A layer may fill the disk, so the purge works in steps. Each step scans a few index pages of the
//! affected volume or PG, logs the removal of their dead entries, and applies it to memory once it
//! is durable. A fold never runs during a step, and dead dirty blocks are dropped first, so no fold
//! can restore an entry. After a crash the purge restarts from the beginning.

use std::collections::{BTreeMap, BTreeSet};

use crate::background::Job;
use crate::index::{Encoded, Entry, Key, PageSummary, Pins, Usage};
use crate::ondisk::meta_record::{CellChanges, EntryChange};
use crate::state::tables::Tables;
use crate::store::Store;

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

pub(crate) struct Purge {
    /// The PGs and layers that were durably deleted when the purge began. Later deletions are left
    /// to the next purge.
    pgs: BTreeSet<u32>,
    layers: BTreeSet<u32>,
    /// The key spaces of those PGs. Live PGs may share them.
    spaces: BTreeSet<u32>,
    forgotten: BTreeSet<u32>,
    /// The trees that have dead entries, each with the bits of its layers for [`PageSummary`].
    trees: BTreeMap<u32, u64>,
    /// The next key of the dirty map, which is purged first so that no fold moves dead blocks to the
    /// index; `None` once it has been scanned.
    dirty_cursor: Option<Key>,
    /// The next key of the index; `None` once it has been scanned.
    cursor: Option<Key>,
    pins: Pins,
    /// The records of the metadata batch that is in flight, or durable but not yet applied.
    pub(super) logged: Vec<u8>,
    /// Steps since the last fold.
    steps: u32,
}

impl Store {
    /// Advances the purge. Returns whether it made progress.
    pub(crate) fn step_purge(&mut self, mut purge: Purge) -> bool {
        let stepped = if self.meta_is_in_flight() {
            false
        } else if let Some(from) = purge.dirty_cursor {
            self.drop_dead_dirty(&mut purge, from);
            true
        } else if !purge.logged.is_empty() {
            EntryChange::decode_all(&purge.logged)
                .for_each(|change| self.state.apply_change(change));
            purge.logged.clear();
            true
        } else if self.is_abandoning_jobs() {
            self.defer_purge();
            return true;
        } else if purge.steps >= STEPS_BEFORE_FOLD && self.fold_is_due() {
            purge.steps = 0;
            self.suspend_purge_for_fold(purge);
            return true;
        } else if purge.cursor.is_none() {
            self.end_purge(&purge);
            return true;
        } else if self.may_append_meta() && purge.pins.is_ready() {
            purge.steps += 1;
            self.log_removals(&mut purge);
            true
        } else {
            false
        };
        self.background.job = Some(Job::Purge(purge));
        stepped
    }

    /// Starts a purge. All deletions in memory must be durable, because a crash could otherwise
    /// revive a layer whose cells were freed.
    pub(crate) fn begin_purge(&mut self) -> Purge {
        let tables = &self.state.tables;
        let unknown = self.state.index.pgs_from(0).filter(|pg| tables.is_dead(*pg));
        let pgs: BTreeSet<u32> = tables.dead_pgs().into_iter().chain(unknown).collect();
        let mut purge = Purge {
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
            purge.forgotten.extend(row.forget.then_some(number));
            if !row.purged {
                *purge.trees.entry(row.tree).or_default() |= PageSummary::layer_bit(number);
            }
        }
        if !purge.forgotten.is_empty() && !self.background.may_forget(self.data_log.tail.lsn) {
            purge.forgotten.clear();
            self.background.forget_after_fold();
        }
        purge
    }

    fn drop_dead_dirty(&mut self, purge: &mut Purge, from: Key) {
        let chunks = self.state.dirty.from(from).take(STEP_DIRTY);
        let mut keys: Vec<Key> = chunks.map(|(key, _)| key).collect();
        purge.dirty_cursor = keys.get(STEP_DIRTY - 1).map(|last| last.next());
        keys.retain(|key| purge.is_dead(*key, &self.state.tables));
        self.state.drop_dirty(keys);
    }

    /// Scans the next pages, and logs the removal of their dead entries.
    fn log_removals(&mut self, purge: &mut Purge) {
        let limit = STEP_ENTRIES.min(self.meta_batch_bytes() / REMOVAL_BYTES_MAX);
        let mut count = 0;
        for _ in 0..STEP_PAGES {
            let index = &mut self.state.index;
            let dead_trees = |pg| (!purge.spaces.contains(&pg)).then_some(&purge.trees);
            let Some((keys, layers)) =
                purge.cursor.and_then(|from| index.next_range(from, dead_trees))
            else {
                purge.cursor = None;
                break;
            };
            let is_wanted = |page: &PageSummary| page.may_hold(layers);
            let Some(segment) = index.next_segment(keys, is_wanted, &mut purge.pins) else { break };
            let key = |chunk| Key { pg: keys.pg, chunk };
            let mut last = segment.last;
            for entry in index.entries(segment, is_wanted) {
                if purge.is_dead(key(entry.key()), &self.state.tables) {
                    encode_removal(keys.pg, entry, &mut purge.logged);
                    count += 1;
                }
                if count == limit {
                    last = entry.key();
                    break;
                }
            }
            purge.cursor = Some(key(last).next());
            if count == limit {
                break;
            }
        }
        if count > 0 {
            self.append_meta(&purge.logged, count as u32);
        }
    }

    /// Removes the table rows of what was purged. The next fold logs the removals.
    fn end_purge(&mut self, purge: &Purge) {
        let state = &mut self.state;
        purge.pgs.iter().for_each(|pg| state.tables.remove_purged_pg(*pg));
        for layer in &purge.layers {
            state.tables.mark_purged(*layer);
            state.layer_blocks.remove(layer);
            state.layer_savings.remove(layer);
            state.update_reservation(*layer);
        }
        state.tables.remove_purged_losses();
        state.tables.remove_watermarks(&purge.layers);
        state.tables.remove_layers(&purge.forgotten);
        self.end_job();
    }
}

impl Purge {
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
