//! A model of the data process around each `MetaService`. This module corresponds to the metadata
//! thread: it starts, ticks and crashes the service, and executes its outputs. The submodules
//! mirror the supervisor.

mod disks;
pub mod handshake;
pub mod heads;
mod notifications;
mod requests;
pub mod shutdown;
mod state_sync;

use shoal_engine::insync::Probe;
use shoal_meta::hex::ProcessNonce;
use shoal_meta::local::Input;
use shoal_meta::log_store::{DirLog, MemDir};
use shoal_meta::raft::Fatal;
use shoal_meta::service::{MetaService, Now, Output, ServiceConfig, ServiceInit};
use shoal_meta::state::{ClusterState, Command};
use shoal_types::{DiskId, PeerId};

use super::sim_peer::{BarrierPurpose, Continuation, Notification, Process, Service};
use super::{CLUSTER, ServiceEvent, Services, SimPeer, WALL_START_MS, id_of, number_of};
use crate::cluster::SimCluster;
use crate::cluster::event::Event;
use handshake::Handshake;

/// Minimum interval between two saves of a peer's cached state.
const CACHE_INTERVAL_MS: u64 = 2_000;
/// Maximum latency from the metadata thread to the supervisor.
const NOTIFY_US_MAX: u64 = 2_000;

impl SimCluster {
    pub fn has_services(&self) -> bool {
        self.meta.services().is_some()
    }

    pub fn services(&mut self) -> &mut Services {
        self.meta.services_mut().expect("the run has metadata services")
    }

    pub fn sim_peer(&mut self, peer: u64) -> &mut SimPeer {
        &mut self.services().sim_peers[peer as usize]
    }

    pub fn process(&mut self, peer: u64) -> &mut Process {
        &mut self.sim_peer(peer).process
    }

    /// Reads the cluster state as this peer has applied it. Returns `None` if it has none.
    pub fn read<R>(&self, peer: u64, read: impl FnOnce(&ClusterState) -> R) -> Option<R> {
        self.meta.services()?.sim_peers[peer as usize].state().map(read)
    }

    pub fn now_of(&self, peer: u64) -> Now {
        let boot_ms = self.peers[peer as usize].clock.local_us(self.now_us) / 1000;
        let clock = self.meta.services().map(|s| &s.sim_peers[peer as usize].wall_clock);
        let wall_ms = clock.map_or(WALL_START_MS, |clock| clock.read_ms(self.now_us));
        Now { boot_ms, wall_ms }
    }

    fn service_config(&self, peer: u64, nonce: ProcessNonce, seed: u64) -> ServiceConfig {
        let lease_ms = self.plan.lease_ms;
        let mut config = ServiceConfig::new(id_of(peer), nonce, seed);
        // The timeouts keep their production ratios to the lease duration.
        config.lease_ms = lease_ms;
        config.raft_tick_ms = (lease_ms / 40).max(5);
        config.retry_ms = lease_ms / 8;
        config.deadline_ms = lease_ms * 5 / 2;
        config.follow_hold_ms = lease_ms * 5 / 4;
        config.report_age_ms = lease_ms * 5 / 4;
        config.raft.compact_entries = 96;
        config.raft.keep_entries = 24;
        config
    }

    /// Starts the peer's metadata service from its log and its cached state.
    pub fn start_service(&mut self, peer: u64) {
        let (seed, now_us) = (self.rng.next_u64(), self.now_us);
        self.close_connections(peer);
        let sim_peer = self.sim_peer(peer);
        sim_peer.process.started_us = now_us;
        let (dir, nonce) = (sim_peer.dir.clone(), sim_peer.process.nonce);
        match self.open_service(peer, dir, nonce, seed) {
            Ok(service) => self.process(peer).service = Some(service),
            Err(fatal) => return self.fail(format!("metadata service of peer {peer}: {fatal}")),
        }
        self.drive(peer, |_, _| Ok(()));
    }

    /// Opens a service of `peer` from the log in `dir`. `seed` determines its election timeouts.
    pub fn open_service(
        &mut self,
        peer: u64,
        dir: MemDir,
        nonce: ProcessNonce,
        seed: u64,
    ) -> Result<Service, Fatal> {
        let (config, now) = (self.service_config(peer, nonce, seed), self.now_of(peer));
        let contacts = (0..self.plan.peers).map(id_of).filter(|p| *p != config.peer).collect();
        let mut log = DirLog::open(dir, CLUSTER, config.peer.0);
        let state = self.sim_peer(peer).cached_state.as_deref().map(ClusterState::decode);
        let state = state.map(|state| state.expect("the cached state is written atomically"));
        let has_log = log.exists();
        MetaService::open(config, ServiceInit { log, has_log, state, contacts }, now)
    }

