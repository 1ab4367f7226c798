//! Runs the lanes of divided volumes on the I/O threads (docs/internals/lanes.md).
//!
//! A volume's head stays on its home thread, in the [`HeadTable`](super::heads::HeadTable). The [`Balancer`]
//! of that thread decides when to divide it, the [`LanePost`] carries its messages, and the [`LaneTable`] of
//! each thread runs the lanes that have arrived there.

mod balancer;
mod loan;
mod policy;
mod post;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use shoal_engine::head::{BareRequest, HeadCommand, HeadEvent, Instruction, Lane};
use shoal_types::VolumeId;
use shoal_types::buffer::BufferPool;

use super::HeadKey;
use crate::os::clock::ThreadClock;
use crate::ring::Sender;
use crate::threads::io::IoMessage;

pub(super) use balancer::Balancer;
pub use loan::{ClientMemory, Lender, Loan};
pub(super) use policy::Demand;
pub use policy::Forced;
pub use post::LaneMessage;
pub(super) use post::{LanePost, LaneRoutes, is_lane};

/// What an I/O thread needs in order to divide its volumes.
#[derive(Clone, Default)]
pub struct LaneSettings {
    /// This thread's position in `threads`.
    pub thread: usize,
    /// The inboxes of all I/O threads.
    pub threads: Vec<Sender<IoMessage>>,
    /// The clocks of their processor times, once all have started.
    pub clocks: Arc<OnceLock<Vec<ThreadClock>>>,
    /// For each thread, the time until which it counts as serving a light volume.
    pub light_until_us: Arc<[AtomicU64]>,
    /// The most lanes of one volume; 0 if no volume is divided.
    pub lanes_max: u8,
    pub forced: Option<Forced>,
}

/// The head for which a lane works.
#[derive(Clone, Copy)]
pub struct Front {
    pub thread: usize,
    pub key: HeadKey,
    pub volume: VolumeId,
}

struct HostedLane {
    front: Front,
    lane: Box<Lane>,
    /// The loans of its reads in flight, by the lane's ID for them.
    reads: BTreeMap<u64, Loan>,
}

/// The lanes that run on one thread, by key. A thread has at most one for each busy volume.
#[derive(Default)]
pub(super) struct LaneTable {
    lanes: BTreeMap<HeadKey, HostedLane>,
    /// The commands that lanes have issued and the thread has not executed yet.
    commands: VecDeque<(HeadKey, Front, HeadCommand)>,
    scratch: Vec<HeadCommand>,
}

impl LaneTable {
    pub fn start(
        &mut self,
        now_us: u64,
        key: HeadKey,
        front: Front,
        lane: Box<Lane>,
        post: &mut LanePost,
    ) {
        self.lanes.insert(key, HostedLane { front, lane, reads: BTreeMap::new() });
        self.dispatch(now_us, key, HeadEvent::Tick, post);
    }

    /// Passes an event of this thread to a lane. Does nothing if the lane is gone.
    pub fn dispatch(&mut self, now_us: u64, key: HeadKey, event: HeadEvent, post: &mut LanePost) {
        self.drive(key, post, |lane, commands| lane.handle(now_us, event, commands));
    }

    /// Passes a member's reply to a lane, after the thread's own work has delayed it by `own_delay_us`.
    pub fn on_reply(
        &mut self,
        now_us: u64,
        key: HeadKey,
        reply: HeadEvent,
        own_delay_us: u64,
        post: &mut LanePost,
    ) {
        self.drive(key, post, |lane, commands| {
            lane.set_own_delay_us(own_delay_us);
            lane.handle(now_us, reply, commands);
        });
    }

    pub fn instruct(
        &mut self,
        now_us: u64,
        key: HeadKey,
        instruction: Instruction,
        post: &mut LanePost,
    ) {
        self.drive(key, post, |lane, commands| lane.obey(now_us, instruction, commands));
    }

    /// Passes a lent request to a lane. The data of a write is copied now, and that of a read when it ends.
    pub fn borrow(
        &mut self,
        now_us: u64,
        key: HeadKey,
        (request, loan): (BareRequest, Loan),
        pool: &BufferPool,
        post: &mut LanePost,
    ) {
        let Some(hosted) = self.lanes.get_mut(&key) else { return };
        if !loan.transfer.is_write {
            hosted.reads.insert(request.id(), loan);
            self.instruct(now_us, key, request.into_instruction(None), post);
        } else if let Some(data) = loan.take(pool) {
            self.instruct(now_us, key, request.into_instruction(Some(data)), post);
        } else {
            self.drive(key, post, |lane, _| lane.refuse(&request));
        }
    }

    fn drive(
        &mut self,
        key: HeadKey,
        post: &mut LanePost,
        act: impl FnOnce(&mut Lane, &mut Vec<HeadCommand>),
    ) {
        let Some(HostedLane { front, lane, reads }) = self.lanes.get_mut(&key) else { return };
        act(lane, &mut self.scratch);
        self.commands.extend(self.scratch.drain(..).map(|command| (key, *front, command)));
        for mut report in lane.take_reports() {
            if let Some((id, result)) = report.result_mut()
                && let Some(loan) = reads.remove(&id)
            {
                loan.deliver(result);
            }
            post.report(*front, report);
        }
        if lane.has_ended() {
            self.lanes.remove(&key);
        }
    }

    /// Passes an event of this thread to every lane.
    pub fn broadcast(&mut self, now_us: u64, event: &HeadEvent, post: &mut LanePost) {
        for key in self.lanes.keys().copied().collect::<Vec<_>>() {
            self.dispatch(now_us, key, event.clone(), post);
        }
    }

    /// Removes the oldest command that has not been executed, and returns it with its lane.
    pub fn next_command(&mut self) -> Option<(HeadKey, Front, HeadCommand)> {
        self.commands.pop_front()
    }

    pub fn is_settled(&self) -> bool {
        self.commands.is_empty()
    }

    pub fn next_deadline_us(&self) -> Option<u64> {
        if self.lanes.is_empty() {
            return None;
        }
        self.lanes.values().filter_map(|hosted| hosted.lane.next_deadline_us()).min()
    }

    /// Fires the expired timers.
    pub fn tick(&mut self, now_us: u64, post: &mut LanePost) {
        if self.next_deadline_us().is_none_or(|due_us| due_us > now_us) {
            return;
        }
        let is_due = |hosted: &HostedLane| {
            hosted.lane.next_deadline_us().is_some_and(|at_us| at_us <= now_us)
        };
        let due = self.lanes.iter().filter(|(_, hosted)| is_due(hosted)).map(|(key, _)| *key);
        for key in due.collect::<Vec<_>>() {
            self.dispatch(now_us, key, HeadEvent::Tick, post);
        }
    }
}
