//! The backup of the cluster state on every disk, from which a cluster is restored when the
//! directories of all peers are lost. [`StateBackup`] sends the state to the stores after changes
//! and at shutdown, and [`read`] reads it back. The state contains no secret keys.

use std::collections::{HashMap, HashSet};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use bytes::Bytes;
use shoal_meta::state::{ClusterState, Severity};
use shoal_store::layout::{CELL_BYTES, Layout};
use shoal_store::{Identity, MapHeader, MapOrder, MapRefused, Probe, SlotHeader};
use shoal_types::DiskId;
use shoal_types::buffer::AlignedBuf;
use tracing::warn;

use super::Stores;
use super::media::describe;
use crate::disk::{DiskFile, probe_disk};
use crate::os::clock;
use crate::supervisor::Context;
use crate::threads::store::StoreMessage;

/// The shortest interval between two backups.
const MIN_INTERVAL_MS: u64 = 2_000;
/// The limit on the average write rate per disk, which makes backups of a large state rarer.
const BYTES_PER_MS: u64 = 1_024;
/// An unchanged state is sent again at this interval, so that a store can rewrite a corrupt backup.
const REFRESH_INTERVAL_MS: u64 = 600_000;

/// Schedules the backups.
pub(super) struct StateBackup {
    context: Rc<Context>,
    /// The version that all running stores have received.
    sent: MapOrder,
    next_allowed_ms: u64,
    next_refresh_ms: u64,
    /// The disks on which no store of this process has served yet.
    unopened: HashSet<DiskId>,
    /// The last refusal of each disk, for as long as it applies.
    refusals: HashMap<DiskId, MapRefused>,
}

impl StateBackup {
    pub fn new(context: Rc<Context>) -> Self {
        Self {
            context,
            sent: MapOrder::default(),
            next_allowed_ms: 0,
            next_refresh_ms: 0,
            unopened: HashSet::new(),
            refusals: HashMap::new(),
        }
    }

    pub fn set_unopened(&mut self, disks: impl Iterator<Item = DiskId>) {
        self.unopened = disks.collect();
    }

    /// Schedules a backup, so that the new store receives the state.
    pub fn on_store_opened(&mut self, disk: DiskId) {
        self.sent = MapOrder::default();
        self.unopened.remove(&disk);
        self.refusals.remove(&disk);
    }

    /// Returns whether this peer is the only voter and its consensus log is older than the backup
    /// of the given version on `disk`.
    pub fn is_newer_than_log(&self, disk: DiskId, version: MapOrder) -> bool {
        self.context.meta.shared().is_log_older_than(version, self.unopened.contains(&disk))
    }

    /// Writes a backup if one is due.
    pub fn tick(&mut self, stores: &Stores) {
        let now_ms = clock::now_ms();
        if now_ms < self.next_allowed_ms || stores.is_empty() {
            return;
        }
        let Some(version) = self.context.meta.read(version_of) else { return };
        if version > self.sent || now_ms >= self.next_refresh_ms {
            self.write(stores);
        }
    }

    /// Sends the current state to every running store.
    pub fn write(&mut self, stores: &Stores) {
        let encode = |state: &ClusterState| (version_of(state), state.encode_for_disk());
        let Some((order, body)) = self.context.meta.read(encode) else { return };
        let (now_ms, body) = (clock::now_ms(), Bytes::from(body));
        self.sent = order;
        self.next_allowed_ms = now_ms + MIN_INTERVAL_MS.max(body.len() as u64 / BYTES_PER_MS);
        self.next_refresh_ms = now_ms + REFRESH_INTERVAL_MS;
        self.refusals.retain(|_, refusal| match *refusal {
            MapRefused::NoRegion => true,
            MapRefused::TooLarge { max_bytes, .. } => body.len() as u64 > max_bytes,
        });
        stores.send_to_all(|| StoreMessage::SaveMap { order, body: body.clone() });
    }

    /// Returns whether the state has outgrown the disk's room for its backup.
    pub fn is_outgrown(&self, disk: DiskId) -> bool {
        matches!(self.refusals.get(&disk), Some(MapRefused::TooLarge { .. }))
    }

    pub fn on_refused(&mut self, disk: DiskId, refusal: MapRefused) {
        match (self.refusals.insert(disk, refusal), refusal) {
            (None, MapRefused::NoRegion) => {
                warn!(%disk, "the disk has no region for a backup of the cluster state");
            }
            (
                None | Some(MapRefused::NoRegion),
                MapRefused::TooLarge { bytes, max_bytes: limit },
            ) => {
                let message = format!(
                    "{disk} no longer backs up the cluster state: the state has {bytes} bytes, and \
                     the disk has room for {limit}"
                );
                self.context.record_disk_event(disk, Severity::Warn, "map_not_kept", message);
            }
            (Some(_), _) => {}
        }
    }
}

