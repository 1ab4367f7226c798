//! The joiner's copy loop (rules 21, 23, 24).
//!
//! The joiner first replaces its own unsettled entries and fetches the recent writes that its disk
//! may have lost. It then copies every block that changed at the source. `join` starts this loop
//! once the resync accepts live writes.

use shoal_types::buffer::AlignedBuf;
use shoal_types::message::{CopyBlock, CopyEntry};
use shoal_types::{
    BLOCK_BYTES, BlockState, CopyItem, LayerId, PgEpoch, PgId, Refusal, Request, StoreOp, Version,
    VolumeId, checksum, mutant,
};

use super::api::{JoinFailure, JoinPhase};
use super::resync::{AskedWhat, CopyRun, GROUP_BLOCKS, JoinStep};
use super::{Member, MemberOutput};
use crate::cover::cover;

/// The number of chunks per page when the local store is listed.
const PAGE_CHUNKS: u32 = 1024;
/// The next page of the source's list is requested when at most this many runs are queued.
const QUEUE_LOW: usize = 512;

impl Member {
    /// Keeps the copy window full, and advances to the next phase when the current one has no work
    /// left.
    pub(super) fn copy_on(&mut self, pg: PgId) {
        let window = u64::from(self.config.copy_window_bytes);
        loop {
            let session = self.sessions.get_mut(&pg).expect("resync exists");
            let full = session.in_flight_bytes > 0 && session.in_flight_bytes >= window;
            if full {
                break;
            }
            let Some(run) = session.queue.pop_front() else { break };
            session.in_flight_bytes += run.bytes();
            let join_at = session.join_at;
            let (block, blocks) = run.span();
            let request = Request::CopyRead { pg, join_at, layer: run.layer, block, blocks };
            self.ask_source(pg, request, AskedWhat::Read(run));
        }
        let session = &self.sessions[&pg];
        let idle = session.is_idle();
        match session.phase {
            JoinPhase::Cleaning if idle && session.recent.is_empty() => self.become_clean(pg),
            JoinPhase::Copying if idle && session.is_whole() => self.done(pg),
            JoinPhase::Copying if session.queue.len() <= QUEUE_LOW => self.ask_list(pg),
            _ => {}
        }
    }

    fn done(&mut self, pg: PgId) {
        self.set_phase(pg, JoinPhase::Done);
        let session = &self.sessions[&pg];
        let (join_at, source) = (session.join_at, session.source);
        self.out.push(MemberOutput::JoinDone { pg, join_at, source });
    }

    /// Requests the next page of the source's list, unless one is outstanding or the list is
    /// complete.
    pub(super) fn ask_list(&mut self, pg: PgId) {
        let session = self.sessions.get_mut(&pg).expect("resync exists");
        if session.list_done || std::mem::replace(&mut session.list_asked, true) {
            return;
        }
        // A `full` join has no data, so it requests everything. So does a join after a cluster
        // recovery: the surviving voter may not have known that this replica was dropped or was
        // being rebuilt.
        let is_incremental = !session.full && !session.is_recovered();
        let since = if is_incremental { session.changed_since() } else { PgEpoch::ZERO };
        let (join_at, after) = (session.join_at, session.list_after);
        self.ask_source(pg, Request::CopyList { pg, join_at, since, after }, AskedWhat::List);
    }

    pub(super) fn take_list(&mut self, pg: PgId, entries: Vec<CopyEntry>, more: bool) {
        let session = self.sessions.get_mut(&pg).expect("resync exists");
        session.list_asked = false;
        let last = entries.last().map(|e| (e.layer, e.block));
        // Continue only if the cursor advanced. Otherwise the copy would never end.
        session.list_done = !(more && last.is_some() && last > session.list_after);
        session.list_after = last;
        for entry in &entries {
            runs_of(entry).into_iter().flatten().for_each(|run| session.list(run));
        }
        self.copy_on(pg);
    }

    /// Lists the local blocks with a stamp above `out_at`, which the other members may not have.
    /// They are copied as a safety margin (rule 21).
    pub(super) fn list_own(&mut self, pg: PgId, after: Option<(LayerId, u64)>) {
        let since = self.sessions[&pg].changed_since();
        let op = StoreOp::Changed { pg, since, after, limit: PAGE_CHUNKS };
        self.submit_step(pg, JoinStep::OwnChanged, op);
    }

