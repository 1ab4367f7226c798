//! The head's state for each PG of its volume.
//!
//! A [`Pg`] holds the current view, the takeover phase, the sub-requests that use the PG, and the
//! sequence numbers from which its watermark is computed.

use std::collections::VecDeque;

use shoal_types::{DiskId, Layout, PgEpoch, PgId, PgView, Role, Seq, Version, placement_hash};

use super::api::HeadConfig;
use super::collect::Collect;
use super::layers::Placement;

use super::roll_forward::RollForward;
use super::shards::Uncommitted;
use crate::common::{FastMap, Key};

/// An index into the [`PgTable`].
pub(super) type PgRef = u32;

#[derive(Clone, Debug)]
pub(super) struct Pg {
    pub(super) id: PgId,
    /// 0 for a PG of the volume itself, and n for one of its n-th ancestor, which is only read.
    pub(super) level: u8,
    pub(super) view: Option<PgView>,
    /// The in-sync members, followed by the joiner. The bits of a write's `pending` mask use this
    /// order.
    pub(super) targets: Vec<DiskId>,
    /// The number of replicas or distinct shards on the in-sync members.
    pub(super) redundancy: usize,
    /// The layout of rows and shards; `None` if the PG is replicated.
    pub(super) layout: Option<Layout>,
    pub(super) uncommitted: Uncommitted,
    pub(super) phase: PgPhase,
    /// The newest epoch that a refusal has named. While it exceeds the view's epoch, the head keeps
    /// requesting a newer view.
    pub(super) wanted_epoch: PgEpoch,
    /// When the view was last requested.
    pub(super) refresh_at_us: u64,
    /// The ID of the last `RefreshView` command. IDs start at 1.
    pub(super) last_refresh_id: u64,
    /// The highest refresh ID that was answered with the current view. No newer view had been
    /// committed when that refresh was requested.
    pub(super) answered_refresh_id: u64,
    /// The sub-requests that hold their locks and wait until the PG can serve them.
    pub(super) parked: Vec<Key>,
    /// The sub-requests that are fetching, confirming or writing.
    pub(super) active: Vec<Key>,

    pub(super) seqs: SeqWindow,
    /// The watermark that was last sent in a `Settle` message.
    pub(super) settle_sent: Version,
    /// Whether the PG is in `Head::to_settle`.
    pub(super) settle_queued: bool,
    pub(super) written_at_us: u64,
}

#[derive(Clone, Debug)]
pub(super) enum PgPhase {
    Waiting,
    Collecting(Box<Collect>),
    RollingForward(Box<RollForward>),
    Active,
}

impl Pg {
    fn new(id: PgId, level: u8, layout: Option<Layout>) -> Self {
        Self {
            id,
            level,
            view: None,
            targets: Vec::new(),
            redundancy: 0,
            layout,
            uncommitted: Uncommitted::default(),
            phase: PgPhase::Waiting,
            wanted_epoch: PgEpoch::ZERO,
            refresh_at_us: 0,
            last_refresh_id: 0,
            answered_refresh_id: 0,
            parked: Vec::new(),
            active: Vec::new(),

            seqs: SeqWindow::default(),
            settle_sent: Version::ZERO,
            settle_queued: false,
            written_at_us: 0,
        }
    }

    /// Returns whether every member is in sync and none is joining.
    pub(super) fn is_fully_in_sync(&self) -> bool {
        let whole = |v: &PgView| v.joining.is_none() && v.in_sync.len() == v.members.len();
        self.view.as_ref().is_some_and(whole)
    }

    pub(super) fn is_active(&self) -> bool {
        matches!(self.phase, PgPhase::Active)
    }

    /// Returns the epoch of the view, or `ZERO` if there is no view yet.
    pub(super) fn epoch(&self) -> PgEpoch {
        self.view.as_ref().map_or(PgEpoch::ZERO, |v| v.epoch)
    }

    pub(super) fn in_sync(&self) -> &[DiskId] {
        self.view.as_ref().map_or(&[], |v| &v.in_sync)
    }

    /// Returns the role of a target in the current view (rules 4, 12).
    pub(super) fn role(&self, disk: DiskId) -> Role {
        let joining = self.view.as_ref().and_then(|v| v.joining);
        match joining.filter(|j| j.disk == disk) {
            Some(j) => Role::Joining { join_at: j.join_at },
            None => Role::InSync,
        }
    }

    pub(super) fn set_view(&mut self, view: PgView) {
        self.targets = view.targets().collect();
        self.redundancy = view.count_in_sync(|_| true);
        self.view = Some(view);
    }

    /// Returns the shard of `row` that a member of this erasure-coded PG holds.
    pub(super) fn shard_on(&self, disk: DiskId, row: u64) -> u8 {
        let position = self.view.as_ref().and_then(|view| view.position(disk));
        let layout = self.layout.expect("the PG is erasure-coded");
        layout.shard_at(position.expect("the disk is a member"), row)
    }
}

/// The PGs to which the extents of the volume and of its ancestors map.
#[derive(Clone, Debug)]
pub(super) struct PgTable {
    /// The placement of each level. A level stays here when a flatten has removed its ancestor.
    placements: Vec<Placement>,
    pgs: Vec<Pg>,
    by_index: FastMap<(u8, u32), PgRef>,
}

