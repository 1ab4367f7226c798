//! Lets one of two voters remove the other without a quorum (`docs/internals/tie-breaker.md`). The
//! service decides whether that is safe.

use shoal_state::ConfChange;
use shoal_types::PeerId;

use super::node::{Fatal, RaftNode};
use super::rebuild::library;
use crate::log_store::{HardState, LogEntry, LogStore, Payload};

impl<S: LogStore> RaftNode<S> {
    /// Returns the durable entries that are not applied yet.
    pub fn unapplied(&self) -> Vec<LogEntry> {
        let applied = self.state().map_or(0, |state| state.index());
        let entries = self.raw.store().after(applied, u64::MAX, usize::MAX);
        entries.expect("only applied entries are compacted")
    }

    /// Commits the whole durable log, and after it the removal of `other`, whose index it returns. The
    /// next tick elects this node, which then waits out the leases like any new leader.
    ///
    /// The entry has a term of its own. No other peer can lead that term, because it would need this
    /// node's vote. What was not durable is dropped as in a crash, and was never acknowledged.
    pub fn remove_other_voter(&mut self, other: PeerId) -> Result<u64, Fatal> {
        let (term, index) = (self.term() + 1, self.raw.store().last() + 1);
        let payload = Payload::Conf { change: ConfChange::Remove { peer: other } };
        let hard_state = HardState { term, vote: self.config.peer.0, commit: index };
        self.log.append(hard_state, &[LogEntry { index, term, payload }])?;
        let recovered = self.durable()?;
        self.raw = library(&self.config, &recovered, self.state())?;
        self.snapshots_sent.clear();
        self.ticks = 0;
        self.set_election_timeout();
        Ok(index)
    }
}
