//! Adds, starts, recovers and removes ublk devices, and keeps their record files in step. The
//! command sequences are specified in docs/internals/formats/ublk.md. The I/O threads serve the
//! queues.

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use shoal_types::BLOCK_BYTES;
use shoal_types::erasure::Layout;
use shoal_ublk::device_spec::IO_OPTIMUM_DEFAULT;
use shoal_ublk::{
    Control, ControlError, Device, DeviceDir, DeviceInfo, DeviceRecord, DeviceSpec, DeviceState,
    Features, OwnerTag, RecoveryStart, limit, list, recovery,
};

use super::owner::Owner;
use super::users::users_of;
use super::{
    BLOCK_CLASS_DIR, DEV_DIR, DeviceError, DeviceRequest, TakeDownError, claim_unused, pause,
    retry_while_in_use, ublk_path,
};
use crate::broker::{self, Request};
use crate::restricted_ring::{IO_RING_ENTRIES, ublk_control_ring};

/// The queue limit. All tags of a device must fit into its I/O thread's ring in one submission.
const QUEUES_MAX: u16 = (IO_RING_ENTRIES / shoal_ublk::device_spec::DEPTH_DEFAULT as u32) as u16;
/// How long starting a new device waits for `partx`.
const PARTX_TIMEOUT: Duration = Duration::from_secs(5);
/// The default number of queues. One thread serves all of them.
const QUEUES_DEFAULT: u16 = 4;
/// How often [`recover`] asks whether the kernel has released a device: for one second.
const RECOVERY_POLLS: usize = 50;
/// How often a removal asks whether the kernel has released a device: for five seconds.
const REMOVAL_POLLS: usize = 250;
/// The block layer's request timeout, in milliseconds, as sysfs has it.
const REQUEST_TIMEOUT_MS: &str = "1000";

/// Whether a running process serves the queues of a device.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Server {
    Running,
    Absent,
}

/// The outcome of removing a device.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Removal {
    /// The block device is gone.
    Removed,
    /// The kernel has not released the ublk device with this number from its dead server. Only its record was
    /// removed, so no server will open it again. [`remove_if_released`] can finish the removal later.
    Abandoned(u32),
}

/// Checks that the ublk driver is accessible and has the required features.
///
/// # Errors
/// [`DeviceError::Ublk`] otherwise.
pub fn check_available() -> Result<(), DeviceError> {
    let lacking = control()?.features()?.missing(Features::REQUIRED);
    if lacking.is_empty() { Ok(()) } else { Err(ControlError::MissingFeatures(lacking).into()) }
}

/// Checks that the driver is below its device limit, as far as sysfs shows.
///
/// # Errors
/// If the limit is reached or the devices cannot be listed.
pub fn check_capacity() -> Result<(), DeviceError> {
    let devices = list::devices(Path::new(list::CLASS_DIR))?;
    Ok(limit::check(Path::new(limit::PATH), devices.len())?)
}

pub(super) fn control() -> Result<Control, ControlError> {
    Control::open(
        Path::new(shoal_ublk::control::CONTROL_PATH),
        shoal_ublk::control::TIMEOUT_DEFAULT,
    )
    .map(|control| control.with_rings(ublk_control_ring))
}

/// Doubles the driver's limit on the number of devices. Only the broker calls this, because
/// [`Control::add`] does it itself unless the process is confined.
pub fn raise_limit() -> io::Result<()> {
    limit::raise(Path::new(limit::PATH), ControlError::Full { limit: 0 }).map_err(io::Error::other)
}

