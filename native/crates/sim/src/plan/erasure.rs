//! The plans of the seeds with erasure-coded PGs. Each is the plan of another seed with more peers, so
//! that erasure coding meets all of its faults, with and without snapshots.

use std::collections::BTreeSet;

use shoal_types::Layout;
use shoal_types::rng::SeededRng;

use super::{Plan, Workload};

/// The usual schemes as (k, m). Narrow ones are frequent, because they run faster and lose shards sooner.
const SCHEMES: [(u8, u8); 8] = [(2, 1), (2, 1), (2, 2), (2, 2), (3, 1), (3, 2), (4, 2), (4, 2)];

/// The redundancy of one policy. All policies of a run have the same PG count and extent size.
#[derive(Clone, Copy, Debug)]
pub struct PolicyPlan {
    /// `None` if it is replicated.
    pub layout: Option<Layout>,
    pub width: usize,
    pub min_in_sync: u32,
}

impl Plan {
    pub(super) fn with_erasure_coding(seed: u64) -> Self {
        let mut rng = SeededRng::new(seed ^ 0x6563_6563);
        let base = if seed.is_multiple_of(3) { Workload::Snapshots } else { Workload::Plain };
        let mut plans = std::iter::repeat_with(|| Self::new(base, rng.below(1 << 29)));
        let mut plan = plans
            .find(|plan| plan.scenario.weights.last_replica_down == 0)
            .expect("the iterator is endless");
        let (data, parity) = if rng.percent(if plan.scenario.services { 3 } else { 12 }) {
            (rng.range(2, 13) as u8, rng.range(1, 5) as u8)
        } else {
            *rng.pick(&SCHEMES).expect("the list is not empty")
        };
        if rng.percent(80) {
            plan.blocks_per_extent =
                plan.blocks_per_extent.max(u32::from(data).next_power_of_two() * 2);
        }
        plan.set_layout(Layout { data, parity, blocks_per_extent: plan.blocks_per_extent });
        let is_static = plan.scenario.rebuild_after_us.is_none() && !plan.scenario.recovers;
        if plan.snapshots.is_some() && is_static && !plan.can_run_full() && rng.percent(60) {
            plan.add_second_policy(&mut rng);
        }
        plan
    }

    fn set_layout(&mut self, layout: Layout) {
        let width = usize::from(layout.width());
        self.peers += (width.saturating_sub(self.replicas)) as u64;
        self.min_in_sync += u32::from(layout.data) - 1;
        if self.can_run_full() {
            let rows: BTreeSet<u64> =
                (0..self.blocks).map(|at| layout.row_of(at * self.stride)).collect();
            self.capacity =
                (self.capacity * rows.len()).div_ceil(self.blocks as usize).min(self.capacity);
        }
        self.replicas = width;
        self.layout = Some(layout);
    }

    pub(super) fn add_second_policy(&mut self, rng: &mut SeededRng) {
        let coded = Layout { data: 2, parity: 1, blocks_per_extent: self.blocks_per_extent };
        let layout = rng.percent(30).then_some(coded);
        let min_in_sync = rng.range(1, 3) as u32 + u32::from(layout.is_some());
        self.second_policy = Some(PolicyPlan { layout, width: 3, min_in_sync });
        // A volume with snapshots cannot move.
        if let Some(snapshots) = &mut self.snapshots
            && rng.percent(60)
        {
            snapshots.snapshots_max = 0;
        }
    }
}
