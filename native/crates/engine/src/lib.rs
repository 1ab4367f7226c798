//! The replication protocol, as sans-IO state machines.
//!
//! The production runtime and the simulator run the same code. Nothing in this crate reads a clock,
//! draws a random number, or accesses the network or a disk: the caller passes events in and
//! executes the commands that come out. Comments cite the numbered rules of
//! `docs/internals/protocol.md`, which also defines the terms *version*, *stamp*, *watermark* and
//! *unsettled*.
//!
//! - [`client`] defines the requests of a volume's clients.
//! - [`head`] orders the I/O of one volume and replicates it.
//! - [`cache`] keeps the index of a peer's read cache.
//! - [`member`] guards one store against stale requests, and runs resyncs and repairs.
//! - [`scheduler`] shares one store among its volumes.
//! - [`shared`] lets several peers use the head of one volume.
//! - [`insync`] holds the cluster's record of a placement group (PG) and decides on evictions.
//! - [`lease`] implements both sides of a peer's session lease.
//! - [`mutants`] and [`cover`] support testing in the simulator.

#![warn(missing_docs)]

pub mod cache;
pub mod client;
mod common;
pub mod cover;
pub mod head;
pub mod insync;
pub mod lease;
pub mod member;
pub mod mutants;
pub mod scheduler;
pub mod shared;
