//! Sends a write to the members of its PG, and decides when it is complete (rules 6–9).
//!
//! A write goes to every target of the PG's view. It is complete when all of them have acknowledged
//! its version under that view's epoch. [`Writer`] does this for both schemes. The replicated
//! scheme follows it in this file, and the erasure-coded one is in `shards`.

mod combine;
mod discard_queue;
mod no_space;
mod row_encoder;
mod shards;
mod watermarks;

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use shoal_types::geometry::MESSAGE_BLOCKS_MAX;
use shoal_types::message::{Encoding, WriteRequest};
use shoal_types::{
    BLOCK_BYTES, BlockState, Body, DiskId, LayerId, Refusal, Reply, Request, Role, Version,
    checksum, invariant, mutant,
};

use super::api::ClientError;
use super::context::{Context, Deposed, Pg, Purpose, RefusalAction};
use super::read;
use super::scheme::{ErasureCoded, HOLE_BLOCKS_MIN, Replicated, Scheme};
use super::sub_request::{Next, Patch, SpaceProbe, Stage, SubRequest, SubRequests, Work, Writing};
use crate::common::Key;
use crate::cover::cover;
use discard_queue::DiscardQueue;

pub(super) use no_space::{on_late_refusal, on_old_data_unreadable};
pub(super) use shards::encode_rows;
pub(super) use watermarks::Watermarks;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// Runs the sub-requests that write.
#[derive(Clone, Debug, Default)]
pub(super) struct Writer {
    pub(super) watermarks: Watermarks,
    discards: DiscardQueue,
    /// The writes to resend, ordered by time.
    retries: VecDeque<Retry>,
}

/// A member that has replied to a write.
#[derive(Clone, Copy, Debug)]
pub(super) struct Target {
    /// The position in `Pg::targets`.
    pub(super) index: u8,
    pub(super) disk: DiskId,
}

#[derive(Clone, Copy, Debug)]
struct Retry {
    due_us: u64,
    sub: Key,
    target: u8,
}

/// The steps of a write that differ between replication and erasure coding. The erasure-coded
/// implementation is in `shards`.
pub(super) trait WriteScheme {
    /// Returns the block at which a sub-request that starts in `block` must end at the latest.
    fn message_end(&self, block: u64, cx: &Context) -> u64;

    /// Returns where the first sub-request of a write to `bytes` ends, in bytes, and the blocks that
    /// it locks.
    fn first_piece(&self, bytes: Range<u64>, cx: &Context) -> (u64, Range<u64>);

    /// Returns the first block after `block` at which a write may be split around zeros. The boundaries
    /// are about [`HOLE_BLOCKS_MIN`] apart.
    fn next_boundary(&self, block: u64, cx: &Context) -> u64;

    /// Returns whether a write that holds its lock must still wait for earlier writes.
    fn must_wait(&self, sub: &SubRequest, pg: &Pg) -> bool;

    /// Applies the patches of partial writes to the blocks that were just read.
    fn merge(
        &self,
        sub: &mut SubRequest,
        patches: &[Patch],
        writer: &mut Writer,
        cx: &mut Context,
    ) -> Next;

    /// Converts the data of a write that is about to start into the form that the members store:
    /// blocks with checksums, or shards.
    fn encode(&self, sub: &mut SubRequest, pg: &Pg);

    /// Returns the index of a target that may be out of space, and should receive the write first.
    fn probe_target(&self, sub: &SubRequest, cx: &Context) -> Option<u8>;

    /// Builds the message of an encoded write for one target.
    fn request(&self, sub: &SubRequest, disk: DiskId, watermark: Version, cx: &Context) -> Request;

    /// Handles a target that has no space for the write (`refusal` is `NoSpace` or `Busy`), or for
    /// its layer (`Deleted`).
    fn on_no_space(
        &self,
        sub: &mut SubRequest,
        target: Target,
        refusal: Refusal,
        writer: &mut Writer,
        cx: &mut Context,
    ) -> Next;

