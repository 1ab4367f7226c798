//! Encodes whole rows and sends one shard to each member
//! (`docs/internals/erasure-coding.md`, rules E2 to E5).
//!
//! Every target receives every write. One whose shard does not change receives no data, but records
//! the version like the others, so that a takeover can count who has the write.

use std::ops::Range;

use shoal_types::erasure::ShardWrite;
use shoal_types::{
    BLOCK_BYTES, BlockState, Body, DiskId, LayerId, Layout, Refusal, Request, Role, Version,
    buffer, invariant, mutant,
};

use super::{BLOCK, Target, WriteScheme, Writer, may_clear, no_space, row_encoder};
use crate::cover::cover;
use crate::head::chain::LayerKey;
use crate::head::context::{Context, Pg};
use crate::head::scheme::{ErasureCoded, HOLE_BLOCKS_MIN};
use crate::head::sub_request::{Content, Next, Patch, RowWrite, SubRequest, Work};

/// How long the head retries an erasure-coded overwrite that a member refuses as busy, before it
/// reports ENOSPC. The uncommitted shards that occupy the member's space may be those of a dead
/// head, which stay until the next takeover.
const BUSY_TIMEOUT_US: u64 = 30_000_000;

impl WriteScheme for ErasureCoded {
    fn message_end(&self, block: u64, cx: &Context) -> u64 {
        cx.pgs.unit_end(block)
    }

    /// Returns the part of a write that its first sub-request covers. A write locks whole rows, and
    /// a partly written row forms its own sub-request (rule E2).
    fn first_piece(&self, bytes: Range<u64>, cx: &Context) -> (u64, Range<u64>) {
        let layout = cx.pgs.placement(0).layout.expect("the volume is erasure-coded");
        let first = layout.row_of(bytes.start / BLOCK);
        let last = layout.row_of(bytes.end / BLOCK);
        let is_whole = bytes.start == layout.first_block(first) * BLOCK && last > first;
        let blocks = layout.blocks_of(first..if is_whole { last } else { first + 1 });
        (bytes.end.min(blocks.end * BLOCK), blocks)
    }

    /// Returns the next block at which a write may be split, which is the start of a row. A split
    /// within a row would turn both of its parts into read-modify-writes.
    fn next_boundary(&self, block: u64, cx: &Context) -> u64 {
        let layout = cx.pgs.placement(0).layout.expect("the volume is erasure-coded");
        let rows = HOLE_BLOCKS_MIN.div_ceil(layout.data.into());
        layout.first_block((layout.row_of(block) + 1).next_multiple_of(rows))
    }

    /// Returns whether a write must wait for an earlier one. A row is not written again until its
    /// members can commit the previous write (rule E4).
    fn must_wait(&self, sub: &SubRequest, pg: &Pg) -> bool {
        mutant!(RowWrittenBeforeCommit => return false);
        pg.uncommitted.overlaps(sub.range())
    }

    fn merge(
        &self,
        sub: &mut SubRequest,
        patches: &[Patch],
        _: &mut Writer,
        cx: &mut Context,
    ) -> Next {
        let mut blocks = std::mem::take(&mut sub.fetched().found);
        assert!(!blocks.iter().any(is_lost), "a client's write has parity (rule E6)");
        let Work::Merge(_, mut siblings) = sub.work else { unreachable!("fetched for a merge") };
        for patch in patches {
            patch_row(sub.block, &mut blocks, patch, cx);
        }
        mutant!(CombinedShardNotSent => let patches = &patches[..1]);
        patches.iter().flat_map(Patch::blocks).for_each(|index| siblings.remove(index));
        sub.work = Work::Rows(blocks, siblings);
        Next::Restart { level: 0 }
    }

    fn encode(&self, sub: &mut SubRequest, pg: &Pg) {
        invariant!(pg.row_start(sub.block) == sub.block, "a write starts with a row (rule E2)");
        let layout = pg.layout();
        let rows = layout.rows_of(sub.range());
        let content = match &sub.work {
            Work::Raw(data) => {
                let block =
                    |at| BlockState::Data { data: data.slice(at..at + BLOCK_BYTES).into(), crc: 0 };
                let blocks: Vec<BlockState> =
                    (0..data.len()).step_by(BLOCK_BYTES).map(block).collect();
                encode_rows(layout, sub.layer, rows.clone(), &blocks, 0)
            }
            Work::Rows(blocks, siblings) => {
                let unchanged = siblings.stored_in(sub.layer, sub.is_bottom);
                encode_rows(layout, sub.layer, rows.clone(), blocks, unchanged)
            }
            Work::Write(Body::Zero { .. }) => Content::Zero,
            Work::Write(Body::Pass { .. }) => Content::Pass,
            _ => unreachable!("the sub-request is not a write of whole rows"),
        };
        sub.work = RowWrite::work(rows, content);
    }

    /// Returns no member to probe for space before a write. An erasure-coded write that does not
    /// fit is withdrawn without reading anything, so a probe would gain little.
    fn probe_target(&self, _: &SubRequest, _: &Context) -> Option<u8> {
        None
    }

