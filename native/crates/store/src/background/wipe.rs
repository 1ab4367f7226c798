//! Overwrites what deleted layers have left on the disk: the free cells, and the free part of the
//! data log (docs/internals/encryption.md, rule K9).
//!
//! The store does not know which free cells a layer has ever used, so a pass visits all of them. It
//! reads each window first and writes only the cells that are not zero, which spares a flash drive
//! and does not fill a thin pool. One command is in flight at a time. Nothing is persisted, so a
//! start begins again.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use shoal_types::cipher::is_hole;
use shoal_types::{AlignedBuf, LayerId, VolumeId, mutant};

use crate::background::Background;
use crate::context::{Context, IoUse};
use crate::io::{Device, IoKind};
use crate::log::Log;
use crate::ondisk::layout::CELL_BYTES;
use crate::write::capacity::Capacity;

/// The most cells in one command (1 MiB).
const WINDOW_CELLS: u64 = if cfg!(test) { 16 } else { 256 };
/// The most windows without a free cell that one step skips.
const SKIPPED_WINDOWS_MAX: u64 = 1024;
/// While the store has other work, each command is followed by a pause this many times as long.
const PAUSE_FACTOR: u64 = 3;

/// Asks to overwrite the remains of the layers of `volume` that are older than `root`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WipeOrder {
    /// The volume.
    pub volume: VolumeId,
    /// The oldest layer that the volume still has.
    pub root: LayerId,
}

/// How far a [`WipeOrder`] has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WipeProgress {
    /// It is 100 only once all zeros are durable.
    pub percent: u8,
    /// Whether the pass waits because the disk is too full to withhold cells from its clients.
    pub lacks_space: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Waits until the cells of all deleted layers are released.
    Purging,
    /// Waits until the log's tail has reached `end`, which frees the pinned cells too.
    Folding { end: u64 },
    /// Visits the cells of the ring that the LSNs `next..end` will take.
    Log { next: u64, end: u64 },
    /// Visits the free cells from `next` on.
    Cells { next: u64 },
    /// A cell that was reused is skipped, and its new content may still be in the drive's cache.
    Syncing,
}

enum Command {
    Read,
    /// A write to the log, or to these withheld cells.
    Write(Option<Range<u64>>),
    Sync,
}

struct Pass {
    orders: BTreeSet<WipeOrder>,
    phase: Phase,
    /// Whether each cell from the phase's `next` on may hold data. It is empty before a read.
    window: Vec<bool>,
    lacks_space: bool,
}

#[derive(Default)]
pub(crate) struct Wipes {
    waiting: BTreeSet<WipeOrder>,
    done: BTreeSet<WipeOrder>,
    pass: Option<Pass>,
    /// The command in flight, and the time of its start in milliseconds.
    in_flight: Option<(Command, u64)>,
    has_seen_op: bool,
    pause_until_ms: Option<u64>,
}

impl Wipes {
    /// Replaces the orders. An order that stays keeps its progress.
    pub fn set_orders(&mut self, orders: &BTreeSet<WipeOrder>) {
        self.done.retain(|order| orders.contains(order));
        self.waiting = orders - &self.done;
        if let Some(pass) = &mut self.pass {
            pass.orders.retain(|order| self.waiting.remove(order));
        }
    }

    pub fn progress(&self, order: WipeOrder, cx: &Context) -> WipeProgress {
        let Some(pass) = self.pass.as_ref().filter(|pass| pass.orders.contains(&order)) else {
            let percent = if self.done.contains(&order) { 100 } else { 0 };
            return WipeProgress { percent, lacks_space: false };
        };
        let region = cx.layout.cells;
        let percent = match pass.phase {
            Phase::Purging | Phase::Folding { .. } | Phase::Log { .. } => 0,
            Phase::Cells { next } => (99 * (next - region.first) / region.cells) as u8,
            Phase::Syncing => 99,
        };
        WipeProgress { percent, lacks_space: pass.lacks_space }
    }

