//! A Raft member (voter or learner), together with the cluster state that it replicates.

use std::collections::BTreeSet;

use raft::{RawNode, StateRole};
use shoal_state::codec::DecodeError;
use shoal_state::{ClusterState, ConfChange, Proposal, TimelineTail};
use shoal_types::PeerId;

use super::admit::{Refused, admit};
use super::conf_change::to_library;
use super::config::RaftConfig;
use super::election::Elector;
use super::log_cache::LogCache;
use super::log_start::{OutdatedFiles, check_snapshot};
use super::message::RaftMessage;
use super::pending_reads::PendingReads;
use crate::log_store::{HardState, LogEntry, LogError, LogStore, Position, Recovered, Snapshot};
use crate::machine::{AppliedEntry, StateMachine};

/// The number of entries by which a learner may lag when it is promoted.
const PROMOTE_LAG_MAX: u64 = 256;

/// An upper bound on how far lost voters may have advanced the term.
const TERM_JUMP: u64 = 1 << 20;

/// An error after which the process must stop. It must be neither ignored nor retried.
#[derive(Debug, thiserror::Error)]
pub enum Fatal {
    /// The Raft log failed.
    #[error(transparent)]
    Log(#[from] LogError),
    /// A committed entry cannot be decoded, so this peer must be upgraded.
    #[error("entry {index} holds a command of a newer version ({error}); upgrade this peer")]
    UnknownCommand {
        /// The log index of the entry.
        index: u64,
        /// The decoder's error.
        error: DecodeError,
    },
    /// A snapshot of the cluster state cannot be decoded.
    #[error("the snapshot of the cluster state is unreadable: {0}")]
    Snapshot(DecodeError),
    /// The cluster uses a level or snapshot version that this program does not support.
    #[error("the cluster state is of a newer version ({0}); upgrade this peer")]
    Newer(DecodeError),
    /// raft-rs cannot be initialized from the log, for the given reason.
    #[error("failed to initialize Raft: {0}")]
    Library(String),
    /// The log is damaged, and this peer knows of no other voter.
    #[error(
        "{0}, and this peer knows of no other voter; recover the cluster on another peer \
         (shoal cluster recover) or from the disks (shoal cluster recover --from-disks)"
    )]
    SoleVoterLogDamaged(LogError),
    /// The peer's files, or the state that it has received, are of a level that this version cannot run.
    #[error(transparent)]
    Outdated(#[from] OutdatedFiles),
}

/// The reason why a request was not added to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotProposed {
    /// This node is not the leader.
    NotLeader {
        /// The current leader, if it is known.
        leader: Option<PeerId>,
    },
    /// Leadership is changing, or too much is uncommitted. The caller should retry.
    Busy,
    /// The proposal exceeds the size limit.
    TooLarge {
        /// The encoded size of the command, in bytes.
        bytes: usize,
    },
    /// The membership change is not possible now, for example because the peer is unknown, has not
    /// caught up, or is the last voter or the leader.
    NotAllowed,
}

/// The output of [`RaftNode::ready`]. Everything that it depends on is already durable.
#[derive(Debug, Default)]
pub struct Effects {
    /// Encoded messages and their recipients.
    pub send: Vec<(PeerId, Vec<u8>)>,
    /// The proposals that were applied, in log order.
    pub applied: Vec<AppliedEntry>,
    /// The contexts of the reads that may now be served from the state.
    pub reads: Vec<u64>,
    /// Whether a snapshot from the leader replaced the state.
    pub installed: bool,
}

/// A Raft member that persists its log in `S`. After every input, call [`Self::ready`] and act on
/// the result.
///
/// # Errors
/// Methods return [`Fatal`] if the log fails, or if the log or the cluster uses an unsupported
/// version.
pub struct RaftNode<S> {
    pub(super) config: RaftConfig,
    pub(super) raw: RawNode<LogCache>,
    pub(super) log: S,
    /// The cluster's state machine. It is `None` while a joining peer waits for its first snapshot.
    pub(super) machine: Option<StateMachine>,
    pub(super) snapshot_index: u64,
    /// Whether a command has panicked since the last snapshot. Its entry must leave the log, because a
    /// later version might apply it.
    pub(super) has_failed_entry: bool,
    pub(super) reads: PendingReads,
    pub(super) effects: Effects,
    pub(super) ticks: u64,
    /// The recipient of each outstanding snapshot, and the tick at which it was sent.
    pub(super) snapshots_sent: Vec<(u64, u64)>,
    pub(super) panics: u64,
    pub(super) refused: u64,
    /// Whether the stored log belongs to an earlier incarnation and must be ignored until a
    /// snapshot replaces it.
    pub(super) ignores_old_log: bool,
}

