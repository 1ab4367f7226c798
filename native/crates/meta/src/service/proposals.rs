//! Forwards proposals to the leader, retries them, and returns their outcomes. On the leader, it passes
//! each one through the checks of [`Leader`] and the guard against evictions, and appends it.

use std::collections::BTreeMap;

use shoal_state::hex::{ProcessNonce, ProposalId};
use shoal_state::{Command, Outcome, Proposal, Rejection, TakeBasis};
use shoal_tiebreak::Generation;
use shoal_types::{HeadEpoch, PeerId, VolumeId};

use crate::log_store::LogStore;
use crate::machine::AppliedEntry;
use crate::raft::{Fatal, NotProposed};
use crate::service::context::Context;
use crate::service::eviction::Decision;
use crate::service::leader::Leader;
use crate::service::restricted::scoped_id;
use crate::service::{MetaService, Output, ProposeRefused, ServiceMessage, Unavailable};

/// The number of proposals that may wait at one peer.
const PENDING_MAX: usize = 16_384;

/// How long a peer tries to record a failed command. It may have replayed it before any leader is elected.
const FAILURE_REPORT_MS: u64 = 600_000;

/// A request that this peer is waiting on.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all proposals are commands")]
pub enum Pending {
    Command(Command),
    TakeHead { volume: VolumeId, generation: u64, expected: HeadEpoch },
}

#[derive(Debug)]
struct Waiting {
    pending: Pending,
    deadline_ms: u64,
    retry_ms: u64,
}

/// This peer's outstanding proposals.
#[derive(Debug, Default)]
pub struct Proposals {
    waiting: BTreeMap<ProposalId, Waiting>,
}

impl Proposals {
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Has the next tick repeat every request.
    pub fn make_due(&mut self) {
        self.waiting.values_mut().for_each(|waiting| waiting.retry_ms = 0);
    }

    /// Adds a request, which is due at once.
    fn add(&mut self, id: ProposalId, pending: Pending, deadline_ms: u64) {
        self.waiting.insert(id, Waiting { pending, deadline_ms, retry_ms: 0 });
    }

    /// Returns the waiting request that an answer names. A restricted client's has another ID in the log.
    fn resolve<S: LogStore>(&self, cx: &Context<S>, answered: ProposalId) -> Option<ProposalId> {
        let me = cx.config.peer;
        if cx.restricted(me).is_some() {
            self.waiting.keys().copied().find(|id| scoped_id(*id, me) == answered)
        } else {
            self.waiting.contains_key(&answered).then_some(answered)
        }
    }

    /// Returns the requests that need a retry, each with whether its deadline has passed.
    fn due(&self, now_ms: u64) -> Vec<(ProposalId, bool)> {
        let due =
            self.waiting.iter().filter(|(_, one)| one.retry_ms.min(one.deadline_ms) <= now_ms);
        due.map(|(id, one)| (*id, one.deadline_ms <= now_ms)).collect()
    }

    /// Returns the message for another attempt, and its recipient. Without a leader, the request waits
    /// for the next retry.
    fn attempt<S: LogStore>(
        &mut self,
        cx: &Context<S>,
        id: ProposalId,
    ) -> Option<(PeerId, ServiceMessage)> {
        let waiting = self.waiting.get_mut(&id)?;
        waiting.retry_ms = cx.now_ms() + cx.config.retry_ms;
        let leader = cx.request_target()?;
        let message = match waiting.pending.clone() {
            Pending::Command(command) => {
                ServiceMessage::Propose { proposal: Proposal { id, time_ms: 0, command } }
            }
            Pending::TakeHead { volume, generation, expected } => {
                let process = cx.config.process;
                ServiceMessage::TakeHead { id, volume, process, generation, expected }
            }
        };
        Some((leader, message))
    }

    fn give_up<S: LogStore>(&mut self, cx: &mut Context<S>, id: ProposalId, why: Unavailable) {
        self.waiting.remove(&id);
        cx.outbox.push(Output::Proposed { id, result: Err(why) });
    }
}

// The proposer's side.
impl<S: LogStore> MetaService<S> {
    pub(super) fn add_pending(&mut self, id: ProposalId, pending: Pending) -> Result<(), Fatal> {
        if matches!(&pending, Pending::Command(command) if command.is_leader_only()) {
            self.proposals.give_up(&mut self.cx, id, Unavailable::LeaderOnly);
        } else if self.proposals.waiting.len() >= PENDING_MAX {
            self.proposals.give_up(&mut self.cx, id, Unavailable::NoLeader);
        } else {
            self.proposals.add(id, pending, self.cx.now_ms() + self.cx.config.deadline_ms);
            self.poll_if_needed();
            self.try_pending(id)?;
        }
        Ok(())
    }

