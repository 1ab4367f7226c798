//! Model checking of the replication protocol on one PG with three members. [`explore`] enumerates
//! every interleaving of a small configuration, and [`walk`] samples longer ones at random. Both
//! reach races that full cluster runs rarely hit.

mod checks;
mod explore;
mod fingerprint;
mod prepared;
mod shared;
mod starts;
mod state;

pub use explore::{
    Configuration, SearchResult, explore, large_configurations, small_configurations, walk,
    walk_from,
};
pub use prepared::PREPARED;
pub use starts::STARTS;
pub use state::Budget;
