//! The joiner's copy loop (rules 21, 23, 24).
//!
//! The joiner first replaces its own unsettled entries and fetches the recent writes that its disk
//! may have lost. It then copies every block that changed at the source. `join` starts this loop
//! once the resync accepts live writes.

use shoal_types::buffer::AlignedBuf;
use shoal_types::erasure::row_at;
use shoal_types::message::{CopyBlock, CopyEntry};
use shoal_types::{
    BLOCK_BYTES, BlockState, CopyItem, DiskId, LayerId, PgEpoch, PgId, Refusal, Request,
    StoreError, StoreOp, Version, VolumeId, checksum, mutant,
};

use super::api::{JoinFailure, JoinPhase};
use super::resync::{CallPurpose, CopyRun, GROUP_BLOCKS, JoinStep};
use super::{Member, MemberOutput};
use crate::cover::cover;

/// The number of chunks per page when the local store is listed.
const PAGE_CHUNKS: u32 = 1024;
/// The next page of the source's list is requested when at most this many runs are queued.
const QUEUE_LOW: usize = 512;

impl Member {
    /// Keeps the copy window full, and advances to the next phase when the current one has no work
    /// left.
    pub(super) fn continue_copy(&mut self, pg: PgId) {
        let window = u64::from(self.config.copy_window_bytes);
        loop {
            let resync = self.resyncs.get_mut(&pg).expect("resync exists");
            let full = resync.in_flight_bytes > 0 && resync.in_flight_bytes >= window;
            if full {
                break;
            }
            let Some(run) = resync.queue.pop_front() else { break };
            resync.in_flight_bytes += run.bytes();
            if resync.shards.is_some() {
                self.request_rows(pg, run, 0);
                continue;
            }
            let join_at = resync.join_at;
            let (block, blocks) = run.span();
            let request = Request::CopyRead { pg, join_at, layer: run.layer, block, blocks };
            self.send_to_source(pg, request, CallPurpose::Read(run));
        }
        let resync = &self.resyncs[&pg];
        let idle = resync.is_idle();
        match resync.phase {
            _ if resync.failed => {}
            JoinPhase::Cleaning if idle && resync.recent.is_empty() => self.become_clean(pg),
            JoinPhase::Copying if idle && resync.is_fully_listed() => self.finish_resync(pg),
            JoinPhase::Copying if resync.queue.len() <= QUEUE_LOW => self.request_list(pg),
            _ => {}
        }
    }

    fn finish_resync(&mut self, pg: PgId) {
        self.set_phase(pg, JoinPhase::Done);
        let resync = &self.resyncs[&pg];
        let (join_at, source) = (resync.join_at, resync.source);
        self.out.push(MemberOutput::JoinDone { pg, join_at, source });
    }

    /// Requests the next page of the source's list, unless one is outstanding or the list is
    /// complete.
    pub(super) fn request_list(&mut self, pg: PgId) {
        let resync = self.resyncs.get_mut(&pg).expect("resync exists");
        if resync.list_done || std::mem::replace(&mut resync.list_requested, true) {
            return;
        }
        // A `full` join has no data, so it requests everything. So does a join after a cluster
        // recovery: the surviving voter may not have known that this replica was dropped or was
        // being rebuilt.
        let is_incremental = !resync.full && !resync.follows_recovery();
        let since = if is_incremental { resync.changed_since() } else { PgEpoch::ZERO };
        let (join_at, after) = (resync.join_at, resync.list_after);
        self.send_to_source(pg, Request::CopyList { pg, join_at, since, after }, CallPurpose::List);
    }

    pub(super) fn on_source_list(&mut self, pg: PgId, entries: Vec<CopyEntry>, more: bool) {
        let resync = self.resyncs.get_mut(&pg).expect("resync exists");
        resync.list_requested = false;
        let last = entries.last().map(|e| (e.layer, e.block));
        // Continue only if the cursor advanced. Otherwise the copy would never end.
        resync.list_done = !(more && last.is_some() && last > resync.list_after);
        resync.list_after = last;
        // A write that bypassed one source changed another (rule E10).
        let has_next = resync.list_done && resync.next_source();
        mutant!(OneSourceListed => let has_next = false);
        if has_next {
            (resync.list_done, resync.list_after) = (false, None);
        }
        for entry in &entries {
            runs_of(entry).into_iter().flatten().for_each(|run| resync.queue_listed(run));
        }
        self.continue_copy(pg);
    }

    /// Lists the local blocks with a stamp above `out_at`, which the other members may not have.
    /// They are copied as a safety margin (rule 21).
    pub(super) fn list_own(&mut self, pg: PgId, after: Option<(LayerId, u64)>) {
        let since = self.resyncs[&pg].changed_since();
        let op = StoreOp::Changed { pg, since, after, limit: PAGE_CHUNKS };
        self.submit_step(pg, JoinStep::OwnChanged, op);
    }

