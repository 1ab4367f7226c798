//! Schedules the background jobs: fold, purge, pack and checkpoint.
//!
//! One fold, purge or pack runs at a time, and appends to the metadata log. A checkpoint runs beside it,
//! and the job waits for that if the log is full.

pub mod checkpoint;
pub mod discard;
mod fold;
pub mod pack;
pub mod purge;
mod throttle;
mod write_delay;

use std::collections::VecDeque;

use shoal_types::mutant;

use crate::background::checkpoint::Checkpoint;
use crate::background::fold::{Fold, FoldWrites};
use crate::background::pack::Pack;
use crate::background::purge::Purge;
use crate::io::{Device, IoKind};
use crate::ondisk::batch::{BatchDraft, FIXED_BYTES, LogKind, LogPoint};
use crate::ondisk::layout::CELL_BYTES;
use crate::store::{IoUse, Store};

/// Idle time after which the data log is folded, in milliseconds.
const IDLE_FOLD_MS: u64 = 2_000;
/// Time limit for the fold of a closing store, in milliseconds. The runtime waits three seconds for
/// a store to close.
const CLOSING_FOLD_MS: u64 = 2_000;

/// A checkpoint starts when the checksum overlay exceeds this multiple of the checksum cache
/// budget, or the index overlay this fraction of the index budget.
const CRC_OVERLAY_FACTOR: u64 = 4;
const INDEX_OVERLAY_DIVISOR: u64 = 2;
const OVERLAY_MIN_BYTES: u64 = 64 << 10;
/// A checkpoint that ran out of cells is tried again when this many are free.
const CHECKPOINT_CELLS_MIN: u64 = 128;

pub(crate) enum Job {
    Fold(Fold),
    Purge(Purge),
    Pack(Pack),
}

#[derive(Default)]
pub(crate) struct Background {
    pub job: Option<Job>,
    pub checkpoint: Option<Checkpoint>,
    checkpoints_begun: u64,
    /// The cells of replaced pages, which the newest root may still reference.
    pub retired: Vec<u64>,
    /// The purge that resumes after the running fold.
    purge: Option<Purge>,
    want_fold: bool,
    /// Set while the store is closing: the deadline of the last fold, in milliseconds.
    pub closing: Option<u64>,
    want_purge: bool,
    /// LSN of the last batch with a deletion. The purge waits until it is durable, because a batch
    /// in flight may be lost.
    purge_after: u64,
    /// LSN of the last batch that mentions a forgotten layer or its volume. Their rows are removed
    /// only after the log tail has passed it; otherwise replay would recreate them permanently.
    forget_after: u64,
    /// Whether to start a purge after the next fold.
    purge_after_fold: bool,
    want_checkpoint: bool,
    /// The root or the pages did not fit. No checkpoint starts until they do.
    checkpoints_blocked: bool,
    /// An op is waiting for log space that can never be freed.
    pub starved: bool,
    /// Whether to run a second checkpoint after the requested one, so that both root pairs are
    /// rewritten.
    checkpoint_again: bool,
    /// Time of the latest change, in milliseconds. An idle fold is due `IDLE_FOLD_MS` later.
    changed_at: Option<u64>,
    /// Something changed since the last tick, so the idle timer restarts at the next one.
    busy: bool,
    /// Outstanding writes of the metadata batch in flight, and the log position after it.
    meta_left: u32,
    meta_next: LogPoint,
    /// Number of the job's writes and syncs in flight.
    pub in_flight: u32,
    /// The job's writes that are not issued yet.
    writes: FoldWrites,
    /// The number of writes that a paced fold may still issue (see `throttle`).
    quota: u64,
    /// The number of blocks that it may still plan until the next batch is durable.
    plan_quota: u64,
    /// A fold stays paced until this time, even if no batch is in flight.
    paced_until_ms: u64,
}

impl Background {
    pub fn is_running(&self) -> bool {
        self.job.is_some()
    }

    /// Requests a purge once the batch at `lsn`, which holds the deletion, is durable.
    pub fn request_purge(&mut self, lsn: u64) {
        self.want_purge = true;
        self.purge_after = lsn;
    }

    /// Like `request_purge`, for a batch that forgets a layer.
    pub fn request_forget(&mut self, lsn: u64) {
        self.request_purge(lsn);
        self.forget_after = lsn;
    }

    pub fn may_forget(&self, tail: u64) -> bool {
        tail > self.forget_after
    }

    pub fn forget_after_fold(&mut self) {
        self.want_fold = true;
        self.purge_after_fold = true;
    }

