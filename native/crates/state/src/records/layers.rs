//! The layers and snapshots of one volume (`docs/internals/snapshots.md`).
//!
//! [`LayerTree`] owns both and keeps them consistent: every snapshot names a layer, every layer but
//! the root has a base, and a layer that nothing depends on is dropped.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use shoal_types::{ChainEpoch, DiskId, LayerId, LayerSet, SnapshotId, VolumeId};
use ts_rs::TS;

use crate::codec::{codec_enum, codec_struct};
use crate::hex::SnapshotIdentity;

/// The layers of a volume, and the snapshots that name them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct LayerTree {
    /// The layers by ascending ID, beginning with the root. A snapshot reader has none.
    pub layers: Vec<Layer>,
    /// The layer that receives writes.
    pub top: LayerId,
    /// Incremented whenever a snapshot is removed or a layer is dropped (rule S8).
    pub epoch: ChainEpoch,
    /// The snapshots by ascending ID.
    pub snapshots: Vec<Snapshot>,
    /// The layers that are no longer used, until every disk has purged them.
    pub dropped: Vec<DroppedLayer>,
}

/// The blocks that were written between two snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct Layer {
    /// Higher than the ID of the base.
    pub id: LayerId,
    /// The layer that supplies the blocks which this one lacks; absent for the root.
    pub base: Option<LayerId>,
}

/// A layer whose blocks are being freed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct DroppedLayer {
    /// The ID of the layer.
    pub id: LayerId,
    /// The disks that have yet to purge it.
    pub purge: BTreeSet<DiskId>,
}

/// The content of a volume at one instant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[ts(rename = "SnapshotRecord")]
pub struct Snapshot {
    /// Assigned at creation, and never reused.
    pub id: SnapshotId,
    /// Equal only for a snapshot and the copies that were received from it.
    pub identity: SnapshotIdentity,
    /// The name of the snapshot, which is unique among the volume's snapshots that are not deleted.
    pub name: String,
    /// The highest layer of the snapshot. A merge replaces it by its base.
    pub layer: LayerId,
    /// The size that the volume had.
    pub size_bytes: u64,
    /// When the snapshot was requested, in ms of cluster time.
    pub created_ms: u64,
    /// The ID of the first snapshot that was taken at the same instant.
    pub group: SnapshotId,
    /// Whether the snapshot can be used.
    pub state: SnapshotState,
    /// When the snapshot is deleted automatically, in ms of cluster time.
    pub expires_ms: Option<u64>,
    /// Until this cluster time, in ms, neither the snapshot nor its volume can be deleted.
    pub locked_until_ms: Option<u64>,
    /// The interval of the schedule that took the snapshot and will delete it.
    pub schedule_ms: Option<u64>,
    /// Metadata by key, set by the operator or a volume driver.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
}

/// The life cycle state of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum SnapshotState {
    /// The snapshot's group is being taken. The snapshot is removed if the group is aborted.
    Pending,
    /// The snapshot never changes, and can be read and cloned.
    Sealed,
    /// The snapshot was deleted, and stays only for the clones that depend on it.
    Deleted,
}

/// The snapshot from which a volume reads the blocks that it lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[ts(rename = "ParentRecord")]
pub struct Parent {
    /// The volume that owns the snapshot.
    pub volume: VolumeId,
    /// The snapshot.
    pub snapshot: SnapshotId,
    /// Whether its blocks are being copied, after which the volume has no parent.
    pub is_flattening: bool,
}

impl LayerTree {
    /// Returns a tree that consists of its root.
    pub fn new(root: LayerId) -> Self {
        Self { layers: vec![Layer { id: root, base: None }], top: root, ..Self::default() }
    }

    /// Returns the lowest layer. It stays for as long as the volume exists.
    pub fn root(&self) -> Option<LayerId> {
        self.layers.first().map(|layer| layer.id)
    }

