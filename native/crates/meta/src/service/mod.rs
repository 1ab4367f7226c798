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
//!
//! Each duty is a type that owns its fields, such as `Following` or `Reads`, and receives the `Context`. The
//! leader's duties are parts of `Leadership`. [`MetaService`] only routes inputs to them, and connects them.

mod api;
mod arrivals;
mod clock;
mod context;
mod disk_reports;
mod eviction;
mod following;
mod leader;
mod leadership;
mod leases;
mod link_report;
mod log_gossip;
mod message;
mod proposals;
mod reads;
mod reconnect;
mod recovery;
mod restricted;
mod schedule;
#[cfg(test)]
mod tests;
mod voters;

use shoal_engine::insync::Probe;
use shoal_types::{DiskId, HeadEpoch, MapEpoch, PeerId, VolumeId};

pub use self::api::{Now, Output, ServiceConfig, ServiceInit, SessionState, Unavailable};
pub use self::arrivals::{Arrival, Arrivals, LogSource};
use self::clock::ClusterClock;
pub use self::clock::{SkewedClock, TOLERANCE_MS as CLOCK_TOLERANCE_MS, TimeReport};
use self::context::Context;
use self::disk_reports::DiskReports;
use self::following::Following;
use self::leadership::{HeadRequest, Leadership, OwnPeer, refuse_newer};
use self::leases::LeaseClient;
pub use self::link_report::LinkReport;
use self::link_report::LinkReporter;
use self::log_gossip::LogGossip;
pub use self::log_gossip::LogTraffic;
pub use self::message::{ProposeRefused, ServiceMessage};
use self::proposals::{Pending, Proposals};
use self::reads::{Purpose, Reads};
use self::reconnect::LeaderWatch;
use self::recovery::{Recovery, Survey, has_other_history};
pub use self::recovery::{RecoveryBase, Rival, STORES_OPEN_LEASES};
use self::restricted::{RestrictedClients, install_view};
pub use self::schedule::TickSchedule;
use self::schedule::Ticks;
pub use self::voters::NotAlone;
use self::voters::{ControlWatchdog, KeyRequest, LocalLog, LoneStart, Pair, successor};
use crate::follow::Follower;
use crate::log_store::{LogError, LogStore};
use crate::raft::{Effects, Fatal, NotProposed, OutdatedFiles, RaftNode, Refused};
pub use shoal_local::ReportKind;
use shoal_state::codec::DecodeError;
use shoal_state::hex::{Hex, ProposalId};
use shoal_state::{ClusterState, Command, ConfChange, level};
pub use shoal_tiebreak::Claim;

/// One peer's metadata service, which persists its Raft log in `S`. After every call, act on
/// [`Self::take_outputs`].
///
/// # Errors
/// Methods return [`Fatal`] if the peer cannot continue: the cluster uses an unsupported version,
/// the log belongs to another peer, or the only voter's log is damaged. Other log failures only
/// cost the peer its vote.
pub struct MetaService<S> {
    cx: Context<S>,
    /// The index and map epoch of the last [`Output::StateChanged`].
    published: (u64, MapEpoch),
    /// Whether the caller is between [`Self::begin_batch`] and [`Self::end_batch`].
    in_batch: bool,

    // Each of these is private to the submodule that defines its type.
    ticks: Ticks,
    leader_watch: LeaderWatch,
    clock: ClusterClock,
    following: Following,
    gossip: LogGossip,
    arrivals: Arrivals,
    proposals: Proposals,
    reads: Reads,
    restricted: RestrictedClients,
    leadership: Leadership,
    lease: LeaseClient,
    link_reporter: LinkReporter,
    disk_reports: DiskReports,
    local_log: LocalLog<S>,
    watchdog: ControlWatchdog,
    key_request: KeyRequest,
    pair: Pair,
    lone_start: LoneStart,
    recovery: Recovery,
    survey: Survey,
}

