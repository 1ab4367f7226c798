//! Tracks which volumes have lost a change by the operator's review of a recovery (rules 37 to 39).
//!
//! Such a volume is *forfeited*: each sector may hold any value that it or an ancestor has had, as
//! `cluster finish-recovery` warns. All checks still apply to the other volumes, and to one whose
//! change was saved by a newer state.

use std::collections::{BTreeMap, BTreeSet};

use shoal_meta::state::{ClusterState, Volume};
use shoal_types::{LayerId, LineageId, VolumeId};

use crate::context::Context;

/// The size, the lineage and the parent of a volume, and whether it is active.
type Shape = (u64, LineageId, Option<VolumeId>, bool);

#[derive(Debug, Default)]
pub struct Review {
    shapes: BTreeMap<VolumeId, Shape>,
    /// For each incarnation, the log index and the shapes of its newest state.
    newest_of: BTreeMap<u32, (u64, BTreeMap<VolumeId, Shape>)>,
    /// The volumes whose shape changed or that were rolled back, each with a log index at or after
    /// that.
    changes: Vec<(u64, VolumeId)>,
    /// The parent that each clone has had.
    parents: BTreeMap<VolumeId, VolumeId>,
    /// The volumes of which the newest recovery has missed a change.
    missed: BTreeSet<VolumeId>,
    forfeited: BTreeSet<VolumeId>,
    /// The highest ID that any volume has had.
    volume_max: u64,
    /// The layers of the last committed state that the newest recovery does not know, each with its
    /// volume. They are removed when the operator deletes that volume.
    unknown_layers: BTreeMap<LayerId, VolumeId>,
    /// The layers that were dropped outside a review. A recovery from an older state may list them
    /// again.
    dropped: BTreeSet<LayerId>,
}

impl Review {
    /// Records how the volumes of a newly committed state differ from those of the previous one.
    pub fn observe(&mut self, state: &ClusterState, is_recovery: bool) {
        let newest_id = state.volumes().keys().next_back().map_or(0, |id| id.0);
        self.volume_max = self.volume_max.max(newest_id);
        let shapes = shapes_of(state);
        self.newest_of.insert(state.incarnation(), (state.index(), shapes.clone()));
        self.parents.extend(shapes.iter().filter_map(|(id, shape)| Some((*id, shape.2?))));
        let ids = shapes.keys().chain(self.shapes.keys());
        let changed = ids.filter(|id| !is_recovery && shapes.get(id) != self.shapes.get(id));
        self.changes.extend(changed.map(|id| (state.index(), *id)).collect::<Vec<_>>());
        self.shapes = shapes;
        let is_deleted = |id: &VolumeId| state.volumes().get(id).is_some_and(Volume::is_tombstone);
        self.unknown_layers.retain(|_, volume| !is_deleted(volume));
        if state.review().is_none() {
            let dropped = state.volumes().values().flat_map(|volume| &volume.tree.dropped);
            self.dropped.extend(dropped.map(|layer| layer.id));
        }
    }

    /// Records the changes that the former voters have committed after a recovery, before they
    /// learned of it.
    pub fn observe_superseded(&mut self, state: &ClusterState) {
        let newest = self.newest_of.get_mut(&state.incarnation());
        let Some((index, before)) = newest.filter(|(index, _)| *index < state.index()) else {
            return;
        };
        let shapes = shapes_of(state);
        self.missed.extend(before.keys().filter(|id| shapes.get(id) != before.get(id)));
        *index = state.index();
        *before = shapes;
        let dropped = state.volumes().values().flat_map(|volume| &volume.tree.dropped);
        dropped.for_each(|layer| _ = self.unknown_layers.remove(&layer.id));
    }

    pub fn note_rollback(&mut self, index: u64, volume: VolumeId) {
        self.changes.push((index, volume));
    }

    /// Returns the volume and all that it has ever descended from.
    fn sources(&self, volume: VolumeId) -> impl Iterator<Item = VolumeId> {
        std::iter::successors(Some(volume), |id| self.parents.get(id).copied())
    }

    fn has_lost_change(&self, volume: VolumeId) -> bool {
        self.sources(volume).any(|id| self.forfeited.contains(&id) || self.missed.contains(&id))
    }

    /// Returns whether the volume, or one that it descends from, has lost a change in a recovery.
    pub fn is_forfeited(&self, volume: VolumeId, cx: &Context) -> bool {
        cx.plan.reviews_recoveries && self.has_lost_change(volume)
    }

    /// Returns whether `other` is the volume itself, or one that it descends from.
    pub fn may_inherit_from(&self, volume: VolumeId, other: VolumeId) -> bool {
        self.sources(volume).any(|source| source == other)
    }

    /// Determines what a recovery from `base` misses. The survivor knew its entries up to `applied` to
    /// be committed.
    pub fn assess_missed_changes(
        &mut self,
        base: &ClusterState,
        applied: u64,
        is_adoption: bool,
        cx: &mut Context,
    ) {
        let has_served = cx.newest(|state| state.inventory().is_open) != Some(true);
        let volumes = cx.committed.layers.iter();
        let live = volumes.flat_map(|(id, layers)| layers.iter().map(|layer| (*layer, *id)));
        let is_known = |layer: &LayerId| base.volumes().values().any(|v| v.tree.stores(*layer));
        let unknown_layers = live.filter(|(layer, _)| !is_known(layer)).collect();
        let earlier = std::mem::take(&mut self.missed);
        if !is_adoption {
            self.forfeited.extend(earlier);
        } else if has_served {
            // The writes since the abandoned recovery may or may not remain.
            self.forfeited.extend(self.shapes.keys().chain(base.volumes().keys()));
        }
        let later = self.changes.iter().filter(|(index, _)| *index > applied);
        self.missed = later.map(|(_, volume)| *volume).collect();
        self.unknown_layers = unknown_layers;
        self.unknown_layers.retain(|layer, _| !self.dropped.contains(layer));
        let (missed, forfeited) = (&self.missed, &self.forfeited);
        cx.note(|| format!("missed {missed:?}, forfeited {forfeited:?}"));
    }

    /// Checks that a peer does not order its stores to drop a layer that the recovery merely missed.
    pub fn check_may_forget(&self, peer: u64, layer: LayerId, cx: &mut Context) {
        let is_reviewing = cx.read(peer, |state| state.review().is_some()) == Some(true);
        if is_reviewing && self.unknown_layers.contains_key(&layer) {
            cx.fail(format!("peer {peer} drops {layer} before the recovery is finished"));
        }
    }

    /// Checks that the recovery reuses no volume ID. A new volume would find the old one's blocks.
    pub fn check_ids_are_new(&self, recovered: &ClusterState, cx: &mut Context) {
        let (next, had) = (recovered.counters().volume + 1, self.volume_max);
        if next <= had {
            cx.fail(format!("volume IDs are reused: the next is {next}, but {had} existed"));
        }
    }
}

fn shape_of(volume: &Volume) -> (VolumeId, Shape) {
    let parent = volume.parent.map(|parent| parent.volume);
    (volume.id, (volume.size_bytes, volume.lineage, parent, volume.is_active()))
}

fn shapes_of(state: &ClusterState) -> BTreeMap<VolumeId, Shape> {
    let has_data = |volume: &&Volume| volume.reader.is_none() && !volume.is_tombstone();
    state.volumes().values().filter(has_data).map(shape_of).collect()
}
