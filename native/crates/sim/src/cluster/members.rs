//! The simulated disks. Each has a store and, while its peer runs, a production `Member`. This
//! module connects the member to the store and the network, and models disk latency.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::member::{
    COMPARISON_RETRY_US, Member, MemberConfig, MemberEvent, MemberOutput, Recovered, ReplyTo,
};
use shoal_meta::local::{DeletedVolumes, StoreViewTracker};
use shoal_meta::state::JoinItem;
use shoal_types::erasure::Area;
use shoal_types::{DiskId, LayerId, PgId, PgView, Request, StoreOp};

use super::SimCluster;
use super::event::{Event, Requester, ToCluster};
use super::scheduling::Scheduling;
use crate::store::{SimStore, Snapshot};

pub struct DiskState {
    pub store: SimStore,
    pub member: Option<Member>,
    /// The queues in front of the member, in runs that have them.
    pub scheduling: Option<Scheduling>,
    /// Incremented at each start and crash of the member.
    pub boot_id: u64,
    /// The store was formatted to replace one that was lost.
    pub replaced: bool,
    /// The result of each finished join, resent until a view shows that it was processed.
    pub join_messages: BTreeMap<PgId, ToCluster>,
    /// The store failed, and stays out of service until its process restarts.
    pub failed: bool,
    /// Until this time, I/O takes [`SLOW_DISK_FACTOR`] times as long.
    pub slow_until_us: u64,
    /// Until this time, no I/O completes.
    pub stalled_until_us: u64,
    /// The disk currently holds the store of another disk.
    pub swapped: bool,
    /// A snapshot and its log position, saved for a later rollback fault.
    pub old_image: Option<(Snapshot, u64)>,
    /// The correct content while a fault has replaced it. The fault atlas may have to restore it.
    pub original: Option<Snapshot>,
    /// The requester, link and request ID of each unanswered request.
    replies: BTreeMap<u64, (Requester, u64, u64)>,
    next_reply: u64,
    commit_due: bool,
    retry_due: bool,
    /// The recovered state of a store that is open but not yet accepted by the cluster.
    pub opened: Option<Recovered>,
    /// The cluster incarnation in which the store was opened.
    pub opened_in: u32,
    /// `MarkStoreUnfit` was proposed for this disk and may have been committed.
    pub unfit_proposed: bool,
    /// Layers that the store has deleted but may not forget yet.
    pub dropped: BTreeSet<LayerId>,
    /// Volumes and layers found at open that have not been compared with the cluster state yet.
    pub found: DeletedVolumes,
    /// The views that the member has received, in runs with metadata services.
    pub view_tracker: StoreViewTracker,
    /// The disk failed permanently and was replaced by a blank one.
    pub is_dead: bool,
}

impl DiskState {
    pub fn new(store: SimStore) -> Self {
        Self {
            store,
            member: None,
            scheduling: None,
            boot_id: 0,
            replaced: false,
            failed: false,
            slow_until_us: 0,
            stalled_until_us: 0,
            swapped: false,
            old_image: None,
            original: None,
            join_messages: BTreeMap::new(),
            unfit_proposed: false,
            replies: BTreeMap::new(),
            next_reply: 1,
            commit_due: false,
            retry_due: false,
            opened: None,
            opened_in: 0,
            dropped: BTreeSet::new(),
            found: DeletedVolumes::default(),
            view_tracker: StoreViewTracker::default(),
            is_dead: false,
        }
    }
}

impl DiskState {
    /// Returns whether a fault replaced the content that the member wrote.
    pub fn is_content_replaced(&self) -> bool {
        self.original.is_some() || self.swapped || self.is_dead
    }

    /// Returns the number of requests that the member has not answered.
    pub fn unanswered(&self) -> usize {
        self.replies.len()
    }
}

/// Factor by which the latency of a slow disk grows.
const SLOW_DISK_FACTOR: u64 = 50;

impl SimCluster {
    pub fn start_member(&mut self, id: DiskId) {
        if self.has_services() {
            return self.open_disk(id);
        }
        let Some(recovered) = self.open_store(id) else { return };
        self.reset_disk(id);
        let verify_replicas = self.plan.verify_replicas;
        let disk = self.disk(id);
        let config = MemberConfig {
            disk: id,
            admit_all_pgs: !disk.replaced,
            verify_replicas,
            copy_window_bytes: 4096,
        };
        let mut member = Member::new(config, recovered);
        member.set_free_blocks(disk.store.free_blocks());
        disk.member = Some(member);
        self.counts.recoveries += u64::from(self.now_us > 0);
        self.send_volume_list(id);
        for view in self.committed.views_of(id) {
            self.member_view(id, &view);
        }
    }