    pub(super) fn on_own_list(&mut self, pg: PgId, entries: Vec<CopyEntry>, more: bool) {
        let resync = self.resyncs.get_mut(&pg).expect("resync exists");
        for entry in &entries {
            runs_of(entry).into_iter().flatten().for_each(|run| resync.queue_flagged(run));
        }
        match entries.last() {
            Some(last) if more => self.list_own(pg, Some((last.layer, last.block))),
            _ => resync.own_done = true,
        }
        self.continue_copy(pg);
    }

    /// Verifies a run that the source returned, and stores it. A lost block is first compared with
    /// the local one.
    pub(super) fn on_copy_blocks(&mut self, pg: PgId, run: CopyRun, blocks: Vec<CopyBlock>) {
        let (first, count) = run.span();
        let valid = |(i, b): (usize, &CopyBlock)| is_valid(run.layer, first + i as u64, &b.state);
        if blocks.len() != count as usize || !blocks.iter().enumerate().all(valid) {
            let source = self.resyncs[&pg].source;
            let refusal = Refusal::BadBlock;
            return self.fail_join(pg, JoinFailure::SourceRefused { source, refusal });
        }
        let lost = |b: &CopyBlock| matches!(b.state, BlockState::Lost { .. });
        match blocks[..] {
            [CopyBlock { version, stamp, state: BlockState::Lost { crc } }] => {
                let step = JoinStep::CheckOwnBlock { run, version, stamp, crc };
                let (layer, block) = (run.layer, first);
                self.submit_step(pg, step, StoreOp::Describe { pg, layer, block });
            }
            _ if blocks.iter().any(lost) => self.copy_block_by_block(pg, run),
            _ => self.store_copy(pg, run, blocks),
        }
    }

    /// Writes the wanted blocks of a run to the store, except those that were written live.
    pub(super) fn store_copy(&mut self, pg: PgId, run: CopyRun, blocks: Vec<CopyBlock>) {
        let first = run.span().0;
        let resync = self.resyncs.get_mut(&pg).expect("resync exists");
        // The leader assigns new replicas by an estimate of their size.
        if self.is_nearly_full && resync.full && resync.out_at == PgEpoch::ZERO {
            return self.fail_join(pg, JoinFailure::Store(StoreError::NoSpace));
        }
        let mut items = Vec::with_capacity(blocks.len());
        let is_sparse = run.mask.count_ones() as usize * 2 < blocks.len();
        for (i, copied) in blocks.into_iter().enumerate() {
            let block = first + i as u64;
            let wanted = run.mask & (1 << (block % GROUP_BLOCKS)) != 0;
            // A live write of this resync takes precedence (rule 24). Every head's view includes
            // this joiner, so any later write of the block also arrives here.
            let live = resync.is_live(run.layer, block);
            mutant!(H12CopyOverwritesLiveWrite => let live = false);
            if wanted && live {
                cover!("copy skipped for a live write");
                resync.await_live();
            }
            if wanted && !live {
                let CopyBlock { version, stamp, mut state } = copied;
                // Copy the data, so that it does not pin the buffer of the unwanted blocks around
                // it.
                if let BlockState::Data { data, .. } = &mut state
                    && is_sparse
                {
                    *data = AlignedBuf::from_slice(data).freeze();
                }
                items.push(CopyItem { block, version, stamp, state });
            }
        }
        mutant!(DiscardsMissed => items.retain(|i| matches!(i.state, BlockState::Data { .. })));
        if items.is_empty() {
            return self.on_run_copied(pg, run, 0);
        }
        let newest = items.iter().map(|i| i.version).max().unwrap_or(Version::ZERO);
        let marks = self.marks.entry((pg, run.volume)).or_default();
        marks.newest = marks.newest.max(newest);
        // A snapshot may have added the layer since the resync began.
        self.open_for_resync(pg, run.volume, run.layer);
        let step = JoinStep::Copy { run, blocks: items.len() as u32 };
        let op = StoreOp::Copy { volume: run.volume, pg, layer: run.layer, items };
        self.submit_step(pg, step, op);
    }

    /// Handles a run whose layer does not exist at the source.
    ///
    /// Unless the layer was deleted, the source had no space for it and reads as zeros. This store
    /// must do the same, because its leftovers may come from a write that was refused.
    pub(super) fn on_layer_missing_at_source(&mut self, pg: PgId, run: CopyRun) {
        if self.deleted_layers.contains(run.layer) {
            return self.on_run_copied(pg, run, 0);
        }
        let (version, stamp, state) = (Version::ZERO, PgEpoch::ZERO, BlockState::Absent);
        let nothing = CopyBlock { version, stamp, state };
        self.on_copy_blocks(pg, run, vec![nothing; run.span().1 as usize]);
    }

    /// Requeues a run as single blocks, so that one corrupt block at the source does not block the
    /// others. That block may not even be wanted.
    pub(super) fn copy_block_by_block(&mut self, pg: PgId, run: CopyRun) {
        cover!("copied block by block");
        let resync = self.resyncs.get_mut(&pg).expect("resync exists");
        resync.in_flight_bytes -= run.bytes();
        resync.queue.extend(run.each_block());
        self.continue_copy(pg);
    }