impl<S: LogStore> MetaService<S> {
    /// Starts the service from what the peer has on disk.
    pub fn open(config: ServiceConfig, init: ServiceInit<S>, now: Now) -> Result<Self, Fatal> {
        let mut service = Self {
            gossip: LogGossip::new(init.state.as_ref().map_or(0, ClusterState::index)),
            arrivals: Arrivals::new(init.state.as_ref()),
            cx: Context::new(config, Follower::new(init.state), init.contacts, now),
            published: Default::default(),
            in_batch: false,
            ticks: Ticks::new(now.boot_ms),
            leader_watch: LeaderWatch::default(),
            clock: ClusterClock::new(config.peer, config.lease_ms),
            following: Following::default(),
            proposals: Proposals::default(),
            reads: Reads::default(),
            restricted: RestrictedClients::default(),
            leadership: Leadership::default(),
            lease: LeaseClient::default(),
            link_reporter: LinkReporter::default(),
            disk_reports: DiskReports::default(),
            local_log: LocalLog::new(),
            watchdog: ControlWatchdog::default(),
            key_request: KeyRequest::default(),
            pair: Pair::default(),
            lone_start: LoneStart::default(),
            recovery: Recovery::default(),
            survey: Survey::default(),
        };
        service.local_log.init(&mut service.cx, init.log, init.has_log)?;
        service.report_log_fault()?;
        service.settle()?;
        service.lone_start = LoneStart::of(&service.cx);
        Ok(service)
    }

    /// Returns the newest locally applied state, from Raft or from following. A joining peer has
    /// none at first.
    pub fn state(&self) -> Option<&ClusterState> {
        self.cx.state()
    }

    /// Returns whether this peer is the leader and has applied everything that earlier leaders
    /// committed.
    pub fn is_leader(&self) -> bool {
        self.cx.is_leader()
    }

    /// Returns the presumed leader, which may be outdated.
    pub fn leader(&self) -> Option<PeerId> {
        self.cx.leader()
    }

    /// Returns the leader for display, but only if this peer is in contact with it. Peers that are
    /// cut off together keep redirecting each other to the old leader for a while.
    pub fn reachable_leader(&self) -> Option<PeerId> {
        let now_ms = self.cx.now_ms();
        let was_granted = self.lease.held_since_ms(now_ms, self.cx.config.lease_ms).is_some();
        if was_granted {
            self.cx.contacted_leader().or(self.cx.leader_hint)
        } else {
            self.cx.contacted_leader()
        }
    }

    /// Returns the ID of this peer.
    pub fn peer(&self) -> PeerId {
        self.cx.config.peer
    }

    /// Returns the Raft node, if this peer is an active voter or learner.
    pub fn node(&self) -> Option<&RaftNode<S>> {
        self.cx.replica.node.as_ref()
    }

    /// Returns the outputs since the last call. The caller must act on them in order.
    pub fn take_outputs(&mut self) -> Vec<Output> {
        self.cx.outbox.take_outputs()
    }

    /// Runs timeouts, retries and periodic work. Call it as [`Self::tick_schedule`] requires;
    /// additional calls are harmless.
    pub fn tick(&mut self, now: Now) -> Result<(), Fatal> {
        self.cx.set_time(now);
        self.ticks.record(self.cx.now_ms());
        self.ticks.tick_consensus(&mut self.cx, &self.lone_start)?;
        self.settle()?;
        self.lead(Leadership::tick_clock)?;
        self.drive_proposals()?;
        self.reads.tick(&mut self.cx)?;
        self.lead(Leadership::tick_lease_bound)?;
        self.drive_sessions()?;
        let links = self.link_reporter.take_due(&self.cx);
        let disks = self.disk_reports.take_unsent(&self.cx);
        self.send_to_leader(links.into_iter().chain(disks))?;
        self.lead(Leadership::tick_members)?;
        self.watchdog.tick(&mut self.cx, &self.leadership.sessions)?;
        self.link_reporter.hand_over_if_excluded(&mut self.cx, &self.leadership.sessions)?;
        self.drive_pair()?;
        self.link_reporter.hand_over_if_split(&mut self.cx, &self.leadership.sessions)?;
        self.drive_following();
        self.restricted.tick(&mut self.cx);
        self.survey.tick(&mut self.cx);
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
        self.cx.set_time(now);
        if self.recovery.has_withdrawn() {
            return Ok(());
        }
        if self.restricted.contains(&self.cx, from) {
            return self.on_restricted_message(from, bytes, false);
        }
        let message = match ServiceMessage::decode(bytes) {
            Ok(message) => message,
            Err(DecodeError::Newer { level }) => {
                refuse_newer(&mut self.cx, from, bytes, level);
                return Ok(());
            }
            Err(_) => return Ok(()),
        };
        if message.timeline().is_some_and(|theirs| has_other_history(&self.cx, from, theirs)) {
            self.recovery.withdraw_from(from, &mut self.lease, &mut self.cx.outbox);
            return Ok(());
        }
        self.leadership.sessions.record_contact(from, self.cx.now_ms());
        self.handle(from, message)?;
        self.settle()
    }

