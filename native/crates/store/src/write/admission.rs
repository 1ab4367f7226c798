//! Admission control: decides whether an op gets cells, log space and memory, has to wait, or fails
//! with `NoSpace`.
//!
//! The store calls it for each queued op in order, and carries out its verdict. It owns the
//! reservations of the admitted ops. Deletes and epoch changes need no cells and are always admitted
//! (docs/internals/store.md, "Admission").

use shoal_types::{BLOCK_BYTES, StoreError, WriteOrigin, mutant};

use crate::context::Context;
use crate::log::{Log, Logs};
use crate::ondisk::batch::header_cells;
use crate::write::apply::Draft;
use crate::write::capacity::{CHUNKS_PER_PAGE, Capacity, GROWTH_CELLS, soft_reserve};
use crate::write::change::{Assign, Change, PendingBody, Room};
use crate::write::queue::PendingOp;
use crate::write::shard_move::moved_run;
use crate::write::space_reservation::releases_cells;

/// Cells at the end of the data log that are reserved for the `Open` record of a start.
pub(crate) const OPEN_CELLS: u64 = 16;
/// Root fill level, in 32nds, up to which merges are admitted. It is higher than for client data,
/// because the upper layer keeps its entries until it is dropped.
const MERGE_SHARE: u64 = 25;
/// The root's fill level, in 32nds, up to which new tombstones are admitted. It is higher than for
/// data, because they may undo a rejected write.
const ZEROS_SHARE: u64 = 26;
/// The root's fill level, in 32nds, up to which tombstones that a resync copies are admitted. It is
/// higher again, because the other members have already accepted them.
const ZERO_COPIES_SHARE: u64 = 28;
/// The root's fill level, in 32nds, up to which the watermark rows that joins and discards add are
/// admitted.
const WATERMARKS_SHARE: u64 = 30;

/// Maximum number of blocks that the ops of one batch may cover. Forming the batch updates each
/// block and blocks the thread for about 2 ms. The batch size in bytes is no bound, because one
/// record can zero a whole run.
pub(crate) const BATCH_BLOCKS_MAX: u64 = 2048;

/// Free space counts as ample for an op that needs at most the free cells divided by this. Such an
/// op skips the exact accounting. The value for tests exercises both paths.
const AMPLE_SHARE: u64 = if cfg!(test) { 64 } else { 4096 };

/// What admission has to know about the background jobs.
pub(crate) trait Jobs {
    /// Returns whether a fold, a purge or a pack is running.
    fn is_running(&self) -> bool;
    /// Returns whether the running job needs space in the metadata log that no checkpoint can free.
    fn is_stuck(&self, meta_log: &Log) -> bool;
    /// Returns whether a purge or a pack is about to free cells.
    fn will_free_cells(&self) -> bool;
    /// Returns whether a change has to wait for the running pack.
    fn delays_admission(&self, change: &Change) -> bool;
    /// Returns whether a write has to wait for the fold, if `drafted` cells precede it in its batch.
    fn delays_write(&self, drafted: u64, logs: &Logs, cx: &Context) -> bool;
}

/// The next step of an op.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Admitted,
    /// The op is admitted, and its data must be written directly to new cells.
    WriteDirect,
    Wait,
    /// The op waits for space, so the store must request a fold.
    WaitForFold,
    Refused,
    /// The op would put this block into the log, although it fails its checksum.
    Corrupt(u64),
}

#[derive(Default)]
pub(crate) struct Admission {
    capacity: Capacity,
    /// Number of admitted ops in the queue that may release cells.
    releasers: u64,
    is_starved: bool,
}

impl Admission {
    pub fn capacity(&self) -> &Capacity {
        &self.capacity
    }

    /// Returns whether an op that cannot be refused waits for space that will never be freed.
    pub fn is_starved(&self) -> bool {
        self.is_starved
    }

