//! Finds, checks and opens the log device of a store. Its label identifies it, and the path in the
//! store's superblock is only a hint. Store threads and worker threads call these functions, which
//! block.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use shoal_control::{ControlError, ErrorCode};
use shoal_store::layout::{CELL_BYTES, Layout};
use shoal_store::{Identity, Probe, Superblock};

use super::discovery::{block_devices, is_same_store, probe, read_identities};
use super::media::{cannot, refusal};
use crate::disk::{DiskFile, probe_disk};

/// The block devices at the last scan, and the labels on them. A store whose log device is missing
/// is retried every few seconds, which must not read all disks each time.
static LAST_SCAN: Mutex<Scan> = Mutex::new(Scan { paths: Vec::new(), labels: Vec::new() });

struct Scan {
    paths: Vec<PathBuf>,
    labels: Vec<(PathBuf, Identity)>,
}

/// Why the log device of a store could not be opened.
#[derive(Debug, thiserror::Error)]
pub(super) enum LogError {
    #[error(
        "its log device {} is missing or holds something else: reconnect it, or if it is lost, \
         remove this disk with --force and add it again with --wipe",
        .0.display()
    )]
    Missing(PathBuf),
    #[error("cannot open its log device {}: {error}", path.display())]
    Open { path: PathBuf, error: io::Error },
}

/// Returns the path of the log device that the store on `disk` was formatted with; `None` if it has
/// none, or if the disk holds no store. `path` is that of the disk: files that were moved to another
/// directory together are found there.
pub(super) fn locate(disk: &DiskFile, path: &Path) -> Result<Option<PathBuf>, LogError> {
    let Ok(Probe::Shoal(store)) = probe_disk(disk) else { return Ok(None) };
    if store.layout.pages.is_none() {
        return Ok(None);
    }
    let is_own = |path: &PathBuf| matches!(probe(path), Ok(Probe::Log(owner)) if is_same_store(&owner, &store.identity));
    let copies = [0, disk.size - CELL_BYTES].map(|offset| disk.read_cell(offset).ok());
    let hints: Vec<_> = copies.iter().flatten().filter_map(|c| Superblock::log_path(c)).collect();
    let moved = hints.iter().filter_map(|hint| Some(path.with_file_name(hint.file_name()?)));
    let moved = moved.filter(|sibling| sibling.is_file());
    let hinted = hints.iter().cloned().chain(moved).find(is_own);
    let found = hinted.or_else(|| scan(&store.identity, false).filter(is_own));
    found.map(Some).ok_or_else(|| LogError::Missing(hints.into_iter().next().unwrap_or_default()))
}

/// Searches the block devices for the log device of a store. Without `is_fresh`, they are read only
/// if one was added or removed since the last search.
pub(super) fn scan(store: &Identity, is_fresh: bool) -> Option<PathBuf> {
    let mut last = LAST_SCAN.lock().unwrap_or_else(PoisonError::into_inner);
    let paths = block_devices();
    if is_fresh || last.paths != paths {
        let owner = |found| if let Probe::Log(owner) = found { Some(owner) } else { None };
        let labels = read_identities(&paths, owner);
        *last = Scan { paths, labels };
    }
    last.labels.iter().find(|(_, owner)| is_same_store(owner, store)).map(|(path, _)| path.clone())
}

/// Opens the log device at `path` exclusively, as that of `disk`.
pub(super) fn attach(disk: &mut DiskFile, path: &Path) -> Result<(), LogError> {
    let failed = |error| LogError::Open { path: path.to_owned(), error };
    disk.log = Some(Box::new(DiskFile::open_when_free(path).map_err(failed)?));
    Ok(())
}

/// Opens a device that is to become the log device of a new disk of `disk_bytes`.
///
/// # Errors
/// `refused` if it holds data and `wipe` is not set, or `bad_request` if it is too small.
pub(super) fn open_new(path: &Path, disk_bytes: u64, wipe: bool) -> Result<DiskFile, ControlError> {
    let log = DiskFile::open_when_free(path).map_err(cannot("open the log device", path))?;
    // The format reports a disk of an unsupported size.
    if let Ok(Err(error)) = Layout::choose(disk_bytes).map(|l| l.with_log_device(log.size)) {
        let next = "choose a log device with 0.5 % of the disk's size plus 8GiB";
        return Err(ControlError::new(ErrorCode::BadRequest, error.to_string()).with_next(next));
    }
    match refusal(&probe_disk(&log).map_err(cannot("read", path))?) {
        Some(reason) if !wipe => {
            let message = format!("{} cannot be the log device: {reason}", path.display());
            Err(ControlError::new(ErrorCode::Refused, message))
        }
        _ => Ok(log),
    }
}
