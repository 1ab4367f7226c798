//! Keeps the state current on peers that are not Raft members, by long polling. A follower has one
//! request outstanding, which a voter holds until the state changes, unless gossip delivers the
//! log (see `log_gossip`). This module also selects the peer to contact when the leader is unknown.

use std::collections::BTreeMap;

use shoal_types::{PeerId, mutant};

use crate::follow::{FollowReply, FollowRequest, Follower, build_reply};
use crate::log_store::LogStore;
use crate::raft::Fatal;
use crate::service::{MetaService, ServiceMessage};

/// The number of requests that one voter holds.
const HELD_MAX: usize = 10_000;
/// After this many polling periods without a leader, a Raft member asks another peer each time.
const LEADERLESS_POLLS_MAX: u64 = 4;

/// The long-polling state of this peer, as a follower and as a voter.
#[derive(Debug)]
pub struct Following {
    /// The peers to contact while no state is known.
    contacts: Vec<PeerId>,
    /// The recipient of the outstanding request, and the time at which the request times out.
    asked: Option<(PeerId, u64)>,
    /// The applied index that the last request named.
    asked_after: u64,
    /// Advances through the candidates when one does not reply.
    attempt: usize,
    /// Since when the local Raft node has had no contact with a leader.
    leaderless_since: Option<u64>,
    /// When the local Raft node last received a message from its leader.
    leader_contact_ms: u64,
    /// The requests that this voter holds, each with the time at which it sends an empty reply.
    held: BTreeMap<PeerId, (FollowRequest, u64)>,
}

impl Following {
    pub fn new(contacts: Vec<PeerId>) -> Self {
        let held = BTreeMap::new();
        Self {
            contacts,
            asked: None,
            asked_after: 0,
            attempt: 0,
            leaderless_since: None,
            leader_contact_ms: 0,
            held,
        }
    }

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
}

impl<S: LogStore> MetaService<S> {
    pub(super) fn drive_following(&mut self) {
        self.release_held();
        if self.relies_on_gossip() || !self.should_follow() {
            return;
        }
        match self.following.asked {
            Some((_, until)) if until > self.now.boot_ms => return,
            Some(_) => self.following.attempt += 1,
            None => {}
        }
        self.send_follow_request();
    }

    /// Returns whether this peer should poll. A Raft member receives the log through Raft. If it
    /// has had no leader for long, it may have been removed while it was down, so it also polls,
    /// starting from its own state.
    fn should_follow(&mut self) -> bool {
        let Some(state) = self.node.as_ref().and_then(|node| node.state()) else { return true };
        if self.contacted_leader().is_some() {
            self.following.leaderless_since = None;
            // Raft delivers the state again, so a second copy would only waste memory.
            if self.follower.request().applied <= state.index() {
                self.follower = Follower::default();
            }
            return false;
        }
        let now = self.now.boot_ms;
        let since = *self.following.leaderless_since.get_or_insert(now);
        if now - since < self.config.follow_hold_ms {
            return false;
        }
        if self.follower.request().applied < state.index() {
            self.follower = Follower::new(Some(state.clone()));
        }
        true
    }

    /// Returns whether this Raft member has had no leader for long. The peer that replies to its polls
    /// may have none either. Such members renew no lease, so only a poll can find a recovered cluster.
    fn is_long_leaderless(&self) -> bool {
        mutant!(LeaderlessPeersPollEachOther => return false);
        let limit_ms = LEADERLESS_POLLS_MAX * self.config.follow_hold_ms;
        let is_long = |since_ms| self.now.boot_ms - since_ms >= limit_ms;
        self.node.is_some() && self.following.leaderless_since.is_some_and(is_long)
    }

    /// Returns whether a restart would find the current state in the Raft log. The log can lag
    /// permanently, for example on a learner that was removed.
    pub fn is_state_logged(&self) -> bool {
        let logged = self.node.as_ref().and_then(|node| node.state());
        logged.map(|state| state.index()) == self.state().map(|state| state.index())
    }

    /// Returns whether state changes reach this peer, through Raft, gossip or a request.
    pub(super) fn receives_updates(&self) -> bool {
        let is_held = |(_, until)| until > self.now.boot_ms;
        self.node.is_some()
            || self.gossip.is_subscribed()
            || self.following.asked.is_some_and(is_held)
    }

    pub(super) fn record_raft_message(&mut self, from: PeerId) {
        if self.node.as_ref().is_some_and(|node| node.leader() == Some(from)) {
            self.following.leader_contact_ms = self.now.boot_ms;
        }
    }

    /// Returns the Raft node's leader, but only if it recently sent a message to this peer. A
    /// learner that missed its own removal would otherwise wait for that leader forever.
    pub(super) fn contacted_leader(&self) -> Option<PeerId> {
        let node = self.node.as_ref()?;
        let silent_ms = self.now.boot_ms - self.following.leader_contact_ms;
        let has_contact = node.is_leader() || silent_ms < self.config.follow_hold_ms;
        if has_contact { node.leader() } else { None }
    }

    /// Returns the peer to send a request to: the leader, or a peer that may know the leader.
    pub(super) fn request_target(&self) -> Option<PeerId> {
        match &self.node {
            Some(node) if node.state().is_some() && node.leader().is_none() => None,
            Some(node) if node.state().is_some() && self.contacted_leader().is_some() => {
                node.leader()
            }
            _ => self.leader_hint.or_else(|| self.candidate(self.lease.attempt())),
        }
    }

    fn send_follow_request(&mut self) {
        let Some(peer) = self.candidate(self.following.attempt) else { return };
        let timeout_ms = self.config.follow_hold_ms + 2 * self.config.retry_ms;
        self.following.asked = Some((peer, self.now.boot_ms + timeout_ms));
        let request = self.follower.request();
        self.following.asked_after = request.applied;
        self.send(peer, ServiceMessage::Follow { request });
    }

