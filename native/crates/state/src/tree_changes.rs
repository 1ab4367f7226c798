//! Shortens a delta to the snapshots and layers that have changed, so that the cost of changing a
//! volume does not grow with the number of its snapshots.

use std::collections::BTreeMap;

use serde::Serialize;
use shoal_types::{LayerId, SnapshotId, VolumeId};
use ts_rs::TS;

use crate::{LayerTree, RowLog, StateChanges};

/// What has left the tree of a volume.
#[derive(Clone, Debug, Default, Serialize, TS)]
pub struct TreeRemovals {
    /// The snapshots that no longer exist.
    pub snapshots: Vec<SnapshotId>,
    /// The layers that no longer exist.
    pub layers: Vec<LayerId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum TreeRow {
    Snapshot(SnapshotId),
    Layer(LayerId),
}

/// The snapshots and layers that were added, changed or removed last. It is not part of the snapshot.
#[derive(Clone, Debug, Default)]
pub struct TreeLog(RowLog<(VolumeId, TreeRow)>);

impl TreeLog {
    /// Records how the log entry `index` has changed the tree of a volume.
    pub fn record(&mut self, index: u64, volume: VolumeId, old: &LayerTree, new: &LayerTree) {
        for (one, other) in [(old, new), (new, old)] {
            for id in differing(&one.snapshots, &other.snapshots, |snapshot| snapshot.id) {
                self.0.mark((volume, TreeRow::Snapshot(id)));
            }
            for id in differing(&one.layers, &other.layers, |layer| layer.id) {
                self.0.mark((volume, TreeRow::Layer(id)));
            }
        }
        self.0.commit(index);
    }

    /// Drops the snapshots and layers that have not changed after `index` from the volumes of a
    /// delta. It leaves the delta whole if the log does not reach back that far.
    pub fn shorten(&self, changes: &mut StateChanges, index: u64) {
        let Some(rows) = self.0.after(index) else { return };
        let mut removals = BTreeMap::<VolumeId, TreeRemovals>::new();
        for volume in changes.volumes.iter_mut().map(|view| &mut view.volume) {
            let (id, tree) = (volume.id, &mut volume.tree);
            tree.snapshots.retain(|one| rows.contains(&(id, TreeRow::Snapshot(one.id))));
            tree.layers.retain(|one| rows.contains(&(id, TreeRow::Layer(one.id))));
            let removed = removals.entry(id).or_default();
            let own = rows.range((id, TreeRow::Snapshot(SnapshotId(0)))..);
            for &(_, row) in own.take_while(|(owner, _)| *owner == id) {
                match row {
                    TreeRow::Snapshot(id) if tree.snapshot(id).is_none() => {
                        removed.snapshots.push(id)
                    }
                    TreeRow::Layer(id) if tree.layer(id).is_none() => removed.layers.push(id),
                    _ => {}
                }
            }
        }
        changes.tree_removals = Some(removals.into_iter().collect());
    }
}

/// Returns the IDs of the rows that `others` lacks or has in another form. Both are sorted by ID.
fn differing<T: PartialEq, K: Ord>(rows: &[T], others: &[T], id: impl Fn(&T) -> K) -> Vec<K> {
    let mut others = others.iter().peekable();
    let differs = |row: &&T| {
        while others.next_if(|other| id(other) < id(row)).is_some() {}
        others.peek() != Some(row)
    };
    rows.iter().filter(differs).map(&id).collect()
}
