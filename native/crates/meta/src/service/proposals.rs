//! Forwards proposals to the leader, retries them, and returns their outcomes. On the leader, it
//! also performs the checks that depend on leases, such as those for a head takeover.

use std::collections::BTreeMap;

use shoal_types::{DiskId, HeadEpoch, PeerId, VolumeId};

use crate::hex::{Hex, ProcessNonce, ProposalId};
use crate::log_store::LogStore;
use crate::machine::AppliedEntry;
use crate::raft::{Fatal, NotProposed};
use crate::service::{MetaService, Output, ProposeRefused, ServiceMessage, Unavailable};
use crate::state::{
    ClusterState, Command, Fault, FenceReason, Kind, Outcome, Proposal, Rejection, TakeBasis,
};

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
#[derive(Debug)]
pub struct Proposals {
    waiting: BTreeMap<ProposalId, Waiting>,
    process: ProcessNonce,
    own: u64,
}

impl Proposals {
    pub fn new(process: ProcessNonce) -> Self {
        Self { waiting: BTreeMap::new(), process, own: 0 }
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns an ID for a proposal of the service itself. The process nonce makes it unique.
    pub fn fresh_id(&mut self) -> ProposalId {
        self.own += 1;
        let mut id = self.process.0;
        for (byte, own) in id.iter_mut().zip(self.own.to_le_bytes()) {
            *byte ^= own;
        }
        id[15] ^= 0xff;
        Hex(id)
    }
}

impl<S: LogStore> MetaService<S> {
    pub(super) fn add_pending(&mut self, id: ProposalId, pending: Pending) -> Result<(), Fatal> {
        if matches!(&pending, Pending::Command(command) if command.is_leader_only()) {
            return self.give_up(id, Unavailable::LeaderOnly);
        }
        if self.proposals.waiting.len() >= PENDING_MAX {
            return self.give_up(id, Unavailable::NoLeader);
        }
        let deadline_ms = self.now.boot_ms + self.config.deadline_ms;
        let waiting = Waiting { pending, deadline_ms, retry_ms: 0 };
        self.proposals.waiting.insert(id, waiting);
        self.poll_if_needed();
        self.try_pending(id)
    }

    pub(super) fn drive_proposals(&mut self) -> Result<(), Fatal> {
        let now = self.now.boot_ms;
        let due = |(id, w): (&ProposalId, &Waiting)| {
            (w.retry_ms <= now || w.deadline_ms <= now).then_some((*id, w.deadline_ms <= now))
        };
        let due: Vec<_> = self.proposals.waiting.iter().filter_map(due).collect();
        for (id, late) in due {
            if late {
                self.give_up(id, Unavailable::NoLeader)?;
            } else {
                self.try_pending(id)?;
            }
        }
        Ok(())
    }

    fn give_up(&mut self, id: ProposalId, why: Unavailable) -> Result<(), Fatal> {
        self.proposals.waiting.remove(&id);
        self.outputs.push(Output::Proposed { id, result: Err(why) });
        Ok(())
    }

    /// Sends the proposal to the leader, or handles it here if this peer leads. Without a leader it
    /// waits for the next retry.
    fn try_pending(&mut self, id: ProposalId) -> Result<(), Fatal> {
        if let Some(outcome) = self.state().and_then(|state| state.cached_outcome(id)) {
            let index = self.state().map_or(0, |state| state.index());
            self.finish_proposal(id, index, outcome);
            return Ok(());
        }
        let (peer, leader) = (self.config.peer, self.request_target());
        let retry_ms = self.now.boot_ms + self.config.retry_ms;
        let Some(waiting) = self.proposals.waiting.get_mut(&id) else { return Ok(()) };
        waiting.retry_ms = retry_ms;
        let pending = waiting.pending.clone();
        match (leader, pending) {
            (None, _) => Ok(()),
            (Some(leader), Pending::Command(command)) => {
                let proposal = Proposal { id, time_ms: 0, command };
                if leader == peer {
                    self.on_propose(peer, proposal)
                } else {
                    self.send(leader, ServiceMessage::Propose { proposal });
                    Ok(())
                }
            }
            (Some(leader), Pending::TakeHead { volume, generation, expected }) => {
                let process = self.config.process;
                if leader == peer {
                    return self.on_take_head(peer, id, volume, process, generation, expected);
                }
                let message =
                    ServiceMessage::TakeHead { id, volume, process, generation, expected };
                self.send(leader, message);
                Ok(())
            }
        }
    }

