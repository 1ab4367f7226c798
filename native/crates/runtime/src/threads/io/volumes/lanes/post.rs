//! Carries the messages between divided heads and their lanes, in one batch for each thread and event-loop
//! iteration. A mailbox keeps the order of one sender, as the lanes require.

use std::sync::Arc;

use shoal_engine::head::{BareRequest, Instruction, Lane, LaneOrder, LaneReport};
use shoal_types::VolumeId;

use super::{Front, LaneSettings, Loan};
use crate::ring::{Reactor, Sender, Tag};
use crate::threads::io::IoMessage;
use crate::threads::io::volumes::{CacheDevice, HeadKey};

/// The bit that distinguishes the key of a lane from that of a head. The index of the thread that has
/// created the lane follows from `THREAD_SHIFT` on, above that thread's counter.
const LANE_BIT: u64 = 1 << 62;
const THREAD_SHIFT: u32 = 48;

/// Returns whether the owner of a request is a lane.
pub fn is_lane(key: HeadKey) -> bool {
    key & LANE_BIT != 0
}

/// A message between a divided head and one of its lanes.
pub enum LaneMessage {
    /// `cache` is the device that the head's thread was using.
    Start {
        key: HeadKey,
        front: Front,
        lane: Box<Lane>,
        cache: Option<Arc<CacheDevice>>,
    },
    Instruct {
        key: HeadKey,
        instruction: Instruction,
    },
    Lend {
        key: HeadKey,
        request: BareRequest,
        loan: Loan,
    },
    Report {
        head: HeadKey,
        report: LaneReport,
    },
}

/// Where the lanes of one head run.
#[derive(Default)]
pub struct LaneRoutes {
    /// The threads for the next division, one for each lane.
    pub planned: Vec<usize>,
    /// The thread and the key of each lane of the latest division.
    started: Vec<(usize, HeadKey)>,
}

impl LaneRoutes {
    pub fn threads(&self) -> impl Iterator<Item = usize> {
        self.started.iter().map(|(thread, _)| *thread)
    }
}

/// The messages that one thread has yet to send to lanes and their heads.
#[derive(Default)]
pub struct LanePost {
    thread: usize,
    /// The inbox of each thread, and the batch for it.
    outboxes: Vec<(Sender<IoMessage>, Vec<LaneMessage>)>,
    has_messages: bool,
    lanes_started: u64,
    /// The cache device of this thread.
    pub cache: Option<Arc<CacheDevice>>,
}

impl LanePost {
    pub fn new(settings: &LaneSettings) -> Self {
        let outboxes = settings.threads.iter().map(|inbox| (inbox.clone(), Vec::new())).collect();
        Self { thread: settings.thread, outboxes, ..Self::default() }
    }

    /// Queues an order of the head `key` for its lane with this index.
    pub fn order(
        &mut self,
        (key, volume): (HeadKey, VolumeId),
        routes: &mut LaneRoutes,
        (index, order): (u8, LaneOrder),
    ) {
        let index = usize::from(index);
        match order {
            LaneOrder::Start(lane) => {
                let front = Front { thread: self.thread, key, volume };
                self.lanes_started += 1;
                let key = LANE_BIT | (self.thread as u64) << THREAD_SHIFT | self.lanes_started;
                let thread = routes.planned[index];
                routes.started.truncate(index);
                routes.started.push((thread, key));
                self.push(
                    thread,
                    LaneMessage::Start { key, front, lane, cache: self.cache.clone() },
                );
            }
            LaneOrder::Instruct(instruction) => {
                let (thread, key) = routes.started[index];
                self.push(thread, LaneMessage::Instruct { key, instruction });
            }
        }
    }

    /// Queues a lent request for the lane with this index.
    pub fn lend(&mut self, routes: &LaneRoutes, (index, request): (u8, BareRequest), loan: Loan) {
        let (thread, key) = routes.started[usize::from(index)];
        self.push(thread, LaneMessage::Lend { key, request, loan });
    }

    /// Queues the report of a lane for its head.
    pub fn report(&mut self, front: Front, report: LaneReport) {
        self.push(front.thread, LaneMessage::Report { head: front.key, report });
    }

    fn push(&mut self, thread: usize, message: LaneMessage) {
        self.has_messages = true;
        self.outboxes[thread].1.push(message);
    }

    /// Returns whether `other` is the cache device of this thread.
    pub fn has_cache(&self, other: Option<&Arc<CacheDevice>>) -> bool {
        self.cache.as_ref().map(Arc::as_ptr) == other.map(Arc::as_ptr)
    }

    /// Sends the batches. The commands of the lanes must have been executed, so that the cache is current
    /// before a client or a joined head can use it.
    pub fn flush(&mut self, reactor: &mut Reactor<Tag>) {
        if !std::mem::take(&mut self.has_messages) {
            return;
        }
        for (inbox, batch) in self.outboxes.iter_mut().filter(|(_, batch)| !batch.is_empty()) {
            let next = Vec::with_capacity(batch.len());
            reactor.wake(inbox.post([IoMessage::Lanes(std::mem::replace(batch, next))]));
        }
    }
}
