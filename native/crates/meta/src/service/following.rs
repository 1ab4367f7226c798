//! Keeps the state current on peers that are not Raft members, by long polling. A follower has one
//! request outstanding, which a voter holds until the state changes, unless gossip delivers the
//! log (see `log_gossip`).

use std::collections::BTreeMap;

use shoal_types::{PeerId, mutant};

use crate::follow::{FollowReply, FollowRequest, Follower, build_reply};
use crate::log_store::LogStore;
use crate::raft::Fatal;
use crate::service::context::Context;
use crate::service::restricted::install_view;
use crate::service::{LogSource, MetaService, ServiceMessage};

/// The maximum number of followers' requests for new log entries that one voter keeps waiting.
const HELD_MAX: usize = 10_000;
/// The number of polling periods without a leader after which a Raft member asks another peer each
/// time.
const LEADERLESS_POLLS_MAX: u64 = 4;

/// The state of the long polling by which peers outside Raft fetch new log entries from a voter. It
/// covers this peer's own requests, and those that it serves.
#[derive(Debug, Default)]
pub struct Following {
    /// The recipient of the outstanding request, and the time at which the request times out.
    asked: Option<(PeerId, u64)>,
    /// The applied index that the last request named.
    asked_after: u64,
    /// When the last request was sent.
    asked_ms: u64,
    /// Advances through the candidates when one does not reply.
    attempt: usize,
    /// Since when the local Raft node has had no contact with a leader.
    leaderless_since: Option<u64>,
    /// The requests that this voter holds, each with the time at which it sends an empty reply.
    held: BTreeMap<PeerId, (FollowRequest, u64)>,
}

impl Following {
    /// Abandons the outstanding request and starts again with the first candidate.
    pub fn restart(&mut self) {
        self.asked = None;
        self.attempt = 0;
    }

    /// Drops the requests to and from a peer whose connection closed.
    pub fn forget(&mut self, peer: PeerId) {
        self.held.remove(&peer);
        if self.asked.is_some_and(|(asked, _)| asked == peer) {
            self.asked = None;
            self.attempt += 1;
        }
    }

    /// Lets a Raft member that has no leader start polling for the cluster state at once, because
    /// it has probably been removed from Raft.
    pub fn suspect_removal<S: LogStore>(&mut self, cx: &Context<S>) {
        let overdue_ms = cx.now_ms().saturating_sub(cx.config.follow_hold_ms);
        self.leaderless_since = self.leaderless_since.map(|since_ms| since_ms.min(overdue_ms));
    }

    /// Returns whether a request is outstanding and has not timed out.
    pub fn is_polling(&self, now_ms: u64) -> bool {
        self.asked.is_some_and(|(_, until)| until > now_ms)
    }

    pub fn waits_for_another_than(&self, peer: PeerId) -> bool {
        self.asked.is_some_and(|(asked, _)| asked != peer)
    }

    /// Returns whether the outstanding request was lost, or its reply, given that the leader's grant shows
    /// newer entries. The leader has then replied to every request that preceded the renewal, which was
    /// sent at `renewed_ms`. A later request may merely wait for a large reply.
    pub fn is_lost(&self, renewed_ms: u64) -> bool {
        mutant!(LostPollAwaited => return false);
        self.asked.is_some() && self.asked_ms < renewed_ms
    }

    /// Returns whether this peer should poll. A Raft member receives the log through Raft. If it
    /// has had no leader for long, it may have been removed while it was down, so it also polls,
    /// starting from its own state.
    fn should_follow<S: LogStore>(&mut self, cx: &mut Context<S>) -> bool {
        let Some(state) = cx.replica.logged_state() else { return true };
        let followed = cx.replica.follower.request().applied;
        if cx.contacted_leader().is_some() {
            self.leaderless_since = None;
            // Raft delivers the state again, so a second copy would only waste memory.
            if followed <= state.index() {
                cx.replica.follower = Follower::default();
            }
            return false;
        }
        let since_ms = *self.leaderless_since.get_or_insert(cx.now_ms());
        if cx.now_ms() - since_ms < cx.config.follow_hold_ms {
            return false;
        }
        if followed < state.index() {
            cx.replica.follower = Follower::new(Some(state.clone()));
        }
        true
    }

    /// Returns whether this Raft member has had no leader for long. The peer that replies to its polls
    /// may have none either. Such members renew no lease, so only a poll can find a recovered cluster.
    fn is_long_leaderless<S: LogStore>(&self, cx: &Context<S>) -> bool {
        mutant!(LeaderlessPeersPollEachOther => return false);
        let limit_ms = LEADERLESS_POLLS_MAX * cx.config.follow_hold_ms;
        let is_long = |since_ms| cx.now_ms() - since_ms >= limit_ms;
        cx.replica.node.is_some() && self.leaderless_since.is_some_and(is_long)
    }

    /// Asks the next candidate, unless a request is outstanding.
    fn poll<S: LogStore>(&mut self, cx: &mut Context<S>) {
        if !self.is_polling(cx.now_ms()) {
            self.attempt += usize::from(self.asked.is_some());
            self.send_request(cx);
        }
    }

    pub fn send_request<S: LogStore>(&mut self, cx: &mut Context<S>) {
        let Some(peer) = cx.candidate(self.attempt) else { return };
        let timeout_ms = cx.config.follow_hold_ms + 2 * cx.config.retry_ms;
        self.asked = Some((peer, cx.now_ms() + timeout_ms));
        let request = cx.replica.follower.request();
        self.asked_after = request.applied;
        self.asked_ms = cx.now_ms();
        cx.send(peer, ServiceMessage::Follow { request });
    }

