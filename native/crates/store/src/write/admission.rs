//! Admission control: decides whether an op gets cells, log space and memory, has to wait, or fails
//! with `NoSpace`.
//!
//! The commit queue calls it for each op in order. Deletes and epoch changes need no cells and are
//! always admitted (docs/internals/store.md, "Admission").

use shoal_types::{BLOCK_BYTES, Reservation, WriteOrigin, mutant};

use crate::index::Key;
use crate::ondisk::batch::header_cells;
use crate::ondisk::layout::CELL_BYTES;
use crate::ondisk::root::{self, INDEX_REF_BYTES};
use crate::space::Reservations;
use crate::state::State;
use crate::state::dirty::{Content, DirtyBlock};
use crate::store::Store;
use crate::write::change::{Assign, Change, DIRECT_BLOCKS_MIN, PendingBody, Room};
use crate::write::commit::{Draft, PendingOp};
use crate::write::shard_move::moved_run;

/// Cells at the end of the data log that are reserved for the `Open` record of a start.
pub(crate) const OPEN_CELLS: u64 = 16;
/// New client blocks must leave 1/64 of the cells free. Half of that is for resyncs, so that a full
/// disk can still catch up. The other half is for the index, which also grows on overwrites.
const SOFT_RESERVE_SHARE: u64 = 64;
/// Minimum number of entries per index page, reached when all have the maximum length.
pub(crate) const CHUNKS_PER_PAGE: u64 = 4;
/// Cells reserved for new index and checksum pages, in addition to the estimate for dirty chunks.
const GROWTH_CELLS: u64 = 64;
/// Root fill level, in 32nds, up to which client data is admitted.
const DATA_SHARE: u64 = 24;
/// The same limit for packing, which lengthens entries and must leave room for client data.
const PACK_SHARE: u64 = 20;
/// The same limit for merges, whose upper layer keeps its entries until it is dropped.
const MERGE_SHARE: u64 = 25;
/// The same limit for new tombstones. It is higher because they may undo a rejected write.
const ZEROS_SHARE: u64 = 26;
/// The same limit for tombstones copied by a resync, which the other members already accepted.
const ZERO_COPIES_SHARE: u64 = 28;
/// The same limit for the watermark rows that joins and discards add.
const WATERMARKS_SHARE: u64 = 30;

/// Maximum number of blocks that the ops of one batch may cover. Forming the batch looks up each
/// block and blocks the thread for about 2 ms. The batch size in bytes is no bound, because one
/// record can zero a whole run.
pub(crate) const BATCH_BLOCKS_MAX: u64 = 2048;

/// Space is ample for an op that needs at most 1/N of the free cells. The test value exercises both
/// the ample and the exact path.
const AMPLE_SHARE: u64 = if cfg!(test) { 64 } else { 4096 };

pub(crate) enum Admission {
    Admitted,
    /// An index page is being read, or a fold or purge may free space.
    Wait,
    Refused,
}

impl Store {
    /// Returns the number of new blocks that clients may still write.
    ///
    /// This is the free space above the soft reserve, plus what the next fold and checkpoint will
    /// release. A write that arrives before that space is released waits for it, so a disk that is
    /// overwritten faster than it folds does not appear full.
    ///
    /// The space that thick volumes have reserved does not count.
    pub fn free_blocks_soft(&self) -> u64 {
        self.free_blocks_with_reserved().saturating_sub(self.state.reservations.outstanding())
    }

    /// Replaces the reservations of thick volumes. The driver must call this before the first write.
    pub fn set_reservations(&mut self, all: &[Reservation]) {
        self.state.reservations = Reservations::new(all, |layer| self.state.cells_held(layer));
    }

    /// Returns the number of blocks by which the reservations exceed the free space.
    pub(crate) fn reservation_shortfall(&self) -> u64 {
        // Blocks that have not been folded yet count both as taken and as outstanding.
        let State { reservations, dirty, tables, .. } = &self.state;
        let missing = reservations.outstanding().saturating_sub(self.free_blocks_with_reserved());
        if missing == 0 {
            return 0;
        }
        let is_reserved = |layer| {
            tables.layer(layer).is_some_and(|row| reservations.has_layer(row.volume, row.layer))
        };
        let chunks = dirty.from(Key::MIN).filter(|(key, _)| is_reserved(key.chunk.layer));
        let blocks = chunks.flat_map(|(_, chunk)| chunk.iter());
        let has_new_cell =
            |block: &DirtyBlock| block.reserves || matches!(block.content, Content::Direct { .. });
        missing.saturating_sub(blocks.filter(|(_, block)| has_new_cell(block)).count() as u64)
    }

