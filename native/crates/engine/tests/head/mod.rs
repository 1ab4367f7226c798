//! Tests of a head, driven event by event.

mod batches;
mod cache;
mod combine;
mod cut;
mod extents;
#[cfg(feature = "mutants")]
mod fill;
pub mod harness;
mod io;
mod lanes;
mod load;
mod promoted;
mod roll_forward;
mod shards;
mod space;
mod sweep;
mod throttle;
mod timeouts;
mod trace;
mod zeros;
