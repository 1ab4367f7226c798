//! What this peer records in the cluster state about the hosts that reach it over the network
//! (`docs/internals/clients.md`, rules C4, C5 and C7). The ledgers decide without I/O. The I/O threads
//! report their sessions to them, and the supervisor commits the changes that they plan.

mod logins;
#[cfg(test)]
mod tests;
mod writers;
#[cfg(test)]
mod writers_tests;

use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

pub use logins::{Login, Logins};
pub use writers::{End, Record, Terms, Turn, Writers};

/// How a proposed change of a document has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Commit {
    Done,
    /// The document had another version.
    Stale,
    /// The change was refused, or its outcome is unknown.
    Failed,
}

/// How long a ledger waits after [`Commit::Failed`], which may come at once while there is no leader.
const RETRY_MS: u64 = 250;

/// A ledger that the I/O threads share with the supervisor.
#[derive(Default)]
pub struct SharedLedger<T> {
    ledger: Mutex<T>,
    wake: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl<T> SharedLedger<T> {
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the function that [`Self::wake`] calls, which must not block. Only the first call counts.
    pub fn on_wake(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.wake.get_or_init(|| Box::new(wake));
    }

    /// Asks the supervisor to plan the ledger's changes now, instead of at its next tick.
    pub fn wake(&self) {
        self.wake.get().inspect(|wake| wake());
    }
}

impl<T> std::fmt::Debug for SharedLedger<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SharedLedger")
    }
}