    pub fn fold_ended(&mut self) {
        self.want_fold = false;
        self.want_purge |= std::mem::take(&mut self.purge_after_fold);
    }

    /// Returns whether a purge is running or requested.
    pub fn purge_is_pending(&self) -> bool {
        self.want_purge || self.purge.is_some() || matches!(self.job, Some(Job::Purge(_)))
    }

    /// Returns the running fold.
    pub fn fold(&self) -> Option<&Fold> {
        match &self.job {
            Some(Job::Fold(fold)) => Some(fold),
            _ => None,
        }
    }

    /// Returns the time at which the checkpoint's retry timer expires, in milliseconds.
    pub fn deadline(&self) -> Option<u64> {
        self.checkpoint.as_ref()?.retry_at()
    }

    /// Returns whether all writes of the current phase have completed.
    pub fn is_drained(&self) -> bool {
        self.in_flight == 0 && self.writes.is_empty()
    }
}

impl Store {
    /// Requests a fold, however little the data log holds.
    pub fn fold(&mut self) {
        self.background.want_fold = true;
    }

    /// Prepares the store for shutdown; poll it until [`Self::is_idle`].
    ///
    /// The store folds its log for at most two seconds. Other background work continues only while
    /// ops wait for it, and is otherwise resumed by the next start, as after a crash.
    pub fn close(&mut self) {
        self.cancel_check();
        self.background.want_fold = true;
        self.background.closing = Some(self.now_ms() + CLOSING_FOLD_MS);
    }

    /// Returns whether the store is closing and no op depends on background work.
    pub(crate) fn is_abandoning_jobs(&self) -> bool {
        self.background.closing.is_some() && self.commits.is_empty()
    }

    /// Returns whether a job is running and has not been abandoned by `close`.
    pub(crate) fn job_is_active(&self) -> bool {
        let is_late = self.background.closing.is_some_and(|until| self.now_ms() >= until);
        match &self.background.job {
            // A fold that has filled the metadata log would wait for an abandoned checkpoint.
            Some(Job::Fold(_)) => {
                !(self.is_abandoning_jobs() && (is_late || !self.meta_has_room()))
            }
            // These stop themselves at their next step.
            Some(Job::Purge(_) | Job::Pack(_)) => true,
            None => false,
        }
    }

    /// Returns whether a checkpoint is running and has not been abandoned by `close`.
    pub(crate) fn checkpoint_is_active(&self) -> bool {
        let checkpoint = self.background.checkpoint.as_ref();
        checkpoint.is_some_and(|job| job.is_listing_tables() || !self.is_abandoning_jobs())
    }

    /// Returns whether a job needs metadata log space that no checkpoint can free.
    pub(crate) fn is_stuck(&self) -> bool {
        self.background.checkpoints_blocked && self.background.is_running() && !self.meta_has_room()
    }

    /// Stops the purge but keeps it requested, because a later op may need the space.
    pub(crate) fn defer_purge(&mut self) {
        self.background.want_purge = true;
        self.end_job();
    }

    /// Requests a checkpoint, which starts after the running one.
    pub fn checkpoint(&mut self) {
        self.background.want_checkpoint = true;
    }

    pub(crate) fn checkpoint_twice(&mut self) {
        self.background.want_checkpoint = true;
        self.background.checkpoint_again = true;
    }

    pub(crate) fn request_fold(&mut self) {
        self.background.want_fold = true;
    }

    pub(crate) fn record_activity(&mut self) {
        self.background.busy = true;
        let now = self.now_ms();
        self.background.changed_at.get_or_insert(now);
    }

    pub(crate) fn idle_deadline(&self, _now_ms: u64) -> Option<u64> {
        self.background.changed_at.map(|at| at + IDLE_FOLD_MS)
    }

    pub(crate) fn fold_if_idle(&mut self, now_ms: u64) {
        if std::mem::take(&mut self.background.busy) {
            self.background.changed_at = Some(now_ms);
        } else if self.background.changed_at.is_some_and(|at| now_ms >= at + IDLE_FOLD_MS) {
            self.background.changed_at = None;
            self.background.want_fold = true;
        }
    }

    /// Schedules the work that was unfinished before this start.
    pub(crate) fn schedule_unfinished_jobs(&mut self) {
        let tables = &self.state.tables;
        self.background.want_purge =
            !tables.dead_pgs().is_empty() || tables.deleted_layers().next().is_some();
        self.background.forget_after = self.data_log.head.lsn.saturating_sub(1);
        // The idle timer starts only with a write, which may not come for a long time.
        self.background.want_fold = !self.state.dirty.is_empty();
    }

