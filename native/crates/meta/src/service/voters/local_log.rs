//! Manages this peer's Raft log: opens it when the peer becomes a Raft member, closes it when the
//! peer is removed, and handles its failures.
//!
//! A peer without a usable log continues without voting. Its disks and heads do not need the log,
//! and nothing was acknowledged that was not durable. A peer that has lost its log rebuilds it from a
//! later state, and may then vote again (rule 61).

use shoal_state::{ClusterState, Command, Severity, level};
use shoal_types::{PeerId, mutant};

use crate::follow::Follower;
use crate::log_store::{LogError, LogStore};
use crate::raft::{
    Fatal, LogStart, RaftNode, check_snapshot, committed_state, compact_to, restart_from,
};
use crate::service::context::Context;
use crate::service::{Output, ServiceMessage};

/// The interval between attempts to reopen a log that could not be written.
const REOPEN_MS: u64 = 10_000;
/// The cluster level that has [`Command::RestoreVote`].
const RESTORED_VOTE_LEVEL: u32 = 5;

/// What the service knows about its Raft log, apart from the running node.
pub struct LocalLog<S> {
    /// The log, while no Raft node owns it.
    closed: Option<S>,
    fault: Option<LogFault>,
    /// Whether the Raft log holds no vote or entry, because it never had one or because it lost
    /// them.
    is_empty: bool,
    /// Whether this peer has voted and lost its log. It must not vote until it has rebuilt the log.
    is_lost: bool,
    /// The earliest time of the next attempt to rebuild a lost log.
    rebuild_due_ms: u64,
    /// The incarnation and last index of the log at startup, if this peer was the only voter.
    sole_voter_end: Option<(u64, u64)>,
    /// The event about a new fault, or the request for a vote, which the service has yet to propose.
    report: Option<Command>,
}

/// A log that cannot be written now, because its disk is full or failing.
#[derive(Debug)]
struct LogFault {
    why: String,
    retry_ms: u64,
    /// Whether the log has lost votes or entries, and its files could not be moved aside. It must
    /// then not be used even if it loads.
    is_lost: bool,
}

impl<S: LogStore> LocalLog<S> {
    pub fn new() -> Self {
        let closed = None;
        let fault = None;
        let sole_voter_end = None;
        let report = None;
        Self {
            closed,
            fault,
            is_empty: true,
            is_lost: false,
            rebuild_due_ms: 0,
            sole_voter_end,
            report,
        }
    }

    /// Returns the command that records a new fault of the log or its repair, once.
    pub fn take_report(&mut self) -> Option<Command> {
        self.report.take()
    }

    /// Reports to the leader that this peer has lost its Raft log. It is called with each lease
    /// renewal, and reports until the cluster state records the loss.
    pub fn report_loss(&self, cx: &mut Context<S>, leader: PeerId) {
        let is_recorded = |s: &ClusterState| s.maintenance().never_vote.contains(&cx.config.peer);
        if self.is_lost && !cx.state().is_some_and(is_recorded) {
            cx.send(leader, ServiceMessage::LostLog {});
        }
    }

    /// Returns the error that currently keeps this peer from voting, if its log cannot be written.
    pub fn fault(&self) -> Option<&str> {
        self.fault.as_ref().map(|fault| fault.why.as_str())
    }

    /// Returns whether this peer is a voter that lost its log. It keeps following, but does not
    /// vote.
    pub fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Loads the log at startup, if there is one, and starts the Raft node from it.
    pub fn init(&mut self, cx: &mut Context<S>, mut log: S, has_log: bool) -> Result<(), Fatal> {
        // Loading rewrites the log, and a refused upgrade must change nothing.
        let start = LogStart::of(&log.peek(), cx.replica.follower.state(), cx.config.peer)?;
        if cx.state().is_some_and(|cached| cached.level() < level::OLDEST) {
            // The snapshot of the log is newer.
            cx.replica.follower = Follower::default();
        }
        if !has_log || start == LogStart::Superseded {
            self.closed = Some(log);
            self.is_empty = !has_log;
            return Ok(());
        }
        if let LogStart::Compact(snapshot) = start {
            compact_to(&mut log, &snapshot)?;
        }
        match log.load() {
            Ok(recovered) => {
                let node = RaftNode::resume(cx.config.raft, log, recovered)?;
                // A blank log counts as no log. If this peer has voted before, it has lost its
                // promises.
                self.is_empty = node.is_blank();
                if self.is_empty {
                    self.closed = Some(node.into_log());
                } else {
                    cx.replica.node = Some(node);
                }
                let newest = cx.replica.node.as_ref().and_then(|node| {
                    let cached = cx.replica.follower.state().cloned();
                    node.state_with_log().into_iter().chain(cached).max_by_key(ClusterState::index)
                });
                let alone = newest.filter(|state| state.voters().is_only(cx.config.peer));
                self.sole_voter_end =
                    alone.map(|state| (u64::from(state.incarnation()), state.index()));
                Ok(())
            }
            Err(error) => {
                let known = committed_state(&log.peek()).into_iter();
                let known = known.chain(cx.replica.follower.state().cloned());
                cx.replica.follower = Follower::new(known.max_by_key(ClusterState::index));
                self.is_empty = false;
                self.on_error(cx, log, error)
            }
        }
    }

