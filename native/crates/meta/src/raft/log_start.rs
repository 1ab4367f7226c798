//! Decides how a peer starts from consensus files that an earlier release has written
//! (docs/internals/formats.md).
//!
//! A log keeps its snapshot for thousands of entries, so after a raise of the level it may still begin below
//! [`level::OLDEST`]. This version lacks the rules by which those entries were applied. It starts from the
//! state that the earlier release cached at its shutdown instead.

use shoal_state::level::{self, INTERMEDIATE_RELEASE, TooOld};
use shoal_state::{ClusterState, Proposal};
use shoal_types::PeerId;

use crate::log_store::{
    HardState, LogEntry, LogError, LogStore, Payload, Position, Recovered, Snapshot,
};

/// The reason why this version cannot start from a peer's files. They are left unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}; {}", self.cause(), self.next_step())]
pub enum OutdatedFiles {
    /// The peer has saved no state of a supported level.
    State(TooOld),
    /// The log of a voter begins at such a level, and does not lead to the cached state.
    Log(TooOld),
}

impl OutdatedFiles {
    /// Returns what is too old, for the operator.
    pub fn cause(&self) -> String {
        match self {
            Self::State(error) => format!("this peer's cluster state is too old: {error}"),
            Self::Log(error) => format!("the start of this peer's log is too old: {error}"),
        }
    }

    /// Returns the way to a supported level, for the operator.
    pub fn next_step(&self) -> String {
        let stop = "stop this peer cleanly, and install this version again";
        match self {
            Self::State(_) => format!(
                "run {INTERMEDIATE_RELEASE} on every peer, run 'shoal cluster upgrade' there, {stop}"
            ),
            Self::Log(_) => {
                format!("run {INTERMEDIATE_RELEASE} here until the cluster is healthy, {stop}")
            }
        }
    }
}

/// What a peer does with its log when it starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogStart {
    /// This version can apply the log, or there is none.
    Resume,
    /// The log is first compacted to this snapshot of the cached state.
    Compact(Snapshot),
    /// The peer is no voter, and the cached state is at least as new as the whole log. The log stays closed.
    Superseded,
}

impl LogStart {
    /// Decides from the contents of the log of `peer`, and from the state that it has cached.
    ///
    /// # Errors
    /// If only an earlier release can continue from these files.
    pub fn of(
        log: &Recovered,
        cached: Option<&ClusterState>,
        peer: PeerId,
    ) -> Result<Self, OutdatedFiles> {
        let check = |state: &ClusterState| {
            level::check_not_too_old(state.level()).map_err(OutdatedFiles::State)
        };
        let Some(too_old) = check_snapshot(log).err() else {
            // A voter rarely refreshes its cache, so its snapshot may be the newer of the two.
            if log.snapshot.is_none() {
                cached.map_or(Ok(()), check)?;
            }
            return Ok(Self::Resume);
        };
        let state = cached.ok_or(OutdatedFiles::State(too_old))?;
        check(state)?;
        if let Some(at) = position_of(state, log) {
            let voters = state.voters().clone();
            return Ok(Self::Compact(Snapshot { at, voters, state: state.encode().into() }));
        }
        let last_index = log.start.index + log.entries.len() as u64;
        if !state.voters().voters.contains(&peer) && state.index() >= last_index {
            return Ok(Self::Superseded);
        }
        Err(OutdatedFiles::Log(too_old))
    }
}

/// Checks that this version can apply entries to the snapshot of `log`.
///
/// # Errors
/// If its level is too old. A snapshot that is missing or unreadable passes.
pub fn check_snapshot(log: &Recovered) -> Result<(), TooOld> {
    let body = log.snapshot.as_ref().and_then(|one| ClusterState::snapshot_body(&one.state).ok());
    body.map_or(Ok(()), |body| level::check_not_too_old(body.level()))
}

/// Returns the position of the entry of `log` that has produced the committed `state`, if there is one.
fn position_of(state: &ClusterState, log: &Recovered) -> Option<Position> {
    let entry = log.entries.iter().find(|entry| entry.index == state.index())?;
    // The stored commit index lags. Beyond it, the log may have the entries of a deposed leader.
    let unconfirmed = log.hard_state.commit + 1..=state.index();
    let mut tail = log.entries.iter().filter(|entry| unconfirmed.contains(&entry.index));
    tail.all(|entry| may_have_applied(state, entry))
        .then_some(Position { index: entry.index, term: entry.term })
}

fn may_have_applied(state: &ClusterState, entry: &LogEntry) -> bool {
    let Payload::Proposal { bytes } = &entry.payload else { return true };
    Proposal::decode(&bytes.0).is_ok_and(|proposal| state.cached_outcome(proposal.id).is_some())
}

/// Replaces the snapshot of `log`, and drops the entries that the new one includes. The earlier release
/// can still run from the result.
///
/// # Errors
/// If the log cannot be read or written.
pub fn compact_to(log: &mut impl LogStore, snapshot: &Snapshot) -> Result<(), LogError> {
    let Recovered { hard_state, mut entries, .. } = log.load()?;
    entries.retain(|entry| entry.index > snapshot.at.index);
    let commit = hard_state.commit.max(snapshot.at.index);
    log.replace(snapshot, HardState { commit, ..hard_state }, snapshot.at, &entries)
}

/// Replaces the log of a peer that is no Raft member with `snapshot`, a committed state that is newer
/// than the log. A vote in the snapshot's term or a later one is kept.
pub fn restart_from(log: &mut impl LogStore, snapshot: &Snapshot) -> Result<(), LogError> {
    let own = log.load()?.hard_state;
    let Position { index: commit, term } = snapshot.at;
    let (term, vote) = if own.term >= term { (own.term, own.vote) } else { (term, 0) };
    log.replace(snapshot, HardState { term, vote, commit }, snapshot.at, &[])
}
