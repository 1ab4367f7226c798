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
use crate::hex::ProcessNonce;
use crate::log_store::LogStore;
use crate::raft::Fatal;
use crate::service::reads::Purpose;
use crate::service::{MetaService, Now, ServiceMessage, SessionState, TimeReport};
use crate::state::{ClusterState, Command, HeadOwner};

// The holder's side, which every peer runs.
impl<S: LogStore> MetaService<S> {
    /// Returns the time on `CLOCK_BOOTTIME` until which local heads may serve reads without
    /// confirming them, or 0 if there is no lease.
    pub fn lease_until_ms(&self) -> u64 {
        self.lease.valid_until_ms()
    }

    /// Releases this peer's lease permanently. Every local head must already have stopped serving.
    pub fn end_session(&mut self, now: Now) -> Result<(), Fatal> {
        self.set_time(now);
        self.lease.release();
        let process = self.config.process;
        match self.leader() {
            Some(leader) if leader == self.config.peer => self.sessions.release(leader, process),
            Some(leader) => self.send(leader, ServiceMessage::EndSession { process }),
            None => {}
        }
        self.settle()
    }

    pub(super) fn drive_sessions(&mut self) -> Result<(), Fatal> {
        let now_ms = self.now.boot_ms;
        let is_due = self.lease.renewal_due_ms() <= now_ms;
        if is_due && self.lease.is_unanswered() && self.request_target().is_some() {
            // The renewal timed out, so try another peer. A hint received in the meantime is kept.
            let recipient = self.lease.recipient();
            self.leader_hint = self.leader_hint.filter(|hint| Some(*hint) != recipient);
            self.lease.next_attempt();
        }
        if is_due && let Some(leader) = self.request_target() {
            let sequence = self.lease.begin_renewal(leader, now_ms, self.config.retry_ms);
            let (process, level) = (self.config.process, crate::level::supported());
            if leader == self.config.peer {
                self.on_renew(leader, sequence, process, level)?;
            } else {
                let wall_ms = self.now.wall_ms;
                self.send(leader, ServiceMessage::Renew { sequence, process, level, wall_ms });
                self.report_lost_log(leader);
                self.report_silent_control(leader);
            }
        }
        self.begin_renewal_round()
    }

    /// Renews again immediately if `from` has redirected the latest renewal to another peer.
    pub(super) fn on_renewal_redirect(&mut self, from: PeerId) {
        let is_redirect = self.lease.recipient() == Some(from) && self.leader_hint.is_some();
        if is_redirect && !self.lease.follow_redirect(self.now.boot_ms) {
            self.leader_hint = None;
        }
    }

    /// Adopts the cluster time from a grant, unless the grant was delayed and its time is outdated.
    pub(super) fn adopt_time(&mut self, sequence: u64, duration_ms: u64, time: TimeReport) {
        let is_recent = |sent_ms| self.now.boot_ms - sent_ms < duration_ms;
        if self.lease.sent_ms(sequence).is_some_and(is_recent) && !self.is_leader() {
            self.clock.adopt(time, self.now);
        }
    }

    pub(super) fn on_granted(
        &mut self,
        from: PeerId,
        sequence: u64,
        duration_ms: u64,
        applied: u64,
    ) {
        if self.lease.accept_grant(sequence, duration_ms, applied, self.now) {
            self.leader_hint = Some(from).filter(|from| *from != self.config.peer);
            self.expect_by_gossip(applied, duration_ms);
            self.follow_granter(from);
            self.activate_grants();
        }
    }

    pub(super) fn activate_grants(&mut self) {
        self.lease.activate_grants(self.state().map_or(0, ClusterState::index));
    }
}

// The leader's side.
impl<S: LogStore> MetaService<S> {
    /// Returns the session of every peer, with the time on this leader's `CLOCK_BOOTTIME` until
    /// which its lease may be valid. The result is empty unless this peer is the leader.
    pub fn sessions(&self, now_ms: u64) -> BTreeMap<PeerId, (SessionState, u64)> {
        let peers = self.state().into_iter().flat_map(|state| state.peers().keys());
        peers.filter_map(|peer| Some((*peer, self.sessions.status(*peer, now_ms)?))).collect()
    }

