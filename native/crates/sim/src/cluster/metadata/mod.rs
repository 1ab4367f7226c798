//! A model of each peer's metadata thread. It executes the outputs of the `MetaService`, keeps its
//! timer, and queues its notifications for the supervisor.

pub mod handshake;
pub mod tie_breaker;

use std::collections::{BTreeMap, VecDeque};

use shoal_engine::insync::Probe;
use shoal_meta::hex::{Hex, ProposalId};
use shoal_meta::local::{ProcessGate, VolumeInput};
use shoal_meta::service::Output;
use shoal_meta::state::{Command, Outcome, Rejection, SpaceNeed, Voters};
use shoal_types::{DiskId, PeerId, PgId, VolumeId};

use crate::context::{Context, PathEvent, PerPeer, ServiceEvent, id_of, number_of, watch_route};
use crate::supervisor::{Answer, Continuation};

/// Minimum interval between two saves of a peer's cached state.
const CACHE_INTERVAL_MS: u64 = 2_000;
/// Maximum latency from the metadata thread to the supervisor.
const NOTIFY_US_MAX: u64 = 2_000;

pub struct Metadata {
    pub tie_breaker: tie_breaker::TieBreakerStorage,
    threads: PerPeer<Thread>,
    last_proposal: u128,
    /// Open connections by pair of peers, each with the incarnation of the peer that dialled.
    connections: BTreeMap<(u64, u64), u32>,
    /// The unanswered proposals that can be rejected for lack of a reservation.
    may_need_space: BTreeMap<ProposalId, Command>,
    unreserved: Vec<Unreserved>,
}

/// The state that a crash destroys.
#[derive(Default)]
struct Thread {
    gate: ProcessGate,
    /// The local time at which the leader next contacts absent peers.
    call_at_ms: u64,
    /// The voters in the state that was cached last.
    cached_voters: Voters,
    lease_until_ms: u64,
    /// The time of the next tick. Tick events that arrive earlier are stale.
    tick_at_us: Option<u64>,
    proposals: BTreeMap<ProposalId, Continuation>,
    barriers: BTreeMap<u64, BarrierPurpose>,
    last_barrier: u64,
    /// The messages that wait until the thread is no longer busy, with their senders.
    inbox: Vec<(PeerId, Vec<u8>)>,
    notifications: VecDeque<Notification>,
    notifications_due: bool,
    /// Until this time, notifications are not handled.
    stalled_until_us: u64,
}

/// A proposal that was rejected for lack of a reservation.
pub struct Unreserved {
    pub volume: VolumeId,
    pub need: SpaceNeed,
    /// Absent for a rollback, which the operator repeats in its own time.
    pub command: Option<Command>,
    pub at_us: u64,
}

/// The reason for a read barrier, which waits until the local state is current.
#[derive(Clone, Debug)]
pub enum BarrierPurpose {
    Startup,
    /// The operator wants to recover the cluster from this peer.
    Recover,
    /// A store waits for a current state.
    WriteAhead {
        disk: DiskId,
        boot_id: u64,
    },
    View {
        head: u64,
        pg: PgId,
        refresh_id: u64,
    },
}

/// An output of the metadata service for the supervisor. They are handled in order.
#[derive(Debug)]
pub enum Notification {
    StateChanged,
    Lease { until_ms: u64 },
    ProposalDone { continuation: Continuation, result: Answer },
    BarrierDone { purpose: BarrierPurpose, is_newest: bool },
    Volume(VolumeId, VolumeInput),
}

impl Metadata {
    pub fn new(peers: u64) -> Self {
        Self {
            threads: PerPeer::new(peers, |_| Thread::default()),
            tie_breaker: Default::default(),
            last_proposal: 1,
            connections: BTreeMap::new(),
            may_need_space: BTreeMap::new(),
            unreserved: Vec::new(),
        }
    }

    /// Keeps a message for the peer's next batch, and schedules that.
    pub fn keep_message(&mut self, peer: u64, message: (PeerId, Vec<u8>), cx: &mut Context) {
        let inbox = &mut self.threads[peer].inbox;
        if inbox.is_empty() {
            let busy_us = cx.delay();
            cx.schedule_service_event(peer, busy_us, ServiceEvent::Inbox);
        }
        inbox.push(message);
    }

