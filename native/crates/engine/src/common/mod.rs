//! Deterministic containers for the many short-lived entries of heads, members and shared volumes.

mod range_locks;
mod slab;

pub(crate) use range_locks::RangeLocks;
pub(crate) use shoal_types::fast_hash::{FastMap, FastSet};
pub(crate) use slab::{Key, Slab};
