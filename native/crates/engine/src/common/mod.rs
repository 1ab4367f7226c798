//! Deterministic containers that the head and the member use for their many short-lived entries.

mod range_locks;
mod slab;

pub(crate) use range_locks::RangeLocks;
pub(crate) use shoal_types::fast_hash::{FastMap, FastSet};
pub(crate) use slab::{Key, Slab};
