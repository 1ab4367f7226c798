//! The production scheduler in front of each member (`docs/internals/fair-sharing.md`), and the
//! check that it keeps the order of each volume's requests.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use shoal_engine::member::{MemberEvent, ReplyTo};
use shoal_engine::scheduler::Scheduler;
use shoal_types::{DiskId, Request, VolumeId};

use super::SimCluster;
use super::event::Event;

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

impl SimCluster {
    /// Passes a request to the member, now or when its turn comes.
    pub(super) fn submit_request(&mut self, disk: DiskId, to: ReplyTo, request: Request) {
        let now_us = self.now_us;
        let Some(scheduling) = &mut self.disk(disk).scheduling else {
            return self.member_event(disk, MemberEvent::Request { to, request });
        };
        if let Some(volume) = request.volume() {
            scheduling.waiting.entry(volume).or_default().push_back(to);
        }
        if let Some(request) = scheduling.scheduler.submit(to, request, now_us) {
            return self.admit_request(disk, to, request);
        }
        *self.counts.faults.entry("queued request").or_default() += 1;
        self.wake_scheduler(disk, now_us);
    }

    pub(super) fn on_request_answered(&mut self, disk: DiskId, to: ReplyTo) {
        let now_us = self.now_us;
        let Some(scheduling) = &mut self.disk(disk).scheduling else { return };
        scheduling.scheduler.on_completed(to, now_us);
        if scheduling.scheduler.due_us().is_some() {
            self.wake_scheduler(disk, now_us);
        }
    }

    /// Handles [`Event::ServeScheduled`].
    pub(super) fn serve_scheduled(&mut self, disk: DiskId, boot_id: u64) {
        if let Some(wait) = self.remaining_pause_us(self.plan.peer_of(disk)) {
            return self.defer(wait, Event::ServeScheduled { disk, boot_id });
        }
        let (now_us, state) = (self.now_us, self.disk(disk));
        let is_due = |one: &mut Scheduling| one.timer_us.take_if(|at| *at <= now_us).is_some();
        if state.boot_id != boot_id || !state.scheduling.as_mut().is_some_and(is_due) {
            return;
        }
        while let Some(scheduling) = &mut self.disk(disk).scheduling {
            if let Some((to, request)) = scheduling.scheduler.pop(now_us) {
                self.admit_request(disk, to, request);
                continue;
            }
            if let Some(due_us) = scheduling.scheduler.due_us() {
                self.wake_scheduler(disk, due_us.max(now_us + 1));
            }
            return;
        }
    }

    fn wake_scheduler(&mut self, disk: DiskId, at_us: u64) {
        let state = self.disk(disk);
        let boot_id = state.boot_id;
        let scheduling = state.scheduling.as_mut().expect("the member has a scheduler");
        if scheduling.timer_us.is_none_or(|pending| at_us < pending) {
            scheduling.timer_us = Some(at_us);
            self.schedule(at_us - self.now_us, Event::ServeScheduled { disk, boot_id });
        }
    }

    fn admit_request(&mut self, disk: DiskId, to: ReplyTo, request: Request) {
        let scheduling = self.disk(disk).scheduling.as_mut().expect("the member has a scheduler");
        if let Some(volume) = request.volume()
            && scheduling.waiting.get_mut(&volume).and_then(VecDeque::pop_front) != Some(to)
        {
            self.fail(format!("the scheduler of {disk} reorders the requests of volume {volume}"));
        }
        self.member_event(disk, MemberEvent::Request { to, request });
    }
}