    /// Decides the next step of an op. `is_first` means that every earlier op is already in the log.
    /// An admitted op must then be passed to [`Self::reserve`].
    pub fn admit(
        &mut self,
        op: &mut PendingOp,
        is_first: bool,
        jobs: &impl Jobs,
        logs: &Logs,
        cx: &mut Context,
    ) -> Verdict {
        if !op.choose_pages(&self.capacity, &logs.data, cx) || jobs.delays_admission(&op.change) {
            return Verdict::Wait;
        }
        let verdict = match &op.change {
            Change::Assign(assign) if assign.data_blocks() > 0 => {
                self.admit_data(op, &logs.data, cx)
            }
            Change::Assign(_) => self.admit_zeros(op, cx),
            change => self.admit_rows(change, cx),
        };
        if verdict != Verdict::WaitForFold || !is_first || may_get_space(op, jobs, logs, cx) {
            return verdict;
        }
        let Change::Assign(assign) = &mut op.change else { unreachable!("only blocks need cells") };
        if assign.room == Room::Reserved {
            // Later ops rely on this one, so none of them may take effect.
            self.is_starved = true;
            return Verdict::Wait;
        }
        if assign.is_duplicate(&cx.state) {
            // The store already has this write, and must never reject a duplicate of it.
            assign.runs.clear();
            return Verdict::Admitted;
        }
        Verdict::Refused
    }

    /// Counts what an admitted op needs as taken, until [`Self::release`].
    pub fn reserve(&mut self, op: &mut PendingOp, cx: &Context) {
        op.releases_cells = releases_cells(&op.change);
        op.rows = op.change.root_growth(&cx.state.tables);
        self.capacity.queued_cells += op.need;
        self.capacity.queued_rows += op.rows;
        self.releasers += u64::from(op.releases_cells);
    }

    /// Ends the reservations of an op that enters a batch. Returns the number of its cells.
    pub fn release(&mut self, op: &mut PendingOp) -> u64 {
        self.capacity.queued_rows = self.capacity.queued_rows.strict_sub(op.rows);
        self.releasers = self.releasers.strict_sub(op.releases_cells.into());
        self.release_cells(op)
    }

    /// Ends the reservation of an op's cells, and returns their number.
    pub fn release_cells(&mut self, op: &mut PendingOp) -> u64 {
        self.capacity.queued_cells = self.capacity.queued_cells.strict_sub(op.need);
        std::mem::take(&mut op.need)
    }

    /// Asserts that the ops which have left the queue returned all that was counted for them.
    pub fn assert_nothing_reserved(&self) {
        assert_eq!(self.capacity.queued_cells, 0, "an empty queue reserves no cell");
        assert_eq!(self.capacity.queued_rows, 0, "an empty queue reserves no table row");
        assert_eq!(self.releasers, 0, "an empty queue releases no cell");
    }

    /// Admits an op to the batch being formed, if the batch, the log and memory have room for it.
    pub fn admit_to_batch(
        &mut self,
        op: &PendingOp,
        draft: &Draft,
        jobs: &impl Jobs,
        logs: &Logs,
        cx: &Context,
    ) -> Verdict {
        if draft.blocks > 0 && draft.blocks + op.change.blocks() > BATCH_BLOCKS_MAX {
            return Verdict::Wait;
        }
        let inline = match &op.change {
            Change::Assign(assign) if !op.may_move => assign.data_blocks(),
            _ => 0,
        };
        if inline > 0 && jobs.delays_write(draft.data_cells, logs, cx) {
            return Verdict::Wait;
        }
        let headers = header_cells(draft.records.len() + op.change.record_bytes()) as u64;
        let cells = headers + draft.data_cells + inline;
        // Only an `Open` batch may have the maximum length (see `recovery::opening`).
        if cells >= logs.data.batch_cells_max() {
            assert!(draft.count > 0, "a single op always fits in a batch");
            return Verdict::Wait;
        }
        if logs.data.is_withheld(cells) {
            return Verdict::Wait;
        }
        let dirty = &cx.state.dirty;
        let over_budget = dirty.bytes() + inline * BLOCK_BYTES as u64 > cx.budget.dirty_bytes;
        if cells + OPEN_CELLS > logs.data.room() || (over_budget && !dirty.is_empty()) {
            self.is_starved = jobs.is_stuck(&logs.meta) && draft.count == 0;
            return Verdict::WaitForFold;
        }
        Verdict::Admitted
    }

