//! Worlds in which most voters lose their logs for good, and a person has the cluster recovered.

use shoal_types::rng::SeededRng;

use super::{Growth, GrowthWeights};
use crate::plan::{Plan, Weights};

impl Plan {
    /// Disks keep what they hold, or another one has it: what is lost is the record alone.
    pub(super) fn recovered(self, rng: &mut SeededRng) -> Self {
        let plan = self.services(rng);
        let peers = [2, 3, 3, 3, 4, 4, 5, 6][rng.below(8) as usize];
        let copies = peers.min(3) as usize;
        let weights = GrowthWeights {
            contest: rng.below(4),
            leader_crash: rng.below(2),
            leader_alone: rng.below(3),
            clogged_link: rng.below(3),
            silent_record: rng.below(2),
            wall_clock: rng.below(2),
            control_gone: rng.below(2),
            lost_voters: rng.range(4, 10),
            resize: rng.below(2),
            ..GrowthWeights::default()
        };
        let faults = Weights {
            crash: rng.range(1, 5),
            partition: rng.below(5),
            pause: rng.below(3),
            break_connection: rng.below(6),
            take_over: rng.below(6),
            removal: rng.range(1, 8),
            slow_disk: rng.below(2),
            stalled_disk: rng.below(2),
            wipe: rng.below(3),
            ..Weights::none()
        };
        Self {
            peers,
            copies,
            min_in_sync: rng.range(1, copies.min(2) as u64 + 1) as u32,
            lies: false,
            weights: faults,
            growth: Growth { weights, recovers: true, ..plan.growth },
            ..plan
        }
    }
}
