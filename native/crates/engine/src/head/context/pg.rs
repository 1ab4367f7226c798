//! The head's state for each PG of its volume.
//!
//! A [`Pg`] holds the current view, the sub-requests that use the PG, and the sequence numbers from
//! which its watermark is computed. The [`PgTable`] maps blocks to PGs.

use shoal_types::geometry::MESSAGE_BLOCKS_MAX;
use shoal_types::{BLOCK_BYTES, DiskId, Layout, PgEpoch, PgId, PgView, Role, placement_hash};

use super::env::Env;
use super::sequence::{SeqWindow, SettleState, Uncommitted};
use super::share::Share;
use crate::common::{FastMap, Key};
use crate::head::api::HeadCommand;
use crate::head::chain::{Ancestor, Placement};
use crate::head::scheme::Scheme;

/// An unanswered view refresh is repeated after this multiple of `retry_us`.
const REFRESH_TIMEOUT_RETRIES: u64 = 10;

/// The maximum number of targets of a write: 16 shards, each with its successor, and one joiner.
const TARGETS_MAX: usize = 33;

/// An index into the [`PgTable`].
pub(crate) type PgRef = u32;

#[derive(Clone, Debug)]
pub(crate) struct Pg {
    pub(crate) id: PgId,
    /// 0 for a PG of the volume itself, and n for one of its n-th ancestor, which is only read.
    pub(crate) level: u8,
    pub(crate) scheme: Scheme,
    /// The layout of rows and shards; `None` if the PG is replicated.
    layout: Option<Layout>,
    view: Option<PgView>,
    targets: Vec<DiskId>,
    redundancy: usize,
    refresh: Refresh,
    /// Whether the takeover is complete, so that the PG serves clients.
    pub(crate) is_active: bool,
    /// The sub-requests that hold their locks and wait until the PG can serve them.
    pub(crate) parked: Vec<Key>,
    /// The sub-requests that are fetching, confirming or writing.
    pub(crate) active: Vec<Key>,
    pub(crate) seqs: SeqWindow,
    pub(crate) uncommitted: Uncommitted,
    pub(crate) settle: SettleState,
}

/// The head's requests for the current view of a PG.
#[derive(Clone, Debug, Default)]
struct Refresh {
    /// The newest epoch that a refusal has named. While it exceeds the view's epoch, the head keeps
    /// requesting a newer view.
    wanted_epoch: PgEpoch,
    /// When the view was last requested.
    requested_us: u64,
    /// The ID of the last `RefreshView` command. IDs start at 1.
    last_id: u64,
    /// The highest refresh ID that was answered with the current view. No newer view had been
    /// committed when that refresh was requested.
    answered_id: u64,
}

impl Refresh {
    fn has_timed_out(&self, env: &Env) -> bool {
        env.now_us >= self.requested_us + env.timing.retry_us * REFRESH_TIMEOUT_RETRIES
    }
}

impl Pg {
    fn new(id: PgId, level: u8, layout: Option<Layout>) -> Self {
        Self {
            id,
            level,
            scheme: Scheme::of(layout),
            layout,
            view: None,
            targets: Vec::new(),
            redundancy: 0,
            refresh: Refresh::default(),
            is_active: false,
            parked: Vec::new(),
            active: Vec::new(),
            seqs: SeqWindow::default(),
            uncommitted: Uncommitted::default(),
            settle: SettleState::default(),
        }
    }

    /// Returns the state for one of the two PGs into which this PG is split. The new PG has no
    /// sub-requests yet.
    fn half(&self, id: PgId) -> Self {
        Self {
            view: self.view.clone().map(|view| PgView { pg: id, ..view }),
            targets: self.targets.clone(),
            redundancy: self.redundancy,
            is_active: self.is_active,
            seqs: self.seqs.clone(),
            uncommitted: self.uncommitted.clone(),
            ..Self::new(id, self.level, self.layout)
        }
    }

    pub(crate) fn view(&self) -> Option<&PgView> {
        self.view.as_ref()
    }

    /// Adopts a newer view, and returns the targets of the previous one.
    pub(crate) fn set_view(&mut self, view: PgView) -> Vec<DiskId> {
        assert!(view.epoch > self.epoch(), "{}: the view is not newer", view.pg);
        assert!(!view.in_sync.is_empty(), "{}: empty in-sync set", view.pg);
        assert!(view.targets().count() <= TARGETS_MAX, "{}: too many members", view.pg);
        let before = std::mem::replace(&mut self.targets, view.targets().collect());
        self.redundancy = view.count_in_sync(|_| true);
        self.view = Some(view);
        before
    }

