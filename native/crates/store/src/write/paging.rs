//! Loads the index pages that an op needs before it is admitted and applied.
//!
//! Most writes need none. A write that is newer than everything in a page cannot lose against it, and
//! with ample space it can reserve a cell without knowing whether the block has one.

use shoal_types::erasure::row_at;
use shoal_types::mutant;

use crate::index::{PageSummary, Pins};
use crate::store::Store;
use crate::write::change::{Assign, Change, PendingBody, Room};
use crate::write::commit::PendingOp;

/// An op skips its pages only while clients may write this many times the size of the data log. The
/// reservations of such ops then never make the disk look full.
const AMPLE_LOGS: u64 = 2;

impl Store {
    /// Decides which pages an op needs for its admission, and returns whether they are in memory.
    pub(crate) fn choose_pages(&mut self, op: &mut PendingOp) -> bool {
        op.skips_pages =
            matches!(&op.change, Change::Assign(assign) if self.may_skip_pages(assign));
        self.load_pages(op)
    }

    /// Returns whether an op can be admitted and applied without knowing what its blocks hold.
    fn may_skip_pages(&self, assign: &Assign) -> bool {
        let is_clear = assign.runs.iter().any(|run| matches!(run.body, PendingBody::Clear { .. }));
        let depends_on_content = is_clear
            || assign.expected_cell.is_some()
            || assign.room == Room::Flatten
            || assign.bypasses_log();
        !depends_on_content
            && self.has_ample_space(AMPLE_LOGS * self.data_log.cells() + assign.data_blocks())
    }

    /// Pins the pages that the op needs, and returns whether they are in memory.
    pub(crate) fn load_pages(&mut self, op: &mut PendingOp) -> bool {
        let Change::Assign(assign) = &op.change else { return true };
        if self.index_is_cached() {
            return true;
        }
        let state = &mut self.state;
        let Some(at) = state.tables.locate(assign.pg, assign.layer, 0) else { return true };
        let newest = state.tables.watermark_row(assign.volume, at.pg).newest;
        let mut pins = Pins::default();
        for run in &assign.runs {
            let version = run.stamp.version;
            let may_lose = !assign.forced && version <= newest;
            mutant!(LateWriteSkipsPage => let may_lose = false);
            if op.skips_pages && !may_lose {
                continue;
            }
            let is_needed = |page: &PageSummary| !op.skips_pages || page.version_max >= version;
            // The admission of a pending shard depends on the block that it will replace.
            let row = Some(row_at(run.block)).filter(|row| *row != run.block);
            for key in row
                .into_iter()
                .chain([run.block])
                .flat_map(|first| at.with(first).keys(run.blocks()))
            {
                state.index.load_key(key, is_needed, &mut pins);
            }
        }
        op.pins = pins;
        op.pins.is_ready()
    }
}
