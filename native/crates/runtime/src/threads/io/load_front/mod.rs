//! The built-in load generator, which measures a head without the overhead of a client and its
//! connection. Each I/O thread runs at most one load at a time.
//!
//! A load's write must never follow a user's request, so a write load ends as soon as its volume
//! has a user. The head completes the writes already in flight before any request that overlaps
//! them.

mod request;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use shoal_engine::head::{ClientError, ClientOp, ClientReply};
use shoal_types::buffer::AlignedBuf;
use shoal_types::rng::SeededRng;

pub use request::{Load, LoadError, LoadReport, LoadRequest};

use super::action::{Completed, FrontAction};
use super::{HeadKey, OpKind};
use crate::metrics::Latencies;
use crate::os::random;

/// The bit that marks this front end's operation IDs. The others' slab keys stay far below it.
const OP_MARK: u64 = 1 << 62;
/// The bits of an operation ID that hold its slot. All other bits are constant within a run.
const SLOT_MASK: u64 = 0xffff;
/// How long after the end of a run its outstanding completions are awaited.
const DRAIN_TIMEOUT_US: u64 = 10_000_000;

/// The load generator of one I/O thread.
#[derive(Default)]
pub struct LoadFront {
    run: Option<Run>,
    runs: u64,
}

struct Run {
    request: LoadRequest,
    /// The bits that all operation IDs of this run share.
    ops: u64,
    /// The payload of every write.
    data: Bytes,
    started_us: u64,
    /// No further request is issued from this time on.
    end_us: u64,
    /// The submission time and offset of each slot's request in flight.
    slots: Vec<(u64, u64)>,
    in_flight: u32,
    positions: Positions,
    latencies: Latencies,
    failed: Option<LoadError>,
}

/// Generates the positions of requests, in units of the request size.
struct Positions {
    count: u64,
    /// `None` for a sequential load.
    rng: Option<SeededRng>,
    issued: u64,
}

impl Positions {
    fn next(&mut self) -> u64 {
        self.issued += 1;
        match &mut self.rng {
            Some(rng) => rng.below(self.count),
            None => (self.issued - 1) % self.count,
        }
    }
}

impl LoadFront {
    /// Returns whether the operation belongs to a load.
    pub fn owns(op_id: u64) -> bool {
        op_id & OP_MARK != 0
    }

    /// Starts a load, or fails it if another one is running or this thread lacks its head.
    pub fn start(
        &mut self,
        mut request: LoadRequest,
        has_head: bool,
        now_us: u64,
        actions: &mut Vec<FrontAction>,
    ) {
        if self.run.is_some() {
            return request.answer(Err(LoadError::Busy));
        }
        if !has_head {
            return request.answer(Err(LoadError::Failed(ClientError::Closed)));
        }
        let load = request.load;
        let mut data = AlignedBuf::zeroed(load.block_bytes as usize);
        random::fill(&mut data);
        let positions = Positions {
            count: load.size_bytes / u64::from(load.block_bytes),
            rng: load.is_random.then(|| SeededRng::new(random::number())),
            issued: 0,
        };
        self.runs += 1;
        let run = self.run.insert(Run {
            request,
            ops: OP_MARK | (self.runs * (SLOT_MASK + 1)),
            data: data.freeze(),
            started_us: now_us,
            end_us: now_us + u64::from(load.seconds) * 1_000_000,
            slots: vec![(0, 0); load.depth as usize],
            in_flight: 0,
            positions,
            latencies: Latencies::default(),
            failed: None,
        });
        (0..load.depth as usize).for_each(|slot| run.submit(slot, now_us, actions));
    }

    /// Returns the head that a running load is writing to, if any.
    pub fn writes_to(&self) -> Option<HeadKey> {
        let run =
            self.run.as_ref().filter(|run| run.request.load.writes && run.failed.is_none())?;
        Some(run.request.head)
    }

    /// Ends the load because its volume now has a user.
    pub fn yield_to_user(&mut self, now_us: u64) {
        if let Some(run) = &mut self.run {
            run.fail(LoadError::InUse, now_us);
        }
    }

    /// Returns whether the operation belongs to a failed or finished load, and must not be
    /// submitted.
    pub fn is_obsolete(&self, op_id: u64) -> bool {
        let of = |run: &&Run| run.ops == op_id & !SLOT_MASK;
        Self::owns(op_id) && self.run.as_ref().filter(of).is_none_or(|run| run.failed.is_some())
    }

    /// Handles a completed or rejected operation. Returns `None` if its load has already ended.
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
        let (load, kind) = (run.request.load, run.kind());
        if run.should_continue(now_us) {
            run.submit(slot, now_us, actions);
        } else if run.in_flight == 0 {
            let mut run = self.run.take().expect("seen above");
            run.answer(now_us);
        }
        Some(Completed { kind, offset, length: u64::from(load.block_bytes) })
    }

    /// Returns when `tick` has work.
    pub fn next_deadline_us(&self) -> Option<u64> {
        let run = self.run.as_ref().filter(|run| !run.request.is_answered())?;
        Some(run.end_us + DRAIN_TIMEOUT_US)
    }

    /// Reports the result once the drain timeout expires, since a head can hold requests forever.
    pub fn tick(&mut self, now_us: u64) {
        if self.next_deadline_us().is_some_and(|at| at <= now_us) {
            self.run.as_mut().expect("has a deadline").answer(now_us);
        }
    }

    /// Fails the load if it runs on `head`, which will complete no more operations.
    pub fn head_removed(&mut self, head: HeadKey, now_us: u64) {
        if let Some(mut run) = self.run.take_if(|run| run.request.head == head) {
            run.fail(LoadError::Failed(ClientError::Closed), now_us);
            run.answer(now_us);
        }
    }
}

impl Run {
    fn should_continue(&self, now_us: u64) -> bool {
        self.failed.is_none() && now_us < self.end_us && !self.request.is_cancelled()
    }

    /// Stops issuing requests. Only the first error is kept.
    fn fail(&mut self, why: LoadError, now_us: u64) {
        self.failed.get_or_insert(why);
        self.end_us = self.end_us.min(now_us);
    }

    fn kind(&self) -> OpKind {
        if self.request.load.writes { OpKind::Write } else { OpKind::Read }
    }

    fn submit(&mut self, slot: usize, now_us: u64, actions: &mut Vec<FrontAction>) {
        let len = self.request.load.block_bytes;
        let offset = self.positions.next() * u64::from(len);
        let op = match self.kind() {
            OpKind::Write => ClientOp::Write { offset, data: self.data.clone() },
            _ => ClientOp::Read { offset, len },
        };
        self.slots[slot] = (now_us, offset);
        self.in_flight += 1;
        let op_id = slot as u64 | self.ops;
        actions.push(FrontAction::Submit { head: self.request.head, op_id, op });
    }

    fn answer(&mut self, now_us: u64) {
        let elapsed_us = now_us - self.started_us;
        self.request.answer(match self.failed {
            Some(why) => Err(why),
            None if self.in_flight > 0 => Err(LoadError::Unanswered(self.in_flight)),
            None => Ok(LoadReport::new(&self.latencies, elapsed_us)),
        });
    }
}
