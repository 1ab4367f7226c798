//! Decides when a checkpoint begins. It owns the running one, and the header of the newest root.

use super::{Checkpoint, Phase};
use crate::background::Step;
use crate::context::Context;
use crate::index::Image;
use crate::log::{Log, Logs};
use crate::ondisk::layout::CELL_BYTES;
use crate::records::root::RootHeader;
use crate::write::capacity::Capacity;

/// A checkpoint starts when the unwritten changes of the index and of the checksums take this fraction
/// of the memory, and at least the next constant.
const OVERLAY_DIVISOR: u64 = 3;
const OVERLAY_MIN_BYTES: u64 = 64 << 10;
/// A checkpoint that ran out of cells is tried again when this many are free.
const CHECKPOINT_CELLS_MIN: u64 = 128;

/// What makes the next checkpoint begin.
#[derive(Clone, Copy)]
pub(crate) enum Trigger {
    /// No checkpoint should start: one is running or none can succeed, or the store is closing.
    Nothing,
    Request,
    /// A checkpoint begins when the metadata log, or the unwritten changes in memory, reach their
    /// limit.
    Limit,
}

impl Trigger {
    /// Returns whether a checkpoint should begin as soon as the metadata log is applied.
    pub fn is_due(self, meta_log: &Log, Context { budget, state, .. }: &Context) -> bool {
        match self {
            Self::Nothing => false,
            Self::Request => true,
            Self::Limit => {
                let limit = (budget.memory_bytes / OVERLAY_DIVISOR).max(OVERLAY_MIN_BYTES);
                meta_log.used() * 2 > meta_log.cells()
                    || state.crcs.overlay_bytes() + state.index.overlay_bytes() > limit
            }
        }
    }
}

#[derive(Default)]
pub(crate) struct Checkpointer {
    /// The header of the newest durable root.
    root: RootHeader,
    running: Option<Checkpoint>,
    begun: u64,
    /// The number of requested checkpoints that have not begun.
    wanted: u8,
    /// The root or the pages did not fit. No checkpoint begins until they do.
    is_blocked: bool,
}

impl Checkpointer {
    pub fn new(root: RootHeader) -> Self {
        Self { root, ..Self::default() }
    }

    pub fn root(&self) -> &RootHeader {
        &self.root
    }

    /// Requests `count` checkpoints after the running one. Two of them rewrite both pairs of roots.
    pub fn request(&mut self, count: u8) {
        self.wanted = self.wanted.max(count);
    }

    pub fn trigger(&self, is_abandoned: bool) -> Trigger {
        if self.is_running() || self.is_blocked || is_abandoned {
            return Trigger::Nothing;
        }
        if self.wanted > 0 { Trigger::Request } else { Trigger::Limit }
    }

    /// Permits checkpoints again once the root and some pages fit.
    pub fn unblock(&mut self, capacity: &Capacity, cx: &Context) {
        self.is_blocked = self.is_blocked
            && (capacity.root_bytes(cx) + CELL_BYTES > cx.layout.root_bytes()
                || cx.state.space.free_for_pages() < CHECKPOINT_CELLS_MIN);
    }

    /// Begins a checkpoint. Every record of the metadata log must be applied to memory.
    pub fn begin(&mut self, logs: &Logs, cx: &Context) {
        assert!(!self.is_running(), "one checkpoint runs at a time");
        self.wanted = self.wanted.saturating_sub(1);
        self.begun += 1;
        let id = cx.start_id.rotate_left(32) ^ self.begun;
        self.running = Some(Checkpoint::begin(&self.root, id, logs, cx));
    }

    /// Advances the running checkpoint. Returns whether it made progress.
    pub fn step(&mut self, meta_log: &mut Log, cx: &mut Context) -> bool {
        let checkpoint = self.running.as_mut().expect("a checkpoint is running");
        match checkpoint.step(&mut self.root, meta_log, cx) {
            Step::Wait => return false,
            Step::Continue | Step::YieldToFold => return true,
            Step::Done => cx.counters.checkpoints += 1,
            Step::Aborted => self.is_blocked = true,
        }
        assert_eq!(checkpoint.in_flight, 0, "a checkpoint outlives its commands");
        self.running = None;
        true
    }

    /// Returns the checkpoint to which a completed command belongs.
    pub fn running(&mut self) -> &mut Checkpoint {
        self.running.as_mut().expect("a checkpoint outlives its commands")
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    /// Returns whether a checkpoint is copying the tables into its root, during which folds and
    /// purges have to pause.
    pub fn is_listing_tables(&self) -> bool {
        matches!(self.running, Some(Checkpoint { phase: Phase::Tables(_), .. }))
    }

    /// Returns whether the write of this page is in flight.
    pub fn is_writing(&self, image: Image) -> bool {
        let writes = self.running.iter().flat_map(|checkpoint| checkpoint.writes.values());
        writes.flat_map(|(pages, _)| pages).any(|page| page.image == image)
    }

    /// Returns the time at which unreadable checksum pages are retried, in milliseconds.
    pub fn retry_at(&self) -> Option<u64> {
        let Phase::Checksums(batch) = &self.running.as_ref()?.phase else { return None };
        batch.retry_at()
    }
}
