//! The plans of the seeds in which the stores compress. Each is the plan of another seed that runs the
//! production store on adjacent blocks.

use shoal_types::rng::SeededRng;

use super::{Plan, Workload};

const BASES: [Workload; 5] =
    [Workload::Plain, Workload::Snapshots, Workload::Erasure, Workload::Shared, Workload::Splits];

impl Plan {
    pub(super) fn with_packing(seed: u64) -> Self {
        let mut rng = SeededRng::new(seed ^ 0x7061_636b);
        let draw = || Self::new(BASES[rng.below(5) as usize], rng.below(1 << 29));
        let is_suitable =
            |plan: &Self| plan.production_store && plan.stride == 1 && plan.blocks > 3;
        let plan = std::iter::repeat_with(draw).find(is_suitable).expect("the iterator is endless");
        Self { pack_percent: [1, 5, 25][seed as usize % 3], ..plan }
    }
}