    /// Returns whether a pass is running. It would skip the cells that a discard withholds.
    pub fn is_running(&self) -> bool {
        self.pass.is_some()
    }

    /// Records that the store has other work.
    pub fn on_op(&mut self) {
        self.has_seen_op = true;
    }

    /// Returns the end of the pause between two commands, in milliseconds.
    pub fn deadline(&self, cx: &Context) -> Option<u64> {
        self.pause_until_ms.filter(|until| cx.now_ms < *until)
    }

    /// Advances the pass, or begins one. Call it before the next background job is chosen. Returns
    /// whether it made progress.
    pub fn step(
        &mut self,
        background: &mut Background,
        capacity: &Capacity,
        log: &mut Log,
        cx: &mut Context,
    ) -> bool {
        let is_unused = self.pass.is_none() && self.waiting.is_empty();
        if is_unused || self.in_flight.is_some() || cx.closing.is_some() {
            return false;
        }
        if self.deadline(cx).is_some() {
            return false;
        }
        self.pass.take_if(|pass| pass.orders.is_empty());
        let Some(pass) = &mut self.pass else { return self.begin(cx) };
        let before = pass.phase;
        let command = match pass.phase {
            Phase::Purging => {
                if !background.purge_is_pending() {
                    pass.phase = Phase::Folding { end: log.head().lsn };
                }
                None
            }
            Phase::Folding { end } if log.tail().lsn < end => {
                background.request_fold();
                None
            }
            Phase::Folding { end } => {
                pass.phase = Phase::Log { next: end, end: end + log.cells() };
                mutant!(WipeSkipsLog => pass.phase = Phase::Log { next: end, end });
                None
            }
            Phase::Log { next, end } => pass.step_log(next..end, log, cx),
            Phase::Cells { next } => pass.step_cells(next, capacity, cx),
            Phase::Syncing => {
                cx.out.issue(IoUse::Wipe, IoKind::Sync(Device::Data));
                Some(Command::Sync)
            }
        };
        self.in_flight = command.map(|command| (command, cx.now_ms));
        if self.in_flight.is_none() && matches!(before, Phase::Cells { .. }) && pass.phase != before
        {
            // A full disk has millions of windows to skip, so other work gets its turn.
            self.pause_until_ms = Some(cx.now_ms + 1);
        }
        self.in_flight.is_some() || pass.phase != before
    }

    /// Begins a pass for the orders whose layers the store has deleted. Returns whether there are any.
    fn begin(&mut self, cx: &Context) -> bool {
        let is_deleted = |order: &WipeOrder| {
            let mut rows = cx.state.tables.layers_of(order.volume);
            rows.all(|(_, row)| row.deleted || row.layer >= order.root)
        };
        let orders: BTreeSet<WipeOrder> = self.waiting.extract_if(.., is_deleted).collect();
        if !orders.is_empty() {
            let phase = Phase::Purging;
            self.pass = Some(Pass { orders, phase, window: Vec::new(), lacks_space: false });
        }
        self.pass.is_some()
    }

    /// Completes the read. `cells` is `None` if it has failed, and then all of them are written.
    pub fn on_read(&mut self, cells: Option<Bytes>, cx: &Context) {
        self.end_command(cx);
        let window = &mut self.pass.as_mut().expect("a pass outlives its commands").window;
        if let Some(cells) = cells {
            let (cells, _) = cells.as_chunks::<{ CELL_BYTES as usize }>();
            *window = cells.iter().map(|cell| !is_hole(cell)).collect();
        }
    }

    /// Completes the write or the sync, which has succeeded.
    pub fn on_written(&mut self, log: &mut Log, cx: &mut Context) {
        match self.end_command(cx) {
            Command::Write(Some(cells)) => cx.state.space.withhold(&cells, false),
            Command::Write(None) => log.withhold_from(None),
            Command::Sync => {
                self.done.extend(self.pass.take().expect("a pass outlives its commands").orders);
                self.pause_until_ms = None;
                // The drive takes the zeros for data.
                cx.state.space.forget_discards();
            }
            Command::Read => unreachable!("a read completes in `on_read`"),
        }
    }

