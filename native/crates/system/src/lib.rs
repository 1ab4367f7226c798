//! Access to the operating system: disks, the kernel's block devices, processes and the broker.
//!
//! It starts no event loop and makes no protocol decision. Both the data process (crate `runtime`)
//! and the addon (crates `binding` and `rescue`) call it, so the addon does not contain the runtime.

#![warn(clippy::print_stderr)]

pub mod broker;
pub mod devices;
pub mod disk;
#[cfg(test)]
#[path = "../../../../test/golden/golden.rs"]
mod golden;
pub mod os;
pub mod process;
pub mod restricted_ring;
