//! The resync of a member of an erasure-coded PG (rules E10 to E12 and E14).
//!
//! `join` and `copy` run it as for a replica, but open and list each of several sources in turn. This
//! module chooses the sources, and computes the member's shards from theirs.

use std::collections::BTreeMap;

use shoal_types::erasure::{Area, PendingShard};
use shoal_types::message::CopyBlock;
use shoal_types::store_op::Assignment;
use shoal_types::{
    BlockState, Body, DiskId, PgEpoch, PgId, PgView, Refusal, StoreOp, Version, VolumeId, checksum,
    mutant,
};

use super::gather::{Gather, Goal};
use super::load::body_of;
use super::pending::{Pending, Rows, Stage};
use crate::cover::cover;
use crate::member::copy::runs_of;
use crate::member::job::Job;
use crate::member::read::Run;
use crate::member::resync::{CopyRun, GROUP_BLOCKS, JoinStep};
use crate::member::{JoinFailure, Member};

/// A row is read this many times from all in-sync members before it counts as lost. A read error may
/// be transient, and a member may repair its shard meanwhile.
const ATTEMPTS_MAX: u8 = 3;

/// The state that a resync has in an erasure-coded PG only.
#[derive(Clone, Debug)]
pub(in crate::member) struct Rebuild {
    /// One in-sync member for each of k positions, or only this member's predecessor.
    sources: Vec<DiskId>,
    /// Whether the operator has accepted that the PG has fewer than k shards in sync (rule E14).
    pub(in crate::member) is_salvage: bool,
    watermarks: BTreeMap<VolumeId, Version>,
    /// The rows that could not be decoded, while this member reads its own old shard of each.
    undecodable: Vec<Gather>,
}

impl Rebuild {
    /// Chooses the sources of `disk` from `candidates`: the in-sync members in order of preference.
    pub(in crate::member) fn new(
        view: &PgView,
        disk: DiskId,
        candidates: &[DiskId],
        is_connected: impl Fn(DiskId) -> bool,
    ) -> Self {
        let mut sources: Vec<DiskId> = Vec::new();
        let (near, far): (Vec<DiskId>, Vec<DiskId>) =
            candidates.iter().partition(|one| is_connected(**one));
        let predecessor =
            near.iter().copied().find(|one| view.position(*one) == view.position(disk));
        for candidate in near.into_iter().chain(far) {
            if sources.iter().all(|source| view.position(*source) != view.position(candidate)) {
                sources.push(candidate);
            }
        }
        let is_salvage = sources.len() < view.needed() && predecessor.is_none();
        sources.truncate(view.needed());
        let sources = predecessor.map_or(sources, |predecessor| vec![predecessor]);
        Self { sources, is_salvage, watermarks: BTreeMap::new(), undecodable: Vec::new() }
    }

    pub(in crate::member) fn sources(&self) -> &[DiskId] {
        &self.sources
    }

    pub(super) fn watermark(&self, volume: VolumeId) -> Version {
        self.watermarks.get(&volume).copied().unwrap_or_default()
    }

    pub(in crate::member) fn watermarks(&self) -> impl Iterator<Item = (VolumeId, Version)> {
        self.watermarks.iter().map(|(volume, watermark)| (*volume, *watermark))
    }

    pub(super) fn raise_watermark(&mut self, volume: VolumeId, watermark: Version) {
        let known = self.watermarks.entry(volume).or_default();
        *known = watermark.max(*known);
    }
}

/// What a joiner does with one row.
enum Verdict {
    Copy(CopyBlock),
    /// A write was committed on some source while the row was being read.
    ReadAgain,
    Undecodable,
}

