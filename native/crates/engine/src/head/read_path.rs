//! Fetches blocks for reads, partial writes, undos and roll-forwards (rules 27, 28).
//!
//! The head reads from one in-sync member, and prefers a local one unless it was slow recently. It
//! verifies the checksum of every block, and fails over to another replica if one is corrupt.

use shoal_types::chain::{Access, ChainQuery, ChainRequest};
use shoal_types::message::EntryKind;
use shoal_types::{
    BLOCK_BYTES, BlockState, DiskId, LayerId, Refusal, Reply, Request, checksum, mutant,
};

use super::api::{ClientError, HeadCommand, ReadMode, Segment};
use super::layers::Scope;
use super::links::{Purpose, RefusalAction};
use super::sub_request::{Confirmation, Owner, Stage, SubRequest, Work};
use super::{Head, allocation};
use crate::common::Key;
use crate::cover::cover;

impl Head {
    pub(super) fn begin_fetch(&mut self, key: Key) {
        let confirm = !self.lease_holds();
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        sub.stage = Stage::Fetching;
        sub.times.sent_us = self.now_us;
        if confirm && sub.is_read() && self.pgs[sub.pg].level == 0 {
            // The confirmation round may run concurrently with the fetch (rule 29).
            sub.confirm = Confirmation::Waiting;
            self.confirm.waiting.push(key);
        }
        self.enter_active(key);
        self.try_fetch(key);
    }

    fn lease_holds(&self) -> bool {
        let valid = self.now_us < self.lease_until_us;
        mutant!(LeaseIgnored => let valid = true);
        self.reads == ReadMode::Lease && valid
    }

    /// Sends the fetch to the best remaining replica. If there is none, the fetch fails or waits.
    pub(super) fn try_fetch(&mut self, key: Key) {
        let sub = self.sub_requests.get(key).expect("sub-request exists");
        if self.pgs[sub.pg].layout.is_some() {
            return self.fetch_shards(key);
        }
        if let Work::Undo(undo) = &sub.work
            && !self.pgs[sub.pg].in_sync().contains(&undo.holder)
        {
            return self.resume_write(key);
        }
        if sub.fetch.block_by_block
            && sub.above.as_ref().is_some_and(|above| above.covers(sub.fetch.found.len()))
        {
            // The clone has its own block, so corruption in the ancestor does not matter.
            return self.append_blocks(key, vec![BlockState::Absent]);
        }
        let replicas = self.replicas(sub);
        let usable = |d: &&DiskId| {
            !sub.fetch.corrupt.contains(d) && !sub.fetch.avoid.contains(d) && self.is_connected(**d)
        };
        let local = |d: &&DiskId| self.config.local_disks.contains(d);
        let rotation = (sub.block >> 5) as usize % replicas.len().max(1);
        let spread = || replicas[rotation..].iter().chain(&replicas[..rotation]).filter(usable);
        let chosen = spread().min_by_key(|d| (self.is_slow(**d), !local(d))).copied();
        let all_corrupt = replicas.iter().all(|d| sub.fetch.corrupt.contains(d));
        match chosen {
            Some(disk) => self.send_fetch(key, disk),
            None if all_corrupt => self.on_all_replicas_corrupt(key),
            None => self.starve(key),
        }
    }

    /// Queues a fetch that has no replica to read from, until `wake_starved` retries it.
    pub(super) fn starve(&mut self, key: Key) {
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        if !std::mem::replace(&mut sub.fetch.starved, true) {
            self.starved.push(key);
        }
    }

    /// Returns the replicas that may serve this fetch under the current view.
    fn replicas(&self, sub: &SubRequest) -> Vec<DiskId> {
        let pg = &self.pgs[sub.pg];
        match &sub.work {
            Work::Undo(undo) => vec![undo.holder],
            Work::RollForward(holders) => self.roll_forward_replicas(sub, holders),
            Work::Read => {
                mutant!(JoinerServesReads => return pg.targets.iter().rev().copied().collect());
                pg.in_sync().to_vec()
            }
            _ => pg.in_sync().to_vec(),
        }
    }

