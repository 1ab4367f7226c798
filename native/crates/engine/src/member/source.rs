//! The source's side of a resync (rules 20, 23).
//!
//! The source installs the joining epoch, and then serves metadata, block lists and blocks to the
//! joiner. It keeps no state per resync. Repair reads from other members use the same handlers.

use std::collections::BTreeMap;

use shoal_types::message::CopyBlock;
use shoal_types::{
    BlockState, DiskId, HeadEpoch, LayerId, PgEpoch, PgId, Raise, Refusal, Reply, StoreOp, Version,
    VolumeId,
};

use super::job::Job;
use super::read::Run;
use super::{Marks, Member, ReplyTo};

/// The maximum number of rows in one `JoinOpened` page. A row takes at most 32 bytes, and a message
/// at most 1 MiB.
const PAGE_ROWS: usize = 16_384;
/// The number of chunks in one page of a copy list.
pub(super) const PAGE_CHUNKS: u32 = 1024;

impl Member {
    pub(super) fn on_join_open(
        &mut self,
        to: ReplyTo,
        pg: PgId,
        join_at: PgEpoch,
        joiner: DiskId,
        after: Option<VolumeId>,
    ) {
        let mut checked = self.check_source(pg, join_at);
        if joiner == self.config.disk {
            checked = Err(Refusal::NotMember);
        }
        if let Err(refusal) = checked {
            return self.refuse(to, refusal);
        }
        self.raise_pg(pg, join_at);
        let seen = self.pg_epoch(pg);
        let raise = Raise { pgs: vec![(pg, seen)], ..Raise::default() };
        self.submit(Job::JoinOpen { to, pg, after }, StoreOp::Raise(raise));
    }

    /// Checks that this member may act as a source: it must be in sync, and its store must be fit.
    pub(super) fn check_source(&self, pg: PgId, join_at: PgEpoch) -> Result<(), Refusal> {
        self.check_fit(pg)?;
        if self.resyncs.contains_key(&pg) {
            return Err(Refusal::NoResync);
        }
        let view = self.pgs.get(&pg).and_then(|p| p.view.as_ref());
        match view {
            Some(view) if view.epoch >= join_at && !view.is_in_sync(self.config.disk) => {
                Err(Refusal::NotMember)
            }
            _ => Ok(()),
        }
    }

    /// Replies to `JoinOpen` once the epoch is durable. From now on, this member refuses any write
    /// that omits the joiner.
    ///
    /// Deleted volumes are left out, because the joiner may already have forgotten them.
    pub(super) fn on_join_epoch_durable(&mut self, to: ReplyTo, pg: PgId, after: Option<VolumeId>) {
        let VolumePage { heads, layers, marks, more } = self.volume_page(pg, after, true);
        self.reply(to, Reply::JoinOpened { heads, layers, marks, more });
    }

    /// Describes the volumes after the cursor `after`, except deleted ones.
    pub(super) fn volume_page(
        &self,
        pg: PgId,
        after: Option<VolumeId>,
        with_layers: bool,
    ) -> VolumePage {
        let is_deleted = self.is_deleted();
        let due = |volume: &VolumeId| Some(*volume) > after && !is_deleted(*volume);
        let of_pg = self.marks.iter().filter(|((p, v), _)| *p == pg && due(v));
        let mark = |((_, volume), marks): (&(PgId, VolumeId), &Marks)| {
            (*volume, marks.watermark, marks.newest)
        };
        let heads = self.heads.iter().filter(|(v, _)| due(v)).map(|(v, h)| (*v, *h));
        let layers = self.layers.iter().filter(|(_, v)| with_layers && due(v));
        let layers = layers.map(|(l, v)| (*v, *l));
        first_page(heads.collect(), layers.collect(), of_pg.map(mark).collect())
    }

    pub(super) fn on_copy_list(
        &mut self,
        to: ReplyTo,
        (pg, join_at): (PgId, PgEpoch),
        after: Option<(LayerId, u64)>,
        list: StoreOp,
    ) {
        match self.check_copy(pg, join_at) {
            Ok(()) => {
                _ = self.submit(Job::CopyList { to, pending: self.pending_chunks(pg, after) }, list)
            }
            Err(refusal) => self.refuse(to, refusal),
        }
    }

    pub(super) fn on_copy_read(&mut self, to: ReplyTo, join_at: PgEpoch, run: Run) {
        // The source of a resync into this store may request this store's old data for a block that
        // it has lost.
        let is_from_source = self.resyncs.get(&run.pg).is_some_and(|s| s.join_at == join_at);
        let mut checked = match is_from_source {
            true => self.check_fit(run.pg),
            false => self.check_copy(run.pg, join_at),
        };
        if !self.layers.contains_key(&run.layer) {
            checked = checked.and(Err(Refusal::Deleted));
        }
        if !run.is_valid() {
            checked = Err(Refusal::NotFound);
        }
        if let Err(refusal) = checked {
            return self.refuse(to, refusal);
        }
        let Run { pg, layer, block, blocks } = run;
        let op = StoreOp::ReadVersioned { pg, layer, block, blocks };
        let (multi_block, for_repair) = (blocks > 1, is_from_source || join_at == PgEpoch::ZERO);
        self.submit(Job::CopyRead { to, pg, layer, multi_block, for_repair }, op);
    }

    /// Checks that the joining epoch was installed here, which copies require (rule 23).
    fn check_copy(&self, pg: PgId, join_at: PgEpoch) -> Result<(), Refusal> {
        self.check_source(pg, join_at)?;
        if self.pg_epoch(pg) < join_at { Err(Refusal::NoResync) } else { Ok(()) }
    }

    pub(super) fn on_copy_read_done(
        &mut self,
        to: ReplyTo,
        blocks: Vec<(Version, PgEpoch, BlockState)>,
    ) {
        let block = |(version, stamp, state)| CopyBlock { version, stamp, state };
        self.reply(to, Reply::CopyBlocks { blocks: blocks.into_iter().map(block).collect() });
    }
}

/// One page of a member's volumes, in the form of [`Reply::JoinOpened`].
pub(super) struct VolumePage {
    pub(super) heads: Vec<(VolumeId, HeadEpoch)>,
    pub(super) layers: Vec<(VolumeId, LayerId)>,
    pub(super) marks: Vec<(VolumeId, Version, Version)>,
    pub(super) more: bool,
}

/// Builds a page from as many volumes as fit in one message, lowest ID first. A volume
/// is never split across pages.
fn first_page(
    mut heads: Vec<(VolumeId, HeadEpoch)>,
    mut layers: Vec<(VolumeId, LayerId)>,
    mut marks: Vec<(VolumeId, Version, Version)>,
) -> VolumePage {
    let mut rows: BTreeMap<VolumeId, usize> = BTreeMap::new();
    let volumes = heads.iter().map(|(v, _)| v).chain(layers.iter().map(|(v, _)| v));
    for volume in volumes.chain(marks.iter().map(|(v, ..)| v)) {
        *rows.entry(*volume).or_default() += 1;
    }
    let mut sum = 0;
    let fits = |rows: &&usize| {
        sum += **rows;
        sum <= PAGE_ROWS
    };
    let count = rows.values().take_while(fits).count().max(1);
    let last = rows.keys().nth(count - 1).copied();
    let more = last != rows.keys().next_back().copied();
    heads.retain(|(volume, _)| Some(*volume) <= last);
    layers.retain(|(volume, _)| Some(*volume) <= last);
    marks.retain(|(volume, ..)| Some(*volume) <= last);
    heads.sort_unstable();
    layers.sort_unstable();
    marks.sort_unstable();
    VolumePage { heads, layers, marks, more }
}