impl Member {
    /// Discards the pending writes at the start of a resync, because they may have been voided since.
    /// Their rows become suspects, which every resync copies until one has completed (rule E10).
    pub(in crate::member) fn discard_pending(&mut self, pg: PgId) {
        mutant!(LeftoversKept => return);
        for volume in self.pg_shards(pg).volumes() {
            let is_open = |write: &Pending| write.stage != Stage::Committing;
            let shards = self.pg_shards(pg);
            let leftovers: Vec<Pending> =
                shards.of(volume).iter().filter(|one| is_open(one)).cloned().collect();
            shards.remove(volume, is_open);
            for write in leftovers {
                cover!("shards: leftover discarded");
                let (address, blocks) = write.rows.in_area(Area::Suspect);
                let op = Assignment {
                    removals: vec![write.rows.in_area(write.area())],
                    writes: vec![(address, Body::Zero { blocks })],
                    stamp: write.stamp,
                    ..empty_assignment(pg, volume, &write.rows)
                };
                self.submit(Job::Background, StoreOp::Assign(Box::new(op)));
                self.pg_shards(pg).suspects.push((volume, write.rows));
            }
        }
    }

    /// Queues the copies of the suspects.
    pub(in crate::member) fn queue_suspects(&mut self, pg: PgId) {
        let resync = self.resyncs.get_mut(&pg).expect("resync exists");
        mutant!(LeftoversForgotten => return);
        for (volume, rows) in &self.shards[&pg].suspects {
            let runs = rows.chunks(*volume).flat_map(|chunk| runs_of(&chunk)).flatten();
            runs.for_each(|run| resync.queue_flagged(run));
        }
    }

    /// Removes the suspects if this member is verified and in sync.
    pub(in crate::member) fn clear_suspects(&mut self, pg: PgId) {
        let is_in_sync = self.shard_view(pg).is_some_and(|view| view.is_in_sync(self.config.disk));
        if !is_in_sync || !self.is_verified(pg) {
            return;
        }
        for (volume, rows) in std::mem::take(&mut self.pg_shards(pg).suspects) {
            let removals = vec![rows.in_area(Area::Suspect)];
            let op = Assignment { removals, ..empty_assignment(pg, volume, &rows) };
            self.submit(Job::Background, StoreOp::Assign(Box::new(op)));
        }
    }

    /// Requests a run from the sources. A row that they could not decode goes to all in-sync members.
    pub(in crate::member) fn request_rows(&mut self, pg: PgId, run: CopyRun, attempt: u8) {
        let (resync, (block, blocks)) = (&self.resyncs[&pg], run.span());
        let disks = match attempt {
            0 => resync.rebuild().sources.clone(),
            _ => self.shard_view(pg).expect("a resync has a view").in_sync.clone(),
        };
        if let Some(source) = disks.iter().copied().find(|disk| self.disconnected.contains(disk)) {
            return self.fail_join(pg, JoinFailure::SourceUnreachable { source });
        }
        let goal = Goal::Rebuild { run, join_at: resync.join_at, attempt };
        self.gather(Run { pg, layer: run.layer, block, blocks }, goal, &disks);
    }

