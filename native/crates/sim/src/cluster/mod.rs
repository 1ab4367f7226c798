//! The simulated cluster and its event loop. [`SimCluster`] owns virtual time, the random
//! generator, the network, and all peers, disks, heads and clients. [`crate::run`] creates one per
//! seed, and the submodules handle its events.

mod checks;
mod clients;
mod event;
mod faults;
mod heads;
mod members;
mod network;
mod oracle;
mod peer;
mod queue;
mod scheduling;
mod services;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::rng::SeededRng;
use shoal_types::{DiskId, PgId, VolumeId};

use crate::OPS_COUNTED;
use crate::plan::Plan;
use crate::store::SimStore;
use crate::store::image::BlockKey;
use crate::trace::Trace;
use clients::Clients;
use event::Event;
use faults::PeerRollback;
use heads::HeadProcess;
use members::DiskState;
use network::Network;
use oracle::CommittedState;
use peer::Peer;
use queue::Queue;
use services::{Clones, MetaBackend, Services};

/// A longer event queue indicates unbounded growth.
const EVENTS_MAX: usize = 100_000;
/// Time within which the healed cluster must converge and answer all requests.
const HEAL_US: u64 = 60_000_000;

/// Length of one idle period after convergence, in which the cluster cleans up.
const IDLE_US: u64 = 3_000_000;
/// Maximum number of idle periods.
const IDLE_PERIODS_MAX: u32 = 20;

/// The complete state of one run. Peers are identified by their index, starting at 0.
pub struct SimCluster {
    pub plan: Plan,
    pub rng: SeededRng,
    pub now_us: u64,
    queue: Queue,
    pub trace: Trace,
    pub net: Network,
    pub peers: Vec<Peer>,
    pub disks: BTreeMap<DiskId, DiskState>,
    pub heads: BTreeMap<u64, HeadProcess>,
    next_head: u64,
    /// The committed cluster state, as the checkers and the fault atlas read it.
    pub committed: CommittedState,
    pub meta: MetaBackend,
    pub clients: Clients,
    pub counts: Counts,
    /// Fault injection has ended.
    pub healing: bool,
    /// The cluster has converged and is in its final idle periods.
    pub idling: bool,
    /// Until this time a read may fail with EIO, because corruption was recently reverted.
    eio_allowed_until_us: u64,
    /// A block whose last good replica is on a disk that was taken down.
    last_replica_block: Option<BlockKey>,
    /// The members of erasure-coded PGs whose corruption was reverted, because their shards were needed.
    reverted_shards: BTreeSet<(DiskId, PgId)>,
    rollback: PeerRollback,
    clones: Clones,
    /// A replica was made to lose a chunk, so that audits may find a difference.
    has_erased_chunk: bool,
    scrub_at_us: u64,
    /// The time at which the run ends early because more was lost than the system tolerates. Only
    /// the histories are checked then.
    early_end_us: u64,
    /// The run has ended in a state that only the operator can leave.
    needs_operator: bool,
    pub failure: Option<String>,
}

/// Statistics of one run.
#[derive(Clone, Debug, Default)]
pub struct Counts {
    /// Client requests submitted.
    pub ops: u64,
    /// Client requests by kind.
    pub op_kinds: BTreeMap<&'static str, u64>,
    /// Starts of a member after a crash.
    pub recoveries: u64,
    /// Client requests that ended with a permitted error.
    pub ops_failed: u64,
    /// Requests and replies sent to and by members.
    pub messages: u64,
    /// Injected faults by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// Members that entered an in-sync set.
    pub joins: u64,
    /// Members that left an in-sync set.
    pub removals: u64,
    /// Head grants, including the first of each volume.
    pub takeovers: u64,
    /// Disks that were restored together with their peer.
    pub restored_disks: u64,
    /// Clones of a peer that were refused because the original answered.
    pub refused_clones: u64,
    /// Erased chunks that an audit restored, or that a parity check found.
    pub repaired_chunks: u64,
    /// Writes that failed for lack of space.
    pub no_space: u64,
    /// Data that the stores' pack jobs wrote.
    pub packed_bytes: u64,
    /// Writes of thick volumes whose reservation was checked.
    pub reserved_writes: u64,
    /// Commands that the metadata services committed.
    pub commands: u64,
    /// Messages sent between metadata services.
    pub service_messages: u64,
    /// Verdicts in which the leader blamed the reporter of a failure instead of the disk.
    pub blamed: u64,
    /// Client requests that succeeded while all metadata messages were being dropped.
    pub ops_in_meta_outage: u64,
    /// 1 if the run used the production metadata service, and 0 if it used the oracle.
    pub service_runs: u64,
}

