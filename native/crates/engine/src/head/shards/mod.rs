//! The head's I/O in erasure-coded PGs. Rule numbers with an E refer to
//! `docs/internals/erasure-coding.md`.
//!
//! Sub-requests, locks, views, resends and watermarks work as they do with replicas. `fetch` reads and
//! decodes shards, `write` encodes and sends them, and `takeover` resolves the writes of earlier heads.

mod fetch;
mod takeover;
mod write;

pub(super) use fetch::{ShardFetch, Siblings};
pub(super) use takeover::InDoubt;
pub(super) use write::{RowWrite, Uncommitted, row_runs};