impl PgTable {
    pub(super) fn new(config: &HeadConfig) -> Self {
        let HeadConfig { lineage, policy, pg_count, blocks_per_extent, layout, .. } = *config;
        let own = Placement { lineage, policy, pg_count, blocks_per_extent, layout };
        let inherited = config.chain.ancestors.iter().map(|ancestor| ancestor.placement);
        let placements = std::iter::once(own).chain(inherited).collect();
        Self { placements, pgs: Vec::new(), by_index: FastMap::default() }
    }

    /// Adds the PGs that the first `blocks` blocks need at `level`, and returns the new ones.
    pub(super) fn cover(&mut self, level: u8, blocks: u64) -> std::ops::Range<PgRef> {
        let Placement { lineage, policy, pg_count, blocks_per_extent, layout } =
            self.placements[usize::from(level)];
        let first = self.pgs.len();
        let known = self.pgs.iter().filter(|pg| pg.level == level).count();
        for extent in 0..blocks.div_ceil(blocks_per_extent.into()) {
            if known + self.pgs.len() - first == pg_count as usize {
                break;
            }
            let index = placement_hash::pg_index(lineage, extent, pg_count);
            self.by_index.entry((level, index)).or_insert_with(|| {
                self.pgs.push(Pg::new(PgId { policy, index }, level, layout));
                self.pgs.len() as PgRef - 1
            });
        }
        first as PgRef..self.pgs.len() as PgRef
    }

    /// Returns the entry of a PG at `level`, if that level uses the PG.
    pub(super) fn lookup(&self, level: u8, id: PgId) -> Option<PgRef> {
        self.by_index.get(&(level, id.index)).copied().filter(|pg_ref| self[*pg_ref].id == id)
    }

    /// Returns the PG that stores `block` at `level`.
    pub(super) fn of_block(&self, level: u8, block: u64) -> PgRef {
        let Placement { lineage, pg_count, blocks_per_extent, .. } =
            self.placements[usize::from(level)];
        let index =
            placement_hash::pg_index(lineage, block / u64::from(blocks_per_extent), pg_count);
        *self.by_index.get(&(level, index)).expect("every extent of the volume has its PG")
    }

    /// Iterates over the extent size of each level, in blocks.
    pub(super) fn extent_sizes(&self) -> impl Iterator<Item = u64> + '_ {
        self.placements.iter().map(|placement| placement.blocks_per_extent.into())
    }

    /// Iterates over the PGs of the volume itself.
    pub(super) fn own(&self) -> impl Iterator<Item = &Pg> {
        self.pgs.iter().filter(|pg| pg.level == 0)
    }

    pub(super) fn refs(&self) -> std::ops::Range<PgRef> {
        0..self.pgs.len() as PgRef
    }
}

impl std::ops::Index<PgRef> for PgTable {
    type Output = Pg;

    fn index(&self, pg_ref: PgRef) -> &Pg {
        &self.pgs[pg_ref as usize]
    }
}

impl std::ops::IndexMut<PgRef> for PgTable {
    fn index_mut(&mut self, pg_ref: PgRef) -> &mut Pg {
        &mut self.pgs[pg_ref as usize]
    }
}

/// The sequence numbers that were assigned in one PG and lie above its watermark (rule 10).
#[derive(Clone, Debug, Default)]
pub(super) struct SeqWindow {
    /// The numbers in ascending order, each with a flag that is set once its write is complete.
    open: VecDeque<(Seq, bool)>,
    complete: Seq,
}

impl SeqWindow {
    /// Returns the highest number up to which all writes in this PG are complete.
    pub(super) fn watermark(&self) -> Seq {
        self.complete
    }

    pub(super) fn assign(&mut self, seq: Seq) {
        debug_assert!(self.open.back().is_none_or(|(last, _)| *last < seq));
        self.open.push_back((seq, false));
    }

    pub(super) fn finish(&mut self, seq: Seq) {
        let at = self.open.binary_search_by_key(&seq, |(s, _)| *s);
        self.open[at.expect("a write in flight has an open number")].1 = true;
        self.advance();
    }

    /// Removes a number that some member does not hold. The watermark must never equal such a
    /// number, or that member would appear to have lost a write.
    pub(super) fn withdraw(&mut self, seq: Seq) {
        let at = self.open.binary_search_by_key(&seq, |(s, _)| *s);
        self.open.remove(at.expect("a write in flight has an open number"));
        self.advance();
    }

    fn advance(&mut self) {
        while let Some((seq, true)) = self.open.front() {
            self.complete = *seq;
            self.open.pop_front();
        }
    }

    pub(super) fn clear(&mut self) {
        self.open.clear();
        self.complete = Seq::ZERO;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watermark_stops_at_the_first_open_write() {
        let mut seqs = SeqWindow::default();
        for seq in [3, 5, 9] {
            seqs.assign(Seq(seq));
        }
        seqs.finish(Seq(5));
        assert_eq!(seqs.watermark(), Seq::ZERO);
        seqs.finish(Seq(3));
        assert_eq!(seqs.watermark(), Seq(5));
        seqs.finish(Seq(9));
        assert_eq!(seqs.watermark(), Seq(9));
    }

    #[test]
    fn watermark_skips_withdrawn_numbers() {
        let mut seqs = SeqWindow::default();
        for seq in [3, 5, 9] {
            seqs.assign(Seq(seq));
        }
        seqs.finish(Seq(5));
        seqs.withdraw(Seq(3));
        assert_eq!(seqs.watermark(), Seq(5));
        seqs.withdraw(Seq(9));
        assert_eq!(seqs.watermark(), Seq(5));
        seqs.assign(Seq(11));
        seqs.finish(Seq(11));
        assert_eq!(seqs.watermark(), Seq(11));
    }
}
