//! Adds peers to a running cluster and takes them out, one at a time and each with its disks.

use std::collections::BTreeSet;

use shoal_meta::local;
use shoal_meta::state::{ClusterState, Command, Disk, MemberState};
use shoal_types::{DiskId, PeerId};

use super::commands::{new_disk, new_peer};
use crate::cluster::{Metadata, SimCluster};
use crate::context::{Context, id_of};
use crate::supervisor::Continuation;

/// Time within which a crashed peer's proposal commits, if it ever does.
const LATE_US: u64 = 5_000_000;

#[derive(Debug, Default)]
pub struct Admissions {
    /// Number of peers that should have joined by now.
    wanted: u64,
    /// The time of the last admission command; 0 if there was none.
    proposed_us: u64,
    /// The peer that was taken out last. Peers go one at a time, or too few might remain.
    last_removed: Option<PeerId>,
}

impl Admissions {
    pub fn new(founders: u64) -> Self {
        Self { wanted: founders, ..Self::default() }
    }

    pub fn fault_add_peer(&mut self, cx: &Context) -> bool {
        let is_one_left = self.wanted < cx.plan.peers;
        self.wanted += u64::from(is_one_left);
        is_one_left
    }

    /// Proposes the next admission step. Peers and disks must be added in order, because the
    /// cluster assigns their IDs sequentially.
    pub fn admit_next_peer(&mut self, cluster: &mut SimCluster, cx: &mut Context) {
        if cx.healing {
            self.wanted = cx.plan.peers;
        }
        for peer in cx.plan.founders()..self.wanted {
            if let Some(command) = next_step_of(peer, cluster, cx) {
                let by = cx.random_peer();
                self.proposed_us = cx.now_us;
                return cluster.propose_then(by, command, Continuation::Admitted, cx);
            }
        }
    }

    /// Returns whether an admission command may still commit, including one from a crashed peer.
    fn is_admitting(&self, meta: &Metadata, cx: &Context) -> bool {
        let proposed_us = self.proposed_us;
        if proposed_us > 0 && cx.now_us < proposed_us + LATE_US {
            return true;
        }
        meta.unanswered().any(|after| matches!(after, Continuation::Admitted))
    }

    /// Returns whether a repeated `AddDisk` may still commit. If the disk were removed before that, it
    /// would return under an ID that the plan does not have.
    pub fn may_be_added_again(&self, disk: DiskId, meta: &Metadata, cx: &Context) -> bool {
        cx.plan.peer_of(disk) >= cx.plan.founders() && self.is_admitting(meta, cx)
    }

    pub fn fault_decommission(&mut self, cluster: &mut SimCluster, cx: &mut Context) -> bool {
        let peer = cx.random_peer();
        let replicas = cx.plan.replicas;
        let disks = cx.plan.disks_of(peer);
        let is_complete =
            |state: &ClusterState| disks.iter().all(|disk| state.disks().contains_key(disk));
        let can_decommission = |state: &ClusterState| {
            is_complete(state) && can_decommission(state, id_of(peer), replicas)
        };
        let last = self.last_removed;
        let is_out = |state: &ClusterState| {
            let last = last.and_then(|last| state.peers().get(&last));
            last.is_none_or(|peer| peer.state == MemberState::Out)
        };
        if cx.newest(is_out) != Some(true)
            || cx.newest(can_decommission) != Some(true)
            || self.is_admitting(&cluster.meta, cx)
            || !disks.iter().all(|disk| cluster.checks.may_lose(*disk, cx))
        {
            return false;
        }
        self.last_removed = Some(id_of(peer));
        let by = cx.random_peer();
        for disk in disks {
            cluster.propose(by, local::set_disk_state(disk, MemberState::Out), cx);
        }
        let command = local::set_peer_state(id_of(peer), MemberState::Out);
        cluster.propose(by, command, cx);
        true
    }
}

fn next_step_of(peer: u64, cluster: &mut SimCluster, cx: &mut Context) -> Option<Command> {
    let disks: Vec<DiskId> = cx.plan.disks_of(peer);
    // The counter also covers disks that were added and have been removed again.
    let is_missing = |state: &ClusterState, disk: &DiskId| state.counters().disk < disk.0;
    let missing = cx.newest(|s| disks.iter().copied().find(|disk| is_missing(s, disk)))?;
    if peer >= cx.admitted_peers {
        if cx.newest(|state| state.peers().contains_key(&id_of(peer))) != Some(true) {
            return Some(Command::AddPeer { peer: new_peer(peer, &cx.plan) });
        }
        cx.admitted_peers = peer + 1;
        cluster.restart_peer(peer, cx);
    }
    missing.map(|disk| Command::AddDisk { disk: new_disk(peer, disk) })
}

/// Returns whether the peer is in, has no attachment, and enough other peers can hold its data.
fn can_decommission(state: &ClusterState, id: PeerId, replicas: usize) -> bool {
    let has_room = |disk: &&Disk| disk.state == MemberState::In && disk.peer != id;
    let eligible_peers = state.disks().values().filter(has_room).map(|disk| disk.peer);
    let others: BTreeSet<PeerId> =
        eligible_peers.filter(|peer| state.peers()[peer].state == MemberState::In).collect();
    state.peers().get(&id).is_some_and(|peer| peer.state == MemberState::In)
        && others.len() >= replicas.max(2)
        && !is_attached_to(state, id)
}

pub fn is_attached_to(state: &ClusterState, peer: PeerId) -> bool {
    state.volumes().values().any(|volume| volume.attachment_of(peer).is_some())
}
