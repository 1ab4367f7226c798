//! The progress of `cluster recover --from-disks`, which `apply/recovery/restore.rs` records.

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::{DiskId, PeerId, PgEpoch, PgId};

use crate::codec::codec_struct;

/// The progress of a restore from disks. It is empty in normal operation. The fields from `index` on
/// belong to level 1 (`apply/recovery/first_level`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreProgress {
    /// Disks that no peer has reported yet.
    pub missing: BTreeSet<DiskId>,
    /// Peers of the old cluster. Each is removed when it no longer owns a disk.
    pub lost_peers: BTreeSet<PeerId>,
    /// The log index of the restored state.
    pub index: u64,
    /// The epoch of each PG in the restored state.
    pub base_epochs: BTreeMap<PgId, PgEpoch>,
    /// The epochs of returned stores that are newer than the restored state.
    pub newer_epochs: BTreeMap<PgId, BTreeMap<DiskId, PgEpoch>>,
}

impl RestoreProgress {
    /// Returns the epoch that `disk` had installed for `pg`, if it is newer than the restored
    /// state.
    pub fn newer_epoch(&self, pg: PgId, disk: DiskId) -> Option<PgEpoch> {
        self.newer_epochs.get(&pg)?.get(&disk).copied()
    }

    /// Returns the highest epoch that any returned store had installed for `pg`, if it is newer
    /// than the restored state.
    pub fn newest(&self, pg: PgId) -> Option<PgEpoch> {
        self.newer_epochs.get(&pg)?.values().max().copied()
    }

    pub(crate) fn forget_disk(&mut self, disk: DiskId) {
        self.missing.remove(&disk);
        for seen in self.newer_epochs.values_mut() {
            seen.remove(&disk);
        }
        if self.missing.is_empty() {
            self.base_epochs = Default::default();
            self.newer_epochs = Default::default();
        }
    }
}

codec_struct!(RestoreProgress { missing, lost_peers, index, base_epochs, newer_epochs });
