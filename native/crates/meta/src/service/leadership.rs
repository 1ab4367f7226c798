//! The duties that a peer has only while it leads: it appends proposals, grants leases, evicts disks and
//! manages the voters. [`Leadership`] owns their state, and resets it when a term begins or ends.
//! `MetaService` passes it the requests that are addressed to the leader, and it redirects them on other peers.

use std::collections::BTreeMap;

use shoal_engine::insync::Probe;
use shoal_state::hex::{ProcessNonce, ProposalId};
use shoal_state::{ClusterState, Command, HeadOwner, Proposal, Rejection, TakeBasis};
use shoal_tiebreak::Generation;
use shoal_types::{DiskId, HeadEpoch, PeerId, VolumeId, invariant};

use crate::log_store::LogStore;
use crate::raft::{Fatal, NotProposed};
use crate::service::clock::ClusterClock;
use crate::service::context::Context;
use crate::service::eviction::{Decision, Eviction};
use crate::service::leader::Leader;
use crate::service::leases::SessionTable;
use crate::service::proposals::Proposals;
use crate::service::recovery::InventoryWait;
use crate::service::voters::{VoterTracker, keep_newest_credentials};
use crate::service::{ProposeRefused, ReportKind, ServiceMessage};

/// The parts of the service that every peer has, and that the leader's logic borrows to append
/// proposals to the log and to answer its own.
pub struct OwnPeer<'a, S> {
    pub cx: &'a mut Context<S>,
    pub clock: &'a mut ClusterClock,
    pub proposals: &'a mut Proposals,
}

/// A peer's request for the head of a volume (rule 11).
#[derive(Clone, Copy, Debug)]
pub struct HeadRequest {
    pub id: ProposalId,
    pub volume: VolumeId,
    pub process: ProcessNonce,
    pub generation: u64,
    pub expected: HeadEpoch,
}

/// What this peer knows and decides as the leader.
#[derive(Debug, Default)]
pub struct Leadership {
    pub sessions: SessionTable,
    pub eviction: Eviction,
    voters: VoterTracker,
    inventory: InventoryWait,
    /// The requests that wait for the end of a dead owner's read lease, each with its sender.
    held: BTreeMap<ProposalId, (PeerId, HeadRequest)>,
}

impl Leadership {
    /// Begins a term of leadership, or ends one if `term` is `None`. A new leader must wait out the
    /// leases of its predecessors.
    pub fn on_role_change(&mut self, term: Option<u64>, now_ms: u64, served_since_ms: u64) {
        self.sessions.reset(term, now_ms, served_since_ms);
        self.eviction.on_role_change();
    }

    /// Reads from the cluster state how long the leases of earlier leaders can be, as soon as the
    /// state has all of their commits.
    pub fn inherit_leases<S: LogStore>(&mut self, cx: &mut Context<S>) {
        if let Some(leader) = Leader::of(cx, &mut self.sessions) {
            leader.sessions.inherit(leader.state.longest_lease_ms(), leader.config.lease_ms);
        }
    }

    /// Records that proposal `id` has an outcome.
    pub fn on_finished(&mut self, id: ProposalId) {
        self.sessions.end_takeover(id);
        self.eviction.on_applied(id);
    }

    /// Advances the cluster time.
    pub fn tick_clock<S: LogStore>(&mut self, own: &mut OwnPeer<'_, S>) -> Result<(), Fatal> {
        if let Some(mut leader) = Leader::of(own.cx, &mut self.sessions) {
            own.clock.tick(&mut leader);
        }
        self.append_decisions(own)
    }

    /// On the leader, keeps the recorded bound on the length of leases up to date (see
    /// [`Leader::adjust_lease_bound`]).
    pub fn tick_lease_bound<S: LogStore>(&mut self, own: &mut OwnPeer<'_, S>) -> Result<(), Fatal> {
        if let Some(mut leader) = Leader::of(own.cx, &mut self.sessions) {
            leader.adjust_lease_bound();
        }
        self.append_decisions(own)
    }

    /// Runs the leader's periodic decisions: on failed disks, on faulty links, on the disks'
    /// reports after a cluster recovery, and on the set of voters.
    pub fn tick_members<S: LogStore>(&mut self, own: &mut OwnPeer<'_, S>) -> Result<(), Fatal> {
        for (peer, request) in std::mem::take(&mut self.held).into_values() {
            self.on_take_head(own, peer, request)?;
        }
        self.evaluate_reports(own)?;
        self.retry_deferred(own)?;
        if let Some(mut leader) = Leader::of(own.cx, &mut self.sessions) {
            self.eviction.tick(&mut leader);
            self.inventory.tick(&mut leader);
            self.append_decisions(own)?;
        }
        self.voters.tick(own.cx, &self.sessions, own.clock)
    }

    /// Continues a change of the voters that is under way (see [`VoterTracker::continue_change`]).
    pub fn continue_voter_change<S: LogStore>(
        &mut self,
        cx: &mut Context<S>,
        clock: &ClusterClock,
    ) -> Result<bool, Fatal> {
        self.voters.continue_change(cx, &self.sessions, clock)
    }

