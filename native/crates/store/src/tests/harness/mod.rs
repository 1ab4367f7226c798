//! The shared test harness: a simulated disk, a reference model and a workload generator.

pub mod disk;
mod inspect;
pub mod model;
pub mod rig;
pub mod snapshot;
pub mod workload;

/// Returns the multiplier for the number of seeds: `SHOAL_STORE_EFFORT`, or 1.
pub fn effort() -> u64 {
    std::env::var("SHOAL_STORE_EFFORT").ok().and_then(|v| v.parse().ok()).unwrap_or(1)
}