    /// Starts or advances a job. Returns whether it made progress.
    pub(crate) fn pump_job(&mut self) -> bool {
        if self.background.checkpoint.as_ref().is_some_and(Checkpoint::is_listing_tables) {
            return false;
        }
        if self.background.job.is_none() {
            return self.start_job();
        }
        if !self.job_is_active() {
            return false;
        }
        let wrote = self.issue_writes();
        let stepped = match self.background.job.take() {
            Some(Job::Fold(fold)) => self.step_fold(fold),
            Some(Job::Purge(purge)) => self.step_purge(purge),
            Some(Job::Pack(pack)) => self.step_pack(pack),
            None => false,
        };
        wrote || stepped
    }

    /// Starts or advances a checkpoint. Returns whether it made progress.
    pub(crate) fn pump_checkpoint(&mut self) -> bool {
        if self.background.checkpoints_blocked {
            self.background.checkpoints_blocked = self.root_bytes() + CELL_BYTES
                > self.layout.root_bytes()
                || self.state.space.free_for_pages() < CHECKPOINT_CELLS_MIN;
        }
        // After a large purge, a checkpoint frees the index pages.
        if !self.background.is_running() && self.state.index.is_mostly_removed() {
            self.background.want_checkpoint |= self.background.checkpoint.is_none();
        }
        if self.checkpoint_is_due() && self.is_log_applied() {
            self.background.want_checkpoint = std::mem::take(&mut self.background.checkpoint_again);
            self.background.checkpoint = Some(self.begin_checkpoint());
        }
        if !self.checkpoint_is_active() {
            return false;
        }
        let checkpoint = self.background.checkpoint.take().expect("it is active");
        self.step_checkpoint(checkpoint)
    }

    /// Returns whether a checkpoint should start as soon as the metadata log is applied.
    fn checkpoint_is_due(&self) -> bool {
        let Self { background, state, budget, .. } = self;
        if background.checkpoint.is_some()
            || background.checkpoints_blocked
            || self.is_abandoning_jobs()
        {
            return false;
        }
        let crc_limit = (budget.crc_cache_bytes * CRC_OVERLAY_FACTOR).max(OVERLAY_MIN_BYTES);
        let index_limit = (budget.index_bytes / INDEX_OVERLAY_DIVISOR).max(OVERLAY_MIN_BYTES);
        background.want_checkpoint
            || self.meta_log.used() * 2 > self.meta_log.cells()
            || state.crcs.overlay_bytes() > crc_limit
            || state.index.overlay_bytes() > index_limit
    }

    /// Returns whether memory reflects every record of the metadata log (rule 6).
    fn is_log_applied(&self) -> bool {
        let has_unapplied = match &self.background.job {
            Some(Job::Fold(fold)) => fold.has_unapplied_records(),
            Some(Job::Purge(purge)) => !purge.logged.is_empty(),
            Some(Job::Pack(pack)) => pack.is_logging(),
            None => false,
        };
        !has_unapplied && !self.meta_is_in_flight()
    }

    /// Returns whether a job may append a batch now. It lets a due checkpoint start first.
    pub(crate) fn may_append_meta(&self) -> bool {
        self.meta_has_room() && !self.checkpoint_is_due()
    }

    /// Returns whether the job is in a CPU-bound phase that runs in time slices.
    pub(crate) fn job_has_slices(&self) -> bool {
        match &self.background.job {
            Some(Job::Fold(fold)) => fold.has_slices(),
            Some(Job::Purge(_)) => true,
            Some(Job::Pack(pack)) => pack.has_slices(),
            None => false,
        }
    }

    pub(crate) fn on_job_io(&mut self) {
        assert!(self.background.in_flight > 0, "each command of a job was counted");
        self.background.in_flight -= 1;
    }

    pub(crate) fn on_meta_io(&mut self) {
        assert!(self.meta_is_in_flight(), "each write of a batch was counted");
        self.background.meta_left -= 1;
        if self.background.meta_left == 0 {
            self.meta_log.advance_head(self.background.meta_next);
        }
    }

    pub(crate) fn meta_is_in_flight(&self) -> bool {
        self.background.meta_left > 0
    }

    /// Ends the running job and resumes the suspended purge, if any.
    pub(crate) fn end_job(&mut self) {
        self.background.job = self.background.purge.take().map(Job::Purge);
    }