    /// Resets the sessions for a new term. This peer's own lease shows for how long the cluster has
    /// had a leader.
    pub(super) fn reset_sessions(&mut self, term: Option<u64>) {
        let now_ms = self.now.boot_ms;
        let served_since_ms = self.lease.held_since_ms(now_ms, self.config.lease_ms);
        self.sessions.reset(term, now_ms, served_since_ms.unwrap_or(now_ms));
    }

    /// Handles a release. A new leader does not know the peer's current process yet, so it
    /// recognizes a late release of an earlier process by the heads that the successor owns.
    pub(super) fn on_end_session(&mut self, from: PeerId, process: ProcessNonce) {
        let is_successor = |owner: HeadOwner| owner.peer == from && owner.process != process;
        let is_late = self.state().is_some_and(|state| {
            state.volumes().values().any(|volume| volume.head.owner.is_some_and(is_successor))
        });
        if !is_late || self.sessions.has_renewed(from) {
            self.sessions.release(from, process);
        }
    }

    pub(super) fn on_renew(
        &mut self,
        from: PeerId,
        sequence: u64,
        process: ProcessNonce,
        level: u32,
    ) -> Result<(), Fatal> {
        if !self.is_leader() {
            let leader = self.leader().map_or(0, |leader| leader.0);
            self.send(from, ServiceMessage::NotLeader { leader });
            return Ok(());
        }
        if !self.state().is_some_and(|state| state.peers().contains_key(&from)) {
            return Ok(());
        }
        self.sessions.add_renewal(from, sequence, process, level, self.now.boot_ms);
        self.begin_renewal_round()
    }

    /// Starts one confirmation of leadership for all renewals that have arrived so far.
    fn begin_renewal_round(&mut self) -> Result<(), Fatal> {
        let is_due = self.sessions.round_due_ms() <= self.now.boot_ms;
        if !is_due || self.lease_to_grant_ms() == 0 || self.reads.has_renewal_round() {
            return Ok(());
        }
        let renewals = self.sessions.take_renewals();
        mutant!(LeaseUnconfirmed => {
            self.grant(renewals);
            return Ok(());
        });
        self.begin_round(Purpose::Renewals(renewals))
    }

    pub(super) fn grant(&mut self, renewals: Vec<(PeerId, u64)>) {
        let applied = self.state().map_or(0, ClusterState::index);
        let duration_ms = self.lease_to_grant_ms();
        let time = self.report_for_grants();
        for (peer, sequence) in renewals {
            if !self.sessions.grant(peer, duration_ms, self.now.boot_ms) {
                continue;
            }
            if peer == self.config.peer {
                self.on_granted(peer, sequence, duration_ms, applied);
            } else {
                let time = time.clone();
                self.send(peer, ServiceMessage::Granted { sequence, duration_ms, applied, time });
            }
        }
    }

    pub(super) fn longest_lease_ms(&self) -> u64 {
        self.state().map_or(0, ClusterState::longest_lease_ms)
    }

    /// Returns the configured length, capped at the committed bound for which every later leader
    /// waits. It is 0 until a bound is committed.
    fn lease_to_grant_ms(&self) -> u64 {
        self.config.lease_ms.min(self.longest_lease_ms())
    }

    /// Moves the committed bound on lease lengths to this leader's setting. Peers may have
    /// different settings, and a new leader must wait out whatever its predecessor granted.
    ///
    /// A higher bound is committed before a longer lease is granted. A shorter lease is granted
    /// immediately, and the bound is lowered once the leases of earlier leaders have expired.
    pub(super) fn drive_lease_length(&mut self) -> Result<(), Fatal> {
        let (now_ms, lease_ms) = (self.now.boot_ms, self.config.lease_ms);
        let expected = self.longest_lease_ms();
        let must_wait = lease_ms < expected && self.sessions.has_inherited(now_ms);
        let is_needed = self.is_leader() && lease_ms != expected && !must_wait;
        if is_needed && self.sessions.try_propose_bound(now_ms, self.config.retry_ms) {
            self.propose_own(Command::SetLongestLease { lease_ms, expected })?;
        }
        Ok(())
    }
}
