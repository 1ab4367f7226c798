//! Splits the requests of a divided volume among its lanes, and joins their results.
//!
//! A read or a write is split where the lane of its extents changes. A discard or a block status can span
//! the whole volume, so every lane that has an extent in it receives the whole range, and skips the extents
//! of the others. A flush stays here.

use std::ops::Range;

use shoal_types::{BLOCK_BYTES, VolumeId, placement_hash};

use super::api::{BareRequest, Directive, Instruction, LaneOrder, Part, Transfer};
use crate::client::{ClientError, ClientOp, ClientReply, OpKind, OpResult, Segment};
use crate::common::{Key, Slab};
use crate::head::admission::FlushOrder;
use crate::head::context::{Context, Share};
use crate::head::layers::Gated;
use crate::head::{HeadCommand, OpTrace};

const BLOCK: u64 = BLOCK_BYTES as u64;

/// A client request whose parts the lanes are serving.
#[derive(Debug)]
struct Routed {
    op_id: u64,
    kind: OpKind,
    /// The generation of a write or a discard in the `FlushOrder`.
    generation: Option<u64>,
    parts: u32,
    /// The number of parts without a result.
    open: u32,
    /// The segments of each part of a read or a block status, if it has several parts.
    answers: Vec<Vec<Segment>>,
    /// The first error of a part.
    error: Option<ClientError>,
    trace: OpTrace,
}

/// The requests of a divided volume that are in flight.
#[derive(Debug)]
pub(super) struct Router {
    share: Share,
    volume: VolumeId,
    extent_bytes: u64,
    ops: Slab<Routed>,
    /// The request and the position of each part. A lane knows a part by its key.
    parts: Slab<(Key, u32)>,
    flushes: FlushOrder,
}

