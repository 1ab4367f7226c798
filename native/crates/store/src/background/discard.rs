//! Discards free space, so that an SSD need not preserve it in its garbage collection.
//!
//! A cell is free only once no durable root or log refers to it, so any free cell may be discarded.
//! One discard is in flight at a time, and its cells are withheld from the allocator meanwhile;
//! otherwise it could overtake a write to them.

use std::ops::Range;

use shoal_types::mutant;

use crate::io::IoKind;
use crate::ondisk::layout::{CELL_BYTES, SLOT_CELLS};
use crate::store::{IoUse, Store};

/// Shorter runs are not worth a command (1 MiB).
const RUN_CELLS_MIN: u64 = if cfg!(test) { SLOT_CELLS } else { 8 * SLOT_CELLS };
/// Longer ones are divided, because some disks serve nothing else meanwhile (32 MiB).
const RUN_CELLS_MAX: u64 = if cfg!(test) { 4 * SLOT_CELLS } else { 256 * SLOT_CELLS };
/// The shortest interval between two searches or commands, in milliseconds.
const PAUSE_MS: u64 = if cfg!(test) { 0 } else { 10 };

#[derive(Default)]
pub(crate) struct Discards {
    /// The part of the current zone that is left.
    rest: Range<u64>,
    /// The cells of the command in flight.
    pub in_flight: Option<Range<u64>>,
    next_at_ms: u64,
}

impl Store {
    /// Schedules a discard of all free space, like `fstrim`. The store does not remember across a
    /// restart which cells it has discarded.
    pub fn discard_free_space(&mut self) {
        self.state.space.forget_discards();
    }

    /// Returns when the next discard is due, in milliseconds. On a nearly full disk none is, because
    /// its cells may be needed meanwhile.
    pub(crate) fn discard_deadline(&self) -> Option<u64> {
        let discards = &self.discards;
        let is_due = self.budget.discard_rate > 0
            && discards.in_flight.is_none()
            && (!discards.rest.is_empty() || self.state.space.has_undiscarded())
            && self.background.closing.is_none()
            && self.has_ample_space(2 * RUN_CELLS_MAX + self.data_log.cells());
        is_due.then_some(discards.next_at_ms)
    }

    /// Issues the next discard if it is due.
    pub(crate) fn pump_discards(&mut self) {
        let now_ms = self.now_ms();
        if self.discard_deadline().is_none_or(|at_ms| now_ms < at_ms) {
            return;
        }
        let Self { discards, state, .. } = self;
        if discards.rest.is_empty() {
            discards.rest = state.space.take_undiscarded().expect("a discard is due");
        }
        discards.next_at_ms = now_ms + PAUSE_MS;
        let Some(run) = state.space.empty_run(discards.rest.clone(), RUN_CELLS_MIN) else {
            discards.rest = 0..0;
            return;
        };
        let run = run.start..run.end.min(run.start + RUN_CELLS_MAX);
        let (offset, len) = (run.start * CELL_BYTES, (run.end - run.start) * CELL_BYTES);
        discards.rest.start = run.end;
        discards.next_at_ms += len * 1000 / self.budget.discard_rate;
        state.space.withhold(&run, true);
        discards.in_flight = Some(run);
        mutant!(DiscardedCellsAllocated => self.release_discarded());
        self.counters.discarded_bytes += len;
        self.issue(IoUse::Discard, IoKind::Discard { offset, len });
    }

    /// Returns the cells of the completed discard to the allocator.
    pub(crate) fn release_discarded(&mut self) {
        if let Some(run) = self.discards.in_flight.take() {
            self.state.space.withhold(&run, false);
        }
    }
}
