//! Encodes whole rows and sends one shard to each member (rules E2 to E5).
//!
//! Every target receives every write. One whose shard does not change receives no data, but records
//! the version like the others, so that a takeover can count who has the write.

use std::ops::Range;

use bytes::Bytes;
use shoal_types::erasure::ShardWrite;
use shoal_types::{
    AlignedBuf, BLOCK_BYTES, BlockState, Body, DiskId, LayerId, Layout, Request, Role, Seq,
    Version, buffer, mutant,
};

use crate::common::Key;
use crate::cover::cover;
use crate::head::split::data_body;
use crate::head::sub_request::{Patch, SubRequest, Work};
use crate::head::write_path::{may_clear, patched};
use crate::head::{ClientError, Head};

/// A write of whole rows, ready to be sent.
#[derive(Clone, Debug)]
pub(in crate::head) struct RowWrite {
    rows: Range<u64>,
    content: Content,
}

#[derive(Clone, Debug)]
pub(super) enum Content {
    /// One body per shard. The members that are in sync already hold the shards in the mask `unchanged`.
    Shards {
        bodies: Vec<Body>,
        unchanged: u16,
    },
    Zero,
    Pass,
    /// Withdraws the pending write of these rows (rule E5).
    Void,
    /// Gives a new stamp to a pending write that every target has.
    Restamp,
}

impl RowWrite {
    pub(super) fn work(rows: Range<u64>, content: Content) -> Work {
        Work::Shards(Box::new(Self { rows, content }))
    }

    pub(in crate::head) fn is_void(&self) -> bool {
        matches!(self.content, Content::Void)
    }
}

/// The complete writes of a PG that its members cannot commit yet, because the watermark has not
/// passed them. Their rows are not written again until it has (rule E4).
#[derive(Clone, Debug, Default)]
pub(in crate::head) struct Uncommitted {
    /// The sequence number and the blocks of each write.
    writes: Vec<(Seq, Range<u64>)>,
    /// The version up to which the takeover has resolved the writes of earlier heads (rule E8).
    floor: Version,
}

impl Uncommitted {
    pub(in crate::head) fn overlaps(&self, sub: &SubRequest) -> bool {
        mutant!(RowWrittenBeforeCommit => return false);
        let end = sub.block + u64::from(sub.blocks);
        self.writes.iter().any(|(_, blocks)| blocks.start < end && sub.block < blocks.end)
    }

    pub(in crate::head) fn floor(&self) -> Version {
        self.floor
    }

    pub(in crate::head) fn raise_floor(&mut self, version: Version) {
        self.floor = self.floor.max(version);
    }

    /// Forgets the writes, because a collect round finds them again.
    pub(in crate::head) fn clear(&mut self) {
        self.writes.clear();
    }
}

impl Head {
    /// Turns a write that is about to start into its shards, if the volume is erasure-coded.
    pub(in crate::head) fn encode_rows(&mut self, key: Key) {
        let Some(layout) = self.config.layout else { return };
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        let rows = layout.rows_of(sub.block..sub.block + u64::from(sub.blocks));
        let content = match &sub.work {
            Work::Raw(data) => {
                let block =
                    |at| BlockState::Data { data: data.slice(at..at + BLOCK_BYTES), crc: 0 };
                let blocks: Vec<BlockState> =
                    (0..data.len()).step_by(BLOCK_BYTES).map(block).collect();
                encode(layout, sub.layer, rows.clone(), &blocks, 0)
            }
            Work::Rows(blocks, siblings) => {
                let unchanged = siblings.stored_in(sub.layer, sub.is_bottom);
                encode(layout, sub.layer, rows.clone(), blocks, unchanged)
            }
            Work::Write(Body::Zero { .. }) => Content::Zero,
            Work::Write(Body::Pass { .. }) => Content::Pass,
            work => unreachable!("{work:?} is not a write of whole rows"),
        };
        sub.work = RowWrite::work(rows, content);
    }

