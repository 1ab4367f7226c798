//! Checks of the whole cluster: resource bounds during the run, and convergence and leaks at its end.
//! `SimCluster::run` calls them. A violation is recorded with `SimCluster::fail`.

mod convergence;
mod leaks;
