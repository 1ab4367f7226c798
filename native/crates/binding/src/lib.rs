//! The Node-API addon of the control process and the CLI. It exports a few
//! plain functions and the classes [`Transfer`], [`BackupObject`], [`BackupPart`],
//! [`ImageConnection`], [`Rescue`], [`Eraser`] and [`Workload`].
//! `src/native.ts` is its only importer.

#![warn(missing_docs)]

mod backup_object;
mod backup_part;
mod eraser;
mod qualify;
mod rescue;
mod transfer;

pub use backup_object::{BackupObject, HttpConnections};
pub use backup_part::{BackupPart, ImageConnection};
pub use eraser::Eraser;
use napi::bindgen_prelude::{Error, Result, spawn_blocking};
use napi_derive::napi;
pub use qualify::{Workload, take_census};
pub use rescue::Rescue;
use shoal_system::{devices, process};
pub use transfer::Transfer;

/// Returns the addon's version. The control process refuses an addon of another version.
#[napi]
pub fn version() -> String {
    env!("CARGO_PKG_VERSION").to_owned()
}

/// Starts a detached data process, marked as an I/O flusher, and returns its PID. `env` is its
/// whole environment as `KEY=value` entries. Its output is appended to `log_path`.
///
/// # Errors
/// If `argv` is empty, the log cannot be opened or the program cannot be executed.
#[napi]
pub fn spawn_data(argv: Vec<String>, env: Vec<String>, log_path: String) -> Result<u32> {
    let pairs: Vec<(String, String)> = env
        .iter()
        .filter_map(|entry| entry.split_once('='))
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect();
    process::spawn_data(&argv, &pairs, &log_path).map_err(|error| failure(&error))
}

/// Returns the memory that Node.js has freed, such as that of its compilers, to the kernel.
#[napi]
pub fn trim_heap() {
    process::trim_heap();
}

/// Locks an open file until it is closed. Returns false if another process holds the lock.
///
/// # Errors
/// Any other error of flock(2).
#[napi]
pub fn lock_file(fd: i32) -> Result<bool> {
    process::lock_file(fd).map_err(|error| failure(&error))
}

/// Takes a shared lock of fcntl(2) on an open file, until it is closed. Returns false if another process
/// has an exclusive lock.
///
/// # Errors
/// Any other error of fcntl(2).
#[napi]
pub fn lock_file_shared(fd: i32) -> Result<bool> {
    process::lock_file_shared(fd).map_err(|error| failure(&error))
}

/// Sends `state` to the service manager, as in sd_notify(3). `socket` is `$NOTIFY_SOCKET`.
///
/// # Errors
/// If the address is invalid or the datagram cannot be sent.
#[napi]
pub fn notify(socket: String, state: String) -> Result<()> {
    process::notify(&socket, &state).map_err(|error| failure(&error))
}

/// The identity of the process at the other end of a Unix socket.
#[napi(object)]
pub struct PeerCredentials {
    /// The ID of the process at the other end of the socket.
    pub pid: i32,
    /// The effective user ID of that process.
    pub uid: u32,
    /// The effective group ID of that process.
    pub gid: u32,
}

/// Returns the `SO_PEERCRED` of a connected Unix socket.
///
/// # Errors
/// If `fd` is not a socket.
#[napi]
pub fn peer_credentials(fd: i32) -> Result<PeerCredentials> {
    let found = process::peer_credentials(fd).map_err(|error| failure(&error))?;
    Ok(PeerCredentials { pid: found.pid, uid: found.uid, gid: found.gid })
}

/// Removes a volume's device by force while no daemon is running, and returns the device's path.
/// `device_dir` is the peer's device directory; `volume` is a name or a device path.
///
/// # Errors
/// If `volume` does not match exactly one device, or the removal fails.
#[napi]
pub fn force_detach(device_dir: String, volume: String) -> Result<String> {
    let dir = std::path::Path::new(&device_dir);
    devices::force_detach(dir, &volume).map_err(|error| failure(&error))
}

/// Removes all devices of a stopped peer by force but keeps their attachments, and returns the
/// devices' paths. `device_dir` is the peer's device directory.
///
/// # Errors
/// If a removal fails.
#[napi]
pub fn remove_devices(device_dir: String) -> Result<Vec<String>> {
    let dir = std::path::Path::new(&device_dir);
    devices::remove_devices(dir).map_err(|error| failure(&error))
}

/// Denies a block device to the control groups that were granted it, on another thread.
///
/// # Errors
/// If a group cannot be changed.
#[napi]
pub async fn revoke_device(major: u32, minor: u32) -> Result<()> {
    let revoked = spawn_blocking(move || devices::cgroup_grants::revoke(major, minor)).await;
    revoked.map_err(|panic| failure(&panic))?.map_err(|error| failure(&error))
}

/// Applies a cluster command to a copy of the state; see [`shoal_control::dry_run`].
///
/// # Errors
/// If `json` is malformed or describes an inconsistent state.
#[cfg(feature = "testing")]
#[napi(catch_unwind)]
pub fn dry_run(json: String) -> Result<String> {
    shoal_control::dry_run(&json).map_err(|error| failure(&error))
}

fn failure(error: &dyn std::fmt::Display) -> Error {
    Error::from_reason(error.to_string())
}
