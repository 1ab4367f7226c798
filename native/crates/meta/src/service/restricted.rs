//! Serves restricted clients (`docs/internals/restricted-clients.md`). Their messages take this path and no
//! other, so that no other part of the service has to distrust a peer. A client receives views of the
//! state in place of the log, and the outcomes of its proposals together with a view.

use std::collections::BTreeMap;

use bytes::Bytes;
use shoal_state::hex::{Hex, ProposalId};
use shoal_state::{ClusterState, Outcome, Proposal, RestrictedClient};
use shoal_types::{MapEpoch, PeerId};

use crate::follow::FollowReply;
use crate::log_store::LogStore;
use crate::raft::Fatal;
use crate::service::context::Context;
use crate::service::{MetaService, ProposeRefused, ServiceMessage};

/// The burst that the rate limit allows a restricted client, as the time by which it may be ahead
/// of its rate. This equals 500 requests.
const BURST_MS: u64 = 5_000;
/// The interval between two requests, and between two renewals, at the highest sustained rate.
const REQUEST_COST_MS: u64 = 10;
const RENEWAL_COST_MS: u64 = 100;
/// The number of volumes in the cluster for which a restricted client's rate limit charges one more
/// ms per view of the state. That is about ten times what the view takes to build.
const VOLUMES_PER_MS: u64 = 50;
/// A constant that marks the proposal IDs from [`scoped_id`], to distinguish them from all other
/// IDs, which are random.
const SCOPE_MARK: u64 = 0x7265_7374_7269_6374;

/// Returns the ID that the proposal `id` of a restricted client has in the log. Its second half names the
/// client, which can therefore neither read nor forestall the outcome of another peer's proposal (rule R4).
pub fn scoped_id(id: ProposalId, client: PeerId) -> ProposalId {
    let number = u128::from_le_bytes(id.0);
    let folded = number as u64 ^ (number >> 64) as u64;
    Hex((u128::from(client.0 ^ SCOPE_MARK) << 64 | u128::from(folded)).to_le_bytes())
}

fn scope_of(id: ProposalId) -> PeerId {
    PeerId((u128::from_le_bytes(id.0) >> 64) as u64 ^ SCOPE_MARK)
}

/// Limits a rate by the generic cell rate algorithm (ITU-T I.371).
#[derive(Debug, Default)]
struct Budget {
    spent_until_ms: u64,
}

impl Budget {
    fn spend(&mut self, cost_ms: u64, now_ms: u64) {
        self.spent_until_ms = self.spent_until_ms.max(now_ms) + cost_ms;
    }

    fn try_spend(&mut self, cost_ms: u64, now_ms: u64) -> bool {
        let has_room = self.spent_until_ms < now_ms + BURST_MS;
        if has_room {
            self.spend(cost_ms, now_ms);
        }
        has_room
    }
}

/// A restricted client's waiting request for a newer view of the cluster state.
#[derive(Debug)]
struct Poll {
    /// The index of the client's view.
    applied: u64,
    /// The log index up to which the changes of the state have been checked, and found not urgent
    /// for this client.
    checked: u64,
    /// The time at which the request is answered even if no urgent change has happened.
    until_ms: u64,
}

#[derive(Debug, Default)]
struct Client {
    requests: Budget,
    /// The rate limit for renewals of the lease. They have their own, so that a busy client keeps
    /// its lease.
    renewals: Budget,
    poll: Option<Poll>,
}

/// Every peer that this process has known as a restricted client. One that has left the state stays
/// here, because its connection may outlive its membership.
#[derive(Debug, Default)]
pub struct RestrictedClients {
    clients: BTreeMap<PeerId, Client>,
    /// The epoch of the state whose clients were last listed.
    listed: MapEpoch,
}

impl RestrictedClients {
    pub fn contains<S: LogStore>(&self, cx: &Context<S>, peer: PeerId) -> bool {
        self.clients.contains_key(&peer) || cx.restricted(peer).is_some()
    }