impl Router {
    /// Creates the router for the front that has this context.
    pub(super) fn new(cx: &Context) -> Self {
        Self {
            share: cx.pgs.share().expect("the head is divided"),
            volume: cx.pgs.placement(0).volume,
            extent_bytes: cx.extents.extent_bytes(),
            ops: Slab::default(),
            parts: Slab::default(),
            flushes: FlushOrder::default(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.ops.len()
    }

    pub(super) fn parts(&self) -> usize {
        self.parts.len()
    }

    pub(super) fn oldest_arrived_us(&self) -> Option<u64> {
        self.ops.iter().map(|(_, op)| op.trace.arrived_us).min()
    }

    /// Sends the parts of a request to their lanes.
    pub(super) fn submit(
        &mut self,
        Gated { op_id, op, throttled_us }: Gated,
        cx: &mut Context,
        orders: &mut Vec<(u8, LaneOrder)>,
        commands: &mut Vec<HeadCommand>,
    ) {
        let kind = op.kind();
        let range = op.range();
        let trace = OpTrace { arrived_us: cx.env.now_us, throttled_us, ..OpTrace::default() };
        let key = self.open(op_id, kind, op.is_write(), trace);
        if kind == OpKind::Flush {
            if self.flushes.flush_arrived(key) {
                self.complete(key, Ok(ClientReply::Flushed), commands);
            }
        } else if range.is_empty() || range.end > cx.size_bytes {
            // Any lane answers it without I/O. No part of a request beyond the end may take effect.
            self.send(key, 0, op, false, orders);
        } else if matches!(kind, OpKind::Zero | OpKind::Status) {
            let lanes = self.lanes_in(range);
            for lane in (0..self.share.lanes).filter(|lane| lanes >> lane & 1 == 1) {
                self.send(key, lane, op.clone(), false, orders);
            }
        } else {
            let is_scan = kind == OpKind::Read && note_read(range, cx);
            self.split(key, op, is_scan, orders);
        }
    }

    /// Returns the lane of a transfer that lies within one extent of the volume.
    pub(super) fn sole_lane(&self, transfer: Transfer, cx: &Context) -> Option<u8> {
        let Range { start, end } = transfer.range();
        let is_inside = start < end && end <= cx.size_bytes;
        (is_inside && start / self.extent_bytes == (end - 1) / self.extent_bytes)
            .then(|| self.lane_at(start))
    }

    /// Like [`Self::submit`], for a transfer that has a [`Self::sole_lane`]. The caller sends it there.
    pub(super) fn submit_bare(
        &mut self,
        op_id: u64,
        transfer: Transfer,
        cx: &mut Context,
    ) -> BareRequest {
        let kind = if transfer.is_write { OpKind::Write } else { OpKind::Read };
        let trace = OpTrace { arrived_us: cx.env.now_us, ..OpTrace::default() };
        let key = self.open(op_id, kind, transfer.is_write, trace);
        let is_scan = !transfer.is_write && note_read(transfer.range(), cx);
        let (id, arrived_us) = self.add_part(key);
        BareRequest { id, transfer, arrived_us, is_scan }
    }

    fn open(&mut self, op_id: u64, kind: OpKind, is_write: bool, trace: OpTrace) -> Key {
        self.ops.insert(Routed {
            op_id,
            kind,
            generation: is_write.then(|| self.flushes.write_arrived()),
            parts: 0,
            open: 0,
            answers: Vec::new(),
            error: None,
            trace,
        })
    }

    /// Returns the ID of a new part of a request, and the time at which the request arrived.
    fn add_part(&mut self, key: Key) -> (u64, u64) {
        let routed = self.ops.get_mut(key).expect("the request is in flight");
        let id = self.parts.insert((key, routed.parts)).0;
        routed.parts += 1;
        routed.open += 1;
        (id, routed.trace.arrived_us)
    }

    fn split(&mut self, key: Key, op: ClientOp, is_scan: bool, orders: &mut Vec<(u8, LaneOrder)>) {
        let Range { start, end } = op.range();
        let mut at = start;
        while at < end {
            let lane = self.lane_at(at);
            let mut stop = (at + 1).next_multiple_of(self.extent_bytes);
            while stop < end && self.lane_at(stop) == lane {
                stop += self.extent_bytes;
            }
            let stop = stop.min(end);
            if (at, stop) == (start, end) {
                return self.send(key, lane, op, is_scan, orders);
            }
            let piece = match &op {
                ClientOp::Write { data, .. } => {
                    let data = data.slice((at - start) as usize..(stop - start) as usize);
                    ClientOp::Write { offset: at, data }
                }
                _ => ClientOp::Read { offset: at, len: (stop - at) as u32 },
            };
            self.send(key, lane, piece, is_scan, orders);
            at = stop;
        }
    }

    fn lane_at(&self, offset: u64) -> u8 {
        let extent = offset / self.extent_bytes;
        self.share.lane_of(placement_hash::pg_index(self.volume, extent, self.share.pg_count))
    }

    /// Returns one bit for each lane that has an extent in the range.
    fn lanes_in(&self, bytes: Range<u64>) -> u32 {
        let all = (1 << self.share.lanes) - 1;
        let mut lanes = 0;
        let mut at = bytes.start;
        while at < bytes.end && lanes != all {
            lanes |= 1 << self.lane_at(at);
            at = (at + 1).next_multiple_of(self.extent_bytes);
        }
        lanes
    }

    fn send(
        &mut self,
        key: Key,
        lane: u8,
        op: ClientOp,
        is_scan: bool,
        orders: &mut Vec<(u8, LaneOrder)>,
    ) {
        let (id, arrived_us) = self.add_part(key);
        let part = Part { id, op, arrived_us, is_scan };
        orders.push((lane, LaneOrder::Instruct(Instruction(Directive::Request(part)))));
    }

    /// Takes the result of a part, and completes its request after the last one.
    pub(super) fn on_completed(
        &mut self,
        id: u64,
        result: OpResult,
        trace: OpTrace,
        commands: &mut Vec<HeadCommand>,
    ) {
        let (key, position) = self.parts.remove(Key(id)).expect("a part completes once");
        let routed = self.ops.get_mut(key).expect("a request outlives its parts");
        routed.open -= 1;
        // The part that ends last explains the latency.
        routed.trace = OpTrace {
            arrived_us: routed.trace.arrived_us,
            throttled_us: routed.trace.throttled_us,
            sub_requests: routed.trace.sub_requests + trace.sub_requests,
            resends: routed.trace.resends + trace.resends,
            ..trace
        };
        if routed.parts == 1 {
            return self.complete(key, result, commands);
        }
        match result {
            Ok(ClientReply::Read(segments)) => {
                routed.answers.resize_with(routed.parts as usize, Vec::new);
                routed.answers[position as usize] = segments;
            }
            Ok(ClientReply::Written | ClientReply::Flushed) => {}
            Err(error) => _ = routed.error.get_or_insert(error),
        }
        if routed.open > 0 {
            return;
        }
        let answers = std::mem::take(&mut routed.answers).into_iter();
        let result = match (routed.error, routed.kind) {
            (Some(error), _) => Err(error),
            (None, OpKind::Read) => Ok(ClientReply::Read(answers.flatten().collect())),
            (None, OpKind::Status) => {
                Ok(ClientReply::Read(answers.reduce(overlay).expect("there are several parts")))
            }
            (None, OpKind::Write | OpKind::Zero | OpKind::Flush) => Ok(ClientReply::Written),
        };
        self.complete(key, result, commands);
    }

    /// Sends the client its result, and completes the flushes that waited only for this request.
    fn complete(&mut self, key: Key, result: OpResult, commands: &mut Vec<HeadCommand>) {
        let Routed { op_id, generation, trace, .. } =
            self.ops.remove(key).expect("a request completes once");
        commands.push(HeadCommand::Complete { op_id, result, trace });
        if let Some(generation) = generation {
            let mut flushes = Vec::new();
            self.flushes.write_done(generation, &mut flushes);
            for flush in flushes {
                self.complete(flush, Ok(ClientReply::Flushed), commands);
            }
        }
    }

    /// Returns the commands that fail all requests with `error`, in arrival order.
    pub(super) fn fail_all(&self, error: ClientError) -> Vec<HeadCommand> {
        let mut ops: Vec<&Routed> = self.ops.iter().map(|(_, op)| op).collect();
        ops.sort_by_key(|op| (op.trace.arrived_us, op.op_id));
        let fail = |op: &Routed| HeadCommand::Complete {
            op_id: op.op_id,
            result: Err(error),
            trace: op.trace,
        };
        ops.into_iter().map(fail).collect()
    }
}

/// Records a read of these bytes, and returns whether it continues a sequential scan (rule C8).
fn note_read(bytes: Range<u64>, cx: &mut Context) -> bool {
    cx.cache.is_on() && cx.cache.scans.note(bytes.start / BLOCK..bytes.end.div_ceil(BLOCK))
}

/// Combines two answers to one block status, up to the end of the shorter one. A lane answers for the
/// extents of others as for unwritten ones, so the statement that claims more is that of the owner.
fn overlay(one: Vec<Segment>, other: Vec<Segment>) -> Vec<Segment> {
    const KINDS: [fn(usize) -> Segment; 3] =
        [Segment::Unchanged, Segment::Zeros, Segment::Allocated];
    let runs = |segments: Vec<Segment>| {
        segments.into_iter().map(|segment| match segment {
            Segment::Unchanged(len) => (0, len),
            Segment::Zeros(len) => (1, len),
            Segment::Allocated(len) => (2, len),
            Segment::Data(_) => unreachable!("a block status has no data"),
        })
    };
    let (mut one, mut other) = (runs(one).peekable(), runs(other).peekable());
    let mut merged: Vec<(usize, usize)> = Vec::new();
    while let (Some(first), Some(second)) = (one.peek_mut(), other.peek_mut()) {
        let kind = first.0.max(second.0);
        let len = first.1.min(second.1);
        first.1 -= len;
        second.1 -= len;
        match merged.last_mut() {
            Some(last) if last.0 == kind => last.1 += len,
            _ => merged.push((kind, len)),
        }
        one.next_if(|(_, left)| *left == 0);
        other.next_if(|(_, left)| *left == 0);
    }
    merged.into_iter().map(|(kind, len)| KINDS[kind](len)).collect()
}

#[cfg(test)]
mod tests {
    use super::Segment::{Allocated, Unchanged, Zeros};
    use super::*;

    #[test]
    fn a_block_status_takes_each_byte_from_its_owner_and_ends_with_the_shorter_answer() {
        let one = vec![Allocated(3), Zeros(1), Unchanged(8), Allocated(5)];
        let other = vec![Unchanged(4), Zeros(2), Allocated(2), Unchanged(6)];
        let expected = [Allocated(3), Zeros(3), Allocated(2), Unchanged(4), Allocated(2)];
        assert_eq!(overlay(one.clone(), other.clone()), expected);
        assert_eq!(overlay(other, one), expected);
    }
}