    /// Returns whether `reply` answers the outstanding request. One that answers an earlier request must
    /// not cause a new one, or two would circulate for as long as the log keeps growing.
    fn expects(&self, from: PeerId, reply: &FollowReply) -> bool {
        let is_old = matches!(reply, FollowReply::Entries { entries }
            if entries.first().is_some_and(|first| first.index <= self.asked_after));
        self.asked.is_some_and(|(asked, _)| asked == from) && !is_old
    }

    /// Asks another peer, because `from` cannot serve the request. If no other peer is known it is the
    /// same one, and duplicated replies must not each trigger a new request.
    pub fn on_redirect<S: LogStore>(&mut self, cx: &Context<S>, from: PeerId) {
        if self.asked.is_some_and(|(asked, _)| asked == from) {
            let pause_ms = if cx.leader_hint.is_none() { cx.config.raft_tick_ms } else { 0 };
            self.asked = Some((from, cx.now_ms() + pause_ms));
        }
    }

    /// Answers a follower's request, or holds it until there is something new.
    fn serve<S: LogStore>(&mut self, cx: &mut Context<S>, from: PeerId, request: FollowRequest) {
        let node = cx.replica.node.as_ref();
        let Some(reply) = node.and_then(|node| build_reply(node, request)) else {
            return cx.redirect(from);
        };
        if !reply.is_empty() || self.held.len() >= HELD_MAX {
            send_reply(cx, from, request, reply);
        } else {
            self.held.insert(from, (request, cx.now_ms() + cx.config.follow_hold_ms));
        }
    }

    /// Replies to the held requests after the state has changed.
    pub fn answer_held<S: LogStore>(&mut self, cx: &mut Context<S>) {
        self.held.retain(|peer, (request, _)| {
            let reply = cx.replica.node.as_ref().and_then(|node| build_reply(node, *request));
            let Some(reply) = reply.filter(|reply| !reply.is_empty()) else { return true };
            send_reply(cx, *peer, *request, reply);
            false
        });
    }

    /// Sends an empty reply to each expired request, which shows the follower that its voter is
    /// alive.
    fn release_held<S: LogStore>(&mut self, cx: &mut Context<S>) {
        let now_ms = cx.now_ms();
        for (peer, (request, _)) in self.held.extract_if(.., |_, (_, until)| *until <= now_ms) {
            send_reply(cx, peer, request, FollowReply::Entries { entries: vec![] });
        }
    }
}

fn send_reply<S: LogStore>(
    cx: &mut Context<S>,
    to: PeerId,
    request: FollowRequest,
    reply: FollowReply,
) {
    let node = cx.replica.node.as_ref();
    let timeline = node.map(|node| node.timeline_from(request.applied)).unwrap_or_default();
    cx.send(to, ServiceMessage::Followed { reply, timeline });
}

impl<S: LogStore> MetaService<S> {
    /// Returns whether a restart would find the current state in the Raft log. The log can lag
    /// permanently, for example on a learner that was removed.
    pub fn is_state_logged(&self) -> bool {
        let logged = self.cx.replica.logged_state();
        logged.map(|state| state.index()) == self.state().map(|state| state.index())
    }

    pub(super) fn drive_following(&mut self) {
        self.following.release_held(&mut self.cx);
        if self.should_poll() {
            self.following.poll(&mut self.cx);
        }
    }

    /// Makes a follower that normally receives log entries by gossip poll for them now, if it has a
    /// reason to, instead of waiting for the next tick.
    pub(super) fn poll_if_needed(&mut self) {
        if self.gossip.is_subscribed() {
            self.drive_following();
        }
    }

    /// Returns whether this peer should ask the leader for new log entries. Gossip replaces
    /// polling, except while this peer waits for its own proposal, barrier or failure report, for
    /// which a poll is faster.
    pub(super) fn should_poll(&mut self) -> bool {
        let is_waiting = !self.proposals.is_empty()
            || self.reads.awaits_index(self.cx.applied_index())
            || self.gossip.awaits_eviction(self.cx.now_ms());
        let delivers = self.gossip.check_delivery(&self.cx, self.lease.valid_until_ms());
        (!delivers || is_waiting) && self.following.should_follow(&mut self.cx)
    }

    pub(super) fn on_follow(&mut self, from: PeerId, request: FollowRequest) {
        self.gossip.traffic.polls_received += 1;
        self.step_down_if_rolled_back(request.applied);
        self.lone_start.on_poll(&self.cx, from, request.applied);
        self.following.serve(&mut self.cx, from, request);
    }

    pub(super) fn on_followed(&mut self, from: PeerId, reply: FollowReply) -> Result<(), Fatal> {
        if !self.following.expects(from, &reply) {
            // A view may be held for a whole period, so on a slow link each one is late.
            if let FollowReply::Snapshot { state } = reply
                && self.cx.restricted(self.cx.config.peer).is_some()
            {
                install_view(&mut self.cx, state, None)?;
            }
            return Ok(());
        }
        let now_ms = self.cx.now_ms();
        let config = self.cx.config;
        if reply.is_empty() && self.following.is_long_leaderless(&self.cx) {
            self.following.attempt += 1;
        }
        match self.cx.replica.follower.receive(reply)? {
            Ok(followed) => {
                followed.applied.into_iter().for_each(|entry| self.on_applied(entry));
                if followed.installed {
                    self.finish_known_proposals();
                }
                self.arrivals.record(LogSource::Poll, &self.cx, &self.clock);
                self.apply_early_deltas()?;
                self.following.asked = None;
                self.drive_following();
            }
            // Ask another peer after a pause. If no peer has a usable reply, requests would
            // otherwise circulate as fast as the network allows.
            Err(_) => self.following.asked = Some((from, now_ms + config.retry_ms)),
        }
        Ok(())
    }
}