    /// Admits an op that writes data, and chooses between the log and a direct write.
    fn admit_data(&self, op: &mut PendingOp, log: &Log, cx: &Context) -> Verdict {
        let Change::Assign(assign) = &op.change else { unreachable!("data is an `Assign`") };
        let data_blocks = assign.data_blocks();
        let bypasses_log = assign.bypasses_log();
        let free = self.cells_available(assign, cx);
        let fits_batch = !bypasses_log && data_blocks <= log.batch_cells_max() / 2;
        // With a log device, a direct write would delay the ops behind it by a seek.
        let prefers_log = cx.layout.pages.is_some() && fits_batch && assign.room != Room::Resync;
        let direct = (data_blocks >= assign.direct_blocks_min() && !prefers_log) || bypasses_log;
        if direct && data_blocks <= free && moved_run(assign).is_some() {
            // `take_pending_cells` decides whether the data has to be written at all.
            op.need = data_blocks;
            op.may_move = true;
            return Verdict::Admitted;
        }
        if direct && data_blocks <= free {
            return Verdict::WriteDirect;
        }
        // On a full disk, a large overwrite goes through the log if it fits in a batch.
        // With ample space, skip the per-block lookup and reserve one cell for every block until
        // the op is in the log.
        let ample = op.skips_pages || data_blocks * AMPLE_SHARE <= free;
        mutant!(OverCommit => let ample = false);
        let need = if ample { data_blocks } else { assign.cells_needed(self.releasers, &cx.state) };
        if !fits_batch || need > free {
            return Verdict::WaitForFold;
        }
        // The member has verified the data. The log needs more than its word, because one wrong checksum
        // there would make the whole batch look torn.
        if let Some(block) = assign.first_corrupt_block() {
            return Verdict::Corrupt(block);
        }
        op.need = need;
        Verdict::Admitted
    }

    /// Returns the number of cells that the data of an op may take.
    fn cells_available(&self, assign: &Assign, cx: &Context) -> u64 {
        let capacity = &self.capacity;
        let state = &cx.state;
        let reserve = soft_reserve(&cx.layout);
        let outstanding = state.reservations.outstanding();
        let leaving = |kept: u64| capacity.hard_free(cx).saturating_sub(kept + outstanding);
        let all_but = |kept: u64| capacity.cells_left(0, cx).saturating_sub(kept);
        let is_root_above =
            |share| capacity.metadata_full(cx) && capacity.zeros_fill_root(share, cx);
        match assign.room {
            Room::Reserved => capacity.cells_left(GROWTH_CELLS / 2, cx),
            // It only replaces existing data, so neither the index nor the root grows.
            _ if assign.bypasses_log() && assign.overwrites_only(state) => {
                capacity.cells_left(GROWTH_CELLS / 2, cx)
            }
            // This reaches furthest, because no other write may keep an undo from ending.
            _ if assign.must_replace_packed(state) => all_but(0),
            _ if assign.uses_reservation(state) => {
                if is_root_above(ZERO_COPIES_SHARE) {
                    0
                } else {
                    all_but(reserve / 4)
                }
            }
            Room::Flatten if self.enters_client_margin(assign, cx) => 0,
            Room::Merge if is_root_above(MERGE_SHARE) => 0,
            // This reaches further than a resync, but not as far as an overwrite of a shard.
            Room::Merge => all_but(reserve * 3 / 8),
            // A lost block had a cell before, and a takeover cannot finish without it.
            _ if assign.bypasses_log() => capacity.hard_free(cx),
            Room::Resync => leaving(reserve / 2),
            Room::Pending
                if leaving(reserve) < assign.data_blocks() && assign.overwrites_only(state) =>
            {
                all_but(reserve / 4)
            }
            Room::Pending | Room::Client | Room::Flatten => leaving(reserve),
        }
    }

    /// Returns whether an op would add blocks beyond the level at which a flatten must stop, so
    /// that some space remains for clients.
    fn enters_client_margin(&self, assign: &Assign, cx: &Context) -> bool {
        let blocks = cx.layout.cells.cells - soft_reserve(&cx.layout);
        let margin = blocks / WriteOrigin::FLATTEN_MARGIN_SHARE;
        self.capacity.free_blocks_soft(cx) < margin + assign.data_blocks()
            && !assign.overwrites_only(&cx.state)
    }

