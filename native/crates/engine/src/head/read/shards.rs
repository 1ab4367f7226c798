//! Reads the blocks of a sub-request from the shards that hold them, and decodes those whose shard is
//! unavailable, slow or corrupt (`docs/internals/erasure-coding.md`, rule E6).
//!
//! The result has the same form as a fetch from a replica.

use shoal_types::{
    BLOCK_BYTES, BlockState, DiskId, LayerId, Layout, Presence, Refusal, Reply, mutant,
};

use super::listing::{self, Page};
use super::{FetchStep, is_usable, passes_checksum, request};
use crate::common::Key;
use crate::cover::cover;
use crate::head::context::Context;
use crate::head::pg::Pg;
use crate::head::scheme::{ErasureCoded, ReadScheme};
use crate::head::sub_request::{Stage, SubRequest, Work};

/// The progress of reading the shards of one range of rows.
#[derive(Clone, Debug, Default)]
pub(in crate::head) struct ShardFetch {
    /// The outstanding requests, each with its disk and the shard that it asks for.
    asked: Vec<(Key, DiskId, u8)>,
    /// The verified replies by shard, each with the layer and the content of every row.
    blocks: Vec<(u8, Vec<(LayerId, BlockState)>)>,
    /// The replies to a query for allocated blocks, by shard.
    presence: Vec<(u8, Vec<Presence>)>,
    /// The members that have listed their extents completely, and the one that is doing so.
    listed: Vec<DiskId>,
    listing: Option<DiskId>,
}

/// The blocks of a partly written row that their members returned, as masks of shards. Such a shard
/// need not be written again if it is already in the layer of the write (rule E2).
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::head) struct Siblings {
    layer: LayerId,
    in_layer: u16,
    absent: u16,
}

impl Siblings {
    pub(in crate::head) fn stored_in(self, layer: LayerId, is_bottom: bool) -> u16 {
        mutant!(RowSpansLayers => return self.in_layer | self.absent);
        (if layer == self.layer { self.in_layer } else { 0 })
            | (if is_bottom { self.absent } else { 0 })
    }

    pub(in crate::head) fn remove(&mut self, shard: usize) {
        self.in_layer &= !(1 << shard);
        self.absent &= !(1 << shard);
    }

    fn add(&mut self, shard: u8, layer: LayerId, state: &BlockState) {
        if *state == BlockState::Absent {
            self.absent |= 1 << shard;
        } else if self.in_layer == 0 || self.layer == layer {
            self.layer = layer;
            self.in_layer |= 1 << shard;
        }
    }
}

impl ReadScheme for ErasureCoded {
    fn fetch(&self, sub: &mut SubRequest, cx: &mut Context) -> FetchStep {
        sub.fetch.shards.asked.retain(|(request, ..)| cx.links.get(*request).is_some());
        if matches!(sub.work, Work::List(_)) {
            return request_page(sub, cx);
        }
        let layout = cx.pgs[sub.pg].layout();
        let wanted = fetched_blocks(sub).filter(|(_, is_wanted)| *is_wanted);
        let wanted = wanted.fold(0u16, |mask, (block, _)| mask | 1 << layout.shard_of(block));
        let received = sub.fetch.shards.received();
        if wanted & !received == 0 || received.count_ones() >= layout.data.into() {
            return assemble(sub, cx);
        }
        let Some(requests) = choose_shards(sub, wanted, cx) else {
            return on_too_few_shards(sub, cx);
        };
        for (disk, shard) in requests {
            let Some(request) = request::send(sub, disk, cx) else { return FetchStep::Deleted };
            sub.fetch.shards.asked.push((request, disk, shard));
        }
        FetchStep::Sent
    }