    /// Returns the epoch of the view, or `ZERO` if there is no view yet.
    pub(crate) fn epoch(&self) -> PgEpoch {
        self.view.as_ref().map_or(PgEpoch::ZERO, |v| v.epoch)
    }

    /// Returns the in-sync members, followed by the joiner. The bits of a write's `pending` mask use
    /// this order.
    pub(crate) fn targets(&self) -> &[DiskId] {
        &self.targets
    }

    pub(crate) fn in_sync(&self) -> &[DiskId] {
        self.view.as_ref().map_or(&[], |v| &v.in_sync)
    }

    /// Returns the number of replicas or distinct shards on the in-sync members.
    pub(crate) fn redundancy(&self) -> usize {
        self.redundancy
    }

    /// Returns whether every member is in sync and none is joining.
    pub(crate) fn is_fully_in_sync(&self) -> bool {
        let whole = |v: &PgView| v.joining.is_none() && v.in_sync.len() == v.members.len();
        self.view.as_ref().is_some_and(whole)
    }

    /// Returns the role of a target in the current view (rules 4, 12).
    pub(crate) fn role(&self, disk: DiskId) -> Role {
        let joining = self.view.as_ref().and_then(|v| v.joining);
        match joining.filter(|j| j.disk == disk) {
            Some(j) => Role::Joining { join_at: j.join_at },
            None => Role::InSync,
        }
    }

    /// Returns the layout of this erasure-coded PG.
    pub(crate) fn layout(&self) -> Layout {
        self.layout.expect("the PG is erasure-coded")
    }

    /// Returns the first block of the row that holds `block`, or `block` if the PG is replicated.
    pub(crate) fn row_start(&self, block: u64) -> u64 {
        self.layout.map_or(block, |layout| layout.first_block(layout.row_of(block)))
    }

    /// Returns the shard of `row` that a member of this erasure-coded PG holds.
    pub(crate) fn shard_on(&self, disk: DiskId, row: u64) -> u8 {
        let position = self.view.as_ref().and_then(|view| view.position(disk));
        self.layout().shard_at(position.expect("the disk is a member"), row)
    }

    /// Records that a refusal has named epoch `seen`. Returns whether none had named it before.
    pub(crate) fn want_epoch(&mut self, seen: PgEpoch) -> bool {
        let is_news = seen > self.refresh.wanted_epoch;
        self.refresh.wanted_epoch = self.refresh.wanted_epoch.max(seen);
        is_news
    }

    /// Returns whether the view is missing or outdated, and the last request for it has timed out.
    pub(crate) fn is_view_overdue(&self, env: &Env) -> bool {
        let is_behind = self.view.is_none() || self.refresh.wanted_epoch > self.epoch();
        is_behind && self.refresh.has_timed_out(env)
    }

    /// Returns whether to refresh the view after `disk` has refused to act as a member.
    ///
    /// If the other in-sync members do not suffice, the PG may be blocked for a long time while every
    /// waiting request keeps retrying. Refreshes are rate-limited in that case.
    pub(crate) fn should_refresh_without(&self, disk: DiskId, env: &Env) -> bool {
        let needs_disk = |view: &PgView| view.count_in_sync(|one| one != disk) < view.needed();
        let is_blocked = self.view.as_ref().is_some_and(needs_disk);
        !is_blocked || self.refresh.last_id == 0 || self.refresh.has_timed_out(env)
    }

    /// Records the response to a request for the PG's current view. Returns whether the response is
    /// new evidence that the head's view is still current.
    pub(crate) fn confirm_view(&mut self, epoch: PgEpoch, refresh_id: u64) -> bool {
        // If the epochs differ, a newer view arrived first and has restarted the waiting reads.
        let confirms = self.epoch() == epoch && refresh_id > self.refresh.answered_id;
        if confirms {
            self.refresh.answered_id = refresh_id;
        }
        confirms
    }

    pub(crate) fn next_refresh_id(&self) -> u64 {
        self.refresh.last_id + 1
    }

    /// Returns whether the head's view of the PG is known to have been current at the time of the
    /// view request `refresh_id`, or of a later one.
    pub(crate) fn is_confirmed_by(&self, refresh_id: u64) -> bool {
        refresh_id <= self.refresh.answered_id
    }

    /// Returns whether a refresh is unanswered and has not timed out.
    pub(crate) fn is_refreshing(&self, env: &Env) -> bool {
        self.refresh.answered_id != self.refresh.last_id && !self.refresh.has_timed_out(env)
    }
}

