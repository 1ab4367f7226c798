//! The search of all orders, and walks through them, in the smallest world (`small`), from
//! prepared starts (`starts`): what long runs of large worlds meet too seldom.

mod checks;
mod explore;
mod fingerprint;
mod prepared;
mod shared;
mod starts;
mod state;

pub use explore::{
    Configuration, Found, explore, large_configurations, small_configurations, walk, walk_from,
};
pub use prepared::PREPARED;
pub use starts::STARTS;
pub use state::Budget;