    fn on_reply(
        &self,
        sub: &mut SubRequest,
        disk: DiskId,
        reply: Reply,
        cx: &mut Context,
    ) -> FetchStep {
        let pg = &cx.pgs[sub.pg];
        let (row, rows) = self.stored_range(sub, pg);
        let shard = pg.shard_on(disk, row);
        sub.record_reply(disk, cx.env.now_us);
        let is_allocation = matches!(sub.work, Work::Allocation);
        let blocks: Vec<(LayerId, BlockState)> = match reply {
            Reply::Extents { extents, after } => {
                let range_blocks = pg.layout().unit_blocks();
                let page = Page { indexes: extents, range_blocks, next: after };
                return listing::on_page(sub, disk, page, cx)
                    .unwrap_or_else(|| on_member_listed(sub, disk, cx));
            }
            Reply::Allocation { blocks } if is_allocation && blocks.len() == rows as usize => {
                sub.fetch.shards.presence.push((shard, blocks));
                return FetchStep::Send;
            }
            Reply::Refused(Refusal::BadBlock) => return FetchStep::Corrupt { disk, block: None },
            Reply::Blocks { blocks } => {
                blocks.into_iter().map(|state| (sub.layer, state)).collect()
            }
            Reply::ChainBlocks { blocks } => blocks,
            _ => return FetchStep::Failed(disk),
        };
        if is_allocation || blocks.is_empty() || blocks.len() != rows as usize {
            return FetchStep::Failed(disk);
        }
        let is_corrupt = |(at, (layer, state)): &(u64, &(LayerId, BlockState))| {
            !passes_checksum(*layer, *at, state)
        };
        if let Some((at, (layer, _))) = (row..).zip(&blocks).find(is_corrupt) {
            return FetchStep::Corrupt { disk, block: Some((*layer, at)) };
        }
        sub.fetch.shards.blocks.push((shard, blocks));
        FetchStep::Send
    }

    /// The shards that have arrived stay valid, because no write can change their rows.
    fn on_new_view(&self, sub: &mut SubRequest, cx: &mut Context) -> FetchStep {
        if sub.stage != Stage::Fetching || sub.fetch.done {
            return FetchStep::Sent;
        }
        let in_sync = cx.pgs[sub.pg].in_sync();
        for request in sub.fetch.shards.take_requests(|disk| !in_sync.contains(&disk)) {
            sub.cancel(request, cx);
        }
        FetchStep::Send
    }

    /// The members number their shards by row. A listing has no range.
    fn stored_range(&self, sub: &SubRequest, pg: &Pg) -> (u64, u32) {
        let (block, blocks) = sub.fetch_range();
        if blocks == 0 {
            return (block, 0);
        }
        let rows = pg.layout().rows_of(block..block + u64::from(blocks));
        (rows.start, (rows.end - rows.start) as u32)
    }

    fn listed_size(&self, sub: &SubRequest, cx: &Context) -> u32 {
        cx.pgs[sub.pg].layout().unit_stride() as u32
    }
}

/// Returns whether the block with this index has to be read. It does not if a higher level has
/// supplied it, or if the write replaces all of it.
fn wants(sub: &SubRequest, index: usize) -> bool {
    let is_replaced = match &sub.work {
        Work::Merge(patch) => {
            let patched = patch.range();
            patched.start <= index * BLOCK_BYTES && (index + 1) * BLOCK_BYTES <= patched.end
        }
        _ => false,
    };
    !is_replaced && !sub.above.as_ref().is_some_and(|above| above.covers(index))
}

/// Iterates over the blocks of the next fetch, each with whether it is wanted.
fn fetched_blocks(sub: &SubRequest) -> impl Iterator<Item = (u64, bool)> + '_ {
    let (first, count) = sub.fetch_range();
    (first..first + u64::from(count)).map(|block| (block, wants(sub, (block - sub.block) as usize)))
}

/// Returns the members that hold shards of what the sub-request reads.
fn sources<'a>(sub: &'a SubRequest, pg: &'a Pg) -> &'a [DiskId] {
    match &sub.work {
        Work::Complete(write) => write.holders(),
        _ => pg.in_sync(),
    }
}