/// The PGs to which the extents of the volume and of its ancestors map.
#[derive(Clone, Debug)]
pub(crate) struct PgTable {
    /// The mapping of blocks to PGs for each level: first the volume, then its ancestors. An entry
    /// stays when a flatten has removed its ancestor.
    placements: Vec<Placement>,
    /// Whether the volume's own PGs, which receive all writes, are replicated or erasure-coded.
    own_scheme: Scheme,
    /// The redundancy that a PG needs to accept writes (rule 7).
    min_in_sync: usize,
    pgs: Vec<Pg>,
    by_index: FastMap<(u8, u32), PgRef>,
    /// The PGs that this head serves, if the volume is divided. The others of level 0 are *foreign*: they
    /// keep their entries, but have no view and are never active.
    share: Option<Share>,
}

impl PgTable {
    pub(crate) fn new(own: Placement, ancestors: &[Ancestor], min_in_sync: u32) -> Self {
        let inherited = ancestors.iter().map(|ancestor| ancestor.placement);
        Self {
            placements: std::iter::once(own).chain(inherited).collect(),
            own_scheme: Scheme::of(own.layout),
            min_in_sync: min_in_sync as usize,
            pgs: Vec::new(),
            by_index: FastMap::default(),
            share: None,
        }
    }

    pub(crate) fn placement(&self, level: u8) -> &Placement {
        &self.placements[usize::from(level)]
    }

    pub(crate) fn levels(&self) -> usize {
        self.placements.len()
    }

    pub(crate) fn own_scheme(&self) -> Scheme {
        self.own_scheme
    }

    /// Adds the PGs that the first `blocks` blocks need at `level`, and returns the new ones.
    pub(crate) fn cover(&mut self, level: u8, blocks: u64) -> std::ops::Range<PgRef> {
        let Placement { volume, policy, pg_count, blocks_per_extent, layout, .. } =
            self.placements[usize::from(level)];
        let first = self.pgs.len();
        let known = self.pgs.iter().filter(|pg| pg.level == level).count();
        for extent in 0..blocks.div_ceil(blocks_per_extent.into()) {
            if known + self.pgs.len() - first == pg_count as usize {
                break;
            }
            let index = placement_hash::pg_index(volume, extent, pg_count);
            self.by_index.entry((level, index)).or_insert_with(|| {
                self.pgs.push(Pg::new(PgId { policy, index }, level, layout));
                self.pgs.len() as PgRef - 1
            });
        }
        first as PgRef..self.pgs.len() as PgRef
    }

    /// Splits the PGs of the volume (level 0) or of an ancestor into `pg_count` PGs. Each new PG
    /// that stores some of the first `blocks` blocks inherits the state of the PG that it was split
    /// from.
    pub(crate) fn split(&mut self, level: u8, pg_count: u32, blocks: u64) {
        let before = std::mem::replace(&mut self.placements[usize::from(level)].pg_count, pg_count);
        assert!(before < pg_count, "a granted head's PGs only split");
        for half in self.cover(level, blocks) {
            let id = self[half].id;
            self[half] = self[self.by_index[&(level, id.index % before)]].half(id);
        }
    }

    /// Returns the entry of a PG at `level`, if that level uses the PG and it is not foreign.
    pub(crate) fn lookup(&self, level: u8, id: PgId) -> Option<PgRef> {
        let pg_ref = *self.by_index.get(&(level, id.index))?;
        (self[pg_ref].id == id && !self.is_foreign(pg_ref)).then_some(pg_ref)
    }

    /// Returns the PG that stores `block` at `level`.
    pub(crate) fn of_block(&self, level: u8, block: u64) -> PgRef {
        let Placement { volume, pg_count, blocks_per_extent, .. } =
            self.placements[usize::from(level)];
        let index =
            placement_hash::pg_index(volume, block / u64::from(blocks_per_extent), pg_count);
        *self.by_index.get(&(level, index)).expect("every extent of the volume has its PG")
    }

    /// Returns the end of the *unit* that holds `block`. A unit fits in one message and lies in one
    /// PG at every level. With several layers, no sub-request spans two units.
    pub(crate) fn unit_end(&self, block: u64) -> u64 {
        self.unit_sizes().map(|size| (block / size + 1) * size).min().expect("there is a size")
    }

    pub(crate) fn unit_start(&self, block: u64) -> u64 {
        self.unit_sizes().map(|size| block / size * size).max().expect("there is a size")
    }

