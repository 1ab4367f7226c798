//! The heads of one I/O thread, and their timers. An event-loop iteration visits only the heads
//! that have work, so a thousand idle volumes do not slow down an active one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use shoal_engine::client::ClientOp;
use shoal_engine::head::{
    DivisibleHead, HeadCommand, HeadConfig, HeadEvent, HeadStatus, LaneReport,
};
use shoal_types::VolumeId;

use super::lanes::{Demand, LanePost, LaneRoutes, Loan};
use super::{HeadKey, PortKey};

/// The parameters of a new head.
pub struct NewHead {
    pub key: HeadKey,
    pub config: HeadConfig,
}

/// The source of a head's requests, which receives their results.
#[derive(Clone, Copy)]
pub enum Requester {
    /// The clients of this port.
    Clients(PortKey),
    /// The admission of the shared volume behind this port.
    Admission(PortKey),
}

/// What a head has done since the last call of [`HeadTable::take_activity`].
pub struct Activity {
    pub key: HeadKey,
    pub requests: u64,
    /// The mean depth of its queue.
    pub depth: u64,
    /// The threads of its lanes.
    pub lanes: Vec<usize>,
    /// Whether it is divided, or about to be.
    pub may_have_lanes: bool,
}

struct HostedHead {
    volume: VolumeId,
    head: DivisibleHead,
    routes: LaneRoutes,
    demand: Demand,
    /// Whether the head is in `HeadTable::watched`.
    is_watched: bool,
    requester: Requester,
    /// The time of the head's earliest pending timer.
    timer_us: Option<u64>,
}

impl HostedHead {
    /// Returns a new timer to set if the head's deadline is earlier than its current timer.
    fn earlier_timer(&mut self) -> Option<u64> {
        let due_us = self.head.next_deadline_us()?;
        if self.timer_us.is_some_and(|at_us| at_us <= due_us) {
            return None;
        }
        self.timer_us = Some(due_us);
        self.timer_us
    }
}

/// The heads of one thread, by key. The methods that describe a head panic if it does not exist.
#[derive(Default)]
pub struct HeadTable {
    heads: BTreeMap<HeadKey, HostedHead>,
    /// The commands that heads have issued and the thread has not executed yet.
    commands: VecDeque<(HeadKey, HeadCommand)>,
    /// The pending timers. A postponed deadline keeps its old timer, so that a request does not
    /// have to update the heap.
    timers: BinaryHeap<Reverse<(u64, HeadKey)>>,
    scratch: Vec<HeadCommand>,
    /// The heads that have had a request since `take_activity`, or are divided.
    watched: Vec<HeadKey>,
    /// The messages of this thread's heads and lanes for one another.
    pub post: LanePost,
}

impl HeadTable {
    pub fn new(post: LanePost) -> Self {
        Self { post, ..Self::default() }
    }

    pub fn insert(&mut self, new: NewHead, requester: Requester) {
        let hosted = HostedHead {
            volume: new.config.volume,
            head: DivisibleHead::new(new.config),
            routes: LaneRoutes::default(),
            demand: Demand::default(),
            is_watched: false,
            requester,
            timer_us: None,
        };
        let replaced = self.heads.insert(new.key, hosted);
        debug_assert!(replaced.is_none(), "the key of a head is never reused");
    }

    /// Removes a head if it exists, and ends its lanes.
    ///
    /// # Panics
    /// If a command has not been executed, because it might belong to this head.
    pub fn remove(&mut self, key: HeadKey) {
        assert!(self.is_settled(), "commands are executed before a head is removed");
        self.drive(key, |hosted, _| hosted.head.abandon());
        self.heads.remove(&key);
    }

    pub fn volume(&self, key: HeadKey) -> VolumeId {
        self.heads[&key].volume
    }

    pub fn requester(&self, key: HeadKey) -> Requester {
        self.heads[&key].requester
    }

    pub fn status(&self, key: HeadKey) -> HeadStatus {
        self.heads[&key].head.status()
    }

    /// Passes an event to a head and queues its commands. Does nothing if the head is gone.
    pub fn dispatch(&mut self, now_us: u64, key: HeadKey, event: HeadEvent) {
        self.drive(key, |hosted, commands| hosted.head.handle(now_us, event, commands));
    }

    /// Passes a member's reply to a head, after the thread's own work has delayed it by `own_delay_us`.
    pub fn on_reply(&mut self, now_us: u64, key: HeadKey, reply: HeadEvent, own_delay_us: u64) {
        self.drive(key, |hosted, commands| {
            hosted.head.set_own_delay_us(own_delay_us);
            hosted.head.handle(now_us, reply, commands);
        });
    }

    /// Passes a client request to a head, like [`Self::dispatch`], and measures the depth of its queue.
    /// Returns whether the head is divided.
    pub fn submit(&mut self, now_us: u64, key: HeadKey, op_id: u64, op: ClientOp) -> bool {
        let mut is_new = false;
        let mut is_divided = false;
        self.drive(key, |hosted, commands| {
            is_new = !std::mem::replace(&mut hosted.is_watched, true);
            hosted.demand.note_request(hosted.head.depth());
            hosted.head.handle(now_us, HeadEvent::Request { op_id, op }, commands);
            is_divided = hosted.head.lanes() > 0;
        });
        if is_new {
            self.watched.push(key);
        }
        is_divided
    }