    /// Handles a proposal on the leader.
    pub(super) fn on_propose(&mut self, from: PeerId, proposal: Proposal) -> Result<(), Fatal> {
        let id = proposal.id;
        if self.is_removed(from) {
            return Ok(());
        }
        if proposal.command.is_leader_only() {
            return self.refuse(from, id, ProposeRefused::LeaderOnly);
        }
        if let Some(rejection) =
            self.check_promotion(&proposal).or_else(|| self.check_fence(&proposal))
        {
            let why = ProposeRefused::Rejected { outcome: Err(rejection) };
            return self.refuse(from, id, why);
        }
        let Some(mut proposal) = self.guard(from, proposal)? else { return Ok(()) };
        self.fence_expired_attachment(&mut proposal.command);
        self.propose_as_leader(from, proposal)
    }

    /// Returns whether `peer` was removed from the cluster. Its connection may outlive its
    /// membership, and it must not be able to add itself again. Only the leader's list of peers is
    /// authoritative.
    fn is_removed(&self, peer: PeerId) -> bool {
        let is_known = |state: &ClusterState| state.peers().contains_key(&peer);
        peer != self.config.peer && self.is_leader() && !self.state().is_some_and(is_known)
    }

    /// Proposes a command on behalf of the leader's own service.
    pub(super) fn propose_own(&mut self, command: Command) -> Result<(), Fatal> {
        let (id, own) = (self.proposals.fresh_id(), self.config.peer);
        self.propose_as_leader(own, Proposal { id, time_ms: 0, command })
    }

    /// Sets the proposal's timestamp and appends it to the log.
    pub(super) fn propose_as_leader(
        &mut self,
        from: PeerId,
        mut proposal: Proposal,
    ) -> Result<(), Fatal> {
        let leader = self.leader().map_or(0, |leader| leader.0);
        if !self.is_leader() {
            return self.refuse(from, proposal.id, ProposeRefused::NotLeader { leader });
        }
        let node = self.node.as_mut().expect("a leader has a log");
        // The proposal was already applied, and the proposer finds its outcome in the log.
        if node.state().is_some_and(|state| state.cached_outcome(proposal.id).is_some()) {
            self.sessions.end_takeover(proposal.id);
            return Ok(());
        }
        if let Some(rejection) = self.check_level(&proposal.command) {
            let why = ProposeRefused::Rejected { outcome: Err(rejection) };
            return self.refuse(from, proposal.id, why);
        }
        self.stamp(&mut proposal);
        let node = self.node.as_mut().expect("a leader has a node");
        match node.propose(&proposal)? {
            Ok(()) => {
                if matches!(proposal.command, Command::StepTime { .. }) {
                    self.clock.on_step_proposed(proposal.id);
                }
                Ok(())
            }
            Err(NotProposed::TooLarge { .. }) => {
                self.refuse(from, proposal.id, ProposeRefused::TooLarge)
            }
            Err(_) => self.refuse(from, proposal.id, ProposeRefused::Busy),
        }
    }

    pub(super) fn refuse(
        &mut self,
        to: PeerId,
        id: ProposalId,
        why: ProposeRefused,
    ) -> Result<(), Fatal> {
        // The proposal is not in the log, so nothing may keep waiting for it to be applied.
        self.sessions.end_takeover(id);
        self.eviction.on_not_proposed(id);
        if to == self.config.peer {
            return self.on_not_proposed(id, why);
        }
        self.send(to, ServiceMessage::NotProposed { id, why });
        Ok(())
    }

