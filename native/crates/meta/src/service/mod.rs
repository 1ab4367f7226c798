//! The metadata service that runs on every peer. It forwards proposals, serves linearizable reads,
//! maintains session leases and, on the leader, evicts failed disks and manages the voters.
//!
//! [`MetaService`] is sans-IO. The runtime and the simulator pass the time with each call and act
//! on the resulting [`Output`]s.
//!
//! - A voter or learner runs Raft. Every other peer follows a voter, or receives the log by gossip.
//! - A proposal is sent to the leader and completes when it has been applied locally. A retry with
//!   the same ID returns the same outcome.
//! - Decisions that depend on leases or reachability are made by the leader; see
//!   [`MetaService::take_head`] and [`MetaService::report`].

mod api;
mod clock;
mod cluster_level;
mod eviction;
mod following;
mod leases;
mod log_gossip;
mod message;
mod proposals;
mod reads;
mod recovery;
mod schedule;
#[cfg(test)]
mod tests;
mod voters;

use shoal_types::{HeadEpoch, MapEpoch, PeerId, VolumeId};

pub use self::api::{Now, Output, ServiceConfig, ServiceInit, SessionState, Unavailable};
use self::clock::ClusterClock;
pub use self::clock::{SkewedClock, TOLERANCE_MS as CLOCK_TOLERANCE_MS, TimeReport};
use self::eviction::Eviction;
use self::following::Following;
use self::leases::{LeaseClient, SessionTable};
use self::log_gossip::LogGossip;
pub use self::log_gossip::LogTraffic;
pub use self::message::{ProposeRefused, ReportKind, ServiceMessage};
use self::proposals::{Pending, Proposals};
use self::reads::Reads;
use self::recovery::Recovery;
pub use self::recovery::RivalRecovery;
pub use self::schedule::TickSchedule;
use self::schedule::Ticks;
use self::voters::{ControlWatchdog, KeyRequest, LocalLog, VoterTracker};
use crate::codec::DecodeError;
use crate::follow::Follower;
use crate::hex::ProposalId;
use crate::log_store::LogStore;
use crate::raft::{Effects, Fatal, NotProposed, RaftNode, Refused};
use crate::state::{ClusterState, Command, ConfChange};

/// One peer's metadata service, which persists its Raft log in `S`. After every call, act on
/// [`Self::take_outputs`].
///
/// # Errors
/// Methods return [`Fatal`] if the peer cannot continue: the cluster uses an unsupported version,
/// the log belongs to another peer, or the only voter's log is damaged. Other log failures only
/// cost the peer its vote.
pub struct MetaService<S> {
    config: ServiceConfig,
    now: Now,
    outputs: Vec<Output>,
    /// The Raft node, while this peer is a voter or learner with a working log.
    node: Option<RaftNode<S>>,
    /// The state as obtained from a voter, outside Raft.
    follower: Follower,
    /// The presumed leader, according to the last grant or redirect.
    leader_hint: Option<PeerId>,
    /// The index and map epoch of the last [`Output::StateChanged`].
    published: (u64, MapEpoch),
    /// Whether the caller is between [`Self::begin_batch`] and [`Self::end_batch`].
    in_batch: bool,

    // Each of these is private to the submodule that defines its type.
    ticks: Ticks,
    clock: ClusterClock,
    following: Following,
    gossip: LogGossip,
    proposals: Proposals,
    reads: Reads,
    sessions: SessionTable,
    lease: LeaseClient,
    eviction: Eviction,
    voter_tracker: VoterTracker,
    local_log: LocalLog<S>,
    watchdog: ControlWatchdog,
    key_request: KeyRequest,
    recovery: Recovery,
}

impl<S: LogStore> MetaService<S> {
    /// Starts the service from what the peer has on disk.
    pub fn open(config: ServiceConfig, init: ServiceInit<S>, now: Now) -> Result<Self, Fatal> {
        let mut service = Self {
            config,
            now,
            outputs: vec![],
            node: None,
            gossip: LogGossip::new(init.state.as_ref().map_or(0, ClusterState::index)),
            follower: Follower::new(init.state),
            leader_hint: None,
            published: Default::default(),
            in_batch: false,
            ticks: Ticks::new(now.boot_ms),
            clock: ClusterClock::new(config.peer, config.lease_ms),
            following: Following::new(init.contacts),
            proposals: Proposals::new(config.process),
            reads: Reads::default(),
            sessions: SessionTable::default(),
            lease: LeaseClient::default(),
            eviction: Eviction::default(),
            voter_tracker: VoterTracker::default(),
            local_log: LocalLog::new(),
            watchdog: ControlWatchdog::default(),
            key_request: KeyRequest::default(),
            recovery: Recovery::default(),
        };
        service.init_log(init.log, init.has_log)?;
        service.settle()?;
        Ok(service)
    }