    fn unit_sizes(&self) -> impl Iterator<Item = u64> + '_ {
        let extents = self.placements.iter().map(|placement| placement.blocks_per_extent);
        extents.chain([MESSAGE_BLOCKS_MAX]).map(u64::from)
    }

    /// Iterates over the PGs of the volume itself, except for the foreign ones.
    pub(crate) fn own(&self) -> impl Iterator<Item = &Pg> {
        let is_served = |pg: &Pg| self.share.is_none_or(|share| share.has(pg.id.index));
        self.pgs.iter().filter(move |pg| pg.level == 0 && is_served(pg))
    }

    /// Returns the number of PGs of the volume itself, including the foreign ones.
    pub(crate) fn count_of_volume(&self) -> u32 {
        self.pgs.iter().filter(|pg| pg.level == 0).count() as u32
    }

    pub(crate) fn share(&self) -> Option<Share> {
        self.share
    }

    /// Returns whether another lane serves this PG. Every lane reads all PGs of the ancestors.
    pub(crate) fn is_foreign(&self, pg_ref: PgRef) -> bool {
        self.share.is_some_and(|share| self[pg_ref].level == 0 && !share.has(self[pg_ref].id.index))
    }

    /// Returns the first byte from `at` on that no other lane serves, or else `end`.
    pub(crate) fn foreign_end(&self, mut at: u64, end: u64) -> u64 {
        let Some(share) = self.share else { return at };
        let Placement { volume, pg_count, blocks_per_extent, .. } = self.placements[0];
        let extent_bytes = u64::from(blocks_per_extent) * BLOCK_BYTES as u64;
        while at < end && !share.has(placement_hash::pg_index(volume, at / extent_bytes, pg_count))
        {
            at = (at + 1).next_multiple_of(extent_bytes).min(end);
        }
        at
    }

    /// Gives up the PGs outside of `share`. The head must be idle.
    pub(crate) fn set_share(&mut self, share: Share) {
        self.share = Some(share);
        for pg in self.pgs.iter_mut().filter(|pg| pg.level == 0 && !share.has(pg.id.index)) {
            *pg = Pg::new(pg.id, pg.level, pg.layout);
        }
    }

    /// Takes the PGs of an idle lane back.
    pub(crate) fn absorb(&mut self, lane: &Self) {
        assert!(self.pgs.len() == lane.pgs.len(), "a lane has the table of its front");
        for (pg_ref, pg) in (0..).zip(&lane.pgs) {
            assert!(self[pg_ref].id == pg.id, "a lane has the table of its front");
            if pg.level == 0 && !lane.is_foreign(pg_ref) {
                // A cancelled sweep leaves its keys in the parked list, and they are those of the lane.
                self[pg_ref] = Pg { parked: Vec::new(), ..pg.clone() };
            }
        }
    }

    /// Serves all PGs again, after those of every lane have been absorbed.
    pub(crate) fn end_share(&mut self) {
        self.share = None;
        // The levels that share a PG have counted their refreshes apart. No late response may pass for
        // that of a later request.
        let last_id = self.pgs.iter().map(|pg| pg.refresh.last_id).max().unwrap_or(0);
        for pg in &mut self.pgs {
            pg.refresh.last_id = last_id;
            pg.refresh.answered_id = last_id;
        }
    }

    pub(crate) fn refs(&self) -> std::ops::Range<PgRef> {
        0..self.pgs.len() as PgRef
    }

    pub(crate) fn set_min_in_sync(&mut self, count: u32) {
        assert!(count > 0, "min_in_sync must not be 0");
        self.min_in_sync = count as usize;
    }

    pub(crate) fn has_min_in_sync(&self, pg: &Pg) -> bool {
        pg.redundancy >= self.min_in_sync
    }

    pub(crate) fn accepts_writes(&self, pg_ref: PgRef) -> bool {
        self[pg_ref].is_active && self.has_min_in_sync(&self[pg_ref])
    }

    /// Requests the current view of a PG. The levels that share a PG also share its refresh IDs.
    pub(crate) fn refresh_view(&mut self, pg_ref: PgRef, last_level: u8, env: &mut Env) {
        let pg = self[pg_ref].id;
        let refresh_id = self[pg_ref].next_refresh_id();
        self[pg_ref].refresh.last_id = refresh_id;
        self[pg_ref].refresh.requested_us = env.now_us;
        for level in 0..=last_level {
            if let Some(shared) = self.lookup(level, pg) {
                self[shared].refresh.last_id = refresh_id;
            }
        }
        env.emit(HeadCommand::RefreshView { pg, refresh_id });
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
