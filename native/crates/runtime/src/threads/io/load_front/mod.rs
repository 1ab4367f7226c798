//! Requests that the thread makes up by itself: how fast a head is, without the connection and the
//! work of a client. One load at a time.
//!
//! NO WRITE OF A LOAD FOLLOWS A REQUEST OF A USER: one that writes ends as soon as its volume has a
//! user. What it has in flight by then the head finishes before whatever overlaps it.

mod request;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use shoal_engine::head::{ClientError, ClientOp, ClientReply};
use shoal_types::buffer::AlignedBuf;

pub use request::{Load, LoadError, LoadReport, LoadRequest};

use super::action::{Completed, FrontAction};
use super::{HeadKey, OpKind};
use crate::metrics::Latencies;
use crate::os::random;

/// Marks the operations of this front end; slab keys of the others stay far below it.
const OP_MARK: u64 = 1 << 62;
/// The slot of an operation; the operations of one run have all other bits in common.
const SLOT_MASK: u64 = 0xffff;
/// How long the last answers are waited for.
const PATIENCE_US: u64 = 10_000_000;

#[derive(Default)]
pub struct LoadFront {
    run: Option<Run>,
    runs: u64,
}

struct Run {
    order: LoadRequest,
    /// Its operations, but for their slots.
    ops: u64,
    /// What every write writes.
    data: Bytes,
    started_us: u64,
    /// No request is made from then on.
    end_us: u64,
    /// (when, offset) of the request that each slot has in flight.
    slots: Vec<(u64, u64)>,
    in_flight: u32,
    places: Places,
    latencies: Latencies,
    failed: Option<LoadError>,
}

/// Where requests go.
struct Places {
    count: u64,
    is_random: bool,
    state: u64,
}

impl Places {
    fn next(&mut self) -> u64 {
        if !self.is_random {
            self.state += 1;
            return (self.state - 1) % self.count;
        }
        // xorshift64: places have to differ, no more.
        self.state ^= self.state << 13;
        self.state ^= self.state >> 7;
        self.state ^= self.state << 17;
        self.state % self.count
    }
}

impl LoadFront {
    /// Is this operation one of a load?
    pub fn owns(op_id: u64) -> bool {
        op_id & OP_MARK != 0
    }

    /// `has_head`: this thread has its head.
    pub fn start(
        &mut self,
        mut order: LoadRequest,
        has_head: bool,
        now_us: u64,
        actions: &mut Vec<FrontAction>,
    ) {
        if self.run.is_some() {
            return order.answer(Err(LoadError::Busy));
        }
        if !has_head {
            return order.answer(Err(LoadError::Failed(ClientError::Closed)));
        }
        let load = order.load;
        let mut data = AlignedBuf::zeroed(load.block_bytes as usize);
        random::fill(&mut data);
        let places = Places {
            count: load.size_bytes / u64::from(load.block_bytes),
            is_random: load.is_random,
            state: if load.is_random { random::number() } else { 0 },
        };
        self.runs += 1;
        let run = self.run.insert(Run {
            order,
            ops: OP_MARK | (self.runs * (SLOT_MASK + 1)),
            data: data.freeze(),
            started_us: now_us,
            end_us: now_us + u64::from(load.seconds) * 1_000_000,
            slots: vec![(0, 0); load.depth as usize],
            in_flight: 0,
            places,
            latencies: Latencies::default(),
            failed: None,
        });
        (0..load.depth as usize).for_each(|slot| run.ask(slot, now_us, actions));
    }

    /// The head that is written to.
    pub fn writes_to(&self) -> Option<HeadKey> {
        let run = self.run.as_ref().filter(|run| run.order.load.writes && run.failed.is_none())?;
        Some(run.order.head)
    }

    /// The volume has a user.
    pub fn give_way(&mut self, now_us: u64) {
        if let Some(run) = &mut self.run {
            run.fail(LoadError::InUse, now_us);
        }
    }

    /// Is this an operation of a load that failed before the head was asked for it?
    pub fn is_void(&self, op_id: u64) -> bool {
        let of = |run: &&Run| run.ops == op_id & !SLOT_MASK;
        Self::owns(op_id) && self.run.as_ref().filter(of).is_none_or(|run| run.failed.is_some())
    }

    /// A head finished, or was not asked. None: the load ended with its head before.
    pub fn complete(
        &mut self,
        op_id: u64,
        result: Result<ClientReply, ClientError>,
        now_us: u64,
        actions: &mut Vec<FrontAction>,
    ) -> Option<Completed> {
        let run = self.run.as_mut().filter(|run| run.ops == op_id & !SLOT_MASK)?;
        let slot = (op_id & SLOT_MASK) as usize;
        let (sent_us, offset) = run.slots[slot];
        run.in_flight -= 1;
        match result {
            Ok(_) => run.latencies.record(now_us - sent_us),
            Err(error) => run.fail(LoadError::Failed(error), now_us),
        }
        let (load, kind) = (run.order.load, run.kind());
        if run.goes_on(now_us) {
            run.ask(slot, now_us, actions);
        } else if run.in_flight == 0 {
            let mut run = self.run.take().expect("seen above");
            run.answer(now_us);
        }
        Some(Completed { kind, offset, length: u64::from(load.block_bytes) })
    }

    /// When `tick` has something to do.
    pub fn next_deadline_us(&self) -> Option<u64> {
        let run = self.run.as_ref().filter(|run| !run.order.is_answered())?;
        Some(run.end_us + PATIENCE_US)
    }

    /// A head may hold requests for as long as it likes; nobody waits that long for figures.
    pub fn tick(&mut self, now_us: u64) {
        if self.next_deadline_us().is_some_and(|at| at <= now_us) {
            self.run.as_mut().expect("has a deadline").answer(now_us);
        }
    }

    /// No answer comes any more.
    pub fn head_gone(&mut self, head: HeadKey, now_us: u64) {
        if let Some(mut run) = self.run.take_if(|run| run.order.head == head) {
            run.fail(LoadError::Failed(ClientError::Closed), now_us);
            run.answer(now_us);
        }
    }
}

impl Run {
    fn goes_on(&self, now_us: u64) -> bool {
        self.failed.is_none() && now_us < self.end_us && !self.order.is_forsaken()
    }

    /// The first reason counts.
    fn fail(&mut self, why: LoadError, now_us: u64) {
        self.failed.get_or_insert(why);
        self.end_us = self.end_us.min(now_us);
    }

    fn kind(&self) -> OpKind {
        if self.order.load.writes { OpKind::Write } else { OpKind::Read }
    }

    fn ask(&mut self, slot: usize, now_us: u64, actions: &mut Vec<FrontAction>) {
        let len = self.order.load.block_bytes;
        let offset = self.places.next() * u64::from(len);
        let op = match self.kind() {
            OpKind::Write => ClientOp::Write { offset, data: self.data.clone() },
            _ => ClientOp::Read { offset, len },
        };
        self.slots[slot] = (now_us, offset);
        self.in_flight += 1;
        let op_id = slot as u64 | self.ops;
        actions.push(FrontAction::Ask { head: self.order.head, op_id, op });
    }

    fn answer(&mut self, now_us: u64) {
        let elapsed_us = now_us - self.started_us;
        self.order.answer(match self.failed {
            Some(why) => Err(why),
            None if self.in_flight > 0 => Err(LoadError::Unanswered(self.in_flight)),
            None => Ok(LoadReport::new(&self.latencies, elapsed_us)),
        });
    }
}