    fn send_fetch(&mut self, key: Key, disk: DiskId) {
        if let Some(sent) = self.send_read(key, disk) {
            self.sub_requests.get_mut(key).expect("sub-request exists").fetch.request = Some(sent);
        }
    }

    /// Sends a fetch to one member and returns its request ID, or fails the sub-request.
    pub(super) fn send_read(&mut self, key: Key, disk: DiskId) -> Option<Key> {
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        let has_fixed_layer = sub.has_fixed_layer();
        let is_plain = sub.scope == Scope::All && !matches!(sub.work, Work::Allocation);
        let flat = self.layers.flat().filter(|_| is_plain && !has_fixed_layer);
        sub.layer = flat.unwrap_or(sub.layer);
        let sub = self.sub_requests.get(key).expect("checked above");
        let request = match has_fixed_layer || flat.is_some() {
            true => Some(self.fetch_request(sub, disk)),
            false => self.chain_request(sub),
        };
        let Some(request) = request else {
            self.fail_fetch(key, ClientError::Deleted);
            return None;
        };
        Some(self.send(disk, Purpose::Fetch { sub: key }, request))
    }

    /// Returns the first address and the length of a fetch, as the members number them: in blocks, or
    /// in rows. A listing has none.
    pub(super) fn stored_range(&self, sub: &SubRequest) -> (u64, u32) {
        let (block, blocks) = sub.fetch_range();
        let Some(layout) = self.pgs[sub.pg].layout.filter(|_| blocks > 0) else {
            return (block, blocks);
        };
        let rows = layout.rows_of(block..block + u64::from(blocks));
        (rows.start, (rows.end - rows.start) as u32)
    }

    /// Returns the size of the ranges that a member reports in an extent list, in its own numbering.
    fn listed_size(&self, sub: &SubRequest) -> u32 {
        self.pgs[sub.pg]
            .layout
            .map_or(self.config.blocks_per_extent, |layout| layout.unit_rows() as u32)
    }

    /// Fails a fetch, and starts the listings that may have waited for it.
    pub(super) fn fail_fetch(&mut self, key: Key, error: ClientError) {
        let pg_ref = self.sub_requests.get(key).expect("sub-request exists").pg;
        self.ready.extend(std::mem::take(&mut self.pgs[pg_ref].parked));
        self.finish_sub_request(key, Err(error));
    }

    /// Builds a request through several layers. Returns `None` if the snapshot of its scope is gone.
    fn chain_request(&self, sub: &SubRequest) -> Option<Request> {
        let pg = &self.pgs[sub.pg];
        let (volume, access) = match usize::from(pg.level).checked_sub(1) {
            None => (self.config.volume, Access::Head(self.head_epoch)),
            Some(index) => {
                let ancestor = &self.layers.chain().ancestors[index];
                (ancestor.volume, Access::Snapshot(ancestor.epoch))
            }
        };
        let ((block, blocks), blocks_per_extent) = (self.stored_range(sub), self.listed_size(sub));
        let query = match sub.work {
            Work::List(after) => ChainQuery::Extents { blocks_per_extent, after },
            Work::Allocation => ChainQuery::Allocation { block, blocks },
            _ => ChainQuery::Read { block, blocks },
        };
        let (layers, pg_epoch) = (self.layers.set(sub.scope, pg.level)?, pg.epoch());
        Some(Request::Chain(ChainRequest { volume, pg: pg.id, pg_epoch, access, layers, query }))
    }

