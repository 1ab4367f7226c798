//! The operator's review of a cluster recovery (rules 37 to 39): it adopts a newer state or finishes
//! the recovery. This module also tracks which volumes have lost a change by that choice.
//!
//! Such a volume is *forfeited*: each sector may hold any value that it or an ancestor has had, as
//! `cluster finish-recovery` warns. All checks still apply to the other volumes, and to one whose change was saved by a newer state.

use std::collections::{BTreeMap, BTreeSet};

use shoal_meta::state::{ClusterState, Command, Volume};
use shoal_types::{LayerId, LineageId, PeerId, VolumeId};

use crate::cluster::SimCluster;
use crate::cluster::services::sim_peer::Continuation;
use crate::cluster::services::{ServiceEvent, number_of};

/// The size, the lineage and the parent of a volume, and whether it is active.
type Shape = (u64, LineageId, Option<VolumeId>, bool);

#[derive(Debug, Default)]
pub struct Review {
    shapes: BTreeMap<VolumeId, Shape>,
    /// For each incarnation, the log index and the shapes of its newest state.
    newest_of: BTreeMap<u32, (u64, BTreeMap<VolumeId, Shape>)>,
    /// The volumes whose shape changed or that were rolled back, each with a log index at or after that.
    changes: Vec<(u64, VolumeId)>,
    /// The parent that each clone has had.
    parents: BTreeMap<VolumeId, VolumeId>,
    /// The volumes of which the newest recovery has missed a change.
    missed: BTreeSet<VolumeId>,
    forfeited: BTreeSet<VolumeId>,
    /// The newest incarnation whose review the operator has decided to finish.
    finishing: u32,
    /// Whether the operator has decided to adopt a newer state, and has not done so yet.
    is_adopting: bool,
    /// The layers of the last committed state that the newest recovery does not know, each with its
    /// volume. They are removed when the operator deletes that volume.
    unknown_layers: BTreeMap<LayerId, VolumeId>,
    /// The layers that were dropped outside a review. A recovery from an older state may list them again.
    dropped: BTreeSet<LayerId>,
}

fn shape_of(volume: &Volume) -> (VolumeId, Shape) {
    let parent = volume.parent.map(|parent| parent.volume);
    (volume.id, (volume.size_bytes, volume.lineage, parent, volume.is_active()))
}

fn shapes_of(state: &ClusterState) -> BTreeMap<VolumeId, Shape> {
    let has_data = |volume: &&Volume| volume.reader.is_none() && !volume.is_tombstone();
    state.volumes().values().filter(has_data).map(shape_of).collect()
}

/// Returns the volumes that descend from one that is deleted, and has vanished.
fn clones_of_vanished(state: &ClusterState) -> Vec<VolumeId> {
    let has_vanished = |id| {
        let parent = state.volumes().get(&id);
        parent.is_some_and(|one| !one.is_active() && !state.losses().of(one.lineage).is_empty())
    };
    let descends = |volume: &&Volume| state.ancestors(volume).any(|one| has_vanished(one.volume));
    state.volumes().values().filter(descends).map(|volume| volume.id).collect()
}

impl Review {
    /// Records how the volumes of a newly committed state differ from those of the previous one.
    pub fn observe(&mut self, state: &ClusterState, is_recovery: bool) {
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

    /// Records the changes that the former voters have committed after a recovery, before they learned of it.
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

    fn is_forfeited(&self, volume: VolumeId) -> bool {
        self.sources(volume).any(|id| self.forfeited.contains(&id) || self.missed.contains(&id))
    }
}

impl SimCluster {
    fn review(&mut self) -> &mut Review {
        &mut self.services().recovery.review
    }

    /// Returns whether the volume, or one that it descends from, has lost a change in a recovery.
    pub fn is_forfeited(&self, volume: VolumeId) -> bool {
        let Some(services) = self.meta.services() else { return false };
        self.plan.reviews_recoveries && services.recovery.review.is_forfeited(volume)
    }

    /// Returns whether `other` is the volume itself, or one that it descends from.
    pub fn may_inherit_from(&self, volume: VolumeId, other: VolumeId) -> bool {
        let Some(services) = self.meta.services() else { return volume == other };
        services.recovery.review.sources(volume).any(|source| source == other)
    }

