//! The runtime of the data process: the threads that own its sockets, disks and devices.
//!
//! The threads drive the sans-IO state machines of the crates `engine`, `store`, `meta` and `nbd`,
//! which make all protocol decisions. [`run()`] starts them, for the executable
//! `shoal-data`. [`disk`], [`ring`] and [`threads::store`] are public for the benchmarks,
//! and [`offline`] for crate `rescue`.

#![warn(clippy::print_stderr, missing_docs)]

mod allocator;
mod broker;
mod confinement;
mod control;
mod devices;
pub mod disk;
#[cfg(test)]
#[path = "../../../../test/golden/golden.rs"]
mod golden;
mod logging;
mod metrics;
mod net;
mod os;
pub mod process;
pub mod ring;
mod run;
mod supervisor;
pub mod threads;

pub use allocator::set_memory_release;
pub use confinement::check as check_confinement;
pub use devices::{DeviceError, force_detach, remove_devices};
pub use run::run;
pub use supervisor::offline;