    /// Proposes a command. The result arrives as [`Output::Proposed`]. `id` must be unique, unless
    /// this is a retry of the same command.
    pub fn propose(&mut self, id: ProposalId, command: Command, now: Now) -> Result<(), Fatal> {
        self.cx.set_time(now);
        self.add_pending(id, Pending::Command(command))?;
        self.settle()
    }

    /// Asks the leader for a volume's head (rule 11), under the attachment `generation` and the
    /// current head epoch `expected`.
    ///
    /// The result arrives as [`Output::Proposed`]. If it is [`shoal_state::Rejection::HeadHeld`],
    /// the previous owner's lease may still be valid and the caller should retry.
    pub fn take_head(
        &mut self,
        id: ProposalId,
        volume: VolumeId,
        generation: u64,
        expected: HeadEpoch,
        now: Now,
    ) -> Result<(), Fatal> {
        self.cx.set_time(now);
        self.add_pending(id, Pending::TakeHead { volume, generation, expected })?;
        self.settle()
    }

    /// Requests a read barrier. [`Output::Barrier`] is emitted with `token` once the local state
    /// includes everything that was committed before this call.
    pub fn barrier(&mut self, token: u64, now: Now) -> Result<(), Fatal> {
        self.cx.set_time(now);
        self.reads.add_barrier(&mut self.cx, token)?;
        self.settle()
    }

    /// Proposes a Raft membership change. The inner error means that nothing was proposed.
    pub fn change_voters(
        &mut self,
        change: ConfChange,
        now: Now,
    ) -> Result<Result<(), NotProposed>, Fatal> {
        self.cx.set_time(now);
        let leader = self.leader();
        let Some(node) = &mut self.cx.replica.node else {
            return Ok(Err(NotProposed::NotLeader { leader }));
        };
        let proposed = node.propose_conf_change(change)?;
        self.settle()?;
        Ok(proposed)
    }

    /// Starts a transfer of leadership to `to`. Does nothing unless this peer is the leader.
    pub fn transfer_leadership(&mut self, to: PeerId, now: Now) -> Result<(), Fatal> {
        self.cx.set_time(now);
        if let Some(node) = &mut self.cx.replica.node {
            node.transfer_leadership(to)?;
        }
        self.settle()
    }

    /// Starts a transfer of leadership before a shutdown. Returns `false` if this peer is not the
    /// leader or has no successor. The transfer is complete when [`Self::is_leading`] returns
    /// `false`.
    pub fn hand_over_leadership(&mut self, now: Now) -> Result<bool, Fatal> {
        self.cx.set_time(now);
        let successor = successor(&self.cx, &self.leadership.sessions, |_, _| true);
        match successor {
            Some(to) => self.transfer_leadership(to, now)?,
            None => self.settle()?,
        }
        Ok(successor.is_some())
    }

    /// Returns whether this peer is the Raft leader, even if it has not applied an entry of its
    /// term yet.
    pub fn is_leading(&self) -> bool {
        self.cx.replica.node.as_ref().is_some_and(RaftNode::is_leader)
    }

    /// Reports that the connection to `peer` has closed.
    pub fn disconnected(&mut self, peer: PeerId, now: Now) -> Result<(), Fatal> {
        self.cx.set_time(now);
        if let Some(node) = &mut self.cx.replica.node {
            node.unreachable(peer)?;
        }
        self.leadership.sessions.record_disconnect(peer);
        self.suspect(peer);
        self.following.forget(peer);
        self.restricted.forget_poll(peer);
        // A voter may return with an older log, which only a poll reveals to it.
        if self.cx.is_voter(peer) {
            self.gossip.unsubscribe(self.cx.applied_index());
        }
        self.cx.leader_hint = self.cx.leader_hint.filter(|leader| *leader != peer);
        self.settle()
    }

