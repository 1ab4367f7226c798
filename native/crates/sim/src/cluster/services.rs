//! Calls each peer's production `MetaService`: it starts and ticks the service, delivers its
//! messages, and proposes commands through it.

use shoal_meta::local::Input;
use shoal_meta::raft::Fatal;
use shoal_meta::service::{Claim, MetaService, Now, Output};
use shoal_meta::state::{ClusterState, Command};
use shoal_types::PeerId;

use super::metadata::{BarrierPurpose, is_delivered};
use super::{SimCluster, storage_record};
use crate::checks::{find_deposed_lease, find_excess_of_client, find_split};
use crate::context::{Context, Service, ServiceEvent, id_of, number_of};
use crate::supervisor::Continuation;

impl SimCluster {
    /// Starts the peer's metadata service from its log and its cached state.
    pub fn start_service(&mut self, peer: u64, cx: &mut Context) {
        let seed = cx.rng.next_u64();
        self.meta.close_connections(peer);
        self.processes[peer].shutdown.on_started(cx.now_us);
        let dir = cx.nodes[peer].dir.clone();
        let nonce = cx.nodes[peer].nonce;
        match cx.open_service(peer, dir, nonce, seed) {
            Ok(service) => cx.nodes[peer].service = Some(service),
            Err(fatal) => return cx.fail(format!("metadata service of peer {peer}: {fatal}")),
        }
        self.drive(peer, cx, |_, _| Ok(()));
    }

    /// Handles an event for the data process of a running peer.
    pub fn on_service_event(&mut self, peer: u64, event: ServiceEvent, cx: &mut Context) {
        match event {
            ServiceEvent::Tick if self.meta.is_tick_stale(peer, cx.now_us) => {}
            ServiceEvent::Tick => self.tick_service(peer, cx),
            ServiceEvent::Message { from, .. } if !is_delivered(peer, from, cx) => {}
            ServiceEvent::Message { from, bytes } if cx.plan.scenario.has_busy_threads => {
                self.meta.keep_message(peer, (from, bytes), cx);
            }
            ServiceEvent::Message { from, bytes } => {
                self.receive_messages(peer, vec![(from, bytes)], cx);
            }
            ServiceEvent::Inbox => {
                let messages = self.meta.take_messages(peer);
                self.receive_messages(peer, messages, cx);
            }
            ServiceEvent::Disconnected { from } => {
                self.drive(peer, cx, |service, now| service.disconnected(from, now));
            }
            ServiceEvent::Notifications => self.handle_notifications(peer, cx),
            ServiceEvent::Probed { disk, probe } => {
                self.drive(peer, cx, |service, now| service.record_probe(disk, probe, now));
            }
            ServiceEvent::ProbedUnverified { disk } => {
                self.drive(peer, cx, |service, now| service.record_unverified_store(disk, now));
            }
            ServiceEvent::PeerProbed { other, probe } => {
                self.drive(peer, cx, |service, now| service.record_peer_probe(other, probe, now));
            }
            ServiceEvent::Claim { generation } => self.meta.tie_breaker.claim(peer, generation, cx),
            ServiceEvent::Claimed { generation, winner } => self.drive(peer, cx, |service, now| {
                let claim = Claim { generation, breaker: storage_record() };
                service.record_claim(claim, id_of(winner), now);
                Ok(())
            }),
            ServiceEvent::Open { disk } => self.open_disk(disk, cx),
            ServiceEvent::BackoffEnded { disk } => {
                let step = self.processes[peer].health.end_backoff(peer, disk, cx);
                self.execute(peer, step, cx);
            }
            ServiceEvent::Retry => self.sequence(peer, Input::Tick, cx),
            ServiceEvent::Shutdown => self.advance_shutdown(peer, cx),
            ServiceEvent::Shared(task) => self.run_shared_task(task, cx),
            ServiceEvent::ConfirmState { disk, boot_id } => {
                if cx.disks[&disk].boot_id == boot_id {
                    self.start_barrier(peer, BarrierPurpose::WriteAhead { disk, boot_id }, cx);
                }
            }
            ServiceEvent::StateSaved { disk, boot_id } => self.on_state_saved(disk, boot_id, cx),
            ServiceEvent::LoseLog { .. } | ServiceEvent::Recover => {
                unreachable!("the simulation handles {event:?}")
            }
        }
    }

    fn tick_service(&mut self, peer: u64, cx: &mut Context) {
        self.meta.on_tick(peer);
        self.drive(peer, cx, MetaService::tick);
        if self.meta.begin_call_to_absent(peer, cx) {
            self.drive(peer, cx, |service, now| {
                service.announce_incarnation(now);
                Ok(())
            });
        }
        if let Some(command) = self.meta.tie_breaker.check(peer, cx) {
            self.propose(peer, command, cx);
        }
        self.meta.cache_state(peer, cx);
        self.ports.save_changed_state(peer, &self.stores, cx);
        self.tick_supervisor(peer, cx);
        let Some(announcements) = self.positions.tick(peer, cx) else {
            cx.note(|| format!("peer {peer} finds that it was resumed, and exits"));
            return self.crash_for(peer, 1_000, 300_000, cx);
        };
        for command in announcements {
            self.propose(peer, command, cx);
        }
    }

