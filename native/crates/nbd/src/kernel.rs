//! Configures the kernel's nbd client, which provides `/dev/nbdN` on kernels without ublk. The
//! runtime connects the device to `Connection::for_kernel` through a socket pair.
//!
//! [`message`] and [`command`] encode and decode generic netlink messages without I/O, and
//! [`control`] exchanges them with the kernel.

pub mod command;
pub mod control;
pub mod message;
mod socket;

pub use command::{Connect, DeviceStatus, Reconfigure};
pub use control::{KernelError, NbdControl, device_path};
