//! Lets one of two voters continue without the other, if the cluster has a tie-breaker
//! (`docs/internals/tie-breaker.md`). The crate `shoal-tiebreak` decides. This module reads the log for it,
//! passes its claims to the runtime, and begins the generations.

use shoal_state::{
    ClusterState, Command, ConfChange, MemberState, Peer, Proposal, Severity, TieBreak, TieBreaker,
};
use shoal_tiebreak::{Claim, Claimant, Unapplied, Urgency, Verdict, required_claims};
use shoal_types::{PeerId, invariant, mutant};

use super::LoneStart;
use crate::log_store::{LogEntry, LogStore, Payload};
use crate::raft::{Fatal, RaftNode};
use crate::ranking::{Merit, side_of};
use crate::service::context::Context;
use crate::service::proposals::Pending;
use crate::service::{MetaService, Now, Output};

/// The interval between two proposals to begin a new generation of the tie-breaker.
const BEGIN_INTERVAL_MS: u64 = 1_000;
/// How long another peer's announcement that it is the only voter counts. It repeats it every second.
const ANNOUNCEMENT_TTL_MS: u64 = 5_000;

/// The reason why the operator cannot make this peer the only voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotAlone {
    /// The cluster has no tie-breaker.
    NoTieBreaker,
    /// This peer is in contact with a leader.
    HasLeader,
    /// The tie-breaker is a storage, which could choose the other voter at any time.
    StorageDecides,
    /// This peer is not one of two voters, or may lack committed entries.
    NotEligible,
}

/// This peer's state as one of two voters.
#[derive(Debug, Default)]
pub struct Pair {
    claimant: Claimant<TieBreaker>,
    next_begin_ms: u64,
    /// The last peer that announced that it is the only voter, and when.
    announced: Option<(PeerId, u64)>,
    /// Whether this peer's log is known not to be from an old image: the process has held a lease, or is
    /// vouched for (rule T9).
    is_log_trusted: bool,
}

impl Pair {
    fn announcer(&self, now_ms: u64) -> Option<PeerId> {
        let (peer, at_ms) = self.announced?;
        (now_ms < at_ms + ANNOUNCEMENT_TTL_MS).then_some(peer)
    }

    /// Returns whether the tie-breaker has answered all of `claims` in this peer's favour. Otherwise it
    /// asks the runtime for the next answer, unless the operator is the tie-breaker.
    fn has_won<S: LogStore>(&mut self, cx: &mut Context<S>, claims: &[Claim<TieBreaker>]) -> bool {
        match self.claimant.verdict(claims) {
            Verdict::Proceed => return true,
            Verdict::Ask(claim) if claim.breaker != TieBreaker::Operator => {
                if self.claimant.try_ask(claim, cx.now_ms()) {
                    cx.outbox.push(Output::Claim { claim: Box::new(claim.clone()) });
                }
            }
            Verdict::Ask(_) | Verdict::Lost => {}
        }
        false
    }

    /// Asks the tie-breaker to confirm the log with which this peer has started as the holder (rule T11).
    fn confirm_start<S: LogStore>(&mut self, cx: &mut Context<S>, start: &mut LoneStart) {
        let Some(logged) = cx.replica.logged_state() else { return };
        start.on_state(logged, cx.config.peer);
        let Some(claim) = start.claim(cx) else { return };
        if self.has_won(cx, &[claim]) {
            start.confirm();
        }
    }

    /// Returns the command that begins a new generation of the tie-breaker, in which either voter
    /// can claim it, if one is needed and due. None begins while a voter that has shut down has
    /// conceded to the other.
    fn next_generation<S: LogStore>(&mut self, cx: &Context<S>) -> Option<Command> {
        let state = cx.replica.logged_state()?;
        let TieBreak { breaker, generation } = state.tie_break()?;
        let is_needed = if generation.is_open {
            self.claimant.may_have_claimed(generation.number)
        } else {
            cx.is_leader()
        };
        let has_left = |voter| state.maintenance().left.contains_key(voter);
        let is_complete = !state.voters().voters.iter().any(has_left);
        if !is_needed || !is_complete || cx.now_ms() < self.next_begin_ms {
            return None;
        }
        self.next_begin_ms = cx.now_ms() + BEGIN_INTERVAL_MS;
        Some(Command::SetTieBreaker { breaker: Some(breaker.clone()), expected: generation.number })
    }
}