    /// Returns whether this peer is the only voter and its log ends before `kept`, the incarnation
    /// and index of a state found on a disk. The log was then rolled back, and using it would
    /// assign IDs that are already in use.
    ///
    /// `before` is true if the disk has not been written since this process started.
    pub fn is_older_than(&self, cx: &Context<S>, kept: (u64, u64), before: bool) -> bool {
        let order = |state: &ClusterState| (u64::from(state.incarnation()), state.index());
        // If the log was already closed for this reason, another disk may hold an even newer state.
        let waits = self.is_lost && cx.is_sole_voter();
        let end = match self.sole_voter_end {
            Some(end) if before => Some(end),
            None if !waits => None,
            end => end.max(cx.state().map(order)),
        };
        end.is_some_and(|end| end < kept)
    }

    /// Records the incarnation and the last index of the log with which one of two voters has continued
    /// alone. That log had every committed entry, unless it was rolled back.
    pub fn record_end_as_sole_voter(&mut self, end: (u64, u64)) {
        self.sole_voter_end = Some(end);
    }

    /// Closes a log that was rolled back while this peer was the only voter.
    pub fn abandon(&mut self, cx: &mut Context<S>) {
        self.close(cx);
        self.is_lost = true;
    }

    /// Opens or closes the log according to this peer's role in the state. It is opened for a voter
    /// or learner, and closed after a removal or a recovery. Do not call it on a superseded state.
    pub fn adopt_role(&mut self, cx: &mut Context<S>, has_lease: bool) -> Result<(), Fatal> {
        let peer = cx.config.peer;
        self.close_if_removed(cx);
        let Some(state) = cx.state() else { return Ok(()) };
        let learns = state.voters().learners.contains(&peer);
        let votes = state.voters().voters.contains(&peer);
        let incarnation = state.incarnation();
        let may_forget = self.is_empty;
        mutant!(LostLogVotes => let may_forget = false);
        // A peer that has forgotten its vote could vote twice in one term.
        let forgot = may_forget && state.maintenance().voted.contains(&peer);
        self.is_lost = cx.replica.node.is_none() && (votes || learns) && forgot;
        self.fault.take_if(|_| !learns && !votes);
        let now_ms = cx.now_ms();
        let backs_off = self.fault.as_ref().is_some_and(|fault| fault.retry_ms > now_ms);
        // An outdated state may not show that this peer has voted since. A valid lease proves that
        // the state is at least as recent as this process.
        let may_be_old = may_forget && !has_lease;
        if cx.replica.node.is_none()
            && (learns || votes)
            && !self.is_lost
            && !backs_off
            && !may_be_old
            && let Some(log) = self.closed.take()
        {
            self.open(cx, log, incarnation)?;
        }
        if has_lease {
            self.rebuild_if_barred(cx);
        }
        Ok(())
    }

    /// Rebuilds a lost log from the followed state, and asks the leader to lift the bar (rule 61). The
    /// caller must hold a lease, which proves that the bar is not that of an earlier loss.
    fn rebuild_if_barred(&mut self, cx: &Context<S>) {
        let peer = cx.config.peer;
        let (Some(state), Some(log)) = (cx.replica.follower.state(), &mut self.closed) else {
            return;
        };
        let is_barred = state.maintenance().never_vote.contains(&peer);
        let may_ask = cx.config.rebuilds_lost_log && state.level() >= RESTORED_VOTE_LEVEL;
        let is_due = cx.now_ms() >= self.rebuild_due_ms;
        if !is_barred || state.voters().contains(peer) || !may_ask || !is_due {
            return;
        }
        let Some(snapshot) = cx.replica.follower.to_snapshot() else { return };
        self.rebuild_due_ms = cx.now_ms() + REOPEN_MS;
        let rebuild = restart_from;
        mutant!(VoteRestoredWithoutLog => let rebuild = |_: &mut S, _: &_| Ok::<(), LogError>(()));
        match rebuild(log, &snapshot) {
            Ok(()) => {
                self.is_empty = false;
                self.report = Some(Command::RestoreVote { peer });
            }
            // The bar stays in either case, and the next attempt follows.
            Err(error) if error.is_damage() => self.is_empty |= log.quarantine().is_ok(),
            Err(_) => {}
        }
    }