    pub fn take_messages(&mut self, peer: u64) -> Vec<(PeerId, Vec<u8>)> {
        std::mem::take(&mut self.threads[peer].inbox)
    }

    pub fn fresh_id(&mut self) -> ProposalId {
        self.last_proposal += 1;
        Hex::from_u128(self.last_proposal)
    }

    /// Returns the ID for a proposal whose reply `continuation` handles.
    pub fn expect_reply(&mut self, peer: u64, continuation: Continuation) -> ProposalId {
        let id = self.fresh_id();
        self.threads[peer].proposals.insert(id, continuation);
        id
    }

    /// Returns the token for a read barrier.
    pub fn expect_barrier(&mut self, peer: u64, purpose: BarrierPurpose) -> u64 {
        let thread = &mut self.threads[peer];
        thread.last_barrier += 1;
        thread.barriers.insert(thread.last_barrier, purpose);
        thread.last_barrier
    }

    /// Iterates over the unanswered proposals of all peers.
    pub fn unanswered(&self) -> impl Iterator<Item = &Continuation> {
        self.threads.iter().flat_map(|thread| thread.proposals.values())
    }

    pub fn is_idle(&self, peer: u64) -> bool {
        self.threads[peer].proposals.is_empty()
    }

    pub fn take_unreserved(&mut self) -> Vec<Unreserved> {
        std::mem::take(&mut self.unreserved)
    }

    pub fn lease_until_ms(&self, peer: u64) -> u64 {
        self.threads[peer].lease_until_ms
    }

    pub fn gate(&self, peer: u64) -> &ProcessGate {
        &self.threads[peer].gate
    }

    /// Keeps a peer from acting on new cluster states, while its heads and members continue.
    pub fn stall(&mut self, peer: u64, until_us: u64) {
        self.threads[peer].stalled_until_us = until_us;
    }

    pub fn is_stalled(&self, peer: u64, now_us: u64) -> bool {
        now_us < self.threads[peer].stalled_until_us
    }

    /// Returns whether an earlier tick has rescheduled the timer, and so superseded this one.
    pub fn is_tick_stale(&self, peer: u64, now_us: u64) -> bool {
        self.threads[peer].tick_at_us.is_none_or(|at_us| now_us < at_us)
    }

    pub fn on_tick(&mut self, peer: u64) {
        self.threads[peer].tick_at_us = None;
    }

    /// Crashes the peer's metadata service. Some of the other peers notice that.
    pub fn crash(&mut self, peer: u64, cx: &mut Context) {
        cx.nodes[peer].crash(&mut cx.rng);
        self.threads[peer] = Thread::default();
        self.close_connections(peer);
        for other in (0..cx.plan.machines()).filter(|p| *p != peer) {
            if cx.rng.percent(50) {
                let after = cx.rng.below(100_000);
                let from = id_of(peer);
                cx.schedule_service_event(other, after, ServiceEvent::Disconnected { from });
            }
        }
    }

    /// Schedules the next tick for the deadline that the service requests, as in production.
    fn schedule_service_tick(&mut self, peer: u64, cx: &mut Context) {
        let Some(service) = &cx.nodes[peer].service else { return };
        let at_us = service.tick_schedule().at_ms * 1000;
        let wait = cx.peers[peer].clock.wait_us(cx.now_us, at_us);
        // The wait is capped because the clock may stop meanwhile.
        let wait = wait.min(cx.plan.lease_ms * 100);
        let now_us = cx.now_us;
        let process = &mut self.threads[peer];
        if process.tick_at_us.is_none_or(|at_us| now_us + wait < at_us) {
            process.tick_at_us = Some(now_us + wait);
            cx.schedule_service_event(peer, wait, ServiceEvent::Tick);
        }
    }

