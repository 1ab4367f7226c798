//! Reads the blocks of a sub-request from the shards that hold them, and decodes those whose shard is
//! unavailable, slow or corrupt (rule E6).
//!
//! The result has the same form as a fetch from a replica, so `read_path` continues with it.

use shoal_types::{
    BLOCK_BYTES, BlockState, DiskId, LayerId, Layout, Presence, Refusal, Reply, mutant,
};

use crate::common::Key;
use crate::cover::cover;
use crate::head::Head;
use crate::head::read_path::passes_checksum;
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
    pub(super) fn stored_in(self, layer: LayerId, is_bottom: bool) -> u16 {
        mutant!(RowSpansLayers => return self.in_layer | self.absent);
        (if layer == self.layer { self.in_layer } else { 0 })
            | (if is_bottom { self.absent } else { 0 })
    }

    pub(super) fn remove(&mut self, shard: usize) {
        self.in_layer &= !(1 << shard);
        self.absent &= !(1 << shard);
    }

    fn add(&mut self, shard: u8, layer: LayerId, state: &BlockState) {
        if *state == BlockState::Absent {
            self.absent |= 1 << shard;
        } else if self.in_layer == 0 || self.layer == layer {
            (self.layer, self.in_layer) = (layer, self.in_layer | 1 << shard);
        }
    }
}

impl ShardFetch {
    fn received(&self) -> u16 {
        let shards = self.blocks.iter().map(|(s, _)| s).chain(self.presence.iter().map(|(s, _)| s));
        shards.fold(0, |mask, shard| mask | 1 << shard)
    }
}

impl SubRequest {
    /// Returns whether the block with this index has to be read. It does not if a higher level has
    /// supplied it, or if the write replaces all of it.
    fn wants(&self, index: usize) -> bool {
        let is_replaced = matches!(&self.work, Work::Merge(patch)
            if patch.range().start <= index * BLOCK_BYTES && (index + 1) * BLOCK_BYTES <= patch.range().end);
        !is_replaced && !self.above.as_ref().is_some_and(|above| above.covers(index))
    }

    /// Iterates over the blocks of the next fetch, each with whether it is wanted.
    fn fetched_blocks(&self) -> impl Iterator<Item = (u64, bool)> + '_ {
        let (first, count) = self.fetch_range();
        (first..first + u64::from(count))
            .map(|block| (block, self.wants((block - self.block) as usize)))
    }
}

impl Head {
    /// Advances a fetch in an erasure-coded PG: it completes it, or requests the shards that it lacks.
    pub(in crate::head) fn fetch_shards(&mut self, key: Key) {
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        sub.fetch.shards.asked.retain(|(request, ..)| self.sent.get(*request).is_some());
        if matches!(sub.work, Work::List(_)) {
            return self.list_shards(key);
        }
        let layout = self.pgs[sub.pg].layout.expect("the PG is erasure-coded");
        let wanted = sub.fetched_blocks().filter(|(_, is_wanted)| *is_wanted);
        let wanted = wanted.fold(0u16, |mask, (block, _)| mask | 1 << layout.shard_of(block));
        let received = sub.fetch.shards.received();
        if wanted & !received == 0 || received.count_ones() >= layout.data.into() {
            return self.assemble(key, layout);
        }
        let Some(requests) = self.choose_shards(key, layout, wanted) else {
            return self.on_too_few_shards(key);
        };
        for (disk, shard) in requests {
            let Some(request) = self.send_read(key, disk) else { return };
            let sub = self.sub_requests.get_mut(key).expect("checked above");
            sub.fetch.shards.asked.push((request, disk, shard));
        }
    }

    /// Returns the members that may still serve the fetch, with the slow ones last.
    fn usable_members(&self, sub: &SubRequest) -> Vec<DiskId> {
        let is_usable = |disk: &DiskId| {
            !sub.fetch.corrupt.contains(disk)
                && !sub.fetch.avoid.contains(disk)
                && self.is_connected(*disk)
        };
        let mut disks: Vec<DiskId> = self.sources(sub).iter().copied().filter(is_usable).collect();
        disks.sort_by_key(|disk| self.is_slow(*disk));
        disks
    }

    fn sources<'a>(&'a self, sub: &'a SubRequest) -> &'a [DiskId] {
        match &sub.work {
            Work::Complete(write) => write.holders(),
            _ => self.pgs[sub.pg].in_sync(),
        }
    }

