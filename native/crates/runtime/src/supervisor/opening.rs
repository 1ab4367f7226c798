//! From a disk to a store that may serve: found, believed by the cluster, begun, announced.

use std::path::Path;

use shoal_store::{Budget, Params, Probe, RecoveredStore, RecoveryError, RecoveryStats, Store};
use shoal_types::{DiskId, PgId};

use super::announce::{Standing, announce, ask, tell_copies};
use super::log_marks::LogMarks;
use super::stores::{fail, lose};
use super::{Inlet, rebuild, restore};
use crate::disk::{DiskFile, probe_disk};
use crate::os::clock;
use crate::ring::Reactor;
use crate::threads::meta::MetaMessage;
use crate::threads::store as store_thread;

/// So long after the host's start the kernel may still find disks: until then A BLANK ONE THAT HAS THE NAME
/// of a store's disk may be another one, and is not taken for it.
const DISKS_COME_MS: u64 = 60_000;

/// A store that was found, on the thread that will serve it.
pub(super) struct Opened {
    pub file: DiskFile,
    pub found: RecoveredStore,
    pub figures: RecoveryStats,
    pub reactor: Reactor<crate::ring::Tag>,
}

/// One that may serve.
pub(super) struct Begun {
    pub file: DiskFile,
    pub store: Box<Store>,
    pub figures: RecoveryStats,
    pub reactor: Reactor<crate::ring::Tag>,
    pub is_fit: bool,
    /// Groups of which nothing that it holds counts.
    pub worthless: Vec<PgId>,
}

/// Why a store is not open.
pub(super) enum NotOpened {
    /// `again`: another try makes sense.
    Failed { reason: String, again: bool },
    /// Its metadata is: nothing on it can be trusted.
    Damaged { reason: String },
}

/// Open the disk and find its store.
pub(super) fn open(
    disk: DiskId,
    path: &Path,
    cluster_id: [u8; 16],
    budget: Budget,
    wake_fd: std::os::fd::RawFd,
) -> Result<Opened, NotOpened> {
    let again = |error: &dyn std::fmt::Display| NotOpened::Failed {
        reason: format!("{}: {error}", path.display()),
        again: true,
    };
    let file = DiskFile::open_when_free(path).map_err(|error| again(&error))?;
    let mut reactor =
        Reactor::new(store_thread::RING_ENTRIES, wake_fd).map_err(|error| again(&error))?;
    let params = Params {
        cluster_id,
        disk: Some(disk),
        device_bytes: file.size,
        start_id: crate::os::random::number(),
        budget,
    };
    let recovered =
        store_thread::recover(&file, params, &mut reactor).map_err(|error| again(&error))?;
    let (found, figures) = recovered.map_err(|error| {
        let reason = format!("{}: {error}", path.display());
        match error {
            RecoveryError::Damaged { .. } => NotOpened::Damaged { reason },
            // Wiped, or a format that was cut short. What holds anything else is not ours to take.
            RecoveryError::NoStore if is_blank(&file) => match clock::now_ms() < DISKS_COME_MS {
                true => NotOpened::Failed { reason, again: true },
                false => NotOpened::Damaged { reason },
            },
            // A disk that does not answer may come back.
            RecoveryError::Io(_) => NotOpened::Failed { reason, again: true },
            _ => NotOpened::Failed { reason, again: false },
        }
    })?;
    Ok(Opened { file, found, figures, reactor })
}

/// ORDER: the cluster says whether it is the newest state of this disk; only then it is written to; and
/// only when the cluster has heard of that it serves. `None`: it was said why it does not.
pub(super) fn begin(
    disk: DiskId,
    path: &Path,
    opened: Opened,
    marks: &LogMarks,
    inlet: &Inlet,
) -> Option<Begun> {
    let Opened { file, found, figures, mut reactor } = opened;
    let lost_writes = marks.shows_loss(disk, &found.identity().store_uuid, found.log_position());
    let mut standing = ask(disk, path, &found, lost_writes, inlet).recv().ok()?;
    if let Ok(Standing::Unheard) = standing {
        let heard = tell_copies(disk, &found, lost_writes, inlet).recv().ok()?;
        standing = match heard {
            Ok(()) => ask(disk, path, &found, lost_writes, inlet).recv().ok()?,
            Err(reason) => Err(reason),
        };
    }
    let is_fit = match standing {
        Ok(Standing::Fit) => true,
        Ok(Standing::Unfit) => false,
        Ok(Standing::Worthless) => {
            drop((file, found, reactor));
            rebuild::fill_anew(disk, path, inlet);
            return None;
        }
        Ok(Standing::Doubled(twins)) => {
            drop((file, found, reactor));
            twins.settle(inlet);
            return None;
        }
        Ok(Standing::Ahead) => {
            go_by_disk(disk, &file, inlet);
            return None;
        }
        // It was recovered once more meanwhile.
        Ok(Standing::Unheard) => {
            fail(inlet, disk, "the cluster was just recovered".to_owned(), true);
            return None;
        }
        Err(reason) => {
            fail(inlet, disk, reason, true);
            return None;
        }
    };
    let begun = store_thread::begin(&file, found, &mut reactor).map_err(|error| error.to_string());
    let store = match begun.and_then(|begun| begun.map_err(|error| error.to_string())) {
        Ok(store) => store,
        Err(reason) => {
            lose(inlet, disk, format!("{}: {reason}", path.display()), false);
            return None;
        }
    };
    let worthless = match announce(disk, &store, is_fit, inlet).recv().ok()? {
        Ok(worthless) => worthless,
        Err(reason) => {
            fail(inlet, disk, reason, true);
            return None;
        }
    };
    Some(Begun { file, store, figures, reactor, is_fit, worthless })
}

/// The disk's word counts, not that of the older copy by which this peer would decide. The process ends for
/// it, and begins anew with what the disk keeps.
fn go_by_disk(disk: DiskId, file: &DiskFile, inlet: &Inlet) {
    match restore::kept_on(file) {
        Ok(state) => inlet.go_on(move |supervisor| {
            supervisor.context.meta.send(MetaMessage::StaleLog { disk, state });
        }),
        Err(reason) => fail(inlet, disk, reason, true),
    }
}

fn is_blank(file: &DiskFile) -> bool {
    probe_disk(file).is_ok_and(|found| matches!(found, Probe::Empty | Probe::Unfinished))
}