    /// Updates the PG's bookkeeping after a write has completed on all targets.
    fn on_complete(&self, sub: &SubRequest, cx: &mut Context);
}

impl Scheme {
    pub(in crate::head) fn writes(self) -> &'static dyn WriteScheme {
        if self == Self::Replicated { &Replicated } else { &ErasureCoded }
    }
}

impl Writer {
    /// Returns whether the PG can serve a write that holds its lock.
    pub(super) fn may_start(sub: &SubRequest, cx: &Context) -> bool {
        let pg = &cx.pgs[sub.pg];
        cx.pgs.accepts_writes(sub.pg) && !pg.scheme.writes().must_wait(sub, pg)
    }

    /// Encodes and sends a write that may start and has chosen its layer.
    pub(super) fn start(&mut self, sub: &mut SubRequest, cx: &mut Context) -> Next {
        assert!(cx.pgs[sub.pg].level == 0, "an ancestor is never written");
        sub.is_bottom = cx.layers.is_bottom(sub.layer);
        if sub.lacks_layer(cx) {
            cover!("no space: layer cannot be created");
            return Next::Finish(Err(ClientError::NoSpace));
        }
        if !self.discards.admit(sub, cx) {
            return Next::Wait;
        }
        let pg = &cx.pgs[sub.pg];
        pg.scheme.writes().encode(sub, pg);
        sub.activate(cx);
        self.send_first_version(sub, cx)
    }

    /// Sends a new write to all targets, or first only to a member that may be out of space.
    fn send_first_version(&mut self, sub: &mut SubRequest, cx: &mut Context) -> Next {
        self.watermarks.assign_version(sub, cx);
        stamp(sub, cx);
        if let Some(target) = cx.pgs[sub.pg].scheme.writes().probe_target(sub, cx) {
            cover!("no space: one member probed first");
            sub.write_mut().space_probe = Some(SpaceProbe::SentOnce);
            self.send(sub, target, cx);
        } else {
            self.send_to_pending(sub, cx);
        }
        Next::Wait
    }

    /// Sends the write to every target that has not acknowledged it.
    fn send_to_pending(&self, sub: &mut SubRequest, cx: &mut Context) {
        for target in 0..cx.pgs[sub.pg].targets().len() as u8 {
            self.send(sub, target, cx);
        }
    }

    /// Sends or resends the write to one target, unless that target has acknowledged it.
    fn send(&self, sub: &mut SubRequest, target: u8, cx: &mut Context) {
        if let Some(request) = self.request(sub, target, cx) {
            let disk = cx.pgs[sub.pg].targets()[usize::from(target)];
            let sent = cx.send(disk, Purpose::Write { sub: sub.key, target }, request);
            *sub.write_mut().requests.slot(target) = Some(sent);
        }
    }

    /// Builds the message for one target. Returns `None` if no acknowledgement is pending from it.
    pub(super) fn request(&self, sub: &SubRequest, target: u8, cx: &Context) -> Option<Request> {
        if !matches!(&sub.stage, Stage::Writing(write) if write.pending & (1 << target) != 0) {
            return None;
        }
        let pg = &cx.pgs[sub.pg];
        invariant!(
            sub.write().is_inherited || pg.seqs.watermark() < sub.write().version.seq,
            "the watermark stays below every write in flight (rule 10)"
        );
        let watermark = self.watermarks.of(pg, &cx.grant);
        Some(pg.scheme.writes().request(sub, pg.targets()[usize::from(target)], watermark, cx))
    }

