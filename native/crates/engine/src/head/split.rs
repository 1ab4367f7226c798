//! Admits client requests and splits them into sub-requests.
//!
//! A sub-request lies within one extent and fits in one message. A partly written block gets its
//! own sub-request, so that all the others can use slices of the client's buffer without copying.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use shoal_types::geometry::MESSAGE_BLOCKS_MAX;
use shoal_types::{BLOCK_BYTES, Body, LayerId, Presence, buffer, checksum, mutant};

use super::api::{ClientError, ClientOp, HeadPhase};
use super::layers::Scope;
use super::op::{Effect, Op, OpKind};
use super::pg::PgRef;
use super::sub_request::{Owner, Patch, SubRequest, Work};
use super::{Head, allocation};
use crate::common::{FastMap, Key};
use crate::cover::cover;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// A discard sub-request bypasses the [`DiscardQueue`] if it is smaller than both an extent divided
/// by this number and half a message.
const SMALL_DISCARD_DIVISOR: u32 = 8;

/// The maximum number of sub-requests that read data for one `Map` request. The client issues
/// another request for the rest.
const MAP_SUB_REQUESTS_MAX: u32 = 4;

/// The same limit for an `Allocation` request, whose sub-requests only look up the index.
const ALLOCATION_SUB_REQUESTS_MAX: u32 = 16;

/// Runs the large discard sub-requests of each PG one at a time.
///
/// A store executes requests in order and has to visit every discarded block. A request queued
/// behind all parts of a huge discard would wait for seconds.
#[derive(Clone, Debug, Default)]
pub(super) struct DiscardQueue {
    /// For each PG, the running sub-request and those that wait behind it.
    queues: FastMap<PgRef, (Key, VecDeque<Key>)>,
}

impl DiscardQueue {
    /// Returns whether the sub-request may run now. Otherwise it is queued.
    fn begin(&mut self, pg: PgRef, key: Key) -> bool {
        let (first, behind) = self.queues.entry(pg).or_insert_with(|| (key, VecDeque::new()));
        if *first != key {
            behind.push_back(key);
        }
        *first == key
    }

    /// Registers the end of a sub-request. If it was the running discard, returns the next one.
    pub(super) fn end(&mut self, pg: PgRef, key: Key) -> Option<Key> {
        let (first, behind) = self.queues.get_mut(&pg).filter(|(first, _)| *first == key)?;
        let next = behind.pop_front();
        match next {
            Some(next) => *first = next,
            None => drop(self.queues.remove(&pg)),
        }
        next
    }

    pub(super) fn clear(&mut self) {
        self.queues.clear();
    }
}

impl Head {
    pub(super) fn on_request(&mut self, op_id: u64, op: ClientOp) {
        match self.phase {
            HeadPhase::Closing => self.refuse(op_id, ClientError::Closed),
            _ => self.admit_request(op_id, op),
        }
    }

    pub(super) fn admit_request(&mut self, op_id: u64, op: ClientOp) {
        let Some(op) = self.hold_request(op_id, op) else { return };
        let (kind, effect, offset, len) = match op {
            ClientOp::Flush => return self.on_flush(op_id),
            ClientOp::Read { offset, len } => (OpKind::Read, Effect::Read, offset, u64::from(len)),
            ClientOp::Write { offset, data } => {
                let len = data.len() as u64;
                (OpKind::Write, Effect::Data(data), offset, len)
            }
            ClientOp::Zero { offset, len } => (OpKind::Write, Effect::Zero, offset, len),
            ClientOp::Map { offset, len } => (OpKind::Read, Effect::Map, offset, len),
            ClientOp::Allocation { offset, len } => {
                (OpKind::Read, Effect::Allocation(Scope::All), offset, len)
            }
            ClientOp::Changes { since, offset, len } => {
                (OpKind::Read, Effect::Allocation(Scope::Since(since)), offset, len)
            }
        };

        if offset.checked_add(len).is_none_or(|end| end > self.config.size_bytes) {
            return self.refuse(op_id, ClientError::OutOfRange);
        }
        if kind == OpKind::Write && self.layers.is_read_only() {
            return self.refuse(op_id, ClientError::ReadOnly);
        }
        if self.layers.set(effect.scope(), self.layers.first_level()).is_none() {
            return self.refuse(op_id, ClientError::Deleted);
        }
        let mut op = Op::new(op_id, kind, offset, len, self.now_us);
        if kind == OpKind::Write {
            op.generation = self.flushes.write_arrived();
        }
        let key = self.ops.insert(op);
        let is_listed_first = match effect {
            Effect::Map | Effect::Allocation(_) => len > 0,
            Effect::Zero => len >= self.extent_bytes(),
            Effect::Read | Effect::Data(_) => false,
        };
        match is_listed_first {
            true => self.list_extents(key, effect),
            false => self.split(key, &effect, false),
        }
    }