/// Adds a device, writes its record to `dir` and opens it. The device is not started.
///
/// # Errors
/// The error of the failed step. A device that was already added is deleted again.
pub fn add(
    dir: &Path,
    request: &DeviceRequest,
) -> Result<(Arc<Device>, DeviceRecord), DeviceError> {
    let owner = Owner::of(dir)?.tag;
    let dir = DeviceDir::open(dir)?;
    let spec = DeviceSpec {
        logical_block_bytes: request.logical_block_bytes,
        read_only: request.read_only,
        queues: queues(request.queues),
        optimal_io_bytes: optimal_io_bytes(request.layout),
        ..DeviceSpec::new(request.size_bytes, owner)
    };
    let control = control()?;
    let is_raised = || broker::is_used() && broker::call::<()>(&Request::RaiseUblkLimit).is_ok();
    let info = match control.add(&spec) {
        Err(ControlError::Full { .. }) if is_raised() => control.add(&spec),
        added => added,
    }?;
    let record = record_of(request, &spec, &info);
    let opened = dir.write(&record).and_then(|()| open(info, &record, owner));
    opened.map(|device| (device, record)).map_err(|error| {
        let number = info.device;
        if let Err(error) = free(&dir, number, || control.delete_async(number)) {
            tracing::warn!(device = number, %error, "failed to remove a ublk device");
        }
        DeviceError::UblkSetup(number, error)
    })
}

/// Returns a power of two at which an aligned write covers whole rows, and so reads nothing. A chunk does
/// so if the number of data shards is a power of two. Otherwise only a unit does.
fn optimal_io_bytes(layout: Option<Layout>) -> u32 {
    match layout {
        Some(layout) if !layout.data.is_power_of_two() => {
            layout.unit_blocks() as u32 * BLOCK_BYTES as u32
        }
        _ => IO_OPTIMUM_DEFAULT,
    }
}

fn queues(requested: u16) -> u16 {
    let cores = std::thread::available_parallelism().map_or(1, usize::from) as u16;
    let request = if requested == 0 { QUEUES_DEFAULT } else { requested };
    request.min(cores).clamp(1, QUEUES_MAX)
}

fn record_of(request: &DeviceRequest, spec: &DeviceSpec, info: &DeviceInfo) -> DeviceRecord {
    DeviceRecord {
        device: info.device,
        volume: request.volume,
        name: request.name.clone(),
        incarnation: request.incarnation,
        generation: request.generation,
        size_bytes: spec.size_bytes,
        logical_block_bytes: spec.logical_block_bytes,
        queues: info.queues,
        depth: info.depth,
        max_io_bytes: info.max_io_bytes,
        max_trim_bytes: spec.max_trim_bytes,
        read_only: spec.read_only,
        fenced: false,
    }
}

fn open(info: DeviceInfo, record: &DeviceRecord, owner: OwnerTag) -> io::Result<Arc<Device>> {
    Device::open(Path::new(DEV_DIR), info, &record.spec(owner)).map(Arc::new)
}

/// Begins the recovery of a device whose server has exited, and opens it for serving. Returns `None` if the
/// kernel has not released the device from that server within a second.
///
/// # Errors
/// The driver's error.
pub fn recover(dir: &Path, record: &DeviceRecord) -> Result<Option<Arc<Device>>, DeviceError> {
    let owner = Owner::of(dir)?.tag;
    let control = control()?;
    for _ in 0..RECOVERY_POLLS {
        if recovery::begin(&control, record.device)? == RecoveryStart::Started {
            let info = control.info(record.device)?;
            return Ok(Some(open(info, record, owner)?));
        }
        pause();
    }
    Ok(None)
}

/// Starts a new device (`is_new`), or ends the recovery of an existing one so that its I/O resumes.
/// An I/O thread must already serve the queues.
///
/// # Errors
/// The driver's error.
pub fn start(number: u32, is_new: bool) -> Result<(), DeviceError> {
    let control = control()?;
    let started = if is_new { control.start(number) } else { control.end_recovery(number) };
    started?;
    if is_new && let Err(error) = add_partitions(number) {
        tracing::warn!(device = number, %error, "failed to add the partitions of a ublk device");
    }
    Ok(())
}