    pub(super) fn drive_proposals(&mut self) -> Result<(), Fatal> {
        for (id, is_late) in self.proposals.due(self.cx.now_ms()) {
            if is_late {
                self.proposals.give_up(&mut self.cx, id, Unavailable::NoLeader);
            } else {
                self.try_pending(id)?;
            }
        }
        Ok(())
    }

    /// Sends the proposal to the leader, or handles it here if this peer leads.
    fn try_pending(&mut self, id: ProposalId) -> Result<(), Fatal> {
        if self.finish_if_known(id) {
            return Ok(());
        }
        match self.proposals.attempt(&self.cx, id) {
            Some((leader, message)) if leader == self.peer() => self.handle(leader, message)?,
            Some((leader, message)) => self.cx.send(leader, message),
            None => {}
        }
        Ok(())
    }

    pub(super) fn on_not_proposed(&mut self, id: ProposalId, why: ProposeRefused) {
        let Some(id) = self.proposals.resolve(&self.cx, id) else { return };
        let cx = &mut self.cx;
        match why {
            // The next retry goes to that peer.
            ProposeRefused::NotLeader { leader } => cx.hint_leader(leader),
            ProposeRefused::Busy => {}
            ProposeRefused::TooLarge => self.proposals.give_up(cx, id, Unavailable::TooLarge),
            ProposeRefused::LeaderOnly => self.proposals.give_up(cx, id, Unavailable::LeaderOnly),
            ProposeRefused::Rejected { outcome } => {
                self.finish_proposal(id, self.cx.applied_index(), outcome);
            }
        }
    }

    /// Completes the proposal of an entry that this peer has applied. If its handler has panicked, the
    /// next tick proposes to record that.
    pub(super) fn on_applied(&mut self, entry: AppliedEntry) {
        self.restricted.on_applied(&mut self.cx, entry.proposal, &entry.outcome);
        self.finish_proposal(entry.proposal, entry.index, entry.outcome);
        let Some(failure) = entry.failure else { return };
        let level = self.state().expect("it has applied the entry").level();
        if let Some((id, command)) = failure.report(level) {
            self.proposals.add(id, Pending::Command(command), self.cx.now_ms() + FAILURE_REPORT_MS);
        }
        self.cx.outbox.push(Output::CommandFailed { failure });
    }

    fn finish_proposal(&mut self, id: ProposalId, index: u64, outcome: Outcome) {
        if self.proposals.waiting.remove(&id).is_some() {
            self.cx.outbox.push(Output::Proposed { id, result: Ok((index, outcome)) });
        }
        self.sessions.end_takeover(id);
        self.eviction.on_applied(id);
    }

    /// Completes the proposal if its outcome is cached, and returns whether it is.
    fn finish_if_known(&mut self, id: ProposalId) -> bool {
        let Some(outcome) = self.state().and_then(|state| state.cached_outcome(id)) else {
            return false;
        };
        self.finish_proposal(id, self.cx.applied_index(), outcome);
        true
    }

    /// Completes proposals from the outcome cache, because a snapshot may have skipped their
    /// entries.
    pub(super) fn finish_known_proposals(&mut self) {
        for id in self.proposals.waiting.keys().copied().collect::<Vec<_>>() {
            self.finish_if_known(id);
        }
    }
}

// The leader's side.
impl<S: LogStore> MetaService<S> {
    pub(super) fn on_propose(&mut self, from: PeerId, mut proposal: Proposal) -> Result<(), Fatal> {
        let id = proposal.id;
        let mut leader = Leader::of(&mut self.cx, &mut self.sessions);
        if leader.as_ref().is_some_and(|leader| leader.is_removed(from)) {
            return Ok(());
        }
        if proposal.command.is_leader_only() {
            self.refuse(from, id, ProposeRefused::LeaderOnly);
            return Ok(());
        }
        let decision = match leader.as_ref().and_then(|leader| leader.check_liveness(&proposal)) {
            Some(rejection) => Decision::Reply(Err(rejection)),
            None => self.eviction.guard(leader.as_mut(), from, &mut proposal),
        };
        self.append_own_proposals()?;
        match decision {
            Decision::Proceed => self.append(from, proposal)?,
            Decision::Defer => {}
            Decision::Reply(outcome) => self.refuse(from, id, ProposeRefused::Rejected { outcome }),
        }
        Ok(())
    }