    /// Splits a request and queues its sub-requests. None starts before all are queued, because a
    /// sub-request may complete immediately.
    ///
    /// If `is_listed` is set, the allocated extents are known and the unallocated ones are skipped
    /// (rule 33).
    pub(super) fn split(&mut self, op: Key, effect: &Effect, is_listed: bool) {
        let Op { kind, offset, len, .. } =
            *self.ops.get(op).expect("the request exists while it is split");
        let end = offset + len;
        let mut at = offset;
        let mut part = 0;
        let (mut held, mut holes) = (Vec::new(), Vec::new());
        let scope = effect.scope();
        let sub_requests_max = match effect {
            Effect::Map => MAP_SUB_REQUESTS_MAX,
            Effect::Allocation(_) => ALLOCATION_SUB_REQUESTS_MAX,
            Effect::Read | Effect::Data(_) | Effect::Zero => u32::MAX,
        };
        while at < end {
            let hole_end = if is_listed { self.hole_end(scope, at, end) } else { at };
            if hole_end > at {
                let len = (hole_end - at) as usize;
                holes.push((part, allocation::segment(Presence::Absent, scope, len)));
                (part, at) = (part + 1, hole_end);
                continue;
            }
            if part - holes.len() as u32 == sub_requests_max {
                break;
            }
            let (stop, range) = self.next_piece(at, end, kind == OpKind::Read);
            let (block, blocks) = (range.start, (range.end - range.start) as u32);
            let work = work_of(effect, offset, at..stop, range);
            let pg = self.pgs.of_block(self.layers.first_level(), block);
            let owner = Owner::Op { op, part };
            let mut sub = SubRequest::new(owner, pg, self.layers.written(), block, blocks, work);
            sub.scope = scope;
            let exclusive = !sub.is_read();
            if exclusive {
                self.record_extent(block, !matches!(sub.work, Work::Write(_)));
            }
            let key = self.sub_requests.insert(sub);
            let granted = self.locks.acquire(key, block, blocks, exclusive);
            mutant!(ReadPassesWrite => let granted = granted || !exclusive);
            if granted {
                held.push(key);
            }
            part += 1;
            at = stop;
        }
        let entry = self.ops.get_mut(op).expect("checked above");
        let has_holes = !holes.is_empty();
        entry.expect_parts(part, holes);
        if entry.open == 0 {
            if has_holes {
                cover!("unwritten range served by the head");
            }
            self.finish_op(op);
        }
        self.ready.extend(held);
    }

    /// Returns the end, in bytes, of the sub-request that starts at byte `at`, and the blocks that it
    /// locks. A write to an erasure-coded volume locks whole rows (rule E2).
    fn next_piece(&self, at: u64, end: u64, read: bool) -> (u64, Range<u64>) {
        let Some(layout) = self.config.layout.filter(|_| !read) else {
            let stop = self.sub_request_end(at, end, read);
            return (stop, at / BLOCK..stop.div_ceil(BLOCK));
        };
        let limit = end.min(self.unit_end(at / BLOCK) * BLOCK);
        let (row, last) = (layout.row_of(at / BLOCK), layout.row_of(limit / BLOCK));
        let is_whole = at == layout.first_block(row) * BLOCK && last > row;
        let blocks = layout.blocks_of(row..if is_whole { last } else { row + 1 });
        (limit.min(blocks.end * BLOCK), blocks)
    }