/// Returns the members that may still serve the fetch, with the slow ones last.
fn usable_members(sub: &SubRequest, cx: &Context) -> Vec<DiskId> {
    let mut disks = sources(sub, &cx.pgs[sub.pg]).to_vec();
    disks.retain(|disk| is_usable(*disk, sub, cx));
    disks.sort_by_key(|disk| cx.links.is_slow(*disk, cx.env.now_us));
    disks
}

/// Returns the further requests that the fetch needs, or `None` if it cannot succeed for now. It
/// reads the `wanted` shards if their members are available and fast, and any k shards otherwise.
fn choose_shards(sub: &SubRequest, wanted: u16, cx: &Context) -> Option<Vec<(DiskId, u8)>> {
    let pg = &cx.pgs[sub.pg];
    let (row, _) = ErasureCoded.stored_range(sub, pg);
    let fetch = &sub.fetch.shards;
    let expected = fetch.asked.iter().fold(fetch.received(), |mask, (.., shard)| mask | 1 << shard);
    let mut candidates = Vec::new();
    let mut reachable = expected;
    for disk in usable_members(sub, cx) {
        let shard = pg.shard_on(disk, row);
        if reachable >> shard & 1 == 0 {
            candidates.push((disk, shard));
        }
        reachable |= 1 << shard;
    }
    let is_wanted = |(_, shard): &(DiskId, u8)| wanted >> shard & 1 == 1;
    let is_slow = |(disk, _): &(DiskId, u8)| cx.links.is_slow(*disk, cx.env.now_us);
    let missing = usize::from(pg.layout().data).saturating_sub(expected.count_ones() as usize);
    let fast = candidates.iter().filter(|candidate| !is_slow(candidate)).count();
    let waits_for_slow = candidates[fast..].iter().any(is_wanted);
    if wanted & !reachable == 0 && (!waits_for_slow || fast < missing) {
        candidates.retain(is_wanted);
        return Some(candidates);
    }
    candidates.sort_by_key(|candidate| (is_slow(candidate), !is_wanted(candidate)));
    candidates.truncate(missing);
    (candidates.len() == missing).then_some(candidates)
}

/// Waits if some shard may still become readable, and otherwise treats the range as corrupt.
fn on_too_few_shards(sub: &mut SubRequest, cx: &Context) -> FetchStep {
    if !sub.fetch.shards.asked.is_empty() {
        return FetchStep::Sent;
    }
    let pg = &cx.pgs[sub.pg];
    let is_unavailable =
        |disk: &DiskId| !sub.fetch.corrupt.contains(disk) && !is_usable(*disk, sub, cx);
    let is_salvaged = pg.redundancy() < pg.layout().data.into();
    if is_salvaged || sources(sub, pg).iter().any(is_unavailable) {
        return FetchStep::Starved;
    }
    sub.fetch.shards = ShardFetch::default();
    FetchStep::AllCorrupt
}

/// Builds the blocks of the fetch from the shards that have arrived.
fn assemble(sub: &mut SubRequest, cx: &mut Context) -> FetchStep {
    sub.cancel_reads(cx);
    let pg = &cx.pgs[sub.pg];
    let layout = pg.layout();
    let fetched = std::mem::take(&mut sub.fetch.shards);
    let first_row = layout.row_of(sub.fetch_range().0);
    let place = |block| ((layout.row_of(block) - first_row) as usize, layout.shard_of(block));
    if matches!(sub.work, Work::Allocation) {
        let presence = fetched_blocks(sub).map(|(block, _)| fetched.presence_of(place(block)));
        return FetchStep::Presence(presence.collect());
    }
    // Only the bottom layer has rows in which some shards are absent (rule E2).
    let has_ancestors = pg.level < cx.layers.last_level();
    let mut siblings = if sub.fetch.found.is_empty() { Siblings::default() } else { sub.siblings };
    let state_of = |(block, is_wanted): (u64, bool)| {
        let (row, shard) = place(block);
        match fetched.blocks.iter().find(|(of, _)| *of == shard).map(|(_, rows)| &rows[row]) {
            _ if !is_wanted => BlockState::Zero,
            Some((layer, state)) => {
                siblings.add(shard, *layer, state);
                state.clone()
            }
            None => fetched.decode(layout, row, shard, has_ancestors),
        }
    };
    let blocks = fetched_blocks(sub).map(state_of).collect();
    if pg.level == 0 && matches!(sub.work, Work::Merge(_)) {
        sub.siblings = siblings;
    }
    FetchStep::Blocks(blocks)
}