    fn close_if_removed(&mut self, cx: &mut Context<S>) {
        let Some(node) = cx.replica.node.as_ref().filter(|node| node.state().is_some()) else {
            return;
        };
        let Some(state) = cx.state() else { return };
        let is_member = state.voters().contains(cx.config.peer);
        if !is_member || node.predates_incarnation(state.incarnation()) {
            self.close(cx);
        }
    }

    /// Stops the Raft node, and continues as a follower from the current state.
    pub fn close(&mut self, cx: &mut Context<S>) {
        cx.replica.follower = Follower::new(cx.state().cloned());
        if let Some(node) = cx.replica.node.take() {
            self.closed = Some(node.into_log());
            self.is_empty = false;
        }
    }

    /// Starts the Raft node. The contents of a log from an earlier incarnation are ignored;
    /// otherwise the old voters would elect each other under their old membership and commit
    /// alongside the recovered cluster. So are those of a log that [`Self::init`] has found superseded.
    fn open(&mut self, cx: &mut Context<S>, mut log: S, incarnation: u32) -> Result<(), Fatal> {
        let is_lost = self.fault.as_ref().is_some_and(|fault| fault.is_lost);
        let loaded =
            log.load().and_then(|it| if is_lost { Err(LogError::RolledBack) } else { Ok(it) });
        let recovered = match loaded {
            Ok(recovered) => recovered,
            Err(error) => return self.on_error(cx, log, error),
        };
        let is_superseded = check_snapshot(&recovered).is_err();
        let node = RaftNode::resume(cx.config.raft, log, recovered)?;
        self.fault = None;
        cx.replica.node = Some(if is_superseded || node.predates_incarnation(incarnation) {
            RaftNode::open_as_joiner(cx.config.raft, node.into_log())?
        } else {
            node
        });
        Ok(())
    }

    /// Handles a write error of the running node, or finding its log rolled back. The state that it had applied is kept.
    pub fn on_node_error(&mut self, cx: &mut Context<S>, error: LogError) -> Result<(), Fatal> {
        self.close(cx);
        match self.closed.take() {
            Some(log) => self.on_error(cx, log, error),
            None => Err(error.into()),
        }
    }

    /// Handles a failed log. One that cannot be written is reloaded later, as by a new process. A
    /// damaged one may have lost a vote, so it counts as lost and is quarantined for inspection.
    fn on_error(&mut self, cx: &mut Context<S>, mut log: S, error: LogError) -> Result<(), Fatal> {
        let mut why = error.to_string();
        let mut is_quarantined = false;
        let is_lost = error.is_damage();
        if is_lost {
            if cx.is_sole_voter() || cx.request_target().is_none() {
                return Err(Fatal::SoleVoterLogDamaged(error));
            }
            match log.quarantine() {
                Ok(()) => (self.is_empty, is_quarantined) = (true, true),
                Err(error) => why = error.to_string(),
            }
        } else if !matches!(error, LogError::Io(_)) {
            return Err(error.into());
        }
        self.closed = Some(log);
        let is_new = is_quarantined || self.fault.is_none();
        let retry_ms = cx.now_ms() + REOPEN_MS;
        self.fault = (!is_quarantined).then(|| LogFault { why: why.clone(), retry_ms, is_lost });
        if is_new {
            self.report_fault(cx, why);
        }
        Ok(())
    }

    fn report_fault(&mut self, cx: &mut Context<S>, why: String) {
        let peer = cx.config.peer;
        let record = cx.state().and_then(|state| state.peers().get(&peer));
        self.report = record.map(|record| Command::RecordEvent {
            severity: Severity::Error,
            code: "consensus_log".into(),
            message: format!("{} cannot vote: {why}", record.name),
            subject: format!("peer {}", peer.0),
        });
        cx.outbox.push(Output::LogFailed { why });
    }
}
