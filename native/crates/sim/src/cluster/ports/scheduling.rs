//! The production scheduler in front of each member (`docs/internals/fair-sharing.md`), and the
//! check that it keeps the order of each volume's requests.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use shoal_engine::member::{MemberEvent, ReplyTo};
use shoal_engine::scheduler::Scheduler;
use shoal_meta::state::ClusterState;
use shoal_types::{DiskId, Request, VolumeId};

use super::Ports;
use crate::context::{Context, Event};

/// The scheduler of one running member.
pub struct Scheduling {
    scheduler: Scheduler,
    /// The requests that have not reached the member, in the order of their arrival.
    waiting: BTreeMap<VolumeId, VecDeque<ReplyTo>>,
    /// The time of the earliest pending [`Event::ServeScheduled`].
    timer_us: Option<u64>,
}

impl Scheduling {
    pub fn new(window: u64) -> Self {
        Self { scheduler: Scheduler::with_window(window), waiting: BTreeMap::new(), timer_us: None }
    }

    pub fn set_weights(&mut self, weights: BTreeMap<VolumeId, u16>) {
        self.scheduler.set_weights(Arc::new(weights));
    }
}

impl Ports {
    /// Returns the member's event for a request, unless the request has to wait for its turn.
    pub fn submit_request(
        &mut self,
        disk: DiskId,
        to: ReplyTo,
        request: Request,
        cx: &mut Context,
    ) -> Option<MemberEvent> {
        let now_us = cx.now_us;
        let Some(scheduling) = &mut self.port(disk).scheduling else {
            return Some(MemberEvent::Request { to, request });
        };
        if let Some(volume) = request.flow() {
            scheduling.waiting.entry(volume).or_default().push_back(to);
        }
        if let Some(request) = scheduling.scheduler.submit(to, request, now_us) {
            return Some(self.admit_request(disk, to, request, cx));
        }
        cx.counts.add_fault("queued request");
        self.wake_scheduler(disk, now_us, cx);
        None
    }

    pub fn on_request_answered(&mut self, disk: DiskId, to: ReplyTo, cx: &mut Context) {
        let now_us = cx.now_us;
        let Some(scheduling) = &mut self.port(disk).scheduling else { return };
        scheduling.scheduler.on_completed(to, now_us);
        if scheduling.scheduler.due_us().is_some() {
            self.wake_scheduler(disk, now_us, cx);
        }
    }

    fn wake_scheduler(&mut self, disk: DiskId, at_us: u64, cx: &mut Context) {
        let boot_id = cx.disks[&disk].boot_id;
        let scheduling = self.port(disk).scheduling.as_mut().expect("the member has a scheduler");
        if scheduling.timer_us.is_none_or(|pending| at_us < pending) {
            scheduling.timer_us = Some(at_us);
            cx.schedule(at_us - cx.now_us, Event::ServeScheduled { disk, boot_id });
        }
    }

    fn admit_request(
        &mut self,
        disk: DiskId,
        to: ReplyTo,
        request: Request,
        cx: &mut Context,
    ) -> MemberEvent {
        let scheduling = self.port(disk).scheduling.as_mut().expect("the member has a scheduler");
        if let Some(volume) = request.flow()
            && scheduling.waiting.get_mut(&volume).and_then(VecDeque::pop_front) != Some(to)
        {
            cx.fail(format!("the scheduler of {disk} reorders the requests of volume {volume}"));
        }
        MemberEvent::Request { to, request }
    }

    /// Gives a running store's scheduler the weights of its peer's state.
    pub fn send_weights(&mut self, peer: u64, disk: DiskId, cx: &Context) {
        let of = |state: &ClusterState| {
            state.volumes().values().filter_map(|one| Some((one.id, one.weight?))).collect()
        };
        if let Some(weights) = cx.read(peer, of)
            && let Some(scheduling) = &mut self.port(disk).scheduling
        {
            scheduling.set_weights(weights);
        }
    }

    /// Returns whether an [`Event::ServeScheduled`] is the one that the scheduler waits for.
    pub fn is_scheduler_due(&mut self, disk: DiskId, boot_id: u64, cx: &Context) -> bool {
        let is_due = |one: &mut Scheduling| one.timer_us.take_if(|at| *at <= cx.now_us).is_some();
        cx.disks[&disk].boot_id == boot_id
            && self.port(disk).scheduling.as_mut().is_some_and(is_due)
    }

    /// Returns the next request whose turn has come, or else sets the timer.
    pub fn next_scheduled(&mut self, disk: DiskId, cx: &mut Context) -> Option<MemberEvent> {
        let scheduler = &mut self.port(disk).scheduling.as_mut()?.scheduler;
        if let Some((to, request)) = scheduler.pop(cx.now_us) {
            return Some(self.admit_request(disk, to, request, cx));
        }
        let due_us = scheduler.due_us()?;
        self.wake_scheduler(disk, due_us.max(cx.now_us + 1), cx);
        None
    }
}
