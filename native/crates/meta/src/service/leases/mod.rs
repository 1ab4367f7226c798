//! The session lease protocol (`docs/internals/formats/meta.md`, "Sessions"). Each peer holds one
//! lease, which covers all its heads.
//!
//! The leader grants a lease only after a round of heartbeats, started after the request arrived,
//! has confirmed its leadership. A new leader waits out the longest possible lease before it
//! considers any expired. A grant names the index that the holder must apply before relying on it,
//! so that a holder which has lost a head knows this first.

mod client;
mod dead_peers;
mod read_leases;
mod table;

use std::collections::BTreeMap;

use shoal_engine::insync::Probe;
use shoal_types::{PeerId, mutant};

pub use self::client::LeaseClient;
use self::read_leases::needs_read_lease;
pub use self::table::SessionTable;
use crate::log_store::LogStore;
use crate::raft::Fatal;
use crate::service::leader::Leader;
use crate::service::reads::Purpose;
use crate::service::{MetaService, Now, Output, ServiceMessage, SessionState, TimeReport};
use shoal_state::ClusterState;
use shoal_state::hex::ProcessNonce;

// The holder's side, which every peer runs.
impl<S: LogStore> MetaService<S> {
    /// Returns the time on `CLOCK_BOOTTIME` until which local heads may serve reads without
    /// confirming them, or 0 if there is no lease.
    pub fn read_lease_until_ms(&self) -> u64 {
        self.lease.reads_until_ms()
    }

    /// Returns the time on `CLOCK_BOOTTIME` at which this peer's session ends, or 0 if it has none.
    pub fn lease_until_ms(&self) -> u64 {
        self.lease.valid_until_ms()
    }

    /// Releases this peer's lease permanently. Every local head must already have stopped serving.
    pub fn end_session(&mut self, now: Now) -> Result<(), Fatal> {
        self.cx.set_time(now);
        self.lease.release();
        let process = self.cx.config.process;
        match self.leader() {
            Some(leader) if leader == self.cx.config.peer => {
                self.leadership.sessions.release(leader, process)
            }
            Some(leader) => self.cx.send(leader, ServiceMessage::EndSession { process }),
            None => {}
        }
        self.settle()
    }

    /// Delivers the result of an [`Output::ProbePeer`].
    pub fn record_peer_probe(&mut self, peer: PeerId, probe: Probe, now: Now) -> Result<(), Fatal> {
        self.cx.set_time(now);
        let dead = &mut self.leadership.sessions.dead;
        dead.on_probe(peer, probe, self.cx.now_ms(), 2 * self.cx.config.lease_ms);
        if dead.contains(peer) {
            self.ticks.tick_consensus(&mut self.cx, &self.lone_start)?;
            if let Some(node) = &mut self.cx.replica.node {
                node.give_up_leader(peer);
            }
            if self.lease.granter == Some(peer) {
                self.lease.renew_by(self.cx.now_ms() + self.cx.config.raft_tick_ms);
            }
        }
        self.settle()
    }

    /// Probes a peer whose connection has closed. A restricted client neither probes nor is dialled.
    pub(super) fn suspect(&mut self, peer: PeerId) {
        let is_trusted = |peer| self.cx.is_member(peer) && self.cx.restricted(peer).is_none();
        if self.cx.config.has_read_leases && is_trusted(peer) && is_trusted(self.peer()) {
            self.leadership.sessions.dead.on_disconnected(peer, self.cx.now_ms());
            self.probe_suspects();
        }
    }

    fn probe_suspects(&mut self) {
        for peer in self.leadership.sessions.dead.take_due(self.cx.now_ms()) {
            self.cx.outbox.push(Output::ProbePeer { peer });
        }
    }

    /// Puts into effect the lease grants whose log index this peer has now applied.
    pub(super) fn activate_grants(&mut self) {
        let config = &self.cx.config;
        let state = self.cx.state();
        self.leadership.sessions.read_leases.follow_state(config, state, self.cx.now_ms());
        self.lease.activate_grants(self.cx.applied_index(), config.has_read_leases);
    }

    pub(super) fn drive_sessions(&mut self) -> Result<(), Fatal> {
        self.probe_suspects();
        let now_ms = self.cx.now_ms();
        let is_due = self.lease.renewal_due_ms() <= now_ms;
        if is_due && self.lease.is_unanswered() && self.cx.request_target().is_some() {
            self.cx.try_another_peer(self.lease.recipient());
        }
        if is_due && let Some(leader) = self.cx.request_target() {
            // A peer that does not vote finds the next leader through its renewals.
            let expects_election =
                self.lease.granter.is_some_and(|peer| self.leadership.sessions.dead.contains(peer));
            let retry_ms = if expects_election {
                self.cx.config.raft_tick_ms
            } else {
                self.cx.config.retry_ms
            };
            let is_urgent = expects_election || needs_read_lease(&self.cx.config, self.state());
            self.lease.is_urgent = is_urgent;
            let sequence = self.lease.begin_renewal(leader, now_ms, retry_ms);
            self.recovery.on_renewal(&self.cx, sequence);
            let process = self.cx.config.process;
            let level = shoal_state::level::supported();
            if leader == self.cx.config.peer {
                self.on_renew(leader, sequence, process, level, is_urgent)?;
            } else {
                let wall_ms = self.cx.now().wall_ms;
                self.cx.send(
                    leader,
                    ServiceMessage::Renew { sequence, process, level, wall_ms, is_urgent },
                );
                self.local_log.report_loss(&mut self.cx, leader);
                self.watchdog.report_silence(&mut self.cx, leader);
            }
        }
        self.begin_renewal_round()
    }