    fn free_blocks_with_reserved(&self) -> u64 {
        if self.metadata_full() {
            return 0;
        }
        let reclaimable = self.state.space.quarantined() + self.state.dirty.reclaimable();
        let taken = self.reserved_cells() + self.soft_reserve();
        (self.state.space.free() + reclaimable).saturating_sub(taken)
    }

    /// Returns an upper bound of [`Self::free_blocks_soft`] on an empty store.
    pub fn capacity_blocks(&self) -> u64 {
        self.layout.cells.cells - self.soft_reserve()
    }

    pub(crate) fn soft_reserve(&self) -> u64 {
        self.layout.cells.cells / SOFT_RESERVE_SHARE
    }

    /// Reserves cells for an op and, if it is a large write, starts writing its data. `first` means
    /// that every earlier op is already in the log.
    pub(crate) fn admit(&mut self, op: &mut PendingOp, first: bool) -> Admission {
        if !self.choose_pages(op) || self.is_being_packed(&op.change) {
            return Admission::Wait;
        }
        let assign = match &mut op.change {
            Change::Assign(assign) => assign,
            change => return self.admit_rows(change),
        };
        let data_blocks = assign.data_blocks();
        if data_blocks == 0 {
            return self.admit_zeros(op, first);
        }
        let bypasses_log = assign.bypasses_log();
        let free = self.cells_available(assign);
        let fits_batch = !bypasses_log && data_blocks <= self.data_log.batch_cells_max() / 2;
        // With a log device, a direct write would delay the ops behind it by a seek.
        let prefers_log = self.layout.pages.is_some() && fits_batch && assign.room != Room::Resync;
        let direct = (data_blocks >= DIRECT_BLOCKS_MIN && !prefers_log) || bypasses_log;
        if direct && data_blocks <= free && moved_run(assign).is_some() {
            // `take_pending_cells` decides whether the data has to be written at all.
            op.need = data_blocks;
            op.may_move = true;
            self.commits.queued_need += data_blocks;
            return Admission::Admitted;
        }
        if direct && data_blocks <= free {
            op.direct_left = self.write_direct(op.number, assign);
            return Admission::Admitted;
        }
        // On a full disk, a large overwrite goes through the log if it fits in a batch.
        // With ample space, skip the per-block lookup and reserve one cell for every block until
        // the op is in the log.
        let ample = op.skips_pages || data_blocks * AMPLE_SHARE <= free;
        mutant!(OverCommit => let ample = false);
        let need = if ample { data_blocks } else { self.cells_needed(assign) };
        if fits_batch && (need == 0 || need <= free) {
            op.need = need;
            self.commits.queued_need += need;
            return Admission::Admitted;
        }
        self.wait_or_refuse(op, first)
    }

    /// Returns whether clients may write `cells` new blocks, and the root is below all of its limits.
    pub(crate) fn has_ample_space(&self, cells: u64) -> bool {
        let kept = self.soft_reserve() + self.state.reservations.outstanding();
        self.cells_left(0) >= cells + kept && !self.zeros_fill_root(DATA_SHARE)
    }

    /// Returns the number of cells that the pack job may take. It may use all reserves, because it
    /// frees more than it takes, and ops that lack space wait for it.
    pub(crate) fn cells_for_packing(&self) -> u64 {
        if self.zeros_fill_root(PACK_SHARE) { 0 } else { self.cells_left(0) }
    }

    /// Returns the number of cells that the data of an op may take.
    fn cells_available(&self, assign: &Assign) -> u64 {
        let outstanding = self.state.reservations.outstanding();
        let leaving = |reserve: u64| self.hard_free().saturating_sub(reserve + outstanding);
        match assign.room {
            Room::Reserved => self.cells_left(GROWTH_CELLS / 2),
            // It only replaces existing data, so neither the index nor the root grows.
            _ if assign.bypasses_log() && self.overwrites_only(assign) => {
                self.cells_left(GROWTH_CELLS / 2)
            }
            // This reaches furthest, because no other write may keep an undo from ending.
            _ if self.must_replace_packed(assign) => self.cells_left(0),
            _ if self.uses_reservation(assign) => {
                let is_root_full = self.metadata_full() && self.zeros_fill_root(ZERO_COPIES_SHARE);
                let kept = self.soft_reserve() / 4;
                if is_root_full { 0 } else { self.cells_left(0).saturating_sub(kept) }
            }
            Room::Flatten if self.enters_client_margin(assign) => 0,
            Room::Merge if self.metadata_full() && self.zeros_fill_root(MERGE_SHARE) => 0,
            // This reaches further than a resync, but not as far as an overwrite of a shard.
            Room::Merge => self.cells_left(0).saturating_sub(self.soft_reserve() * 3 / 8),
            // A lost block had a cell before, and a takeover cannot finish without it.
            _ if assign.bypasses_log() => self.hard_free(),
            Room::Resync => leaving(self.soft_reserve() / 2),
            Room::Pending
                if leaving(self.soft_reserve()) < assign.data_blocks()
                    && self.overwrites_only(assign) =>
            {
                self.cells_left(0).saturating_sub(self.soft_reserve() / 4)
            }
            Room::Pending | Room::Client | Room::Flatten => leaving(self.soft_reserve()),
        }
    }