/// Shortens the block layer's request timeout of a started device from 30 seconds to one. Idempotent.
///
/// If a server dies while it holds every tag of a queue, Linux 6.12 notices that only when a request times out.
/// A timeout has no effect while the server lives, so a slow request still never fails.
///
/// # Errors
/// If sysfs cannot be written, as in many containers.
pub fn shorten_request_timeout(number: u32) -> io::Result<()> {
    if broker::is_used() {
        return broker::call(&Request::ShortenUblkTimeout { number });
    }
    let path = Path::new(BLOCK_CLASS_DIR).join(format!("ublkb{number}/queue/io_timeout"));
    // A write drains the queue first, which is worth avoiding after a recovery.
    if std::fs::read_to_string(&path)?.trim_end() == REQUEST_TIMEOUT_MS {
        return Ok(());
    }
    std::fs::write(path, REQUEST_TIMEOUT_MS)
}

/// Runs `partx`, if it is installed, because the kernel skips the partition scan for this server
/// (`process::drop_admin`).
///
/// This process must never read the device itself. If it exited during the read, the read would
/// wait for the next data process, which cannot start until this one is gone.
pub fn add_partitions(number: u32) -> io::Result<()> {
    if broker::is_used() {
        return broker::call(&Request::AddPartitions { number });
    }
    let path = ublk_path(number);
    let mut partx = Command::new("partx");
    partx.arg("--add").arg(path).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let Ok(mut child) = partx.spawn() else { return Ok(()) };
    let (sender, ended) = std::sync::mpsc::sync_channel(1);
    std::thread::spawn(move || sender.send(child.wait()));
    let _ = ended.recv_timeout(PARTX_TIMEOUT);
    Ok(())
}

/// Sets the capacity of a started device, whose queues must already accept the new size.
///
/// # Errors
/// [`DeviceError::UblkCannotGrow`], or the driver's error.
pub fn grow(number: u32, size_bytes: u64) -> Result<(), DeviceError> {
    let control = control()?;
    if !control.info(number)?.features.has(Features::UPDATE_SIZE) {
        return Err(DeviceError::UblkCannotGrow);
    }
    Ok(control.update_size(number, size_bytes)?)
}

/// Replaces a device's record, after a rename or a fence.
///
/// # Errors
/// If the file cannot be written.
pub fn rewrite(dir: &Path, record: &DeviceRecord) -> io::Result<()> {
    DeviceDir::open(dir)?.write(record)
}

/// Removes a device. With `force` it is removed even while in use, and its number is freed when the
/// last user closes it. This works with or without a server, unless a running one has unanswered
/// requests. With `force`, a device that the kernel does not release from a dead server is abandoned.
///
/// # Errors
/// [`TakeDownError::InUse`] if the device has users and `force` is not set,
/// [`TakeDownError::Incomplete`] on a timeout, otherwise [`TakeDownError::Failed`].
pub fn take_down(
    dir: &Path,
    number: u32,
    force: bool,
    server: Server,
) -> Result<Removal, TakeDownError> {
    let control = control().map_err(DeviceError::from)?;
    if server == Server::Absent && !wait_for_release(&control, number)? {
        if !force {
            return Err(DeviceError::UblkNotReleased(number).into());
        }
        DeviceDir::open(dir).and_then(|files| files.remove(number)).map_err(DeviceError::from)?;
        return Ok(Removal::Abandoned(number));
    }
    let stopped = if force { stopped(control.stop(number)) } else { stop_unused(&control, number) };
    stopped?;
    // The block device is gone. Only its number remains, which the next startup would also free.
    let delete = || if force { control.delete_async(number) } else { control.delete(number) };
    let files = DeviceDir::open(dir).map_err(DeviceError::from);
    if let Err(error) = files.and_then(|files| free(&files, number, delete)) {
        tracing::warn!(device = number, %error, "failed to delete a stopped ublk device");
    }
    Ok(Removal::Removed)
}