    /// Handles the report of a peer that cannot use a disk.
    pub fn on_report<S: LogStore>(
        &mut self,
        own: &mut OwnPeer<'_, S>,
        report @ (_, _, kind): (PeerId, DiskId, ReportKind),
    ) -> Result<(), Fatal> {
        self.eviction.record_report(own.cx.state(), report, own.cx.now_ms());
        if kind == ReportKind::StoreSlow { Ok(()) } else { self.evaluate_reports(own) }
    }

    /// Handles the result of a probe, which arrived at `at_ms`.
    pub fn on_probe<S: LogStore>(
        &mut self,
        own: &mut OwnPeer<'_, S>,
        disk: DiskId,
        probe: Probe,
        at_ms: u64,
    ) -> Result<(), Fatal> {
        if self.eviction.record_probe(disk, probe, at_ms) {
            self.evaluate_reports(own)?;
            self.retry_deferred(own)?;
        }
        Ok(())
    }

    /// Handles the message of a voter that has lost its log.
    pub fn on_lost_log<S: LogStore>(
        &mut self,
        own: &mut OwnPeer<'_, S>,
        from: PeerId,
    ) -> Result<(), Fatal> {
        if let Some(mut leader) = Leader::of(own.cx, &mut self.sessions) {
            leader.record_lost_log(from);
        }
        self.append_decisions(own)
    }

    /// Handles a peer's message that it gives up its session lease. A late message from an earlier
    /// process of that peer is ignored. A new leader does not know the peer's current process yet,
    /// so it finds that out from the heads that the peer owns.
    pub fn on_end_session(
        &mut self,
        state: Option<&ClusterState>,
        from: PeerId,
        process: ProcessNonce,
    ) {
        let is_successor = |owner: HeadOwner| owner.peer == from && owner.process != process;
        let is_late = state.is_some_and(|state| {
            state.volumes().values().any(|volume| volume.head.owner.is_some_and(is_successor))
        });
        if !is_late || self.sessions.has_renewed(from) {
            self.sessions.release(from, process);
        }
    }

    /// Passes a proposal through the checks of [`Leader`] and the guard against evictions, and appends it.
    pub fn on_propose<S: LogStore>(
        &mut self,
        own: &mut OwnPeer<'_, S>,
        from: PeerId,
        mut proposal: Proposal,
    ) -> Result<(), Fatal> {
        let id = proposal.id;
        let mut leader = Leader::of(own.cx, &mut self.sessions);
        if leader.as_ref().is_some_and(|leader| leader.is_removed(from)) {
            return Ok(());
        }
        if proposal.command.is_leader_only() {
            self.refuse(own, from, id, ProposeRefused::LeaderOnly);
            return Ok(());
        }
        let decision = match leader.as_ref().and_then(|leader| leader.check_liveness(&proposal)) {
            Some(rejection) => Decision::Reply(Err(rejection)),
            None => self.eviction.guard(leader.as_mut(), from, &mut proposal),
        };
        self.append_decisions(own)?;
        match decision {
            Decision::Proceed => self.append(own, from, proposal)?,
            Decision::Defer => {}
            Decision::Reply(outcome) => {
                self.refuse(own, from, id, ProposeRefused::Rejected { outcome });
            }
        }
        Ok(())
    }

    /// Handles a request for a head, which is refused while the previous owner's lease may be valid.
    pub fn on_take_head<S: LogStore>(
        &mut self,
        own: &mut OwnPeer<'_, S>,
        peer: PeerId,
        request: HeadRequest,
    ) -> Result<(), Fatal> {
        let HeadRequest { id, volume, process, generation, expected } = request;
        self.held.remove(&id);
        let Some(leader) = Leader::of(own.cx, &mut self.sessions) else {
            self.redirect(own, peer, id);
            return Ok(());
        };
        if leader.is_removed(peer) {
            return Ok(());
        }
        let basis = match leader.check_takeover(peer, volume) {
            Ok(basis) => basis,
            Err(Rejection::HeadHeld { peer: owner, .. }) if leader.awaits_read_lease(owner) => {
                self.held.insert(id, (peer, request));
                return Ok(());
            }
            Err(rejection) => {
                self.refuse(own, peer, id, ProposeRefused::Rejected { outcome: Err(rejection) });
                return Ok(());
            }
        };
        if basis == TakeBasis::LeaseOver {
            let owner = leader.state.volumes()[&volume].head.owner;
            invariant!(
                owner.is_some_and(|owner| owner.peer != peer && leader.may_depose(owner.peer)),
                "a head is taken only from another peer that can no longer read (rule 11)"
            );
        }
        let command = Command::TakeHead { volume, peer, process, generation, expected, basis };
        self.append(own, peer, Proposal { id, time_ms: 0, command })
    }

