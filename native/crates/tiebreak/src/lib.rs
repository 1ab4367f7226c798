//! Decides when one of two voters may continue without the other (`docs/internals/tie-breaker.md`).
//!
//! Two voters both hold every committed entry, so either could continue, but never both. A
//! *tie-breaker* outside the cluster names one winner for each [`Generation`]. The crate is sans-IO:
//! `shoal-state` stores the generation, `shoal-meta` drives the [`Claimant`], and the control process
//! performs its claims. `exploration` checks the rules against a model of Raft.

#![warn(missing_docs)]

#[cfg(not(feature = "typescript"))]
extern crate shoal_no_typescript as ts_rs;

mod claimant;
mod claims;
#[cfg(test)]
mod exploration;
mod generation;
mod mutants;

pub use claimant::{Claimant, Urgency, Verdict};
pub use claims::{Claim, Unapplied, required_claims};
pub use generation::Generation;
