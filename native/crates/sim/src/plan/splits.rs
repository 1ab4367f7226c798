//! The plans of the seeds in which PGs split. Each is the plan of a scenario with metadata services,
//! so that splits meet all of its faults, and snapshots, erasure coding, sharing or recoveries.

use shoal_types::rng::SeededRng;

use super::{
    FIRST_ERASURE_SEED, FIRST_RECOVERY_SEED, FIRST_SHARED_SEED, FIRST_SNAPSHOT_SEED, Plan,
};

/// The 10^9 seeds from this one on split their PGs.
pub const FIRST_SPLIT_SEED: u64 = 8_000_000_000;

const BASES: [u64; 8] = [
    0,
    0,
    0,
    FIRST_SNAPSHOT_SEED,
    FIRST_ERASURE_SEED,
    FIRST_ERASURE_SEED,
    FIRST_SHARED_SEED,
    FIRST_RECOVERY_SEED,
];

impl Plan {
    pub(super) fn with_splits(seed: u64) -> Self {
        let mut rng = SeededRng::new(seed ^ 0x7370_6c69);
        let first = BASES[seed as usize % BASES.len()];
        let mut plans = std::iter::repeat_with(|| Self::from_seed(first + rng.below(1 << 29)));
        let plan = plans.find(|plan| plan.scenario.services).expect("the iterator is endless");
        Self {
            pg_count: plan.pg_count.min(rng.range(1, 3) as u32),
            split_weight: rng.range(2, 12),
            ..plan
        }
    }
}