    /// Calls the peer's service and executes its outputs. A fatal error of the service fails the
    /// run.
    pub fn drive(
        &mut self,
        peer: u64,
        cx: &mut Context,
        act: impl FnOnce(&mut Service, Now) -> Result<(), Fatal>,
    ) {
        let now = cx.now_of(peer);
        let Some(service) = &mut cx.nodes[peer].service else { return };
        let outputs = match act(service, now) {
            Ok(()) => service.take_outputs(),
            Err(fatal) => return cx.fail(format!("metadata service of peer {peer}: {fatal}")),
        };
        let until_ms = service.read_lease_until_ms();
        let has_new_state =
            outputs.iter().any(|output| matches!(output, Output::StateChanged { .. }));
        for output in outputs {
            match output {
                Output::SteppedDown => self.fence_all_heads(peer, cx),
                output => self.meta.execute_output(peer, output, cx),
            }
        }
        self.meta.end_call(peer, until_ms, cx);
        if self.is_split {
            return;
        }
        if cx.plan.is_restricted(peer) {
            return find_excess_of_client(peer, cx).into_iter().for_each(|excess| cx.fail(excess));
        }
        // No fault restores the logs of most voters.
        if let Some(leader) = cx.nodes[peer].service.as_ref().and_then(|it| it.rolled_back_leader())
        {
            cx.fail(format!("peer {peer} takes {leader} for a leader that was restored (rule 60)"));
        }
        if cx.plan.has_tie_breaker
            && let Some(violation) = find_split(peer, cx)
        {
            cx.fail(violation);
        }
        if has_new_state
            && cx.plan.has_read_leases
            && let Some(violation) = find_deposed_lease(peer, cx)
        {
            cx.fail(violation);
        }
        self.observer.observe_state(peer, &mut self.checks, cx);
    }

    /// Proposes a command whose reply does not matter.
    pub fn propose(&mut self, peer: u64, command: Command, cx: &mut Context) {
        self.propose_then(peer, command, Continuation::Nothing, cx);
    }

    pub fn start_barrier(&mut self, peer: u64, purpose: BarrierPurpose, cx: &mut Context) {
        let token = self.meta.expect_barrier(peer, purpose);
        self.drive(peer, cx, |service, now| service.barrier(token, now));
    }

    /// Delivers metadata messages, each over the existing connection, or a new one if the handshake
    /// allows it. Those that a busy thread takes together share one sync of the log.
    fn receive_messages(&mut self, peer: u64, messages: Vec<(PeerId, Vec<u8>)>, cx: &mut Context) {
        let is_batch = cx.plan.scenario.has_busy_threads;
        if is_batch && let Some(service) = &mut cx.nodes[peer].service {
            service.begin_batch();
        }
        for (from, bytes) in messages {
            let sender = number_of(from);
            let Some(incarnation) = self.meta.connection_from(sender, peer, cx) else {
                let rival = cx.nodes[peer].handshake.rival_branch(cx.nodes[sender].handshake);
                if let Some(branch) = rival {
                    self.drive(sender, cx, |service, now| {
                        service.report_rival(id_of(peer), branch, now)
                    });
                }
                continue;
            };
            if !self.meta.admits_process(peer, sender, cx) {
                continue;
            }
            self.drive(peer, cx, |service, now| {
                let own = service.state().map_or(0, ClusterState::incarnation);
                if incarnation < own {
                    service.receive_from_old_incarnation(from, &bytes, now)
                } else {
                    service.receive(from, &bytes, now)
                }
            });
        }
        if is_batch {
            self.drive(peer, cx, |service, _| service.end_batch());
        }
        if cx.plan.has_read_leases {
            self.drive(peer, cx, MetaService::retry_with_new_leader);
        }
        let now_ms = cx.now_of(peer).boot_ms;
        let service = cx.nodes[peer].service.as_ref();
        if service.is_some_and(|service| service.tick_schedule().is_due(now_ms)) {
            self.tick_service(peer, cx);
        }
    }

    pub fn propose_anywhere(&mut self, command: Command, cx: &mut Context) {
        let peer = cx.random_peer();
        self.propose(peer, command, cx);
    }

    pub fn propose_at_leader(&mut self, command: Command, cx: &mut Context) {
        if let Some(leader) = cx.leader() {
            self.propose(leader, command, cx);
        }
    }

    /// Proposes a command through the peer's service. `continuation` selects the handler of the
    /// reply.
    pub fn propose_then(
        &mut self,
        peer: u64,
        command: Command,
        continuation: Continuation,
        cx: &mut Context,
    ) {
        let id = self.meta.register(peer, &command, continuation, cx);
        self.drive(peer, cx, |service, now| service.propose(id, command, now));
    }
}
