//! Discards free space, so that an SSD need not preserve it in its garbage collection.
//!
//! A cell is free only once no durable root or log refers to it, so any free cell may be discarded.
//! One discard is in flight at a time, and its cells are withheld from the allocator meanwhile;
//! otherwise it could overtake a write to them.

use std::ops::Range;

use shoal_types::mutant;

use crate::context::{Context, IoUse};
use crate::io::IoKind;
use crate::ondisk::layout::{CELL_BYTES, SLOT_CELLS};
use crate::space::Space;
use crate::write::capacity::Capacity;

/// The shortest run of free cells that is worth a discard command (1 MiB).
const RUN_CELLS_MIN: u64 = if cfg!(test) { SLOT_CELLS } else { 8 * SLOT_CELLS };
/// The longest run of cells in one discard command (32 MiB). Longer ones are divided, because some
/// disks serve nothing else meanwhile.
const RUN_CELLS_MAX: u64 = if cfg!(test) { 4 * SLOT_CELLS } else { 256 * SLOT_CELLS };
/// The shortest interval between two searches or commands, in milliseconds.
const PAUSE_MS: u64 = if cfg!(test) { 0 } else { 10 };

#[derive(Default)]
pub(crate) struct Discards {
    /// The cells of the current zone that have not been searched for free space yet.
    rest: Range<u64>,
    /// The cells of the command in flight.
    in_flight: Option<Range<u64>>,
    next_at_ms: u64,
}

impl Discards {
    /// Returns the time at which the next discard is due, in milliseconds. On a nearly full disk none is, because
    /// its cells may be needed meanwhile.
    pub fn deadline(&self, capacity: &Capacity, cx: &Context) -> Option<u64> {
        let is_due = cx.budget.discard_rate > 0
            && self.in_flight.is_none()
            && (!self.rest.is_empty() || cx.state.space.has_undiscarded())
            && cx.closing.is_none()
            && capacity.has_ample_space(2 * RUN_CELLS_MAX + cx.layout.data_log.cells, cx);
        is_due.then_some(self.next_at_ms)
    }

    /// Issues the next discard of free space to the disk, if one is due.
    pub fn step(&mut self, capacity: &Capacity, cx: &mut Context) {
        if self.deadline(capacity, cx).is_none_or(|at_ms| cx.now_ms < at_ms) {
            return;
        }
        if self.rest.is_empty() {
            self.rest = cx.state.space.take_undiscarded().expect("a discard is due");
        }
        self.next_at_ms = cx.now_ms + PAUSE_MS;
        let Some(run) = cx.state.space.empty_run(self.rest.clone(), RUN_CELLS_MIN) else {
            self.rest = 0..0;
            return;
        };
        let run = run.start..run.end.min(run.start + RUN_CELLS_MAX);
        let offset = run.start * CELL_BYTES;
        let len = (run.end - run.start) * CELL_BYTES;
        self.rest.start = run.end;
        self.next_at_ms += len * 1000 / cx.budget.discard_rate;
        cx.state.space.withhold(&run, true);
        self.in_flight = Some(run);
        mutant!(DiscardedCellsAllocated => self.on_done(&mut cx.state.space));
        cx.counters.discarded_bytes += len;
        cx.out.issue(IoUse::Discard, IoKind::Discard { offset, len });
    }

    pub fn is_in_flight(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Returns the cells of the completed discard to the allocator.
    pub fn on_done(&mut self, space: &mut Space) {
        if let Some(run) = self.in_flight.take() {
            space.withhold(&run, false);
        }
    }

    #[cfg(test)]
    pub fn withheld_cells(&self) -> usize {
        self.in_flight.clone().map_or(0, Iterator::count)
    }
}
