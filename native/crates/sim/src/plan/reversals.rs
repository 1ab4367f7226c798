//! The plans of the seeds in which the operator reverses changes of policy and key. Each is the plan of
//! a seed that has such changes, and perhaps splits or every volume option.

use shoal_types::rng::SeededRng;

use super::{Plan, Workload};

const BASES: [Workload; 4] =
    [Workload::Erasure, Workload::Splits, Workload::Keys, Workload::Options];

impl Plan {
    pub(super) fn with_reversals(seed: u64) -> Self {
        let mut rng = SeededRng::new(seed ^ 0x7265_7672);
        let base = BASES[seed as usize % BASES.len()];
        let mut plans = std::iter::repeat_with(|| Self::new(base, rng.below(1 << 26)));
        let converts = |plan: &Self| plan.second_policy.is_some();
        let mut plan = plans.find(converts).expect("the iterator is endless");
        let snapshots = plan.snapshots.as_mut().expect("the snapshot operator converts volumes");
        snapshots.snapshots_max = 0;
        snapshots.action_percent = snapshots.action_percent.max(15);
        snapshots.reverses_conversions = true;
        plan
    }
}
