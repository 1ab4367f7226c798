//! The threads of the data process: they own sockets, disks and devices, and drive the state
//! machines of `engine`, `store`, `meta` and `nbd`, which decide.

#![warn(clippy::print_stderr)]

#[macro_use]
mod say;

pub mod config;
pub mod control;
pub mod devices;
pub mod disk;
#[cfg(test)]
mod golden;
pub mod metrics;
pub mod net;
pub mod os;
pub mod process;
pub mod ring;
mod run;
pub mod supervisor;
pub mod threads;

pub use run::run;
