//! The `Store` state machine: accepts ops and disk completions, and emits disk commands and results.
//!
//! `Store` passes each event to the part that owns its state, and carries out the step that the part
//! returns. No part calls back into the store.
//!
//! - `CommitQueue` orders the changes, `Admission` grants them space, and `DirectWrites` writes the
//!   data of large ones. `commit` moves a change through them into the data log.
//! - `Logs` are the data log and the metadata log.
//! - `Reader` answers reads and lists, and `IndexReads` loads the index pages that any part needs.
//! - `Background` schedules folds, purges, packs and checkpoints.
//! - `Discards`, `Wipes`, `MetadataCheck`, `SuperblockUpdate` and `StateBackup` run beside them.
//! - `Context` holds what all parts consult.

mod commit;
mod fixture;
mod queries;
pub(crate) mod read_only;
pub(crate) mod scrub;
pub(crate) mod stack_scan;

use std::collections::BTreeSet;

use bytes::Bytes;
use shoal_types::{Reservation, StoreError, StoreOp, VolumeId, checks_invariants, earliest};

use crate::background::Background;
use crate::background::discard::Discards;
use crate::background::metadata_check::{CheckStep, Metadata, MetadataCheck};
use crate::background::wipe::{WipeOrder, WipeProgress, Wipes};
use crate::context::{Context, IoUse};
use crate::error::GrowError;
use crate::io::{IoError, IoId, Output};
use crate::log::Logs;
use crate::params::Budget;
use crate::read::index_pages::{IndexReads, PageOutcome};
use crate::read::repair::Replacement;
use crate::read::resolve::Resolve;
use crate::read::{BlockRun, ReadMode, Reader, Request};
use crate::records::root::RootHeader;
use crate::space::Reservations;
use crate::state_backup::{MapOrder, MapRefused, StateBackup};
use crate::superblock_update::SuperblockUpdate;
use crate::write::admission::Admission;
use crate::write::change::{check_range, prepare};
use crate::write::direct::DirectWrites;
use crate::write::queue::CommitQueue;

/// Time limit for the fold of a closing store, in milliseconds. The runtime waits three seconds for
/// a store to close.
const CLOSING_FOLD_MS: u64 = 2_000;

/// The outcome of one step of all parts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    None,
    Some,
    /// The store must not continue before the driver has served other work.
    Yield,
}

/// The store of one disk, obtained from [`Opening`](crate::Opening).
///
/// After every [`submit`](Self::submit), [`on_io`](Self::on_io) and [`tick`](Self::tick), the
/// driver must call [`poll`](Self::poll) until it returns `None`.
pub struct Store {
    pub(crate) cx: Context,
    pub(crate) logs: Logs,
    pub(crate) queue: CommitQueue,
    pub(crate) admission: Admission,
    direct: DirectWrites,
    reader: Reader,
    pub(crate) index_reads: IndexReads,
    pub(crate) background: Background,
    pub(crate) discards: Discards,
    pub(crate) wipes: Wipes,
    check: Option<MetadataCheck>,
    update: Option<SuperblockUpdate>,
    is_upgrade_due: bool,
    backup: StateBackup,
    /// Whether no part can make progress until the next call that changes the store.
    is_settled: bool,
}

/// The methods that drive the store's event loop.
impl Store {
    pub(crate) fn new(mut cx: Context, logs: Logs, root: RootHeader, backup: StateBackup) -> Self {
        if cx.state.tables.lost().next().is_some() {
            cx.state.begin_census();
        }
        Self {
            background: Background::new(root, &logs.data, &cx),
            cx,
            logs,
            queue: CommitQueue::default(),
            admission: Admission::default(),
            direct: DirectWrites::default(),
            reader: Reader::default(),
            index_reads: IndexReads::default(),
            discards: Discards::default(),
            wipes: Wipes::default(),
            check: None,
            update: None,
            is_upgrade_due: false,
            backup,
            is_settled: false,
        }
    }

    /// Submits an op. [`Self::poll`] later returns its result as [`Output::Done`] with the same
    /// `token`, which must be unique among pending ops.
    pub fn submit(&mut self, token: u64, op: StoreOp) {
        self.is_settled = false;
        self.wipes.on_op();
        if let Err(error) = self.start(token, op) {
            self.cx.out.done(token, Err(error));
        }
    }

