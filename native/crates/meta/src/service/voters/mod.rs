//! Manages the Raft membership. The leader tracks which peers are absent and carries out the steps
//! that [`crate::voting`] chooses. The submodules handle the other duties of a voter: its log, the
//! authority key, yielding leadership, and continuing without the other of two voters.

mod authority;
mod control_watchdog;
mod local_log;
mod lone_start;
mod pair;
mod stalled_logs;

use std::collections::BTreeMap;

use shoal_state::ClusterState;
use shoal_types::{PeerId, invariant};

use crate::log_store::LogStore;
use crate::raft::{Fatal, RaftNode};
use crate::service::clock::ClusterClock;
use crate::service::context::Context;
use crate::service::leases::SessionTable;
use crate::voting::{Liveness, Reliability, Step, next_step, wanted_voters};

pub use self::authority::KeyRequest;
pub use self::control_watchdog::ControlWatchdog;
pub use self::local_log::LocalLog;
pub use self::lone_start::LoneStart;
pub use self::pair::{NotAlone, Pair, keep_newest_credentials};
use self::stalled_logs::StalledLogs;

/// The interval between checks of the membership.
const CHECK_INTERVAL_MS: u64 = 500;

/// The leader's state for adding and replacing voters.
#[derive(Debug, Default)]
pub struct VoterTracker {
    /// Peers without a session or with a stalled log, each with the time at which this leader first
    /// found it so.
    absent_since: BTreeMap<PeerId, u64>,
    stalled_logs: StalledLogs,
    next_check_ms: u64,
    /// Whether the last step proposed a change. If so, the next step follows as soon as it is
    /// applied.
    is_changing: bool,
    /// The log index at which the leader last found all peers present and no change of the voters
    /// needed. That stays true until the state changes.
    settled_at: Option<u64>,
}

impl VoterTracker {
    /// Takes the next step towards the wanted voters, if a check is due.
    pub fn tick<S: LogStore>(
        &mut self,
        cx: &mut Context<S>,
        sessions: &SessionTable,
        clock: &ClusterClock,
    ) -> Result<(), Fatal> {
        if !chooses_voters(cx, sessions) {
            *self = Self::default();
            return Ok(());
        }
        if self.next_check_ms > cx.now_ms() {
            return Ok(());
        }
        self.next_check_ms = cx.now_ms() + CHECK_INTERVAL_MS;
        self.track_absences(cx, sessions);
        let state = cx.replica.logged_state().expect("a leader has a state");
        let index = state.index();
        let all_present = self.absent_since.is_empty();
        if all_present && self.settled_at == Some(index) {
            return Ok(());
        }
        // Learners catch up without a change of the state, so they must be polled.
        let learns = !state.voters().learners.is_empty();
        let has_stepped = self.take_step(cx, clock)?;
        self.settled_at = (!has_stepped && all_present && !learns).then_some(index);
        Ok(())
    }

    /// Takes the next step as soon as the previous change is applied, and returns whether it
    /// proposed one. On the way between one voter and three there are two, and the failure of
    /// either loses the quorum, so this must not wait for the next periodic check.
    pub fn continue_change<S: LogStore>(
        &mut self,
        cx: &mut Context<S>,
        sessions: &SessionTable,
        clock: &ClusterClock,
    ) -> Result<bool, Fatal> {
        let is_applied = |node: &RaftNode<S>| !node.is_changing_voters();
        let is_next = self.is_changing && cx.replica.node.as_ref().is_some_and(is_applied);
        if !is_next || !chooses_voters(cx, sessions) {
            return Ok(false);
        }
        self.track_absences(cx, sessions);
        self.take_step(cx, clock)?;
        Ok(self.is_changing)
    }

    fn track_absences<S: LogStore>(&mut self, cx: &Context<S>, sessions: &SessionTable) {
        let state = cx.replica.logged_state().expect("a leader has a state");
        self.absent_since.retain(|peer, _| state.peers().contains_key(peer));
        for peer in state.peers().keys() {
            // An inherited lease does not show that a peer follows this leader. The voter that was left
            // behind may lead a cluster of its own, whose Raft messages must not mix with these.
            let is_unconfirmed = state.tie_break().is_some()
                && !cx.is_voter(*peer)
                && !sessions.is_held(*peer, cx.now_ms());
            let lacks_session = is_unconfirmed || sessions.is_expired(*peer, cx.now_ms());
            if lacks_session {
                self.stalled_logs.forget(*peer);
            }
            let is_absent = lacks_session || self.is_log_stalled(cx, *peer);
            if is_absent && *peer != cx.config.peer {
                self.absent_since.entry(*peer).or_insert(cx.now_ms());
            } else {
                self.absent_since.remove(peer);
            }
        }
    }

