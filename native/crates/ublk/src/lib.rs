//! The kernel's userspace block driver (ublk), in pieces for a ring that serves other things too.
//!
//! `Control` makes, starts, stops and recovers devices by blocking commands of a control thread.
//! `Queue` holds no ring and no thread: it makes the entries that its owner puts into his own ring,
//! and turns their completions into requests. `DeviceDir` remembers on /run what a device is, so
//! that another process can take it back or remove it. Sequences and formats: docs/internals/formats/ublk.md.

mod abi;
pub mod claim;
pub mod control;
pub mod device;
pub mod device_dir;
pub mod device_info;
pub mod device_record;
pub mod device_spec;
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
pub use queue::{AlignedBuffer, Event, Queue};
pub use recovery::RecoveryStart;
pub use request::{Op, Request};
pub use verdict::{Verdict, classify};