    pub(crate) fn suspend_purge_for_fold(&mut self, purge: Purge) {
        self.background.job = self.begin_fold().map(Job::Fold);
        self.background.purge = Some(purge);
        if self.background.job.is_none() {
            self.end_job();
        }
    }

    pub(crate) fn issue_sync(&mut self) {
        assert!(self.background.is_drained(), "a sync covers only the writes that have completed");
        self.background.in_flight += 1;
        let device = Device::Data;
        mutant!(SyncOnWrongDevice => let device = *self.layout.devices().last().expect("not empty"));
        self.issue(IoUse::Job, IoKind::Sync(device));
    }

    /// Returns the maximum size of the records in one metadata batch, in bytes.
    pub(crate) fn meta_batch_bytes(&self) -> usize {
        (self.meta_log.batch_cells_max() * CELL_BYTES) as usize - FIXED_BYTES
    }

    /// Returns whether the metadata log has room for a batch of the maximum length.
    pub(crate) fn meta_has_room(&self) -> bool {
        self.meta_log.room() >= self.meta_log.batch_cells_max()
    }

    /// Appends one batch to the metadata log. It is durable when `meta_is_in_flight` becomes false.
    pub(crate) fn append_meta(&mut self, records: &[u8], count: u32) {
        assert!(!self.meta_is_in_flight(), "one metadata batch is in flight at a time");
        assert!(self.meta_has_room(), "a job waits for a checkpoint if the log is full");
        let at = self.meta_log.head;
        let batch = BatchDraft {
            kind: LogKind::Meta,
            at,
            start_id: self.start_id,
            other_head: self.data_log.head.lsn,
            store_uuid: &self.identity.store_uuid,
            data_cells: 0,
            record_count: count,
            records,
        };
        let (header, next) = batch.encode(self.seal);
        self.meta_log.assert_fits(next);
        let writes = self.meta_log.split(at.lsn, vec![header]);
        self.background.meta_next = next;
        self.background.meta_left = writes.len() as u32;
        for (offset, bufs) in writes {
            self.issue(IoUse::Meta, IoKind::Write { offset, bufs, durable: true });
        }
    }

    pub(crate) fn fold_is_due(&self) -> bool {
        let log_is_half_full = self.data_log.used() * 2 > self.data_log.cells();
        let half_dirty = self.state.dirty.bytes() * 2 > self.budget.dirty_bytes;
        // Direct writes use little log space, but pin their cells until the next fold.
        let pinned = self.state.space.pinned() * 8 > self.layout.cells.cells
            && self.state.space.quarantined() > 0;
        self.background.want_fold || log_is_half_full || half_dirty || pinned
    }

    fn start_job(&mut self) -> bool {
        let fold_is_due = self.fold_is_due() || self.pack_awaits_fold();
        let may_purge = self.background.want_purge && !self.is_abandoning_jobs();
        let background = &mut self.background;
        background.want_fold = fold_is_due;
        if may_purge && self.data_log.head.lsn > background.purge_after {
            background.want_purge = false;
            self.background.job = Some(Job::Purge(self.begin_purge()));
        } else if std::mem::take(&mut background.want_fold) {
            let fold = self.begin_fold();
            self.background.job = fold.map(Job::Fold);
            if self.background.job.is_none() {
                return self.start_pack();
            }
        } else {
            return self.start_pack();
        }
        true
    }

    fn issue_writes(&mut self) -> bool {
        let mut wrote = false;
        while !self.background.writes.is_empty() && self.may_issue_write() {
            let (offset, bufs) = self.background.writes.pop().expect("checked above");
            self.background.quota = self.background.quota.saturating_sub(1);
            self.background.in_flight += 1;
            self.issue(IoUse::Job, IoKind::Write { offset, bufs, durable: false });
            wrote = true;
        }
        wrote
    }
}

/// Encoded metadata records, waiting to be divided into batches.
#[derive(Default)]
pub(crate) struct RecordQueue {
    records: VecDeque<Vec<u8>>,
}

impl RecordQueue {
    /// Appends the record that `encode` writes.
    pub fn push(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = Vec::new();
        encode(&mut bytes);
        self.records.push_back(bytes);
    }

    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Removes as many records as fit in `max` bytes. Returns their bytes and their number.
    pub fn take(&mut self, max: usize) -> (Vec<u8>, u32) {
        let mut bytes = Vec::new();
        let mut count = 0;
        while let Some(record) = self.records.front() {
            if bytes.len() + record.len() > max {
                break;
            }
            bytes.extend_from_slice(record);
            count += 1;
            self.records.pop_front();
        }
        (bytes, count)
    }
}
