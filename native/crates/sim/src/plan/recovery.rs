//! The plans of the seeds with the hardest cluster recoveries. The operator may choose an outdated
//! survivor, all peers may lose their state, and a peer with a newer one may return late.
//! Some of them share their volumes, and one in eight does so on full disks instead.

use shoal_types::rng::SeededRng;

use super::{Plan, Workload};

impl Plan {
    pub(super) fn with_hard_recoveries(seed: u64) -> Self {
        let mut rng = SeededRng::new(seed ^ 0x7265_7669);
        let mut plans =
            std::iter::repeat_with(|| Self::new(Workload::Snapshots, rng.below(1 << 29)));
        if seed % 8 == 7 {
            // No recovery: shared volumes on full disks.
            let is_suitable = |plan: &Self| plan.can_run_full() && plan.peers > 1;
            let mut plan = plans.find(is_suitable).expect("the iterator is endless");
            let blocks = plan.blocks;
            plan.share_volumes(&mut rng);
            return Self { blocks, ..plan };
        }
        let is_suitable = |plan: &Self| plan.scenario.recovers && plan.peers >= 3;
        let mut plan = plans.find(is_suitable).expect("the iterator is endless");
        plan.has_hard_recoveries = true;
        plan.scenario.weights.resize = rng.below(4);
        plan.snapshots.iter_mut().for_each(|snapshots| snapshots.has_branches = true);
        match rng.below(4) {
            0 => plan.add_second_policy(&mut rng),
            1 => plan.share_volumes(&mut rng),
            _ => {}
        }
        plan
    }
}