    /// Returns the newest locally applied state, from Raft or from following. A joining peer has
    /// none at first.
    pub fn state(&self) -> Option<&ClusterState> {
        let from_raft = self.node.as_ref().and_then(RaftNode::state);
        let followed = self.follower.state();
        match (from_raft, followed) {
            (Some(a), Some(b)) if b.index() > a.index() => Some(b),
            (None, b) => b,
            (a, _) => a,
        }
    }

    /// Returns whether this peer is the leader and has applied everything that earlier leaders
    /// committed.
    pub fn is_leader(&self) -> bool {
        self.node.as_ref().is_some_and(RaftNode::is_established_leader)
    }

    /// Returns the presumed leader, which may be outdated.
    pub fn leader(&self) -> Option<PeerId> {
        match &self.node {
            Some(node) if node.leader().is_some() => node.leader(),
            _ => self.leader_hint,
        }
    }

    /// Returns the leader for display, but only if this peer is in contact with it. Peers that are
    /// cut off together keep redirecting each other to the old leader for a while.
    pub fn reachable_leader(&self) -> Option<PeerId> {
        let now_ms = self.now.boot_ms;
        let was_granted = self.lease.held_since_ms(now_ms, self.config.lease_ms).is_some();
        if was_granted {
            self.contacted_leader().or(self.leader_hint)
        } else {
            self.contacted_leader()
        }
    }

    /// Returns the ID of this peer.
    pub fn peer(&self) -> PeerId {
        self.config.peer
    }

    /// Returns the Raft node, if this peer is an active voter or learner.
    pub fn node(&self) -> Option<&RaftNode<S>> {
        self.node.as_ref()
    }

