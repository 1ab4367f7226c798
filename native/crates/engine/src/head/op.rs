//! Client requests: their state while sub-requests are in flight, and their completion.
//!
//! `split` creates the sub-requests of an [`Op`]. This module gathers their results, orders flushes
//! behind earlier writes, and fails all requests when the head stops.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Head;
use super::api::{ClientError, ClientReply, HeadCommand, HeadPhase, OpTrace, Segment};
use super::layers::Scope;
use super::sub_request::{Owner, SubRequest, Times};
use crate::common::Key;
use crate::cover::cover;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OpKind {
    Read,
    Write,
    Flush,
}

/// What a request does with its byte range.
#[derive(Clone, Debug)]
pub(super) enum Effect {
    Read,
    Map,
    Allocation(Scope),
    Data(Bytes),
    Zero,
}

impl Effect {
    /// Returns the layers that the request concerns.
    pub(super) fn scope(&self) -> Scope {
        match self {
            Self::Allocation(scope) => *scope,
            _ => Scope::All,
        }
    }
}

/// A client request in flight.
#[derive(Clone, Debug)]
pub(super) struct Op {
    pub(super) id: u64,
    pub(super) kind: OpKind,
    pub(super) offset: u64,
    pub(super) len: u64,
    /// The number of sub-requests that have not completed.
    pub(super) open: u32,
    /// Set while the request waits for extent lists. It is split with this effect once they have
    /// arrived.
    pub(super) deferred_effect: Option<Effect>,
    /// `Layers::ancestor_changes` when those lists were requested.
    pub(super) listed_under: u32,
    pub(super) error: Option<ClientError>,
    /// For a read, the result of each part.
    pub(super) parts: Vec<Vec<Segment>>,
    pub(super) trace: OpTrace,
    /// For a write, its generation in the [`FlushOrder`].
    pub(super) generation: u64,
}

impl Op {
    pub(super) fn new(id: u64, kind: OpKind, offset: u64, len: u64, now_us: u64) -> Self {
        let trace = OpTrace { arrived_us: now_us, ..OpTrace::default() };
        let (open, deferred_effect, error, parts, generation) = (0, None, None, vec![], 0);
        Self {
            id,
            kind,
            offset,
            len,
            open,
            deferred_effect,
            listed_under: 0,
            error,
            parts,
            trace,
            generation,
        }
    }

    /// Prepares for `parts` results. `holes` lists the parts that need no sub-request, each
    /// with its part number.
    pub(super) fn expect_parts(&mut self, parts: u32, holes: Vec<(u32, Segment)>) {
        self.open = parts - holes.len() as u32;
        self.trace.sub_requests += self.open;
        if self.kind == OpKind::Read {
            self.parts.resize_with(parts as usize, Vec::new);
            holes.into_iter().for_each(|(part, hole)| self.parts[part as usize].push(hole));
        }
    }

    /// Merges the timestamps of a completed sub-request into the trace.
    fn record_times(&mut self, times: &Times, pg: shoal_types::PgId) {
        let trace = &mut self.trace;
        trace.resends += times.resends;
        trace.sent_us = trace.sent_us.max(times.sent_us);
        if times.first_ack_us != 0
            && (trace.first_ack_us == 0 || times.first_ack_us < trace.first_ack_us)
        {
            trace.first_ack_us = times.first_ack_us;
        }
        if times.waited_us > trace.waited_us {
            (trace.waited_us, trace.waited_disk) = (times.waited_us, times.waited_disk);
        }
        if times.last_ack_us >= trace.last_ack_us {
            trace.last_ack_us = times.last_ack_us;
            trace.last_disk = times.last_disk;
            trace.last_pg = pg;
        }
    }

    fn reply(&mut self) -> ClientReply {
        match self.kind {
            OpKind::Read => {
                let mut parts = std::mem::take(&mut self.parts);
                match parts.len() {
                    1 => ClientReply::Read(parts.pop().expect("one part")),
                    _ => ClientReply::Read(parts.into_iter().flatten().collect()),
                }
            }
            OpKind::Write => ClientReply::Written,
            OpKind::Flush => ClientReply::Flushed,
        }
    }
}

impl Head {
    pub(super) fn on_flush(&mut self, op_id: u64) {
        let key = self.ops.insert(Op::new(op_id, OpKind::Flush, 0, 0, self.now_us));
        if self.flushes.flush_arrived(key) {
            self.finish_op(key);
        }
    }

    pub(super) fn refuse(&mut self, op_id: u64, error: ClientError) {
        let trace = OpTrace { arrived_us: self.now_us, ..OpTrace::default() };
        self.out.push(HeadCommand::Complete { op_id, result: Err(error), trace });
    }

