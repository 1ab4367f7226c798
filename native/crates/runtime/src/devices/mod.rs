//! Blocking work on the kernel's block devices: added, started, taken back, taken down. Each call is
//! made on a thread of its own, never on one that serves I/O: some of them return only after I/O of
//! theirs was answered (docs/internals/formats/ublk.md). Nothing is decided here.

pub mod detached;
mod force_detach;
#[cfg(test)]
mod golden_tests;
pub mod nbd;
mod nbd_tombstones;
mod owner;
pub mod sweep;
pub mod ublk;
mod users;

pub use force_detach::force_detach;

use std::path::{Path, PathBuf};

use shoal_meta::state::Via;
use shoal_types::VolumeId;
use shoal_ublk::Claim;

use crate::control::ControlError;

pub const DEV_DIR: &str = "/dev";
const BLOCK_CLASS_DIR: &str = "/sys/block";

/// A volume that is to be a device.
#[derive(Clone, Debug)]
pub struct DeviceRequest {
    pub volume: VolumeId,
    pub name: String,
    pub incarnation: u64,
    pub generation: u64,
    pub size_bytes: u64,
    pub logical_block_bytes: u32,
    pub read_only: bool,
    /// 0: as fits.
    pub queues: u16,
}

/// Why a device was not taken down.
#[derive(Debug)]
pub enum TakeDownError {
    /// Mounted, mapped or open; by whom, as far as that can be seen.
    InUse(Vec<String>),
    Failed(String),
    /// The kernel has begun to, and is not done: IT IS NO DEVICE ANY MORE.
    Incomplete(String),
}

/// By what this kernel can show a volume. `wanted`: `None` takes what there is, ublk first, unless
/// its driver makes no more devices.
pub fn choose_driver(wanted: Option<Via>) -> Result<Via, ControlError> {
    let ublk = || ublk::is_there().map(|()| Via::Ublk);
    let nbd = || nbd::is_there().map(|()| Via::Nbd);
    let found = match wanted {
        Some(Via::Nbd) => nbd(),
        Some(_) => ublk(),
        None => ublk()
            .and_then(|via| ublk::has_room().map(|()| via))
            .or_else(|first| nbd().map_err(|second| format!("{first}; {second}"))),
    };
    found.map_err(|why| {
        let message = format!("no device on this peer: {why}");
        let hint = "export the volume instead: shoal export create";
        ControlError::new("unsupported", message).with(serde_json::json!({ "next": hint }))
    })
}

/// The exclusive hold on a block device that nobody has open; none: there is no such device.
fn claim_unused(path: &Path) -> Result<Option<Claim>, TakeDownError> {
    let name = path.file_name().and_then(|name| name.to_str()).expect("a device of ours");
    if !Path::new(BLOCK_CLASS_DIR).join(name).exists() {
        return Ok(None);
    }
    patiently(|| {
        let failed = |error| TakeDownError::Failed(format!("{}: {error}", path.display()));
        let claim = Claim::take(path).map_err(failed)?;
        let users = users::users_of(name);
        if claim.is_some() && users.is_empty() {
            Ok(claim)
        } else {
            Err(TakeDownError::InUse(users))
        }
    })
}

/// Whoever only looks at a device is waited for: udev does whenever somebody has written to it.
fn patiently<T>(mut step: impl FnMut() -> Result<T, TakeDownError>) -> Result<T, TakeDownError> {
    for _ in 1..LOOKS_IN_USE {
        match step() {
            Err(TakeDownError::InUse(_)) => pause(),
            result => return result,
        }
    }
    step()
}

/// `/dev/ublkbN`.
pub fn ublk_path(number: u32) -> PathBuf {
    Path::new(DEV_DIR).join(format!("ublkb{number}"))
}

#[allow(clippy::disallowed_methods)] // the kernel signals nothing when it is done
fn pause() {
    std::thread::sleep(PAUSE);
}

/// Between two looks at whether the kernel is done with something.
const PAUSE: std::time::Duration = std::time::Duration::from_millis(20);
/// Looks, before it is given up: 10 seconds.
const LOOKS_MAX: usize = 500;
/// Looks at a device that is in use, before that is said.
const LOOKS_IN_USE: usize = 10;

#[cfg(test)]
pub(crate) mod fixture {
    use shoal_types::VolumeId;
    use shoal_ublk::{DeviceRecord, OwnerTag};

    use super::nbd::NbdDevice;

    /// Of attachment 5 of volume 1.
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

    /// Of device 3.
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
            user_copy: true,
        }
    }
}