    pub(super) fn on_reply(
        &mut self,
        sub: &mut SubRequest,
        target: Target,
        reply: Reply,
        cx: &mut Context,
    ) -> Result<Next, Deposed> {
        let disk = target.disk;
        *sub.write_mut().requests.slot(target.index) = None;
        match reply {
            Reply::Written { version, pg_epoch, free_blocks } => {
                cx.links.set_free_space(disk, free_blocks);
                if version == sub.write().version && pg_epoch == sub.write().stamp {
                    self.on_acknowledged(sub, target, cx);
                } else {
                    // A correct member never causes this, because replies to earlier sends are
                    // dropped by request ID.
                    self.retry(sub, target.index, cx);
                }
                return Ok(self.try_complete(sub, cx));
            }
            Reply::Refused(refusal) => {
                let lacks_layer =
                    refusal == Refusal::Deleted && cx.open_layers.is_refused(disk, sub.layer);
                if matches!(refusal, Refusal::NoSpace | Refusal::Busy) || lacks_layer {
                    return Ok(cx.pgs[sub.pg]
                        .scheme
                        .writes()
                        .on_no_space(sub, target, refusal, self, cx));
                }
                if cx.on_refusal(sub.pg, disk, &refusal, sub.layer)? == RefusalAction::Retry {
                    self.retry(sub, target.index, cx);
                }
            }
            _ => self.retry(sub, target.index, cx),
        }
        Ok(Next::Wait)
    }

    fn on_acknowledged(&self, sub: &mut SubRequest, target: Target, cx: &mut Context) {
        invariant!(
            cx.pgs[sub.pg].targets().get(usize::from(target.index)) == Some(&target.disk),
            "an acknowledgement counts only for the member that sent it"
        );
        sub.write_mut().pending &= !(1 << target.index);
        mutant!(DuplicateCounted => sub.count_ack_twice());
        sub.record_reply(target.disk, cx.env.now_us);
        if sub.write_mut().space_probe.take().is_some() {
            self.send_to_pending(sub, cx);
        }
    }

    /// Completes the write if every target of the stamp's epoch has acknowledged it under that
    /// stamp (rule 7).
    ///
    /// A client's write also needs `min_in_sync` in-sync members. A roll-forward does not, because
    /// it acknowledges nothing new.
    pub(super) fn try_complete(&mut self, sub: &mut SubRequest, cx: &mut Context) -> Next {
        let Stage::Writing(Writing { pending, stamp, .. }) = sub.stage else { return Next::Wait };
        let pg = &cx.pgs[sub.pg];
        mutant!(H1AckWithoutJoiner => let pending = pending & ((1 << pg.in_sync().len()) - 1));
        mutant!(AckWithoutAll => let pending = without_one_target(pending, pg));
        if pending != 0 {
            return Next::Wait;
        }
        if sub.is_client() && !cx.pgs.has_min_in_sync(pg) {
            return Next::Wait;
        }
        assert!(stamp == pg.epoch(), "a write completed under a stale stamp");
        invariant!(
            sub.write().requests.is_empty(),
            "every target has answered the latest request of a complete write (rules 7, 8)"
        );
        let result = match &sub.work {
            Work::Undo(_) => return no_space::on_undo_run_done(sub, self, cx),
            Work::Shards(write) if write.postponed.is_some() => return self.repeat_later(sub, cx),
            Work::Shards(write) if write.is_void() => Err(ClientError::NoSpace),
            _ => Ok(()),
        };
        self.watermarks.finish(sub, cx);
        Next::Finish(result)
    }

    /// Finishes withdrawing an erasure-coded write that a member was too busy to accept, and
    /// schedules it again under a new version. Meanwhile that member can commit the later writes
    /// which occupy its space (rule E20).
    fn repeat_later(&mut self, sub: &mut SubRequest, cx: &mut Context) -> Next {
        invariant!(sub.is_client(), "a takeover never postpones a write");
        self.watermarks.finish(sub, cx);
        self.watermarks.send_all(cx);
        let Work::Shards(write) = &mut sub.work else { unreachable!("only shards are postponed") };
        write.content = write.postponed.take().expect("the write was postponed");
        sub.stage = Stage::Locked;
        self.watermarks.assign_version(sub, cx);
        stamp(sub, cx);
        (0..cx.pgs[sub.pg].targets().len() as u8).for_each(|target| self.retry(sub, target, cx));
        Next::Wait
    }

    /// Starts the discard that waited behind a client's sub-request, if there is one.
    pub(super) fn on_finished(&mut self, sub: &SubRequest, cx: &mut Context) {
        if let Some(next) = self.discards.end(sub) {
            cx.ready.push_back(next);
        }
    }