    /// Crashes the peer's metadata service. Unsynced writes may be lost, as in a power failure.
    pub fn crash_service(&mut self, peer: u64) {
        let process = Process::new(&mut self.rng);
        let (record, rng) = (&mut self.meta, &mut self.rng);
        let Some(services) = record.services_mut() else { return };
        let sim_peer = &mut services.sim_peers[peer as usize];
        sim_peer.process = process;
        sim_peer.process.handshake = Handshake::from_config(sim_peer.config_incarnation);
        sim_peer.dir.crash(|bound| rng.below(bound));
        self.close_connections(peer);
        for other in (0..self.plan.peers).filter(|p| *p != peer) {
            if self.rng.percent(50) {
                let (continuation, from) = (self.rng.below(100_000), id_of(peer));
                self.schedule_service_event(
                    other,
                    continuation,
                    ServiceEvent::Disconnected { from },
                );
            }
        }
    }

    pub fn schedule_service_event(&mut self, peer: u64, delay_us: u64, event: ServiceEvent) {
        let boot_id = self.peers[peer as usize].boot_id;
        self.schedule(delay_us, Event::Service { peer, boot_id, event });
    }

    pub fn on_service_event(&mut self, peer: u64, boot_id: u64, event: ServiceEvent) {
        let p = &self.peers[peer as usize];
        if !p.alive || p.boot_id != boot_id {
            return;
        }
        if let Some(wait) = self.remaining_pause_us(peer) {
            return self.defer(wait, Event::Service { peer, boot_id, event });
        }
        match event {
            // This tick was superseded when an earlier one rescheduled the timer.
            ServiceEvent::Tick if self.now_us < self.process(peer).tick_at_us => {}
            ServiceEvent::Tick => self.tick_service(peer),
            ServiceEvent::Message { from, bytes } => self.on_message(peer, from, bytes),
            ServiceEvent::Disconnected { from } => {
                self.drive(peer, |service, now| service.disconnected(from, now));
            }
            ServiceEvent::Notifications => self.handle_notifications(peer),
            ServiceEvent::Probed { disk, probe } => {
                self.drive(peer, |service, now| service.record_probe(disk, probe, now));
            }
            ServiceEvent::Open { disk } => self.open_disk(disk),
            ServiceEvent::BackoffEnded { disk } => self.end_backoff(peer, disk),
            ServiceEvent::Retry => self.sequence(peer, Input::Tick),
            ServiceEvent::LoseLog { voter } => self.lose_log_and_leader(peer, voter),
            ServiceEvent::Shutdown => self.advance_shutdown(peer),
            ServiceEvent::Recover => self.recover(peer),
            ServiceEvent::Shared(task) => self.run_shared_task(task),
        }
    }

    fn tick_service(&mut self, peer: u64) {
        self.process(peer).tick_at_us = u64::MAX;
        self.drive(peer, MetaService::tick);
        self.call_absent(peer);
        self.cache_state(peer);
        self.restart_due_joins(peer);
        self.sync_return(peer);
        self.tick_shared(peer);
    }

    /// Schedules the next tick for the deadline that the service requests, as in production.
    fn schedule_service_tick(&mut self, peer: u64) {
        let Some(service) = &self.process(peer).service else { return };
        let at_us = service.tick_schedule().at_ms * 1000;
        let wait = self.peers[peer as usize].clock.wait_us(self.now_us, at_us);
        // The wait is capped because the clock may stop meanwhile.
        let wait = wait.min(self.plan.lease_ms * 100);
        let (now_us, process) = (self.now_us, self.process(peer));
        if now_us + wait < process.tick_at_us {
            process.tick_at_us = now_us + wait;
            self.schedule_service_event(peer, wait, ServiceEvent::Tick);
        }
    }

    fn tick_if_due(&mut self, peer: u64) {
        let now_ms = self.now_of(peer).boot_ms;
        let service = self.process(peer).service.as_ref();
        if service.is_some_and(|service| service.tick_schedule().is_due(now_ms)) {
            self.tick_service(peer);
        }
    }

    /// Caches the state of a peer that does not log it. In runs that can lose logs, a voter also
    /// caches it when the voter set changes.
    fn cache_state(&mut self, peer: u64) {
        let (now_ms, may_be_lost) = (self.now_us / 1000, self.plan.scenario.recovers);
        let sim_peer = self.sim_peer(peer);
        let Some(service) = &sim_peer.process.service else { return };
        let Some(state) = service.state() else { return };
        let has_changed = if service.is_state_logged() {
            may_be_lost && *state.voters() != sim_peer.process.cached_voters
        } else {
            true
        };
        if has_changed && now_ms >= sim_peer.cached_at_ms + CACHE_INTERVAL_MS {
            let voters = state.voters().clone();
            sim_peer.cached_state = Some(state.encode());
            sim_peer.cached_at_ms = now_ms;
            sim_peer.process.cached_voters = voters;
        }
    }

    fn on_message(&mut self, peer: u64, from: PeerId, bytes: Vec<u8>) {
        let in_outage = self.services().meta_outage_until_us > self.now_us;
        let sender = number_of(from);
        let carried = self.net.carries(sender, peer) || self.is_partially_healed(sender, peer);
        if in_outage || !carried {
            if self.rng.percent(20) {
                // The sender sometimes notices the failed delivery later.
                let (continuation, from_here) = (self.rng.below(500_000), id_of(peer));
                let lost = ServiceEvent::Disconnected { from: from_here };
                self.schedule_service_event(sender, continuation, lost);
            }
            return;
        }
        self.receive_message(peer, from, &bytes);
        self.tick_if_due(peer);
    }

