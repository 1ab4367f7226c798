//! Recovery: rebuilds a store's in-memory state from the superblock, the newest root and both logs.
//!
//! Recovery never writes to the disk. The first write happens in `opening`, after the caller has
//! checked that the disk was not rolled back (docs/internals/store.md, rule 8).

mod load;
mod log_reader;
mod opening;
mod replay;
mod scan;
mod torn_batch;

use bytes::Bytes;
use shoal_types::mutant;

use crate::context::{Context, Outbox};
use crate::error::{Damage, RecoveryError};
use crate::io::{Device, IoError};
use crate::log::{Log, Logs};
use crate::ondisk::batch::LogKind;
use crate::ondisk::codec::Seal;
use crate::ondisk::layout::{CELL_BYTES, LOG_DEVICE_OFFSET};
use crate::ondisk::superblock::{Parsed, Superblock, parse_label};
use crate::params::Params;
use crate::state_backup::StateBackup;
use crate::stats::RecoveryStats;
use crate::store::Store;
use crate::task::{Disk, DiskTask};

use scan::Scan;

pub use opening::{Opening, RecoveredStore};
pub use torn_batch::TornBatch;

type Outcome = Result<(RecoveredStore, RecoveryStats), RecoveryError>;

/// What a recovery does with a log that is damaged before its last durable batch: fail, or replay
/// it up to the damage.
#[derive(Clone, Copy)]
enum CutLogs {
    Reject,
    Accept,
}

impl CutLogs {
    fn check(self, damage: Option<Damage>) -> Result<Option<Damage>, RecoveryError> {
        match (self, damage) {
            (Self::Reject, Some(what)) => Err(RecoveryError::Damaged { what }),
            _ => Ok(damage),
        }
    }
}

/// A recovery in progress. Its result is the recovered store, or a [`RecoveryError`].
pub type Recovery = DiskTask<Outcome>;

impl Recovery {
    /// Starts recovering the store on a disk.
    pub fn new(params: Params) -> Self {
        Self::spawn(|disk| async move { recover(&disk, &params, CutLogs::Reject).await })
    }

    /// Starts a recovery that replays a damaged log up to its damage instead of failing. Such a
    /// store lacks writes, which [`RecoveredStore::log_damage`] reports, and can only be read.
    pub fn salvage(params: Params) -> Self {
        Self::spawn(|disk| async move { recover(&disk, &params, CutLogs::Accept).await })
    }
}

/// Reports an I/O error rather than damage if both ends of a device have become unreadable. An
/// unresponsive disk may return intact, whereas a damaged store is reformatted.
async fn recover(disk: &Disk, params: &Params, cut_logs: CutLogs) -> Outcome {
    let outcome = load_store(disk, params, cut_logs).await;
    if let Err(RecoveryError::Damaged { .. } | RecoveryError::DamagedSuperblock) = outcome {
        let log = params.log_bytes.map(|bytes| both_ends(LOG_DEVICE_OFFSET, bytes));
        for ends in [both_ends(0, params.device_bytes)].into_iter().chain(log) {
            if let [Err(error), Err(_)] = disk.read_all(&ends).await[..] {
                return Err(error.into());
            }
        }
    }
    outcome
}

/// Makes the writes that a killed process left in the disk's cache stable, so that this start and
/// the next one read the same bytes.
async fn sync_before_reading(disk: &Disk, device: Device) -> Result<(), IoError> {
    mutant!(NoSyncAtStart => return Ok(()));
    disk.sync(device).await
}

async fn load_store(disk: &Disk, params: &Params, cut_logs: CutLogs) -> Outcome {
    shoal_types::checksum::self_test().map_err(|_| RecoveryError::SelfTest)?;
    sync_before_reading(disk, Device::Data).await?;
    let (superblock, superblock_image) = find_superblock(disk, params).await?;
    check_log_device(disk, &superblock, params).await?;
    let seal = Seal::new(&superblock.identity.store_uuid);
    let mut stats = RecoveryStats::default();
    let (root, state) =
        load::load_root(disk, &superblock.layout, seal, params.budget, &mut stats).await?;
    let mut replay = replay::Replay::new(state, root.data);
    let scan = Scan::new(disk, LogKind::Meta, &superblock, root.meta);
    let meta = scan.run(|one| replay.meta_batch(one)).await?;
    cut_logs.check(meta.gap)?;
    replay.claim_stored()?;
    let data_tail = replay.data_tail;
    let scan = Scan::new(disk, LogKind::Data, &superblock, data_tail);
    let data = scan.run(|one| replay.data_batch(one)).await?;
    let short_log = find_short_log(&meta, &data, root.meta_end);
    let log_damage = cut_logs.check(meta.gap.or(data.gap).or(short_log))?;
    stats.meta_log_bytes = (meta.end.lsn - root.meta.lsn) * CELL_BYTES;
    stats.data_log_bytes = (data.end.lsn - data_tail.lsn) * CELL_BYTES;
    stats.replayed_batches = meta.batches + data.batches;
    let state = replay.finish(&mut stats)?;
    let Superblock { identity, layout, .. } = superblock;
    let logs = Logs {
        data: Log::new(LogKind::Data, layout.data_log, data_tail, data.end),
        meta: Log::new(LogKind::Meta, layout.meta_log, root.meta, meta.end),
    };
    let backup = StateBackup::load(disk, &layout, seal).await;
    let cx = Context {
        identity,
        superblock: superblock_image,
        layout,
        found_cells: params.device_bytes / CELL_BYTES,
        seal,
        start_id: params.start_id,
        budget: params.budget,
        now_ms: 0,
        closing: None,
        state,
        codec: Default::default(),
        counters: Default::default(),
        reads: Default::default(),
        out: Outbox::new(disk.next_id()),
    };
    let store = Store::new(cx, logs, root, backup);
    let ends_in_open = data.ends_in_open;
    let torn_batch = data.torn;
    Ok((RecoveredStore { store: Box::new(store), ends_in_open, log_damage, torn_batch }, stats))
}