    fn evaluate_reports<S: LogStore>(&mut self, own: &mut OwnPeer<'_, S>) -> Result<(), Fatal> {
        self.eviction.expire_reports(own.cx.now_ms().saturating_sub(own.cx.config.report_age_ms));
        if let Some(mut leader) = Leader::of(own.cx, &mut self.sessions) {
            self.eviction.evaluate_reports(&mut leader);
        }
        self.append_decisions(own)
    }

    /// Re-evaluates the deferred proposals after a probe has finished or timed out.
    fn retry_deferred<S: LogStore>(&mut self, own: &mut OwnPeer<'_, S>) -> Result<(), Fatal> {
        let deferred = self.eviction.deferred();
        deferred.into_iter().try_for_each(|(from, proposal)| self.on_propose(own, from, proposal))
    }

    /// Appends what the leader itself has decided to propose.
    fn append_decisions<S: LogStore>(&mut self, own: &mut OwnPeer<'_, S>) -> Result<(), Fatal> {
        let peer = own.cx.config.peer;
        let proposals = own.cx.outbox.take_proposals();
        proposals.into_iter().try_for_each(|proposal| self.append(own, peer, proposal))
    }

    /// Sets the proposal's timestamp and appends it to the log.
    fn append<S: LogStore>(
        &mut self,
        own: &mut OwnPeer<'_, S>,
        from: PeerId,
        mut proposal: Proposal,
    ) -> Result<(), Fatal> {
        let id = proposal.id;
        let Some(leader) = Leader::of(own.cx, &mut self.sessions) else {
            self.redirect(own, from, id);
            return Ok(());
        };
        // The proposal was already applied, and the proposer finds its outcome in the log.
        if leader.state.cached_outcome(id).is_some() {
            return Ok(());
        }
        if let Some(rejection) = leader.check_level(&proposal.command) {
            self.refuse(own, from, id, ProposeRefused::Rejected { outcome: Err(rejection) });
            return Ok(());
        }
        invariant!(!leader.is_removed(from), "no proposal of a removed peer reaches the log");
        let deposed = match proposal.command {
            Command::TakeHead { volume, basis: TakeBasis::LeaseOver, .. } => {
                leader.state.volumes()[&volume].head.owner
            }
            _ => None,
        };
        proposal.time_ms = own.clock.stamp(leader.state, leader.now);
        let node = own.cx.replica.node.as_mut().expect("a leader has a node");
        let begins_generation = matches!(proposal.command, Command::SetTieBreaker { .. });
        if begins_generation && !Generation::may_begin(node.is_changing_voters()) {
            self.refuse(own, from, id, ProposeRefused::Busy);
            return Ok(());
        }
        if let Command::SetTieBreaker { breaker: Some(breaker), .. } = &mut proposal.command {
            keep_newest_credentials(node, breaker);
        }
        match node.propose(&proposal)? {
            Ok(()) if matches!(proposal.command, Command::StepTime { .. }) => {
                own.clock.on_step_proposed(id);
            }
            Ok(()) => {
                self.eviction.on_appended(node.state().expect("a leader has a state"), &proposal);
                deposed.into_iter().for_each(|old| self.sessions.begin_takeover(id, old.peer))
            }
            Err(NotProposed::TooLarge { .. }) => {
                self.refuse(own, from, id, ProposeRefused::TooLarge);
            }
            Err(_) => self.refuse(own, from, id, ProposeRefused::Busy),
        }
        Ok(())
    }

    fn redirect<S: LogStore>(&mut self, own: &mut OwnPeer<'_, S>, to: PeerId, id: ProposalId) {
        let leader = own.cx.leader_number();
        self.refuse(own, to, id, ProposeRefused::NotLeader { leader });
    }

    fn refuse<S: LogStore>(
        &mut self,
        own: &mut OwnPeer<'_, S>,
        to: PeerId,
        id: ProposalId,
        why: ProposeRefused,
    ) {
        // An earlier attempt is in the log and may still commit, so the owner must get no lease.
        if self.sessions.has_takeover(id) {
            return;
        }
        // The proposal is not in the log, so nothing may keep waiting for it to be applied.
        self.eviction.on_not_proposed(id);
        if to != own.cx.config.peer {
            own.cx.send(to, ServiceMessage::NotProposed { id, why });
        } else if let Some(finished) = own.proposals.on_refused(own.cx, id, why) {
            self.on_finished(finished);
        }
    }
}

/// Answers a message that needs the level `needed`, which this version lacks. If it is a proposal, the
/// proposer receives an answer, and does not have to wait for its deadline.
pub fn refuse_newer<S: LogStore>(cx: &mut Context<S>, from: PeerId, bytes: &[u8], needed: u32) {
    let Some(id) = ServiceMessage::peek_proposal_id(bytes) else { return };
    let why = match cx.state() {
        Some(state) if cx.is_leader() => {
            let outcome = Err(Rejection::Level { needed, level: state.level() });
            ProposeRefused::Rejected { outcome }
        }
        _ => ProposeRefused::NotLeader { leader: cx.leader_number() },
    };
    cx.send(from, ServiceMessage::NotProposed { id, why });
}