    /// Drops the request of a client whose connection has closed.
    pub fn forget_poll(&mut self, peer: PeerId) {
        self.clients.entry(peer).and_modify(|client| client.poll = None);
    }

    /// Answers the polls that are due. Call it on each tick, and after each change of the state.
    pub fn tick<S: LogStore>(&mut self, cx: &mut Context<S>) {
        if let Some(state) = cx.state().filter(|state| state.topology_epoch() != self.listed) {
            self.listed = state.topology_epoch();
            for peer in state.peers().values().filter(|peer| peer.is_restricted()) {
                self.clients.entry(peer.id).or_default();
            }
        }
        self.clients.iter_mut().for_each(|(peer, client)| client.answer_if_due(cx, *peer));
    }

    /// Sends the current view to `peer`, if that is a restricted client.
    pub fn send_view<S: LogStore>(
        &mut self,
        cx: &mut Context<S>,
        peer: PeerId,
        answer: Option<(ProposalId, Outcome)>,
    ) {
        let Some(view) = cx.restricted(peer).map(RestrictedClient::view) else { return };
        let state = self.clients.entry(peer).or_default().encode(&view, cx.now_ms());
        let answer = answer.map(|(id, outcome)| (id, RestrictedClient::redact(outcome)));
        cx.send(peer, ServiceMessage::View { state, answer });
    }

    /// Checks whether a restricted client may make a proposal. If so, returns the proposal with the
    /// ID that it gets in the log. Otherwise it sends the client a refusal (rules R3 and R4).
    fn screen<S: LogStore>(
        &mut self,
        cx: &mut Context<S>,
        from: PeerId,
        proposal: Proposal,
    ) -> Option<Proposal> {
        let id = scoped_id(proposal.id, from);
        let why = match cx.restricted(from) {
            Some(client) if cx.is_leader() => {
                if let Some(outcome) = cx.state().and_then(|state| state.cached_outcome(id)) {
                    self.send_view(cx, from, Some((id, outcome)));
                    return None;
                }
                match client.authorize(&proposal.command) {
                    Ok(()) => return Some(Proposal { id, ..proposal }),
                    Err(rejection) => ProposeRefused::Rejected { outcome: Err(rejection) },
                }
            }
            _ => ProposeRefused::NotLeader { leader: cx.leader_number() },
        };
        cx.send(from, ServiceMessage::NotProposed { id, why });
        None
    }

    /// On the leader, sends the outcome of a proposal to the restricted client that has made it, if any.
    pub fn on_applied<S: LogStore>(
        &mut self,
        cx: &mut Context<S>,
        id: ProposalId,
        outcome: &Outcome,
    ) {
        if cx.restricted(scope_of(id)).is_some() && cx.is_leader() {
            self.send_view(cx, scope_of(id), Some((id, outcome.clone())));
        }
    }
}

impl Client {
    fn encode(&mut self, view: &ClusterState, now_ms: u64) -> Bytes {
        self.requests.spend(view.volumes().len() as u64 / VOLUMES_PER_MS, now_ms);
        view.encode().into()
    }

    /// Keeps a restricted client's request for a newer view waiting until there is a change. A
    /// client without a usable view gets one as soon as its rate limit allows.
    fn on_poll<S: LogStore>(&mut self, cx: &mut Context<S>, peer: PeerId, applied: u64) {
        let hold_ms = if applied == 0 { 0 } else { cx.config.follow_hold_ms };
        // A client that times out too early would otherwise postpone the reply forever.
        let due_ms = self.poll.as_ref().map_or(u64::MAX, |held| held.until_ms);
        let until_ms = due_ms.min(cx.now_ms() + hold_ms);
        self.poll = Some(Poll { applied, checked: applied, until_ms });
        self.answer_if_due(cx, peer);
    }