    fn end_command(&mut self, cx: &Context) -> Command {
        let (command, started_ms) = self.in_flight.take().expect("a command is in flight");
        let pause_ms = PAUSE_FACTOR * (cx.now_ms - started_ms).max(1);
        self.pause_until_ms = std::mem::take(&mut self.has_seen_op).then_some(cx.now_ms + pause_ms);
        command
    }

    #[cfg(test)]
    pub fn withheld_cells(&self) -> usize {
        match &self.in_flight {
            Some((Command::Write(Some(cells)), _)) => cells.clone().count(),
            _ => 0,
        }
    }
}

impl Pass {
    /// Reads or overwrites the next window of the ring. A window with any data is written whole.
    fn step_log(&mut self, lsns: Range<u64>, log: &mut Log, cx: &mut Context) -> Option<Command> {
        // The batches since the fold have overwritten their cells themselves.
        let first = lsns.start.max(log.formed_end());
        if first >= lsns.end {
            self.window.clear();
            self.phase = Phase::Cells { next: cx.layout.cells.first };
            return None;
        }
        let (offset, before_wrap) = Log::place(cx.layout.data_log, first);
        if self.window.is_empty() {
            self.phase = Phase::Log { next: first, end: lsns.end };
            let count = WINDOW_CELLS.min(before_wrap).min(lsns.end - first);
            return Some(self.read(offset, count, cx));
        }
        let window_end = lsns.start + self.window.len() as u64;
        let has_data = std::mem::take(&mut self.window).contains(&true);
        self.phase = Phase::Log { next: window_end, end: lsns.end };
        if !has_data || first >= window_end {
            return None;
        }
        log.withhold_from(Some(first));
        write_zeros(offset, window_end - first, cx);
        Some(Command::Write(None))
    }

    /// Overwrites the next free cells with data in the window, or reads the next window.
    fn step_cells(&mut self, next: u64, capacity: &Capacity, cx: &mut Context) -> Option<Command> {
        let space = &cx.state.space;
        let is_due = |cell: &u64| self.window[(cell - next) as usize] && space.is_free(*cell);
        let window_end = next + self.window.len() as u64;
        if let Some(first) = (next..window_end).find(is_due) {
            let run = first..(first..window_end).find(|cell| !is_due(cell)).unwrap_or(window_end);
            // The admitted ops and the jobs count on the other free cells.
            self.lacks_space = !capacity.has_ample_space(WINDOW_CELLS, cx);
            if self.lacks_space {
                return None;
            }
            self.window.drain(..(run.end - next) as usize);
            self.phase = Phase::Cells { next: run.end };
            write_zeros(run.start * CELL_BYTES, run.end - run.start, cx);
            mutant!(WipedCellsAllocated => return Some(Command::Write(None)));
            cx.state.space.withhold(&run, true);
            return Some(Command::Write(Some(run)));
        }
        self.window.clear();
        self.lacks_space = false;
        let end = cx.layout.cells.end();
        let limit = end.min(window_end + SKIPPED_WINDOWS_MAX * WINDOW_CELLS);
        let Some(first) = space.first_free(window_end..limit) else {
            self.phase = if limit == end { Phase::Syncing } else { Phase::Cells { next: limit } };
            return None;
        };
        self.phase = Phase::Cells { next: first };
        Some(self.read(first * CELL_BYTES, WINDOW_CELLS.min(end - first), cx))
    }

    fn read(&mut self, offset: u64, cells: u64, cx: &mut Context) -> Command {
        self.window = vec![true; cells as usize];
        cx.out.issue(IoUse::WipeRead, IoKind::Read { offset, len: cells * CELL_BYTES });
        Command::Read
    }
}

fn write_zeros(offset: u64, cells: u64, cx: &mut Context) {
    let bufs = vec![AlignedBuf::zeroed((cells * CELL_BYTES) as usize).freeze()];
    cx.out.issue(IoUse::Wipe, IoKind::Write { offset, bufs, durable: true });
}
