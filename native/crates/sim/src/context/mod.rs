//! The simulated world that all parts of a run consult: time, randomness, the network, the machines
//! with their disks, and the committed cluster state.
//!
//! [`Context`] queues events and records the verdict. It handles no event, and knows none of its
//! users.

mod committed;
mod counts;
mod disks;
mod event;
mod heads;
mod network;
mod nodes;
mod paths;
mod peers;
mod queue;
mod verdict;

use std::collections::BTreeMap;

use shoal_types::rng::SeededRng;
use shoal_types::{DiskId, PgId, VolumeId};

use crate::Exemption;
use crate::plan::Plan;
use crate::store::SimStore;
use crate::trace::Trace;
use network::Network;
use peers::Peer;
use queue::Queue;
use verdict::Verdict;

pub use committed::{CommittedState, GROWS_BY_MAX, UNUSED, USED_MAX, VolumeRecord};
pub use counts::Counts;
pub use disks::{DiskState, uuid_of};
pub use event::{
    CacheTask, Event, PathEvent, Requester, ServiceEvent, SharedTask, ToCluster, ToPeer,
};
pub use heads::{Endpoint, HeadProcess, LaneProcess};
pub use network::ForcedTakeover;
pub use nodes::{CLUSTER, Handshake, Node, Service, WALL_START_MS};
pub use paths::{Cut, Via, report_silence, silence_us, watch_route};
pub use peers::{PerPeer, id_of, number_of};

/// A longer event queue indicates unbounded growth.
const EVENTS_MAX: usize = 100_000;

/// Peers are identified by their index, starting at 0.
pub struct Context {
    pub plan: Plan,
    pub rng: SeededRng,
    pub now_us: u64,
    pub trace: Trace,
    pub counts: Counts,
    pub net: Network,
    pub peers: PerPeer<Peer>,
    /// The metadata service of each peer. Runs with the oracle have none.
    pub nodes: PerPeer<Node>,
    pub disks: BTreeMap<DiskId, DiskState>,
    pub heads: BTreeMap<u64, HeadProcess>,
    /// The IDs are drawn from those of the heads, so that a client can address either.
    pub endpoints: BTreeMap<u64, Endpoint>,
    /// These IDs are drawn from those of the heads too, so that a reply can address either.
    pub lanes: BTreeMap<u64, LaneProcess>,
    pub committed: CommittedState,
    /// The number of peers that were admitted. Only those start.
    pub admitted_peers: u64,
    /// A lost voter that keeps its log, and is off until the cluster has been recovered.
    pub kept_off: Option<u64>,
    /// The metadata services have created the cluster.
    pub is_set_up: bool,
    /// Fault injection has ended.
    pub healing: bool,
    /// The cluster has converged and is in its final idle periods.
    pub idling: bool,
    /// The liveness check has begun. The fault atlas no longer protects any replica then.
    pub is_checking_liveness: bool,
    /// A trial of path faults is running, which nothing else may disturb.
    pub is_in_trial: bool,
    /// During a calm period, the peers that are connected and that have to serve.
    pub core: Option<Vec<u64>>,
    /// The PGs that have lost more than their redundancy covers, each with the cause. The operator
    /// gives up data only in these.
    pub beyond_redundancy: BTreeMap<PgId, Exemption>,
    /// Disks may be full, so that resyncs and copies need not finish.
    pub may_lack_space: bool,
    /// The last time at which a store that was full refused an operation.
    pub last_full_us: Option<u64>,
    /// Until this time, the control plane starts no join.
    pub joins_held_until_us: u64,
    pub next_head: u64,
    queue: Queue,
    pub verdict: Verdict,
}

impl Context {
    pub fn new(seed: u64, plan: Plan, verbose: bool) -> Self {
        let mut rng = SeededRng::new(seed.wrapping_mul(0x1234_5677).wrapping_add(99));
        let services = plan.scenario.services;
        let disks = (0..plan.peers).flat_map(|peer| plan.disks_of(peer));
        Self {
            peers: PerPeer::new(plan.machines(), |_| Peer::new(&mut rng, plan.confirmed_reads)),
            nodes: PerPeer::new(if services { plan.machines() } else { 0 }, |_| {
                Node::new(&mut rng)
            }),
            disks: disks.map(|id| (id, DiskState::new(SimStore::new(&plan, id)))).collect(),
            now_us: 0,
            trace: Trace::new(verbose),
            counts: Counts::default(),
            net: Network::new(&plan),
            heads: BTreeMap::new(),
            endpoints: BTreeMap::new(),
            lanes: BTreeMap::new(),
            committed: CommittedState::new(&plan),
            admitted_peers: if services { plan.founders() } else { plan.peers },
            kept_off: None,
            is_set_up: false,
            healing: false,
            idling: false,
            is_checking_liveness: false,
            is_in_trial: false,
            core: None,
            beyond_redundancy: BTreeMap::new(),
            may_lack_space: plan.can_run_full(),
            last_full_us: None,
            joins_held_until_us: 0,
            next_head: 1,
            queue: Queue::default(),
            verdict: Verdict::default(),
            plan,
            rng,
        }
    }

