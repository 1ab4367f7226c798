//! Computes how many cells an op has to reserve at admission.
//!
//! A fold must never find the disk full. An op's reservation therefore has to cover what its blocks
//! need when it is applied, regardless of the folds and earlier ops that run in between.
//! `Store::form_batch` asserts this.

use shoal_types::erasure::row_at;
use shoal_types::mutant;

use crate::index::Place;
use crate::state::dirty::Content;
use crate::state::{BlockAt, CHUNK, Newest};
use crate::store::Store;
use crate::write::admission::CHUNKS_PER_PAGE;
use crate::write::change::{Assign, Change, PendingBody, PendingRun};

impl Store {
    /// Returns the number of cells to reserve for an op whose data goes through the log.
    pub(crate) fn cells_needed(&self, assign: &Assign) -> u64 {
        let tables = &self.state.tables;
        let Some(at) = tables.locate(assign.pg, assign.layer, 0) else {
            return assign.data_blocks();
        };
        // Earlier ops in the queue may release the cells that these blocks have now. The count is
        // exact only if there are none.
        let uncertain = self.commits.queued_releasers() > 0 || repeats_a_block(assign);
        mutant!(OverCommit => let uncertain = false);
        if uncertain {
            return assign.data_blocks();
        }
        let data = assign.runs.iter().filter(|r| matches!(r.body, PendingBody::Data { .. }));
        let blocks = data.flat_map(|r| r.block..r.block + r.blocks());
        blocks.filter(|block| self.needs_cell(at.with(*block))).count() as u64
    }

    /// Returns whether every block that the op writes data to already holds data that is not packed.
    /// For a pending shard, that is the block which it will replace.
    pub(crate) fn overwrites_only(&self, assign: &Assign) -> bool {
        let tables = &self.state.tables;
        let Some(at) = tables.locate(assign.pg, assign.layer, 0) else { return false };
        let holds_data = |block| match self.state.newest(at.with(block)) {
            Newest::Dirty(block) => block.content.is_data(),
            Newest::Indexed(found) => matches!(found.place, Place::Cell(_)),
            Newest::Nothing | Newest::NotCached => false,
        };
        let data = assign.runs.iter().filter(|r| matches!(r.body, PendingBody::Data { .. }));
        data.flat_map(|r| r.block..r.block + r.blocks()).map(row_at).all(holds_data)
    }

    /// Returns whether the head cannot give the op up, and it needs cells because the data that it
    /// replaces is packed.
    pub(crate) fn must_replace_packed(&self, assign: &Assign) -> bool {
        mutant!(UndoWithoutReserve => return false);
        if !assign.is_undo && !assign.bypasses_log() {
            return false;
        }
        let Some(at) = self.state.tables.locate(assign.pg, assign.layer, 0) else { return false };
        let is_packed = |block| match self.state.newest(at.with(block)) {
            Newest::Indexed(found) => matches!(found.place, Place::Packed { .. }),
            Newest::Dirty(_) | Newest::Nothing | Newest::NotCached => false,
        };
        assign.runs.iter().flat_map(|r| r.block..r.block + r.blocks()).map(row_at).any(is_packed)
    }

    /// Returns whether the op duplicates a write that the store has already applied or superseded.
    pub(crate) fn is_duplicate(&self, assign: &Assign) -> bool {
        let tables = &self.state.tables;
        let Some(at) = tables.locate(assign.pg, assign.layer, 0) else { return false };
        let watermark = tables.watermark_row(assign.volume, at.pg).watermark;
        let is_stale = |run: &PendingRun| {
            run.stamp.version <= watermark
                || (run.block..run.block + run.blocks())
                    .all(|block| !self.state.is_older(at.with(block), run.stamp))
        };
        assign.raise.is_some() && !assign.forced && assign.runs.iter().all(is_stale)
    }

    /// Returns the number of pages by which the op's tombstones may grow the index.
    pub(crate) fn growth_of_zeros(&self, assign: &Assign) -> u64 {
        let at = self.state.tables.locate(assign.pg, assign.layer, 0);
        let is_new = |at: BlockAt| {
            matches!(self.state.newest(at), Newest::NotCached) || self.state.is_absent(at)
        };
        let mut chunks = 0;
        for run in assign.runs.iter().filter(|run| run.is_marker()) {
            let mut last = None;
            for block in run.block..run.block + run.blocks() {
                let chunk = block / CHUNK;
                let grows = || at.is_none_or(|at| is_new(at.with(block)));
                if last != Some(chunk) && grows() {
                    last = Some(chunk);
                    chunks += 1;
                }
            }
        }
        u64::div_ceil(chunks, CHUNKS_PER_PAGE)
    }

    /// Returns false if the block has a cell to overwrite, or inherits the reservation of an
    /// earlier dirty write.
    fn needs_cell(&self, at: BlockAt) -> bool {
        mutant!(OverCommit => return self.state.has_cell(at) != Ok(true));
        match self.state.newest(at) {
            Newest::Dirty(block) => !matches!(block.content, Content::Inline { .. }),
            Newest::Indexed(found) => !matches!(found.place, Place::Cell(_)),
            Newest::Nothing | Newest::NotCached => true,
        }
    }

    /// Returns whether folding a block that is written now may need a new cell. `has_cell` is
    /// whether the index is known to have one for it.
    pub(crate) fn reserves(&self, at: BlockAt, has_cell: bool) -> bool {
        let key = at.key();
        let planned = self.fold_has_planned(key);
        let Some(old) = self.state.dirty.get(key, at.bit()) else {
            // A fold does not affect blocks that are not dirty.
            return !has_cell;
        };
        if self.fold_owns(key, old.lsn) {
            // After the running fold, the block has a cell exactly if the old content is data.
            return !old.content.is_data();
        }
        match old.content {
            Content::Inline { .. } => old.reserves && (planned || !has_cell),
            // If the chunk is already planned, it is unknown here whether the block keeps its cell.
            _ => planned || !has_cell,
        }
    }
}

/// Returns whether the change may release cells, or reservations, of blocks that later ops write.
pub(crate) fn releases_cells(change: &Change) -> bool {
    match change {
        Change::Assign(assign) => {
            assign.runs.iter().any(|run| !matches!(run.body, PendingBody::Data { .. }))
        }
        Change::DropPg { .. } => true,
        Change::Raise(_)
        | Change::SplitPg(_)
        | Change::OpenLayer { .. }
        | Change::DeleteLayer { .. }
        | Change::ForgetLayer { .. } => false,
    }
}

/// Returns whether a resync copy may list a block twice, so that one item could see the effect of
/// another.
fn repeats_a_block(assign: &Assign) -> bool {
    let ends = |run: &PendingRun| run.block + run.blocks();
    !assign.runs.is_sorted_by(|a, b| ends(a) <= b.block)
}