impl<S: LogStore> MetaService<S> {
    /// Delivers the result of an [`Output::Claim`]: the peer that the tie-breaker's record names.
    pub fn record_claim(&mut self, claim: Claim<TieBreaker>, winner: PeerId, now: Now) {
        self.cx.set_time(now);
        if claim.breaker != TieBreaker::Operator {
            self.pair.claimant.record(claim, winner == self.cx.config.peer);
        }
    }

    /// Records that this peer has not started from an old image (`docs/internals/protocol.md`, rule 57). It
    /// must still win at a tie-breaker. Returns false, and changes nothing, if it has seen a newer state,
    /// or has lost its log.
    pub fn vouch(&mut self, now: Now) -> bool {
        self.cx.set_time(now);
        let is_outdated = self.lone_start.is_behind(&self.cx) || self.lost_log();
        mutant!(OutdatedPeerVouched => let is_outdated = false);
        if is_outdated {
            return false;
        }
        self.lone_start.vouch(&self.cx);
        self.pair.is_log_trusted = true;
        true
    }

    /// Makes this peer the only voter, on the operator's assurance that the other one has not done the
    /// same and will not. The inner error means that nothing has changed.
    ///
    /// With a storage as the tie-breaker, the peer must have won there. It then waits for the operator only
    /// if it has not reached the other voter since its start (rule T9). A peer that has started as the only
    /// voter needs no answer from the storage, but must not have been refused there (rule T11).
    pub fn continue_alone(&mut self, now: Now) -> Result<Result<(), NotAlone>, Fatal> {
        self.cx.set_time(now);
        if self.state().and_then(ClusterState::tie_break).is_none() {
            return Ok(Err(NotAlone::NoTieBreaker));
        }
        if self.cx.contacted_leader().is_some() || self.pair.announcer(now.boot_ms).is_some() {
            return Ok(Err(NotAlone::HasLeader));
        }
        if let Some(claim) = self.lone_start.claim(&self.cx) {
            if self.pair.claimant.verdict(&[claim]) == Verdict::Lost {
                return Ok(Err(NotAlone::StorageDecides));
            }
            // It has followed a peer that knows of a later time.
            if self.lone_start.is_behind(&self.cx) {
                return Ok(Err(NotAlone::NotEligible));
            }
            self.lone_start.confirm();
            if self.cx.is_sole_voter() {
                return Ok(Ok(()));
            }
        }
        let Some((other, claims)) = claims_of(&self.cx, self.survey.newest_index(&self.cx)) else {
            return Ok(Err(NotAlone::NotEligible));
        };
        let needs_storage = claims.iter().any(|claim| claim.breaker != TieBreaker::Operator);
        if needs_storage && !matches!(self.pair.claimant.verdict(&claims), Verdict::Proceed) {
            return Ok(Err(NotAlone::StorageDecides));
        }
        self.become_only_voter(other).map(Ok)
    }

    /// Returns another peer that has also continued as the only voter, which is a split brain.
    /// Until a connection to it has revealed its branch of the history, it is known only while it
    /// keeps announcing itself.
    pub fn other_only_voter(&self, now: Now) -> Option<PeerId> {
        if let Some(rival) = self.rival() {
            return rival.branch.is_continuation().then_some(rival.peer);
        }
        let leads_alone = self.is_leader() && self.cx.is_sole_voter();
        if leads_alone { self.pair.announcer(now.boot_ms) } else { None }
    }

    /// Handles another peer's announcement that it is the only voter.
    pub(in crate::service) fn on_only_voter(&mut self, from: PeerId) {
        self.pair.announced = Some((from, self.cx.now_ms()));
        self.following.suspect_removal(&self.cx);
    }

