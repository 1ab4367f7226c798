//! Applies the command that changes the labels of a volume or a snapshot.

use std::collections::BTreeMap;

use shoal_types::{SnapshotId, VolumeId};

use super::volumes::check_volume_labels;
use crate::state::{Applied, ClusterState, Outcome};

impl ClusterState {
    pub(in crate::state) fn set_labels(
        &mut self,
        id: VolumeId,
        snapshot: Option<SnapshotId>,
        changes: &BTreeMap<String, Option<String>>,
    ) -> Outcome {
        let mut labels = match snapshot {
            Some(snapshot) => self.sealed_or_kept(id, snapshot)?.labels.clone(),
            None => self.changeable(id)?.labels.clone(),
        };
        for (key, value) in changes {
            match value {
                Some(value) => labels.insert(key.clone(), value.clone()),
                None => labels.remove(key),
            };
        }
        check_volume_labels(&labels)?;
        let volume = self.volume_mut(id);
        match volume.tree.snapshots.iter_mut().find(|one| Some(one.id) == snapshot) {
            Some(snapshot) => snapshot.labels = labels,
            None => volume.labels = labels,
        }
        Ok(Applied::Done)
    }
}
