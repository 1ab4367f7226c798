//! Generates and verifies the I/O of `shoal qualify` (`docs/internals/qualify.md`). All functions block.
//! The addon calls them on worker threads, so that JavaScript sees only counts and sequence numbers.

#![warn(missing_docs)]
// This crate measures real time, and no simulator runs it.
#![allow(clippy::disallowed_methods)]

mod census;
mod stamp;
mod target;
#[cfg(test)]
mod tests;
mod workload;

pub use census::{Census, CensusRequest, take_census};
pub use workload::{Progress, Sample, Spec, Workload};
