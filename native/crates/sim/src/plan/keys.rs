//! The plans of the seeds with encrypted volumes. Each is the plan of a seed that splits PGs, and so
//! meets all faults of the metadata services.

use super::{FIRST_SPLIT_SEED, Plan};

/// The 10^9 seeds from this one on encrypt volumes, and rotate their keys.
pub const FIRST_KEY_SEED: u64 = 9_000_000_000;
/// The key seeds from this one on also have thick volumes, and their production stores compress.
pub const FIRST_OPTIONS_SEED: u64 = 9_600_000_000;
/// The key seeds from this one on also have limits, weights, the recycle bin and encrypted disks.
pub const FIRST_QOS_SEED: u64 = 9_700_000_000;

impl Plan {
    pub(super) fn with_keys(seed: u64) -> Self {
        // The upper half of the split seeds, which campaigns of that range do not reach.
        let base = FIRST_SPLIT_SEED + 500_000_000 + (seed - FIRST_KEY_SEED) % 500_000_000;
        let plan = Self { has_keys: true, ..Self::with_splits(base) };
        if seed < FIRST_OPTIONS_SEED {
            return plan;
        }
        let pack_percent = if plan.production_store { 5 } else { 0 };
        let plan = Self { has_thick_volumes: true, pack_percent, ..plan };
        if seed < FIRST_QOS_SEED {
            return plan;
        }
        let scheduler_window = Some([5, 12, 40][seed as usize % 3]);
        Self { scheduler_window, encrypts_disks: !seed.is_multiple_of(5), ..plan }
    }
}
