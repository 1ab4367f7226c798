//! Blocking operations on a disk that has no open store: inspecting, preparing, formatting and
//! erasing it. Worker threads call them. Each one probes the disk again before it writes, because
//! the path may lead to another disk by then.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use shoal_control::event::{TaskProgress, TaskState, TaskUnit};
use shoal_control::{ControlError, ErrorCode, ErrorData, Event as ControlEvent, params, reply};
use shoal_meta::hex::Hex;
use shoal_offline::describe;
use shoal_store::layout::{CELL_BYTES, Layout, MAP_SLOTS, ROOT_COPIES};
use shoal_store::{FormatParams, Identity, LogDevice, PROBE_BYTES, Probe};
use shoal_types::DiskId;
use shoal_types::buffer::AlignedBuf;
use shoal_types::cipher::Cipher;

use super::discovery::is_same_store;
use super::log_device;
use super::signatures::Family;
use super::store_entry::Medium;
use crate::disk::{
    DiskCipher, DiskFile, DiskKind, allocate_file, cache_label, missing_space, prepare_file,
    probe_disk,
};
use crate::os::clock;
use crate::supervisor::{Event, EventSender};
use crate::threads::store as store_thread;

/// The shortest interval between two progress events.
const PROGRESS_INTERVAL_MS: u64 = 250;

/// The size, kind and contents of a disk.
pub(super) struct Inspection {
    size: u64,
    kind: DiskKind,
    probe: Probe,
}

impl Inspection {
    /// Builds the reply to `disk.probe`.
    pub fn to_reply(&self) -> reply::DiskProbe {
        let kind = match self.kind {
            DiskKind::Raw => reply::DiskKind::Raw,
            DiskKind::File => reply::DiskKind::File,
        };
        let identity = match &self.probe {
            Probe::Shoal(store) => Some(&store.identity),
            Probe::Log(owner) => Some(owner),
            _ => None,
        };
        let found = (!matches!(self.probe, Probe::Empty)).then(|| reply::DiskContent {
            description: describe(&self.probe),
            cluster_id: identity.map(|identity| Hex(identity.cluster_id)),
            disk_id: identity.map(|identity| identity.disk),
            store_uuid: identity.map(|identity| Hex(identity.store_uuid)),
            is_cache: (self.probe == cache_label::CONTENT).then_some(true),
            is_log: matches!(self.probe, Probe::Log(_)).then_some(true),
        });
        reply::DiskProbe { size: self.size, kind, found, refusal: refusal(&self.probe) }
    }
}

/// Returns a function for `map_err` that names the failed operation and the disk.
pub(super) fn cannot(operation: &str, path: &Path) -> impl FnOnce(io::Error) -> ControlError {
    move |error| ControlError::io(&format!("cannot {operation} {}", path.display()), &error)
}

/// Reads what the disk at `path` holds.
///
/// # Errors
/// `refused` if it may be one of the media that are `in_service`.
pub(super) fn inspect(path: &Path, in_service: &[Medium]) -> Result<Inspection, ControlError> {
    // A preview of the same disk may still be reading it.
    let disk = DiskFile::open_when_free(path).map_err(cannot("open", path))?;
    let probe = probe_disk(&disk).map_err(cannot("read", path))?;
    refuse_alias(path, &disk, &probe, in_service)?;
    Ok(Inspection { size: disk.size, kind: disk.kind, probe })
}

/// Refuses a disk that holds a running store, unless its contents prove that it is only a copy.
fn refuse_alias(
    path: &Path,
    disk: &DiskFile,
    found: &Probe,
    in_service: &[Medium],
) -> Result<(), ControlError> {
    let Probe::Shoal(store) = found else { return Ok(()) };
    let same = in_service.iter().find(|medium| is_same_store(&medium.identity, &store.identity));
    let Some(running) = same.and_then(|medium| medium.file.upgrade()) else { return Ok(()) };
    if differs(disk, &running, &store.layout).map_err(cannot("read", path))? {
        return Ok(());
    }
    let path = path.display();
    let id = store.identity.disk.0;
    let message = format!(
        "{path} has the same contents as disk {id}, which is in service: it is another path to \
         that disk, or an exact copy of it"
    );
    let next = "choose another disk: shoal disk scan";
    Err(ControlError::new(ErrorCode::Refused, message).with_next(next))
}