    /// Returns whether an op writes what a thick volume has reserved. A client's write may go to a layer
    /// below the top, during a snapshot or a merge.
    fn uses_reservation(&self, assign: &Assign) -> bool {
        let reservations = &self.state.reservations;
        match assign.room {
            _ if assign.bypasses_log() => false,
            Room::Client | Room::Pending => reservations.has_volume(assign.volume),
            Room::Flatten | Room::Resync => reservations.has_layer(assign.volume, assign.layer),
            Room::Merge | Room::Reserved => false,
        }
    }

    /// Returns whether an op would add blocks to the part of the store that a flatten leaves to clients.
    fn enters_client_margin(&self, assign: &Assign) -> bool {
        let margin = self.capacity_blocks() / WriteOrigin::FLATTEN_MARGIN_SHARE;
        self.free_blocks_soft() < margin + assign.data_blocks() && !self.overwrites_only(assign)
    }

    /// Admits an op that writes no data.
    ///
    /// Zeros need no cells, but a tombstone for an absent block grows the index. `Clear` creates no
    /// such tombstones, so it is rejected only if the store holds nothing of the volume in this PG
    /// and the tables have no room for its row. Heads rely on that (docs/internals/protocol.md, "No
    /// space"). Other zeros get the highest limits, because a head may need them to undo a write.
    fn admit_zeros(&mut self, op: &mut PendingOp, first: bool) -> Admission {
        let rows = self.state.tables.growth(&op.change);
        let Change::Assign(assign) = &op.change else { unreachable!("zeros are an `Assign`") };
        if self.state.tables.live_layer(assign.layer).is_none() {
            return Admission::Admitted;
        }
        let max_pages = assign.zero_chunks().div_ceil(CHUNKS_PER_PAGE);
        if assign.room == Room::Reserved {
            // The index grows at most by the writes in flight, or by what an earlier op was admitted for.
            return if self.rows_fit(rows, 31) { Admission::Admitted } else { Admission::Refused };
        }
        let by_head = max_pages > 0 && assign.room != Room::Resync;
        let (growth, share) = if by_head { (GROWTH_CELLS / 2, 31) } else { (0, WATERMARKS_SHARE) };
        // `Pass` may have to undo zeros that were refused at their own limit.
        let is_pass = assign.runs.iter().any(|run| matches!(run.body, PendingBody::Pass { .. }));
        let growth = if is_pass && by_head { GROWTH_CELLS * 3 / 4 } else { growth };
        let pages_share = if by_head && !is_pass { ZEROS_SHARE } else { ZERO_COPIES_SHARE };
        let full = max_pages > 0 && self.zeros_fill_root(pages_share);
        let free = if full { 0 } else { self.cells_left(growth) };
        let need = if max_pages <= free { max_pages } else { self.growth_of_zeros(assign) };
        if (need == 0 || need <= free) && self.rows_fit(rows, share) {
            op.need = need;
            self.commits.queued_need += need;
            return Admission::Admitted;
        }
        self.wait_or_refuse(op, first)
    }

    /// Returns whether the root has reached the limit for tombstones. Dirty chunks, which are in no
    /// page yet, count too.
    fn zeros_fill_root(&self, share: u64) -> bool {
        let pending_pages =
            self.state.dirty.chunk_count() / CHUNKS_PER_PAGE + self.commits.queued_need;
        self.root_bytes() + pending_pages * INDEX_REF_BYTES > self.root_room() / 32 * share
    }

    fn wait_or_refuse(&mut self, op: &mut PendingOp, first: bool) -> Admission {
        if !first || self.space_may_be_freed(op) {
            self.request_fold();
            return Admission::Wait;
        }
        if matches!(&op.change, Change::Assign(assign) if assign.room == Room::Reserved) {
            // Later ops rely on this one, so none of them may take effect.
            self.background.starved = true;
            return Admission::Wait;
        }
        if let Change::Assign(assign) = &mut op.change
            && self.is_duplicate(assign)
        {
            // The store already has this write, and must never reject a duplicate of it.
            assign.runs.clear();
            return Admission::Admitted;
        }
        Admission::Refused
    }