    /// Builds a request for the one layer `sub.layer`.
    fn fetch_request(&self, sub: &SubRequest, disk: DiskId) -> Request {
        let (volume, head_epoch) = (self.config.volume, self.head_epoch);
        let pg = &self.pgs[sub.pg];
        if let Work::RollForward(holders) = &sub.work {
            let best = holders.iter().filter(|(d, _)| *d == disk).map(|(_, e)| *e);
            if let Some(entry) = best.max_by_key(|e| e.version) {
                assert!(entry.kind == EntryKind::Data, "zeros need no fetch");
                return Request::ReadEntry { volume, pg: pg.id, head_epoch, entry };
            }
        }
        let (block, blocks) = self.stored_range(sub);
        let (pg, pg_epoch, layer) = (pg.id, pg.epoch(), sub.layer);
        if let Work::List(after) = sub.work {
            let blocks_per_extent = self.listed_size(sub);
            return Request::Extents {
                volume,
                pg,
                layer,
                blocks_per_extent,
                head_epoch,
                pg_epoch,
                after,
            };
        }

        Request::Read { volume, pg, layer, block, blocks, head_epoch, pg_epoch }
    }

    pub(super) fn on_fetch_reply(&mut self, key: Key, disk: DiskId, reply: Reply) {
        let now = self.now_us;
        let Some(sub) = self.sub_requests.get_mut(key) else { return };
        sub.fetch.request = None;
        let (pg_ref, layer) = (sub.pg, sub.layer);
        let is_refused = matches!(&reply, Reply::Refused(why) if *why != Refusal::BadBlock);
        if self.pgs[pg_ref].layout.is_some() && !is_refused {
            return self.on_shard_reply(key, disk, reply);
        }
        if matches!(sub.work, Work::Allocation) && !is_refused {
            return self.on_allocation(key, disk, reply);
        }
        match reply {
            Reply::Blocks { blocks } => self.on_blocks(key, disk, blocks, |_| layer),
            Reply::Entry { state } => self.on_blocks(key, disk, vec![state], |_| layer),
            Reply::ChainBlocks { blocks } => {
                let (layers, blocks): (Vec<_>, _) = blocks.into_iter().unzip();
                self.on_blocks(key, disk, blocks, |index| layers[index]);
            }
            Reply::Extents { extents, after } => self.on_extents(key, disk, extents, after),
            Reply::Refused(Refusal::BadBlock) => self.on_corrupt_replica(key, disk, None),
            Reply::Refused(refusal) => {
                sub.record_reply(disk, now);
                let is_not_installed = matches!(refusal, Refusal::NotInstalled { .. });
                let layer = if sub.has_fixed_layer() { layer } else { self.layers.written() };
                match self.handle_refusal(pg_ref, disk, &refusal, layer) {
                    RefusalAction::Stop => {}
                    _ if is_not_installed && self.recollect(pg_ref) => {}
                    _ => self.refetch(key, disk),
                }
            }
            _ => self.refetch(key, disk),
        }
    }

    fn on_blocks(
        &mut self,
        key: Key,
        disk: DiskId,
        blocks: Vec<BlockState>,
        layer_of: impl Fn(usize) -> LayerId,
    ) {
        let now = self.now_us;
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        sub.record_reply(disk, now);
        let (first, count) = sub.fetch_range();
        if blocks.is_empty() || blocks.len() != count as usize {
            return self.refetch(key, disk);
        }
        if let [BlockState::Lost { crc }] = blocks[..]
            && crc != 0
        {
            sub.fetch.lost_crc = crc;
        }
        let is_corrupt = |(i, state): (usize, &BlockState)| {
            !passes_checksum(layer_of(i), first + i as u64, state)
        };
        if let Some(at) = blocks.iter().enumerate().position(is_corrupt) {
            return self.on_corrupt_replica(key, disk, Some((layer_of(at), first + at as u64)));
        }
        self.append_blocks(key, blocks);
    }

    /// Appends verified blocks to the result, and fetches the remaining ones, if any.
    pub(super) fn append_blocks(&mut self, key: Key, blocks: Vec<BlockState>) {
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        let fetch = &mut sub.fetch;
        fetch.found.extend(blocks);
        if fetch.found.len() < sub.blocks as usize {
            (fetch.second_pass, fetch.awaited_refresh, fetch.lost_crc) = (false, None, 0);
            fetch.unreadable_since_us = None;
            fetch.corrupt.clear();
            return self.try_fetch(key);
        }
        sub.fetch.done = true;
        self.on_fetched(key);
    }

