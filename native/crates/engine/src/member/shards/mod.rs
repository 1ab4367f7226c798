//! A member's part in erasure-coded PGs. Rule numbers with an E refer to
//! `docs/internals/erasure-coding.md`.
//!
//! - `pending` holds the writes that are not committed, `write` stages and commits them, and `load`
//!   finds them again after a start.
//! - `read` lays them over the committed shards, and serves other members.
//! - `gather` reads the same rows from several members, for `rebuild` (a resync) and for `scrub`
//!   (repairs and parity checks).

mod gather;
mod load;
mod pending;
mod read;
mod rebuild;
mod scrub;
mod write;

pub(super) use gather::Gather;
pub(super) use pending::{Overlay, PgShards};
pub(super) use read::ShardRead;
pub(super) use rebuild::Rebuild;
pub(super) use write::ShardJob;