    /// Returns the further requests that the fetch needs, or `None` if it cannot succeed for now. It
    /// reads the wanted shards if their members are available and fast, and any k shards otherwise.
    fn choose_shards(&self, key: Key, layout: Layout, wanted: u16) -> Option<Vec<(DiskId, u8)>> {
        let sub = self.sub_requests.get(key).expect("sub-request exists");
        let (pg, row, fetch) = (&self.pgs[sub.pg], self.stored_range(sub).0, &sub.fetch.shards);
        let expected =
            fetch.asked.iter().fold(fetch.received(), |mask, (.., shard)| mask | 1 << shard);
        let (mut candidates, mut reachable) = (Vec::new(), expected);
        for disk in self.usable_members(sub) {
            let shard = pg.shard_on(disk, row);
            candidates.extend((reachable >> shard & 1 == 0).then_some((disk, shard)));
            reachable |= 1 << shard;
        }
        let is_wanted = |(_, shard): &(DiskId, u8)| wanted >> shard & 1 == 1;
        let missing = usize::from(layout.data).saturating_sub(expected.count_ones() as usize);
        let fast = candidates.iter().filter(|(disk, _)| !self.is_slow(*disk)).count();
        let waits_for_slow = candidates[fast..].iter().any(is_wanted);
        if wanted & !reachable == 0 && (!waits_for_slow || fast < missing) {
            candidates.retain(is_wanted);
            return Some(candidates);
        }
        candidates.sort_by_key(|candidate| (self.is_slow(candidate.0), !is_wanted(candidate)));
        candidates.truncate(missing);
        (candidates.len() == missing).then_some(candidates)
    }

    /// Waits if some shard may still become readable, and otherwise treats the range as corrupt.
    fn on_too_few_shards(&mut self, key: Key) {
        let sub = self.sub_requests.get(key).expect("sub-request exists");
        if !sub.fetch.shards.asked.is_empty() {
            return;
        }
        let is_unavailable = |disk: &DiskId| {
            !sub.fetch.corrupt.contains(disk)
                && (sub.fetch.avoid.contains(disk) || !self.is_connected(*disk))
        };
        let layout = self.pgs[sub.pg].layout.expect("the PG is erasure-coded");
        let is_salvaged = self.pgs[sub.pg].redundancy < layout.data.into();
        if is_salvaged || self.sources(sub).iter().any(is_unavailable) {
            return self.starve(key);
        }
        self.sub_requests.get_mut(key).expect("checked above").fetch.shards = ShardFetch::default();
        self.on_all_replicas_corrupt(key);
    }

    /// Handles a member's reply to a read, unless it is a refusal for another reason than corruption.
    pub(in crate::head) fn on_shard_reply(&mut self, key: Key, disk: DiskId, reply: Reply) {
        let sub = self.sub_requests.get(key).expect("sub-request exists");
        let ((row, rows), layer) = (self.stored_range(sub), sub.layer);
        let shard = self.pgs[sub.pg].shard_on(disk, row);
        let sub = self.sub_requests.get_mut(key).expect("checked above");
        sub.record_reply(disk, self.now_us);
        let is_allocation = matches!(sub.work, Work::Allocation);
        let blocks: Vec<(LayerId, BlockState)> = match reply {
            Reply::Extents { extents, after } => return self.on_extents(key, disk, extents, after),
            Reply::Allocation { blocks } if is_allocation && blocks.len() == rows as usize => {
                sub.fetch.shards.presence.push((shard, blocks));
                return self.fetch_shards(key);
            }
            Reply::Refused(Refusal::BadBlock) => return self.on_corrupt_replica(key, disk, None),
            Reply::Blocks { blocks } => blocks.into_iter().map(|state| (layer, state)).collect(),
            Reply::ChainBlocks { blocks } => blocks,
            _ => Vec::new(),
        };
        if is_allocation || blocks.is_empty() || blocks.len() != rows as usize {
            return self.refetch(key, disk);
        }
        let is_corrupt = |(at, (layer, state)): &(u64, &(LayerId, BlockState))| {
            !passes_checksum(*layer, *at, state)
        };
        if let Some((at, (layer, _))) = (row..).zip(&blocks).find(is_corrupt) {
            return self.on_corrupt_replica(key, disk, Some((*layer, at)));
        }
        sub.fetch.shards.blocks.push((shard, blocks));
        self.fetch_shards(key);
    }

    /// Builds the blocks of the fetch from the shards that have arrived.
    fn assemble(&mut self, key: Key, layout: Layout) {
        self.forget_shard_reads(key, |_| true);
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        let (level, fetched) = (self.pgs[sub.pg].level, std::mem::take(&mut sub.fetch.shards));
        let first_row = layout.row_of(sub.fetch_range().0);
        let place = |block| ((layout.row_of(block) - first_row) as usize, layout.shard_of(block));
        if matches!(sub.work, Work::Allocation) {
            let presence =
                sub.fetched_blocks().map(|(block, _)| fetched.presence_of(place(block))).collect();
            (sub.fetch.presence, sub.fetch.done) = (presence, true);
            return self.try_finish_read(key);
        }
        let is_merge = level == 0 && matches!(sub.work, Work::Merge(_));
        // Only the bottom layer has rows in which some shards are absent (rule E2).
        let has_ancestors = level < self.layers.last_level();
        let mut siblings =
            if sub.fetch.found.is_empty() { Siblings::default() } else { sub.siblings };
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
        let blocks = sub.fetched_blocks().map(state_of).collect();
        if is_merge {
            sub.siblings = siblings;
        }
        self.append_blocks(key, blocks);
    }