    /// Handles a split of PGs, by letting each waiting discard queue again in the new PG that holds
    /// its blocks.
    pub(super) fn on_split(&mut self, cx: &mut Context) {
        cx.ready.extend(self.discards.take_waiting());
    }

    /// Continues a partial write whose old blocks have arrived. It holds their exclusive lock
    /// throughout.
    pub(super) fn merge(&mut self, key: Key, subs: &mut SubRequests, cx: &mut Context) -> Next {
        if let Some(next) = read::descend(&mut subs[key], cx) {
            return next;
        }
        let patches = combine::take_patches(key, subs, cx);
        cx.pgs.own_scheme().writes().merge(&mut subs[key], &patches, self, cx)
    }

    /// Starts writing back the old blocks that an undo has fetched.
    pub(super) fn write_back(&mut self, sub: &mut SubRequest, cx: &mut Context) -> Next {
        let old = std::mem::take(&mut sub.fetched().found);
        no_space::write_back(sub, old, self, cx)
    }

    /// Abandons an undo and resumes the client's write. This happens if the holder left the in-sync
    /// set before its data was read, or accepted the write after all. The other members may all
    /// have the write, so it can only go forward.
    pub(super) fn resume(&mut self, sub: &mut SubRequest, cx: &mut Context) -> Next {
        cover!("no space: undo resumed");
        let Work::Undo(undo) = &sub.work else { unreachable!("only an undo can be resumed") };
        sub.work = Work::Write(undo.new_body.clone());
        // The old sequence number stays open until the new version, which supersedes it, completes.
        self.send_new_version(sub, cx)
    }

    /// Assigns the head's next version to the write, and sends it to all targets (rule 6).
    pub(super) fn send_new_version(&mut self, sub: &mut SubRequest, cx: &mut Context) -> Next {
        self.watermarks.assign_version(sub, cx);
        self.send_to_all(sub, cx)
    }

    /// Stamps the write and sends it to all targets, under the version that it has.
    pub(super) fn send_to_all(&self, sub: &mut SubRequest, cx: &mut Context) -> Next {
        stamp(sub, cx);
        self.send_to_pending(sub, cx);
        Next::Wait
    }

    /// Applies a new view to a write in flight (rule 8). It gets the new stamp, loses its
    /// acknowledgements, and is resent to all targets. `before` are those of the previous view.
    pub(super) fn restamp(
        &mut self,
        sub: &mut SubRequest,
        before: &[DiskId],
        cx: &mut Context,
    ) -> Next {
        cover!("write restamped in flight");
        sub.times.resends += 1;
        let pending = sub.write().pending;
        let next = self.send_to_all(sub, cx);
        mutant!(H6AcksAcrossEpochs => return self.keep_acks(sub, before, pending, cx));
        next
    }

    /// Implements the mutant `H6AcksAcrossEpochs`: keeps the acknowledgements of the previous
    /// epoch.
    fn keep_acks(
        &mut self,
        sub: &mut SubRequest,
        before: &[DiskId],
        pending: u64,
        cx: &mut Context,
    ) -> Next {
        for (i, disk) in cx.pgs[sub.pg].targets().iter().enumerate() {
            let old = before.iter().position(|d| d == disk);
            if old.is_some_and(|old| pending & (1 << old) == 0) {
                sub.write_mut().pending &= !(1 << i);
            }
        }
        self.try_complete(sub, cx)
    }

    /// Resends the write to one target after `retry_us`.
    fn retry(&mut self, sub: &mut SubRequest, target: u8, cx: &Context) {
        let due_us = cx.env.now_us + cx.env.timing.retry_us;
        self.retries.push_back(Retry { due_us, sub: sub.key, target });
        sub.times.resends += 1;
        sub.write_mut().mark_resent();
    }