    /// Determines what a recovery from `base` misses. The survivor knew its entries up to `applied` to
    /// be committed.
    pub(super) fn assess_missed_changes(&mut self, base: &ClusterState, applied: u64) {
        let is_adoption = base.incarnation() < self.services().recovery.incarnation;
        let has_served = self.newest(|state| state.inventory().is_open) != Some(true);
        let volumes = self.committed.layers.iter();
        let live = volumes.flat_map(|(id, layers)| layers.iter().map(|layer| (*layer, *id)));
        let is_known = |layer: &LayerId| base.volumes().values().any(|v| v.tree.stores(*layer));
        let unknown_layers = live.filter(|(layer, _)| !is_known(layer)).collect();
        let review = self.review();
        let earlier = std::mem::take(&mut review.missed);
        if !is_adoption {
            review.forfeited.extend(earlier);
        } else if has_served {
            // The writes since the abandoned recovery may or may not remain.
            review.forfeited.extend(review.shapes.keys().chain(base.volumes().keys()));
        }
        let later = review.changes.iter().filter(|(index, _)| *index > applied);
        review.missed = later.map(|(_, volume)| *volume).collect();
        review.unknown_layers = unknown_layers;
        review.unknown_layers.retain(|layer, _| !review.dropped.contains(layer));
        review.is_adopting = false;
        let text = format!("missed {:?}, forfeited {:?}", review.missed, review.forfeited);
        self.note(|| text);
    }

    /// Checks that a peer does not order its stores to drop a layer that the recovery merely missed.
    pub fn check_may_forget(&mut self, peer: u64, layer: LayerId) {
        let is_reviewing = self.read(peer, |state| state.review().is_some()) == Some(true);
        if is_reviewing && self.review().unknown_layers.contains_key(&layer) {
            self.fail(format!("peer {peer} drops {layer} before the recovery is finished"));
        }
    }

    /// Runs in each reconciliation pass.
    pub(super) fn review_recovery(&mut self) {
        self.clear_vanished_volumes();
        let of = |state: &ClusterState| Some((state.incarnation(), state.review()?.clone()));
        let Some((incarnation, found)) = self.newest(of).flatten() else { return };
        let recovery = &self.services().recovery;
        if incarnation < recovery.incarnation || recovery.is_under_way() {
            return;
        }
        let newest = found.newer.iter().max_by_key(|newer| newer.index).map(|newer| newer.peer);
        let is_undecided = self.review().finishing < incarnation && !self.review().is_adopting;
        if is_undecided && (self.healing || self.rng.percent(if newest.is_some() { 20 } else { 1 }))
        {
            if newest.is_some() && self.rng.percent(70) {
                self.review().is_adopting = true;
            } else {
                self.review().finishing = incarnation;
            }
        }
        if self.review().is_adopting
            && let Some(peer) = newest
        {
            self.adopt_state_of(peer);
        } else if self.review().finishing == incarnation {
            let (peer, findings) = (self.random_peer(), found.findings());
            self.propose(peer, Command::FinishRecovery { findings }, Continuation::Nothing);
        }
    }

    /// Deletes the forfeited volumes that have vanished (rule 39). Any other was never written, which
    /// its history checks once it reads as zeros.
    fn clear_vanished_volumes(&mut self) {
        let vanished = |state: &ClusterState| {
            let has_vanished = |volume: &&Volume| !state.losses().of(volume.lineage).is_empty();
            state
                .volumes()
                .values()
                .filter(has_vanished)
                .map(|volume| volume.id)
                .collect::<Vec<_>>()
        };
        if !self.plan.scenario.recovers || self.is_checking_liveness() {
            return;
        }
        for volume in self.newest(vanished).unwrap_or_default() {
            let peer = self.random_peer();
            self.propose(peer, Command::ClearLoss { volume }, Continuation::Nothing);
            if self.is_forfeited(volume) {
                self.services().to_delete.insert(volume);
            }
        }
        // A deleted parent is not listed above, but the reads of its clones fail too.
        for volume in self.newest(clones_of_vanished).unwrap_or_default() {
            if self.is_forfeited(volume) {
                self.services().to_delete.insert(volume);
            }
        }
    }

    fn adopt_state_of(&mut self, peer: PeerId) {
        let peer = number_of(peer);
        if self.is_awake(peer) && self.has_declined(peer) {
            self.schedule_service_event(peer, 0, ServiceEvent::Recover);
        } else if self.rng.percent(2) {
            // The peer may have lost that state in a crash.
            self.review().is_adopting = false;
        }
    }

    /// Returns whether the operator wants to recover from `peer`, which has a newer state.
    pub(super) fn is_adopted(&mut self, peer: u64) -> bool {
        self.review().is_adopting && self.has_declined(peer)
    }

    fn has_declined(&mut self, peer: u64) -> bool {
        let newest = self.services().recovery.incarnation;
        let service = self.process(peer).service.as_ref();
        service.is_some_and(|service| service.declined_incarnation() == Some(newest))
    }
}