    /// Handles a request for a head, which is refused while the previous owner's lease may be valid.
    pub(super) fn on_take_head(
        &mut self,
        peer: PeerId,
        id: ProposalId,
        volume: VolumeId,
        process: ProcessNonce,
        generation: u64,
        expected: HeadEpoch,
    ) -> Result<(), Fatal> {
        let Some(leader) = Leader::of(&mut self.cx, &mut self.sessions) else {
            self.refuse(peer, id, ProposeRefused::NotLeader { leader: self.cx.leader_number() });
            return Ok(());
        };
        if leader.is_removed(peer) {
            return Ok(());
        }
        let basis = match leader.check_takeover(peer, volume) {
            Ok(basis) => basis,
            Err(rejection) => {
                self.refuse(peer, id, ProposeRefused::Rejected { outcome: Err(rejection) });
                return Ok(());
            }
        };
        if basis == TakeBasis::LeaseOver {
            let owner = leader.state.volumes()[&volume].head.owner;
            leader.sessions.begin_takeover(id, owner.expect("a lease has an owner").peer);
        }
        let command = Command::TakeHead { volume, peer, process, generation, expected, basis };
        self.append(peer, Proposal { id, time_ms: 0, command })
    }

    /// Handles a message that needs the level `needed`, which this version lacks. If it is a proposal, the
    /// proposer receives an answer, and does not have to wait for its deadline.
    pub(super) fn on_newer_message(&mut self, from: PeerId, bytes: &[u8], needed: u32) {
        let Some(id) = ServiceMessage::peek_proposal_id(bytes) else { return };
        let why = match self.state() {
            Some(state) if self.is_leader() => {
                let outcome = Err(Rejection::Level { needed, level: state.level() });
                ProposeRefused::Rejected { outcome }
            }
            _ => ProposeRefused::NotLeader { leader: self.cx.leader_number() },
        };
        self.cx.send(from, ServiceMessage::NotProposed { id, why });
    }

    /// Appends what the leader's own service has decided to propose.
    pub(super) fn append_own_proposals(&mut self) -> Result<(), Fatal> {
        let proposals = self.cx.outbox.take_proposals();
        proposals.into_iter().try_for_each(|proposal| self.append(self.peer(), proposal))
    }

    /// Sets the proposal's timestamp and appends it to the log.
    fn append(&mut self, from: PeerId, mut proposal: Proposal) -> Result<(), Fatal> {
        let id = proposal.id;
        let Some(leader) = Leader::of(&mut self.cx, &mut self.sessions) else {
            self.refuse(from, id, ProposeRefused::NotLeader { leader: self.cx.leader_number() });
            return Ok(());
        };
        // The proposal was already applied, and the proposer finds its outcome in the log.
        if leader.state.cached_outcome(id).is_some() {
            self.sessions.end_takeover(id);
            return Ok(());
        }
        if let Some(rejection) = leader.check_level(&proposal.command) {
            self.refuse(from, id, ProposeRefused::Rejected { outcome: Err(rejection) });
            return Ok(());
        }
        proposal.time_ms = self.clock.stamp(leader.state, leader.now);
        let node = self.cx.replica.node.as_mut().expect("a leader has a node");
        let begins_generation = matches!(proposal.command, Command::SetTieBreaker { .. });
        if begins_generation && !Generation::may_begin(node.is_changing_voters()) {
            self.refuse(from, id, ProposeRefused::Busy);
            return Ok(());
        }
        match node.propose(&proposal)? {
            Ok(()) if matches!(proposal.command, Command::StepTime { .. }) => {
                self.clock.on_step_proposed(id);
            }
            Ok(()) => {}
            Err(NotProposed::TooLarge { .. }) => self.refuse(from, id, ProposeRefused::TooLarge),
            Err(_) => self.refuse(from, id, ProposeRefused::Busy),
        }
        Ok(())
    }

    fn refuse(&mut self, to: PeerId, id: ProposalId, why: ProposeRefused) {
        // The proposal is not in the log, so nothing may keep waiting for it to be applied.
        self.sessions.end_takeover(id);
        self.eviction.on_not_proposed(id);
        if to == self.peer() {
            self.on_not_proposed(id, why);
        } else {
            self.cx.send(to, ServiceMessage::NotProposed { id, why });
        }
    }
}
