//! The Raft consensus that replicates the cluster state, and the service around it.
//!
//! The crate is sans-IO, apart from the log directory: it never reads a clock or draws a random
//! number. The data process (`shoal-runtime`) and the simulator drive the same code through
//! [`service`]. All formats are specified in `docs/internals/formats/meta.md`.
//!
//! - [`log_store`]: the durable Raft log and its snapshots.
//! - [`machine`]: applies committed entries, and undoes a command that panics.
//! - [`raft`]: a wrapper around raft-rs that validates every incoming message.
//! - [`follow`]: replication of the state to peers that are not Raft members.
//! - [`log_delta`]: the signed form in which committed entries travel by gossip.
//! - `ranking`: which side of a divided cluster is the better one.
//! - [`voting`]: the choice of voters.
//! - [`service`]: leases, eviction, proposal forwarding and linearizable reads.
//!
//! It re-exports the two crates below it: [`state`], the deterministic state machine, and [`local`],
//! the decisions that one peer derives from the state.

#![warn(missing_docs)]

#[cfg(not(feature = "typescript"))]
extern crate shoal_no_typescript as ts_rs;

pub mod follow;
pub mod log_delta;
pub mod log_store;
pub mod machine;
pub mod raft;
mod ranking;
pub mod service;
pub mod voting;

use shoal_engine::mutants;
pub use shoal_state::{codec, hex, level};
pub use {shoal_local as local, shoal_state as state};

#[cfg(test)]
#[path = "../../../../test/golden/golden.rs"]
mod golden;
#[cfg(test)]
mod golden_tests;