impl SimCluster {
    /// Builds the cluster of `seed` and schedules its first events. With metadata services, this
    /// also simulates the cluster's creation.
    pub fn new(seed: u64, plan: Plan, verbose: bool) -> Self {
        let mut rng = SeededRng::new(seed.wrapping_mul(0x1234_5677).wrapping_add(99));
        let peers: Vec<Peer> =
            (0..plan.peers).map(|_| Peer::new(&mut rng, plan.confirmed_reads)).collect();
        let meta = if plan.scenario.services {
            MetaBackend::Services(Box::new(Services::new(&plan, &mut rng)))
        } else {
            MetaBackend::Oracle
        };
        let mut cluster = Self {
            net: Network::new(plan.peers),
            committed: CommittedState::new(&plan),
            meta,
            clients: Clients::new(),
            trace: Trace::new(verbose),
            now_us: 0,
            queue: Queue::default(),
            peers,
            disks: BTreeMap::new(),
            heads: BTreeMap::new(),
            next_head: 1,
            counts: Counts::default(),
            healing: false,
            idling: false,
            eio_allowed_until_us: 0,
            last_replica_block: None,
            reverted_shards: BTreeSet::new(),
            rollback: PeerRollback::default(),
            clones: Clones::new(seed),
            has_erased_chunk: false,
            scrub_at_us: 0,
            early_end_us: u64::MAX,
            needs_operator: false,
            failure: None,
            plan,
            rng,
        };
        cluster.start();
        cluster
    }

    pub fn packed_bytes(&self) -> u64 {
        self.disks.values().map(|disk| disk.store.packed_bytes()).sum()
    }

    fn start(&mut self) {
        for disk in (0..self.plan.peers).flat_map(|peer| self.plan.disks_of(peer)) {
            self.disks.insert(disk, DiskState::new(SimStore::new(&self.plan, disk)));
        }
        if self.has_services() {
            return self.start_services();
        }
        for peer in 0..self.plan.peers {
            for disk in self.plan.disks_of(peer) {
                self.start_member(disk);
            }
            self.schedule(0, Event::Renew { peer });
        }
        for volume in 1..=self.plan.volumes {
            self.start_clients(VolumeId(volume));
        }
        self.schedule(1_000, Event::Reconcile);
        let first = self.rng.below(self.plan.fault_every_us * 2);
        self.schedule(first, Event::Fault);
    }

    fn start_services(&mut self) {
        self.counts.service_runs = 1;
        self.bootstrap();
        self.schedule(1_000, Event::Reconcile);
        let first = self.rng.below(self.plan.fault_every_us * 2);
        self.schedule(first, Event::Fault);
    }

    /// Injects faults, heals the cluster, waits for convergence and runs the final checks.
    /// Afterwards `failure` holds the first violation, if any.
    pub fn run(&mut self, checks_liveness: bool) {
        self.run_and_check();
        if (checks_liveness || self.needs_operator) && self.failure.is_none() && self.has_services()
        {
            self.check_liveness(!self.has_ended_early());
        }
    }

    /// Processes the events of the next `duration_us` microseconds.
    fn pass(&mut self, duration_us: u64) {
        let until_us = self.now_us + duration_us;
        while self.failure.is_none() && self.now_us < until_us {
            self.step();
        }
    }

    fn run_and_check(&mut self) {
        // A run in which few requests get through is extended, up to three times its length.
        let max_us = self.plan.faults_until_us * 3;
        while self.is_running()
            && (self.now_us < self.plan.faults_until_us
                || (self.counts.ops < OPS_COUNTED && self.now_us < max_us))
        {
            self.step();
        }
        if self.is_running() {
            self.heal();
        }
        let deadline = self.now_us + HEAL_US;
        while self.is_running() && !self.poll_converged() {
            if self.now_us > deadline {
                self.end_if_reverted_too_late();
                self.end_if_damaged_replica_is_needed();
                self.end_if_reservations_stall_a_flatten();
                if self.has_ended_early() {
                    break;
                }
                let reason = self.describe_divergence();
                return self.fail(format!("no convergence after the faults ended: {reason}"));
            }
            self.step();
        }
        if self.has_ended_early() {
            return self.check_histories();
        }
        // With metadata services, each peer sends views to its own disks in order.
        if self.is_running() && !self.has_services() {
            self.send_all_views();
        }
        self.idle();
        if self.plan.audits && self.is_running() {
            self.erase_and_audit_chunk();
            self.idle();
        }
        if self.has_ended_early() {
            self.check_histories();
        } else if self.failure.is_none() {
            self.check_end();
        }
    }