    /// Returns the outputs since the last call. The caller must act on them in order.
    pub fn take_outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs)
    }

    /// Runs timeouts, retries and periodic work. Call it as [`Self::tick_schedule`] requires;
    /// additional calls are harmless.
    pub fn tick(&mut self, now: Now) -> Result<(), Fatal> {
        self.set_time(now);
        self.ticks.record(self.now.boot_ms);
        self.tick_consensus()?;
        self.settle()?;
        self.drive_clock()?;
        self.drive_proposals()?;
        self.drive_reads()?;
        self.drive_lease_length()?;
        self.drive_sessions()?;
        self.drive_evictions()?;
        self.drive_deferred()?;
        self.drive_slow_disks()?;
        self.drive_cut_off()?;
        self.drive_inventory()?;
        self.drive_voters()?;
        self.drive_watchdog()?;
        self.drive_following();
        self.settle()
    }

    /// Defers the Raft processing of the following calls until [`Self::end_batch`], so that they
    /// share one sync of the log. No message or result that depends on that sync is released
    /// earlier.
    pub fn begin_batch(&mut self) {
        self.in_batch = true;
    }

    /// Processes the calls since [`Self::begin_batch`].
    pub fn end_batch(&mut self) -> Result<(), Fatal> {
        self.in_batch = false;
        self.settle()
    }

    /// Processes a message from the authenticated peer `from`. A malformed message is dropped.
    pub fn receive(&mut self, from: PeerId, bytes: &[u8], now: Now) -> Result<(), Fatal> {
        self.set_time(now);
        let message = match ServiceMessage::decode(bytes) {
            Ok(message) => message,
            Err(DecodeError::Newer { level }) => return self.on_newer_message(from, bytes, level),
            Err(_) => return Ok(()),
        };
        self.sessions.record_contact(from, self.now.boot_ms);
        self.handle(from, message)?;
        self.settle()
    }

    /// Proposes a command. The result arrives as [`Output::Proposed`]. `id` must be unique, unless
    /// this is a retry of the same command.
    pub fn propose(&mut self, id: ProposalId, command: Command, now: Now) -> Result<(), Fatal> {
        self.set_time(now);
        self.add_pending(id, Pending::Command(command))?;
        self.settle()
    }

    /// Asks the leader for a volume's head (rule 11), under the attachment `generation` and the
    /// current head epoch `expected`.
    ///
    /// The result arrives as [`Output::Proposed`]. If it is [`crate::state::Rejection::HeadHeld`],
    /// the previous owner's lease may still be valid and the caller should retry.
    pub fn take_head(
        &mut self,
        id: ProposalId,
        volume: VolumeId,
        generation: u64,
        expected: HeadEpoch,
        now: Now,
    ) -> Result<(), Fatal> {
        self.set_time(now);
        self.add_pending(id, Pending::TakeHead { volume, generation, expected })?;
        self.settle()
    }

    /// Requests a read barrier. [`Output::Barrier`] is emitted with `token` once the local state
    /// includes everything that was committed before this call.
    pub fn barrier(&mut self, token: u64, now: Now) -> Result<(), Fatal> {
        self.set_time(now);
        self.add_barrier(token)?;
        self.settle()
    }

    /// Proposes a Raft membership change. The inner error means that nothing was proposed.
    pub fn change_voters(
        &mut self,
        change: ConfChange,
        now: Now,
    ) -> Result<Result<(), NotProposed>, Fatal> {
        self.set_time(now);
        let leader = self.leader();
        let Some(node) = &mut self.node else {
            return Ok(Err(NotProposed::NotLeader { leader }));
        };
        let proposed = node.propose_conf_change(change)?;
        self.settle()?;
        Ok(proposed)
    }

    /// Starts a transfer of leadership to `to`. Does nothing unless this peer is the leader.
    pub fn transfer_leadership(&mut self, to: PeerId, now: Now) -> Result<(), Fatal> {
        self.set_time(now);
        if let Some(node) = &mut self.node {
            node.transfer_leadership(to)?;
        }
        self.settle()
    }

    /// Starts a transfer of leadership before a shutdown. Returns `false` if this peer is not the
    /// leader or has no successor. The transfer is complete when [`Self::is_leading`] returns
    /// `false`.
    pub fn hand_over_leadership(&mut self, now: Now) -> Result<bool, Fatal> {
        self.set_time(now);
        let begun = self.hand_over()?;
        self.settle()?;
        Ok(begun)
    }

    /// Returns whether this peer is the Raft leader, even if it has not applied an entry of its
    /// term yet.
    pub fn is_leading(&self) -> bool {
        self.node.as_ref().is_some_and(RaftNode::is_leader)
    }

    /// Reports that the connection to `peer` has closed.
    pub fn disconnected(&mut self, peer: PeerId, now: Now) -> Result<(), Fatal> {
        self.set_time(now);
        if let Some(node) = &mut self.node {
            node.unreachable(peer)?;
        }
        self.sessions.record_disconnect(peer);
        self.following.forget(peer);
        self.unsubscribe_from(peer);
        self.leader_hint = self.leader_hint.filter(|leader| *leader != peer);
        self.settle()
    }

    /// Keeps `boot_ms` monotonic, because callers may call in a different order than they read the
    /// clock.
    fn set_time(&mut self, now: Now) {
        self.now = Now { boot_ms: now.boot_ms.max(self.now.boot_ms), ..now };
    }

    fn send(&mut self, to: PeerId, message: ServiceMessage) {
        let level = self.state().map_or(crate::level::FIRST, ClusterState::level);
        self.outputs.push(Output::Send { to, bytes: message.encode_for(level) });
    }

    fn handle(&mut self, from: PeerId, message: ServiceMessage) -> Result<(), Fatal> {
        use ServiceMessage as M;
        match message {
            M::Raft { bytes } => self.step(from, &bytes),
            M::Propose { proposal } => self.on_propose(from, proposal),
            M::TakeHead { id, volume, process, generation, expected } => {
                self.on_take_head(from, id, volume, process, generation, expected)
            }
            M::NotProposed { id, why } => self.on_not_proposed(id, why),
            M::Read { request } => self.on_read(from, request),
            M::ReadAnswer { request, index } => {
                self.reads.answered(request, index);
                self.poll_if_needed();
                Ok(())
            }
            M::Renew { sequence, process, level, wall_ms } => {
                self.clock.record_wall_clock(from, wall_ms, self.now);
                self.on_renew(from, sequence, process, level)
            }
            M::Granted { sequence, duration_ms, applied, time } => {
                self.adopt_time(sequence, duration_ms, time);
                self.on_granted(from, sequence, duration_ms, applied);
                Ok(())
            }
            M::EndSession { process } => {
                self.on_end_session(from, process);
                Ok(())
            }
            M::Report { disk, kind } => self.on_report(from, disk, kind),
            M::Blamed { disk } => {
                self.outputs.push(Output::Blamed { disk });
                Ok(())
            }
            M::Follow { request } => {
                self.on_follow(from, request);
                Ok(())
            }
            M::Followed { reply } => self.on_followed(from, reply),
            M::NotLeader { leader } => {
                self.on_not_leader(from, leader);
                Ok(())
            }
            M::LostLog {} => self.on_lost_log(from),
            M::ControlSilent {} => {
                self.on_control_silent(from);
                Ok(())
            }
            M::KeyWanted {} => {
                self.on_key_wanted(from);
                Ok(())
            }
            M::Superseded { incarnation } => {
                self.on_superseded(from, incarnation);
                Ok(())
            }
            M::NewerState { newer } => self.on_newer_state(from, newer),
            M::Key { seed } => {
                self.on_key(from, seed);
                Ok(())
            }
        }
    }

    /// Passes a message to Raft. Elapsed ticks are processed first, or they would count against a
    /// leader whose message has just arrived.
    fn step(&mut self, from: PeerId, bytes: &[u8]) -> Result<(), Fatal> {
        self.tick_consensus()?;
        let Some(node) = &mut self.node else { return Ok(()) };
        match node.step_with_newer_state(from, bytes, self.follower.state())? {
            Err(Refused::LogRolledBack) => self.on_log_rolled_back(from),
            // The node counts the messages that it drops, and they are never answered.
            Ok(()) | Err(_) => {
                self.record_raft_message(from);
                Ok(())
            }
        }
    }

    /// Runs Raft until it is idle, and propagates the results to all components.
    fn settle(&mut self) -> Result<(), Fatal> {
        if self.in_batch {
            return Ok(());
        }
        self.track_role();
        self.run_consensus()?;
        while self.continue_voter_change()? {
            self.run_consensus()?;
        }
        self.track_role();
        self.adopt_role()?;
        self.finish_reads();
        self.activate_grants();
        self.publish_state();
        Ok(())
    }

    fn run_consensus(&mut self) -> Result<(), Fatal> {
        while let Some(node) = &mut self.node {
            let effects = match node.ready() {
                Err(Fatal::Log(error)) => return self.on_node_log_error(error),
                effects => effects?,
            };
            let quiet = effects.send.is_empty()
                && effects.applied.is_empty()
                && effects.reads.is_empty()
                && !effects.installed;
            self.apply_effects(effects)?;
            if quiet {
                break;
            }
        }
        Ok(())
    }

    fn apply_effects(&mut self, effects: Effects) -> Result<(), Fatal> {
        for (to, bytes) in effects.send {
            self.send(to, ServiceMessage::Raft { bytes: bytes.into() });
        }
        for entry in effects.applied {
            self.on_applied(entry);
        }
        if effects.installed {
            self.finish_known_proposals();
        }
        for context in effects.reads {
            self.on_read_confirmed(context)?;
        }
        Ok(())
    }

    /// Resets the leader's state when a term of leadership begins or ends. A new leader must wait
    /// out the leases of its predecessors.
    fn track_role(&mut self) {
        let leads = self.node.as_ref().filter(|node| node.is_leader());
        let term = leads.map(RaftNode::term);
        if self.sessions.led_term() != term {
            self.reset_sessions(term);
            self.reads.clear_rounds();
            self.eviction.on_role_change();
            self.clock.on_role_change();
        }
        if self.is_leader() {
            self.sessions.inherit(self.longest_lease_ms(), self.config.lease_ms);
        }
    }

    fn publish_state(&mut self) {
        let Some(state) = self.state() else { return };
        let current = (state.index(), state.map_epoch());
        if current.0 > self.published.0 {
            self.published = current;
            let (index, map_epoch) = current;
            self.outputs.push(Output::StateChanged { index, map_epoch });
            self.answer_followers();
        }
    }
}