    /// Resets the volatile state of a disk before its member starts.
    pub fn reset_disk(&mut self, id: DiskId) {
        self.net.begin(id);
        let scheduling = self.plan.scheduler_window.map(Scheduling::new);
        let disk = self.disk(id);
        disk.scheduling = scheduling;
        disk.boot_id += 1;
        disk.commit_due = false;
        disk.retry_due = false;
        disk.failed = false;
        disk.replies.clear();
        disk.join_messages.clear();
    }

    pub fn crash_member(&mut self, id: DiskId) {
        let disk = self.disks.get_mut(&id).expect("every peer has its disk");
        disk.member = None;
        disk.scheduling = None;
        disk.opened = None;
        disk.boot_id += 1;
        disk.store.crash(&mut self.rng);
        self.forget_writes_of(id);
        self.net.forget(Requester::Member(id));
        for (requester, disk) in self.net.connections_where(|_, d| d == id) {
            // Some requesters notice the crash immediately, others after a timeout.
            let after = if self.rng.percent(50) { 0 } else { self.rng.below(500_000) };
            self.schedule_connection_check(requester, disk, after);
        }
    }

    pub fn member_request(
        &mut self,
        id: DiskId,
        requester: Requester,
        link: u64,
        request_id: u64,
        request: Request,
    ) {
        let disk = self.disk(id);
        let to = ReplyTo(disk.next_reply);
        disk.next_reply += 1;
        disk.replies.insert(to.0, (requester, link, request_id));
        self.submit_request(id, to, request);
    }

    pub fn member_event(&mut self, id: DiskId, event: MemberEvent) {
        let mut outputs = Vec::new();
        let Some(member) = &mut self.disk(id).member else { return };
        member.handle(event, &mut outputs);
        if member.is_comparing() && !std::mem::replace(&mut self.disk(id).retry_due, true) {
            let boot_id = self.disk(id).boot_id;
            self.schedule(COMPARISON_RETRY_US, Event::RetryComparisons { disk: id, boot_id });
        }
        for output in outputs {
            self.member_output(id, output);
        }
    }

    pub fn retry_comparisons(&mut self, id: DiskId, boot_id: u64) {
        if self.disk(id).boot_id == boot_id {
            self.disk(id).retry_due = false;
            self.deliver_member_event(id, boot_id, MemberEvent::RetryComparisons);
        }
    }

    pub fn member_event_soon(&mut self, disk: DiskId, event: MemberEvent) {
        let boot_id = self.disk(disk).boot_id;
        self.schedule(0, Event::MemberInput { disk, boot_id, event });
    }

    pub fn deliver_member_event(&mut self, id: DiskId, boot_id: u64, event: MemberEvent) {
        if let Some(wait) = self.remaining_pause_us(self.plan.peer_of(id)) {
            return self.defer(wait, Event::MemberInput { disk: id, boot_id, event });
        }
        if self.disk(id).boot_id == boot_id {
            self.member_event(id, event);
        }
    }

    pub fn member_view(&mut self, id: DiskId, view: &PgView) {
        let disk = self.disk(id);
        if let Some(ToCluster::JoinDone { join_at, .. } | ToCluster::JoinFailed { join_at, .. }) =
            disk.join_messages.get(&view.pg)
        {
            let same = view.joining.is_some_and(|j| j.disk == id && j.join_at == *join_at);
            if !same && view.epoch > *join_at {
                disk.join_messages.remove(&view.pg);
            }
        }
        self.member_event(id, MemberEvent::View(view.clone()));
    }

    fn member_output(&mut self, id: DiskId, output: MemberOutput) {
        match output {
            MemberOutput::Store { token, op } => {
                let is_staged = |(address, _): &(u64, _)| {
                    Area::of(*address).is_some_and(|area| area != Area::Suspect)
                };
                match &op {
                    StoreOp::Write { pg, .. } => self.rollback.record_write(id, *pg),
                    StoreOp::Assign(op) if op.writes.iter().any(is_staged) => {
                        self.rollback.record_write(id, op.pg)
                    }
                    _ => {}
                }
                self.check_reserved(id, &op);
                self.disk(id).store.submit(token, op);
                self.schedule_commit(id);
            }
            MemberOutput::Reply { to, reply } => {
                let known = self.disk(id).replies.remove(&to.0);
                let (requester, link, request_id) = known.expect("each request is answered once");
                self.send_reply(requester, id, link, request_id, reply);
                self.on_request_answered(id, to);
            }
            MemberOutput::RemoteRequest { disk, request_id, request } => {
                self.send_request(Requester::Member(id), disk, request_id, request);
            }
            MemberOutput::JoinDone { pg, join_at, source } => {
                let boot_id = self.disk(id).boot_id;
                let message = ToCluster::JoinDone { disk: id, boot_id, pg, join_at, source };
                self.report_join(id, pg, message);
            }
            MemberOutput::JoinFailed { pg, join_at, reason } => {
                let boot_id = self.disk(id).boot_id;
                let message = ToCluster::JoinFailed { disk: id, boot_id, pg, join_at, reason };
                self.report_join(id, pg, message);
            }
            MemberOutput::ResyncNeeded(replica) => {
                self.check_loss_report(id, replica);
                let message = ToCluster::ResyncNeeded { disk: id, replica };
                self.send_to_cluster(self.plan.peer_of(id), message);
            }
            MemberOutput::LayerDeleted { layer } => self.layer_deleted(id, layer),
            MemberOutput::PgEmptied { pg, epoch } => {
                self.restart_abandoned(JoinItem { pg, disk: id, expected: epoch })
            }
            MemberOutput::RepairEnded { .. } => {}
            MemberOutput::ChunkDiffered { pg, outcome, .. } => {
                self.check_difference(id, pg, outcome)
            }
            MemberOutput::StoreLost { .. } => self.store_lost(id),
        }
    }

