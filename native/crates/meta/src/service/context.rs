//! What every part of the service needs: this peer's copy of the state, its way to the leader, and the
//! queue of its outputs. [`Context`] knows none of those parts.

use shoal_state::hex::{Hex, ProcessNonce, ProposalId};
use shoal_state::{ClusterState, Command, Proposal, RestrictedClient};
use shoal_types::PeerId;

use crate::follow::Follower;
use crate::log_store::LogStore;
use crate::raft::RaftNode;
use crate::service::{Now, Output, ServiceConfig, ServiceMessage};

/// This peer's copy of the cluster state, which comes either from its Raft node or from following a
/// voter.
pub struct Replica<S> {
    /// The Raft node, while this peer is a voter or learner with a working log.
    pub node: Option<RaftNode<S>>,
    /// The state as obtained from a voter, outside Raft.
    pub follower: Follower,
}

impl<S: LogStore> Replica<S> {
    /// Returns the newer of the two states. A joining peer has none at first.
    pub fn state(&self) -> Option<&ClusterState> {
        match (self.logged_state(), self.follower.state()) {
            (Some(logged), Some(followed)) if followed.index() > logged.index() => Some(followed),
            (None, followed) => followed,
            (logged, _) => logged,
        }
    }

    /// Returns the state of the Raft node.
    pub fn logged_state(&self) -> Option<&ClusterState> {
        self.node.as_ref().and_then(RaftNode::state)
    }

    /// Returns the Raft node if it leads and has applied everything that earlier leaders committed.
    pub fn established_leader(&self) -> Option<&RaftNode<S>> {
        self.node.as_ref().filter(|node| node.is_established_leader())
    }
}

/// What the parts of the service have decided to do.
pub struct Outbox {
    outputs: Vec<Output>,
    /// The leader's own proposals, which the service appends after the step that made them.
    proposals: Vec<Proposal>,
    process: ProcessNonce,
    ids_issued: u64,
}

impl Outbox {
    pub fn push(&mut self, output: Output) {
        self.outputs.push(output);
    }

    /// Sends a message in the layout of the cluster level `level`.
    pub fn send(&mut self, to: PeerId, message: &ServiceMessage, level: u32) {
        self.push(Output::Send { to, bytes: message.encode_for(level) });
    }

    /// Proposes a command on behalf of the leader's own service.
    pub fn propose(&mut self, command: Command) -> ProposalId {
        let id = self.fresh_id();
        self.proposals.push(Proposal { id, time_ms: 0, command });
        id
    }

    /// Returns an ID for a proposal of the service itself. The process nonce makes it unique.
    pub fn fresh_id(&mut self) -> ProposalId {
        self.ids_issued += 1;
        let mut id = self.process.0;
        for (byte, own) in id.iter_mut().zip(self.ids_issued.to_le_bytes()) {
            *byte ^= own;
        }
        id[15] ^= 0xff;
        Hex(id)
    }

    /// Returns the leader's own proposals that are not appended yet.
    pub fn proposals(&self) -> &[Proposal] {
        &self.proposals
    }

    pub fn take_proposals(&mut self) -> Vec<Proposal> {
        std::mem::take(&mut self.proposals)
    }

    pub fn take_outputs(&mut self) -> Vec<Output> {
        assert!(self.proposals.is_empty(), "the leader's proposals are appended within their step");
        std::mem::take(&mut self.outputs)
    }
}

/// The state that all parts of the metadata service share, such as the settings, the time, the
/// cluster state and the outgoing messages.
pub struct Context<S> {
    pub config: ServiceConfig,
    pub replica: Replica<S>,
    pub outbox: Outbox,
    /// The presumed leader, according to the last grant or redirect.
    pub leader_hint: Option<PeerId>,
    now: Now,
    /// The peers to contact while no state is known.
    contacts: Vec<PeerId>,
    /// Advances through the peers that may know the leader when one does not reply.
    attempt: usize,
    /// When the local Raft node last received a message from its leader.
    leader_contact_ms: u64,
}

impl<S: LogStore> Context<S> {
    pub fn new(config: ServiceConfig, follower: Follower, contacts: Vec<PeerId>, now: Now) -> Self {
        let process = config.process;
        Self {
            config,
            replica: Replica { node: None, follower },
            outbox: Outbox { outputs: vec![], proposals: vec![], process, ids_issued: 0 },
            leader_hint: None,
            now,
            contacts,
            attempt: 0,
            leader_contact_ms: 0,
        }
    }

    pub fn now(&self) -> Now {
        self.now
    }

    /// Returns the time on `CLOCK_BOOTTIME`.
    pub fn now_ms(&self) -> u64 {
        self.now.boot_ms
    }

    /// Sets the present time. It keeps `boot_ms` monotonic, because callers may call in a different
    /// order than they read the clock.
    pub fn set_time(&mut self, now: Now) {
        self.now = Now { boot_ms: now.boot_ms.max(self.now.boot_ms), ..now };
    }