    /// Reports to the leader that this peer's heads cannot use `disk`. Repeat the report while the
    /// condition lasts.
    pub fn report(&mut self, disk: DiskId, kind: ReportKind, now: Now) -> Result<(), Fatal> {
        self.cx.set_time(now);
        if kind != ReportKind::StoreSlow {
            self.gossip.await_eviction(&self.cx);
            self.poll_if_needed();
        }
        self.disk_reports.record(&self.cx, disk, kind);
        self.send_to_leader([ServiceMessage::Report { disk, kind }])?;
        self.settle()
    }

    /// Replaces the list of this peer's faulty links. The service reports it to the leader for as long
    /// as it is not empty.
    pub fn set_links(&mut self, report: LinkReport, now: Now) -> Result<(), Fatal> {
        self.cx.set_time(now);
        if !self.link_reporter.set(report) {
            return Ok(());
        }
        let report = self.link_reporter.take_due(&self.cx);
        self.send_to_leader(report)?;
        self.settle()
    }

    /// Delivers the result of an [`Output::Probe`].
    pub fn record_probe(&mut self, disk: DiskId, probe: Probe, now: Now) -> Result<(), Fatal> {
        self.cx.set_time(now);
        self.lead(|leadership, own| leadership.on_probe(own, disk, probe, now.boot_ms))?;
        self.settle()
    }

    /// Delivers the result of an [`Output::Probe`] that has reached a store which is still verifying its
    /// replicas after a start. No PG is left to depend on that store alone (rule 57).
    pub fn record_unverified_store(&mut self, disk: DiskId, now: Now) -> Result<(), Fatal> {
        self.leadership.eviction.record_unverified(disk);
        self.record_probe(disk, Probe::Reached, now)
    }

    /// Returns the cluster time at `now`, in ms since the Unix epoch, or `None` without a state. On
    /// a peer that has not reached a leader since its start, it is the time of its state.
    pub fn cluster_time_ms(&self, now: Now) -> Option<u64> {
        self.state().map(|state| self.clock.read(state, now))
    }

    /// Returns the cluster time with the leader's comparison of the clocks, or `None` without a state.
    pub fn time_report(&self, now: Now) -> Option<TimeReport> {
        self.state().map(|state| {
            if self.is_leader() {
                self.clock.report_as_leader(state, now)
            } else {
                self.clock.report_as_follower(state, now)
            }
        })
    }

    /// Requests the authority key from every other voter. Does nothing unless this peer is a voter.
    pub fn request_key(&mut self, now: Now) -> Result<(), Fatal> {
        self.cx.set_time(now);
        self.key_request.send(&mut self.cx);
        self.settle()
    }

    /// Sends the authority key to `to`, but only if the local state lists it as a voter.
    pub fn send_key(&mut self, to: PeerId, seed: Hex<32>, now: Now) -> Result<(), Fatal> {
        self.cx.set_time(now);
        if self.cx.is_voter(to) {
            self.cx.send(to, ServiceMessage::Key { seed });
        }
        self.settle()
    }

    /// Records that this peer's control process sent a request of any kind.
    pub fn record_control_activity(&mut self, now: Now) {
        self.cx.set_time(now);
        self.watchdog.record_request(self.cx.now_ms());
    }

    /// Returns the error that currently keeps this peer from voting, if its log cannot be written.
    pub fn log_fault(&self) -> Option<&str> {
        self.local_log.fault()
    }

    /// Returns whether this peer is a voter that lost its log. It keeps following, but does not
    /// vote.
    pub fn lost_log(&self) -> bool {
        self.local_log.is_lost()
    }

    /// Returns whether this peer is the only voter and its log ends before `kept`, the incarnation
    /// and index of a state found on a disk. `before` is true if the disk has not been written since
    /// this process started.
    pub fn is_log_older_than(&self, kept: (u64, u64), before: bool) -> bool {
        self.local_log.is_older_than(&self.cx, kept, before)
    }