    pub(in crate::service) fn drive_pair(&mut self) -> Result<(), Fatal> {
        let own = self.peer();
        let now_ms = self.cx.now_ms();
        self.pair.is_log_trusted |= self.lease.valid_until_ms() > now_ms;
        self.pair.confirm_start(&mut self.cx, &mut self.lone_start);
        let Some(node) = &self.cx.replica.node else { return Ok(()) };
        let Some(state) = node.state() else { return Ok(()) };
        let Some(&TieBreak { generation, .. }) = state.tie_break() else { return Ok(()) };
        let has_leader = node.leader().is_some();
        // The links to the rest of its side may be idle, so that their failure is not known yet.
        if !has_leader && self.pair.claimant.saw_leader() && state.peers().len() > 2 {
            self.cx.outbox.push(Output::ProbeLinks);
        }
        self.pair.claimant.observe(has_leader, now_ms);
        self.pair.claimant.forget_before(generation.number);
        let Some(other) = state.voters().other_of_two(own) else { return Ok(()) };
        let left = &state.maintenance().left;
        let is_stopping = left.get(&own) == Some(&self.cx.config.process);
        let is_handed_over = generation.holder == Some(own) && left.contains_key(&other);
        let urgency = || urgency(state, own, other, self.link_reporter.unreachable());
        if !is_stopping && (is_handed_over || self.pair.claimant.is_due(urgency, now_ms)) {
            return self.claim();
        }
        if !has_leader {
            return Ok(());
        }
        self.pair.announced = None;
        let Some(command) = self.pair.next_generation(&self.cx) else { return Ok(()) };
        let id = self.cx.outbox.fresh_id();
        self.add_pending(id, Pending::Command(command))
    }

    /// Asks the runtime to claim the next tie-breaker generation that this voter must win. If it
    /// has won them all, it continues as the only voter.
    fn claim(&mut self) -> Result<(), Fatal> {
        let Some((other, claims)) = claims_of(&self.cx, self.survey.newest_index(&self.cx)) else {
            return Ok(());
        };
        // An old image can win too, if the other voter is down or has never claimed this generation.
        let may_be_restored = if claims.is_empty() {
            self.lone_start.is_waiting()
        } else {
            !self.pair.is_log_trusted
        };
        mutant!(RestartedVoterContinues => let may_be_restored = false);
        if self.pair.has_won(&mut self.cx, &claims) && !may_be_restored {
            return self.become_only_voter(other);
        }
        Ok(())
    }

    fn become_only_voter(&mut self, other: PeerId) -> Result<(), Fatal> {
        let branch = new_branch(&mut self.cx);
        let node = self.cx.replica.node.as_mut().expect("a voter has a node");
        let state = node.state().expect("a voter has a state");
        invariant!(
            state.tie_break().is_some_and(|TieBreak { generation, .. }| generation.is_open
                || generation.holder == Some(node.peer())),
            "only its holder continues alone in a closed generation (rule T2)"
        );
        let incarnation = state.incarnation();
        let event = event_about(state, node.peer(), other);
        let index = match node.remove_other_voter(other, branch) {
            Err(Fatal::Log(error)) => {
                self.local_log.on_node_error(&mut self.cx, error)?;
                return self.report_log_fault();
            }
            removed => removed?,
        };
        self.local_log.record_end_as_sole_voter((incarnation.into(), index - 1));
        self.cx.leader_hint = None;
        self.settle()?;
        let Some(event) = event else { return Ok(()) };
        let id = self.cx.outbox.fresh_id();
        self.add_pending(id, Pending::Command(event))
    }
}

/// On the leader, replaces the tie-breaker settings in a proposal by those in the log, if both name
/// the same storage. Such a proposal only begins a generation, and its copy of the credentials may
/// predate a rotation of the cluster's signing key.
pub fn keep_newest_credentials<S: LogStore>(node: &RaftNode<S>, proposed: &mut TieBreaker) {
    mutant!(OldCredentialsProposed => return);
    let state = node.state_with_log().expect("a leader has a state");
    let id_of = |breaker: &TieBreaker| match breaker {
        TieBreaker::Storage { id, .. } => Some(*id),
        TieBreaker::Operator => None,
    };
    if let Some(TieBreak { breaker, .. }) = state.tie_break()
        && id_of(breaker) == id_of(proposed)
    {
        proposed.clone_from(breaker);
    }
}

/// Returns the log entry which records that this voter continues alone. It starts a new branch of
/// the cluster's history, by which a split brain can be detected (rule T6).
fn new_branch<S: LogStore>(cx: &mut Context<S>) -> Option<Proposal> {
    mutant!(ContinuationWithoutBranch => return None);
    let command = Command::BeginBranch { peer: cx.config.peer, wall_ms: cx.now().wall_ms };
    Some(Proposal { id: cx.outbox.fresh_id(), time_ms: 0, command })
}