    pub(super) fn on_corrupt_replica(
        &mut self,
        key: Key,
        disk: DiskId,
        block: Option<(LayerId, u64)>,
    ) {
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        cover!("read fails over from a corrupt replica");
        sub.fetch.corrupt.push(disk);
        sub.times.resends += 1;
        // A refusal names neither the block nor its layer. The member has started the repair itself.
        let is_one_layer = self.layers.flat().is_some() || sub.has_fixed_layer();
        let sub = self.sub_requests.get(key).expect("checked above");
        let (first, count) = self.stored_range(sub);
        let block = block.or((is_one_layer && count == 1).then_some((sub.layer, first)));
        let pg = self.pgs[sub.pg].id;
        if let Some((layer, block)) = block {
            self.out.push(HeadCommand::BadBlock { disk, pg, layer, block });
        }
        self.try_fetch(key);
    }

    /// Handles a fetch for which every replica returned a corrupt block.
    ///
    /// A range is retried block by block. A single block is tried on every replica a second time.
    /// After that, a client receives an error. An undo or a takeover waits instead, because it
    /// would otherwise decide on data that cannot be read; a takeover may skip a version that was
    /// never complete.
    ///
    /// The second pass proves that all replicas were corrupt at the same time, and that none had
    /// been the resync source of a member unknown to this view. A joiner in this view may already
    /// be in sync without any replica knowing it, so in that case the head first refreshes the view
    /// (rule 27).
    pub(super) fn on_all_replicas_corrupt(&mut self, key: Key) {
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        let (block, count) = sub.fetch_range();
        if count > 1 {
            cover!("read retried block by block");
            sub.fetch.block_by_block = true;
            sub.fetch.corrupt.clear();
            return self.try_fetch(key);
        }
        if !std::mem::replace(&mut sub.fetch.second_pass, true) {
            cover!("block corrupt on all replicas");
            sub.fetch.corrupt.clear();
            return self.try_fetch(key);
        }
        if matches!(sub.work, Work::Read | Work::Merge(_) | Work::Sweep { .. }) {
            let has_joiner = self.pgs[sub.pg].view.as_ref().is_some_and(|v| v.joining.is_some());
            mutant!(CorruptionUnderStaleView => let has_joiner = false);
            if has_joiner && !self.is_view_confirmed(key) {
                cover!("block corrupt on all replicas during a join");
                return self.starve(key);
            }
            if self.may_encode_as_lost(key) {
                cover!("shards: unreadable sibling");
                return self.append_blocks(key, vec![BlockState::Lost { crc: 0 }]);
            }
            let offset = block * BLOCK_BYTES as u64;
            return self.finish_sub_request(key, Err(ClientError::BadBlock { offset }));
        }
        if self.abandon_completion(key)
            || self.skip_incomplete_version(key)
            || self.declare_lost(key)
            || self.on_old_data_unreadable(key)
        {
            return;
        }
        let sub = self.sub_requests.get_mut(key).expect("checked above");
        sub.fetch.corrupt.clear();
        self.starve(key);
    }

    /// Retries a fetch on another replica after a transient failure of `disk`.
    pub(super) fn refetch(&mut self, key: Key, disk: DiskId) {
        let Some(sub) = self.sub_requests.get_mut(key) else { return };
        sub.fetch.request = None;
        sub.fetch.avoid.push(disk);
        sub.times.resends += 1;
        self.try_fetch(key);
    }

    fn on_fetched(&mut self, key: Key) {
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        match &sub.work {
            Work::Read => self.try_finish_read(key),
            Work::Merge(_) => {
                if !self.descend(key) {
                    self.merge(key);
                }
            }
            Work::Sweep { .. } => self.on_unit_fetched(key),
            Work::RollForward(_) => {
                let state = std::mem::take(&mut sub.fetch.found).remove(0);
                self.roll_value(key, state);
            }
            Work::Undo(_) => {
                let states = std::mem::take(&mut sub.fetch.found);
                self.write_back(key, states);
            }
            Work::Complete(_) => self.complete_write(key),
            Work::Allocation
            | Work::List(_)
            | Work::Raw(_)
            | Work::Rows(..)
            | Work::Shards(_)
            | Work::Write(_) => {
                unreachable!("this kind of work fetches no blocks")
            }
        }
    }