    /// Passes a lent request to its lane. Returns the loan unless one lane can have all of it now.
    pub fn lend(&mut self, now_us: u64, key: HeadKey, op_id: u64, loan: Loan) -> Option<Loan> {
        let Some(hosted) = self.heads.get_mut(&key) else { return Some(loan) };
        let depth = hosted.head.depth();
        let Some(routed) = hosted.head.route_bare(now_us, op_id, loan.transfer) else {
            return Some(loan);
        };
        // A divided head is watched already.
        hosted.demand.note_request(depth);
        self.post.lend(&hosted.routes, routed, loan);
        None
    }

    /// Passes the report of a lane to its head, unless that is gone.
    pub fn on_report(&mut self, now_us: u64, key: HeadKey, report: LaneReport) {
        self.drive(key, |hosted, commands| hosted.head.on_report(now_us, report, commands));
    }

    /// Tries to divide a head among these threads. It does nothing during an earlier attempt.
    pub fn divide(&mut self, now_us: u64, key: HeadKey, threads: Vec<usize>) {
        self.drive(key, |hosted, commands| {
            if hosted.head.pause_until_us().is_none() {
                hosted.routes.planned = threads;
                hosted.head.divide(now_us, hosted.routes.planned.len() as u8, commands);
            }
        });
    }

    /// Tries to make a divided head whole.
    pub fn join(&mut self, now_us: u64, key: HeadKey) {
        self.drive(key, |hosted, _| hosted.head.join(now_us));
    }

    /// Describes the heads that have had a request since the last call, or are divided.
    pub fn take_activity(&mut self) -> Vec<Activity> {
        let mut all = Vec::new();
        self.watched.retain(|key| {
            let Some(hosted) = self.heads.get_mut(key) else { return false };
            let demand = std::mem::take(&mut hosted.demand);
            let may_have_lanes = hosted.head.lanes() > 0 || hosted.head.pause_until_us().is_some();
            hosted.is_watched = may_have_lanes || demand.requests() > 0;
            if hosted.is_watched {
                all.push(Activity {
                    key: *key,
                    requests: demand.requests(),
                    depth: demand.depth(hosted.head.depth()),
                    lanes: hosted.routes.threads().take(hosted.head.lanes()).collect(),
                    may_have_lanes,
                });
            }
            hosted.is_watched
        });
        all
    }

    /// Calls `act` on a head if it exists, and queues the resulting commands, orders and timer.
    #[inline]
    fn drive(&mut self, key: HeadKey, act: impl FnOnce(&mut HostedHead, &mut Vec<HeadCommand>)) {
        let Some(hosted) = self.heads.get_mut(&key) else { return };
        act(hosted, &mut self.scratch);
        for command in self.scratch.drain(..) {
            self.commands.push_back((key, command));
        }
        if hosted.head.has_orders() {
            for order in hosted.head.take_orders() {
                self.post.order((key, hosted.volume), &mut hosted.routes, order);
            }
        }
        if let Some(at_us) = hosted.earlier_timer() {
            self.timers.push(Reverse((at_us, key)));
        }
    }

    /// Passes an event to every head.
    pub fn broadcast(&mut self, now_us: u64, event: &HeadEvent) {
        for key in self.heads.keys().copied().collect::<Vec<_>>() {
            self.dispatch(now_us, key, event.clone());
        }
    }

    /// Removes the oldest command that has not been executed, and returns it with its head.
    pub fn next_command(&mut self) -> Option<(HeadKey, HeadCommand)> {
        self.commands.pop_front()
    }

    pub fn is_settled(&self) -> bool {
        self.commands.is_empty()
    }

    /// Returns the earliest time at which `tick` may have work.
    pub fn next_deadline_us(&self) -> Option<u64> {
        self.timers.peek().map(|Reverse((at_us, _))| *at_us)
    }

    /// Fires the expired timers.
    pub fn tick(&mut self, now_us: u64) {
        // The loop is bounded. A timer that is set meanwhile can wait for the next iteration.
        for _ in 0..self.timers.len() {
            match self.timers.peek() {
                Some(&Reverse((at_us, key))) if at_us <= now_us => {
                    self.timers.pop();
                    self.fire_timer(now_us, key, at_us);
                }
                _ => return,
            }
        }
    }

    fn fire_timer(&mut self, now_us: u64, key: HeadKey, at_us: u64) {
        // A removed head leaves its timers in the heap.
        let Some(hosted) = self.heads.get_mut(&key) else { return };
        if hosted.timer_us == Some(at_us) {
            hosted.timer_us = None;
        }
        match hosted.head.next_deadline_us() {
            Some(due_us) if due_us <= now_us => self.dispatch(now_us, key, HeadEvent::Tick),
            _ => self.timers.extend(hosted.earlier_timer().map(|at_us| Reverse((at_us, key)))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::threads::io::tests::rig::head_config;

    #[test]
    fn timers_fire_for_a_waiting_head_but_not_for_a_removed_one() {
        let mut heads = HeadTable::default();
        heads.insert(NewHead { key: 7, config: head_config() }, Requester::Clients(PortKey(7)));
        assert_eq!(heads.next_deadline_us(), None);
        let mut now_us = 1;
        let op = ClientOp::Read { offset: 0, len: 4096 };
        heads.submit(now_us, 7, 1, op);
        for _ in 0..3 {
            let due_us = heads.next_deadline_us().expect("a request waits");
            assert!(due_us > now_us);
            assert_eq!(heads.heads[&7].head.next_deadline_us(), Some(due_us));
            now_us = due_us;
            heads.tick(now_us);
        }
        while heads.next_command().is_some() {}
        heads.remove(7);
        heads.tick(u64::MAX);
        assert_eq!(heads.next_deadline_us(), None);
    }
}