    fn start(&mut self, token: u64, op: StoreOp) -> Result<(), StoreError> {
        match op {
            _ if self.is_fenced() => return Err(StoreError::Fenced),
            StoreOp::Read { pg, layer, block, blocks } => {
                self.read(token, (pg, layer, block, blocks), ReadMode::Content)?;
            }
            StoreOp::ReadVersioned { pg, layer, block, blocks } => {
                self.read(token, (pg, layer, block, blocks), ReadMode::Versioned)?;
            }
            StoreOp::Checksums { pg, layer, block, blocks } => {
                self.read(token, (pg, layer, block, blocks), ReadMode::Checksums)?;
            }
            StoreOp::Describe { pg, layer, block } => {
                self.read(token, (pg, layer, block, 1), ReadMode::Description)?;
            }
            StoreOp::Resolve { volume, pg, layers, block, blocks } => {
                check_range(block, blocks.into())?;
                let resolve = Resolve { token, volume, pg, layers, block, blocks: blocks.into() };
                self.reader.resolve(resolve, self.queue.next_op(), &mut self.cx);
            }
            StoreOp::Repair { pg, layer, block, data, crc, source } => {
                let replacement = Replacement { data, crc, source };
                replacement.check(layer, block).and(check_range(block, 1))?;
                self.reader.add_replacement(token, replacement);
                self.read(token, (pg, layer, block, 1), ReadMode::Repair)?;
            }
            StoreOp::Unsettled { .. }
            | StoreOp::Changed { .. }
            | StoreOp::Recent { .. }
            | StoreOp::ListAreas { .. } => {
                self.reader.submit_list(token, op, &self.queue, &mut self.cx);
            }
            _ => self.enqueue(token, prepare(op).expect("reads and lists were handled above")?),
        }
        Ok(())
    }

    fn read(&mut self, token: u64, run: BlockRun, mode: ReadMode) -> Result<(), StoreError> {
        let (.., block, blocks) = run;
        check_range(block, blocks.into())?;
        self.background.packer.on_op();
        self.reader.submit(Request::new(token, run, mode), &self.queue, &mut self.cx);
        Ok(())
    }

    /// Returns the next disk command or result, or `None` if the store is waiting for input.
    pub fn poll(&mut self) -> Option<Output> {
        if self.cx.out.is_empty() && !self.is_fenced() {
            // A scan requests its index pages without a call of the store.
            if !self.is_settled || self.cx.state.index.has_requests() {
                self.step();
            } else if checks_invariants() {
                let is_idle = self.step_parts() == Progress::None && self.cx.out.is_empty();
                assert!(is_idle, "a settled store has no work");
            }
        }
        self.cx.out.pop()
    }

    /// Returns the next output as [`Self::poll`] does, but advances only reads and lists.
    pub(crate) fn poll_reads(&mut self) -> Option<Output> {
        if self.cx.out.is_empty() && !self.is_fenced() {
            if self.reader.step_lists(&self.queue, &mut self.cx) {
                self.cx.out.request_poll();
            }
            self.index_reads.issue(&mut self.cx);
            self.cx.state.trim_caches();
        }
        self.cx.out.pop()
    }

    /// Advances all parts until none makes progress, or a time slice has been used.
    fn step(&mut self) {
        // Recovery looks for the second superblock at the end of the disk, and needs it if the first is torn.
        let fills_disk = self.cx.layout.device_cells >= self.cx.found_cells;
        if self.is_upgrade_due && fills_disk && !self.is_superblock_busy() {
            self.is_upgrade_due = false;
            self.update = (!self.cx.is_upgraded()).then(|| SuperblockUpdate::upgrade(&mut self.cx));
        }
        let mut progress = Progress::Some;
        while progress == Progress::Some {
            progress = self.step_parts();
        }
        if self.is_fenced() {
            return;
        }
        self.is_settled = progress == Progress::None
            && self.queue.next_to_admit().is_none()
            && self.background.waits_for_events(&self.cx);
        if !self.wipes.is_running() {
            self.discards.step(self.admission.capacity(), &mut self.cx);
        }
        self.cx.state.trim_caches();
    }

