//! The heads of one I/O thread, and their timers. An event-loop iteration visits only the heads
//! that have work, so a thousand idle volumes do not slow down an active one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use shoal_engine::head::{HeadCommand, HeadEvent};

use super::HeadKey;
use super::hosted_head::HostedHead;

/// The heads of one thread, by key.
#[derive(Default)]
pub struct HeadTable {
    heads: BTreeMap<HeadKey, HostedHead>,
    /// The commands that heads have issued and the thread has not executed yet.
    pub commands: VecDeque<(HeadKey, HeadCommand)>,
    /// The pending timers. A postponed deadline keeps its old timer, so that a request does not
    /// have to update the heap.
    timers: BinaryHeap<Reverse<(u64, HeadKey)>>,
    scratch: Vec<HeadCommand>,
}

impl HeadTable {
    pub fn insert(&mut self, key: HeadKey, hosted: HostedHead) {
        self.heads.insert(key, hosted);
    }

    pub fn remove(&mut self, key: HeadKey) {
        self.heads.remove(&key);
    }

    pub fn has(&self, key: HeadKey) -> bool {
        self.heads.contains_key(&key)
    }

    pub fn get(&self, key: HeadKey) -> Option<&HostedHead> {
        self.heads.get(&key)
    }

    pub fn iter(&self) -> impl Iterator<Item = (HeadKey, &HostedHead)> {
        self.heads.iter().map(|(key, hosted)| (*key, hosted))
    }

    pub fn rename(&mut self, key: HeadKey, name: String) {
        if let Some(hosted) = self.heads.get_mut(&key) {
            hosted.meter.name = name;
        }
    }

    /// Passes an event to a head and queues its commands. Does nothing if the head is gone.
    pub fn dispatch(&mut self, now_us: u64, key: HeadKey, event: HeadEvent) {
        let Some(hosted) = self.heads.get_mut(&key) else { return };
        hosted.head.handle(now_us, event, &mut self.scratch);
        self.commands.extend(self.scratch.drain(..).map(|command| (key, command)));
        self.timers.extend(hosted.earlier_timer().map(|at_us| Reverse((at_us, key))));
    }

    /// Passes an event to every head.
    pub fn broadcast(&mut self, now_us: u64, event: &HeadEvent) {
        for key in self.heads.keys().copied().collect::<Vec<_>>() {
            self.dispatch(now_us, key, event.clone());
        }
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
        let Some(hosted) = self.heads.get_mut(&key) else { return };
        hosted.timer_us.take_if(|timer_us| *timer_us == at_us);
        match hosted.head.next_deadline_us() {
            Some(due_us) if due_us <= now_us => self.dispatch(now_us, key, HeadEvent::Tick),
            _ => self.timers.extend(hosted.earlier_timer().map(|at_us| Reverse((at_us, key)))),
        }
    }
}
