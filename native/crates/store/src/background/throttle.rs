//! Throttles the writes of background jobs.
//!
//! The queue depth stays low while the log and memory have room, so that commits find the disk
//! nearly idle. It reaches the maximum before client writes would have to wait for a fold.

use crate::store::Store;

/// Fill levels of the log or memory, per mille, between which the depth rises linearly. A fold
/// starts at 500.
const RAMP_START: u64 = 625;
const RAMP_END: u64 = 875;

impl Store {
    /// Returns the number of writes that the running job may have in flight.
    pub(crate) fn background_depth(&self) -> u32 {
        let max_depth = self.budget.background_depth.max(1);
        if self.commits.waits_for_space() || !self.meta_has_room() {
            return max_depth;
        }
        depth_at(self.fill(), self.budget.gentle_depth.clamp(1, max_depth), max_depth)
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
