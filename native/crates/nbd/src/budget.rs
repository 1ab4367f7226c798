//! Memory that all clients of a process share, so that many of them hold no more than a few would.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// What each connection holds without asking, in bytes: small requests never touch the shared count.
const OWN_BYTES: u64 = 256 << 10;

/// Payload of requests in flight and of answers not yet sent. A connection that finds it used up goes
/// on with one request at a time: NOBODY WAITS FOR ANOTHER CLIENT, which may never read its answers.
#[derive(Debug)]
pub struct MemoryBudget {
    bytes_max: u64,
    reserved: AtomicU64,
}

impl MemoryBudget {
    pub fn new(bytes_max: u64) -> Arc<Self> {
        Arc::new(Self { bytes_max, reserved: AtomicU64::new(0) })
    }
}

/// What one connection has of it; given back when it is dropped.
pub(crate) struct Reservation {
    budget: Arc<MemoryBudget>,
    bytes: u64,
}

impl Reservation {
    pub fn new(budget: Arc<MemoryBudget>) -> Self {
        Self { budget, bytes: 0 }
    }

    /// Whether the connection may hold so many bytes in all.
    pub fn allows(&self, held: u64) -> bool {
        let more = held.saturating_sub(OWN_BYTES + self.bytes);
        more == 0 || self.budget.reserved.load(Ordering::Relaxed) + more <= self.budget.bytes_max
    }

    /// The connection holds so many bytes now.
    pub fn set(&mut self, held: u64) {
        let bytes = held.saturating_sub(OWN_BYTES);
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes != before {
            self.budget.reserved.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}
