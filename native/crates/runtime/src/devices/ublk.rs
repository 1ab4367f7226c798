//! Devices of the ublk driver. Sequences: docs/internals/formats/ublk.md.

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use shoal_ublk::{
    Begun, Control, ControlError, Device, DeviceDir, DeviceInfo, DeviceRecord, DeviceSpec,
    Features, OwnerTag, limit, list, recovery,
};

use super::owner::Owner;
use super::users::users_of;
use super::{
    DEV_DIR, DeviceRequest, LOOKS_MAX, TakeDownError, claim_unused, patiently, pause, ublk_path,
};

/// All tags of a device enter the ring of its I/O thread together.
const QUEUES_MAX: u16 =
    (crate::threads::io::RING_ENTRIES / shoal_ublk::device_spec::DEPTH_DEFAULT as u32) as u16;
/// How long a new device waits for its partitions.
const PARTITIONS_PATIENCE: Duration = Duration::from_secs(5);
/// Queues of a device for which nobody asked for a number: one thread serves them all.
const QUEUES_DEFAULT: u16 = 4;

pub fn is_there() -> Result<(), String> {
    let features = control().and_then(|control| control.features()).map_err(|e| e.to_string())?;
    let lacking = features.missing(Features::REQUIRED);
    if lacking.is_empty() { Ok(()) } else { Err(ControlError::Lacks(lacking).to_string()) }
}

/// Whether the driver makes another device, as far as it tells before it is asked for one.
pub fn has_room() -> Result<(), String> {
    let devices = list::devices(Path::new(list::CLASS_DIR)).map_err(|error| error.to_string())?;
    limit::check(Path::new(limit::PATH), devices.len()).map_err(|error| error.to_string())
}

pub(super) fn control() -> Result<Control, ControlError> {
    Control::open(
        Path::new(shoal_ublk::control::CONTROL_PATH),
        shoal_ublk::control::PATIENCE_DEFAULT,
    )
}

/// Makes the device; it is not started.
pub fn add(dir: &Path, wanted: &DeviceRequest) -> Result<(Arc<Device>, DeviceRecord), String> {
    let owner = Owner::of(dir).map_err(|error| error.to_string())?.tag;
    let dir = DeviceDir::open(dir).map_err(|error| error.to_string())?;
    let spec = DeviceSpec {
        logical_block_bytes: wanted.logical_block_bytes,
        read_only: wanted.read_only,
        queues: queues(wanted.queues),
        ..DeviceSpec::new(wanted.size_bytes, owner)
    };
    let control = control().map_err(|error| error.to_string())?;
    let info = control.add(&spec).map_err(|error| error.to_string())?;
    let record = record_of(wanted, &spec, &info);
    let opened = dir.write(&record).and_then(|()| open(info, &record, owner));
    opened.map(|device| (device, record)).map_err(|error| {
        let number = info.device;
        if let Err(error) = free(&dir, number, || control.delete_async(number)) {
            say!("ublk device {number} is left behind: {error}");
        }
        format!("ublk device {number}: {error}")
    })
}

fn queues(asked: u16) -> u16 {
    let cores = std::thread::available_parallelism().map_or(1, usize::from) as u16;
    let wanted = if asked == 0 { QUEUES_DEFAULT } else { asked };
    wanted.min(cores).clamp(1, QUEUES_MAX)
}

fn record_of(wanted: &DeviceRequest, spec: &DeviceSpec, info: &DeviceInfo) -> DeviceRecord {
    DeviceRecord {
        device: info.device,
        volume: wanted.volume,
        name: wanted.name.clone(),
        incarnation: wanted.incarnation,
        generation: wanted.generation,
        size_bytes: spec.size_bytes,
        logical_block_bytes: spec.logical_block_bytes,
        queues: info.queues,
        depth: info.depth,
        max_io_bytes: info.max_io_bytes,
        max_trim_bytes: spec.max_trim_bytes,
        read_only: spec.read_only,
        fenced: false,
        user_copy: spec.user_copy,
    }
}

fn open(info: DeviceInfo, record: &DeviceRecord, owner: OwnerTag) -> io::Result<Arc<Device>> {
    Device::open(Path::new(DEV_DIR), info, &record.spec(owner)).map(Arc::new)
}