    /// Applies the patch of a partial write to the row that was just read, and queues its write. The
    /// sub-request holds the row's lock throughout.
    pub(in crate::head) fn merge_row(&mut self, key: Key) {
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        let mut blocks = std::mem::take(&mut sub.fetch.found);
        let Work::Merge(patch) = &sub.work else { unreachable!("fetched for a merge") };
        let Range { start, end } = patch.range();
        let mut siblings = sub.siblings;
        let touched =
            blocks.iter_mut().enumerate().take(end.div_ceil(BLOCK_BYTES)).skip(start / BLOCK_BYTES);
        for (index, block) in touched {
            let base = index * BLOCK_BYTES;
            let bytes = start.max(base) - start..end.min(base + BLOCK_BYTES) - start;
            let (at, len) = (start.saturating_sub(base), bytes.len());
            *block = match (patch, &*block) {
                (Patch::Zeros { .. }, _) if len == BLOCK_BYTES => BlockState::Zero,
                (Patch::Data { data, .. }, _) if len == BLOCK_BYTES => {
                    BlockState::Data { data: buffer::slice_or_copy(data, bytes), crc: 0 }
                }
                (_, BlockState::Lost { .. }) => {
                    let offset = sub.block * BLOCK_BYTES as u64 + base as u64;
                    return self.finish_sub_request(key, Err(ClientError::BadBlock { offset }));
                }
                (Patch::Zeros { .. }, old) => {
                    BlockState::Data { data: patched(old, &Patch::Zeros { at, len }), crc: 0 }
                }
                (Patch::Data { data, .. }, old) => {
                    let part = Patch::Data { at, data: data.slice(bytes) };
                    BlockState::Data { data: patched(old, &part), crc: 0 }
                }
            };
            siblings.remove(index);
        }
        sub.work = Work::Rows(blocks, siblings);
        self.move_to_level(key, 0);
        self.ready.push_back(key);
    }

    /// Builds one target's part of a write. A joiner gets its shard even if it does not change, because
    /// it may not have copied the row yet (rule E2).
    pub(in crate::head) fn shard_request(
        &self,
        sub: &SubRequest,
        write: &RowWrite,
        disk: DiskId,
    ) -> Request {
        let pg = &self.pgs[sub.pg];
        let (row, rows, role) =
            (write.rows.start, (write.rows.end - write.rows.start) as u32, pg.role(disk));
        let body = match &write.content {
            Content::Shards { bodies, unchanged } => {
                let (shard, has_old) = (pg.shard_on(disk, row), role == Role::InSync);

                (!has_old || unchanged >> shard & 1 == 0)
                    .then(|| bodies[usize::from(shard)].clone())
            }
            Content::Zero if may_clear(pg, role, sub) => Some(Body::Clear { blocks: rows }),
            Content::Zero => Some(Body::Zero { blocks: rows }),
            Content::Pass => Some(Body::Pass { blocks: rows }),
            Content::Void | Content::Restamp => None,
        };
        Request::WriteShard(ShardWrite {
            volume: self.config.volume,
            pg: pg.id,
            layer: sub.layer,
            row,
            rows,
            head_epoch: self.head_epoch,
            version: sub.write.version,
            pg_epoch: sub.write.stamp,
            watermark: self.watermark(sub.pg),
            chain_epoch: self.layers.chain().epoch,
            role,
            body,
        })
    }

    /// Handles a member that has no space for its shard, or for the layer (rule E5).
    pub(in crate::head) fn on_shard_refused(&mut self, key: Key, target: u8, disk: DiskId) {
        let SubRequest { pg: pg_ref, layer, .. } =
            *self.sub_requests.get(key).expect("sub-request exists");
        self.reopen_layer(disk, layer);
        let (sub, pg) = (self.sub_requests.get_mut(key).expect("checked above"), &self.pgs[pg_ref]);
        let has_tombstones = sub.is_bottom && !may_clear(pg, Role::InSync, sub);
        let Work::Shards(write) = &mut sub.work else { unreachable!("a shard was refused") };
        match write.content {
            _ if pg.role(disk) != Role::InSync => {
                self.report_full(disk, pg_ref);
                return self.retry_write(key, target);
            }
            // Only a member that holds nothing of the volume in this PG refuses a void.
            Content::Void => return self.accept_refused_zeros(key, target),
            Content::Zero if has_tombstones => sub.write.skip_tombstones = true,
            _ => {
                cover!("shards: write voided for lack of space");
                write.content = Content::Void;
                mutant!(VoidNotSent => sub.write.pending = 0);
                mutant!(VoidNotSent => return self.try_complete(key));
            }
        }
        self.send_new_version(key);
    }

