//! The session lease protocol (`docs/internals/formats/meta.md`, "Sessions"). Each peer holds one
//! lease, which covers all its heads.
//!
//! The leader grants a lease only after a round of heartbeats, started after the request arrived,
//! has confirmed its leadership. A new leader waits out the longest possible lease before it
//! considers any expired. A grant names the index that the holder must apply before relying on it,
//! so that a holder which has lost a head knows this first.

mod client;
mod table;

use std::collections::BTreeMap;

use shoal_types::{PeerId, mutant};

pub use self::client::LeaseClient;
pub use self::table::SessionTable;
use crate::log_store::LogStore;
use crate::raft::Fatal;
use crate::service::leader::Leader;
use crate::service::reads::Purpose;
use crate::service::{MetaService, Now, ServiceMessage, SessionState, TimeReport};
use shoal_state::ClusterState;
use shoal_state::hex::ProcessNonce;

// The holder's side, which every peer runs.
impl<S: LogStore> MetaService<S> {
    /// Returns the time on `CLOCK_BOOTTIME` until which local heads may serve reads without
    /// confirming them, or 0 if there is no lease.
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

    pub(super) fn drive_sessions(&mut self) -> Result<(), Fatal> {
        let now_ms = self.cx.now_ms();
        let is_due = self.lease.renewal_due_ms() <= now_ms;
        if is_due && self.lease.is_unanswered() && self.cx.request_target().is_some() {
            self.cx.try_another_peer(self.lease.recipient());
        }
        if is_due && let Some(leader) = self.cx.request_target() {
            let sequence = self.lease.begin_renewal(leader, now_ms, self.cx.config.retry_ms);
            let (process, level) = (self.cx.config.process, shoal_state::level::supported());
            if leader == self.cx.config.peer {
                self.on_renew(leader, sequence, process, level)?;
            } else {
                let wall_ms = self.cx.now().wall_ms;
                self.cx.send(leader, ServiceMessage::Renew { sequence, process, level, wall_ms });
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
        // The cluster time of a delayed grant is outdated.
        let is_recent = |sent_ms| self.cx.now_ms() - sent_ms < duration_ms;
        if let Some(time) = time
            && self.lease.sent_ms(sequence).is_some_and(is_recent)
            && !self.is_leader()
        {
            self.clock.adopt(time, self.cx.now());
        }
        if self.lease.accept_grant(sequence, duration_ms, applied, self.cx.now()) {
            self.cx.leader_hint = Some(from).filter(|from| *from != self.cx.config.peer);
            self.gossip.expect_for_grant(&self.cx, applied, duration_ms);
            // That peer is the leader and is reachable, whereas the one being polled may be down.
            if self.following.waits_for_another_than(from) && self.should_poll() {
                self.following.restart();
                self.following.send_request(&mut self.cx);
            }
            self.lease.activate_grants(self.cx.applied_index());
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
    ) -> Result<(), Fatal> {
        if !self.is_leader() {
            self.cx.redirect(from);
            return Ok(());
        }
        if !self.cx.is_member(from) {
            return Ok(());
        }
        self.leadership.sessions.add_renewal(from, sequence, process, level, self.cx.now_ms());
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
        for (peer, sequence) in renewals {
            if !self.leadership.sessions.grant(peer, duration_ms, self.cx.now_ms()) {
                continue;
            }
            if peer == self.cx.config.peer {
                self.on_granted(peer, sequence, duration_ms, applied, None);
            } else {
                let time = time.clone();
                // A restricted client runs no head, so its lease need not wait for a view.
                let applied = if self.cx.restricted(peer).is_some() { 0 } else { applied };
                self.cx
                    .send(peer, ServiceMessage::Granted { sequence, duration_ms, applied, time });
            }
        }
    }

    /// Returns the configured length, capped at the committed bound for which every later leader
    /// waits. It is 0 until a bound is committed.
    fn lease_to_grant_ms(&self) -> u64 {
        self.cx.config.lease_ms.min(self.state().map_or(0, ClusterState::longest_lease_ms))
    }
}