    fn step_parts(&mut self) -> Progress {
        let commit = self.step_queue();
        if self.admission.is_starved() {
            // The log can never be emptied. Fencing lets the other members continue without this store.
            self.fence();
            return Progress::Yield;
        }
        let Self { queue, reader, background, logs, cx, .. } = self;
        let capacity = self.admission.capacity();
        let list = reader.step_lists(queue, cx);
        let checkpoint = background.step_checkpoint(queue, capacity, logs, cx);
        let census = background.step_census(cx);
        let wipe = !self.discards.is_in_flight()
            && self.wipes.step(background, capacity, &mut logs.data, cx);
        let job = background.step_job(queue, capacity, reader, logs, cx);
        self.index_reads.issue(cx);
        if !(commit || list || checkpoint || census || wipe || job) {
            return Progress::None;
        }
        if !(list || checkpoint || census || background.has_slices()) {
            return Progress::Some;
        }
        // Yield after each time slice. The next disk completion resumes a job, or `Output::More` if there
        // is none. A list has a caller that waits, so it does not depend on the disk.
        if list || cx.out.is_disk_idle() {
            cx.out.request_poll();
        }
        Progress::Yield
    }

    /// Completes a disk command that [`Self::poll`] returned. A failed write or sync fences the
    /// store.
    ///
    /// # Panics
    /// If `id` is not in flight.
    pub fn on_io(&mut self, id: IoId, result: Result<Option<Bytes>, IoError>) {
        self.is_settled = false;
        let usage = self.cx.out.complete(id);
        if self.is_fenced() {
            return;
        }
        let cx = &mut self.cx;
        match usage {
            IoUse::Data { read, part } => {
                self.reader.on_data(read, part, result.ok().flatten(), cx);
                self.finish_read(read);
            }
            IoUse::Piece { read, piece } => {
                self.reader.on_piece(read, piece, result.ok().flatten(), cx);
                self.finish_read(read);
            }
            IoUse::CrcPage(page) => {
                let mut image = result.ok().flatten();
                for read in self.reader.on_crc_page(page, &mut image, cx) {
                    self.reader.take_crcs(read, page, image.as_deref(), &mut self.cx);
                    self.finish_read(read);
                }
            }
            IoUse::IndexPage(cell) => {
                match self.index_reads.on_read(cell, result.ok().flatten(), cx) {
                    PageOutcome::Loaded => self.reader.start_loaded(cx),
                    PageOutcome::Retrying => {}
                    PageOutcome::Lost => {
                        cx.state.begin_census();
                        self.background.checkpoints.request(1);
                        self.reader.start_loaded(cx);
                    }
                    PageOutcome::DiskFailed => self.fence(),
                }
            }
            IoUse::CheckpointRead { first, count } => {
                let checkpoint = self.background.checkpoints.running();
                checkpoint.on_read(first..first + count, result.ok().flatten(), cx);
            }
            IoUse::Check(slot) => self.run_check(|check, parts| check.on_io(slot, result, parts)),
            IoUse::Discard => self.discards.on_done(&mut cx.state.space),
            IoUse::WipeRead => self.wipes.on_read(result.ok().flatten(), cx),
            // A failed write or sync is never retried, because it is unknown what reached the
            // media.
            _ if result.is_err() => self.fence(),
            IoUse::DataLog => self.on_data_log_write(),
            IoUse::MetaLog => _ = self.logs.meta.on_write(),
            IoUse::Direct(cell) => self.direct.on_write(cell, &mut self.queue, &mut cx.out),
            IoUse::Job => self.background.on_job_io(),
            IoUse::Checkpoint(pages) => self.background.checkpoints.running().on_write(pages, cx),
            IoUse::Wipe => self.wipes.on_written(&mut self.logs.data, cx),
            IoUse::Map => self.backup.on_write(cx),
            IoUse::Superblock => {
                self.update = self.update.take().expect("it is running").on_write(cx)
            }
        }
    }

    fn finish_read(&mut self, read: u64) {
        if let Some((token, repair)) = self.reader.finish(read, &self.queue, &mut self.cx) {
            self.enqueue(token, repair);
        }
    }

