//! Manages this peer's Raft log: opens it when the peer becomes a Raft member, closes it when the
//! peer is removed, and handles its failures.
//!
//! A peer without a usable log continues without voting. Its disks and heads do not need the log,
//! and nothing was acknowledged that was not durable.

use shoal_types::{PeerId, mutant};

use crate::follow::Follower;
use crate::log_store::{LogError, LogStore};
use crate::raft::{Fatal, RaftNode, committed_state};
use crate::service::proposals::Pending;
use crate::service::{MetaService, Output};
use crate::state::{ClusterState, Command, Severity};

/// The interval between attempts to reopen a log that could not be written.
const REOPEN_MS: u64 = 10_000;

/// What the service knows about its Raft log, apart from the running node.
pub struct LocalLog<S> {
    /// The log, while no Raft node owns it.
    closed: Option<S>,
    fault: Option<LogFault>,
    /// Whether the log contains no promise, because it never made one or because it lost them.
    is_empty: bool,
    /// Whether this peer has voted and lost its log. It must not vote again under this ID.
    is_lost: bool,
    /// The incarnation and last index of the log at startup, if this peer was the only voter.
    sole_voter_end: Option<(u64, u64)>,
}

/// A log that cannot be written now, because its disk is full or failing.
#[derive(Debug)]
struct LogFault {
    why: String,
    retry_ms: u64,
    /// The log lost promises and could not be quarantined. It must not be used even if it loads.
    is_lost: bool,
}

impl<S> LocalLog<S> {
    pub fn new() -> Self {
        Self { closed: None, fault: None, is_empty: true, is_lost: false, sole_voter_end: None }
    }
}

impl<S: LogStore> MetaService<S> {
    /// Returns the error that currently keeps this peer from voting, if its log cannot be written.
    pub fn log_fault(&self) -> Option<&str> {
        self.local_log.fault.as_ref().map(|fault| fault.why.as_str())
    }

    /// Returns whether this peer is a voter that lost its log. It keeps following, but does not
    /// vote.
    pub fn lost_log(&self) -> bool {
        self.local_log.is_lost
    }

    /// Loads the log at startup, if there is one, and starts the Raft node from it.
    pub(in crate::service) fn init_log(&mut self, mut log: S, has_log: bool) -> Result<(), Fatal> {
        if !has_log {
            self.local_log.closed = Some(log);
            return Ok(());
        }
        match log.load() {
            Ok(recovered) => {
                let node = RaftNode::resume(self.config.raft, log, recovered)?;
                // A blank log counts as no log. If this peer has voted before, it has lost its
                // promises.
                self.local_log.is_empty = node.is_blank();
                if self.local_log.is_empty {
                    self.local_log.closed = Some(node.into_log());
                } else {
                    self.node = Some(node);
                }
                let newest = self.recovery_base().map(|(state, _)| state);
                let has_log = self.node.is_some();
                let alone =
                    newest.filter(|state| has_log && is_only_voter(state, self.config.peer));
                self.local_log.sole_voter_end =
                    alone.map(|state| (u64::from(state.incarnation()), state.index()));
                Ok(())
            }
            Err(error) => {
                let known = committed_state(&log.peek()).into_iter();
                let known = known.chain(self.follower.state().cloned());
                self.follower = Follower::new(known.max_by_key(ClusterState::index));
                self.local_log.is_empty = false;
                self.on_log_error(log, error)
            }
        }
    }

    /// Returns whether this peer is the only voter and its log ends before `kept`, the incarnation
    /// and index of a state found on a disk. The log was then rolled back, and using it would
    /// assign IDs that are already in use.
    ///
    /// `before` is true if the disk has not been written since this process started.
    pub fn is_log_older_than(&self, kept: (u64, u64), before: bool) -> bool {
        let order = |state: &ClusterState| (u64::from(state.incarnation()), state.index());
        // If the log was already closed for this reason, another disk may hold an even newer state.
        let waits = self.local_log.is_lost && self.is_sole_voter();
        let end = match self.local_log.sole_voter_end {
            Some(end) if before => Some(end),
            None if !waits => None,
            end => end.max(self.state().map(order)),
        };
        end.is_some_and(|end| end < kept)
    }

    /// Stops leading if this peer is the only voter and a follower has applied more than it has
    /// committed. The log was then rolled back, and nothing may be committed until the operator
    /// chooses a peer to recover from.
    pub(in crate::service) fn step_down_if_rolled_back(&mut self, applied: u64) {
        let leads_alone = self.is_leader() && self.is_sole_voter();
        let outrun = self.state().filter(|state| leads_alone && state.index() < applied);
        let Some(incarnation) = outrun.map(ClusterState::incarnation) else { return };
        self.recovery.supersede(incarnation + 1);
        self.close_log();
        self.lease.invalidate();
        self.local_log.is_lost = true;
        self.outputs.push(Output::SteppedDown);
        self.outputs.push(Output::LogFailed { why: LogError::RolledBack.to_string() });
    }

