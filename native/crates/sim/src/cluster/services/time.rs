//! Steps the peers' wall clocks, and checks that the cluster time follows none of those steps
//! (`docs/internals/time.md`, rule T1).

use shoal_meta::service::CLOCK_TOLERANCE_MS;

use super::WALL_START_MS;
use crate::cluster::SimCluster;

/// Maximum lasting error of a wall clock: one day.
const ERROR_MS_MAX: u64 = 86_400_000;
const YEAR_MS: u64 = 365 * 86_400_000;
/// Maximum duration of a step by a year.
const EXCURSION_US_MAX: u64 = 4_000_000;

/// The error of one peer's wall clock.
#[derive(Default)]
pub struct WallClock {
    error_ms: i64,
    /// An additional error, which ends at `excursion_until_us`.
    excursion_ms: i64,
    excursion_until_us: u64,
}

impl WallClock {
    /// Returns what the clock shows, in ms since the Unix epoch.
    pub fn read_ms(&self, now_us: u64) -> u64 {
        let excursion_ms = if now_us < self.excursion_until_us { self.excursion_ms } else { 0 };
        (WALL_START_MS + now_us / 1000).saturating_add_signed(self.error_ms + excursion_ms)
    }
}

/// The first state that was observed since the cluster time was last stepped or recovered.
#[derive(Clone, Copy, Default)]
pub struct TimeOrigin {
    /// The incarnation and the number of steps.
    era: (u32, u64),
    time_ms: u64,
    at_us: u64,
}

impl SimCluster {
    /// Gives one clock a lasting error. In addition, the leader's clock or all clocks may jump by a
    /// year and return after a few seconds.
    pub fn fault_wall_clock(&mut self) -> bool {
        let (peer, drawn) = (self.random_peer(), self.rng.below(2 * ERROR_MS_MAX));
        self.sim_peer(peer).wall_clock.error_ms = drawn as i64 - ERROR_MS_MAX as i64;
        let jumping: Vec<u64> = match drawn % 3 {
            0 => return true,
            1 => self.leader().into_iter().collect(),
            _ => (0..self.plan.peers).collect(),
        };
        // Renewals are aligned to the wall clock. A whole number of their periods changes no timing.
        let period_ms = self.plan.lease_ms * 4 / 10;
        let sign = if drawn.is_multiple_of(4) { -1 } else { 1 };
        let by_ms = sign * YEAR_MS.next_multiple_of(period_ms) as i64;
        let until_us = self.now_us + drawn % EXCURSION_US_MAX;
        for peer in jumping {
            let clock = &mut self.sim_peer(peer).wall_clock;
            clock.excursion_ms = by_ms;
            clock.excursion_until_us = until_us;
        }
        true
    }

    /// Checks that between two steps, the time by which locks end advances no faster than a
    /// monotonic clock can. Those drift and jump, and a new leader may add the tolerance.
    pub fn check_cluster_time(&mut self, peer: u64) {
        let read = self.read(peer, |state| {
            ((state.incarnation(), state.clock().steps), state.time_ms(), state.expiry_time_ms())
        });
        let (era, time_ms, expiry_ms) = read.expect("the peer has just applied a state");
        let (origin, at_us) = (self.services().time_origin, self.now_us);
        if origin.era != era {
            self.services().time_origin = TimeOrigin { era, time_ms, at_us };
            return;
        }
        let (advance_ms, elapsed_ms) =
            (expiry_ms.saturating_sub(origin.time_ms), (at_us - origin.at_us) / 1000);
        if advance_ms > 2 * elapsed_ms + 4 * CLOCK_TOLERANCE_MS {
            self.fail(format!("the cluster time advanced by {advance_ms} ms in {elapsed_ms} ms"));
        }
    }
}
