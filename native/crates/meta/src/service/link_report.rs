//! Each peer's part in the exclusion of peers with faulty links (`docs/internals/paths.md`). It reports
//! its own links to the leader, and gives the leadership up if it is excluded itself, or cannot
//! reach another zone.

use shoal_state::codec::codec_struct;
use shoal_state::{ClusterState, MemberState};
use shoal_types::{PeerId, mutant};

use super::eviction::is_in_lost_zone;
use super::voters::successor;
use crate::log_store::LogStore;
use crate::raft::{Fatal, RaftNode};
use crate::ranking::zone_of;
use crate::service::context::Context;
use crate::service::leases::SessionTable;
use crate::service::{Output, ServiceMessage};

/// The interval at which a report is repeated, and at which the leader asks for one.
pub const REPEAT_MS: u64 = 300;
/// A series of reports, or of requests for them, ends after a gap of this length.
pub const GAP_MS_MAX: u64 = 1_500;
/// The interval between two attempts to hand the leadership over.
const HAND_OVER_RETRY_MS: u64 = 1_000;
/// The interval between two attempts to hand the leadership to a witness. It is long, because a
/// leader accepts no proposal during an attempt, and can also decide without the witness.
const WITNESS_RETRY_MS: u64 = 10_000;

/// The peers to which one peer has no good path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkReport {
    /// The peers whose hosts are silent on every path, and that no relay reaches.
    pub unreachable: Vec<PeerId>,
    /// The peers to which every path is lossy, slow or intermittent.
    pub impaired: Vec<PeerId>,
}

codec_struct!(LinkReport { unreachable, impaired });

/// This peer's current report, and when it is due.
#[derive(Debug, Default)]
pub struct LinkReporter {
    report: LinkReport,
    /// Whether the report has changed or was requested, so it is due even if it is empty.
    is_urgent: bool,
    repeat_at_ms: u64,
    /// When the leader last requested a report.
    requested_ms: Option<u64>,
    hand_over_at_ms: u64,
    try_witness_at_ms: u64,
}

impl LinkReporter {
    /// Replaces the report, and returns whether it has changed.
    pub fn set(&mut self, report: LinkReport) -> bool {
        let has_changed = report != self.report;
        self.report = report;
        self.is_urgent |= has_changed;
        has_changed
    }

    pub fn unreachable(&self) -> &[PeerId] {
        &self.report.unreachable
    }

    /// Returns whether a link that was already impaired is now down. The leader decides about such
    /// a link with the next report.
    pub fn has_relapse(&self) -> bool {
        self.report.impaired.iter().any(|peer| self.report.unreachable.contains(peer))
    }

    /// Handles a request of the leader `from` for a report of this peer's links. A peer without a
    /// vote also learns of a new leader this way, and need not try the unreachable voters first.
    pub fn request<S: LogStore>(&mut self, cx: &mut Context<S>, from: PeerId) {
        self.is_urgent = true;
        self.probe_links(cx);
        mutant!(AskingLeaderIgnored => return);
        if cx.leader().is_none_or(|leader| self.report.unreachable.contains(&leader)) {
            cx.hint_leader(from.0);
        }
    }

    /// Requests a probe of this peer's links when the leader asks for a report. Only the first
    /// request of a series does so (rule 8).
    fn probe_links<S: LogStore>(&mut self, cx: &mut Context<S>) {
        let now_ms = cx.now_ms();
        let last_ms = self.requested_ms.replace(cx.now_ms());
        mutant!(IdleLinksNotProbed => return);
        if last_ms.is_none_or(|last_ms| now_ms > last_ms + GAP_MS_MAX) {
            cx.outbox.push(Output::ProbeLinks);
        }
    }

    /// Returns the report for the leader, if one is due.
    pub fn take_due<S: LogStore>(&mut self, cx: &Context<S>) -> Option<ServiceMessage> {
        let state = cx.state()?;
        let is_repeated = self.report != LinkReport::default() && cx.now_ms() >= self.repeat_at_ms;
        if !self.is_urgent && !is_repeated {
            return None;
        }
        cx.leader()?;
        let mut report = self.report.clone();
        report.unreachable.retain(|peer| is_of_interest(state, *peer));
        self.repeat_at_ms = cx.now_ms() + REPEAT_MS;
        let is_urgent = std::mem::take(&mut self.is_urgent);
        (is_urgent || report != LinkReport::default()).then_some(ServiceMessage::Links { report })
    }

    /// Passes the leadership on if this leader is on the side of a failed link that was excluded.
    /// The side that was kept has the only replicas that are in sync, but cannot get leases from a
    /// leader on the other side.
    pub fn hand_over_if_excluded<S: LogStore>(
        &mut self,
        cx: &mut Context<S>,
        sessions: &SessionTable,
    ) -> Result<(), Fatal> {
        mutant!(ExcludedLeaderStays => return Ok(()));
        let is_excluded =
            |peer| cx.state().is_some_and(|state| state.faults().exclusion_of(peer).is_some());
        if !cx.is_leader() || !is_excluded(cx.config.peer) || cx.now_ms() < self.hand_over_at_ms {
            return Ok(());
        }
        let suits = |peer| !is_excluded(peer) && !self.report.unreachable.contains(&peer);
        let Some(to) = successor(cx, sessions, |_, peer| suits(peer)) else { return Ok(()) };
        self.hand_over_at_ms = cx.now_ms() + HAND_OVER_RETRY_MS;
        cx.replica.node.as_mut().expect("a leader has a node").transfer_leadership(to)
    }

    /// Hands the leadership to a witness if another zone is unreachable. Only a peer outside both zones
    /// can tell a failed link from a failed zone, and choose the better side.
    pub fn hand_over_if_split<S: LogStore>(
        &mut self,
        cx: &mut Context<S>,
        sessions: &SessionTable,
    ) -> Result<(), Fatal> {
        mutant!(SplitDecidedByLeadersZone => return Ok(()));
        let Some(state) = cx.state() else {
            return Ok(());
        };
        let is_due = cx.is_leader() && cx.now_ms() >= self.try_witness_at_ms;
        if !is_due || !self.is_split(state, cx.config.peer) {
            return Ok(());
        }
        let suits = |node: &RaftNode<S>, peer| {
            state.peers().get(&peer).is_some_and(|one| one.witness)
                && node.is_up_to_date(peer)
                && !self.report.unreachable.contains(&peer)
        };
        let Some(to) = successor(cx, sessions, suits) else { return Ok(()) };
        self.try_witness_at_ms = cx.now_ms() + WITNESS_RETRY_MS;
        cx.replica.node.as_mut().expect("a leader has a node").transfer_leadership(to)
    }

    /// Returns whether the peer `own` has lost contact with all voters of another zone, and the
    /// cluster has not reacted to that yet.
    fn is_split(&self, state: &ClusterState, own: PeerId) -> bool {
        let is_unreachable = |peer| self.report.unreachable.contains(&peer);
        let is_undecided =
            |peer| is_of_interest(state, peer) && state.faults().exclusion_of(peer).is_none();
        let is_lost =
            |peer: &PeerId| is_undecided(*peer) && is_in_lost_zone(state, *peer, is_unreachable);
        zone_of(state, own).is_some() && self.report.unreachable.iter().any(is_lost)
    }
}

/// Returns whether the leader needs to know that `peer` is unreachable. For a peer that is down,
/// that matters only for the end of its exclusion.
fn is_of_interest(state: &ClusterState, peer: PeerId) -> bool {
    let is_up = state.peers().get(&peer).is_some_and(|one| one.state != MemberState::Down);
    is_up || state.faults().exclusion_of(peer).is_some()
}