    /// Caches the state of a peer that does not log it. In runs that can lose logs, a voter also
    /// caches it when the voter set changes.
    pub fn cache_state(&mut self, peer: u64, cx: &mut Context) {
        let now_ms = cx.now_us / 1000;
        let may_be_lost = cx.plan.scenario.recovers;
        let node = &mut cx.nodes[peer];
        let Some(service) = &node.service else { return };
        let Some(state) = service.state() else { return };
        let has_changed = if service.is_state_logged() {
            may_be_lost && *state.voters() != self.threads[peer].cached_voters
        } else {
            true
        };
        if has_changed && now_ms >= node.cached_at_ms + CACHE_INTERVAL_MS {
            let voters = state.voters().clone();
            node.cached_state = Some(state.encode());
            node.cached_at_ms = now_ms;
            self.threads[peer].cached_voters = voters;
        }
    }

    pub fn execute_output(&mut self, peer: u64, output: Output, cx: &mut Context) {
        match output {
            Output::Send { to, bytes } => send_message(peer, to, &bytes, cx),
            Output::Proposed { id, result } => {
                let continuation =
                    self.threads[peer].proposals.remove(&id).unwrap_or(Continuation::Nothing);
                let result = result.map(|(_, outcome)| outcome);
                cx.note(|| format!("peer {peer}: {continuation:?} {result:?}"));
                self.note_if_unreserved(id, result.as_ref().ok(), cx);
                self.notify(peer, Notification::ProposalDone { continuation, result }, cx);
            }
            Output::Barrier { token, result } => {
                if let Some(purpose) = self.threads[peer].barriers.remove(&token) {
                    self.notify(
                        peer,
                        Notification::BarrierDone { purpose, is_newest: result.is_ok() },
                        cx,
                    );
                }
            }
            Output::StateChanged { .. } => {
                let state = cx.nodes[peer].service.as_ref().and_then(|service| service.state());
                assert_eq!(state.map_or(Ok(()), |state| state.check()), Ok(()), "on peer {peer}");
                self.notify(peer, Notification::StateChanged, cx);
            }
            Output::Probe { disk, .. } => probe(peer, disk, cx),
            Output::ProbePeer { peer: other } => probe_peer(peer, other, cx),
            Output::ProbeLinks => PathEvent::ProbeAll.schedule(peer, 0, cx),
            Output::Blamed { .. } => cx.counts.blamed += 1,
            Output::Claim { claim } => self.tie_breaker.request(peer, claim.generation, cx),
            Output::SteppedDown => unreachable!("the caller fences the heads"),
            // Key lookups admit peers, and every simulated peer is already admitted.
            Output::CommandFailed { failure } => panic!("{}", failure.message()),
            Output::KeyWanted { .. } | Output::Key { .. } | Output::LogFailed { .. } => {}
        }
    }

    pub fn notify(&mut self, peer: u64, event: Notification, cx: &mut Context) {
        let process = &mut self.threads[peer];
        process.notifications.push_back(event);
        if !std::mem::replace(&mut process.notifications_due, true) {
            let delay = cx.rng.below(NOTIFY_US_MAX);
            cx.schedule_service_event(peer, delay, ServiceEvent::Notifications);
        }
    }

    /// Returns the ID for a command, and keeps a command that may have to be repeated.
    pub fn register(
        &mut self,
        peer: u64,
        command: &Command,
        continuation: Continuation,
        cx: &mut Context,
    ) -> ProposalId {
        cx.note(|| format!("peer {peer} proposes {command:?}"));
        if cx.nodes[peer].service.is_none() {
            return self.fresh_id();
        }
        let id = self.expect_reply(peer, continuation);
        let may_need_space = matches!(
            command,
            Command::SetThick { .. }
                | Command::BeginSnapshots { .. }
                | Command::ResizeVolume { .. }
                | Command::ConvertVolume { .. }
                | Command::RekeyVolume { .. }
                | Command::CancelTask { .. }
        );
        if cx.plan.has_thick_volumes && may_need_space {
            self.may_need_space.insert(id, command.clone());
        }
        id
    }

    fn note_if_unreserved(&mut self, id: ProposalId, outcome: Option<&Outcome>, cx: &Context) {
        let command = self.may_need_space.remove(&id);
        if let Some(&Err(Rejection::Unreserved { volume, need })) = outcome {
            self.unreserved.push(Unreserved { volume, need, command, at_us: cx.now_us });
        }
    }