/// Returns the other voter and the claims that this peer must win, or `None` if it must not continue alone.
/// `committed` is the index of the newest state that it has found anywhere, including its disks.
fn claims_of<S: LogStore>(
    cx: &Context<S>,
    committed: u64,
) -> Option<(PeerId, Vec<Claim<TieBreaker>>)> {
    let own = cx.config.peer;
    let node = cx.replica.node.as_ref()?;
    let state = node.state()?;
    let TieBreak { breaker, generation } = state.tie_break()?.clone();
    // A peer that has lost may follow the winner, while its log still ends before that.
    let newest = cx.state()?.tie_break()?.generation;
    if !newest.is_open && newest.holder != Some(own) {
        return None;
    }
    // A log that was restored from a backup names an old generation, which this peer may have won.
    let entries = node.unapplied();
    if state.index() + (entries.len() as u64) < committed {
        return None;
    }
    let mut unapplied = Vec::new();
    for LogEntry { index, payload, .. } in entries {
        unapplied.extend(match payload {
            Payload::Conf { change: ConfChange::AddVoter { .. } } => Some(Unapplied::AddVoter),
            Payload::Conf { change: ConfChange::Remove { peer } } => Some(Unapplied::Remove(peer)),
            Payload::Conf { change: ConfChange::AddLearner { .. } } | Payload::Empty => None,
            Payload::Proposal { bytes } => match Proposal::decode(&bytes.0).ok()?.command {
                Command::SetTieBreaker { breaker: Some(breaker), .. } => {
                    Some(Unapplied::Begin(Claim { generation: index, breaker }))
                }
                Command::ConcedeTieBreak { peer } => Some(Unapplied::Concede(peer)),
                _ => None,
            },
        });
    }
    let claims = required_claims(own, &state.voters().voters, (generation, breaker), unapplied)?;
    Some((state.voters().other_of_two(own)?, claims))
}

/// Returns how soon this voter should claim the tie-breaker. The worse side claims later, so that
/// the better one wins if it is running.
fn urgency(state: &ClusterState, own: PeerId, other: PeerId, unreachable: &[PeerId]) -> Urgency {
    if is_isolated(state, own, other, unreachable) {
        return Urgency::Isolated;
    }
    let merit = |peer, rival| Merit::of(state, side_of(state, peer, rival));
    let is_worse = merit(own, other) < merit(other, own);
    mutant!(VotersRaceUnranked => let is_worse = false);
    if is_worse || state.maintenance().left.contains_key(&other) {
        Urgency::Low
    } else {
        Urgency::Normal
    }
}

/// Returns whether the voter `own` seems to be the one that is cut off: it also reaches no peer
/// outside the other voter's side, and has no more current data than they do. A restricted client
/// does not count, because it is never probed.
fn is_isolated(state: &ClusterState, own: PeerId, other: PeerId, unreachable: &[PeerId]) -> bool {
    mutant!(IsolatedVoterClaimsFirst => return false);
    let is_opposite = side_of(state, other, own);
    let is_probed = |peer: &&Peer| peer.state == MemberState::In && !peer.is_restricted();
    let probed = state.peers().values().filter(is_probed).map(|peer| peer.id);
    let mut mates = probed.filter(|peer| *peer != own && !is_opposite(*peer)).peekable();
    mates.peek().is_some()
        && mates.all(|peer| unreachable.contains(&peer))
        && Merit::of(state, |peer| peer == own).data <= Merit::of(state, |peer| peer != own).data
}

/// Returns the event which records that this voter continues without the other. It returns none
/// after a clean shutdown, which has an event of its own.
fn event_about(state: &ClusterState, own: PeerId, other: PeerId) -> Option<Command> {
    let name = |peer| &state.peers()[&peer].name;
    (!state.maintenance().left.contains_key(&other)).then(|| Command::RecordEvent {
        severity: Severity::Warn,
        code: "continued_alone".into(),
        message: format!("{} continues without the voter {}", name(own), name(other)),
        subject: format!("peer {}", own.0),
    })
}