    /// Reports a failed store and schedules a restart of its peer (docs/internals/protocol.md,
    /// "Disks that fail").
    fn store_lost(&mut self, id: DiskId) {
        self.disk(id).failed = true;
        let peer = self.plan.peer_of(id);
        self.send_to_cluster(peer, ToCluster::DiskOut { disk: id, for_us: 0 });
        let (boot_id, wait) =
            (self.peers[peer as usize].boot_id, self.rng.range(100_000, 6_000_000));
        self.schedule(wait, Event::Bounce { peer, boot_id });
    }

    fn report_join(&mut self, id: DiskId, pg: PgId, message: ToCluster) {
        self.disk(id).join_messages.insert(pg, message.clone());
        self.send_to_cluster(self.plan.peer_of(id), message);
    }

    fn schedule_commit(&mut self, id: DiskId) {
        let max = self.plan.commit_us_max;
        let mut wait = self.rng.range(10, 10 + max);
        let now_us = self.now_us;
        let disk = self.disk(id);
        let boot_id = disk.boot_id;
        if disk.slow_until_us > now_us {
            wait *= SLOW_DISK_FACTOR;
        }
        wait = wait.max(disk.stalled_until_us.saturating_sub(now_us));
        if !std::mem::replace(&mut disk.commit_due, true) {
            self.schedule(wait, Event::Commit { disk: id, boot_id });
        }
    }

    /// Ends a stall or slowdown early, and makes the pending I/O due immediately.
    pub fn end_stall(&mut self, id: DiskId) {
        let disk = self.disk(id);
        disk.slow_until_us = 0;
        disk.stalled_until_us = 0;
        let (boot_id, is_due) = (disk.boot_id, disk.commit_due && disk.member.is_some());
        if is_due {
            self.schedule(0, Event::Commit { disk: id, boot_id });
        }
    }

    pub fn commit(&mut self, id: DiskId, boot_id: u64) {
        if self.disk(id).boot_id != boot_id {
            return;
        }
        if let Some(wait) = self.remaining_pause_us(self.plan.peer_of(id)) {
            return self.defer(wait, Event::Commit { disk: id, boot_id });
        }
        let count = self.rng.range(1, 8) as usize;
        let (now_us, now_ms) = (self.now_us, self.now_us / 1000);
        let disk = self.disks.get_mut(&id).expect("every peer has its disk");
        if disk.stalled_until_us > now_us {
            let wait = disk.stalled_until_us - now_us;
            return self.schedule(wait, Event::Commit { disk: id, boot_id });
        }
        disk.commit_due = false;
        let done = disk.store.commit(count, now_ms, &mut self.rng);
        let free = disk.store.free_blocks();
        for (token, result) in done {
            if let Some(member) = &mut self.disk(id).member {
                member.set_free_blocks(free);
            }
            self.member_event(id, MemberEvent::Store { token, result });
        }
        if !self.disk(id).store.is_idle() {
            self.schedule_commit(id);
        }
    }

    /// Reports the replicas that have lost an index page (rule 42). It is called periodically.
    pub fn report_damage(&mut self) {
        let serving = self.disks.iter().filter(|(_, disk)| disk.member.is_some());
        let damaged =
            serving.flat_map(|(id, disk)| disk.store.damaged_pgs().iter().map(|pg| (*id, *pg)));
        for (disk, pg) in damaged.collect::<Vec<_>>() {
            *self.counts.faults.entry("lost index page reported").or_default() += 1;
            self.send_to_cluster(self.plan.peer_of(disk), ToCluster::Damaged { disk, pg });
        }
    }
}
