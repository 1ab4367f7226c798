//! The memory budget that all NBD connections of a process share, so that memory use does not grow
//! with the number of clients. Each `Connection` reserves from it before it accepts a request.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The bytes that a connection may hold without a reservation, so that small requests never touch
/// the shared counter.
const UNRESERVED_BYTES: u64 = 256 << 10;

/// A shared limit on the payloads of requests in flight and on unsent replies.
///
/// When the budget is exhausted, each connection continues with one request at a time. It never
/// waits for another client, which might never read its replies.
#[derive(Debug)]
pub struct MemoryBudget {
    bytes_max: u64,
    reserved: AtomicU64,
}

impl MemoryBudget {
    /// Creates a budget of `bytes_max` bytes, beyond the 256 KiB that each connection may always
    /// hold.
    pub fn new(bytes_max: u64) -> Arc<Self> {
        Arc::new(Self { bytes_max, reserved: AtomicU64::new(0) })
    }
}

/// One connection's share of the budget, which is released on drop.
pub(crate) struct Reservation {
    budget: Arc<MemoryBudget>,
    bytes: u64,
}

impl Reservation {
    pub fn new(budget: Arc<MemoryBudget>) -> Self {
        Self { budget, bytes: 0 }
    }

    /// Returns whether the connection may hold `held` bytes in total.
    pub fn allows(&self, held: u64) -> bool {
        let more = held.saturating_sub(UNRESERVED_BYTES + self.bytes);
        more == 0 || self.budget.reserved.load(Ordering::Relaxed) + more <= self.budget.bytes_max
    }

    /// Records that the connection now holds `held` bytes in total.
    pub fn set(&mut self, held: u64) {
        let bytes = held.saturating_sub(UNRESERVED_BYTES);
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