    /// Stores the rows of a run whose shards belong together, and queues the others again.
    pub(super) fn on_rows_gathered(&mut self, gather: Gather, run: CopyRun, attempt: u8) {
        let pg = gather.run.pg;
        if let Some((source, refusal)) =
            gather.failures.iter().find(|(_, why)| *why != Refusal::BadBlock).cloned()
        {
            return self.fail_join(pg, JoinFailure::SourceRefused { source, refusal });
        }
        if self.deleted_layers.contains(run.layer) {
            return self.on_run_copied(pg, run, 0);
        }
        // This commits the live writes that some source has committed, and their copies are skipped.
        let adopted = gather.newest_watermark;
        mutant!(SourceWatermarkIgnored => let adopted = Version::ZERO);
        self.advance_watermark(pg, run.volume, adopted);
        let (mut blocks, mut again, mut is_undecodable) =
            (Vec::new(), 0, !gather.failures.is_empty());
        for row in (gather.run.block..).take(gather.run.blocks as usize) {
            let bit = 1 << (row % GROUP_BLOCKS);
            let is_wanted = run.mask & bit != 0
                && !is_undecodable
                && !self.resyncs[&pg].is_live(run.layer, row);
            let verdict = is_wanted.then(|| self.judge_row(&gather, run.volume, row));
            again |= if matches!(verdict, Some(Verdict::ReadAgain)) { bit } else { 0 };
            is_undecodable |= matches!(verdict, Some(Verdict::Undecodable));
            blocks.push(if let Some(Verdict::Copy(block)) = verdict { block } else { absent() });
        }
        match is_undecodable {
            false => self.store_rows(&gather, run, again, blocks),
            true if run.is_multi_block() => self.copy_block_by_block(pg, run),
            true if attempt < ATTEMPTS_MAX => self.request_rows(pg, run, attempt + 1),
            true => {
                let (layer, block) = (run.layer, gather.run.block);
                self.resyncs
                    .get_mut(&pg)
                    .expect("resync exists")
                    .rebuild_mut()
                    .undecodable
                    .push(gather);
                self.submit_step(
                    pg,
                    JoinStep::CheckOwnShard { run },
                    StoreOp::Describe { pg, layer, block },
                );
            }
        }
    }

    /// Decides on a row that no live write has replaced (rule E11).
    fn judge_row(&self, gather: &Gather, volume: VolumeId, row: u64) -> Verdict {
        let watermark = self.shard_watermark(gather.run.pg, volume);
        let mut pending = gather.row(row).filter_map(|(_, held)| held.pending.as_ref());
        // The source may have replied before a void of this write reached it.
        let is_in_doubt =
            pending.any(|one| gather.watermark < one.version && one.version <= watermark);
        mutant!(CopiedUnderOtherWatermark => let is_in_doubt = false);
        if self.resyncs[&gather.run.pg].rebuild().is_salvage {
            cover!("shards: row given up by a salvage");
            return Verdict::Copy(copy_of(gather, row, BlockState::Lost { crc: 0 }));
        }
        if is_in_doubt {
            cover!("shards: row read again");
            return Verdict::ReadAgain;
        }
        let state = gather.own_shard(row, &gather.shards_at(row, watermark));
        state.map_or(Verdict::Undecodable, |state| Verdict::Copy(copy_of(gather, row, state)))
    }

    /// Stores `blocks`, except for the rows in the mask `again`, and stages their pending writes.
    fn store_rows(&mut self, gather: &Gather, run: CopyRun, again: u32, blocks: Vec<CopyBlock>) {
        let (pg, done) = (gather.run.pg, CopyRun { mask: run.mask & !again, ..run });
        let resync = self.resyncs.get_mut(&pg).expect("resync exists");
        resync.queue.extend((again != 0).then_some(CopyRun { mask: again, ..run }));
        if done.mask == 0 {
            return self.on_run_copied(pg, run, 0);
        }
        resync.in_flight_bytes -= run.bytes() - done.bytes();
        if !resync.rebuild().is_salvage {
            let rows = (gather.run.block..).take(blocks.len());
            rows.filter(|row| done.mask >> (row % GROUP_BLOCKS) & 1 == 1)
                .for_each(|row| self.copy_pending(gather, run.volume, row));
        }
        let (first, count) = done.span();
        let blocks =
            blocks.into_iter().skip((first - gather.run.block) as usize).take(count as usize);
        self.store_copy(pg, done, blocks.collect());
    }

