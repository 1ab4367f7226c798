//! Finds and repairs replicas that differ from what the store acknowledged.
//!
//! - `verify` compares each replica with the others after a start.
//! - `audit` compares chunks with another replica for a scrub, and `parity` checks shards instead.
//! - `repair` restores corrupt blocks from other members.

mod audit;
mod parity;
mod repair;
mod verify;

pub use audit::{AUDIT_BLOCKS, Audits, DigestRead};
pub use parity::ParityCheck;
pub use repair::{RepairOffer, Repairs};
pub use verify::{COMPARISON_RETRY_US, Comparisons};