    /// Switches to polling the peer that just granted a lease. It is the leader and is reachable,
    /// whereas the peer being polled may be down.
    pub(super) fn follow_granter(&mut self, leader: PeerId) {
        let waits_for_another = self.following.asked.is_some_and(|(asked, _)| asked != leader);
        if waits_for_another && !self.relies_on_gossip() && self.should_follow() {
            self.following.restart();
            self.send_follow_request();
        }
    }

    /// Returns the candidate for the given attempt: first the presumed leader, then each voter.
    /// Each round ends with one initial contact or non-voter, because the known voters may be
    /// permanently lost and another peer may have recovered the cluster.
    ///
    /// Polling and lease renewal count their attempts separately. With a shared counter, each could
    /// skip the same peer in every round.
    fn candidate(&self, attempt: usize) -> Option<PeerId> {
        let mut likely: Vec<PeerId> = self.leader_hint.into_iter().collect();
        let mut others = vec![];
        match self.state() {
            None => others.extend(&self.following.contacts),
            Some(state) => {
                let voters = &state.voters().voters;
                likely.extend(voters);
                others.extend(state.peers().keys().filter(|peer| !voters.contains(peer)));
            }
        }
        likely.retain(|peer| *peer != self.config.peer);
        others.retain(|peer| *peer != self.config.peer);
        let round = likely.len() + usize::from(!others.is_empty());
        let at = attempt.checked_rem(round)?;
        let other = || others[attempt / round % others.len()];
        Some(likely.get(at).copied().unwrap_or_else(other))
    }

    pub(super) fn on_follow(&mut self, from: PeerId, request: FollowRequest) {
        self.gossip.traffic.polls_received += 1;
        self.step_down_if_rolled_back(request.applied);
        let node = self.node.as_ref().filter(|node| node.state().is_some());
        let Some(node) = node else {
            let leader = self.leader().map_or(0, |leader| leader.0);
            return self.send(from, ServiceMessage::NotLeader { leader });
        };
        let Some(reply) = build_reply(node, request) else { return };
        let has_update = !matches!(&reply, FollowReply::Entries { entries } if entries.is_empty());
        if has_update || self.following.held.len() >= HELD_MAX {
            self.send(from, ServiceMessage::Followed { reply });
        } else {
            let until = self.now.boot_ms + self.config.follow_hold_ms;
            self.following.held.insert(from, (request, until));
        }
    }

    /// Replies to the held requests after the state has changed.
    pub(super) fn answer_followers(&mut self) {
        let held = std::mem::take(&mut self.following.held);
        for (peer, (request, until)) in held {
            let reply = self.node.as_ref().and_then(|node| build_reply(node, request));
            let none =
                matches!(&reply, Some(FollowReply::Entries { entries }) if entries.is_empty());
            match reply {
                Some(reply) if !none => self.send(peer, ServiceMessage::Followed { reply }),
                _ => drop(self.following.held.insert(peer, (request, until))),
            }
        }
    }

    /// Sends an empty reply to each expired request, which shows the follower that its voter is
    /// alive.
    fn release_held(&mut self) {
        let now = self.now.boot_ms;
        let is_late =
            |(peer, (_, until)): (&PeerId, &(FollowRequest, u64))| (*until <= now).then_some(*peer);
        let late: Vec<PeerId> = self.following.held.iter().filter_map(is_late).collect();
        for peer in late {
            self.following.held.remove(&peer);
            let reply = FollowReply::Entries { entries: vec![] };
            self.send(peer, ServiceMessage::Followed { reply });
        }
    }

    pub(super) fn on_followed(&mut self, from: PeerId, reply: FollowReply) -> Result<(), Fatal> {
        // Accept state only from the peer that was asked for it.
        if self.following.asked.is_none_or(|(asked, _)| asked != from) {
            return Ok(());
        }
        // This answers an earlier request. Asking again would leave two requests in circulation for
        // as long as the log keeps growing.
        if let FollowReply::Entries { entries } = &reply
            && entries.first().is_some_and(|first| first.index <= self.following.asked_after)
        {
            return Ok(());
        }
        if self.declines_recovery(from, &reply) {
            self.following.asked = Some((from, self.now.boot_ms + self.config.follow_hold_ms));
            return Ok(());
        }
        let is_empty = matches!(&reply, FollowReply::Entries { entries } if entries.is_empty());
        if is_empty && self.is_long_leaderless() {
            self.following.attempt += 1;
        }
        match self.follower.receive(reply)? {
            Ok(followed) => {
                for entry in followed.applied {
                    self.on_applied(entry);
                }
                if followed.installed {
                    self.finish_known_proposals();
                }
                self.apply_early_deltas()?;
                self.following.asked = None;
                self.drive_following();
            }
            // Ask another peer after a pause. If no peer has a usable reply, requests would
            // otherwise circulate as fast as the network allows.
            Err(_) => self.following.asked = Some((from, self.now.boot_ms + self.config.retry_ms)),
        }
        Ok(())
    }

    pub(super) fn on_not_leader(&mut self, from: PeerId, leader: u64) {
        self.hint_leader(leader);
        if self.following.asked.is_some_and(|(asked, _)| asked == from) {
            // Ask another peer at the next tick. If no other peer is known it is the same one, and
            // duplicated replies must not each trigger a new request.
            let pause_ms = if self.leader_hint.is_none() { self.config.raft_tick_ms } else { 0 };
            self.following.asked = Some((from, self.now.boot_ms + pause_ms));
        }
        self.on_renewal_redirect(from);
    }
}
