//! The purge job: frees the cells and index entries of deleted layers and dropped PGs.
//!
//! A layer may fill the disk, so the purge works in steps. Each step scans a few index pages, logs
//! the deletion of their dead entries, and applies it to memory once it is durable. A fold never
//! runs during a step, and dead dirty blocks are dropped first, so no fold can restore an entry.
//! After a crash the purge restarts from the beginning.

use std::collections::BTreeSet;

use crate::background::{Job, RecordQueue};
use crate::index::{ChunkKey, Page};
use crate::ondisk::meta_record::MetaRecord;
use crate::state::dirty::DirtyKey;
use crate::state::tables::Tables;
use crate::store::Store;

/// A step stops scanning once it has found this many dead entries, about 1 ms of work. Tests use
/// smaller steps, so that ops and folds interleave more often.
pub(crate) const STEP_ENTRIES: usize = if cfg!(test) { 2 } else { 256 };
/// Maximum number of index pages scanned per step.
const STEP_PAGES: usize = if cfg!(test) { 2 } else { 64 };
/// Maximum number of dirty chunks scanned per step.
const STEP_DIRTY: usize = if cfg!(test) { 2 } else { 64 };
/// Number of steps after which the purge yields to a due fold, so that the log does not fill up.
const STEPS_BEFORE_FOLD: u32 = if cfg!(test) { 3 } else { 128 };

#[derive(Default)]
pub(crate) struct Purge {
    /// The PGs and layers that were durably deleted when the purge began. Later deletions are left
    /// to the next purge.
    pgs: BTreeSet<u32>,
    layers: BTreeSet<u32>,
    forgotten: BTreeSet<u32>,
    /// Progress through the dirty map, which is purged first so that no fold moves dead blocks to
    /// the index.
    dirty_cursor: Option<DirtyKey>,
    dirty_scanned: bool,
    /// PG number and last hash of the page that was scanned last.
    cursor: Option<(u32, u64)>,
    index_scanned: bool,
    /// Dead entries to delete next.
    pub listed: Vec<(u32, ChunkKey)>,
    /// Number of `listed` entries whose deletion has been appended to the metadata log.
    logged: usize,
    /// Steps since the last fold.
    steps: u32,
}

impl Store {
    /// Advances the purge. Returns whether it made progress.
    pub(crate) fn step_purge(&mut self, mut purge: Purge) -> bool {
        if self.meta_is_in_flight() {
            self.background.job = Some(Job::Purge(purge));
            return false;
        }
        if !purge.dirty_scanned {
            self.drop_dead_dirty(&mut purge);
            self.background.job = Some(Job::Purge(purge));
            return true;
        }
        let durable = std::mem::take(&mut purge.logged);
        purge.steps += 1;
        purge.listed.drain(..durable).for_each(|(pg, key)| self.purge_entry(pg, key));
        if self.is_abandoning_jobs() {
            self.defer_purge();
            return true;
        }
        if purge.steps >= STEPS_BEFORE_FOLD && self.fold_is_due() {
            purge.steps = 0;
            self.suspend_purge_for_fold(purge);
            return true;
        }
        if purge.listed.is_empty() {
            self.list_dead(&mut purge);
        }
        if purge.listed.is_empty() && purge.index_scanned {
            self.end_purge(&purge);
        } else if purge.listed.is_empty() {
            self.background.job = Some(Job::Purge(purge));
        } else if self.meta_has_room() {
            self.log_deletions(&mut purge);
            self.background.job = Some(Job::Purge(purge));
        } else {
            self.suspend_for_checkpoint(Job::Purge(purge));
        }
        true
    }

    /// Starts a purge. All deletions in memory must be durable, because a crash could otherwise
    /// revive a layer whose cells were freed.
    pub(crate) fn begin_purge(&mut self) -> Purge {
        let mut purge = Purge::default();
        let tables = &self.state.tables;
        let unknown = self.state.index.pgs().filter(|pg| tables.live_pg(*pg).is_none());
        purge.pgs = tables.dead_pgs().into_iter().chain(unknown).collect();
        purge.layers = tables.deleted_layers().map(|(number, _)| number).collect();
        let forgotten = tables.deleted_layers().filter(|(_, row)| row.forget);
        purge.forgotten = forgotten.map(|(number, _)| number).collect();
        if !purge.forgotten.is_empty() && !self.background.may_forget(self.data_log.tail.lsn) {
            purge.forgotten.clear();
            self.background.forget_after_fold();
        }
        purge
    }

    fn drop_dead_dirty(&mut self, purge: &mut Purge) {
        let mut keys = self.state.dirty.keys_after(purge.dirty_cursor, STEP_DIRTY);
        purge.dirty_scanned = keys.len() < STEP_DIRTY;
        purge.dirty_cursor = keys.last().copied().or(purge.dirty_cursor);
        keys.retain(|key| purge.is_dead(key.pg, key.chunk.layer, &self.state.tables));
        self.state.drop_dirty(keys);
    }

    fn list_dead(&self, purge: &mut Purge) {
        for _ in 0..STEP_PAGES {
            let Some(page) = self.state.index.page_after(purge.cursor) else {
                purge.index_scanned = true;
                return;
            };
            purge.cursor = Some((page.pg(), page.last()));
            purge.list_page(page, &self.state.tables);
            if purge.listed.len() >= STEP_ENTRIES {
                return;
            }
        }
    }

    fn log_deletions(&mut self, purge: &mut Purge) {
        let mut records = RecordQueue::default();
        for (pg, key) in &purge.listed {
            records.push(&MetaRecord::Delete { pg: *pg, key: *key });
        }
        let (bytes, count) = records.take(self.meta_batch_bytes());
        purge.logged = count as usize;
        self.append_meta(&bytes, count);
    }

    fn purge_entry(&mut self, pg: u32, key: ChunkKey) {
        let entry = self.state.index.entry(pg, key).expect("listed by this purge");
        entry.cells().for_each(|cell| self.state.space.release(cell));
        self.state.remove_entry(pg, key);
        self.state.forget_overlay(DirtyKey { pg, chunk: key });
    }

    /// Removes the table rows of what was purged. The next fold logs the removals.
    fn end_purge(&mut self, purge: &Purge) {
        for pg in &purge.pgs {
            self.state.tables.remove_pg(*pg);
            self.state.lookaheads.remove_pg(*pg);
        }
        self.state.tables.remove_watermarks(&purge.layers);
        self.state.tables.remove_layers(&purge.forgotten);
        let volumes: BTreeSet<_> = self.state.tables.layers().map(|(_, row)| row.volume).collect();
        self.state.overlays.retain_volumes(|volume| volumes.contains(&volume));
        for layer in &purge.layers {
            self.state.layer_blocks.remove(layer);
        }
        self.end_job();
    }
}

impl Purge {
    fn list_page(&mut self, page: &Page, tables: &Tables) {
        let pg = page.pg();
        let dead = page.keys().filter(|key| self.is_dead(pg, key.layer, tables));
        let dead: Vec<_> = dead.map(|key| (pg, key)).collect();
        self.listed.extend(dead);
    }

    fn is_dead(&self, pg: u32, layer: u32, tables: &Tables) -> bool {
        self.pgs.contains(&pg) || self.layers.contains(&layer) || tables.layer(layer).is_none()
    }
}