    pub fn state(&self) -> Option<&ClusterState> {
        self.replica.state()
    }

    /// Returns the index of the state, or 0 if there is none.
    pub fn applied_index(&self) -> u64 {
        self.state().map_or(0, ClusterState::index)
    }

    pub fn is_leader(&self) -> bool {
        self.replica.established_leader().is_some()
    }

    /// Returns whether the state lists `peer` as a member of the cluster.
    pub fn is_member(&self, peer: PeerId) -> bool {
        self.state().is_some_and(|state| state.peers().contains_key(&peer))
    }

    /// Returns `peer` if the state lists it as a restricted client.
    pub fn restricted(&self, peer: PeerId) -> Option<RestrictedClient<'_>> {
        RestrictedClient::new(peer, self.state()?)
    }

    /// Returns whether the state lists `peer` as a voter.
    pub fn is_voter(&self, peer: PeerId) -> bool {
        self.state().is_some_and(|state| state.voters().voters.contains(&peer))
    }

    pub fn is_sole_voter(&self) -> bool {
        self.state().is_some_and(|state| state.voters().is_only(self.config.peer))
    }

    pub fn send(&mut self, to: PeerId, message: ServiceMessage) {
        let level = self.state().map_or(shoal_state::level::OLDEST, ClusterState::level);
        self.outbox.send(to, &message, level);
    }

    /// Returns the presumed leader, which may be outdated.
    pub fn leader(&self) -> Option<PeerId> {
        self.replica.node.as_ref().and_then(RaftNode::leader).or(self.leader_hint)
    }

    /// Returns the presumed leader as messages name it, where 0 stands for none.
    pub fn leader_number(&self) -> u64 {
        self.leader().map_or(0, |leader| leader.0)
    }

    /// Answers a request that only the leader can serve.
    pub fn redirect(&mut self, to: PeerId) {
        self.send(to, ServiceMessage::NotLeader { leader: self.leader_number() });
    }

    /// Adopts the leader that another peer has named.
    pub fn hint_leader(&mut self, leader: u64) {
        self.leader_hint = Some(PeerId(leader)).filter(|l| l.0 != 0 && *l != self.config.peer);
    }

    /// Turns to another peer, because `silent` has not replied. A hint received meanwhile is kept.
    pub fn try_another_peer(&mut self, silent: Option<PeerId>) {
        self.leader_hint = self.leader_hint.filter(|hint| Some(*hint) != silent);
        self.attempt += 1;
    }

    pub fn record_raft_message(&mut self, from: PeerId) {
        if self.replica.node.as_ref().is_some_and(|node| node.leader() == Some(from)) {
            self.leader_contact_ms = self.now.boot_ms;
        }
    }

    /// Returns the Raft node's leader, but only if it recently sent a message to this peer. A
    /// learner that missed its own removal would otherwise wait for that leader forever.
    pub fn contacted_leader(&self) -> Option<PeerId> {
        let node = self.replica.node.as_ref()?;
        let silent_ms = self.now.boot_ms - self.leader_contact_ms;
        let has_contact = node.is_leader() || silent_ms < self.config.follow_hold_ms;
        if has_contact { node.leader() } else { None }
    }

    /// Returns the peer to send a request to: the leader, or a peer that may know the leader.
    pub fn request_target(&self) -> Option<PeerId> {
        match &self.replica.node {
            Some(node) if node.state().is_some() && node.leader().is_none() => None,
            Some(node) if node.state().is_some() && self.contacted_leader().is_some() => {
                node.leader()
            }
            _ => self.leader_hint.or_else(|| self.candidate(self.attempt)),
        }
    }

    /// Returns the peer to ask on the given attempt to find the leader: first the presumed leader,
    /// then each voter. Each round ends with one initial contact or non-voter, because the known
    /// voters may be permanently lost and another peer may have recovered the cluster.
    ///
    /// Polling and lease renewal count their attempts separately. With a shared counter, each could
    /// skip the same peer in every round.
    pub fn candidate(&self, attempt: usize) -> Option<PeerId> {
        let mut likely: Vec<PeerId> = self.leader_hint.into_iter().collect();
        let mut others = vec![];
        match self.state() {
            None => others.extend(&self.contacts),
            Some(state) => {
                let voters = &state.voters().voters;
                likely.extend(voters);
                let trusted = state.peers().values().filter(|peer| !peer.is_restricted());
                others.extend(trusted.map(|peer| peer.id).filter(|peer| !voters.contains(peer)));
            }
        }
        likely.retain(|peer| *peer != self.config.peer);
        others.retain(|peer| *peer != self.config.peer);
        let round = likely.len() + usize::from(!others.is_empty());
        let at = attempt.checked_rem(round)?;
        let other = || others[attempt / round % others.len()];
        Some(likely.get(at).copied().unwrap_or_else(other))
    }
}
