//! Tracks which volumes have lost a change by the operator's review of a recovery (rules 37 to 39).
//!
//! Such a volume is *forfeited*: at the recovery, each of its sectors may fall back as far as the
//! survivor's state, as `cluster finish-recovery` warns. That does not apply to a volume whose change
//! was saved by a newer state.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::head::Chain;
use shoal_meta::state::{ClusterState, Volume};
use shoal_types::{HeadEpoch, LayerId, LineageId, VolumeId};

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
    /// For each recovery, the volumes of which it has missed a change.
    missed: Vec<BTreeSet<VolumeId>>,
    /// The log index of each observed state, with its logical time.
    commits: Vec<(u64, u64)>,
    /// The logical time of the first commit that the newest recovery has missed.
    missed_since: Option<u64>,
    /// The incarnation and the log index of a state whose volumes differ from the survivor's.
    newer_state: Option<(u32, u64)>,
    /// The state that each peer had last: its boot ID, the incarnation and the log index.
    last_states: BTreeMap<u64, (u64, u32, u64)>,
    /// The head epoch of each volume that the newest state holds back.
    held: BTreeMap<VolumeId, HeadEpoch>,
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
    pub fn observe(&mut self, state: &ClusterState, is_recovery: bool, now: u64) {
        self.commits.push((state.index(), now));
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
        if let Some(missed) = self.missed.last_mut() {
            missed.extend(before.keys().filter(|id| shapes.get(id) != before.get(id)));
        }
        *index = state.index();
        *before = shapes;
        let dropped = state.volumes().values().flat_map(|volume| &volume.tree.dropped);
        dropped.for_each(|layer| _ = self.unknown_layers.remove(&layer.id));
    }

    pub fn note_rollback(&mut self, index: u64, volume: VolumeId) {
        self.changes.push((index, volume));
    }

    /// Returns the volume and all that it has ever descended from.
    pub fn sources(&self, volume: VolumeId) -> impl Iterator<Item = VolumeId> {
        std::iter::successors(Some(volume), |id| self.parents.get(id).copied())
    }

    /// Returns for each recovery whether it has lost a change of the volume, or of one that it descends
    /// from.
    pub fn missed_by_each_recovery(&self, volume: VolumeId, cx: &Context) -> Vec<bool> {
        let has_missed = |missed: &BTreeSet<VolumeId>| {
            cx.plan.reviews_recoveries && self.sources(volume).any(|id| missed.contains(&id))
        };
        self.missed.iter().map(has_missed).collect()
    }

    pub fn is_forfeited(&self, volume: VolumeId, cx: &Context) -> bool {
        self.missed_by_each_recovery(volume, cx).contains(&true)
    }

    pub fn missed_since(&self) -> Option<u64> {
        self.missed_since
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
        let later = self.changes.iter().filter(|(index, _)| *index > applied);
        let mut missed: BTreeSet<VolumeId> = later.map(|(_, volume)| *volume).collect();
        if is_adoption && has_served {
            // The writes since the abandoned recovery may or may not remain.
            missed.extend(self.shapes.keys().chain(base.volumes().keys()));
        } else if is_adoption {
            self.missed.last_mut().expect("an adoption follows a recovery").clear();
        }
        cx.note(|| format!("the recovery misses changes of {missed:?}"));
        self.missed.push(missed);
        let newest = self.newest_of.get(&base.incarnation());
        let newer =
            newest.filter(|(index, shapes)| *index > base.index() && *shapes != shapes_of(base));
        self.newer_state = newer.map(|(index, _)| (base.incarnation(), *index));
        self.missed_since = self.commits.iter().find(|one| one.0 > applied).map(|(_, time)| *time);
        self.unknown_layers = unknown_layers;
        self.unknown_layers.retain(|layer, _| !self.dropped.contains(layer));
    }

    /// Checks that a peer does not order its stores to drop a layer that the recovery merely missed.
    pub fn check_may_forget(&self, peer: u64, layer: LayerId, cx: &mut Context) {
        if is_reviewing(peer, cx) && self.unknown_layers.contains_key(&layer) {
            cx.fail(format!("peer {peer} drops {layer} before the recovery is finished"));
        }
    }

    /// Checks that a peer with a newer state does not follow the unfinished recovery (rule 38).
    pub fn check_may_follow(&mut self, peer: u64, cx: &mut Context) {
        let Some((incarnation, index)) = self.newer_state else { return };
        let Some(state) = cx.nodes[peer].state() else { return };
        let boot_id = cx.peers[peer].boot_id;
        let last = self.last_states.insert(peer, (boot_id, state.incarnation(), state.index()));
        let is_newest = self.newest_of.keys().next_back() <= Some(&state.incarnation());
        let follows = is_newest && state.incarnation() > incarnation && state.review().is_some();
        if follows && last == Some((boot_id, incarnation, index)) {
            cx.fail(format!(
                "peer {peer} gives up its newer state before the recovery is finished"
            ));
        }
    }

    /// Checks that no volume that is held gets a head (rule 37). `peer` has the newest state.
    pub fn check_held_volumes(&mut self, peer: u64, is_recovery: bool, cx: &mut Context) {
        let state = cx.nodes[peer].state().expect("the peer has a state");
        let held = state.review().into_iter().flat_map(|review| &review.held);
        let held = held.filter_map(|id| Some((*id, state.volumes().get(id)?.head.epoch)));
        let before = std::mem::replace(&mut self.held, held.collect());
        let has_new_head = |(id, old): &(VolumeId, HeadEpoch)| {
            let is_owned = state.volumes().get(id).is_some_and(|one| one.head.owner.is_some());
            is_owned && self.held.get(id).is_some_and(|new| new > old)
        };
        if let Some((volume, _)) = before.into_iter().find(has_new_head)
            && !is_recovery
        {
            cx.fail(format!("volume {volume} gets a head although it is held"));
        }
    }

    /// Checks that no head is ordered to merge or flatten before the recovery is finished (rule 37).
    pub fn check_may_sweep(&self, peer: u64, chain: &Chain, cx: &mut Context) {
        if chain.sweep.is_some() && is_reviewing(peer, cx) {
            cx.fail(format!(
                "peer {peer} orders {:?} before the recovery is finished",
                chain.sweep
            ));
        }
    }

    /// Checks that no store is ordered to purge a layer before the recovery is finished (rule 37).
    pub fn check_may_purge(&self, peer: u64, cx: &mut Context) {
        if is_reviewing(peer, cx) {
            cx.fail(format!("peer {peer} purges a layer before the recovery is finished"));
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

fn is_reviewing(peer: u64, cx: &Context) -> bool {
    cx.read(peer, |state| state.review().is_some()) == Some(true)
}

fn shape_of(volume: &Volume) -> (VolumeId, Shape) {
    let parent = volume.parent.map(|parent| parent.volume);
    (volume.id, (volume.size_bytes, volume.lineage, parent, volume.is_active()))
}

fn shapes_of(state: &ClusterState) -> BTreeMap<VolumeId, Shape> {
    let has_data = |volume: &&Volume| volume.reader.is_none() && !volume.is_tombstone();
    state.volumes().values().filter(has_data).map(shape_of).collect()
}