    fn is_running(&self) -> bool {
        self.failure.is_none() && !self.has_ended_early()
    }

    fn has_ended_early(&self) -> bool {
        self.now_us >= self.early_end_us
    }

    /// Lets the cluster idle until a scrub is clean and no repair or resync is running.
    ///
    /// One period may not be enough. A lost write only becomes visible after its fold has finished.
    /// A disk can also be evicted again, because decisions from before the healing arrive late, or
    /// because a badly drifting clock lets a lease expire.
    fn idle(&mut self) {
        self.idling = true;
        for _ in 0..IDLE_PERIODS_MAX {
            let until = self.now_us + IDLE_US;
            while self.is_running() && self.now_us < until {
                self.step();
            }
            if !self.is_running() || (self.scrub() && self.is_quiescent()) {
                return;
            }
        }
    }

    fn step(&mut self) {
        let (at_us, event) = self.queue.pop().expect("periodic events keep the queue non-empty");
        self.now_us = self.now_us.max(at_us);
        if self.queue.len() > EVENTS_MAX {
            self.fail(format!("the event queue grew to {} events", self.queue.len()));
        }
        self.trace.event(self.now_us, &event, event.trace_key());
        self.dispatch(event);
    }

    fn dispatch(&mut self, event: Event) {
        match event {
            Event::ToMember { disk, requester, link, request_id, request } => {
                self.deliver_request(disk, requester, link, request_id, request);
            }
            Event::ToRequester { requester, disk, link, request_id, reply } => {
                self.deliver_reply(requester, disk, link, request_id, reply);
            }
            Event::Connection { requester, disk } => self.check_connection(requester, disk),
            Event::Commit { disk, boot_id } => self.commit(disk, boot_id),
            Event::HeadTick { head } => self.tick_head(head),
            Event::HeadInput { head, event } => self.head_event(head, event),
            Event::MemberInput { disk, boot_id, event } => {
                self.deliver_member_event(disk, boot_id, event)
            }
            Event::ToCluster { peer, message } => self.deliver_to_oracle(peer, message),
            Event::ToPeer { peer, boot_id, message } => {
                self.deliver_to_peer(peer, boot_id, message)
            }
            Event::Client { volume, client } => self.issue_request(volume, client),
            Event::Renew { peer } => self.renew(peer),
            Event::Reconcile => self.reconcile(),
            Event::Fault => self.inject_fault(),
            Event::Restart { peer } => self.restart_peer(peer),
            Event::Bounce { peer, boot_id } => self.bounce_peer(peer, boot_id),
            Event::ClientTimeout { op_id } => self.on_client_timeout(op_id),
            Event::StallCheck { disk, boot_id } => self.check_stall(disk, boot_id),
            Event::RetryComparisons { disk, boot_id } => self.retry_comparisons(disk, boot_id),
            Event::ServeScheduled { disk, boot_id } => self.serve_scheduled(disk, boot_id),
            Event::SwapBack { a, b } => self.swap_back(a, b),
            Event::Heal { from, to } => self.net.unblock(from, to),
            Event::CutOff { peer, for_us } => self.cut_off(peer, for_us),
            Event::CloneTick => self.tick_clone(),
            Event::Create => self.create_volume(),
            Event::Service { peer, boot_id, event } => self.on_service_event(peer, boot_id, event),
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
    pub fn note(&mut self, text: impl FnOnce() -> String) {
        self.trace.note(self.now_us, text);
    }

    /// Records a violation, which ends the run. Only the first one is kept.
    pub fn fail(&mut self, reason: String) {
        self.trace.note(self.now_us, || format!("FAILED: {reason}"));
        self.failure.get_or_insert(reason);
    }
}