    /// Advances the time to the next event, and returns that.
    pub fn next_event(&mut self) -> Event {
        let (at_us, event) = self.queue.pop().expect("periodic events keep the queue non-empty");
        self.now_us = self.now_us.max(at_us);
        if self.queue.len() > EVENTS_MAX {
            self.fail(format!("the event queue grew to {} events", self.queue.len()));
        }
        self.trace.event(self.now_us, &event, event.trace_key());
        event
    }

    pub fn failure(&self) -> Option<&String> {
        self.verdict.failure()
    }

    /// Records that the run has used an exemption.
    pub fn exempt(&self, exemption: Exemption) {
        if self.verdict.exempt(exemption) {
            self.note(|| format!("exemption: {}", exemption.name()));
        }
    }

    /// Schedules `event` to occur after `delay_us` microseconds.
    pub fn schedule(&mut self, delay_us: u64, event: Event) {
        self.queue.push(self.now_us + delay_us, event);
    }

    /// Postpones the current event, or one that it caused, because its recipient is paused.
    pub fn defer(&mut self, delay_us: u64, event: Event) {
        self.queue.defer(self.now_us + delay_us, event);
    }

    /// Adds a remark to the verbose trace.
    pub fn note(&self, text: impl FnOnce() -> String) {
        self.trace.note(self.now_us, text);
    }

    /// Records a violation, which ends the run. Only the first one is kept.
    pub fn fail(&self, reason: String) {
        self.trace.note(self.now_us, || format!("FAILED: {reason}"));
        self.verdict.fail(reason);
    }

    pub fn is_running(&self) -> bool {
        self.failure().is_none()
    }

    /// Returns whether no new fault may begin: in a calm period, and once the faults have ended.
    pub fn is_calm(&self) -> bool {
        self.healing || self.core.is_some()
    }

    pub fn has_services(&self) -> bool {
        self.plan.scenario.services
    }

    pub fn schedule_service_event(&mut self, peer: u64, delay_us: u64, event: ServiceEvent) {
        let boot_id = self.peers[peer].boot_id;
        self.schedule(delay_us, Event::Service { peer, boot_id, event });
    }

    /// Draws the latency of one message, in microseconds.
    pub fn delay(&mut self) -> u64 {
        if self.rng.permille(self.plan.late_permille) && !self.healing && !self.is_in_trial {
            return self.rng.range(50_000, 900_000);
        }
        self.rng.range(20, 20 + self.plan.delay_us_max)
    }

    /// Returns the extra latency of a message that is sent now over a clogged link, in
    /// microseconds.
    pub fn clog(&self, from: u64, to: u64) -> u64 {
        self.net.extra_latency_us(from, to, self.now_us)
    }

    /// Blocks one direction of a link for a while.
    pub fn cut(&mut self, from: u64, to: u64, duration_us: u64) {
        self.net.block(from, to);
        self.schedule(duration_us, Event::Heal { from, to });
    }

    /// Picks an admitted peer, and during a calm period one of the core.
    pub fn random_peer(&mut self) -> u64 {
        match &self.core {
            Some(core) => *self.rng.pick(core).expect("the core is not empty"),
            None => self.rng.below(self.admitted_peers),
        }
    }

    pub fn random_disk(&mut self) -> DiskId {
        DiskId(self.rng.below(self.plan.disks()) + 1)
    }

    pub fn random_volume(&mut self) -> Option<VolumeId> {
        let volumes: Vec<VolumeId> = self.committed.volumes.keys().copied().collect();
        self.rng.pick(&volumes).copied()
    }

    pub fn start_clients(&mut self, volume: VolumeId) {
        for client in 0..self.plan.clients {
            let think = self.rng.below(self.plan.think_us);
            self.schedule(think, Event::Client { volume, client });
        }
    }
}
