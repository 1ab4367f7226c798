//! The running members. This module delivers their events, and executes their outputs against the
//! stores, the network and the cluster state.

use shoal_engine::member::{MemberEvent, MemberOutput};
use shoal_meta::local::{Released, ResyncInput, WriteAhead};
use shoal_meta::state::JoinItem;
use shoal_types::{DiskId, StoreError, StoreOp};

use super::SimCluster;
use crate::checks::SavedStates;
use crate::context::{Context, Event, Requester, ToCluster};

/// A store with more free blocks than this has no reason to refuse any request of the simulator.
const FULL_BLOCKS_MAX: u32 = 256;

/// The time after which an audit is offered to a busy member again.
const AUDIT_RETRY_US: u64 = 10_000;

impl SimCluster {
    /// Resets the volatile state of a disk before its member starts.
    pub fn reset_disk(&mut self, id: DiskId, cx: &mut Context) {
        self.connections.begin(id);
        self.ports.reset(id, cx);
        let disk = cx.disk(id);
        disk.boot_id += 1;
        disk.failed = false;
    }

    pub fn crash_member(&mut self, id: DiskId, cx: &mut Context) {
        let disk = cx.disks.get_mut(&id).expect("every peer has its disk");
        disk.member = None;
        disk.boot_id += 1;
        disk.store.crash(&mut cx.rng);
        self.checks.atlas.forget_writes_of(id, cx);
        self.ports.stop(id);
        self.stores.on_member_crashed(id);
        self.connections.on_member_crashed(id, cx);
    }

    pub fn member_event(&mut self, id: DiskId, event: MemberEvent, cx: &mut Context) {
        if let Some(event) = self.ports.pass_gate(id, event, WriteAhead::admit_event, cx) {
            self.run_member(id, event, cx);
        }
    }

    pub(super) fn run_member(&mut self, id: DiskId, event: MemberEvent, cx: &mut Context) {
        if let MemberEvent::View(view) = &event {
            self.ports.on_view(id, view);
        }
        if cx.disks[&id].member.is_some() {
            SavedStates::check_event(id, &event, cx);
        }
        let mut outputs = Vec::new();
        let Some(member) = &mut cx.disk(id).member else { return };
        member.handle(event, &mut outputs);
        if member.is_comparing() {
            self.ports.schedule_retry(id, cx);
        }
        for output in outputs {
            self.checks.saved_states.note_output(id, &output, cx);
            if let Some(output) = self.ports.pass_gate(id, output, WriteAhead::admit_output, cx) {
                self.member_output(id, output, cx);
            }
        }
    }

    /// Continues the work that has waited for a cluster state.
    pub(super) fn on_state_saved(&mut self, id: DiskId, boot_id: u64, cx: &mut Context) {
        for work in self.ports.on_state_saved(id, boot_id, cx) {
            match work {
                Released::Request(to, request) => {
                    let admitted = self.ports.submit_request(id, to, request, cx);
                    admitted.into_iter().for_each(|event| self.run_member(id, event, cx));
                }
                Released::Order(order) => self.run_member(id, order, cx),
                Released::Output(output) => self.member_output(id, output, cx),
            }
        }
    }

    pub(super) fn retry_comparisons(&mut self, id: DiskId, boot_id: u64, cx: &mut Context) {
        if cx.disk(id).boot_id == boot_id {
            self.ports.on_retry(id);
            self.deliver_member_event(id, boot_id, MemberEvent::RetryComparisons, cx);
        }
    }

    pub(super) fn deliver_member_event(
        &mut self,
        id: DiskId,
        boot_id: u64,
        event: MemberEvent,
        cx: &mut Context,
    ) {
        if let Some(wait) = cx.remaining_pause_us(cx.plan.peer_of(id)) {
            return cx.defer(wait, Event::MemberInput { disk: id, boot_id, event });
        }
        // A busy member skips an audit. So the audit of an erased chunk waits, as a real scrub's does.
        let must_start =
            self.checks.audits.has_erased_chunk && matches!(event, MemberEvent::Audit { .. });
        if must_start && cx.disks[&id].member.as_ref().is_some_and(|member| !member.can_audit()) {
            return cx.defer(AUDIT_RETRY_US, Event::MemberInput { disk: id, boot_id, event });
        }
        if cx.disk(id).boot_id == boot_id {
            self.member_event(id, event, cx);
        }
    }

