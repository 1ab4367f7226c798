//! Remembers the disks for which the operator has given `--allow-data-loss` (docs/internals/protocol.md,
//! rule 39). The requests record them, and the threads that open stores look them up. A consent ends with
//! this process or the next recovery.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, PoisonError};

use shoal_types::DiskId;

/// Pairs of a disk and an incarnation of the cluster. Clones share them.
#[derive(Clone, Default)]
pub struct LossConsents(Arc<Mutex<HashSet<(DiskId, u32)>>>);

impl LossConsents {
    pub fn grant(&self, disk: DiskId, incarnation: u32) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert((disk, incarnation));
    }

    pub fn covers(&self, disk: DiskId, incarnation: u32) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).contains(&(disk, incarnation))
    }
}