/// Writes the initial log of a new cluster: a snapshot of `state` and no entries.
///
/// # Errors
/// If writing the log fails.
///
/// # Panics
/// If `state` is not a genesis state.
pub fn bootstrap(log: &mut impl LogStore, state: &ClusterState) -> Result<(), LogError> {
    let at = Position { index: ClusterState::GENESIS_INDEX, term: 1 };
    assert_eq!(state.index(), at.index, "a cluster begins with its genesis");
    let snapshot = Snapshot { at, voters: state.voters().clone(), state: state.encode().into() };
    log.replace(&snapshot, HardState { term: 1, vote: 0, commit: at.index }, at, &[])
}

/// Replaces the log with a snapshot of the recovered `state`, which discards all promises made in
/// the previous incarnation. `term` is the last term that this peer has seen.
///
/// # Errors
/// If the log cannot be loaded, or if the new snapshot was not written.
pub fn bootstrap_recovered(
    log: &mut impl LogStore,
    state: &ClusterState,
    term: u64,
) -> Result<(), LogError> {
    let at = Position { index: state.index(), term: term + TERM_JUMP };
    let snapshot = Snapshot { at, voters: state.voters().clone(), state: state.encode().into() };
    let hard_state = HardState { term: at.term, vote: 0, commit: at.index };
    // Create a log if there is none, because a snapshot without a log would look like a lost log.
    log.load()?;
    match log.replace(&snapshot, hard_state, at, &[]) {
        // The snapshot alone completes the recovery, because the next start discards the older log.
        Err(_) if log.peek().snapshot.is_some_and(|found| found.at == at) => Ok(()),
        done => done,
    }
}

/// Rebuilds the committed state from the contents of a log, for a peer that can only follow.
/// Returns `None` if there is no readable snapshot of a supported level.
pub fn committed_state(log: &Recovered) -> Option<ClusterState> {
    check_snapshot(log).ok()?;
    let state = ClusterState::decode(&log.snapshot.as_ref()?.state).ok()?;
    let committed = state.index() + 1..=log.hard_state.commit;
    Some(replay(state, log.entries.iter().filter(|e| committed.contains(&e.index)).cloned()))
}

/// Applies entries up to the first one that this version cannot decode.
fn replay(state: ClusterState, entries: impl IntoIterator<Item = LogEntry>) -> ClusterState {
    let mut machine = StateMachine::new(state);
    for entry in entries {
        if machine.apply(entry).is_err() {
            break;
        }
    }
    machine.into_state()
}

/// Reduces the contents of a Raft log to its term and its vote, and drops the entries and the
/// membership.
fn vote_of(recovered: Recovered) -> Recovered {
    let hard_state = HardState { commit: 0, ..recovered.hard_state };
    Recovered { hard_state, ..Recovered::default() }
}

impl<S: LogStore> RaftNode<S> {
    /// Loads `log` and starts from it. With an empty log, the node waits for a snapshot.
    pub fn open(config: RaftConfig, mut log: S) -> Result<Self, Fatal> {
        let recovered = log.load()?;
        Self::resume(config, log, recovered)
    }

    /// Starts a Raft node from the state `recovered`, which `log` has just loaded.
    pub fn resume(config: RaftConfig, log: S, recovered: Recovered) -> Result<Self, Fatal> {
        Self::begin(config, log, recovered, false)
    }

    /// Starts as a joining peer although the log is not empty, because its contents belong to an
    /// earlier incarnation, or are [superseded](super::LogStart::Superseded).
    ///
    /// The old log stays on disk until the new incarnation's snapshot replaces it atomically. After
    /// a crash before that, this peer is again simply an old voter that returns late.
    pub fn open_as_joiner(config: RaftConfig, mut log: S) -> Result<Self, Fatal> {
        let recovered = vote_of(log.load()?);
        Self::begin(config, log, recovered, true)
    }