    fn handle(&mut self, from: PeerId, message: ServiceMessage) -> Result<(), Fatal> {
        use ServiceMessage as M;
        let cx = &mut self.cx;
        match message {
            M::Raft { bytes, .. } => self.step(from, &bytes)?,
            M::Propose { proposal } => self.lead(|it, own| it.on_propose(own, from, proposal))?,
            M::TakeHead { id, volume, process, generation, expected } => {
                let request = HeadRequest { id, volume, process, generation, expected };
                self.lead(|it, own| it.on_take_head(own, from, request))?;
            }
            M::NotProposed { id, why } => self.on_not_proposed(id, why),
            M::Read { request } if cx.is_leader() => {
                self.reads.begin_round(cx, Purpose::Remote { peer: from, request })?;
            }
            M::Read { .. } => cx.redirect(from),
            M::ReadAnswer { request, index } => {
                self.reads.answered(request, index);
                self.poll_if_needed();
            }
            M::Renew { sequence, process, level, wall_ms, is_urgent } => {
                self.clock.record_wall_clock(from, wall_ms, cx.now());
                self.on_renew(from, sequence, process, level, is_urgent)?;
            }
            M::Granted { sequence, duration_ms, applied, time, .. } => {
                self.on_granted(from, sequence, duration_ms, applied, Some(time));
            }
            M::EndSession { process } => self.leadership.on_end_session(cx.state(), from, process),
            M::Report { disk, kind } => {
                self.lead(|it, own| it.on_report(own, (from, disk, kind)))?
            }
            M::Links { report } => self.leadership.eviction.record_links(from, report, cx.now_ms()),
            M::LinksWanted {} => {
                self.link_reporter.request(cx, from);
                let report = self.link_reporter.take_due(&self.cx);
                self.send_to_leader(report)?;
            }
            M::Blamed { disk } => cx.outbox.push(Output::Blamed { disk }),
            M::Follow { request } => self.on_follow(from, request),
            M::Followed { reply, .. } => self.on_followed(from, reply)?,
            M::View { state, answer } => {
                let Some((id, why)) = install_view(cx, state, answer)? else { return Ok(()) };
                self.on_not_proposed(id, why);
            }
            M::NotLeader { leader } => {
                cx.hint_leader(leader);
                self.following.on_redirect(cx, from);
                self.on_renewal_redirect(from);
            }
            M::LostLog {} => self.lead(|it, own| it.on_lost_log(own, from))?,
            M::ControlSilent {} if cx.is_member(from) => {
                self.watchdog.record_report(from, cx.now_ms())
            }
            M::KeyWanted {} if cx.is_voter(from) => cx.outbox.push(Output::KeyWanted { from }),
            M::OnlyVoter {} if cx.is_member(from) => self.on_only_voter(from),
            M::ControlSilent {} | M::KeyWanted {} | M::OnlyVoter {} => {}
            M::Superseded { incarnation } => self.on_superseded(from, incarnation),
            M::Survey { wants_state } => self.survey.answer(cx, from, wants_state),
            M::Surveyed { index, disks, state } => {
                self.survey.on_answer(cx, from, (index, disks), &state);
            }
            M::Key { seed } => self.key_request.on_key(cx, from, seed),
        }
        Ok(())
    }

    /// Sends messages to the presumed leader, which may be this peer. Without one, they are dropped.
    fn send_to_leader(
        &mut self,
        messages: impl IntoIterator<Item = ServiceMessage>,
    ) -> Result<(), Fatal> {
        for message in messages {
            match self.leader() {
                Some(leader) if leader == self.peer() => self.handle(leader, message)?,
                Some(leader) => self.cx.send(leader, message),
                None => {}
            }
        }
        Ok(())
    }

