//! Snapshots in a simulated run. This module tracks the snapshots of the committed state, `operator`
//! creates and uses them, and `reads` checks their content.
//!
//! The content of a snapshot is learned by reading it, and may never differ afterwards. At the end it
//! is added to the history of its volume, as a read that took place while the snapshot was taken.

mod operator;
mod reads;

use std::collections::{BTreeMap, BTreeSet};

use shoal_meta::hex::ProposalId;
use shoal_meta::state::{ClusterState, Conversion, MemberState, SnapshotState, SweepStall, Volume};
use shoal_types::{LayerId, SnapshotId, VolumeId};

use crate::check::Action;
use crate::cluster::SimCluster;
use crate::cluster::clients::Timeline;
use operator::OfflineAction;
use reads::PendingRead;

/// The state of the snapshot operator and of its checkers.
#[derive(Default)]
pub struct Snapshots {
    /// The logical time at which each name was requested.
    requested: BTreeMap<String, u64>,
    /// Every snapshot that was sealed, including the deleted ones.
    taken: BTreeMap<SnapshotId, Taken>,
    /// The snapshot of each reader, including the removed ones.
    readers: BTreeMap<VolumeId, SnapshotId>,
    /// Every volume that has been a clone.
    clones: BTreeSet<VolumeId>,
    /// The rollbacks that were proposed, and that may still commit.
    rollbacks: Vec<(ProposalId, SnapshotId)>,
    /// What the operator does next with each volume that is kept detached.
    offline: BTreeMap<VolumeId, OfflineAction>,
    reads: BTreeMap<u64, PendingRead>,
    next_read: u64,
    /// Whether the committed state has no group, reader, merge or purge left.
    is_idle: bool,
}

/// A sealed snapshot.
#[derive(Debug)]
struct Taken {
    timeline: Timeline,
    group: SnapshotId,
    /// The logical times of its request, and of the first state in which it was sealed.
    span: (u64, u64),
    /// The number of blocks that clients used.
    used: u64,
    /// The value of each sampled sector that was read.
    content: BTreeMap<u64, u64>,
    /// The used blocks that have yet to be read, for the first time or after the faults have ended.
    unread: BTreeSet<u64>,
    is_read_again: bool,
    exists: bool,
    /// Cleared by a cluster recovery, which may bring back a snapshot that was deleted and merged.
    is_trusted: bool,
}

impl Taken {
    /// Returns whether every block has been read.
    fn is_known(&self) -> bool {
        self.is_trusted && (self.unread.is_empty() || self.is_read_again)
    }
}

impl SimCluster {
    fn snapshots(&mut self) -> &mut Snapshots {
        &mut self.services().snapshots
    }

    /// Records the snapshots, clones and rollbacks of a newly committed state, which `peer` has.
    pub fn observe_snapshots(&mut self, peer: u64) {
        if self.plan.snapshots.is_none() {
            return;
        }
        let services = self.meta.services_mut().expect("the run has metadata services");
        let state = services.sim_peers[peer as usize].state().expect("the peer has a state");
        services.guarantees.note_policies(state);
        let (snapshots, clients) = (&mut services.snapshots, &mut self.clients);
        snapshots.taken.values_mut().for_each(|taken| taken.exists = false);
        self.committed.layers.clear();
        for volume in state.volumes().values().filter(|volume| !volume.is_tombstone()) {
            match (volume.reader, volume.parent) {
                (Some(_), Some(parent)) => {
                    snapshots.readers.insert(volume.id, parent.snapshot);
                    continue;
                }
                (None, Some(parent)) if snapshots.clones.insert(volume.id) => {
                    clients.start_from(volume.id, &snapshots.taken[&parent.snapshot].content);
                    *self.counts.faults.entry("clone").or_default() += 1;
                }
                _ => {}
            }
            self.committed.layers.insert(volume.id, volume.tree.live().collect());
            let before =
                self.committed.placements.insert(volume.id, (volume.policy, volume.lineage));
            if before.is_some_and(|(_, lineage)| lineage != volume.lineage)
                && (self.plan.second_policy.is_some() || self.plan.has_keys)
            {
                *self.counts.faults.entry("conversion").or_default() += 1;
            }
            for one in
                volume.tree.snapshots.iter().filter(|one| one.state != SnapshotState::Pending)
            {
                let used = (one.size_bytes / 4096 - 1) / self.plan.stride + 1;
                let taken = snapshots.taken.entry(one.id).or_insert_with(|| {
                    *self.counts.faults.entry("snapshot").or_default() += 1;
                    Taken {
                        timeline: clients.timeline(volume.id),
                        group: one.group,
                        span: (snapshots.requested[&one.name], clients.tick()),
                        used,
                        content: BTreeMap::new(),
                        unread: (0..used).collect(),
                        is_read_again: false,
                        exists: true,
                        is_trusted: true,
                    }
                });
                taken.exists = one.state == SnapshotState::Sealed;
            }
        }
        snapshots.is_idle = is_idle(state, self.plan.can_run_full());
        self.observe_rollbacks(peer);
    }