/// Requests the next page of an extent list. The members list one after another (rule E9).
fn request_page(sub: &mut SubRequest, cx: &mut Context) -> FetchStep {
    let pg = &cx.pgs[sub.pg];
    let fetch = &sub.fetch.shards;
    if !fetch.asked.is_empty() {
        return FetchStep::Sent;
    }
    let is_new = |disk: &DiskId| {
        fetch.listed.iter().all(|done| pg.shard_on(*done, 0) != pg.shard_on(*disk, 0))
    };
    let usable = usable_members(sub, cx);
    let current = fetch.listing.filter(|disk| usable.contains(disk));
    let Some(disk) = current.or_else(|| usable.into_iter().find(is_new)) else {
        return FetchStep::Starved;
    };
    if sub.fetch.shards.listing.replace(disk) != Some(disk) {
        sub.work = Work::List(None);
    }
    let Some(request) = request::send(sub, disk, cx) else { return FetchStep::Deleted };
    sub.fetch.shards.asked.push((request, disk, 0));
    FetchStep::Sent
}

/// Records that `disk` has listed all of its extents. The list is complete when k members have.
fn on_member_listed(sub: &mut SubRequest, disk: DiskId, cx: &mut Context) -> FetchStep {
    sub.fetch.shards.listing = None;
    sub.fetch.shards.listed.push(disk);
    mutant!(ExtentsOfOneShard => return listing::complete(sub, cx));
    if sub.fetch.shards.listed.len() >= cx.pgs[sub.pg].layout().data.into() {
        listing::complete(sub, cx)
    } else {
        FetchStep::Send
    }
}

impl ShardFetch {
    /// Forgets the outstanding requests to the disks that match, and returns them for cancellation.
    pub(in crate::head) fn take_requests(&mut self, matches: impl Fn(DiskId) -> bool) -> Vec<Key> {
        let taken = self.asked.extract_if(.., |(_, disk, _)| matches(*disk));
        taken.map(|(request, ..)| request).collect()
    }

    /// Returns the mask of the shards that have arrived.
    fn received(&self) -> u16 {
        let shards = self.blocks.iter().map(|(s, _)| s).chain(self.presence.iter().map(|(s, _)| s));
        shards.fold(0, |mask, shard| mask | 1 << shard)
    }

    /// Decodes one block. `row` is relative to the fetch, of which k shards must have arrived.
    fn decode(&self, layout: Layout, row: usize, shard: u8, has_ancestors: bool) -> BlockState {
        cover!("shards: block decoded");
        let mut shards = vec![None; layout.width().into()];
        self.blocks.iter().for_each(|(of, rows)| shards[usize::from(*of)] = Some(&rows[row].1));
        let is_absent = |state: &&BlockState| **state == BlockState::Absent;
        // A snapshot's reader may see a flatten half done. The ancestors then have the same content.
        let is_unwritten = if has_ancestors {
            shards.iter().flatten().any(is_absent)
        } else {
            shards.iter().flatten().all(is_absent)
        };
        mutant!(AbsentDecodedAsZero => let is_unwritten = false);
        if is_unwritten {
            return BlockState::Absent;
        }
        layout.decode(&shards, shard).expect("k shards have arrived")
    }

    /// Returns whether a block is allocated. Without its own shard, any data in its row counts.
    fn presence_of(&self, (row, shard): (usize, u8)) -> Presence {
        if let Some((_, rows)) = self.presence.iter().find(|(of, _)| *of == shard) {
            return rows[row];
        }
        let has = |wanted: &Presence| self.presence.iter().any(|(_, rows)| rows[row] == *wanted);
        [Presence::Data, Presence::Absent].into_iter().find(has).unwrap_or(Presence::Zero)
    }
}
