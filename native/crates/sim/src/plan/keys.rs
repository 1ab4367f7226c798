//! The plans of the seeds with encrypted volumes. Each is the plan of a seed that splits PGs, and so
//! meets all faults of the metadata services.

use super::{Plan, Workload};

/// Campaigns with splits do not reach the seeds from this one on.
const FIRST_SPLIT_SEED: u64 = 500_000_000;

impl Plan {
    /// Encrypts volumes, and rotates their keys.
    pub(super) fn with_keys(seed: u64) -> Self {
        let base = FIRST_SPLIT_SEED + seed % FIRST_SPLIT_SEED;
        Self { has_keys: true, ..Self::new(Workload::Splits, base) }
    }

    /// Adds thick volumes, and compression in the production stores.
    pub(super) fn with_thick_volumes(seed: u64) -> Self {
        let plan = Self::with_keys(seed);
        let pack_percent = if plan.production_store { 5 } else { 0 };
        Self { has_thick_volumes: true, pack_percent, ..plan }
    }

    /// Adds limits, weights, the recycle bin and encrypted disks.
    pub(super) fn with_all_options(seed: u64) -> Self {
        let scheduler_window = Some([5, 12, 40][seed as usize % 3]);
        let encrypts_disks = !seed.is_multiple_of(5);
        Self { scheduler_window, encrypts_disks, ..Self::with_thick_volumes(seed) }
    }
}