    /// Completes a read if its data has arrived and the head is provably current. The lease is
    /// checked now, as the result leaves the head (rules 28, 29).
    pub(super) fn try_finish_read(&mut self, key: Key) {
        let lease = self.lease_holds();
        let sub = self.sub_requests.get_mut(key).expect("the read exists until it completes");
        if !sub.fetch.done {
            return;
        }
        if !lease && sub.confirm != Confirmation::Done && self.pgs[sub.pg].level == 0 {
            sub.stage = Stage::Confirming;
            if sub.confirm == Confirmation::None {
                sub.confirm = Confirmation::Waiting;
                self.confirm.waiting.push(key);
            }
            return;
        }
        if self.descend(key) {
            return;
        }
        let sub = self.sub_requests.get_mut(key).expect("checked above");
        let (found, block) = (std::mem::take(&mut sub.fetch.found), sub.block);
        let Owner::Op { op, .. } = sub.owner else {
            return self.finish_sub_request(key, Ok(Vec::new()));
        };
        let op = self.ops.get(op).expect("the request outlives its sub-requests");
        let (start, end) = (op.offset, op.offset + op.len);
        let segments = match sub.work {
            Work::Allocation => {
                allocation::segments(&sub.fetch.presence, sub.scope, block, (start, end))
            }
            _ => segments(found, block, start, end),
        };
        self.finish_sub_request(key, Ok(segments));
    }

    /// Retries all fetches that had no replica to read from.
    pub(super) fn wake_starved(&mut self) {
        for key in std::mem::take(&mut self.starved) {
            let Some(sub) = self.sub_requests.get_mut(key) else { continue };
            sub.fetch.starved = false;
            sub.fetch.avoid.clear();
            if sub.stage == Stage::Fetching && sub.fetch.request.is_none() {
                self.try_fetch(key);
            }
        }
    }
}

impl SubRequest {
    /// Returns the first block and the block count of the next fetch.
    pub(super) fn fetch_range(&self) -> (u64, u32) {
        match self.fetch.block_by_block {
            true => (self.block + self.fetch.found.len() as u64, 1),
            false => (self.block, self.blocks),
        }
    }
}

/// Verifies a block's checksum. This detects lost, torn and misdirected writes, and bit flips.
pub(super) fn passes_checksum(layer: LayerId, block: u64, state: &BlockState) -> bool {
    match state {
        BlockState::Data { data, crc } => {
            mutant!(ChecksumIgnored => return true);
            data.len() == BLOCK_BYTES && checksum::block_crc(layer, block, data) == *crc
        }
        BlockState::Absent | BlockState::Pass | BlockState::Zero => true,
        BlockState::Lost { .. } => false,
    }
}

/// Converts blocks, starting at `block`, to the segments that cover the volume's bytes
/// `start..end`. No data is copied.
fn segments(found: Vec<BlockState>, block: u64, start: u64, end: u64) -> Vec<Segment> {
    let mut segments: Vec<Segment> = Vec::with_capacity(found.len());
    for (i, state) in found.into_iter().enumerate() {
        let base = (block + i as u64) * BLOCK_BYTES as u64;
        let from = start.saturating_sub(base) as usize;
        let to = (end - base).min(BLOCK_BYTES as u64) as usize;
        match (state, segments.last_mut()) {
            (BlockState::Data { data, .. }, _) => {
                segments.push(Segment::Data(data.slice(from..to)));
            }
            (_, Some(Segment::Zeros(len))) => *len += to - from,
            (_, _) => segments.push(Segment::Zeros(to - from)),
        }
    }
    segments
}