    /// Returns whether a partial write may go ahead although another block of its row is unreadable. It
    /// does not while a member is out of sync, which may return with the shard that is missing.
    pub(in crate::head) fn may_encode_as_lost(&self, key: Key) -> bool {
        let sub = self.sub_requests.get(key).expect("sub-request exists");
        let pg = &self.pgs[sub.pg];
        let is_complete =
            pg.layout.is_some_and(|layout| pg.redundancy == usize::from(layout.width()));
        is_complete && pg.level == 0 && matches!(sub.work, Work::Merge(_))
    }

    /// Cancels the outstanding reads of a sub-request from the disks that match.
    pub(in crate::head) fn forget_shard_reads(
        &mut self,
        key: Key,
        matches: impl Fn(DiskId) -> bool,
    ) {
        let asked =
            &mut self.sub_requests.get_mut(key).expect("sub-request exists").fetch.shards.asked;
        if !asked.is_empty() {
            for (request, ..) in
                asked.extract_if(.., |(_, disk, _)| matches(*disk)).collect::<Vec<_>>()
            {
                self.forget_sent(request);
            }
        }
    }

    /// Continues a fetch under a new view. The shards that have arrived stay valid, because no write
    /// can change their rows.
    pub(in crate::head) fn restart_shard_reads(&mut self, key: Key) {
        let sub = self.sub_requests.get(key).expect("sub-request exists");
        if sub.stage == Stage::Fetching && !sub.fetch.done {
            let in_sync = self.pgs[sub.pg].in_sync().to_vec();
            self.forget_shard_reads(key, |disk| !in_sync.contains(&disk));
            self.fetch_shards(key);
        }
    }

    /// Requests the next page of an extent list. The members list one after another (rule E9).
    fn list_shards(&mut self, key: Key) {
        let sub = self.sub_requests.get(key).expect("sub-request exists");
        let (pg, fetch) = (&self.pgs[sub.pg], &sub.fetch.shards);
        if !fetch.asked.is_empty() {
            return;
        }
        let is_new = |disk: &DiskId| {
            fetch.listed.iter().all(|done| pg.shard_on(*done, 0) != pg.shard_on(*disk, 0))
        };
        let usable = self.usable_members(sub);
        let current = fetch.listing.filter(|disk| usable.contains(disk));
        let Some(disk) = current.or_else(|| usable.into_iter().find(is_new)) else {
            return self.starve(key);
        };
        let sub = self.sub_requests.get_mut(key).expect("checked above");
        if sub.fetch.shards.listing.replace(disk) != Some(disk) {
            sub.work = Work::List(None);
        }
        if let Some(request) = self.send_read(key, disk) {
            self.sub_requests
                .get_mut(key)
                .expect("checked above")
                .fetch
                .shards
                .asked
                .push((request, disk, 0));
        }
    }

    /// Records that `disk` has listed all of its extents. Returns whether k members have.
    pub(in crate::head) fn finish_shard_list(&mut self, key: Key, disk: DiskId) -> bool {
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        sub.fetch.shards.listing = None;
        sub.fetch.shards.listed.push(disk);
        mutant!(ExtentsOfOneShard => return true);
        self.pgs[sub.pg]
            .layout
            .is_some_and(|layout| sub.fetch.shards.listed.len() >= layout.data.into())
    }
}

impl ShardFetch {
    /// Decodes one block. `row` is relative to the fetch, of which k shards must have arrived.
    fn decode(&self, layout: Layout, row: usize, shard: u8, has_ancestors: bool) -> BlockState {
        cover!("shards: block decoded");
        let mut shards = vec![None; layout.width().into()];
        self.blocks.iter().for_each(|(of, rows)| shards[usize::from(*of)] = Some(&rows[row].1));
        let is_absent = |state: &&BlockState| **state == BlockState::Absent;
        // A snapshot's reader may see a flatten half done. The ancestors then have the same content.
        let is_unwritten = match has_ancestors {
            true => shards.iter().flatten().any(is_absent),
            false => shards.iter().flatten().all(is_absent),
        };
        mutant!(AbsentDecodedAsZero => let is_unwritten = false);
        match is_unwritten {
            true => BlockState::Absent,
            false => layout.decode(&shards, shard).expect("k shards have arrived"),
        }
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