/// Asks the kernel to forget the dead server, and opens the device for serving it.
pub fn recover(dir: &Path, record: &DeviceRecord) -> Result<Arc<Device>, String> {
    let owner = Owner::of(dir).map_err(|error| error.to_string())?.tag;
    let control = control().map_err(|error| error.to_string())?;
    let mut looks = 0;
    while recovery::begin(&control, record.device).map_err(|e| e.to_string())? == Begun::NotYet {
        looks += 1;
        if looks == LOOKS_MAX {
            return Err(format!("device {} is still held by its dead server", record.device));
        }
        pause();
    }
    let info = control.info(record.device).map_err(|error| error.to_string())?;
    open(info, record, owner).map_err(|error| error.to_string())
}

/// `is_new`: never started; otherwise taken back, and its I/O goes on.
pub fn start(number: u32, is_new: bool) -> Result<(), String> {
    let control = control().map_err(|error| error.to_string())?;
    let started = if is_new { control.start(number) } else { control.end_recovery(number) };
    started.map_err(|error| error.to_string())?;
    if is_new {
        add_partitions(&ublk_path(number));
    }
    Ok(())
}

/// The kernel does not look for them (`process::drop_admin`). NEVER READ HERE: if this process ends,
/// whoever reads waits for the next one, and may only be somebody else. Without partx there are none.
fn add_partitions(path: &Path) {
    let mut partx = Command::new("partx");
    partx.arg("--add").arg(path).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let Ok(mut child) = partx.spawn() else { return };
    let (told, ended) = std::sync::mpsc::sync_channel(1);
    std::thread::spawn(move || told.send(child.wait()));
    let _or_they_come_later = ended.recv_timeout(PARTITIONS_PATIENCE);
}

/// Replaces the device file: renamed, or fenced.
pub fn rewrite(dir: &Path, record: &DeviceRecord) -> io::Result<()> {
    DeviceDir::open(dir)?.write(record)
}

/// Without force: refused while anybody holds it. By force it is taken away, and its last holder
/// frees the number. Works whether or not a server lives, unless that server owes answers.
pub fn take_down(dir: &Path, number: u32, force: bool) -> Result<(), TakeDownError> {
    let control = control().map_err(|error| TakeDownError::Failed(error.to_string()))?;
    let stopped = if force { stopped(control.stop(number)) } else { stop_unused(&control, number) };
    stopped?;
    // The block device is gone for good. What is left is its number, which a start frees as well.
    let delete = || if force { control.delete_async(number) } else { control.delete(number) };
    let freed = DeviceDir::open(dir).map_err(|error| error.to_string());
    if let Err(why) = freed.and_then(|dir| free(&dir, number, delete)) {
        say!("ublk device {number} is stopped, but its number is not free: {why}");
    }
    Ok(())
}

/// `delete`: in the kernel. THE FILE GOES FIRST: the next device may have the number at once, and then
/// the file is that one's.
fn free(
    dir: &DeviceDir,
    number: u32,
    delete: impl FnOnce() -> Result<(), ControlError>,
) -> Result<(), String> {
    dir.remove(number).map_err(|error| error.to_string())?;
    match delete() {
        Err(error) if !error.is_gone() => Err(error.to_string()),
        _ => Ok(()),
    }
}

fn stop_unused(control: &Control, number: u32) -> Result<(), TakeDownError> {
    let features = control.features().map_err(|error| TakeDownError::Failed(error.to_string()))?;
    if !features.missing(Features::SAFE_STOP).is_empty() {
        let _claim = claim_unused(&ublk_path(number))?;
        return stopped(control.stop(number));
    }
    patiently(|| match control.try_stop(number) {
        Err(error) if error.is_busy() => {
            Err(TakeDownError::InUse(users_of(&format!("ublkb{number}"))))
        }
        result => stopped(result),
    })
}

fn stopped(result: Result<(), ControlError>) -> Result<(), TakeDownError> {
    match result {
        Err(error @ ControlError::TimedOut { .. }) => {
            Err(TakeDownError::Incomplete(error.to_string()))
        }
        Err(error) if !error.is_gone() => Err(TakeDownError::Failed(error.to_string())),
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
    fn whoever_gets_the_number_next_keeps_his_file() {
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
