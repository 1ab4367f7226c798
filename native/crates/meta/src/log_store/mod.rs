//! Durable storage for the Raft log and its latest snapshot.
//!
//! [`DirLog`] implements the file formats and the order of writes on top of a [`Dir`], which is
//! either a real directory ([`FsDir`]) or an in-memory one that can lose unsynced data
//! ([`MemDir`]). A failed write or sync is never retried. Only [`LogStore::load`], which rewrites
//! the log, makes it usable again.

mod dir;
mod dir_log;
mod entry;
mod fs_dir;
mod mem_dir;
mod record;

pub use dir::Dir;
pub use dir_log::{DirLog, LogError};
pub use entry::{HardState, LogEntry, Payload, Position, ProposalBytes, Recovered, Snapshot};
pub use fs_dir::FsDir;
pub use mem_dir::MemDir;

/// The storage that Raft needs. Every write is durable when the call returns.
pub trait LogStore {
    /// Stores `hard_state` and `entries`, which replace any entries from the first one's index on.
    ///
    /// # Errors
    /// [`LogError::Io`] if this or an earlier write failed.
    fn append(&mut self, hard_state: HardState, entries: &[LogEntry]) -> Result<(), LogError>;

    /// Replaces the snapshot and the whole log, which then consists of the `entries` after `start`.
    ///
    /// # Errors
    /// [`LogError::Io`] if this or an earlier write failed.
    fn replace(
        &mut self,
        snapshot: &Snapshot,
        hard_state: HardState,
        start: Position,
        entries: &[LogEntry],
    ) -> Result<(), LogError>;

    /// Reads the log and makes sure that what it returns is durable.
    ///
    /// # Errors
    /// Any [`LogError`]. [`LogError::is_damage`] distinguishes lost data from other failures.
    fn load(&mut self) -> Result<Recovered, LogError>;

    /// Returns whatever is readable of a log that may fail to load. The result may be stale and not
    /// durable, so the peer must not vote based on it.
    fn peek(&mut self) -> Recovered;

    /// Renames the files so that they remain for inspection, and leaves the peer without a log.
    ///
    /// # Errors
    /// [`LogError::Io`] if reading, renaming or syncing fails.
    fn quarantine(&mut self) -> Result<(), LogError>;
}

#[cfg(test)]
mod crash_states;
#[cfg(test)]
mod tests;
