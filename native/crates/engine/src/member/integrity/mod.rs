//! Finds and repairs replicas that differ from what the store acknowledged.
//!
//! - `verify` compares each replica with the others after a start.
//! - `audit` compares chunks with another replica for a scrub, and `parity` checks shards instead.
//!   `vote` decides between replicas of equal versions, and `suspicions` keeps a difference until
//!   a check has settled it. `disputes` withholds the blocks about which no check can decide.
//! - `repair` restores corrupt blocks from other members, and `fallback` drops a corrupt write that was
//!   never acknowledged.

mod audit;
mod disputes;
mod fallback;
mod parity;
mod repair;
mod suspicions;
mod verify;
mod vote;

pub use audit::{AUDIT_BLOCKS, Audits, DigestRead};
pub use disputes::Disputes;
pub use parity::ParityCheck;
pub use repair::{RepairOffer, Repairs};
pub use verify::{COMPARISON_RETRY_US, Comparisons};