    /// Opens or closes the log according to this peer's role in the state. It is opened for a voter
    /// or learner, and closed after a removal or when its incarnation is superseded.
    pub(in crate::service) fn adopt_role(&mut self) -> Result<(), Fatal> {
        let peer = self.config.peer;
        self.close_log_if_removed();
        if self.is_superseded() {
            return Ok(());
        }
        let Some(state) = self.state() else { return Ok(()) };
        let learns = state.voters().learners.contains(&peer);
        let votes = state.voters().voters.contains(&peer);
        let incarnation = state.incarnation();
        let may_forget = self.local_log.is_empty;
        mutant!(LostLogVotes => let may_forget = false);
        // A peer that has forgotten its vote could vote twice in one term, so it must never vote
        // again under this ID.
        let forgot = may_forget && state.maintenance().voted.contains(&peer);
        self.local_log.is_lost = self.node.is_none() && (votes || learns) && forgot;
        self.local_log.fault.take_if(|_| !learns && !votes);
        let now_ms = self.now.boot_ms;
        let backs_off = self.local_log.fault.as_ref().is_some_and(|fault| fault.retry_ms > now_ms);
        // An outdated state may not show that this peer has voted since. A valid lease proves that
        // the state is at least as recent as this process.
        let may_be_old = may_forget && self.lease.valid_until_ms() <= now_ms;
        if self.node.is_none()
            && (learns || votes)
            && !self.local_log.is_lost
            && !backs_off
            && !may_be_old
            && let Some(log) = self.local_log.closed.take()
        {
            self.open_log(log, incarnation)?;
        }
        Ok(())
    }

    fn close_log_if_removed(&mut self) {
        let Some(node) = self.node.as_ref().filter(|node| node.state().is_some()) else { return };
        if self.is_superseded() {
            return;
        }
        let Some(state) = self.state() else { return };
        let is_member = state.voters().contains(self.config.peer);
        if !is_member || node.predates_incarnation(state.incarnation()) {
            self.close_log();
        }
    }

    /// Stops the Raft node, and continues as a follower from the current state.
    pub(in crate::service) fn close_log(&mut self) {
        self.follower = Follower::new(self.state().cloned());
        if let Some(node) = self.node.take() {
            self.local_log.closed = Some(node.into_log());
            self.local_log.is_empty = false;
        }
    }

    /// Starts the Raft node. The contents of a log from an earlier incarnation are ignored;
    /// otherwise the old voters would elect each other under their old membership and commit
    /// alongside the recovered cluster.
    fn open_log(&mut self, mut log: S, incarnation: u32) -> Result<(), Fatal> {
        let is_lost = self.local_log.fault.as_ref().is_some_and(|fault| fault.is_lost);
        let loaded =
            log.load().and_then(|it| if is_lost { Err(LogError::RolledBack) } else { Ok(it) });
        let recovered = match loaded {
            Ok(recovered) => recovered,
            Err(error) => return self.on_log_error(log, error),
        };
        let node = RaftNode::resume(self.config.raft, log, recovered)?;
        self.local_log.fault = None;
        self.node = Some(if node.predates_incarnation(incarnation) {
            RaftNode::open_as_joiner(self.config.raft, node.into_log())?
        } else {
            node
        });
        Ok(())
    }

    /// Handles a write error of the running node. The state that it had applied is kept.
    pub(in crate::service) fn on_node_log_error(&mut self, error: LogError) -> Result<(), Fatal> {
        self.close_log();
        self.finish_known_proposals();
        match self.local_log.closed.take() {
            Some(log) => self.on_log_error(log, error),
            None => Err(error.into()),
        }
    }

    /// Handles a log that lacks entries which it had acknowledged to `leader`. Such a log counts as
    /// lost.
    pub(in crate::service) fn on_log_rolled_back(&mut self, leader: PeerId) -> Result<(), Fatal> {
        // A learner without a state has nothing that could be rolled back, and a sole voter has no
        // other leader.
        let has_state = self.node.as_ref().is_some_and(|node| node.state().is_some());
        if !has_state || self.is_sole_voter() {
            return Ok(());
        }
        self.close_log();
        self.leader_hint = Some(leader);
        self.following.restart();
        match self.local_log.closed.take() {
            Some(log) => self.on_log_error(log, LogError::RolledBack),
            None => Ok(()),
        }
    }

    fn is_sole_voter(&self) -> bool {
        self.state().is_some_and(|state| is_only_voter(state, self.config.peer))
    }

    /// Handles a failed log. One that cannot be written is reloaded later, as by a new process. A
    /// damaged one may have lost a vote, so it counts as lost and is quarantined for inspection.
    fn on_log_error(&mut self, mut log: S, error: LogError) -> Result<(), Fatal> {
        let (mut why, mut is_quarantined) = (error.to_string(), false);
        let is_lost = error.is_damage();
        if is_lost {
            if self.is_sole_voter() || self.request_target().is_none() {
                return Err(Fatal::SoleVoterLogDamaged(error));
            }
            match log.quarantine() {
                Ok(()) => (self.local_log.is_empty, is_quarantined) = (true, true),
                Err(error) => why = error.to_string(),
            }
        } else if !matches!(error, LogError::Io(_)) {
            return Err(error.into());
        }
        self.local_log.closed = Some(log);
        let is_new = is_quarantined || self.local_log.fault.is_none();
        let retry_ms = self.now.boot_ms + REOPEN_MS;
        self.local_log.fault =
            (!is_quarantined).then(|| LogFault { why: why.clone(), retry_ms, is_lost });
        if is_new { self.report_log_fault(why) } else { Ok(()) }
    }

    fn report_log_fault(&mut self, why: String) -> Result<(), Fatal> {
        let peer = self.config.peer;
        self.outputs.push(Output::LogFailed { why: why.clone() });
        let name = self.state().and_then(|state| state.peers().get(&peer)).map(|p| p.name.clone());
        let Some(name) = name else { return Ok(()) };
        let command = Command::RecordEvent {
            severity: Severity::Error,
            code: "consensus_log".into(),
            message: format!("{name} cannot vote: {why}"),
            subject: format!("peer {}", peer.0),
        };
        let id = self.proposals.fresh_id();
        self.add_pending(id, Pending::Command(command))
    }
}

fn is_only_voter(state: &ClusterState, peer: PeerId) -> bool {
    let voters = &state.voters().voters;
    voters.len() == 1 && voters.contains(&peer)
}