    /// Records that a write has completed, and wakes the writes whose rows the watermark has passed.
    pub(in crate::head) fn track_uncommitted(&mut self, key: Key) {
        let sub = self.sub_requests.get(key).expect("sub-request exists");
        let pg = &mut self.pgs[sub.pg];
        if pg.layout.is_none() || !pg.is_active() {
            return;
        }
        let (writes, watermark) = (&mut pg.uncommitted.writes, pg.seqs.watermark());
        if !sub.write.withdraw_seqs {
            writes.push((sub.write.version.seq, sub.block..sub.block + u64::from(sub.blocks)));
        }
        writes.retain(|(seq, _)| *seq > watermark);
        self.ready.extend(pg.parked.drain(..));
    }
}

/// Encodes `rows`, whose blocks are `blocks`. A shard without data takes no space. A lost block makes
/// the parity of its row lost too, until the block is overwritten (rule E6).
pub(super) fn encode(
    layout: Layout,
    layer: LayerId,
    rows: Range<u64>,
    blocks: &[BlockState],
    unchanged: u16,
) -> Content {
    let (first, count) = (layout.first_block(rows.start), (rows.end - rows.start) as u32);
    let shard = |shard: u8| {
        let block = |row| blocks.get((layout.block_at(row, shard)? - first) as usize);
        gather(&rows.clone().map(block).collect::<Vec<_>>())
    };
    let data: Vec<Option<Bytes>> = (0..layout.data).map(shard).collect();
    let is_lost = |state: &BlockState| matches!(state, BlockState::Lost { .. });
    let has_lost = blocks.iter().any(is_lost);
    if !has_lost && data.iter().all(Option::is_none) {
        return Content::Zero;
    }
    let parity = layout.encode(&data, count as usize * BLOCK_BYTES).into_iter().map(Some);
    let body = |(shard, bytes): (usize, Option<Bytes>)| match bytes {
        _ if has_lost && blocks.get(shard).map_or(shard >= layout.data.into(), is_lost) => {
            Body::Lost { crc: 0 }
        }
        Some(bytes) => data_body(layer, rows.start, bytes),
        None => Body::Zero { blocks: count },
    };
    Content::Shards {
        bodies: data.into_iter().chain(parity).enumerate().map(body).collect(),
        unchanged,
    }
}

/// Joins one shard's blocks into a buffer. Returns `None` if none of them has data.
fn gather(blocks: &[Option<&BlockState>]) -> Option<Bytes> {
    if let [Some(BlockState::Data { data, .. })] = blocks {
        return Some(data.clone());
    }
    blocks.iter().flatten().find(|state| matches!(state, BlockState::Data { .. }))?;
    let mut shard = AlignedBuf::with_capacity(blocks.len() * BLOCK_BYTES);
    for block in blocks {
        match block {
            Some(BlockState::Data { data, .. }) => shard.extend_from_slice(data),
            _ => shard.extend_zeros(BLOCK_BYTES),
        }
    }
    Some(shard.freeze())
}

/// Returns the runs that a sweep writes in a unit, each as its first block and its length. A run
/// consists of whole rows that have data in the same shards, so their zeros take no space.
pub(in crate::head) fn row_runs(
    layout: Layout,
    unit: u64,
    blocks: &mut [BlockState],
) -> Vec<(u64, u32)> {
    let (mut runs, mut previous) = (Vec::<(u64, u32)>::new(), None);
    for row in layout.rows_of(unit..unit + blocks.len() as u64) {
        let Range { start, end } = layout.blocks_of(row..row + 1);
        let row = &mut blocks[(start - unit) as usize..(end - unit) as usize];
        if row.iter().all(|state| *state == BlockState::Absent) {
            previous = None;
            continue;
        }
        row.iter_mut()
            .filter(|state| **state == BlockState::Absent)
            .for_each(|state| *state = BlockState::Zero);
        let zeros = row
            .iter()
            .rev()
            .fold(0u16, |mask, state| mask << 1 | u16::from(*state == BlockState::Zero));
        match runs.last_mut().filter(|_| previous == Some(zeros)) {
            Some((_, len)) => *len += row.len() as u32,
            None => runs.push((start, row.len() as u32)),
        }
        previous = Some(zeros);
    }
    runs
}