/// Returns the key by which backups are ordered.
pub fn version_of(state: &ClusterState) -> MapOrder {
    MapOrder { incarnation: u64::from(state.incarnation()), index: state.index() }
}

/// A disk that holds a store, with its backup.
#[derive(Debug)]
pub struct DiskBackup {
    pub path: PathBuf,
    pub identity: Identity,
    /// The newest intact cluster state on the disk.
    pub state: Result<Box<ClusterState>, BackupError>,
}

/// Why a disk provides no cluster state.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// Another error, prefixed with the disk's path.
    #[error("{}: {error}", .path.display())]
    Disk { path: PathBuf, error: Box<BackupError> },
    #[error(transparent)]
    Open(#[from] io::Error),
    /// Holds a description of the disk's contents.
    #[error("it holds {0}")]
    NoStore(String),
    #[error("it has no room for the cluster state")]
    NoRegion,
    #[error("it has no backup of the cluster state yet")]
    Empty,
    #[error("its cluster state cannot be read: {0}")]
    Read(io::Error),
    #[error("its cluster state has the newer format {0}")]
    NewerFormat(u64),
    #[error("its cluster state cannot be decoded: {0}")]
    Decode(Box<dyn std::error::Error + Send + Sync>),
    #[error("its cluster state does not match its header")]
    Mismatch,
}

/// Reads the identity and the backup of the disk at `path`, without recovering its store. Blocks.
///
/// # Errors
/// If the disk cannot be opened or holds no store. The message names the path.
pub fn read(path: &Path) -> Result<DiskBackup, BackupError> {
    let read = || {
        let disk = DiskFile::open_when_free(path)?;
        let (identity, layout) = read_superblock(&disk)?;
        let state = read_newest(&disk, &layout, &identity);
        Ok(DiskBackup { path: path.to_owned(), identity, state })
    };
    read().map_err(|error| BackupError::Disk { path: path.to_owned(), error: Box::new(error) })
}

/// Reads the backup of a disk that is already open. Blocks.
pub(super) fn read_open_disk(disk: &DiskFile) -> Result<Box<ClusterState>, BackupError> {
    let (identity, layout) = read_superblock(disk)?;
    read_newest(disk, &layout, &identity)
}

fn read_superblock(disk: &DiskFile) -> Result<(Identity, Layout), BackupError> {
    match probe_disk(disk)? {
        Probe::Shoal(superblock) => Ok((superblock.identity, superblock.layout)),
        other => Err(BackupError::NoStore(describe(&other))),
    }
}

fn read_newest(
    disk: &DiskFile,
    layout: &Layout,
    identity: &Identity,
) -> Result<Box<ClusterState>, BackupError> {
    if layout.map.cells == 0 {
        return Err(BackupError::NoRegion);
    }
    let mut best: Result<Box<ClusterState>, BackupError> = Err(BackupError::Empty);
    for slot in 0..2 {
        best = match (best, read_slot(disk, layout, slot, identity)) {
            (best, Ok(None)) => best,
            (Ok(best), Ok(Some(state))) if version_of(&best) >= version_of(&state) => Ok(best),
            (_, Ok(Some(state))) => Ok(state),
            (Ok(best), Err(_)) => Ok(best),
            (Err(_), Err(error)) => Err(error),
        };
    }
    best
}

/// Returns `None` if the slot was never written, or its write was torn.
fn read_slot(
    disk: &DiskFile,
    layout: &Layout,
    slot: u64,
    identity: &Identity,
) -> Result<Option<Box<ClusterState>>, BackupError> {
    let region = layout.map_slot(slot);
    let cell = read_at(disk, region.offset(), CELL_BYTES)?;
    let capacity = (region.cells - 1) * CELL_BYTES;
    let header = match MapHeader::parse(&cell, &identity.store_uuid, capacity) {
        SlotHeader::Empty => return Ok(None),
        SlotHeader::Newer { version } => return Err(BackupError::NewerFormat(version.into())),
        SlotHeader::Valid(header) => header,
    };
    let length = header.body_bytes.next_multiple_of(CELL_BYTES);
    let body = read_at(disk, region.offset() + CELL_BYTES, length)?;
    let body = &body[..header.body_bytes as usize];
    if !header.matches_body(body, &identity.store_uuid) {
        return Ok(None);
    }
    let state = ClusterState::decode(body).map_err(|error| BackupError::Decode(error.into()))?;
    if state.cluster_id().0 != identity.cluster_id || version_of(&state) != header.order {
        return Err(BackupError::Mismatch);
    }
    Ok(Some(Box::new(state)))
}

fn read_at(disk: &DiskFile, offset: u64, length: u64) -> Result<AlignedBuf, BackupError> {
    let mut buffer = AlignedBuf::zeroed(length as usize);
    disk.file().read_exact_at(&mut buffer, offset).map_err(BackupError::Read)?;
    Ok(buffer)
}