    /// Iterates over the layers in use, in ascending order.
    pub fn live(&self) -> impl DoubleEndedIterator<Item = LayerId> + '_ {
        self.layers.iter().map(|layer| layer.id)
    }

    /// Iterates over every layer that a store may hold: those in use, then the dropped ones.
    pub fn stored(&self) -> impl DoubleEndedIterator<Item = LayerId> + '_ {
        self.live().chain(self.dropped.iter().map(|layer| layer.id))
    }

    /// Returns whether the layer is in use or dropped.
    pub fn stores(&self, id: LayerId) -> bool {
        self.layer(id).is_some() || self.dropped.iter().any(|layer| layer.id == id)
    }

    /// Returns the layer with this ID if it is in use.
    pub fn layer(&self, id: LayerId) -> Option<&Layer> {
        self.layers.binary_search_by_key(&id, |layer| layer.id).ok().map(|at| &self.layers[at])
    }

    /// Returns the snapshot with this ID, in any state.
    pub fn snapshot(&self, id: SnapshotId) -> Option<&Snapshot> {
        self.snapshots.binary_search_by_key(&id, |one| one.id).ok().map(|at| &self.snapshots[at])
    }

    /// Iterates over the snapshots that can be used, oldest first.
    pub fn sealed(&self) -> impl Iterator<Item = &Snapshot> {
        self.snapshots.iter().filter(|one| one.state == SnapshotState::Sealed)
    }

    /// Returns a snapshot that is being taken. All of those belong to one group and one layer.
    pub fn pending(&self) -> Option<&Snapshot> {
        self.snapshots.last().filter(|one| one.state == SnapshotState::Pending)
    }

    /// Iterates from `layer` down to the root.
    pub fn down_from(&self, layer: LayerId) -> impl Iterator<Item = LayerId> + '_ {
        let layers = std::iter::successors(self.layer(layer), |one| self.layer(one.base?));
        layers.map(|one| one.id)
    }

    /// Returns `layer` and the layers below it, without other branches or dropped layers (rule S1).
    pub fn chain(&self, layer: LayerId) -> LayerSet {
        let mut all: BTreeMap<LayerId, bool> = self.stored().map(|id| (id, false)).collect();
        all.extend(self.down_from(layer).map(|id| (id, true)));
        LayerSet::select(all)
    }

    /// Returns the next merge as (upper, lower). The lower layer has no snapshot and one child. The
    /// lowest such layer comes first, so that no block is moved twice.
    pub fn next_merge(&self) -> Option<(LayerId, LayerId)> {
        if self.layers.len() < 2 {
            return None;
        }
        let named = self.named();
        let children = self.children();
        children.into_iter().find_map(|(lower, children)| match children[..] {
            [upper] if !named.contains(&lower) => Some((upper, lower)),
            _ => None,
        })
    }

    /// Returns whether `upper` may be merged into `lower`.
    pub(crate) fn can_merge(&self, upper: LayerId, lower: LayerId) -> bool {
        !self.named().contains(&lower) && self.children().get(&lower) == Some(&vec![upper])
    }

    /// Puts a new top layer on `base`. Its ID must be the highest.
    pub(crate) fn push_top(&mut self, id: LayerId, base: LayerId) {
        self.layers.push(Layer { id, base: Some(base) });
        self.top = id;
    }

    /// Drops all layers of a tree without snapshots, and begins again with the empty layer `root`,
    /// whose ID must be the highest.
    pub(crate) fn replace_root(&mut self, root: LayerId, purge: &Disks) {
        shoal_types::invariant!(self.snapshots.is_empty(), "a snapshot needs the old root");
        self.layers.push(Layer { id: root, base: None });
        self.top = root;
        self.prune(purge);
    }

    /// Replaces `upper` by its base, which now holds its blocks.
    pub(crate) fn merge(&mut self, upper: LayerId, lower: LayerId, purge: &Disks) {
        let replace = |id: &mut LayerId| *id = if *id == upper { lower } else { *id };
        self.layers.iter_mut().filter_map(|layer| layer.base.as_mut()).for_each(replace);
        self.snapshots.iter_mut().for_each(|snapshot| replace(&mut snapshot.layer));
        replace(&mut self.top);
        self.prune(purge);
    }

    /// Drops the layers that neither the top layer nor any snapshot depends on, and raises the
    /// chain epoch. Call it whenever a snapshot was removed.
    pub(crate) fn prune(&mut self, purge: &Disks) {
        let mut needed = self.named();
        needed.insert(self.top);
        for layer in self.layers.iter().rev() {
            if needed.contains(&layer.id) {
                needed.extend(layer.base);
            } else if !purge.is_empty() {
                self.dropped.push(DroppedLayer { id: layer.id, purge: purge.clone() });
            }
        }
        self.layers.retain(|layer| needed.contains(&layer.id));
        self.epoch = self.epoch.next();
    }

    /// Calls `change` for each dropped layer, to edit the set of disks that must still purge it.
    /// Removes the layers whose set is then empty.
    pub(crate) fn update_purges(&mut self, mut change: impl FnMut(LayerId, &mut Disks)) {
        self.dropped.retain_mut(|layer| {
            change(layer.id, &mut layer.purge);
            !layer.purge.is_empty()
        });
    }

    /// Checks the order and the references on which the other methods rely.
    pub(crate) fn is_valid(&self) -> bool {
        let is_based = |(at, layer): (usize, &Layer)| match layer.base {
            Some(base) => base < layer.id && self.layer(base).is_some(),
            None => at == 0,
        };
        self.layers.is_sorted_by(|one, next| one.id < next.id)
            && self.snapshots.is_sorted_by(|one, next| one.id < next.id)
            && self.layers.iter().enumerate().all(is_based)
            && self.named().iter().chain([&self.top]).all(|id| self.layer(*id).is_some())
    }

    fn named(&self) -> BTreeSet<LayerId> {
        self.snapshots.iter().map(|snapshot| snapshot.layer).collect()
    }

    fn children(&self) -> BTreeMap<LayerId, Vec<LayerId>> {
        let mut children = BTreeMap::<LayerId, Vec<LayerId>>::new();
        for (id, base) in self.layers.iter().filter_map(|layer| Some((layer.id, layer.base?))) {
            children.entry(base).or_default().push(id);
        }
        children
    }
}

type Disks = BTreeSet<DiskId>;

codec_struct!(LayerTree { layers, top, epoch, snapshots, dropped });
codec_struct!(Layer { id, base });
codec_struct!(DroppedLayer { id, purge });
codec_struct!(Snapshot {
    id,
    identity,
    name,
    layer,
    size_bytes,
    created_ms,
    group,
    state,
    expires_ms,
    locked_until_ms,
    schedule_ms,
    labels,
});
codec_enum!(SnapshotState: u8 { 1 => Pending, 2 => Sealed, 3 => Deleted });
codec_struct!(Parent { volume, snapshot, is_flattening });