    /// Returns the end, in bytes, of the sub-request that starts at byte `at`.
    fn sub_request_end(&self, at: u64, end: u64, read: bool) -> u64 {
        let extent = u64::from(self.config.blocks_per_extent) * BLOCK;
        let extent_end = (at / extent + 1) * extent;
        let message_end = (at / BLOCK + u64::from(MESSAGE_BLOCKS_MAX)) * BLOCK;
        let stop = match self.layers.flat().filter(|_| self.config.layout.is_none()) {
            Some(_) => end.min(extent_end).min(message_end),
            None => end.min(self.unit_end(at / BLOCK) * BLOCK),
        };
        if read {
            return stop;
        }
        // A partly written block at either end of the range forms its own sub-request.
        let first_whole = at.next_multiple_of(BLOCK);
        let last_whole = stop / BLOCK * BLOCK;
        match at == first_whole {
            false => first_whole.min(stop),
            true if last_whole > at => last_whole,
            true => stop,
        }
    }

    /// Returns the end of the *unit* that holds `block`. A unit fits in one message and lies in one PG at
    /// every level. With several layers, no sub-request spans two units.
    pub(super) fn unit_end(&self, block: u64) -> u64 {
        self.unit_sizes().map(|size| (block / size + 1) * size).min().expect("there is a size")
    }

    pub(super) fn unit_start(&self, block: u64) -> u64 {
        self.unit_sizes().map(|size| block / size * size).max().expect("there is a size")
    }

    fn unit_sizes(&self) -> impl Iterator<Item = u64> + '_ {
        self.pgs.extent_sizes().chain([MESSAGE_BLOCKS_MAX.into()])
    }

    pub(super) fn volume_blocks(&self) -> u64 {
        self.config.size_bytes / BLOCK
    }

    /// Starts a sub-request that writes zeros, or queues it behind another large one.
    pub(super) fn begin_zeros(&mut self, key: Key) {
        let Some(sub) = self.sub_requests.get(key) else { return };
        let large =
            (self.config.blocks_per_extent / SMALL_DISCARD_DIVISOR).min(MESSAGE_BLOCKS_MAX / 2);
        let is_small = sub.blocks < large || matches!(sub.owner, Owner::Sweep(_));
        if is_small || self.discards.begin(sub.pg, key) {
            self.begin_write(key);
        }
    }

    pub(super) fn extent_bytes(&self) -> u64 {
        u64::from(self.config.blocks_per_extent) * BLOCK
    }

    /// Adds every PG to which an extent of the volume or of an ancestor maps.
    pub(super) fn add_pgs(&mut self) {
        self.grow_extent_bitmaps();
        let (levels, blocks) = (
            self.layers.first_level()..=self.layers.last_level(),
            self.config.size_bytes.div_ceil(BLOCK),
        );
        let added: Vec<PgRef> = levels.flat_map(|level| self.pgs.cover(level, blocks)).collect();
        if self.is_granted() {
            added.into_iter().for_each(|pg_ref| self.refresh_view(pg_ref));
        }
    }

    pub(super) fn on_resize(&mut self, size_bytes: u64) {
        self.config.size_bytes = size_bytes;
        self.add_pgs();
    }
}

/// Builds the body of a write. This is the only place on the write path where checksums originate.
pub(super) fn data_body(layer: LayerId, block: u64, data: Bytes) -> Body {
    let sum = |(i, bytes)| checksum::block_crc(layer, block + i as u64, bytes);
    let crcs = data.chunks_exact(BLOCK_BYTES).enumerate().map(sum).collect();
    Body::Data { data, crcs, encoding: shoal_types::message::Encoding::PLAIN }
}

/// Returns the work for some `bytes` of a request that starts at byte `offset`. They lie in `blocks`.
fn work_of(effect: &Effect, offset: u64, bytes: Range<u64>, blocks: Range<u64>) -> Work {
    let whole = bytes == (blocks.start * BLOCK..blocks.end * BLOCK);
    let Range { start: at, end: stop } = bytes;
    let inside = (at - blocks.start * BLOCK) as usize;
    match effect {
        Effect::Read | Effect::Map => Work::Read,
        Effect::Allocation(_) => Work::Allocation,
        Effect::Data(data) => {
            let range = (at - offset) as usize..(stop - offset) as usize;
            match whole {
                true => Work::Raw(buffer::slice_or_copy(data, range)),
                false => Work::Merge(Patch::Data { at: inside, data: data.slice(range) }),
            }
        }
        Effect::Zero if whole => Work::Write(Body::Zero { blocks: ((stop - at) / BLOCK) as u32 }),
        Effect::Zero => Work::Merge(Patch::Zeros { at: inside, len: (stop - at) as usize }),
    }
}