    fn begin(
        config: RaftConfig,
        log: S,
        recovered: Recovered,
        ignores_old_log: bool,
    ) -> Result<Self, Fatal> {
        let state = recovered.snapshot.as_ref().map(|s| ClusterState::decode(&s.state));
        let state = state.transpose().map_err(Fatal::Snapshot)?;
        let snapshot_index = recovered.snapshot.as_ref().map_or(0, |s| s.at.index);
        if state.as_ref().is_some_and(|s| s.index() != snapshot_index) {
            return Err(Fatal::Snapshot(DecodeError::Malformed { what: "snapshot position" }));
        }
        let raw = super::rebuild::library(&config, &recovered, state.as_ref())?;
        let mut node = Self {
            config,
            raw,
            log,
            machine: state.map(StateMachine::new),
            snapshot_index,
            has_failed_entry: false,
            reads: PendingReads::default(),
            effects: Effects::default(),
            ticks: 0,
            snapshots_sent: Vec::new(),
            panics: 0,
            refused: 0,
            ignores_old_log,
        };
        node.set_election_timeout();
        Ok(node)
    }

    /// Loads the log, ignoring the contents of an earlier incarnation.
    pub(super) fn durable(&mut self) -> Result<Recovered, LogError> {
        let recovered = self.log.load()?;
        Ok(if self.ignores_old_log { vote_of(recovered) } else { recovered })
    }

    /// Returns whether the node's state predates `incarnation`, which makes its promises and its
    /// membership obsolete.
    pub fn predates_incarnation(&self, incarnation: u32) -> bool {
        self.state().is_some_and(|state| state.incarnation() < incarnation)
    }

    /// Returns the ID of this peer.
    pub fn peer(&self) -> PeerId {
        self.config.peer
    }

    /// Returns the applied state, or `None` while the node waits for its first snapshot.
    pub fn state(&self) -> Option<&ClusterState> {
        self.machine.as_ref().map(StateMachine::state)
    }

    /// Returns whether this node is the Raft leader. See also [`Self::is_established_leader`].
    pub fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Returns whether this node is requesting votes or pre-votes.
    #[cfg(test)]
    pub fn is_candidate(&self) -> bool {
        matches!(self.raw.raft.state, StateRole::Candidate | StateRole::PreCandidate)
    }

    /// Returns whether this node is the leader and has applied an entry of its own term. Its state
    /// then includes everything that earlier leaders committed.
    pub fn is_established_leader(&self) -> bool {
        self.is_leader() && self.has_applied_in_term()
    }

    /// Returns the leader once this node has applied an entry of its term, and so has the leader.
    pub fn established_leader(&self) -> Option<PeerId> {
        if self.has_applied_in_term() { self.leader() } else { None }
    }

    fn has_applied_in_term(&self) -> bool {
        let applied = self.state().map_or(0, ClusterState::index);
        self.raw.store().position(applied).is_some_and(|p| p.term == self.raw.raft.term)
    }

    /// Returns the leader of the current term, if it is known.
    pub fn leader(&self) -> Option<PeerId> {
        Some(self.raw.raft.leader_id).filter(|id| *id != 0).map(PeerId)
    }

    /// Returns whether this Raft node has never voted or stored an entry: it has no state and has
    /// seen no term.
    pub fn is_blank(&self) -> bool {
        self.machine.is_none() && self.term() == 0
    }

    /// Returns the current Raft term.
    pub fn term(&self) -> u64 {
        self.raw.raft.term
    }