    /// Returns whether the batch, the log and memory have room for one more op. Requests a fold if
    /// the log or memory is full.
    pub(crate) fn fits(&mut self, draft: &Draft, op: &PendingOp) -> bool {
        if draft.blocks > 0 && draft.blocks + op.change.blocks() > BATCH_BLOCKS_MAX {
            return false;
        }
        let inline = match &op.change {
            Change::Assign(assign) if !op.may_move => assign.data_blocks(),
            _ => 0,
        };
        if inline > 0 && self.delays_write(draft.data_cells) {
            return false;
        }
        let headers = header_cells(draft.records.len() + op.change.record_bytes()) as u64;
        let cells = headers + draft.data_cells + inline;
        // Only an `Open` batch may have the maximum length (see `recovery::opening`).
        if cells >= self.data_log.batch_cells_max() {
            assert!(draft.count > 0, "a single op always fits in a batch");
            return false;
        }
        let dirty = &self.state.dirty;
        let over_budget = dirty.bytes() + inline * BLOCK_BYTES as u64 > self.budget.dirty_bytes;
        let full = cells + OPEN_CELLS > self.data_log.room() || (over_budget && !dirty.is_empty());
        if full {
            self.background.starved = self.is_stuck() && draft.count == 0;
            self.request_fold();
        }
        !full
    }

    /// Returns the number of cells available for data, ignoring the soft reserve.
    fn hard_free(&self) -> u64 {
        if self.metadata_full() { 0 } else { self.cells_left(0) }
    }

    /// Returns the number of unreserved cells, plus `growth` cells of the growth reserve.
    fn cells_left(&self, growth: u64) -> u64 {
        (self.state.space.free() + growth).saturating_sub(self.reserved_cells())
    }

    fn reserved_cells(&self) -> u64 {
        let state = &self.state;
        // A checkpoint may write new images of all pages, and split many, before it frees the old.
        let expected = state.index.pages_expected();
        let pages = 3 * expected - state.index.page_count() + self.layout.crc_pages();
        let pages = pages.saturating_sub(self.background.retired.len() as u64);
        let pages = pages.saturating_sub(state.space.free_on_log());
        let growth = state.dirty.chunk_count() / CHUNKS_PER_PAGE + GROWTH_CELLS;
        state.dirty.reserved() + self.commits.queued_need + pages + growth
    }

    /// Returns whether the root is at its limit, so that no new blocks are admitted.
    pub(crate) fn metadata_full(&self) -> bool {
        self.root_bytes() > self.root_bytes_max()
    }

    /// Returns the expected size of the next root in bytes, including rows that queued ops will add.
    pub(crate) fn root_bytes(&self) -> u64 {
        let state = &self.state;
        state.index.pages_expected() * INDEX_REF_BYTES
            + root::bytes_for_disk(&self.layout)
            + state.tables.bytes()
            + state.layer_savings.len() as u64 * root::LAYER_BLOCKS_BYTES
            + self.commits.queued_rows
    }

    /// Returns the root size up to which client data is admitted. The rest is for layers, joins and
    /// page splits.
    pub(crate) fn root_bytes_max(&self) -> u64 {
        self.root_room() / 32 * DATA_SHARE
    }

    fn root_room(&self) -> u64 {
        self.layout.root_bytes() - CELL_BYTES
    }

    /// Admits a change that adds only table rows. Epochs are always admitted, because a deposed
    /// head must be fenced.
    fn admit_rows(&self, change: &Change) -> Admission {
        let share = match change {
            Change::OpenLayer { .. } => 28,
            Change::Raise(raise) if !raise.watermarks.is_empty() || !raise.newest.is_empty() => {
                WATERMARKS_SHARE
            }
            _ => return Admission::Admitted,
        };
        let fits = self.rows_fit(self.state.tables.growth(change), share);
        if fits { Admission::Admitted } else { Admission::Refused }
    }

    /// Returns whether `rows` more bytes keep the root within `share` 32nds of its capacity.
    fn rows_fit(&self, rows: u64, share: u64) -> bool {
        rows == 0 || self.root_bytes() + rows <= self.root_room() / 32 * share
    }

    /// Returns whether a fold or purge may still free cells for `op`. An op that finds no space
    /// waits once, until the records that were in the log at that time have been folded.
    fn space_may_be_freed(&self, op: &mut PendingOp) -> bool {
        // A flatten retries later, and must not delay the ops behind it.
        let is_flatten =
            matches!(&op.change, Change::Assign(assign) if assign.room == Room::Flatten);
        if is_flatten || self.is_stuck() {
            return false;
        }
        let end = self.commits.formed_end(self.data_log.head);
        let may_free = self.state.space.quarantined() > 0 || self.state.dirty.may_free();
        let tail = self.data_log.tail.lsn;
        if op.waits_for.is_none() && (may_free || self.background.is_running()) {
            op.waits_for = Some(end);
        }
        op.waits_for.is_some_and(|end| tail < end)
            || self.background.purge_is_pending()
            || self.pack_holds_cells()
    }
}