    pub(super) fn on_not_proposed(
        &mut self,
        id: ProposalId,
        why: ProposeRefused,
    ) -> Result<(), Fatal> {
        if !self.proposals.waiting.contains_key(&id) {
            return Ok(());
        }
        match why {
            ProposeRefused::NotLeader { leader } => {
                // The next retry goes to that peer.
                self.hint_leader(leader);
                Ok(())
            }
            ProposeRefused::Busy => Ok(()),
            ProposeRefused::TooLarge => self.give_up(id, Unavailable::TooLarge),
            ProposeRefused::LeaderOnly => self.give_up(id, Unavailable::LeaderOnly),
            ProposeRefused::Rejected { outcome } => {
                let index = self.state().map_or(0, |state| state.index());
                self.finish_proposal(id, index, outcome);
                Ok(())
            }
        }
    }

    pub(super) fn hint_leader(&mut self, leader: u64) {
        self.leader_hint = Some(PeerId(leader)).filter(|l| l.0 != 0 && *l != self.config.peer);
    }

    /// Completes the proposal of an entry that this peer has applied. If its handler has panicked, the
    /// next tick proposes to record that.
    pub(super) fn on_applied(&mut self, entry: AppliedEntry) {
        self.finish_proposal(entry.proposal, entry.index, entry.outcome);
        let Some(failure) = entry.failure else { return };
        let level = self.state().expect("it has applied the entry").level();
        if let Some((id, command)) = failure.report(level) {
            let deadline_ms = self.now.boot_ms + FAILURE_REPORT_MS;
            let waiting = Waiting { pending: Pending::Command(command), deadline_ms, retry_ms: 0 };
            self.proposals.waiting.insert(id, waiting);
        }
        self.outputs.push(Output::CommandFailed { failure });
    }

    fn finish_proposal(&mut self, id: ProposalId, index: u64, outcome: Outcome) {
        if self.proposals.waiting.remove(&id).is_some() {
            self.outputs.push(Output::Proposed { id, result: Ok((index, outcome)) });
        }
        self.sessions.end_takeover(id);
        self.eviction.on_applied(id);
    }

    /// Completes proposals from the outcome cache, because a snapshot may have skipped their
    /// entries.
    pub(super) fn finish_known_proposals(&mut self) {
        let ids: Vec<ProposalId> = self.proposals.waiting.keys().copied().collect();
        for id in ids {
            let known =
                self.state().and_then(|s| s.cached_outcome(id).map(|outcome| (s.index(), outcome)));
            if let Some((index, outcome)) = known {
                self.finish_proposal(id, index, outcome);
            }
        }
    }

    /// Handles a request for a head on the leader, which checks whether the previous owner's lease
    /// may still be valid.
    pub(super) fn on_take_head(
        &mut self,
        from: PeerId,
        id: ProposalId,
        volume: VolumeId,
        process: ProcessNonce,
        generation: u64,
        expected: HeadEpoch,
    ) -> Result<(), Fatal> {
        if !self.is_leader() {
            let leader = self.leader().map_or(0, |leader| leader.0);
            return self.refuse(from, id, ProposeRefused::NotLeader { leader });
        }
        if self.is_removed(from) {
            return Ok(());
        }
        let basis = match self.check_takeover(from, volume) {
            Ok(basis) => basis,
            Err(rejection) => {
                let why = ProposeRefused::Rejected { outcome: Err(rejection) };
                return self.refuse(from, id, why);
            }
        };
        if basis == TakeBasis::LeaseOver {
            let owner = self.state().and_then(|s| s.volumes()[&volume].head.owner);
            self.sessions.begin_takeover(id, owner.expect("a lease has an owner").peer);
        }
        let peer = from;
        let command = Command::TakeHead { volume, peer, process, generation, expected, basis };
        self.propose_as_leader(from, Proposal { id, time_ms: 0, command })
    }