    fn run_check(&mut self, step: impl FnOnce(&mut MetadataCheck, Metadata<'_>) -> CheckStep) {
        let Self { cx, background: Background { checkpoints, .. }, backup, .. } = self;
        let metadata =
            Metadata { cx, checkpoints, backup, is_superblock_changing: self.update.is_some() };
        match step(self.check.as_mut().expect("a check is running"), metadata) {
            CheckStep::Wait => {}
            CheckStep::Done => self.check = None,
            CheckStep::Fence => self.fence(),
        }
    }

    /// Advances the store's clock to a monotonic time in milliseconds. The clock drives idle and
    /// paced folds, read retries and the time limit of [`Self::close`].
    pub fn tick(&mut self, now_ms: u64) {
        self.is_settled = false;
        let cx = &mut self.cx;
        cx.now_ms = cx.now_ms.max(now_ms);
        self.background.tick(cx.now_ms);
        cx.state.backlog.tick(cx.now_ms, &cx.state.tables);
    }

    /// Returns the time at which [`Self::tick`] should be called next, in milliseconds.
    pub fn next_deadline(&self) -> Option<u64> {
        let deadlines = [
            self.background.deadline(&self.queue, &self.cx),
            self.index_reads.retry_at(),
            if self.wipes.is_running() {
                self.wipes.deadline(&self.cx)
            } else {
                self.discards.deadline(self.admission.capacity(), &self.cx)
            },
        ];
        if self.is_fenced() { None } else { earliest(deadlines) }
    }

    /// Returns whether a batch of the data log is in flight. No further write can enter the log until then.
    pub fn is_committing(&self) -> bool {
        self.logs.data.is_busy() && !self.is_fenced()
    }

    /// Returns whether nothing is in flight or queued, and no job is running that a closing store
    /// would wait for.
    pub fn is_idle(&self) -> bool {
        self.cx.out.is_empty()
            && self.cx.out.is_disk_idle()
            && self.queue.is_empty()
            && self.reader.is_empty()
            && self.check.is_none()
            && self.backup.is_idle()
            && self.index_reads.is_empty()
            && self.background.is_idle(&self.queue, &self.logs.meta, &self.cx)
    }
}

/// The methods through which the store's driver passes settings and requests.
impl Store {
    /// Fences the store until it is reopened, as after a write error. All pending ops fail with
    /// [`StoreError::Fenced`].
    pub fn fence(&mut self) {
        self.cx.out.fence();
        self.backup.cancel_writes();
        let check = self.check.take().map(|check| check.token());
        let ops = self.queue.drain_tokens().into_iter().chain(self.reader.drain_tokens());
        for token in check.into_iter().chain(ops) {
            self.cx.out.done(token, Err(StoreError::Fenced));
        }
    }

    /// Prepares the store for shutdown; poll it until [`Self::is_idle`].
    ///
    /// The store folds its log for at most two seconds. Other background work continues only while
    /// ops wait for it, and is otherwise resumed by the next start, as after a crash.
    pub fn close(&mut self) {
        self.is_settled = false;
        self.check.iter_mut().for_each(MetadataCheck::cancel);
        self.background.request_fold();
        self.cx.closing = Some(self.cx.now_ms + CLOSING_FOLD_MS);
    }

    /// Requests a fold, however little the data log holds.
    pub fn fold(&mut self) {
        self.is_settled = false;
        self.background.request_fold();
    }

    /// Starts a scan of the index that frees the cells which lost index pages have left behind.
    pub fn reclaim_lost_cells(&mut self) {
        self.is_settled = false;
        self.cx.state.begin_census();
    }

    /// Requests a checkpoint, which starts after the running one.
    pub fn checkpoint(&mut self) {
        self.is_settled = false;
        self.background.checkpoints.request(1);
    }

    /// Replaces the budget. Dirty data above the new limit is kept, but cannot grow.
    pub fn set_budget(&mut self, budget: Budget) {
        self.is_settled = false;
        self.cx.budget = budget;
        self.cx.state.set_memory_budget(budget.memory_bytes);
    }

    /// Replaces the reservations of thick volumes. The driver must call this before the first write.
    pub fn set_reservations(&mut self, all: &[Reservation]) {
        self.is_settled = false;
        self.cx.state.reservations =
            Reservations::new(all, |layer| self.cx.state.cells_held(layer));
    }

    /// Schedules a discard of all free space, like `fstrim`. The store does not remember across a
    /// restart which cells it has discarded.
    pub fn discard_free_space(&mut self) {
        self.is_settled = false;
        self.cx.state.space.forget_discards();
    }

