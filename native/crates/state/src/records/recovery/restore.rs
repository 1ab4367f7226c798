//! The progress of `cluster recover --from-disks`, which `apply/recovery/restore.rs` records.

use std::collections::BTreeSet;

use shoal_types::{DiskId, PeerId};

use super::retired::RestoredEpochs;
use crate::codec::{Retired, codec_struct};

/// The progress of a restore from disks. It is empty in normal operation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreProgress {
    /// Disks that no peer has reported yet.
    pub missing: BTreeSet<DiskId>,
    /// Peers of the old cluster. Each is removed when it no longer owns a disk.
    pub lost_peers: BTreeSet<PeerId>,
    pub(crate) retired: Retired<RestoredEpochs>,
}

impl RestoreProgress {
    pub(crate) fn forget_disk(&mut self, disk: DiskId) {
        self.missing.remove(&disk);
    }
}

codec_struct!(RestoreProgress { missing, lost_peers, retired });