    /// Renews again immediately if `from` has redirected the latest renewal to another peer.
    pub(super) fn on_renewal_redirect(&mut self, from: PeerId) {
        let is_redirect = self.lease.recipient() == Some(from) && self.cx.leader_hint.is_some();
        if is_redirect && !self.lease.follow_redirect(self.cx.now_ms()) {
            self.cx.leader_hint = None;
        }
    }

    /// Accepts a grant. The leader's grant to itself carries no time.
    pub(super) fn on_granted(
        &mut self,
        from: PeerId,
        sequence: u64,
        duration_ms: u64,
        applied: u64,
        time: Option<TimeReport>,
    ) {
        if self.recovery.is_grant_behind(&self.cx, sequence, applied) {
            self.recovery.withdraw_from(from, &mut self.lease, &mut self.cx.outbox);
            return;
        }
        // The cluster time of a delayed grant is outdated.
        let is_recent = |sent_ms| self.cx.now_ms() - sent_ms < duration_ms;
        if let Some(time) = time
            && self.lease.sent_ms(sequence).is_some_and(is_recent)
            && !self.is_leader()
        {
            self.clock.adopt(time, self.cx.now());
        }
        let is_poll_lost = applied > self.cx.applied_index()
            && self.lease.sent_ms(sequence).is_some_and(|sent_ms| self.following.is_lost(sent_ms));
        if self.lease.accept_grant(sequence, duration_ms, applied, self.cx.now()) {
            self.lease.granter = Some(from);
            self.cx.leader_hint = Some(from).filter(|from| *from != self.cx.config.peer);
            self.gossip.expect_for_grant(&self.cx, applied, self.lease.needed_ms(duration_ms));
            // That peer is the leader and is reachable, whereas the one being polled may be down.
            if (is_poll_lost || self.following.waits_for_another_than(from)) && self.should_poll() {
                self.following.restart();
                self.following.send_request(&mut self.cx);
            }
            self.activate_grants();
        }
    }
}

// The leader's side.
impl<S: LogStore> MetaService<S> {
    /// Returns the session of every peer, with the time on this leader's `CLOCK_BOOTTIME` until
    /// which its lease may be valid. The result is empty unless this peer is the leader.
    pub fn sessions(&self, now_ms: u64) -> BTreeMap<PeerId, (SessionState, u64)> {
        let peers = self.state().into_iter().flat_map(|state| state.peers().keys());
        peers
            .filter_map(|peer| Some((*peer, self.leadership.sessions.status(*peer, now_ms)?)))
            .collect()
    }

    pub(super) fn on_renew(
        &mut self,
        from: PeerId,
        sequence: u64,
        process: ProcessNonce,
        level: u32,
        is_urgent: bool,
    ) -> Result<(), Fatal> {
        if !self.is_leader() {
            self.cx.redirect(from);
            return Ok(());
        }
        if !self.cx.is_member(from) {
            return Ok(());
        }
        self.leadership.sessions.add_renewal(
            from,
            sequence,
            process,
            level,
            is_urgent,
            self.cx.now_ms(),
        );
        self.begin_renewal_round()
    }

    /// Starts one confirmation of leadership for all renewals that have arrived so far.
    fn begin_renewal_round(&mut self) -> Result<(), Fatal> {
        let is_due = self.leadership.sessions.round_due_ms() <= self.cx.now_ms();
        if !is_due || self.lease_to_grant_ms() == 0 || self.reads.has_renewal_round() {
            return Ok(());
        }
        let renewals = self.leadership.sessions.take_renewals();
        mutant!(LeaseUnconfirmed => {
            self.grant(renewals);
            return Ok(());
        });
        self.reads.begin_round(&mut self.cx, Purpose::Renewals(renewals))
    }

    pub(super) fn grant(&mut self, renewals: Vec<(PeerId, u64)>) {
        let applied = self.cx.applied_index();
        let duration_ms = self.lease_to_grant_ms();
        if let Some(leader) = Leader::of(&mut self.cx, &mut self.leadership.sessions) {
            self.clock.advance(leader.state, leader.now);
        }
        let time = self.time_report(self.cx.now()).unwrap_or_default();
        // A peer that has applied less must fetch entries before it can use the grant.
        let timeline = self.node().map(|node| node.timeline_from(applied)).unwrap_or_default();
        for (peer, sequence) in renewals {
            if !self.leadership.sessions.grant(peer, duration_ms, self.cx.now_ms()) {
                continue;
            }
            if peer == self.cx.config.peer {
                self.on_granted(peer, sequence, duration_ms, applied, None);
            } else {
                let time = time.clone();
                // A restricted client runs no head, so its lease need not wait for a view.
                let (applied, timeline) = match self.cx.restricted(peer) {
                    Some(_) => Default::default(),
                    None => (applied, timeline.clone()),
                };
                let grant =
                    ServiceMessage::Granted { sequence, duration_ms, applied, time, timeline };
                self.cx.send(peer, grant);
            }
        }
    }

    /// Returns the configured length, capped at the committed bound for which every later leader
    /// waits. It is 0 until a bound is committed.
    fn lease_to_grant_ms(&self) -> u64 {
        self.cx.config.lease_ms.min(self.state().map_or(0, ClusterState::longest_lease_ms))
    }
}