    /// Turns an `Attach` into a takeover if the current holder's lease has expired or the holder is
    /// cut off. Only the leader knows this. The state machine still compares the generation.
    fn fence_expired_attachment(&self, command: &mut Command) {
        let Command::Attach { volume, peer, takeover: takeover @ None, .. } = command else {
            return;
        };
        let Some(volume) = self.state().and_then(|s| s.volumes().get(volume)) else { return };
        if !self.is_leader() {
            return;
        }
        let held = volume.rival_of(*peer);
        let is_lost = |holder| {
            self.sessions.is_expired(holder, self.now.boot_ms)
                || self.is_cut_off(holder, volume.policy)
        };
        *takeover = held.filter(|a| is_lost(a.peer)).map(|a| a.generation);
    }

    /// Rejects a promotion while an in-sync member may be available, because it discards that
    /// member's data. The peer's recorded state does not prove that it is dead: it may be draining,
    /// out, or just restarted.
    fn check_promotion(&self, proposal: &Proposal) -> Option<Rejection> {
        let Command::PgPromote { pg, .. } = proposal.command else { return None };
        if !self.is_leader() {
            return None;
        }
        let state = self.state()?;
        // A retry is answered from the log. It would fail this check, because the promoted member
        // is now available.
        if state.cached_outcome(proposal.id).is_some() {
            return None;
        }
        let record = state.pg(pg)?;
        let live_peer = |disk: DiskId| {
            let peer = state.disks().get(&disk)?.peer;
            let is_usable = !state.is_disk_down(disk) && record.has_valid_data(disk);
            (is_usable && self.may_be_alive(peer)).then_some(peer)
        };
        let (disk, peer) =
            record.in_sync.iter().find_map(|disk| Some((*disk, live_peer(*disk)?)))?;
        record.is_served_by(|disk| live_peer(disk).is_some()).then_some(Rejection::Served {
            pg,
            disk,
            peer,
        })
    }

    /// Rejects a fence that presumes an expired lease while that lease may be valid (rule B6).
    fn check_fence(&self, proposal: &Proposal) -> Option<Rejection> {
        let Command::FenceAttachment { volume, generation, reason: FenceReason::LeaseOver, .. } =
            proposal.command
        else {
            return None;
        };
        if !self.is_leader() {
            return None;
        }
        let volume = self.state()?.volumes().get(&volume)?;
        let held = volume.attachments.iter().find(|held| held.generation == generation)?;
        let is_alive = !self.sessions.is_expired(held.peer, self.now.boot_ms);
        is_alive.then_some(Rejection::Invalid { what: Kind::Attachment, fault: Fault::State })
    }

    /// Returns whether `peer` has a session, or may have one from an earlier leader, and has not
    /// failed a probe.
    pub(super) fn may_be_alive(&self, peer: PeerId) -> bool {
        !self.sessions.is_expired(peer, self.now.boot_ms) && !self.sessions.is_gone(peer)
    }

    fn check_takeover(&self, from: PeerId, volume: VolumeId) -> Result<TakeBasis, Rejection> {
        let state = self.state().expect("a leader has a state");
        // Reject here and not in the log, where each rejection would be a state change that
        // triggers further retries.
        state.check_inventory_closed()?;
        let missing = Rejection::NotFound { what: Kind::Volume, id: volume.0 };
        let volume = state.volumes().get(&volume).ok_or(missing)?;
        let Some(owner) = volume.head.owner else { return Ok(TakeBasis::Free) };
        if owner.peer == from {
            Ok(TakeBasis::Own)
        } else if state.can_depose_at_once(volume) {
            Ok(TakeBasis::Confirmed)
        } else if self.sessions.is_expired(owner.peer, self.now.boot_ms) {
            Ok(TakeBasis::LeaseOver)
        } else {
            let (peer, head_epoch) = (owner.peer, volume.head.epoch);
            Err(Rejection::HeadHeld { volume: volume.id, peer, head_epoch })
        }
    }
}
