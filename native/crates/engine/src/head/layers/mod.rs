//! Carries out the orders of the volume's chain of layers (`docs/internals/snapshots.md`).
//!
//! [`Cutter`] seals a layer for a snapshot, [`Sweeper`] merges and flattens layers, and [`Drain`]
//! prepares a change of policy.

mod cut;
mod drain;
mod reversal;
mod runs;
mod suspects;
mod sweep;

pub(super) use cut::Cutter;
pub(super) use drain::{Drain, Gated};
pub(super) use sweep::Sweeper;

/// The interval at which a report is repeated until the chain shows its effect.
const REPORT_INTERVAL_US: u64 = 500_000;