    /// Replaces the orders to overwrite the remains of deleted layers, and returns the progress of
    /// each. A store forgets both when it is closed.
    pub fn wipe(&mut self, orders: &[WipeOrder]) -> Vec<WipeProgress> {
        self.is_settled = false;
        self.wipes.set_orders(&orders.iter().copied().collect());
        orders.iter().map(|order| self.wipes.progress(*order, &self.cx)).collect()
    }

    /// Sets the volumes whose data is packed once it has not changed for `age_ms` milliseconds. What
    /// is packed already stays so. A store forgets this when it is closed.
    pub fn set_compressed(&mut self, volumes: BTreeSet<VolumeId>, age_ms: u64) {
        self.is_settled = false;
        self.background.packer.set_volumes(volumes, age_ms, &mut self.cx.state);
    }

    /// Packs the settled data of a compressed volume without waiting for it to be cold.
    pub fn pack_now(&mut self, volume: VolumeId) {
        self.is_settled = false;
        if self.cx.state.backlog.includes(volume) {
            self.background.packer.request(volume, self.logs.data.head().lsn);
        }
    }

    /// Reads and verifies all metadata, then completes `token` with `Done`.
    ///
    /// Corruption is counted in [`Stats::bad_metadata`](crate::Stats::bad_metadata) and triggers
    /// checkpoints that repair it. A check that is already running completes with `Unsupported`,
    /// and this one inherits its findings.
    pub fn check_metadata(&mut self, token: u64) {
        self.is_settled = false;
        if self.is_fenced() {
            return self.cx.out.done(token, Err(StoreError::Fenced));
        }
        if let Some(running) = &self.check {
            self.cx.out.done(running.token(), Err(StoreError::Unsupported));
        }
        self.check = Some(MetadataCheck::new(token, self.check.take()));
        self.run_check(MetadataCheck::step);
    }

    /// Starts to grow the store to `device_bytes`, which the disk must have. A size that is not
    /// larger changes nothing. The growth is durable once [`Self::device_bytes`] shows it.
    ///
    /// # Errors
    /// [`GrowError`] if nothing was started.
    pub fn grow(&mut self, device_bytes: u64) -> Result<(), GrowError> {
        self.is_settled = false;
        if self.is_fenced() {
            return Err(GrowError::Fenced);
        }
        if self.is_superblock_busy() {
            return Err(GrowError::Busy);
        }
        self.update =
            SuperblockUpdate::grow(device_bytes, self.admission.capacity(), &mut self.cx)?;
        Ok(())
    }

    /// Permits the formats of cluster level 3, which the store uses once its superblocks say so. Release 1.1
    /// can then no longer open it. On an enlarged disk, this waits for [`Self::grow`]. Idempotent.
    pub fn upgrade(&mut self) {
        self.is_settled = false;
        self.is_upgrade_due = true;
    }

    fn is_superblock_busy(&self) -> bool {
        self.update.is_some() || self.check.iter().any(MetadataCheck::is_at_superblocks)
    }

    /// Saves the cluster state in the background, unless the disk already has one at least as new.
    /// A failed write fences the store, like any other.
    ///
    /// # Errors
    /// [`MapRefused`] if the disk has no slots or the state does not fit.
    pub fn save_map(&mut self, order: MapOrder, body: &Bytes) -> Result<(), MapRefused> {
        if self.cx.layout.map.cells == 0 {
            return Err(MapRefused::NoRegion);
        }
        let bytes = body.len() as u64;
        let max_bytes = self.cx.layout.map_bytes_max();
        if bytes > max_bytes {
            return Err(MapRefused::TooLarge { bytes, max_bytes });
        }
        if !self.is_fenced() {
            self.backup.save(order, body, &mut self.cx);
        }
        Ok(())
    }

    /// Saves the header of a state that [`Self::save_map`] has refused as too large. The previous state
    /// remains, and [`Self::unsaved_map`] returns `order` once the header is durable.
    ///
    /// # Panics
    /// If the disk has no slots.
    pub fn save_map_header(&mut self, order: MapOrder, body: &Bytes) {
        assert!(self.cx.layout.map.cells > 0, "only a disk with slots finds a state too large");
        if !self.is_fenced() {
            self.backup.save(order, body, &mut self.cx);
        }
    }
}
