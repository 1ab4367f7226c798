//! Blocking operations on the kernel's ublk and nbd block devices: add, start, recover and remove
//! (docs/internals/formats/ublk.md). The supervisor makes all decisions and runs each call on a
//! helper thread. An I/O thread must never call them, because some return only after their own I/O
//! to the device has been served.

pub mod cgroup_grants;
pub mod detached;
mod error;
mod force_detach;
#[cfg(test)]
mod golden_tests;
pub mod nbd;
mod nbd_tombstones;
mod owner;
pub mod sweep;
pub mod ublk;
pub mod ublk_probe;
pub mod users;

pub use error::{DeviceError, TakeDownError};
pub use force_detach::{force_detach, remove_devices};

use std::path::{Path, PathBuf};

use shoal_control::{ControlError, ErrorCode};
use shoal_meta::state::Via;
use shoal_types::VolumeId;
use shoal_types::erasure::Layout;
use shoal_ublk::Claim;

const DEV_DIR: &str = "/dev";
const BLOCK_CLASS_DIR: &str = "/sys/block";

/// The attachment that a device is to serve, and the device's geometry.
#[derive(Clone, Debug)]
pub struct DeviceRequest {
    pub volume: VolumeId,
    pub name: String,
    pub incarnation: u64,
    pub generation: u64,
    pub size_bytes: u64,
    pub logical_block_bytes: u32,
    pub read_only: bool,
    /// The number of ublk queues; 0 selects the default.
    pub queues: u16,
    /// The layout of an erasure-coded volume, from which a new ublk device takes its optimal I/O size.
    pub layout: Option<Layout>,
}

/// Selects the driver for a new device. With `None`, ublk is preferred, and nbd is used if ublk is
/// unavailable or has reached its device limit.
///
/// # Errors
/// `unsupported`, with the reason, if no suitable driver is available.
pub fn choose_driver(wanted: Option<Via>) -> Result<Via, ControlError> {
    let ublk = || ublk::check_available().map(|()| Via::Ublk);
    let nbd = || nbd::check_available().map(|()| Via::Nbd);
    let unsupported = |why: &dyn std::fmt::Display| {
        let message = format!("cannot create a device on this peer: {why}");
        ControlError::new(ErrorCode::Unsupported, message)
    };
    match wanted {
        Some(Via::Nbd) => nbd().map_err(|error| unsupported(&error)),
        Some(_) => ublk().map_err(|error| unsupported(&error)),
        None => ublk().and_then(|via| ublk::check_capacity().map(|()| via)).or_else(|first| {
            nbd().map_err(|second| unsupported(&format_args!("{first}; {second}")))
        }),
    }
}

/// Claims a block device exclusively if it has no users. Returns `None` if it does not exist.
fn claim_unused(path: &Path) -> Result<Option<Claim>, TakeDownError> {
    let name = path.file_name().and_then(|name| name.to_str()).expect("a device path has a name");
    if !Path::new(BLOCK_CLASS_DIR).join(name).exists() {
        return Ok(None);
    }
    retry_while_in_use(|| {
        let failed = |error| DeviceError::Claim(path.to_owned(), error);
        let claim = Claim::take(path).map_err(failed)?;
        let users = users::users_of(name).map_err(DeviceError::UsersUnknown)?;
        if claim.is_some() && users.is_empty() {
            Ok(claim)
        } else {
            Err(TakeDownError::InUse(users))
        }
    })
}

/// Retries `step` briefly while the device is in use, since udev probes it after every write.
fn retry_while_in_use<T>(
    mut step: impl FnMut() -> Result<T, TakeDownError>,
) -> Result<T, TakeDownError> {
    for _ in 1..IN_USE_ATTEMPTS {
        match step() {
            Err(TakeDownError::InUse(_)) => pause(),
            result => return result,
        }
    }
    step()
}

/// Returns the capacity of the block device at `path` in bytes, or `None` if it does not exist. It
/// reads sysfs and never blocks.
pub fn size_of_device(path: &Path) -> Option<u64> {
    let file = Path::new(BLOCK_CLASS_DIR).join(path.file_name()?).join("size");
    let sectors: u64 = std::fs::read_to_string(file).ok()?.trim_end().parse().ok()?;
    Some(sectors * 512)
}

/// Returns the path `/dev/ublkbN`.
pub fn ublk_path(number: u32) -> PathBuf {
    Path::new(DEV_DIR).join(format!("ublkb{number}"))
}

#[allow(clippy::disallowed_methods)] // The kernel does not signal when it has finished.
fn pause() {
    std::thread::sleep(POLL_INTERVAL);
}

/// The interval between polls of the kernel.
const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(20);
/// The number of polls before an operation fails; 10 seconds in total.
const POLLS_MAX: usize = 500;
/// The number of attempts before a device is reported as in use.
const IN_USE_ATTEMPTS: usize = 10;

/// Devices for the tests of this crate and of the supervisor.
#[cfg(any(test, feature = "testing"))]
pub mod fixture {
    use shoal_types::VolumeId;
    use shoal_ublk::{DeviceRecord, OwnerTag};

    use super::nbd::NbdDevice;

    /// Returns an nbd device for attachment generation 5 of volume 1.
    pub fn nbd(index: u32) -> NbdDevice {
        NbdDevice {
            index,
            owner: OwnerTag(1),
            is_force_detached: false,
            volume: VolumeId(1),
            incarnation: 1,
            generation: 5,
            name: "db".into(),
        }
    }

    /// Returns the record of ublk device 3.
    pub fn record() -> DeviceRecord {
        DeviceRecord {
            device: 3,
            volume: VolumeId(1),
            name: "db".into(),
            incarnation: 1,
            generation: 2,
            size_bytes: 1 << 20,
            logical_block_bytes: 4096,
            queues: 1,
            depth: 128,
            max_io_bytes: 1 << 20,
            max_trim_bytes: 128 << 20,
            read_only: false,
            fenced: false,
        }
    }
}
