//! Reads the cluster state on a disk whose store is being opened. A recovery may start from it, and a
//! recovered cluster compares it with its own (docs/internals/protocol.md, rules 38 and 39).

use shoal_keys::Key;
use shoal_meta::state::{ClusterState, NewerDisk};
use shoal_store::MapOrder;
use shoal_types::DiskId;

use super::state_backup;
use crate::disk::DiskFile;
use crate::threads::meta::{MetaHandle, MetaMessage};

/// The cluster state on one disk.
pub(super) struct DiskState {
    disk: DiskId,
    state: Option<Box<ClusterState>>,
    /// Its version, which is known even if the state itself cannot be read.
    version: Option<MapOrder>,
}

impl DiskState {
    /// Reads the state of this `version`, and offers it for recoveries. Blocks.
    pub fn read(
        (disk, file): (DiskId, &DiskFile),
        version: Option<MapOrder>,
        keys: &[Key],
        meta: &MetaHandle,
    ) -> Self {
        let state = state_backup::read_open_disk(file, keys).ok();
        if state.is_some() || version.is_none() {
            meta.send(MetaMessage::DiskRead { disk, state: state.clone() });
        }
        Self { disk, state, version }
    }

    /// Checks that the store may report to the cluster. The error is a text for the operator.
    pub fn check(&self, meta: &MetaHandle) -> Result<(), String> {
        let check = |cluster: &ClusterState| match (&self.state, self.version) {
            (Some(saved), _) => cluster.check_late_disk(self.disk, saved),
            (None, Some(version)) => cluster.check_unreadable_disk(self.disk, version.index),
            (None, None) => Ok(()),
        };
        meta.read(check).unwrap_or(Ok(())).map_err(|reason| describe(&reason))
    }
}

fn describe(reason: &NewerDisk) -> String {
    let extra = match reason {
        NewerDisk::Changed(_) => "delete and purge those volumes, ",
        _ => "",
    };
    format!(
        "{reason}; it is left unchanged: {extra}continue from its state with 'shoal cluster recover \
         --from-disks', or wipe it ('shoal rescue' can copy its data first)"
    )
}
