//! The server side of the kernel's userspace block driver (ublk), for an io_uring event loop that
//! also serves other work. The runtime uses it to expose volumes as `/dev/ublkbN`
//! (docs/internals/formats/ublk.md).
//!
//! - [`Control`] creates, starts, stops and recovers devices with blocking commands.
//! - [`Queue`] owns no ring and no thread. It builds submission entries for its owner's ring and
//!   turns their completions into requests.
//! - [`DeviceDir`] stores a record of each device, so that another process can recover or remove
//!   it.

#![warn(missing_docs)]

mod abi;
pub mod claim;
pub mod control;
pub mod device;
pub mod device_dir;
pub mod device_info;
pub mod device_record;
pub mod device_spec;
mod extensions;
pub mod limit;
pub mod list;
pub mod queue;
pub mod recovery;
pub mod request;

pub mod verdict;

pub use claim::Claim;
pub use control::{Control, ControlError};
pub use device::Device;
pub use device_dir::DeviceDir;
pub use device_info::{DeviceInfo, DeviceState, Features, OwnerTag};
pub use device_record::{DeviceRecord, RecordError};
pub use device_spec::{DeviceSpec, SpecError};
pub use queue::{Event, Queue, RequestData};
pub use recovery::RecoveryStart;
pub use request::{Op, Request};
pub use verdict::{Verdict, classify};
