//! The cluster state and the Raft consensus that replicates it.
//!
//! The crate is sans-IO, apart from the log directory: it never reads a clock or draws a random
//! number. The data process (`shoal-runtime`) and the simulator drive the same code through
//! [`service`]. All formats are specified in `docs/internals/formats/meta.md`.
//!
//! - [`state`]: the deterministic state machine, from [`state::Command`] to [`state::Outcome`].
//! - [`codec`]: the binary encoding of commands, snapshots and messages.
//! - [`level`]: the cluster levels that this build supports.
//! - [`local`]: queries and commands that one peer derives from the state.
//! - [`log_store`]: the durable Raft log and its snapshots.
//! - [`machine`]: applies committed entries, and undoes a command that panics.
//! - [`raft`]: a wrapper around raft-rs that validates every incoming message.
//! - [`follow`]: replication of the state to peers that are not Raft members.
//! - [`log_delta`]: the signed form in which committed entries travel by gossip.
//! - [`voting`]: the choice of voters.
//! - [`service`]: leases, eviction, proposal forwarding and linearizable reads.

#![warn(missing_docs)]

pub mod codec;
pub mod follow;
pub mod hex;
pub mod level;
pub mod local;
pub mod log_delta;
pub mod log_store;
pub mod machine;
pub mod raft;
pub mod service;
pub mod state;
pub mod voting;

use shoal_engine::mutants;

#[cfg(test)]
#[path = "../../../../test/golden/golden.rs"]
mod golden;
#[cfg(test)]
mod golden_tests;
#[cfg(test)]
mod test_seeds;