    /// Builds the request that writes one member's shards. A joiner gets its shard even if it does
    /// not change, because it may not have copied the row yet (rule E2).
    fn request(&self, sub: &SubRequest, disk: DiskId, watermark: Version, cx: &Context) -> Request {
        let Work::Shards(write) = &sub.work else { unreachable!("the write is not encoded") };
        invariant!(
            !matches!(write.content, Content::Restamp) || sub.write().is_inherited,
            "a restamp keeps the version of its write, which it would otherwise void"
        );
        invariant!(
            !matches!(write.content, Content::Void) || sub.has_version(),
            "a void has a version of its own"
        );
        let pg = &cx.pgs[sub.pg];
        let role = pg.role(disk);
        let row = write.rows.start;
        let rows = (write.rows.end - row) as u32;
        let body = match &write.content {
            Content::Shards { bodies, unchanged } => {
                let shard = pg.shard_on(disk, row);
                let has_shard = role == Role::InSync && unchanged >> shard & 1 == 1;
                if has_shard { None } else { Some(bodies[usize::from(shard)].clone()) }
            }
            Content::Zero if may_clear(pg, role, sub) => Some(Body::Clear { blocks: rows }),
            Content::Zero => Some(Body::Zero { blocks: rows }),
            Content::Pass => Some(Body::Pass { blocks: rows }),
            Content::Void | Content::Restamp => None,
        };
        Request::WriteShard(ShardWrite {
            volume: cx.grant.volume,
            pg: pg.id,
            layer: sub.layer,
            row,
            rows,
            head_epoch: cx.grant.head_epoch,
            version: sub.write().version,
            pg_epoch: sub.write().stamp,
            watermark,
            chain_epoch: cx.layers.chain().epoch,
            role,
            body,
            origin: sub.origin_for(role),
        })
    }

    /// Handles a member that has no space for its shards. The write is withdrawn, unless it can do
    /// without the space (rule E5).
    fn on_no_space(
        &self,
        sub: &mut SubRequest,
        target: Target,
        refusal: Refusal,
        writer: &mut Writer,
        cx: &mut Context,
    ) -> Next {
        cx.reopen_layer(target.disk, sub.layer);
        let pg = &cx.pgs[sub.pg];
        if pg.role(target.disk) != Role::InSync {
            return no_space::report_and_retry(sub, target, writer, cx);
        }
        let has_tombstones = sub.is_bottom && !may_clear(pg, Role::InSync, sub);
        let may_wait = sub.is_client() && cx.env.now_us < sub.times.sent_us + BUSY_TIMEOUT_US;
        let Work::Shards(write) = &mut sub.work else { unreachable!("a shard was refused") };
        match write.content {
            // Only a member that holds nothing of the volume in this PG refuses a void.
            Content::Void => return no_space::accept_refused_zeros(sub, target, writer, cx),
            Content::Zero if has_tombstones => sub.write_mut().skip_tombstones = true,
            _ => {
                cover!("shards: write voided for lack of space");
                let content = std::mem::replace(&mut write.content, Content::Void);
                write.postponed = (refusal == Refusal::Busy && may_wait).then_some(content);
                mutant!(VoidNotSent => sub.write_mut().pending = 0);
                mutant!(VoidNotSent => return writer.try_complete(sub, cx));
            }
        }
        writer.send_new_version(sub, cx)
    }

    /// Records the write as uncommitted, and wakes the writes whose rows the watermark has passed.
    fn on_complete(&self, sub: &SubRequest, cx: &mut Context) {
        let pg = &mut cx.pgs[sub.pg];
        if !pg.is_active {
            return;
        }
        if !sub.write().withdraw_seqs {
            pg.uncommitted.add(sub.write().version.seq, sub.range());
        }
        pg.uncommitted.forget_up_to(pg.seqs.watermark());
        cx.unpark(sub.pg);
    }
}

/// Applies a patch to the `blocks` of a row, of which the first has the number `first`.
fn patch_row(first: u64, blocks: &mut [BlockState], patch: &Patch, cx: &Context) {
    let Range { start, end } = patch.range();
    let chain = cx.layers.chain();
    for index in patch.blocks() {
        let block = &mut blocks[index];
        let base = index * BLOCK_BYTES;
        let bytes = start.max(base) - start..end.min(base + BLOCK_BYTES) - start;
        let at = start.saturating_sub(base);
        let len = bytes.len();
        let apply = |part: Patch| {
            cx.keys.patch(first + index as u64, block, chain, |bytes| part.apply(bytes))
        };
        let state = |data| BlockState::Data { data, crc: 0 };
        *block = match patch {
            Patch::Zeros { .. } if len == BLOCK_BYTES => BlockState::Zero,
            Patch::Data { data, .. } if len == BLOCK_BYTES && chain.key == LayerKey::Plain => {
                state(buffer::slice_or_copy(data, bytes).into())
            }
            Patch::Zeros { .. } => state(apply(Patch::Zeros { at, len }).into()),
            Patch::Data { data, .. } => {
                state(apply(Patch::Data { at, data: data.slice(bytes) }).into())
            }
        };
    }
}

/// Encodes `rows`, whose blocks are `blocks`. A shard without data takes no space. A lost block makes
/// the parity of its row lost too, until the block is overwritten (rule E6).
pub(in crate::head) fn encode_rows(
    layout: Layout,
    layer: LayerId,
    rows: Range<u64>,
    blocks: &[BlockState],
    unchanged: u16,
) -> Content {
    let has_lost = blocks.iter().any(is_lost);
    if !has_lost && blocks.iter().all(|state| state.data().is_none()) {
        return Content::Zero;
    }
    let mut bodies = row_encoder::encode(layout, layer, rows, blocks);
    for (shard, body) in bodies.iter_mut().enumerate() {
        if has_lost && blocks.get(shard).map_or(shard >= layout.data.into(), is_lost) {
            *body = Body::Lost { crc: 0 };
        }
    }
    Content::Shards { bodies, unchanged }
}

fn is_lost(state: &BlockState) -> bool {
    matches!(state, BlockState::Lost { .. })
}