    pub(super) fn run_retries(&mut self, subs: &mut SubRequests, cx: &mut Context) {
        while let Some(retry) = self.retries.pop_front_if(|retry| retry.due_us <= cx.env.now_us) {
            // There is nothing to do if the write has completed or a view change has resent it.
            let Some(sub) = subs.get_mut(retry.sub) else { continue };
            if sub.write_mut().requests.slot(retry.target).is_some() {
                continue;
            }
            if sub.write().needs_new_version {
                self.watermarks.assign_version(sub, cx);
                stamp(sub, cx);
                self.send_to_pending(sub, cx);
            } else {
                self.send(sub, retry.target, cx);
            }
        }
    }

    pub(super) fn has_retries(&self) -> bool {
        !self.retries.is_empty()
    }

    /// Drops all writes that are queued or wait for a retry. The counter of sequence numbers is not
    /// reset.
    pub(super) fn clear(&mut self) {
        self.watermarks.clear();
        self.discards = DiscardQueue::default();
        self.retries.clear();
    }
}

/// Stamps the write with the view's epoch. Earlier acknowledgements and replies in transit no longer
/// count (rules 7, 8).
fn stamp(sub: &mut SubRequest, cx: &mut Context) {
    assert!(matches!(sub.stage, Stage::Writing(_)), "only a write with a version is stamped");
    assert!(sub.active_index.is_some(), "a view change would miss this write");
    invariant!(
        cx.pgs[sub.pg].is_active == sub.is_client(),
        "clients write only after the takeover, and a roll-forward only during it"
    );
    sub.cancel_requests(cx);
    let pg = &cx.pgs[sub.pg];
    let write = sub.write_mut();
    invariant!(write.stamp <= pg.epoch(), "the stamp of a write never decreases");
    if write.stamp != pg.epoch() {
        write.same_data.clear();
    }
    write.stamp = pg.epoch();
    write.pending = (1 << pg.targets().len()) - 1;
    write.space_probe = None;
    write.needs_new_version = false;
    if sub.times.sent_us == 0 {
        sub.times.sent_us = cx.env.now_us;
    }
}

impl WriteScheme for Replicated {
    fn message_end(&self, block: u64, cx: &Context) -> u64 {
        if cx.layers.flat().is_none() {
            return cx.pgs.unit_end(block);
        }
        let extent_end = (block + 1).next_multiple_of(cx.extents.blocks_per_extent());
        extent_end.min(block + u64::from(MESSAGE_BLOCKS_MAX))
    }

    /// Returns the part of a write that its first sub-request covers. A partly written block at
    /// either end forms its own sub-request, so that all the others can use slices of the client's
    /// buffer without copying.
    fn first_piece(&self, bytes: Range<u64>, _: &Context) -> (u64, Range<u64>) {
        let first_whole = bytes.start.next_multiple_of(BLOCK);
        let last_whole = bytes.end / BLOCK * BLOCK;
        let stop = if bytes.start < first_whole {
            first_whole.min(bytes.end)
        } else if last_whole > bytes.start {
            last_whole
        } else {
            bytes.end
        };
        (stop, bytes.start / BLOCK..stop.div_ceil(BLOCK))
    }

    fn next_boundary(&self, block: u64, _: &Context) -> u64 {
        (block + 1).next_multiple_of(HOLE_BLOCKS_MIN)
    }

    fn must_wait(&self, _: &SubRequest, _: &Pg) -> bool {
        false
    }

    fn encode(&self, sub: &mut SubRequest, _: &Pg) {
        if let Work::Raw(data) = &mut sub.work {
            sub.work = Work::Write(data_body(sub.layer, sub.block, std::mem::take(data)));
        }
    }

    fn probe_target(&self, sub: &SubRequest, cx: &Context) -> Option<u8> {
        no_space::probe_target(sub, cx)
    }

