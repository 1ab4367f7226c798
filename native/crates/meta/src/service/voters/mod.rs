//! Manages the Raft membership. The leader tracks which peers are absent and carries out the steps
//! that [`crate::voting`] chooses. The submodules handle the other duties of a voter: its log, the
//! authority key, and yielding leadership.

mod authority;
mod control_watchdog;
mod local_log;

use std::collections::BTreeMap;

use shoal_types::PeerId;

use crate::log_store::LogStore;
use crate::raft::{Fatal, RaftNode};
use crate::service::{MetaService, ServiceMessage};
use crate::state::{ClusterState, Command};
use crate::voting::{Liveness, Reliability, Step, next_step, wanted_voters};

pub use self::authority::KeyRequest;
pub use self::control_watchdog::ControlWatchdog;
pub use self::local_log::LocalLog;

/// The interval between checks of the membership.
const CHECK_INTERVAL_MS: u64 = 500;

/// The leader's state for adding and replacing voters.
#[derive(Debug, Default)]
pub struct VoterTracker {
    /// Peers without a session, each with the time at which this leader first found it so.
    absent_since: BTreeMap<PeerId, u64>,
    next_check_ms: u64,
    /// Whether the last step proposed a change. If so, the next step follows as soon as it is
    /// applied.
    is_changing: bool,
    /// The index at which all peers were present and no change was needed. That holds until the
    /// state changes.
    settled_at: Option<u64>,
}

impl<S: LogStore> MetaService<S> {
    pub(super) fn drive_voters(&mut self) -> Result<(), Fatal> {
        let now_ms = self.now.boot_ms;
        if !self.chooses_voters() {
            self.voter_tracker = VoterTracker::default();
            return Ok(());
        }
        if self.voter_tracker.next_check_ms > now_ms {
            return Ok(());
        }
        self.voter_tracker.next_check_ms = now_ms + CHECK_INTERVAL_MS;
        self.track_absences();
        let Some(state) = self.node.as_ref().and_then(|node| node.state()) else { return Ok(()) };
        let (index, all_present) = (state.index(), self.voter_tracker.absent_since.is_empty());
        if all_present && self.voter_tracker.settled_at == Some(index) {
            return Ok(());
        }
        // Learners catch up without a change of the state, so they must be polled.
        let learns = !state.voters().learners.is_empty();
        let step = self.voting_step();
        self.voter_tracker.settled_at = (step.is_none() && all_present && !learns).then_some(index);
        self.take_step(step)
    }

    /// Takes the next step as soon as the previous change is applied, and returns whether it
    /// proposed one. On the way between one voter and three there are two, and the failure of
    /// either loses the quorum, so this must not wait for the next periodic check.
    pub(super) fn continue_voter_change(&mut self) -> Result<bool, Fatal> {
        let is_applied = |node: &RaftNode<S>| !node.is_changing_voters();
        let is_next = self.voter_tracker.is_changing && self.node.as_ref().is_some_and(is_applied);
        if !is_next || !self.chooses_voters() {
            return Ok(false);
        }
        self.track_absences();
        let step = self.voting_step();
        self.take_step(step)?;
        Ok(self.voter_tracker.is_changing)
    }

    fn chooses_voters(&self) -> bool {
        // Until the previous leader's leases expire, every peer appears to be alive.
        let has_liveness = self.is_leader() && !self.sessions.is_settling(self.now.boot_ms);
        has_liveness && self.config.manages_voters
    }

    fn track_absences(&mut self) {
        let now_ms = self.now.boot_ms;
        let Some(state) = self.node.as_ref().and_then(|node| node.state()) else { return };
        let absent = &mut self.voter_tracker.absent_since;
        absent.retain(|peer, _| state.peers().contains_key(peer));
        for peer in state.peers().keys() {
            if self.sessions.is_expired(*peer, now_ms) && *peer != self.config.peer {
                absent.entry(*peer).or_insert(now_ms);
            } else {
                absent.remove(peer);
            }
        }
    }

    fn liveness_of(&self, state: &ClusterState, peer: PeerId) -> Liveness {
        let maintenance = state.maintenance();
        let Some(since) = self.voter_tracker.absent_since.get(&peer) else {
            let left = maintenance.left.contains_key(&peer);
            return if left { Liveness::Absent } else { Liveness::Present };
        };
        let time_ms = self.cluster_time_ms(self.now).expect("the state exists");
        let planned = state.peers()[&peer].maintenance_until_ms > time_ms;
        let long = self.now.boot_ms - since >= maintenance.settings.replace_voter_after_ms;
        if long && !planned { Liveness::Gone } else { Liveness::Absent }
    }

    fn voting_step(&self) -> Option<Step> {
        let node = self.node.as_ref()?;
        let state = node.state()?;
        let wanted = wanted_voters(state, self.config.peer, |peer| self.liveness_of(state, peer));
        let reliability = |peer| Reliability::of(state, peer, self.liveness_of(state, peer));
        let caught_up = |peer| node.has_caught_up(peer);
        next_step(state.voters(), &wanted, self.config.peer, caught_up, reliability)
    }

    fn take_step(&mut self, step: Option<Step>) -> Result<(), Fatal> {
        self.voter_tracker.is_changing = false;
        let Some(node) = self.node.as_mut() else { return Ok(()) };
        match step {
            // The proposal fails while leadership is changing. The next check decides again.
            Some(Step::Change(change)) => {
                self.voter_tracker.is_changing = node.propose_conf_change(change)?.is_ok();
            }
            Some(Step::HandOver { to }) => node.transfer_leadership(to)?,
            None => {}
        }
        Ok(())
    }

    /// Starts a transfer of leadership to the best successor. Returns `false` if there is none or
    /// this peer is not the leader.
    pub(super) fn hand_over(&mut self) -> Result<bool, Fatal> {
        let Some(to) = self.successor(|_, _| true) else { return Ok(false) };
        let node = self.node.as_mut().expect("a leader has a node");
        node.transfer_leadership(to)?;
        Ok(true)
    }

    /// Returns the voter with the least lag among those that are up and satisfy `suits`.
    fn successor(&self, suits: impl Fn(&RaftNode<S>, PeerId) -> bool) -> Option<PeerId> {
        let node = self.node.as_ref().filter(|node| node.is_leader())?;
        let state = node.state()?;
        let voters = state.voters().voters.iter().copied();
        let others = voters.filter(|peer| *peer != self.config.peer);
        let present = others.filter(|peer| {
            let is_expired = self.sessions.is_expired(*peer, self.now.boot_ms);
            !is_expired && !state.maintenance().left.contains_key(peer) && suits(node, *peer)
        });
        present.min_by_key(|peer| (node.lag_of(*peer), *peer))
    }

    /// Accompanies each lease renewal until the state records that this peer lost its log.
    pub(super) fn report_lost_log(&mut self, leader: PeerId) {
        let is_recorded = |s: &ClusterState| s.maintenance().never_vote.contains(&self.config.peer);
        if self.lost_log() && !self.state().is_some_and(is_recorded) && leader != self.config.peer {
            self.send(leader, ServiceMessage::LostLog {});
        }
    }

    pub(super) fn on_lost_log(&mut self, peer: PeerId) -> Result<(), Fatal> {
        let is_unrecorded = |s: &ClusterState| {
            s.peers().contains_key(&peer) && !s.maintenance().never_vote.contains(&peer)
        };
        if !self.is_leader() || !self.state().is_some_and(is_unrecorded) {
            return Ok(());
        }
        self.propose_own(Command::NeverVote { peer })
    }
}
