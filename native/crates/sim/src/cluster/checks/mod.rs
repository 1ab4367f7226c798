//! Checks of the whole cluster: resource bounds during the run, and convergence and leaks at its
//! end. `SimCluster` calls them from its event loop and records a violation in `failure`.

mod audits;
mod convergence;
mod leaks;
mod shards;
