//! Holds the writes for which the storage beneath the disk has no space, such as a thin pool or a
//! copy-on-write file system, and repeats them until they succeed. To the store they are still in
//! flight. It therefore keeps serving reads, whereas a failed write would fence it.

use std::collections::BTreeSet;

use shoal_store::{DiskIo, IoId};

/// The interval between two attempts.
const RETRY_US: u64 = 1_000_000;

/// The writes of one store that have failed for lack of space and have not succeeded since.
#[derive(Default)]
pub(super) struct HeldWrites {
    /// All of them, including those that are being repeated.
    ids: BTreeSet<IoId>,
    waiting: Vec<DiskIo>,
    retry_at_us: u64,
}

impl HeldWrites {
    pub fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// Holds a write. Returns true if no other one was held.
    pub fn hold(&mut self, write: DiskIo, now_us: u64) -> bool {
        let is_first = self.is_empty();
        if self.waiting.is_empty() {
            self.retry_at_us = now_us + RETRY_US;
        }
        self.ids.insert(write.id);
        self.waiting.push(write);
        is_first
    }

    /// Records the final result of any command. Returns true if it was the last held write.
    pub fn on_completed(&mut self, id: IoId) -> bool {
        self.ids.remove(&id) && self.is_empty()
    }

    /// Returns when to call [`Self::take_due`] next.
    pub fn due_us(&self) -> Option<u64> {
        (!self.waiting.is_empty()).then_some(self.retry_at_us)
    }

    /// Returns the writes to submit again.
    pub fn take_due(&mut self, now_us: u64) -> Vec<DiskIo> {
        if now_us < self.retry_at_us { Vec::new() } else { std::mem::take(&mut self.waiting) }
    }
}
