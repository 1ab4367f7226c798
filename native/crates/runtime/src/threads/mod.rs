//! The long-running threads of the data process, other than the supervisor.
//!
//! Each thread owns one io_uring and one mailbox, and drives a sans-IO state machine: `io` runs
//! the volume heads, [`store`] runs the store of one disk, and `meta` runs the cluster state.

pub(crate) mod io;
pub(crate) mod meta;
pub mod store;