    /// Completes a sub-request and releases its lock. Completes the client request if this was its
    /// last sub-request. For a read, `result` holds the data.
    pub(super) fn finish_sub_request(
        &mut self,
        key: Key,
        result: Result<Vec<Segment>, ClientError>,
    ) {
        self.leave_active(key);
        let sub = self.sub_requests.remove(key).expect("a sub-request completes once");
        let (op, part) = match sub.owner {
            Owner::Op { op, part } => (op, part),
            Owner::RollForward => return self.on_block_rolled(sub.pg),
            Owner::Sweep(part) => return self.on_sweep_part_done(key, &sub, part, result.err()),
        };
        self.unlock(key, &sub);
        self.ready.extend(self.discards.end(sub.pg, key));
        let pg = self.pgs[sub.pg].id;
        let entry = self.ops.get_mut(op).expect("the request outlives its sub-requests");
        entry.record_times(&sub.times, pg);
        match result {
            Ok(found) if entry.kind == OpKind::Read => entry.parts[part as usize] = found,
            Ok(_) => {}
            Err(error) => entry.error = entry.error.or(Some(error)),
        }
        entry.open -= 1;
        if entry.open > 0 {
            return;
        }
        match entry.deferred_effect.take().filter(|_| entry.error.is_none()) {
            Some(effect) if entry.listed_under != self.layers.ancestor_changes() => {
                self.list_extents(op, effect)
            }
            Some(effect) => self.split(op, &effect, true),
            None => self.finish_op(op),
        }
    }

    pub(super) fn unlock(&mut self, key: Key, sub: &SubRequest) {
        let mut freed = std::mem::take(&mut self.freed);
        self.locks.release(key, sub.block, sub.blocks, &mut freed);
        self.ready.extend(freed.drain(..));
        self.freed = freed;
    }

    pub(super) fn finish_op(&mut self, key: Key) {
        let mut op = self.ops.remove(key).expect("a request completes only once");
        let result = match op.error {
            Some(error) => Err(error),
            None => Ok(op.reply()),
        };
        self.out.push(HeadCommand::Complete { op_id: op.id, result, trace: op.trace });
        if op.kind == OpKind::Write {
            let mut done = Vec::new();
            self.flushes.write_done(op.generation, &mut done);
            done.into_iter().for_each(|flush| self.finish_op(flush));
        }
    }

    /// Fails all client requests with `error` in arrival order, and drops all work in progress.
    pub(super) fn fail_all(&mut self, error: ClientError) {
        let mut open: Vec<(u64, u64, OpTrace)> =
            self.ops.iter().map(|(_, op)| (op.trace.arrived_us, op.id, op.trace)).collect();
        open.sort_by_key(|(arrived, id, _)| (*arrived, *id));
        for (_, op_id, trace) in open {
            self.out.push(HeadCommand::Complete { op_id, result: Err(error), trace });
        }
        self.fail_held_requests(error);
        self.sent.clear();
        self.layers.stop();
        self.clear_requests();
    }

    /// Drops all client requests and sub-requests, without completing them.
    pub(super) fn clear_requests(&mut self) {
        self.ops.clear();
        self.sub_requests.clear();
        self.locks.clear();
        self.flushes.clear();
        self.ready.clear();
        self.discards.clear();
        self.retries.clear();
        self.starved.clear();
        self.to_settle.clear();
        self.confirm.clear();
    }

    /// Stops the head because a newer one exists. No request in flight can complete any more.
    pub(super) fn fence(&mut self, installed: shoal_types::HeadEpoch) {
        cover!("fenced by a newer head");
        self.phase = HeadPhase::Fenced;
        self.fail_all(ClientError::Fenced);
        self.out.push(HeadCommand::Fenced { installed });
    }
}

/// The writes that arrived between two flushes.
#[derive(Clone, Debug, Default)]
struct Generation {
    /// The number of these writes that are still in flight.
    open: u32,
    /// The flushes that arrived at the end of this generation.
    flushes: Vec<Key>,
}

/// Makes a flush wait for the writes that arrived before it, and for nothing else.
#[derive(Clone, Debug, Default)]
pub(super) struct FlushOrder {
    generations: VecDeque<Generation>,
    /// The number of the oldest generation in the queue.
    first: u64,
}

impl FlushOrder {
    /// Registers a write, and returns the generation to pass to `write_done`.
    pub(super) fn write_arrived(&mut self) -> u64 {
        if self.generations.is_empty() {
            self.generations.push_back(Generation::default());
        }
        let last = self.generations.len() - 1;
        self.generations[last].open += 1;
        self.first + last as u64
    }

    /// Registers the end of a write, and appends the flushes that this completes to `done`.
    pub(super) fn write_done(&mut self, generation: u64, done: &mut Vec<Key>) {
        self.generations[(generation - self.first) as usize].open -= 1;
        while self.generations.front().is_some_and(|g| g.open == 0) {
            let ended = self.generations.pop_front().expect("checked above");
            self.first += 1;
            done.extend(ended.flushes);
        }
    }

    /// Registers a flush. Returns `true` if it has nothing to wait for.
    pub(super) fn flush_arrived(&mut self, op: Key) -> bool {
        let Some(last) = self.generations.back_mut() else { return true };
        last.flushes.push(op);
        self.generations.push_back(Generation::default());
        false
    }

    pub(super) fn clear(&mut self) {
        *self = Self { generations: VecDeque::new(), first: self.first };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flush_waits_for_earlier_writes_only() {
        let mut order = FlushOrder::default();
        let mut done = Vec::new();
        assert!(order.flush_arrived(Key(9)));
        let a = order.write_arrived();
        let b = order.write_arrived();
        assert!(!order.flush_arrived(Key(1)));
        let c = order.write_arrived();
        assert!(!order.flush_arrived(Key(2)));
        assert!(!order.flush_arrived(Key(3)));
        order.write_done(c, &mut done);
        order.write_done(b, &mut done);
        assert!(done.is_empty());
        order.write_done(a, &mut done);
        assert_eq!(done, [Key(1), Key(2), Key(3)]);
        assert!(order.flush_arrived(Key(4)));
    }
}