    fn answer_if_due<S: LogStore>(&mut self, cx: &mut Context<S>, peer: PeerId) {
        let (Some(poll), Some(client)) = (&mut self.poll, cx.restricted(peer)) else { return };
        let index = cx.applied_index();
        let now_ms = cx.now_ms();
        if poll.checked < index && client.has_news_after(poll.checked) {
            poll.until_ms = now_ms;
        }
        poll.checked = index;
        if now_ms < poll.until_ms || !self.requests.try_spend(REQUEST_COST_MS, now_ms) {
            return;
        }
        // A peer that only follows the log may be far behind, and a voter has news sooner.
        let reply = match cx.replica.logged_state() {
            None => None,
            Some(_) if index <= poll.applied => Some(FollowReply::Entries { entries: vec![] }),
            Some(_) => Some(FollowReply::Snapshot { state: self.encode(&client.view(), now_ms) }),
        };
        self.poll = None;
        match reply {
            Some(reply) => {
                cx.send(peer, ServiceMessage::Followed { reply, timeline: Default::default() })
            }
            None => cx.redirect(peer),
        }
    }
}

impl<S: LogStore> MetaService<S> {
    /// Handles a message of a restricted client (rule R2). `is_outdated` is set if the client has
    /// connected with an earlier incarnation. A request beyond the rate is dropped, and the client repeats it.
    pub(super) fn on_restricted_message(
        &mut self,
        from: PeerId,
        bytes: &[u8],
        is_outdated: bool,
    ) -> Result<(), Fatal> {
        use ServiceMessage as M;
        let cx = &mut self.cx;
        let member = cx.state().filter(|state| state.peers().contains_key(&from));
        let Some(incarnation) = member.map(ClusterState::incarnation) else { return Ok(()) };
        let Ok(message) = M::decode(bytes) else { return Ok(()) };
        let client = self.restricted.clients.entry(from).or_default();
        let now_ms = cx.now_ms();
        let is_within_rate = match message {
            M::Follow { .. } => true,
            M::Renew { .. } => client.renewals.try_spend(RENEWAL_COST_MS, now_ms),
            _ => client.requests.try_spend(REQUEST_COST_MS, now_ms),
        };
        self.leadership.sessions.record_contact(from, now_ms);
        match message {
            _ if !is_within_rate => {}
            M::Follow { .. } if is_outdated => client.on_poll(cx, from, 0),
            _ if is_outdated => cx.send(from, M::Superseded { incarnation }),
            M::Follow { .. } if cx.replica.logged_state().is_none() => cx.redirect(from),
            M::Follow { request } => client.on_poll(cx, from, request.applied),
            M::Propose { proposal } => {
                if let Some(allowed) = self.restricted.screen(cx, from, proposal) {
                    self.handle(from, M::Propose { proposal: allowed })?;
                }
            }
            M::Read { .. } | M::Renew { .. } | M::EndSession { .. } => {
                self.handle(from, message)?
            }
            // There is no wildcard, so that a new message does not compile until it is classified.
            M::Raft { .. }
            | M::TakeHead { .. }
            | M::NotProposed { .. }
            | M::ReadAnswer { .. }
            | M::Granted { .. }
            | M::Report { .. }
            | M::Blamed { .. }
            | M::Followed { .. }
            | M::NotLeader { .. }
            | M::LostLog {}
            | M::KeyWanted {}
            | M::Superseded { .. }
            | M::Survey { .. }
            | M::Surveyed { .. }
            | M::Key { .. }
            | M::ControlSilent {}
            | M::Links { .. }
            | M::LinksWanted {}
            | M::OnlyVoter {}
            | M::View { .. } => {}
        }
        self.settle()
    }
}

/// On a restricted client, installs a view that the leader has sent. Returns the answer that came with it.
pub fn install_view<S: LogStore>(
    cx: &mut Context<S>,
    state: Bytes,
    answer: Option<(ProposalId, Outcome)>,
) -> Result<Option<(ProposalId, ProposeRefused)>, Fatal> {
    if cx.state().is_some() && cx.restricted(cx.config.peer).is_none() {
        return Ok(None);
    }
    // A view that is older than the local one is discarded, and the outcome holds in both.
    let _ = cx.replica.follower.receive(FollowReply::Snapshot { state })?;
    Ok(answer.map(|(id, outcome)| (id, ProposeRefused::Rejected { outcome })))
}
