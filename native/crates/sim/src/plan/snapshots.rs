//! The plans of the seeds in which the operator takes snapshots. Each is the plan of a scenario with
//! metadata services, so that snapshots meet all of its faults.

use shoal_types::rng::SeededRng;

use super::Plan;

/// How the operator uses snapshots in one run.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotPlan {
    /// Probability, in percent, that the operator starts something in a reconciliation pass.
    pub action_percent: u64,
    /// The number of snapshots of one volume from which the operator only deletes them.
    pub snapshots_max: usize,
    /// Whether volumes are cloned, flattened and rolled back.
    pub has_branches: bool,
    /// Whether merges and flattens are paused, resumed and cancelled.
    pub controls_tasks: bool,
    /// Whether changes of policy and key are cancelled, also after their copy has begun.
    pub reverses_conversions: bool,
    /// Relative weight of the fault that delays a peer's reaction to the cluster state.
    pub stalled_supervisor_weight: u64,
}

impl Plan {
    pub(super) fn with_snapshots(seed: u64) -> Self {
        let mut rng = SeededRng::new(seed ^ 0x736e_6170);
        let mut plans = std::iter::repeat_with(|| Self::without_snapshots(rng.below(1 << 29)));
        let mut plan = plans.find(|plan| plan.scenario.services).expect("the iterator is endless");
        let is_static = plan.scenario.rebuild_after_us.is_none() && !plan.scenario.recovers;
        plan.volumes = plan.volumes.max(rng.range(1, 3));
        plan.blocks = plan.blocks.max(2);
        plan.allocations = rng.percent(30);
        plan.few_allocations = rng.percent(30);
        if is_static && !plan.production_store && rng.percent(25) {
            plan = plan.with_little_space(&mut rng);
        }
        plan.snapshots = Some(SnapshotPlan {
            action_percent: rng.range(3, 20),
            snapshots_max: rng.range(1, 6) as usize,
            has_branches: rng.percent(70),
            controls_tasks: seed % 4 == 3,
            reverses_conversions: false,
            stalled_supervisor_weight: rng.below(4),
        });
        plan
    }

    /// Leaves too little space for the volumes, so that writes and merges run into full disks.
    fn with_little_space(mut self, rng: &mut SeededRng) -> Self {
        self.blocks = rng.range(6, 12);
        self.capacity = (self.blocks * self.volumes) as usize - 1;
        // A full disk may never finish its resync, so no replica may be lost or needed for writes.
        self.min_in_sync = 1;
        self.corruption = false;
        self.peer_rollback_weight = 0;
        self.weights.wipe = 0;
        self.weights.old_image = 0;
        self.normalize()
    }
}