    /// Returns the commit index.
    pub fn committed(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    /// Returns whether the node is a voter according to its own membership.
    pub fn is_voter(&self) -> bool {
        self.raw.raft.promotable()
    }

    /// Returns the number of library panics and the number of dropped messages.
    pub fn incidents(&self) -> (u64, u64) {
        (self.panics, self.refused)
    }

    /// Returns the number of entries that `peer` is behind, or `None` unless this node is the
    /// leader and `peer` is a member.
    pub fn lag_of(&self, peer: PeerId) -> Option<u64> {
        if !self.is_leader() {
            return None;
        }
        let progress = self.raw.raft.prs().get(peer.0)?;
        Some(self.raw.raft.raft_log.last_index().saturating_sub(progress.matched))
    }

    /// Returns the last index that `peer` is known to have stored, or 0.
    pub fn matched_by(&self, peer: PeerId) -> u64 {
        self.raw.raft.prs().get(peer.0).map_or(0, |progress| progress.matched)
    }

    /// Returns whether `peer` is a learner that may be promoted.
    pub fn has_caught_up(&self, peer: PeerId) -> bool {
        let learns = self.state().is_some_and(|s| s.voters().learners.contains(&peer));
        learns && self.is_up_to_date(peer)
    }

    /// Returns whether this node is the leader and knows that `peer` has nearly the whole log.
    pub fn is_up_to_date(&self, peer: PeerId) -> bool {
        self.matched_by(peer) > 0 && self.lag_of(peer).is_some_and(|lag| lag <= PROMOTE_LAG_MAX)
    }

    /// Returns the number of ticks, at least 1, until the next heartbeat or election timeout.
    pub fn ticks_until_due(&self) -> u64 {
        let raft = &self.raw.raft;
        let (elapsed, after) = if self.is_leader() {
            (raft.heartbeat_elapsed(), raft.heartbeat_timeout())
        } else {
            (raft.election_elapsed, raft.randomized_election_timeout())
        };
        if self.ticks == 0 { 1 } else { after.saturating_sub(elapsed).max(1) as u64 }
    }

    /// Advances the Raft clock by one tick.
    pub fn tick(&mut self) -> Result<(), Fatal> {
        self.ticks += 1;
        if self.ticks == 1 && self.is_sole_voter() {
            // A sole voter need not wait for an election timeout.
            self.call(|raw| drop(raw.campaign()))?;
        }
        self.call(|raw| raw.tick())?;
        self.retry_snapshots()
    }

    fn is_sole_voter(&self) -> bool {
        let voters = self.state().map(|state| &state.voters().voters);
        self.is_voter() && voters.is_some_and(|voters| voters.len() == 1)
    }

    /// Processes an encoded message from the authenticated `peer`. The inner error means that the
    /// message was dropped.
    pub fn step(&mut self, peer: PeerId, bytes: &[u8]) -> Result<Result<(), Refused>, Fatal> {
        self.step_with_newer_state(peer, bytes, None)
    }

    /// Handles a Raft message as [`Self::step`] does, but also accepts one from a peer in `newer`.
    /// That is a more recent state, which may list peers that joined after the local log ends.
    pub fn step_with_newer_state(
        &mut self,
        peer: PeerId,
        bytes: &[u8],
        newer: Option<&ClusterState>,
    ) -> Result<Result<(), Refused>, Fatal> {
        let joined_since = newer.is_some_and(|state| state.peers().contains_key(&peer));
        let admitted = RaftMessage::decode(bytes).map_err(Refused::Malformed).and_then(|message| {
            admit(&self.raw, self.state(), &message, peer, joined_since).map(|()| message)
        });
        match admitted {
            Ok(message) => {
                let message = message.into_library();
                // The library drops messages that it finds out of place, which is not an error
                // here.
                self.call(|raw| drop(raw.step(message)))?;
                Ok(Ok(()))
            }
            Err(Refused::Newer(error)) => Err(Fatal::Newer(error)),
            Err(refused) => {
                self.refused += 1;
                Ok(Err(refused))
            }
        }
    }

    /// Appends a proposal to the log. Only the leader may propose, because the library would
    /// forward the proposal silently and lose any failure.
    pub fn propose(&mut self, proposal: &Proposal) -> Result<Result<(), NotProposed>, Fatal> {
        let bytes = match proposal.encode() {
            Ok(bytes) => bytes,
            Err(bytes) => return Ok(Err(NotProposed::TooLarge { bytes })),
        };
        if let Err(error) = self.check_leader() {
            return Ok(Err(error));
        }
        let proposed = self.call(|raw| raw.propose(vec![], bytes).is_ok())?;
        Ok(if proposed == Some(true) { Ok(()) } else { Err(NotProposed::Busy) })
    }

    /// Appends a membership change to the log. Only the leader may propose, and it cannot remove
    /// itself.
    pub fn propose_conf_change(
        &mut self,
        change: ConfChange,
    ) -> Result<Result<(), NotProposed>, Fatal> {
        if let Err(error) = self.check_leader() {
            return Ok(Err(error));
        }
        let state = self.state().expect("a leader has a state");
        let is_eligible = match change {
            // A peer without the log would count towards the quorum without being able to help.
            ConfChange::AddVoter { peer } => self.has_caught_up(peer),
            ConfChange::AddLearner { peer } => state.peers().contains_key(&peer),
            ConfChange::Remove { .. } => true,
        };
        // The leader must transfer leadership before it is removed.
        let own = change == ConfChange::Remove { peer: self.config.peer };
        if !is_eligible || own || !state.voters().allows(change) {
            return Ok(Err(NotProposed::NotAllowed));
        }
        let library = to_library(change);
        let proposed = self.call(|raw| raw.propose_conf_change(vec![], library).is_ok())?;
        Ok(if proposed == Some(true) { Ok(()) } else { Err(NotProposed::Busy) })
    }

    /// Returns whether a membership change is appended but not yet applied. The library would drop
    /// a second one.
    pub fn is_changing_voters(&self) -> bool {
        self.raw.raft.has_pending_conf()
    }

    /// Starts a linearizable read (ReadIndex), whose `context` later appears in [`Effects::reads`].
    /// A change of leader can lose the read, so the caller must retry.
    pub fn read_index(&mut self, context: u64) -> Result<Result<(), NotProposed>, Fatal> {
        if let Err(error) = self.check_leader() {
            return Ok(Err(error));
        }
        if !self.raw.raft.commit_to_current_term() {
            return Ok(Err(NotProposed::Busy));
        }
        let context = context.to_le_bytes().to_vec();
        self.call(|raw| raw.read_index(context))?;
        Ok(Ok(()))
    }

    /// Starts a transfer of leadership to `to`. Does nothing unless this node is the leader.
    pub fn transfer_leadership(&mut self, to: PeerId) -> Result<(), Fatal> {
        if self.is_leader() && to != self.config.peer {
            self.call(|raw| raw.transfer_leader(to.0))?;
        }
        Ok(())
    }

    /// Reports that the connection to `peer` broke, so that messages may have been lost.
    pub fn unreachable(&mut self, peer: PeerId) -> Result<(), Fatal> {
        self.call(|raw| raw.report_unreachable(peer.0)).map(drop)
    }

    /// Treats `peer` as dead if it is the Raft leader, instead of waiting for the election timeout.
    /// This node then grants pre-votes, and soon campaigns. A leader that is alive keeps its term,
    /// unless a majority has given it up.
    pub fn give_up_leader(&mut self, peer: PeerId) {
        let Some(voters) = self.state().map(|state| &state.voters().voters) else { return };
        // One of two voters cannot win, and the tie-breaker has its own timing.
        if self.leader() != Some(peer) || voters.len() < 3 {
            return;
        }
        let RaftConfig { seed, peer: me, election_ticks, .. } = self.config;
        let left =
            Elector { seed, peer: me, voters }.hurried_ticks(self.term(), peer, election_ticks);
        let raft = &mut self.raw.raft;
        let elapsed = raft.randomized_election_timeout().saturating_sub(left).max(election_ticks);
        raft.election_elapsed = raft.election_elapsed.max(elapsed);
    }

    /// Sends a round of heartbeats now. Does nothing unless this node is the leader.
    pub fn send_heartbeats(&mut self) -> Result<(), Fatal> {
        self.call(|raw| raw.ping()).map(drop)
    }

    /// Returns the applied entries after `index`, limited to about `bytes_max` of data, or `None`
    /// if they were compacted.
    pub fn applied_after(&self, index: u64, bytes_max: usize) -> Option<Vec<LogEntry>> {
        let applied = self.state()?.index();
        self.raw.store().after(index, applied, bytes_max)
    }

    /// Returns this node's history for a peer that has applied at least `index` (rule 60).
    pub fn timeline_from(&self, index: u64) -> TimelineTail {
        self.state().map(|state| TimelineTail::of(state, index)).unwrap_or_default()
    }

    /// Stops the node and returns its log, which still holds its term, vote and entries.
    pub fn into_log(self) -> S {
        self.log
    }

    /// Returns the state with all log entries applied. The only voter commits them all in the end.
    pub fn state_with_log(&self) -> Option<ClusterState> {
        let state = self.state()?.clone();
        let mut entries = self.raw.store().after(state.index(), u64::MAX, usize::MAX)?;
        // Those that a leader has not written yet continue its log, whereas a follower's may replace a part.
        if self.is_leader() {
            let unwritten = self.raw.raft.raft_log.unstable_entries();
            entries.extend(unwritten.iter().map(super::message::entry_from_library));
        }
        Some(replay(state, entries))
    }

    fn check_leader(&self) -> Result<(), NotProposed> {
        if self.is_leader() && self.machine.is_some() {
            Ok(())
        } else {
            Err(NotProposed::NotLeader { leader: self.leader() })
        }
    }

    /// Overrides the random timeout that the library draws on every change of role.
    pub(super) fn set_election_timeout(&mut self) {
        let RaftConfig { seed, peer, election_ticks, grace_ticks, .. } = self.config;
        let none = BTreeSet::new();
        let raft = &mut self.raw.raft;
        let voters = self.machine.as_ref().map_or(&none, |one| &one.state().voters().voters);
        let elector = Elector { seed, peer, voters };
        let ticks = elector.timeout_ticks(raft.term, raft.state, election_ticks);
        let could_depose = raft.leader_id != 0 && voters.len() >= 3;
        raft.set_randomized_election_timeout(ticks + if could_depose { grace_ticks } else { 0 });
    }
}
