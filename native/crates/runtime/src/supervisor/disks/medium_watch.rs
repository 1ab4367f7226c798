//! Notices that the disk of a running store was enlarged, has shrunk or was removed. The store's thread
//! checks the contents.
//!
//! Worker threads ask for the sizes, because the server of a file may hang.

use std::collections::HashSet;

use shoal_store::Device;
use shoal_types::DiskId;

use super::store_entry::Medium;
use super::{DiskEvent, Stores};
use crate::disk::Shrinkage;
use crate::os::clock;
use crate::supervisor::Context;

/// The interval between two checks of a disk.
const CHECK_INTERVAL_MS: u64 = 10_000;

/// The result of one check.
pub struct SizeCheck {
    pub medium: Medium,
    /// The disk's size in bytes, if it could be determined.
    pub device_bytes: Option<u64>,
    pub shrinkage: Option<Shrinkage>,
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
        for medium in stores.media() {
            if self.running.insert(medium.identity.disk) {
                context.spawn("check-disk", move || DiskEvent::SizeChecked(check(medium)));
            }
        }
    }

    /// Records the size that a check found. Returns the shrinkage of a store that must be fenced.
    pub fn finish(&mut self, check: &SizeCheck, stores: &mut Stores) -> Option<Shrinkage> {
        self.running.remove(&check.medium.identity.disk);
        // The store may have been closed during the check.
        let sizes = stores.sizes_of(&check.medium)?;
        sizes.device = check.device_bytes.unwrap_or(sizes.device);
        check.shrinkage
    }
}

fn check(medium: Medium) -> SizeCheck {
    let file = medium.file.upgrade();
    let shrinkage = file.as_ref().and_then(|file| {
        let of_disk = file.shrinkage(Device::Data, medium.sizes.store);
        of_disk.or_else(|| file.shrinkage(Device::Log, medium.sizes.log))
    });
    let device_bytes = file.and_then(|file| file.current_size().ok());
    SizeCheck { medium, device_bytes, shrinkage }
}