    /// Admits an op that writes no data.
    ///
    /// Zeros need no cells, but a tombstone for an absent block grows the index. `Clear` creates no
    /// such tombstones, so it is rejected only if the store holds nothing of the volume in this PG
    /// and the tables have no room for its row. Heads rely on that (docs/internals/protocol.md, "No
    /// space"). Other zeros get the highest limits, because a head may need them to undo a write.
    fn admit_zeros(&self, op: &mut PendingOp, cx: &Context) -> Verdict {
        let rows = op.change.root_growth(&cx.state.tables);
        let Change::Assign(assign) = &op.change else { unreachable!("zeros are an `Assign`") };
        if cx.state.tables.live_layer(assign.layer).is_none() {
            return Verdict::Admitted;
        }
        if assign.room == Room::Reserved {
            // The index grows at most by the writes in flight, or by what an earlier op was admitted for.
            return self.admit_if_rows_fit(rows, 31, cx);
        }
        let max_pages = assign.zero_chunks().div_ceil(CHUNKS_PER_PAGE);
        let by_head = max_pages > 0 && assign.room != Room::Resync;
        let (growth, share) = if by_head { (GROWTH_CELLS / 2, 31) } else { (0, WATERMARKS_SHARE) };
        // `Pass` may have to undo zeros that were refused at their own limit.
        let is_pass = assign.runs.iter().any(|run| matches!(run.body, PendingBody::Pass { .. }));
        let growth = if is_pass && by_head { GROWTH_CELLS * 3 / 4 } else { growth };
        let pages_share = if by_head && !is_pass { ZEROS_SHARE } else { ZERO_COPIES_SHARE };
        let full = max_pages > 0 && self.capacity.zeros_fill_root(pages_share, cx);
        let free = if full { 0 } else { self.capacity.cells_left(growth, cx) };
        let need = if max_pages <= free { max_pages } else { assign.growth_of_zeros(&cx.state) };
        if need > free || !self.capacity.rows_fit(rows, share, cx) {
            return Verdict::WaitForFold;
        }
        op.need = need;
        Verdict::Admitted
    }

    /// Admits a change that adds only table rows. Epochs are always admitted, because a deposed
    /// head must be fenced.
    fn admit_rows(&self, change: &Change, cx: &Context) -> Verdict {
        let share = match change {
            Change::OpenLayer { .. } => 28,
            Change::Raise(raise) if !raise.watermarks.is_empty() || !raise.newest.is_empty() => {
                WATERMARKS_SHARE
            }
            _ => return Verdict::Admitted,
        };
        self.admit_if_rows_fit(change.root_growth(&cx.state.tables), share, cx)
    }

    fn admit_if_rows_fit(&self, rows: u64, share: u64, cx: &Context) -> Verdict {
        if self.capacity.rows_fit(rows, share, cx) { Verdict::Admitted } else { Verdict::Refused }
    }
}

/// Returns the error with which a change that does not fit is refused. An uncommitted erasure-coded
/// overwrite may get `Busy`, because such writes share three quarters of the reserve.
pub(crate) fn refusal_of(change: &Change, cx: &Context) -> StoreError {
    let Change::Assign(assign) = change else { return StoreError::NoSpace };
    let fits_alone = assign.room == Room::Pending
        && (1..=soft_reserve(&cx.layout) * 3 / 4).contains(&assign.data_blocks())
        && assign.overwrites_only(&cx.state);
    if fits_alone { StoreError::Busy } else { StoreError::NoSpace }
}

/// Returns whether a job may still free cells for `op`. An op that finds no space waits once, until
/// the records that were in the log at that time have been folded.
fn may_get_space(op: &mut PendingOp, jobs: &impl Jobs, logs: &Logs, cx: &Context) -> bool {
    // A flatten retries later, and must not delay the ops behind it.
    if op.change.is_in(Room::Flatten) || jobs.is_stuck(&logs.meta) {
        return false;
    }
    let may_free = cx.state.space.quarantined() > 0 || cx.state.dirty.may_free();
    if op.waits_for.is_none() && (may_free || jobs.is_running()) {
        op.waits_for = Some(logs.data.formed_end());
    }
    op.waits_for.is_some_and(|end| logs.data.tail().lsn < end) || jobs.will_free_cells()
}