/// Removes a device that has neither a server nor a record, unless the kernel still has not released it.
/// `dir` is the peer's device directory. Returns whether the device is gone.
///
/// # Errors
/// The driver's error.
pub fn remove_if_released(dir: &Path, number: u32) -> Result<bool, DeviceError> {
    let control = control()?;
    let info = match control.info(number) {
        Err(error) if error.is_gone() => return Ok(true),
        info => info?,
    };
    // Another program may have deleted the device, and its number may be in use again.
    let has_record = DeviceDir::open(dir)?.read(number)?.is_some();
    if has_record || info.owner != Some(Owner::of(dir)?.tag) {
        return Ok(true);
    }
    if info.state == DeviceState::Live {
        return Ok(false);
    }
    tracing::info!(device = number, "removing a ublk device that belongs to no volume");
    control.stop(number)?;
    control.delete_async(number)?;
    Ok(true)
}

/// Returns whether the process that last started the device is a running data process.
pub(super) fn server_of(number: u32) -> Server {
    let pid = control().and_then(|control| control.info(number)).ok().and_then(|info| info.server);
    if pid.is_some_and(crate::process::is_data_process) { Server::Running } else { Server::Absent }
}

/// Returns whether the kernel releases a device from its dead server within [`REMOVAL_POLLS`].
///
/// Until then, STOP_DEV and DEL_DEV could wait without a limit. DEL_DEV would also hold a lock that every
/// program needs in order to add a device.
fn wait_for_release(control: &Control, number: u32) -> Result<bool, DeviceError> {
    for _ in 0..REMOVAL_POLLS {
        match control.info(number) {
            Ok(info) if info.state == DeviceState::Live => pause(),
            Err(error) if !error.is_gone() => return Err(error.into()),
            _ => return Ok(true),
        }
    }
    Ok(false)
}

/// Removes the record, and only then calls `delete` to delete the kernel device. The number can be
/// reused immediately, after which the record would belong to the new device.
fn free(
    dir: &DeviceDir,
    number: u32,
    delete: impl FnOnce() -> Result<(), ControlError>,
) -> Result<(), DeviceError> {
    dir.remove(number)?;
    match delete() {
        Err(error) if !error.is_gone() => Err(error.into()),
        _ => Ok(()),
    }
}

fn stop_unused(control: &Control, number: u32) -> Result<(), TakeDownError> {
    let features = control.features().map_err(DeviceError::from)?;
    if !features.missing(Features::SAFE_STOP).is_empty() {
        let _claim = claim_unused(&ublk_path(number))?;
        return stopped(control.stop(number));
    }
    retry_while_in_use(|| match control.try_stop(number) {
        Err(error) if error.is_busy() => {
            // The driver has decided, and the search only supplies names.
            Err(TakeDownError::InUse(users_of(&format!("ublkb{number}")).unwrap_or_default()))
        }
        result => stopped(result),
    })
}

fn stopped(result: Result<(), ControlError>) -> Result<(), TakeDownError> {
    match result {
        Err(error @ ControlError::TimedOut { .. }) => Err(TakeDownError::Incomplete(error.into())),
        Err(error) if !error.is_gone() => Err(TakeDownError::Failed(error.into())),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::VolumeId;

    use super::*;
    use crate::devices::fixture;

    fn record(volume: u64) -> DeviceRecord {
        DeviceRecord { volume: VolumeId(volume), ..fixture::record() }
    }

    #[test]
    fn the_optimal_size_covers_whole_rows() {
        let optimum =
            |data| optimal_io_bytes(Some(Layout { data, parity: 2, blocks_per_extent: 1024 }));
        assert_eq!([2, 3, 4, 6].map(optimum), [128 << 10, 1 << 20, 128 << 10, 1 << 20]);
        assert_eq!(optimal_io_bytes(None), 128 << 10);
    }

    #[test]
    fn freeing_a_number_keeps_the_record_of_the_next_device() {
        let path = std::env::temp_dir().join(format!("shoal-free-{}", std::process::id()));
        let dir = DeviceDir::open(&path).unwrap();
        dir.write(&record(1)).unwrap();
        let taken_at_once = || {
            dir.write(&record(2)).unwrap();
            Ok(())
        };
        free(&dir, 3, taken_at_once).unwrap();
        assert_eq!(dir.read(3).unwrap(), Some(record(2)));
        std::fs::remove_dir_all(&path).unwrap();
    }
}
