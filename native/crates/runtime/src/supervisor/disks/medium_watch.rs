//! Notices that the disk of a running store was enlarged, removed or formatted. Locks keep out only
//! this host's programs, and only on the same path: another host that sees the disk can still format it.
//!
//! Worker threads do the reading, because a disk may hang.

use std::collections::HashSet;

use shoal_store::{Device, Probe, probe};
use shoal_types::DiskId;

use super::discovery::is_same_store;
use super::store_entry::{Medium, StoreEntry};
use super::{DiskEvent, Stores};
use crate::disk::Shrinkage;
use crate::os::clock;
use crate::supervisor::Context;

/// The interval between two checks of a disk.
const CHECK_INTERVAL_MS: u64 = 10_000;

/// The result of one check.
pub struct MediumCheck {
    pub disk: DiskId,
    /// The disk that was read.
    pub medium: Medium,
    /// Another store has been formatted on the disk, or is being formatted.
    pub is_reformatted: bool,
    /// The disk's size in bytes, if it could be determined.
    pub device_bytes: Option<u64>,
    pub shrinkage: Option<Shrinkage>,
}

/// Why a store must be fenced.
pub(super) enum MediumFault {
    Reformatted,
    Shrunk(Shrinkage),
}

/// Schedules the checks, at most one at a time for each disk.
#[derive(Default)]
pub(super) struct MediumWatch {
    running: HashSet<DiskId>,
    next_ms: u64,
}

impl MediumWatch {
    /// Starts the checks that are due.
    pub fn tick(&mut self, context: &Context, stores: &Stores) {
        let now_ms = clock::now_ms();
        if now_ms < self.next_ms {
            return;
        }
        self.next_ms = now_ms + CHECK_INTERVAL_MS;
        for medium in stores.iter().filter_map(|(_, entry)| entry.watched_medium().cloned()) {
            if self.running.insert(medium.identity.disk) {
                context.spawn("check-disk", move || DiskEvent::MediumChecked(check(medium)));
            }
        }
    }

    /// Records the size that a check found. Returns why its store must be fenced, if it must.
    pub fn finish(&mut self, check: &MediumCheck, stores: &mut Stores) -> Option<MediumFault> {
        self.running.remove(&check.disk);
        // The store may have been closed during the check.
        let watched = stores.get(check.disk).and_then(StoreEntry::watched_medium)?;
        if let Some(shrinkage) = check.shrinkage
            && watched.file.ptr_eq(&check.medium.file)
        {
            return Some(MediumFault::Shrunk(shrinkage));
        }
        let sizes = stores.sizes_of(&check.medium)?;
        sizes.device = check.device_bytes.unwrap_or(sizes.device);
        check.is_reformatted.then_some(MediumFault::Reformatted)
    }
}

/// A superblock that is merely corrupt or unreadable is left to the scrub, which rewrites it.
fn check(medium: Medium) -> MediumCheck {
    let file = medium.file.upgrade();
    let first_cell = file.as_ref().and_then(|file| file.read_cell(0).ok());
    let is_reformatted = match first_cell.map(|cell| probe(&cell, &[])) {
        Some(Probe::Shoal(found)) => !is_same_store(&found.identity, &medium.identity),
        Some(Probe::Unfinished | Probe::Log(_)) => true,
        _ => false,
    };
    let shrinkage = file.as_ref().and_then(|file| {
        let of_disk = file.shrinkage(Device::Data, medium.sizes.store);
        of_disk.or_else(|| file.shrinkage(Device::Log, medium.sizes.log))
    });
    let device_bytes = file.and_then(|file| file.current_size().ok());
    MediumCheck { disk: medium.identity.disk, medium, is_reformatted, device_bytes, shrinkage }
}