    pub(super) fn take_own_list(&mut self, pg: PgId, entries: Vec<CopyEntry>, more: bool) {
        let session = self.sessions.get_mut(&pg).expect("resync exists");
        for entry in &entries {
            runs_of(entry).into_iter().flatten().for_each(|run| session.flag(run));
        }
        match entries.last() {
            Some(last) if more => self.list_own(pg, Some((last.layer, last.block))),
            _ => session.own_done = true,
        }
        self.copy_on(pg);
    }

    /// Verifies a run that the source returned, and stores it. A lost block is first compared with
    /// the local one.
    pub(super) fn take_copy(&mut self, pg: PgId, run: CopyRun, blocks: Vec<CopyBlock>) {
        let (first, count) = run.span();
        let valid = |(i, b): (usize, &CopyBlock)| is_sound(run.layer, first + i as u64, &b.state);
        if blocks.len() != count as usize || !blocks.iter().enumerate().all(valid) {
            let source = self.sessions[&pg].source;
            let refusal = Refusal::BadBlock;
            return self.fail_join(pg, JoinFailure::SourceRefused { source, refusal });
        }
        let lost = |b: &CopyBlock| matches!(b.state, BlockState::Lost { .. });
        match blocks[..] {
            [CopyBlock { version, stamp, state: BlockState::Lost { crc } }] => {
                let step = JoinStep::Look { run, version, stamp, crc };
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
        let session = self.sessions.get_mut(&pg).expect("resync exists");
        let mut items = Vec::with_capacity(blocks.len());
        let is_sparse = run.mask.count_ones() as usize * 2 < blocks.len();
        for (i, copied) in blocks.into_iter().enumerate() {
            let block = first + i as u64;
            let wanted = run.mask & (1 << (block % GROUP_BLOCKS)) != 0;
            // A live write of this resync takes precedence (rule 24). Every head's view includes
            // this joiner, so any later write of the block also arrives here.
            let live = session.is_live(run.layer, block);
            mutant!(H12CopyOverwritesLiveWrite => let live = false);
            if wanted && live {
                cover!("copy skipped for a live write");
                session.await_live();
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
            return self.copy_ended(pg, run, 0);
        }
        let newest = items.iter().map(|i| i.version).max().unwrap_or(Version::ZERO);
        let marks = self.marks.entry((pg, run.volume)).or_default();
        marks.newest = marks.newest.max(newest);
        let step = JoinStep::Copy { run, blocks: items.len() as u32 };
        let op = StoreOp::Copy { volume: run.volume, pg, layer: run.layer, items };
        self.submit_step(pg, step, op);
    }

    /// Handles a run whose layer does not exist at the source.
    ///
    /// Unless the layer was deleted, the source had no space for it and reads as zeros. This store
    /// must do the same, because its leftovers may come from a write that was refused.
    pub(super) fn no_layer_at_source(&mut self, pg: PgId, run: CopyRun) {
        if self.gone.has(run.layer) {
            return self.copy_ended(pg, run, 0);
        }
        let (version, stamp, state) = (Version::ZERO, PgEpoch::ZERO, BlockState::Absent);
        let nothing = CopyBlock { version, stamp, state };
        self.take_copy(pg, run, vec![nothing; run.span().1 as usize]);
    }

    /// Requeues a run as single blocks, so that one corrupt block at the source does not block the
    /// others. That block may not even be wanted.
    pub(super) fn copy_block_by_block(&mut self, pg: PgId, run: CopyRun) {
        cover!("copied block by block");
        let session = self.sessions.get_mut(&pg).expect("resync exists");
        session.in_flight_bytes -= run.bytes();
        session.queue.extend(run.each_block());
        self.copy_on(pg);
    }

    /// Accounts for a run that is durable or needed no write, and continues copying.
    pub(super) fn copy_ended(&mut self, pg: PgId, run: CopyRun, blocks: u32) {
        let session = self.sessions.get_mut(&pg).expect("resync exists");
        session.in_flight_bytes -= run.bytes();
        session.blocks_copied += u64::from(blocks);
        session.bytes_copied += u64::from(blocks) * BLOCK_BYTES as u64;
        self.copy_on(pg);
    }
}

impl CopyRun {
    /// Returns the first block and the length of the smallest range that covers the wanted blocks.
    fn span(&self) -> (u64, u32) {
        let from = self.mask.trailing_zeros();
        let to = 32 - self.mask.leading_zeros();
        (self.group * GROUP_BLOCKS + u64::from(from), to - from)
    }

    /// Returns whether the run spans more than one block.
    pub(super) fn is_wide(&self) -> bool {
        self.span().1 > 1
    }

    fn each_block(self) -> impl Iterator<Item = Self> {
        let bits = (0..GROUP_BLOCKS).map(move |i| self.mask & (1 << i)).filter(|mask| *mask != 0);
        bits.map(move |mask| Self { mask, ..self })
    }

    fn bytes(&self) -> u64 {
        u64::from(self.span().1) * BLOCK_BYTES as u64
    }
}

/// Splits an entry's blocks by group. An entry that is not aligned to a group may span two.
pub(super) fn runs_of(entry: &CopyEntry) -> [Option<CopyRun>; 2] {
    let shift = (entry.block % GROUP_BLOCKS) as u32;
    let group = entry.block / GROUP_BLOCKS;
    let shifted = u64::from(entry.mask) << shift;
    let run = |group: u64, mask: u32| {
        let (volume, layer) = (entry.volume, entry.layer);
        (mask != 0).then_some(CopyRun { volume, layer, group, mask })
    };
    [run(group, shifted as u32), run(group.wrapping_add(1), (shifted >> 32) as u32)]
}

fn is_sound(layer: LayerId, block: u64, state: &BlockState) -> bool {
    match state {
        BlockState::Data { data, crc } => {
            data.len() == BLOCK_BYTES && checksum::block_crc(layer, block, data) == *crc
        }
        BlockState::Absent | BlockState::Zero | BlockState::Lost { .. } => true,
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
    pub(super) fn look_for_recent(&mut self, pg: PgId) {
        let session = &self.sessions[&pg];
        let copies_all = session.full || session.is_recovered() || session.out_at == PgEpoch::ZERO;
        if copies_all || !self.reopened.contains(&pg) {
            return;
        }
        let own_watermark =
            |volume| self.marks.get(&(pg, volume)).map_or(Version::ZERO, |m| m.watermark);
        let has_more = |(volume, watermark, newest): &(VolumeId, Version, Version)| {
            let own_watermark = own_watermark(*volume);
            (*watermark.max(newest) > own_watermark).then_some((*volume, own_watermark))
        };
        let above: Vec<_> = session.marks.iter().filter_map(has_more).collect();
        let batches = above.chunks(VOLUMES_MAX).map(<[_]>::to_vec).collect();
        self.sessions.get_mut(&pg).expect("resync exists").recent = batches;
        self.ask_recent(pg, None);
    }

    fn ask_recent(&mut self, pg: PgId, after: Option<(LayerId, u64)>) {
        let session = &self.sessions[&pg];
        let Some(above) = session.recent.last().cloned() else { return };
        let (join_at, until) = (session.join_at, session.out_at);
        let request = Request::CopyRecent { pg, join_at, until, above, after };
        self.ask_source(pg, request, AskedWhat::Recent { after });
    }

    pub(super) fn take_recent(
        &mut self,
        pg: PgId,
        after: Option<(LayerId, u64)>,
        entries: Vec<CopyEntry>,
        more: bool,
    ) {
        let session = self.sessions.get_mut(&pg).expect("resync exists");
        for run in entries.iter().flat_map(runs_of).flatten() {
            cover!("joiner copies what it may have lost");
            session.flag(run);
        }
        let last = entries.last().map(|entry| (entry.layer, entry.block));
        // Continue only if the cursor advanced. Otherwise paging would never end.
        let next = last.filter(|_| more && last > after);
        if next.is_none() {
            session.recent.pop();
        }
        self.ask_recent(pg, next);
        self.copy_on(pg);
    }
}