    fn is_log_stalled<S: LogStore>(&mut self, cx: &Context<S>, peer: PeerId) -> bool {
        let node = cx.replica.node.as_ref().expect("a leader has a node");
        match node.lag_of(peer) {
            None => self.stalled_logs.awaits_retry(peer, cx.now_ms()),
            Some(0) => {
                self.stalled_logs.forget(peer);
                false
            }
            Some(_) => self.stalled_logs.record_lag(peer, node.matched_by(peer), cx.now_ms()),
        }
    }

    /// Returns whether a peer counts as present for the choice of voters. `now_ms` is on
    /// `CLOCK_BOOTTIME`, and `time_ms` is the cluster time.
    fn liveness_of(
        &self,
        state: &ClusterState,
        peer: PeerId,
        now_ms: u64,
        time_ms: u64,
    ) -> Liveness {
        let maintenance = state.maintenance();
        let Some(since_ms) = self.absent_since.get(&peer) else {
            let left = maintenance.left.contains_key(&peer);
            return if left { Liveness::Absent } else { Liveness::Present };
        };
        let planned = state.peers()[&peer].maintenance_until_ms > time_ms;
        let long = now_ms - since_ms >= maintenance.settings.replace_voter_after_ms;
        if long && !planned { Liveness::Gone } else { Liveness::Absent }
    }

    /// Takes one step towards the wanted set of voters, such as adding a learner or removing a
    /// voter. Returns whether there was a step to take.
    fn take_step<S: LogStore>(
        &mut self,
        cx: &mut Context<S>,
        clock: &ClusterClock,
    ) -> Result<bool, Fatal> {
        let own = cx.config.peer;
        let now = cx.now();
        let node = cx.replica.node.as_mut().expect("a leader has a node");
        let state = node.state().expect("a leader has a state");
        let liveness = |peer| self.liveness_of(state, peer, now.boot_ms, clock.read(state, now));
        let wanted = wanted_voters(state, own, liveness);
        invariant!(
            wanted
                .difference(&state.voters().voters)
                .all(|peer| !state.maintenance().never_vote.contains(peer)),
            "a peer that has lost its log gains no vote"
        );
        invariant!(!wanted.is_empty(), "the last voter is never removed");
        let reliability = |peer| Reliability::of(state, peer, liveness(peer));
        let caught_up = |peer| node.has_caught_up(peer);
        let step = next_step(state.voters(), &wanted, own, caught_up, reliability);
        self.is_changing = false;
        match step {
            // The proposal fails while leadership is changing. The next check decides again.
            Some(Step::Change(change)) => {
                self.is_changing = node.propose_conf_change(change)?.is_ok()
            }
            Some(Step::HandOver { to }) => node.transfer_leadership(to)?,
            None => return Ok(false),
        }
        Ok(true)
    }
}

fn chooses_voters<S: LogStore>(cx: &Context<S>, sessions: &SessionTable) -> bool {
    // Until the previous leader's leases expire, every peer appears to be alive.
    cx.is_leader() && !sessions.is_settling(cx.now_ms()) && cx.config.manages_voters
}

/// Returns the voter with the least lag among those that are up and satisfy `suits`, or `None` unless
/// this peer leads.
pub fn successor<S: LogStore>(
    cx: &Context<S>,
    sessions: &SessionTable,
    suits: impl Fn(&RaftNode<S>, PeerId) -> bool,
) -> Option<PeerId> {
    let node = cx.replica.node.as_ref().filter(|node| node.is_leader())?;
    let state = node.state()?;
    let others = state.voters().voters.iter().copied().filter(|peer| *peer != cx.config.peer);
    let present = others.filter(|peer| {
        let is_expired = sessions.is_expired(*peer, cx.now_ms());
        !is_expired && !state.maintenance().left.contains_key(peer) && suits(node, *peer)
    });
    present.min_by_key(|peer| (node.lag_of(*peer), *peer))
}
