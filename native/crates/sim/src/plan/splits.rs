//! The plans of the seeds in which PGs split. Each is the plan of a scenario with metadata services,
//! so that splits meet all of its faults, and snapshots, erasure coding, sharing or recoveries.

use shoal_types::rng::SeededRng;

use super::{Plan, Workload};

const BASES: [Workload; 8] = [
    Workload::Plain,
    Workload::Plain,
    Workload::Plain,
    Workload::Snapshots,
    Workload::Erasure,
    Workload::Erasure,
    Workload::Shared,
    Workload::Recovery,
];

impl Plan {
    pub(super) fn with_splits(seed: u64) -> Self {
        let mut rng = SeededRng::new(seed ^ 0x7370_6c69);
        let base = BASES[seed as usize % BASES.len()];
        let mut plans = std::iter::repeat_with(|| Self::new(base, rng.below(1 << 29)));
        let plan = plans.find(|plan| plan.scenario.services).expect("the iterator is endless");
        Self {
            pg_count: plan.pg_count.min(rng.range(1, 3) as u32),
            split_weight: rng.range(2, 12),
            ..plan
        }
    }
}
