//! Counts the recent moves of a head, so that each further one needs a longer lead (rule B13). Every
//! forwarder receives every announcement, so the count does not depend on where the head is.

use shoal_types::mutant;

use super::api::MoveTiming;

/// The number of periods in a row for which a peer must lead before a first move.
const PERIODS_MIN: u32 = 2;
/// How often that number is doubled at most.
const DOUBLINGS_MAX: u32 = 7;

/// The announced moves, of which none came more than [`MoveTiming::memory_us`] after the one before.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RecentMoves {
    count: u32,
    forget_at_us: u64,
}

impl RecentMoves {
    pub(super) fn add(&mut self, timing: MoveTiming, now_us: u64) {
        self.count = (self.count_at(now_us) + 1).min(DOUBLINGS_MAX);
        self.forget_at_us = now_us + timing.memory_us;
    }

    /// Returns for how many periods in a row a peer must lead before the head moves there.
    pub(super) fn periods_needed(&self, now_us: u64) -> u32 {
        mutant!(MoveWithoutBackoff => return PERIODS_MIN);
        PERIODS_MIN << self.count_at(now_us)
    }

    fn count_at(&self, now_us: u64) -> u32 {
        if now_us < self.forget_at_us { self.count } else { 0 }
    }
}