    /// Stages a write above the watermark that all sources have. It may have been acknowledged, and no
    /// head may be running that would send it (rule E12).
    fn copy_pending(&mut self, gather: &Gather, volume: VolumeId, row: u64) {
        let (pg, rows) = (gather.run.pg, Rows::new(gather.run.layer, row, 1));
        let held: Option<Vec<&PendingShard>> =
            gather.row(row).map(|(_, held)| held.pending.as_ref()).collect();
        let Some(held) = held.filter(|all| all.iter().all(|one| one.version == all[0].version))
        else {
            return;
        };
        let (version, stamp) = (held[0].version, held[0].stamp);
        let has_newer = self.shards[&pg]
            .of(volume)
            .iter()
            .any(|own| own.version >= version && own.rows.overlaps(&rows));
        mutant!(PendingNotCopied => return);
        if has_newer || version <= self.shard_watermark(pg, volume) {
            return;
        }
        cover!("shards: pending shard copied");
        let state = || {
            gather
                .own_shard(row, &gather.shards_at(row, version))
                .unwrap_or(BlockState::Lost { crc: 0 })
        };
        let body = held.iter().any(|one| one.state.is_some()).then(|| body_of(state()));
        self.open_for_resync(pg, volume, rows.layer);
        let write = Pending { id: 0, stage: Stage::Staging, rows, version, stamp, body };
        let key = self.stage(None, (pg, volume, version.head_epoch), vec![write], false);
        let resync = self.resyncs.get_mut(&pg).expect("resync exists");
        resync.live_open.insert(key);
        resync.awaited.insert(key);
    }

    /// Stores a row that the in-sync members cannot decode. This member's old shard stays if it is still
    /// current, which it is if it reproduces the checksum of a shard that another member has lost.
    pub(in crate::member) fn on_own_shard_read(
        &mut self,
        pg: PgId,
        run: CopyRun,
        own: Vec<(Version, PgEpoch, BlockState)>,
    ) {
        let (row, rebuild) =
            (run.span().0, self.resyncs.get_mut(&pg).expect("resync exists").rebuild_mut());
        let at = rebuild
            .undecodable
            .iter()
            .position(|one| (one.run.layer, one.run.block) == (run.layer, row));
        let gather = rebuild.undecodable.remove(at.expect("the row was recorded"));
        let (layout, own) =
            (gather.layout, own.into_iter().next().map_or(BlockState::Absent, |(.., state)| state));
        let mut shards = gather.shards_at(row, gather.watermark.max(gather.newest_watermark));
        let crc = match shards[usize::from(layout.shard_at(gather.position, row))].replace(&own) {
            Some(BlockState::Lost { crc }) => *crc,
            _ => 0,
        };
        let is_reproduced = |(shard, state): (u8, &Option<&BlockState>)| {
            let Some(BlockState::Lost { crc }) = state else { return false };
            matches!(layout.decode(&shards, shard), Some(BlockState::Data { data, .. })
                if checksum::block_crc(run.layer, row, &data) == *crc)
        };
        let state = match (0..).zip(&shards).any(is_reproduced) {
            true => own.clone(),
            false => BlockState::Lost { crc },
        };
        cover!("shards: row not decodable");
        self.store_rows(&gather, run, 0, vec![copy_of(&gather, row, state)]);
    }
}

/// Gives a shard the newest version and stamp that any source has for its row, so that later resyncs
/// find it.
fn copy_of(gather: &Gather, row: u64, state: BlockState) -> CopyBlock {
    let (mut version, mut stamp) = (Version::ZERO, PgEpoch::ZERO);
    for (_, held) in gather.row(row) {
        let pending = held.pending.as_ref().filter(|one| one.version <= gather.watermark);
        version = version.max(pending.map_or(held.committed.version, |one| one.version));
        stamp = stamp.max(pending.map_or(held.committed.stamp, |one| one.stamp));
    }
    CopyBlock { version, stamp, state }
}

fn absent() -> CopyBlock {
    CopyBlock { version: Version::ZERO, stamp: PgEpoch::ZERO, state: BlockState::Absent }
}

fn empty_assignment(pg: PgId, volume: VolumeId, rows: &Rows) -> Assignment {
    Assignment {
        volume,
        pg,
        layer: rows.layer,
        head_epoch: Default::default(),
        version: Version::ZERO,
        stamp: PgEpoch::ZERO,
        watermark: None,
        removals: Vec::new(),
        writes: Vec::new(),
        is_reserved: true,
    }
}