    /// Accounts for a run that is durable or needed no write, and continues copying.
    pub(super) fn on_run_copied(&mut self, pg: PgId, run: CopyRun, blocks: u32) {
        let resync = self.resyncs.get_mut(&pg).expect("resync exists");
        resync.in_flight_bytes -= run.bytes();
        resync.blocks_copied += u64::from(blocks);
        resync.bytes_copied += u64::from(blocks) * BLOCK_BYTES as u64;
        self.continue_copy(pg);
    }
}

impl CopyRun {
    /// Returns the first block and the length of the smallest range that covers the wanted blocks.
    pub(super) fn span(&self) -> (u64, u32) {
        let from = self.mask.trailing_zeros();
        let to = 32 - self.mask.leading_zeros();
        (self.group * GROUP_BLOCKS + u64::from(from), to - from)
    }

    /// Returns whether the run spans more than one block.
    pub(super) fn is_multi_block(&self) -> bool {
        self.span().1 > 1
    }

    fn each_block(self) -> impl Iterator<Item = Self> {
        let bits = (0..GROUP_BLOCKS).map(move |i| self.mask & (1 << i)).filter(|mask| *mask != 0);
        bits.map(move |mask| Self { mask, ..self })
    }

    pub(super) fn bytes(&self) -> u64 {
        u64::from(self.span().1) * BLOCK_BYTES as u64
    }
}

/// Splits an entry's blocks by group. An entry that is not aligned to a group may span two.
pub(super) fn runs_of(entry: &CopyEntry) -> [Option<CopyRun>; 2] {
    let shift = (entry.block % GROUP_BLOCKS) as u32;
    let group = row_at(entry.block) / GROUP_BLOCKS;
    let shifted = u64::from(entry.mask) << shift;
    let run = |group: u64, mask: u32| {
        let (volume, layer) = (entry.volume, entry.layer);
        (mask != 0).then_some(CopyRun { volume, layer, group, mask })
    };
    [run(group, shifted as u32), run(group.wrapping_add(1), (shifted >> 32) as u32)]
}

pub(super) fn is_valid(layer: LayerId, block: u64, state: &BlockState) -> bool {
    match state {
        BlockState::Data { data, crc } => {
            data.len() == BLOCK_BYTES && checksum::block_crc(layer, block, data) == *crc
        }
        BlockState::Absent | BlockState::Zero | BlockState::Pass | BlockState::Lost { .. } => true,
    }
}

/// The maximum number of volumes in one `CopyRecent` request. Each takes 20 bytes.
const VOLUMES_MAX: usize = 16_384;

impl Member {
    /// Fetches the writes that the disk may have lost in a power failure although it had reported
    /// them as durable. The cluster counts them as acknowledged by this store (rule 21).
    ///
    /// A watermark that was recovered at startup proves that all writes up to it are present,
    /// because they precede it in the log. Anything above it that the source stamped while this
    /// store was in sync is copied again.
    pub(super) fn fetch_recent(&mut self, pg: PgId) {
        let resync = &self.resyncs[&pg];
        let copies_all = resync.full || resync.follows_recovery() || resync.out_at == PgEpoch::ZERO;
        if copies_all || !self.reopened.contains(&pg) {
            return;
        }
        let own_watermark =
            |volume| self.marks.get(&(pg, volume)).map_or(Version::ZERO, |m| m.watermark);
        let has_more = |(volume, watermark, newest): &(VolumeId, Version, Version)| {
            let own_watermark = own_watermark(*volume);
            (*watermark.max(newest) > own_watermark).then_some((*volume, own_watermark))
        };
        let above: Vec<_> = resync.marks.iter().filter_map(has_more).collect();
        let batches = |disk: &DiskId| {
            above.chunks(VOLUMES_MAX).map(|batch| (*disk, batch.to_vec())).collect::<Vec<_>>()
        };
        let batches = resync.sources().iter().flat_map(batches).collect();
        self.resyncs.get_mut(&pg).expect("resync exists").recent = batches;
        self.request_recent(pg, None);
    }

    fn request_recent(&mut self, pg: PgId, after: Option<(LayerId, u64)>) {
        let resync = &self.resyncs[&pg];
        let Some((source, above)) = resync.recent.last().cloned() else { return };
        let (join_at, until) = (resync.join_at, resync.complete_until);
        let request = Request::CopyRecent { pg, join_at, until, above, after };
        self.send_to(pg, source, request, CallPurpose::Recent { after });
    }

    pub(super) fn on_recent_list(
        &mut self,
        pg: PgId,
        after: Option<(LayerId, u64)>,
        entries: Vec<CopyEntry>,
        more: bool,
    ) {
        let resync = self.resyncs.get_mut(&pg).expect("resync exists");
        for run in entries.iter().flat_map(runs_of).flatten() {
            cover!("joiner copies what it may have lost");
            resync.queue_flagged(run);
        }
        let last = entries.last().map(|entry| (entry.layer, entry.block));
        // Continue only if the cursor advanced. Otherwise paging would never end.
        let next = last.filter(|_| more && last > after);
        if next.is_none() {
            resync.recent.pop();
        }
        self.request_recent(pg, next);
        self.continue_copy(pg);
    }
}
