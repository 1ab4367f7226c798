//! Deterministic containers that the head and the member use for their many short-lived entries.

mod fast_hash;
mod range_locks;
mod slab;

pub(crate) use fast_hash::{FastMap, FastSet};
pub(crate) use range_locks::RangeLocks;
pub(crate) use slab::{Key, Slab};