    /// Runs `duty` on the leader's part of the service. On a peer that is not the leader, that part
    /// redirects a request, and otherwise decides nothing.
    fn lead<T>(&mut self, duty: impl FnOnce(&mut Leadership, &mut OwnPeer<'_, S>) -> T) -> T {
        let Self { cx, clock, proposals, leadership, .. } = self;
        duty(leadership, &mut OwnPeer { cx, clock, proposals })
    }

    /// Proposes the record of a new fault of the log or of its repair, if there is one.
    fn report_log_fault(&mut self) -> Result<(), Fatal> {
        let Some(command) = self.local_log.take_report() else { return Ok(()) };
        let id = self.cx.outbox.fresh_id();
        self.add_pending(id, Pending::Command(command))
    }

    /// Passes a message to Raft. Elapsed ticks are processed first, or they would count against a
    /// leader whose message has just arrived.
    fn step(&mut self, from: PeerId, bytes: &[u8]) -> Result<(), Fatal> {
        self.ticks.tick_consensus(&mut self.cx, &self.lone_start)?;
        let Some(node) = &mut self.cx.replica.node else { return Ok(()) };
        match node.step_with_newer_state(from, bytes, self.cx.replica.follower.state())? {
            // The log lacks entries that it had acknowledged, and counts as lost. A learner without a state
            // has nothing that could be rolled back, and a sole voter has no other leader.
            Err(Refused::LogRolledBack) => {
                if node.state().is_none() || self.cx.is_sole_voter() {
                    return Ok(());
                }
                self.cx.leader_hint = Some(from);
                self.following.restart();
                self.local_log.on_node_error(&mut self.cx, LogError::RolledBack)?;
                self.report_log_fault()
            }
            Err(Refused::LeaderRolledBack) => {
                self.recovery.withdraw_from(from, &mut self.lease, &mut self.cx.outbox);
                Ok(())
            }
            // The node counts the messages that it drops, and they are never answered.
            Ok(()) | Err(_) => {
                self.cx.record_raft_message(from);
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
        while self.leadership.continue_voter_change(&mut self.cx, &self.clock)? {
            self.run_consensus()?;
        }
        // A peer without any state has just received its first one.
        if let Some(state) = self.state() {
            level::check_not_too_old(state.level()).map_err(OutdatedFiles::State)?;
        }
        self.track_role();
        if !self.recovery.is_superseded(&self.cx) {
            let has_lease = self.lease.valid_until_ms() > self.cx.now_ms();
            self.local_log.adopt_role(&mut self.cx, has_lease)?;
            self.report_log_fault()?;
        }
        self.reads.finish(&mut self.cx);
        self.activate_grants();
        // The other sources have recorded their entries already.
        self.arrivals.record(LogSource::Raft, &self.cx, &self.clock);
        let current = self.state().map(|state| (state.index(), state.map_epoch()));
        if let Some((index, map_epoch)) = current.filter(|(index, _)| *index > self.published.0) {
            self.published = (index, map_epoch);
            self.cx.outbox.push(Output::StateChanged { index, map_epoch });
            self.following.answer_held(&mut self.cx);
            self.restricted.tick(&mut self.cx);
        }
        Ok(())
    }

    fn run_consensus(&mut self) -> Result<(), Fatal> {
        while let Some(node) = &mut self.cx.replica.node {
            let effects = match node.ready() {
                Err(Fatal::Log(error)) => {
                    self.finish_known_proposals();
                    self.local_log.on_node_error(&mut self.cx, error)?;
                    return self.report_log_fault();
                }
                effects => effects?,
            };
            let quiet = effects.send.is_empty()
                && effects.applied.is_empty()
                && effects.reads.is_empty()
                && !effects.installed;
            self.apply_effects(effects);
            if quiet {
                break;
            }
        }
        Ok(())
    }

    fn apply_effects(&mut self, effects: Effects) {
        for (to, bytes) in effects.send {
            let leader = self.cx.replica.node.as_ref().filter(|node| node.is_leader());
            let timeline = leader.map(|node| node.timeline_from(node.matched_by(to)));
            let timeline = timeline.unwrap_or_default();
            self.cx.send(to, ServiceMessage::Raft { bytes: bytes.into(), timeline });
        }
        for entry in effects.applied {
            self.on_applied(entry);
        }
        if effects.installed {
            self.finish_known_proposals();
        }
        for context in effects.reads {
            if let Some(peer) = self.reads.remote_reader(context) {
                self.restricted.send_view(&mut self.cx, peer, None);
            }
            if let Some(renewals) = self.reads.on_confirmed(&mut self.cx, context) {
                self.grant(renewals);
            }
        }
    }

    /// Resets the leader's state when a term of leadership begins or ends.
    fn track_role(&mut self) {
        let leads = self.cx.replica.node.as_ref().filter(|node| node.is_leader());
        let term = leads.map(RaftNode::term);
        if self.leadership.sessions.led_term() != term {
            // This peer's own lease shows for how long the cluster has had a leader.
            let now_ms = self.cx.now_ms();
            let served_since_ms = self.lease.held_since_ms(now_ms, self.cx.config.lease_ms);
            self.leadership.on_role_change(term, now_ms, served_since_ms.unwrap_or(now_ms));
            self.reads.clear_rounds();
            self.clock.on_role_change();
        }
        self.leadership.inherit_leases(&mut self.cx);
    }
}