    fn member_output(&mut self, id: DiskId, output: MemberOutput, cx: &mut Context) {
        let peer = cx.plan.peer_of(id);
        let boot_id = cx.disks[&id].boot_id;
        match output {
            MemberOutput::Store { token, op } => {
                self.checks.atlas.record_write(id, &op);
                self.checks.reservations.check_reserved(id, &op, cx);
                if matches!(op, StoreOp::Write { .. } | StoreOp::Assign(_) | StoreOp::Raise(_)) {
                    cx.disk(id).written_us = cx.now_us;
                }
                cx.disk(id).store.submit(token, op);
                self.ports.schedule_commit(id, cx);
            }
            MemberOutput::Reply { to, reply } => {
                self.ports.answer(id, to, reply, &mut self.connections, cx)
            }
            MemberOutput::RemoteRequest { disk, request_id, request } => {
                self.connections.send_request(Requester::Member(id), disk, request_id, request, cx);
            }
            MemberOutput::JoinDone { pg, join_at, source } => {
                self.checks.saved_states.check_join_done(id, pg, cx);
                self.checks.crossings.note_resync(peer, pg, source, cx);
                let message = ToCluster::JoinDone { disk: id, boot_id, pg, join_at, source };
                self.ports.keep_join_message(id, pg, message.clone());
                self.send_to_cluster(peer, message, cx);
            }
            MemberOutput::JoinFailed { pg, join_at, reason } => {
                let message = ToCluster::JoinFailed { disk: id, boot_id, pg, join_at, reason };
                self.ports.keep_join_message(id, pg, message.clone());
                self.send_to_cluster(peer, message, cx);
            }
            MemberOutput::ResyncNeeded(replica) => {
                self.checks.atlas.check_loss_report(id, replica, cx);
                let message = ToCluster::ResyncNeeded { disk: id, replica };
                self.send_to_cluster(peer, message, cx);
            }
            MemberOutput::LayerDeleted { layer } => {
                self.send_to_cluster(peer, ToCluster::LayerPurged { disk: id, layer }, cx)
            }
            MemberOutput::PgEmptied { pg, epoch } => {
                self.resync(
                    peer,
                    ResyncInput::Emptied(JoinItem { pg, disk: id, expected: epoch }),
                    cx,
                );
            }
            MemberOutput::RepairEnded { .. } => {}
            MemberOutput::ChunkDiffered { pg, outcome, .. } => {
                self.checks.audits.check_difference(id, pg, outcome, cx)
            }
            MemberOutput::Dispute { chunk, .. } => self.checks.audits.check_dispute(id, chunk, cx),
            // docs/internals/protocol.md, "Disks that fail".
            MemberOutput::StoreLost { .. } => {
                cx.disk(id).failed = true;
                self.send_to_cluster(peer, ToCluster::DiskOut { disk: id, for_us: 0 }, cx);
                if !cx.plan.reopens_stores {
                    schedule_restart(peer, cx);
                }
            }
        }
    }

    pub(super) fn commit(&mut self, id: DiskId, boot_id: u64, cx: &mut Context) {
        let Some(count) = self.ports.begin_commit(id, boot_id, cx) else { return };
        let disk = cx.disks.get_mut(&id).expect("every peer has its disk");
        let done = disk.store.commit(count, cx.now_us / 1000, &mut cx.rng);
        let free = disk.store.free_blocks();
        for (token, result) in done {
            if result == Err(StoreError::NoSpace) && free <= FULL_BLOCKS_MAX {
                cx.last_full_us = Some(cx.now_us);
            }
            if let Some(member) = &mut cx.disk(id).member {
                member.set_free_blocks(free);
            }
            self.member_event(id, MemberEvent::Store { token, result }, cx);
        }
        if !cx.disk(id).store.is_idle() {
            self.ports.schedule_commit(id, cx);
        }
    }

    /// Reports the replicas that have lost an index page (rule 42). It is called periodically.
    pub fn report_damage(&mut self, cx: &mut Context) {
        let serving = cx.disks.iter().filter(|(_, disk)| disk.member.is_some());
        let damaged =
            serving.flat_map(|(id, disk)| disk.store.damaged_pgs().iter().map(|pg| (*id, *pg)));
        for (disk, pg) in damaged.collect::<Vec<_>>() {
            cx.counts.add_fault("lost index page reported");
            self.send_to_cluster(cx.plan.peer_of(disk), ToCluster::Damaged { disk, pg }, cx);
        }
    }

    /// Handles [`Event::ServeScheduled`].
    pub(super) fn serve_scheduled(&mut self, disk: DiskId, boot_id: u64, cx: &mut Context) {
        if let Some(wait) = cx.remaining_pause_us(cx.plan.peer_of(disk)) {
            return cx.defer(wait, Event::ServeScheduled { disk, boot_id });
        }
        if self.ports.is_scheduler_due(disk, boot_id, cx) {
            while let Some(event) = self.ports.next_scheduled(disk, cx) {
                self.member_event(disk, event, cx);
            }
        }
    }

    pub fn send_to_cluster(&mut self, peer: u64, message: ToCluster, cx: &mut Context) {
        if cx.has_services() {
            return self.submit_to_service(peer, message, cx);
        }
        let delay = cx.delay() + cx.clog(peer, cx.net.voters);
        cx.schedule(delay, Event::ToCluster { peer, message });
    }
}

/// Restarts a peer soon, which reopens its failed store.
fn schedule_restart(peer: u64, cx: &mut Context) {
    let boot_id = cx.peers[peer].boot_id;
    let wait = cx.rng.range(100_000, 6_000_000);
    cx.schedule(wait, Event::Bounce { peer, boot_id });
}