    /// Follows the outputs of a call to the service, after which its lease ended at `until_ms`.
    pub fn end_call(&mut self, peer: u64, until_ms: u64, cx: &mut Context) {
        // The lease follows the state change: a peer may only use a lease once it knows of all
        // heads that were reassigned before the grant.
        if std::mem::replace(&mut self.threads[peer].lease_until_ms, until_ms) != until_ms {
            self.notify(peer, Notification::Lease { until_ms }, cx);
        }
        self.schedule_service_tick(peer, cx);
    }

    /// Returns the waiting notifications, unless the peer is stalled.
    pub fn take_notifications(&mut self, peer: u64, cx: &mut Context) -> VecDeque<Notification> {
        let stall_us = self.threads[peer].stalled_until_us.saturating_sub(cx.now_us);
        if stall_us > 0 {
            cx.schedule_service_event(peer, stall_us, ServiceEvent::Notifications);
            return VecDeque::new();
        }
        self.threads[peer].notifications_due = false;
        std::mem::take(&mut self.threads[peer].notifications)
    }
}

/// Returns whether the network carries a message to `peer`.
pub fn is_delivered(peer: u64, from: PeerId, cx: &mut Context) -> bool {
    let in_outage = cx.net.meta_outage_until_us > cx.now_us;
    let sender = number_of(from);
    let carried =
        cx.net.carries(sender, peer) || cx.net.is_partially_healed(sender, peer, cx.now_us);
    watch_route(sender, peer, cx);
    if (in_outage || !carried) && cx.rng.percent(20) {
        // The sender sometimes notices the failed delivery later.
        let after = cx.rng.below(500_000);
        let from_here = id_of(peer);
        let lost = ServiceEvent::Disconnected { from: from_here };
        cx.schedule_service_event(sender, after, lost);
    }
    carried && !in_outage
}

fn send_message(peer: u64, to: PeerId, bytes: &[u8], cx: &mut Context) {
    let to = number_of(to);
    cx.counts.service_messages += 1;
    let deliveries = 1 + u64::from(cx.rng.permille(cx.plan.duplicate_permille));
    for _ in 0..deliveries {
        let delay = cx.delay() + cx.clog(peer, to) + cx.net.long_message_delay_us(to, bytes);
        let delay = cx.net.arrival_us(peer, to, cx.now_us + delay) - cx.now_us;
        let from = id_of(peer);
        let bytes = bytes.to_vec();
        cx.schedule_service_event(to, delay, ServiceEvent::Message { from, bytes });
    }
}

/// Simulates the leader's connection to a store. If the process is down, its host refuses it.
fn probe(peer: u64, disk: DiskId, cx: &mut Context) {
    let owner = cx.plan.peer_of(disk);
    let process = &cx.peers[owner];
    let is_open = cx.disks[&disk].member.is_some() && !cx.disks[&disk].failed;
    let serves = is_open && cx.handshake_succeeds(peer, owner);
    let probe = match (cx.net.is_connected(peer, owner), process.alive) {
        (true, false) => Probe::Refused,
        (true, true) if serves && cx.remaining_pause_us(owner).is_none() => Probe::Reached,
        _ => Probe::Failed,
    };
    let delay = cx.delay() * 2;
    let event = if probe == Probe::Reached && cx.disks[&disk].is_unverified() {
        ServiceEvent::ProbedUnverified { disk }
    } else {
        ServiceEvent::Probed { disk, probe }
    };
    cx.schedule_service_event(peer, delay, event);
}

/// Half of the partitions refuse connections, as a firewall may. The peer behind one is still alive.
fn probe_peer(peer: u64, other: PeerId, cx: &mut Context) {
    let number = number_of(other);
    let probe = match (cx.net.is_connected(peer, number), cx.peers[number].alive) {
        (true, false) => Probe::Refused,
        (true, true) if cx.remaining_pause_us(number).is_none() => Probe::Reached,
        (false, _) if cx.rng.percent(50) => Probe::Refused,
        _ => Probe::Failed,
    };
    let delay = cx.delay() * 2;
    cx.schedule_service_event(peer, delay, ServiceEvent::PeerProbed { other, probe });
}
