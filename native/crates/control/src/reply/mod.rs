//! The results of the control methods, grouped by subject. The table in `method.rs` assigns these
//! types to the methods.

mod cache;
mod cluster;
mod counters;
mod disk;
mod iscsi;
mod network;
mod secrets;
mod status;
mod volume;

pub use cache::*;
pub use cluster::*;
pub use counters::*;
pub use disk::*;
pub use iscsi::*;
pub use network::*;
pub use secrets::*;
pub use status::*;
pub use volume::*;