    /// Calls the peer's service and executes its outputs. A fatal error of the service fails the
    /// run.
    pub fn drive(&mut self, peer: u64, act: impl FnOnce(&mut Service, Now) -> Result<(), Fatal>) {
        let now = self.now_of(peer);
        let Some(service) = &mut self.process(peer).service else { return };
        let outputs = match act(service, now) {
            Ok(()) => service.take_outputs(),
            Err(fatal) => return self.fail(format!("metadata service of peer {peer}: {fatal}")),
        };
        let until_ms = service.lease_until_ms();
        outputs.into_iter().for_each(|output| self.execute_output(peer, output));
        // The lease follows the state change: a peer may only use a lease once it knows of all
        // heads that were reassigned before the grant.
        if std::mem::replace(&mut self.process(peer).lease_until_ms, until_ms) != until_ms {
            self.notify(peer, Notification::Lease { until_ms });
        }
        self.schedule_service_tick(peer);
        self.observe_state(peer);
    }

    fn execute_output(&mut self, peer: u64, output: Output) {
        match output {
            Output::Send { to, bytes } => self.send_message(peer, to, &bytes),
            Output::Proposed { id, result } => {
                let continuation =
                    self.process(peer).proposals.remove(&id).unwrap_or(Continuation::Nothing);
                let result = result.map(|(_, outcome)| outcome);
                self.note(|| format!("peer {peer}: {continuation:?} {result:?}"));
                self.reserve_if_rejected(id, result.as_ref().ok());
                self.notify(peer, Notification::ProposalDone { continuation, result });
            }
            Output::Barrier { token, result } => {
                if let Some(purpose) = self.process(peer).barriers.remove(&token) {
                    self.notify(
                        peer,
                        Notification::BarrierDone { purpose, is_newest: result.is_ok() },
                    );
                }
            }
            Output::StateChanged { .. } => self.notify(peer, Notification::StateChanged),
            Output::Probe { disk, .. } => self.probe(peer, disk),
            Output::Blamed { .. } => self.counts.blamed += 1,
            Output::SteppedDown => self.fence_all_heads(peer),
            // Key lookups admit peers, and every simulated peer is already admitted.
            Output::CommandFailed { failure } => panic!("{}", failure.message()),
            Output::KeyWanted { .. } | Output::Key { .. } | Output::LogFailed { .. } => {}
        }
    }

    fn send_message(&mut self, peer: u64, to: PeerId, bytes: &[u8]) {
        let to = number_of(to);
        self.counts.service_messages += 1;
        let deliveries = 1 + u64::from(self.rng.permille(self.plan.duplicate_permille));
        for _ in 0..deliveries {
            let delay =
                self.delay() + self.clog(peer, to) + self.long_message_delay_us(to, bytes.len());
            let (from, bytes) = (id_of(peer), bytes.to_vec());
            self.schedule_service_event(to, delay, ServiceEvent::Message { from, bytes });
        }
    }

    pub fn notify(&mut self, peer: u64, event: Notification) {
        let process = self.process(peer);
        process.notifications.push_back(event);
        if !std::mem::replace(&mut process.notifications_due, true) {
            let delay = self.rng.below(NOTIFY_US_MAX);
            self.schedule_service_event(peer, delay, ServiceEvent::Notifications);
        }
    }

    /// Simulates the leader's connection to a store. If the process is down, its host refuses it.
    fn probe(&mut self, peer: u64, disk: DiskId) {
        let owner = self.plan.peer_of(disk);
        let process = &self.peers[owner as usize];
        let is_open = self.disks[&disk].member.is_some() && !self.disks[&disk].failed;
        let serves = is_open && self.handshake_succeeds(peer, owner);
        let probe = match (self.net.is_connected(peer, owner), process.alive) {
            (true, false) => Probe::Refused,
            (true, true) if serves && self.remaining_pause_us(owner).is_none() => Probe::Reached,
            _ => Probe::Failed,
        };
        let delay = self.delay() * 2;
        self.schedule_service_event(peer, delay, ServiceEvent::Probed { disk, probe });
    }

    /// Proposes a command through the peer's service. `continuation` selects the handler of the
    /// reply.
    pub fn propose(&mut self, peer: u64, command: Command, continuation: Continuation) {
        let id = self.services().fresh_id();
        self.note(|| format!("peer {peer} proposes {command:?}"));
        if self.process(peer).service.is_none() {
            return;
        }
        self.process(peer).proposals.insert(id, continuation);
        self.remember_proposal(id, &command);
        self.drive(peer, |service, now| service.propose(id, command, now));
    }

    pub fn start_barrier(&mut self, peer: u64, purpose: BarrierPurpose) {
        let process = self.process(peer);
        let token = process.next_barrier;
        process.next_barrier += 1;
        process.barriers.insert(token, purpose);
        self.drive(peer, |service, now| service.barrier(token, now));
    }
}