    /// Starts a new timeline for each rollback that has committed.
    fn observe_rollbacks(&mut self, peer: u64) {
        let services = self.meta.services_mut().expect("the run has metadata services");
        let state = services.sim_peers[peer as usize].state().expect("the peer has a state");
        let Snapshots { rollbacks, taken, .. } = &mut services.snapshots;
        let is_done =
            |id: ProposalId| state.cached_outcome(id).is_some_and(|outcome| outcome.is_ok());
        let done: Vec<_> = rollbacks.iter().copied().filter(|(id, _)| is_done(*id)).collect();
        rollbacks.retain(|(id, _)| state.cached_outcome(*id).is_none());
        for taken in done.iter().map(|(_, snapshot)| &taken[snapshot]) {
            let Some(volume) = state.volumes().get(&taken.timeline.0) else { continue };
            services.recovery.review.note_rollback(state.index(), volume.id);
            self.clients.roll_back(volume.id, volume.head.epoch);
            self.clients.start_from(volume.id, &taken.content);
            *self.counts.faults.entry("volume rollback").or_default() += 1;
        }
    }

    /// Returns whether a snapshot of the volume was requested after this logical time, and sealed.
    pub fn has_snapshot_after(&mut self, volume: VolumeId, time: u64) -> bool {
        self.snapshots()
            .taken
            .values()
            .any(|taken| taken.timeline.0 == volume && taken.span.0 > time)
    }

    /// Stops checking the snapshots that were taken before a cluster recovery.
    pub fn distrust_snapshots(&mut self) {
        self.snapshots().taken.values_mut().for_each(|taken| taken.is_trusted = false);
    }

    /// Returns whether a block that `layer` lacks reads as zeros, and always did.
    pub fn is_bottom(&self, volume: VolumeId, layer: LayerId) -> bool {
        let Some(layers) = self.committed.layers.get(&volume) else { return true };
        let has_parent = |state: &ClusterState| state.volumes().get(&volume)?.parent;
        layers.first() == Some(&layer) && self.newest(has_parent).flatten().is_none()
    }

    /// Returns whether every snapshot was read after the faults ended, and all background work is done.
    pub fn are_snapshots_settled(&self) -> bool {
        if self.plan.snapshots.is_none() {
            return true;
        }
        let Some(services) = self.meta.services() else { return true };
        let snapshots = &services.snapshots;
        let is_verified = |taken: &Taken| taken.is_read_again && taken.unread.is_empty();
        let mut remaining =
            snapshots.taken.values().filter(|taken| taken.exists && taken.is_trusted);
        snapshots.is_idle && snapshots.reads.is_empty() && remaining.all(is_verified)
    }

    /// Ends the run if only flattens are left, and they wait for space beside thick volumes. Their
    /// reservations can fill a production store in a plan that does not otherwise run full (rule S18).
    pub fn end_if_reservations_stall_a_flatten(&mut self) {
        let is_stalled = |state: &ClusterState| {
            let volumes = || state.volumes().values();
            is_idle(state, true)
                && volumes().any(|one| one.is_thick && one.is_active())
                && volumes().any(|one| one.sweeps.copy.progress.stall == Some(SweepStall::NoSpace))
        };
        if self.has_services() && self.clients.is_idle() && self.newest(is_stalled) == Some(true) {
            self.early_end_us = self.early_end_us.min(self.now_us);
        }
    }

    /// Describes the layers and the unfinished reads, for a failure message.
    pub fn describe_snapshots(&self) -> String {
        if self.plan.snapshots.is_none() {
            return String::new();
        }
        let Some(services) = self.meta.services() else { return String::new() };
        let describe = |state: &ClusterState| {
            let volumes = state.volumes().values().map(|volume| format!("\n  {volume:?}"));
            format!("{}\n  {:?}", volumes.collect::<String>(), state.snapshot_groups())
        };
        format!("{}\n  {:?}", self.newest(describe).unwrap_or_default(), services.snapshots.reads)
    }

    /// Adds each sector of each snapshot to the history of its volume, as a read.
    ///
    /// A group must be a prefix of the writes to all its volumes. If it holds a write, it also holds
    /// those that had completed before that one started, so its reads begin no earlier.
    pub fn add_snapshots_to_histories(&mut self) {
        let Some(services) = self.meta.services() else { return };
        let all = || services.snapshots.taken.values();
        for taken in all() {
            let group = all().filter(|other| other.group == taken.group);
            let values = group.flat_map(|other| other.content.values());
            let start =
                values.map(|value| self.clients.write_start(*value)).fold(taken.span.0, u64::max);
            for (sector, value) in &taken.content {
                let register = self.clients.histories.entry((taken.timeline, *sector)).or_default();
                if start > taken.span.1 {
                    return self.fail(format!(
                        "a snapshot holds a write that began after its seal: {taken:?}"
                    ));
                }
                register.add(start, Some(taken.span.1), Action::Read(*value));
            }
        }
    }
}

fn is_idle(state: &ClusterState, may_lack_space: bool) -> bool {
    state.snapshot_groups().is_empty()
        && state.volumes().values().all(|volume| {
            // Only a flatten or a conversion needs more space than it frees (rule S18).
            let is_copying = volume.conversion.and_then(Conversion::old_layer).is_some();
            let is_swept = volume.tree.next_merge().is_none()
                && (may_lack_space || !volume.parent.is_some_and(|parent| parent.is_flattening));
            is_swept
                && (volume.conversion.is_none() || (may_lack_space && is_copying))
                && !is_open_reader(state, volume)
                && !volume.is_tombstone()
                && volume.tree.dropped.is_empty()
        })
}

/// Returns whether the volume is a reader that is attached, or can be. A peer that is out attaches
/// nothing, so its unused reader stays until the snapshot or the peer is removed.
fn is_open_reader(state: &ClusterState, volume: &Volume) -> bool {
    let is_usable = |peer| state.peers()[&peer].state != MemberState::Out;
    volume.reader.is_some_and(|peer| !volume.attachments.is_empty() || is_usable(peer))
}