/// Returns the (offset, length) of the first and the last cell of a device that starts at `offset`.
fn both_ends(offset: u64, bytes: u64) -> [(u64, u64); 2] {
    let last = (bytes / CELL_BYTES).saturating_sub(1) * CELL_BYTES;
    [(offset, CELL_BYTES), (offset + last, CELL_BYTES)]
}

/// Checks that the log device, if the store has one, is its own. Any other would look like damage,
/// for which the store is reformatted.
async fn check_log_device(
    disk: &Disk,
    superblock: &Superblock,
    params: &Params,
) -> Result<(), RecoveryError> {
    let Some(offsets) = superblock.layout.label_offsets() else { return Ok(()) };
    if params.log_bytes.is_none() {
        return Err(RecoveryError::LogMissing);
    }
    if params.log_bytes < superblock.layout.log_bytes() {
        return Err(RecoveryError::ForeignLog);
    }
    sync_before_reading(disk, Device::Log).await?;
    let labels = disk.read_all(&offsets.map(|offset| (offset, CELL_BYTES))).await;
    if let [Err(error), Err(_)] = labels[..] {
        return Err(error.into());
    }
    let owner = labels.iter().flatten().find_map(|label| parse_label(label));
    if owner == Some(superblock.identity) { Ok(()) } else { Err(RecoveryError::ForeignLog) }
}

/// Returns the newest valid superblock and its raw bytes, after checking it against `params`.
async fn find_superblock(
    disk: &Disk,
    params: &Params,
) -> Result<(Superblock, Bytes), RecoveryError> {
    let copies = disk.read_all(&both_ends(0, params.device_bytes)).await;
    let mut best: Option<(Superblock, Bytes)> = None;
    let mut damaged = false;
    for copy in copies {
        let Ok(image) = copy else {
            damaged = true;
            continue;
        };
        match Superblock::parse(&image) {
            Parsed::Valid(sb) if best.as_ref().is_none_or(|b| b.0.generation < sb.generation) => {
                best = Some((sb, image));
            }
            Parsed::Newer { major, incompat } => {
                return Err(RecoveryError::Newer { incompat, major });
            }
            Parsed::Obsolete { major, minor } => {
                return Err(RecoveryError::Obsolete { major, minor });
            }
            Parsed::Damaged => damaged = true,
            Parsed::Valid(_) | Parsed::None => {}
        }
    }
    let error = if damaged { RecoveryError::DamagedSuperblock } else { RecoveryError::NoStore };
    let (superblock, image) = best.ok_or(error)?;
    let identity = &superblock.identity;
    if identity.cluster_id != params.cluster_id {
        return Err(RecoveryError::ForeignCluster { found: identity.cluster_id });
    }
    if params.disk.is_some_and(|disk| disk != identity.disk) {
        return Err(RecoveryError::OtherDisk { found: identity.disk });
    }
    let need_bytes = superblock.layout.device_cells * CELL_BYTES;
    if params.device_bytes < need_bytes {
        return Err(RecoveryError::DeviceTooSmall { need_bytes });
    }
    Ok((superblock, image))
}

/// Checks that neither log is shorter than the other one recorded, and that the metadata log reaches
/// `meta_end`, up to which the root may reflect it.
fn find_short_log(
    meta: &scan::ScanResult,
    data: &scan::ScanResult,
    meta_end: u64,
) -> Option<Damage> {
    let meta_seen = data.other_head.max(meta_end);
    if data.end.lsn < meta.other_head {
        Some(Damage::DataLogShort { end: data.end.lsn, seen: meta.other_head })
    } else if meta.end.lsn < meta_seen {
        Some(Damage::MetaLogShort { end: meta.end.lsn, seen: meta_seen })
    } else {
        None
    }
}