    fn request(&self, sub: &SubRequest, disk: DiskId, watermark: Version, cx: &Context) -> Request {
        let pg = &cx.pgs[sub.pg];
        let role = pg.role(disk);
        let (block, body) = sub.body();
        let body = match sub.work {
            Work::Write(Body::Zero { blocks }) if may_clear(pg, role, sub) => {
                Body::Clear { blocks }
            }
            _ => body.clone(),
        };
        Request::Write(WriteRequest {
            volume: cx.grant.volume,
            pg: pg.id,
            layer: sub.layer,
            block,
            version: sub.write().version,
            pg_epoch: sub.write().stamp,
            watermark,
            chain_epoch: cx.layers.chain().epoch,
            role,
            body,
            origin: sub.origin_for(role),
        })
    }

    fn on_complete(&self, _: &SubRequest, _: &mut Context) {}

    fn merge(
        &self,
        sub: &mut SubRequest,
        patches: &[Patch],
        writer: &mut Writer,
        cx: &mut Context,
    ) -> Next {
        let old = sub.fetched().found.pop().expect("a merge fetches one block");
        let apply = |block: &mut [u8]| patches.iter().for_each(|patch| patch.apply(block));
        let data = cx.keys.patch(sub.block, &old, cx.layers.chain(), apply);
        match cx.layers.flat() {
            // A volume with one layer has no cut and no merge, so there is no layer to choose.
            Some(layer) if cx.pgs[sub.pg].level == 0 => {
                sub.layer = layer;
                sub.is_bottom = true;
                sub.work = Work::Write(data_body(layer, sub.block, data));
                writer.send_first_version(sub, cx)
            }
            // The block may come from an ancestor, and a cut may be holding writes.
            _ => {
                sub.work = Work::Raw(data);
                Next::Restart { level: 0 }
            }
        }
    }

    fn on_no_space(
        &self,
        sub: &mut SubRequest,
        target: Target,
        refusal: Refusal,
        writer: &mut Writer,
        cx: &mut Context,
    ) -> Next {
        match refusal {
            Refusal::Deleted => no_space::on_layer_refused(sub, target, writer, cx),
            _ => no_space::on_write_refused(sub, target, writer, cx),
        }
    }
}

/// Builds the body of a write. The checksums of the write path originate only here and in `row_encoder`.
fn data_body(layer: LayerId, block: u64, data: Bytes) -> Body {
    assert!(data.len().is_multiple_of(BLOCK_BYTES), "a write consists of whole blocks");
    let crcs = checksum::run_crcs(layer, block, &data).collect();
    Body::Data { data, crcs, encoding: Encoding::PLAIN }
}

/// Converts one block to the body of a write. `Absent` becomes a body that reads the same but
/// carries a version: zeros in the bottom layer, and `Pass` above it (rule S2).
pub(super) fn body_of(state: BlockState, is_bottom: bool) -> Body {
    mutant!(AbsentRolledAsZero => let is_bottom = true);
    match state {
        BlockState::Data { data, crc } => {
            Body::Data { data: data.into(), crcs: vec![crc], encoding: Encoding::PLAIN }
        }
        BlockState::Absent | BlockState::Pass if !is_bottom => Body::Pass { blocks: 1 },
        BlockState::Zero | BlockState::Absent | BlockState::Pass => Body::Zero { blocks: 1 },
        BlockState::Lost { crc } => Body::Lost { crc },
    }
}

/// Returns whether zeros may be sent to a target in this role as `Clear`, which leaves no tombstones
/// on unwritten blocks (rule 31).
///
/// That is allowed while all members are in sync, and for in-sync members after one had no space
/// for a tombstone. The zeros of an undo always leave tombstones, so that they supersede a late
/// duplicate of the undone write. So do zeros above another layer (rule S3).
fn may_clear(pg: &Pg, role: Role, sub: &SubRequest) -> bool {
    let allowed = pg.is_fully_in_sync() || (sub.write().skip_tombstones && role == Role::InSync);
    mutant!(TombstonesSkipped => let allowed = true);
    allowed && sub.is_bottom
}

/// Implements the mutant `AckWithoutAll`: clears the lowest pending bit if there are several
/// targets.
fn without_one_target(pending: u64, pg: &Pg) -> u64 {
    if pg.targets().len() > 1 { pending & pending.wrapping_sub(1) } else { pending }
}