/// Compares the headers of the roots and of the state backups, which a running store keeps
/// rewriting. A difference counts only if the running store did not write the cell meanwhile.
fn differs(candidate: &DiskFile, running: &DiskFile, layout: &Layout) -> io::Result<bool> {
    let roots = (0..ROOT_COPIES).map(|copy| layout.root_copy(copy / 2, copy % 2));
    let backups = (0..MAP_SLOTS).map(|slot| layout.map_slot(slot));
    let within = |offset: &u64| offset + CELL_BYTES <= running.size.min(candidate.size);
    for offset in roots.chain(backups).map(|region| region.offset()).filter(within) {
        let before = running.read_cell(offset)?;
        if candidate.read_cell(offset)? != before && running.read_cell(offset)? == before {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns why the disk cannot be added without `--wipe`.
pub(super) fn refusal(found: &Probe) -> Option<String> {
    let what = match found {
        Probe::Empty | Probe::Unfinished => return None,
        other => describe(other),
    };
    Some(format!("it holds {what}; '--wipe --confirm PATH' destroys that"))
}

/// Makes a disk and its log device blank, creating and filling the disk if it is a file. Returns its
/// size in bytes.
///
/// # Errors
/// `refused` if either holds data and the request does not ask for a wipe, or if the disk may be one
/// of the media that are `in_service`.
pub(super) fn prepare(
    request: &params::AddDiskParams,
    in_service: &[Medium],
    events: &EventSender,
) -> Result<u64, ControlError> {
    let Some(path) = &request.log else { return prepare_disk(request, in_service, events) };
    let present = DiskFile::open_read_only(&request.path).map_or(0, |disk| disk.size);
    // The log device stays open meanwhile, so the disk cannot be the same device.
    let log = log_device::open_new(path, present.max(request.size.unwrap_or(0)), request.wipe)?;
    if log.kind == DiskKind::File {
        check_space(path, log.file(), log.size)?;
        allocate_file(log.file(), 0..log.size, 0, |_, _| {}).map_err(cannot("allocate", path))?;
    }
    let size = prepare_disk(request, in_service, events)?;
    erase_signatures(&log).map_err(cannot("wipe", path))?;
    Ok(size)
}

fn prepare_disk(
    request: &params::AddDiskParams,
    in_service: &[Medium],
    events: &EventSender,
) -> Result<u64, ControlError> {
    let path = &request.path;
    let exists = path.try_exists().map_err(cannot("inspect", path))?;
    if !exists && request.size.is_none() {
        let message = format!("{} does not exist; to create a file, give its size", path.display());
        return Err(ControlError::not_found(message));
    }
    if let Some(dir) = path.parent().filter(|dir| !exists && !dir.is_dir()) {
        let error = ControlError::not_found(format!("there is no directory {}", dir.display()));
        let hint = format!("create it first, on this peer: mkdir -p {}", dir.display());
        return Err(error.with_next(hint));
    }
    let size = request.size.unwrap_or(0);
    if exists {
        let disk = DiskFile::open_when_free(path).map_err(cannot("open", path))?;
        let found = probe_disk(&disk).map_err(cannot("read", path))?;
        refuse_alias(path, &disk, &found, in_service)?;
        if let (Some(refusal), false) = (refusal(&found), request.wipe) {
            let found = ErrorData::Found { found: describe(&found) };
            return Err(ControlError::new(ErrorCode::Refused, refusal).with_data(found));
        }
        if disk.kind == DiskKind::File {
            check_space(path, disk.file(), size.max(disk.size))?;
        }
        erase_signatures(&disk).map_err(cannot("wipe", path))?;
        if disk.kind == DiskKind::Raw {
            return Ok(disk.size);
        }
    } else if let Some(dir) = path.parent() {
        check_space(path, &File::open(dir).map_err(cannot("open", dir))?, size)?;
    }
    fill_file(request, events).map_err(cannot(if exists { "extend" } else { "create" }, path))?;
    Ok(DiskFile::open_when_free(path).map_err(cannot("open", path))?.size)
}

/// Refuses a file of `size` bytes that its file system cannot hold in full. `file` is that file, or
/// its directory if it does not exist yet.
pub(super) fn check_space(path: &Path, file: &File, size: u64) -> Result<(), ControlError> {
    let missing = missing_space(file, size).map_err(cannot("inspect", path))?;
    if missing == 0 {
        return Ok(());
    }
    let path = path.display();
    let size = size >> 20;
    let missing = missing.div_ceil(1 << 20);
    let message = format!(
        "{path} does not fit in its file system: allocating all of its {size}MiB needs \
         {missing}MiB more than is free"
    );
    let next = "choose a smaller size, or free space in that file system";
    Err(ControlError::new(ErrorCode::NoSpace, message).with_next(next))
}

fn fill_file(request: &params::AddDiskParams, events: &EventSender) -> io::Result<()> {
    let current_size = std::fs::metadata(&request.path).map_or(0, |meta| meta.len());
    let size = request.size.unwrap_or(0).max(current_size) & !4095;
    // Even with `reserve`, formatting writes the logs, on which every acknowledgement waits.
    let filled = if request.reserve { 0 } else { size };
    prepare_file(&request.path, size, filled, progress_events(&request.path, events))
}

/// Returns a function that reports the filling of a file as a task, given its bytes done and total.
pub(super) fn progress_events(path: &Path, events: &EventSender) -> impl FnMut(u64, u64) {
    let id = path.display().to_string();
    let mut next_report_ms = 0;
    move |done, total| {
        let now_ms = clock::now_ms();
        if done < total && now_ms < next_report_ms {
            return;
        }
        next_report_ms = now_ms + PROGRESS_INTERVAL_MS;
        let progress = TaskProgress {
            id: id.clone(),
            kind: "disk_prepare".to_owned(),
            done,
            total,
            unit: TaskUnit::Bytes,
            state: if done < total { TaskState::Running } else { TaskState::Done },
            message: None,
        };
        events.post(Event::Broadcast(ControlEvent::Task(progress)));
    }
}

/// Makes the disk of a removed store blank, and its log device if that can be found.
///
/// # Errors
/// `io` if `path` holds anything other than `store`. That disk is left unchanged.
pub(super) fn erase_store(path: &Path, store: &Identity) -> Result<(), ControlError> {
    let io = |error| ControlError::io(&format!("erasing the store at {}", path.display()), &error);
    let disk = DiskFile::open_when_free(path).map_err(io)?;
    match probe_disk(&disk).map_err(io)? {
        Probe::Empty | Probe::Unfinished => Ok(()),
        Probe::Shoal(found) if is_same_store(&found.identity, store) => {
            if let Ok(Some(log)) = log_device::locate(&disk, path) {
                erase_signatures(&DiskFile::open_when_free(&log).map_err(io)?).map_err(io)?;
            }
            erase_signatures(&disk).map_err(io)
        }
        other => Err(holds_other_data(path, store.disk, &other)),
    }
}

fn holds_other_data(path: &Path, disk: DiskId, found: &Probe) -> ControlError {
    let found = match found {
        Probe::Shoal(store) => format!("the store of {}", store.identity.disk),
        other => describe(other),
    };
    let path = path.display();
    let message = format!("{disk} is removed; {path} holds {found}, and is left unchanged");
    let next = "if the removed disk is still connected: shoal disk add PATH --wipe --confirm PATH";
    ControlError::new(ErrorCode::Io, message).with_next(next)
}

/// Zeroes both ends of the disk, which is where all signatures are.
fn erase_signatures(disk: &DiskFile) -> io::Result<()> {
    let length = PROBE_BYTES.min(disk.size as usize) & !4095;
    let zeros = AlignedBuf::zeroed(length);
    disk.file().write_all_at(&zeros, 0)?;
    disk.file().write_all_at(&zeros, disk.size - length as u64)?;
    disk.file().sync_all()
}

/// Formats a disk again, with the log device that its store had.
///
/// # Errors
/// As for [`format`], or `io` if the log device is missing.
pub(super) fn reformat(
    path: &Path,
    identity: Identity,
    cipher: Option<Cipher>,
    previous_log_position: u64,
) -> Result<(), ControlError> {
    let disk = DiskFile::open_read_only(path).map_err(cannot("open", path))?;
    let log = match probe_disk(&disk).map_err(cannot("read", path))? {
        Probe::Shoal(_) => log_device::locate(&disk, path).map_err(log_error)?,
        // The disk was replaced or wiped, and its log device may still be there.
        _ => log_device::scan(&identity, Family::Drive, true),
    };
    format(path, log.as_deref(), identity, cipher, previous_log_position)
}

fn log_error(error: log_device::LogError) -> ControlError {
    ControlError::new(ErrorCode::Io, error.to_string())
}

/// Writes an empty store whose data log starts beyond the position `previous_log_position`.
///
/// # Errors
/// `refused` unless the disk and its `log` device are each blank or part of this same store.
pub(super) fn format(
    path: &Path,
    log: Option<&Path>,
    identity: Identity,
    cipher: Option<Cipher>,
    previous_log_position: u64,
) -> Result<(), ControlError> {
    let mut disk = DiskFile::open_when_free(path).map_err(cannot("open", path))?;
    log.map_or(Ok(()), |log| log_device::attach(&mut disk, log)).map_err(log_error)?;
    let log = disk.log.as_deref().zip(log);
    for (device, path) in [(&disk, path)].into_iter().chain(log) {
        match probe_disk(device).map_err(cannot("read", path))? {
            Probe::Empty | Probe::Unfinished => {}
            Probe::Shoal(found) if is_same_store(&found.identity, &identity) => {}
            Probe::Log(owner) if is_same_store(&owner, &identity) => {}
            other => {
                let message = format!("{} holds {}", path.display(), describe(&other));
                return Err(ControlError::new(ErrorCode::Refused, message));
            }
        }
    }
    let log = log.map(|(device, path)| LogDevice { bytes: device.size, path: path.to_owned() });
    let params = FormatParams { identity, device_bytes: disk.size, previous_log_position, log };
    let layout = params.layout().ok();
    let encrypt = |cipher| Arc::new(DiskCipher::new(cipher, identity.store_uuid, layout.as_ref()));
    disk.cipher = cipher.map(encrypt);
    store_thread::format(&disk, params).map_err(cannot("format", path))?.map_err(|error| {
        ControlError::new(ErrorCode::Io, format!("cannot format {}: {error}", path.display()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::supervisor::disks::discovery::fixture::{blank, store};

    #[test]
    fn only_the_removed_store_is_erased() {
        let path = blank("erase");
        let erase = |disk: &Identity| erase_store(&path, disk).map_err(|error| error.message);
        let content = || std::fs::read(&path).unwrap();
        format(&path, None, store(2), None, 0).unwrap();
        let before = content();
        // The path of disk 1 now leads to disk 2, or to a store of an earlier cluster.
        let message = erase(&store(1)).unwrap_err();
        assert!(message.contains("left unchanged"), "{message}");
        erase(&Identity { cluster_id: [8; 16], ..store(2) }).unwrap_err();
        erase(&Identity { store_uuid: [8; 16], ..store(2) }).unwrap_err();
        assert!(content() == before, "no byte has changed");
        erase(&store(2)).unwrap();
        assert!(matches!(inspect(&path, &[]).unwrap().probe, Probe::Empty));
        erase(&store(2)).unwrap();
        std::fs::write(&path, [7; 1 << 20]).unwrap();
        erase(&store(2)).unwrap_err();
        assert!(content() == [7; 1 << 20], "foreign data is kept");
        std::fs::remove_file(path).unwrap();
    }

    #[test]
    fn a_running_store_is_recognized_by_its_contents_and_an_older_copy_is_not() {
        let path = blank("running");
        let copy = blank("running-copy");
        format(&path, None, store(1), None, 0).unwrap();
        std::fs::copy(&path, &copy).unwrap();
        // Without a lock, like a store that was opened through another device.
        let file = std::sync::Arc::new(DiskFile::open_read_only(&path).unwrap());
        let weak = std::sync::Arc::downgrade(&file);
        let sizes = Default::default();
        let running = [Medium { identity: store(1), file: weak, device: None, sizes }];
        let refusal = |path| inspect(path, &running).err().map(|error| error.code);
        assert_eq!(refusal(&copy), Some(ErrorCode::Refused), "it cannot be distinguished yet");
        format(&path, None, store(1), None, 5_000).unwrap();
        assert_eq!((refusal(&path), refusal(&copy)), (Some(ErrorCode::Refused), None));
        [&path, &copy].iter().for_each(|path| std::fs::remove_file(path).unwrap());
    }

    #[test]
    fn a_disk_with_other_contents_is_not_formatted() {
        let path = blank("format");
        format(&path, None, store(2), None, 0).unwrap();
        let before = std::fs::read(&path).unwrap();
        format(&path, None, store(1), None, 0).unwrap_err();
        assert!(std::fs::read(&path).unwrap() == before);
        format(&path, None, store(2), None, 4096).unwrap();
        std::fs::remove_file(path).unwrap();
    }
}
