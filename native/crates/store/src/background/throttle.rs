//! Throttles the writes of background jobs.
//!
//! While clients keep the log busy, a fold is *paced*: it issues a share of its writes whenever a batch
//! has become durable. The disk then serves the fold while the clients receive their replies, and the
//! latency stays even. Otherwise the queue depth stays low while the log and memory have room, and
//! reaches the maximum before client writes would have to wait.

use crate::background::Job;
use crate::ondisk::layout::CELL_BYTES;
use crate::store::Store;

/// Fill levels of the log or memory, per mille, between which the depth rises linearly. A fold
/// starts at 500.
const RAMP_START: u64 = 625;
const RAMP_END: u64 = 875;

/// A paced fold may exceed the maximum queue depth by this factor, because its writes come in bursts.
const PACED_DEPTH_FACTOR: u32 = 4;

/// The fill level, per mille, at which a paced fold should have written its data.
const PACED_END: u64 = 900;

/// A paced fold plans this many blocks for each cell of a batch, and at least one slice.
const PLAN_SPEED: u64 = 16;

/// A fold stays paced for this long after a batch, because the next one is likely to follow.
const PACED_MS: u64 = 3;

impl Store {
    /// Lets a fold issue its share of writes for a durable batch of `cells`. The share is such that the
    /// last write is issued when the log or memory reaches `PACED_END`.
    pub(crate) fn pace_fold(&mut self, cells: u64) {
        self.background.plan_quota = cells * PLAN_SPEED;
        self.background.paced_until_ms = self.now_ms() + PACED_MS;
        if !self.fold_is_writing() {
            return;
        }
        let left = |limit: u64, used: u64| (limit * PACED_END / 1000).saturating_sub(used);
        let in_memory = left(self.budget.dirty_bytes, self.state.dirty.bytes()) / CELL_BYTES;
        let headroom = in_memory.min(left(self.data_log.cells(), self.data_log.used()));
        let share = (cells * self.background.writes.runs()).div_ceil(headroom.max(1));
        self.background.quota += share.max(self.budget.gentle_depth.into());
    }

    /// Returns whether a fold may plan a slice of `blocks` now. Without this limit, it would plan at every
    /// poll, and one batch would wait for many slices.
    pub(super) fn take_plan_slice(&mut self, blocks: u32) -> bool {
        let is_paced = self.is_paced();
        let quota = &mut self.background.plan_quota;
        let may_plan = *quota > 0 || !is_paced;
        *quota = quota.saturating_sub(blocks.into());
        may_plan
    }

    /// Returns when a fold stops waiting for the next batch, in milliseconds; `None` if it does not wait.
    pub(crate) fn pacing_deadline(&self) -> Option<u64> {
        let is_waiting = self.background.fold().is_some() && self.expects_batch();
        is_waiting.then_some(self.background.paced_until_ms)
    }

    fn is_paced(&self) -> bool {
        (self.commits.is_in_flight() || self.expects_batch()) && !self.delays_write(0)
    }

    /// Returns whether a fold should wait for the next batch. It never does while an op, another job or
    /// the shutdown depends on it.
    fn expects_batch(&self) -> bool {
        let background = &self.background;
        let is_urgent = !self.commits.is_empty()
            || background.closing.is_some()
            || background.want_fold
            || background.purge_is_pending();
        !is_urgent && self.now_ms() < background.paced_until_ms
    }

    /// Returns whether the running job may issue another write.
    pub(super) fn may_issue_write(&self) -> bool {
        let in_flight = self.background.in_flight;
        let max_depth = self.budget.background_depth.max(1);
        if self.fold_is_writing() && self.is_paced() {
            self.background.quota > 0 && in_flight < max_depth * PACED_DEPTH_FACTOR
        } else {
            in_flight < self.background_depth()
        }
    }

    fn fold_is_writing(&self) -> bool {
        matches!(&self.background.job, Some(Job::Fold(fold)) if fold.is_writing())
    }

    /// Returns the number of writes that a job may have in flight while it is not paced.
    fn background_depth(&self) -> u32 {
        let max_depth = self.budget.background_depth.max(1);
        if self.commits.waits_for_space() || !self.meta_has_room() || self.delays_write(0) {
            return max_depth;
        }
        depth_at(self.fill(), self.budget.gentle_depth.clamp(1, max_depth), max_depth)
    }

    /// Returns the number of commands that a checkpoint may have in flight. It rises as folds fill the
    /// metadata log, so that the checkpoint ends before they have to wait.
    pub(super) fn checkpoint_depth(&self) -> u32 {
        let max_depth = (self.budget.background_depth / 2).max(1);
        let fill = self.meta_log.used() * 1000 / self.meta_log.cells();
        depth_at(fill, self.budget.gentle_depth.clamp(1, max_depth), max_depth)
    }

    /// Returns the fill level of the data log or of dirty memory, whichever is higher, per mille.
    fn fill(&self) -> u64 {
        let log = self.data_log.used() * 1000 / self.data_log.cells().max(1);
        let dirty = self.state.dirty.bytes() * 1000 / self.budget.dirty_bytes.max(1);
        log.max(dirty)
    }
}

fn depth_at(fill: u64, min_depth: u32, max_depth: u32) -> u32 {
    let above = fill.clamp(RAMP_START, RAMP_END) - RAMP_START;
    let more = u64::from(max_depth - min_depth) * above / (RAMP_END - RAMP_START);
    min_depth + more as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn depth_grows_with_the_fill_level_up_to_the_maximum() {
        let depths: Vec<u32> = (0..=1100).map(|fill| depth_at(fill, 2, 16)).collect();
        assert!(depths.is_sorted());
        assert_eq!((depths[0], depths[500], depths[875], depths[1100]), (2, 2, 16, 16));
        assert!((3..16).contains(&depths[750]), "intermediate depth");
        assert_eq!(depth_at(750, 4, 4), 4);
    }
}
