//! Permanent removal of peers, as in `src/cluster/membership/peers.ts` and
//! `src/daemon/reconcile/removals.ts`. A peer's PGs move away, its disks are removed, and then the
//! peer itself. A removed peer may keep running, which must be harmless.

use std::collections::BTreeSet;

use shoal_meta::local;
use shoal_meta::service::Unavailable;
use shoal_meta::state::{ClusterState, Command, Disk, MemberState, Outcome};
use shoal_types::{DiskId, PeerId};

use super::presence::Presence;
use crate::cluster::SimCluster;
use crate::cluster::services::id_of;
use crate::cluster::services::sim_peer::Continuation;

/// Tracks the disks that were removed from the cluster state.
#[derive(Debug, Default)]
pub struct Decommissions {
    known: BTreeSet<DiskId>,
    pub disks: BTreeSet<DiskId>,
    /// The peer that was taken out last. Peers go one at a time, or too few might remain.
    last: Option<PeerId>,
}

impl Decommissions {
    pub fn observe_state(&mut self, disks: BTreeSet<DiskId>) {
        self.disks.extend(self.known.difference(&disks));
        self.known = disks;
    }
}

impl SimCluster {
    pub fn fault_decommission(&mut self) -> bool {
        let peer = self.random_peer();
        let replicas = self.plan.replicas;
        let disks = self.plan.disks_of(peer);
        let is_complete =
            |state: &ClusterState| disks.iter().all(|disk| state.disks().contains_key(disk));
        let can_decommission = |state: &ClusterState| {
            is_complete(state) && can_decommission(state, id_of(peer), replicas)
        };
        let last = self.services().decommissions.last;
        let is_out = |state: &ClusterState| {
            let last = last.and_then(|last| state.peers().get(&last));
            last.is_none_or(|peer| peer.state == MemberState::Out)
        };
        if self.newest(is_out) != Some(true)
            || self.newest(can_decommission) != Some(true)
            || self.is_admitting()
            || !disks.iter().all(|disk| self.may_lose(*disk))
        {
            return false;
        }
        self.services().decommissions.last = Some(id_of(peer));
        let by = self.random_peer();
        for disk in disks {
            self.propose(by, local::set_disk_state(disk, MemberState::Out), Continuation::Nothing);
        }
        let command = local::set_peer_state(id_of(peer), MemberState::Out);
        self.propose(by, command, Continuation::Nothing);
        true
    }

    pub fn is_disk_removed(&self, disk: DiskId) -> bool {
        self.meta.services().is_some_and(|services| services.decommissions.disks.contains(&disk))
    }

    /// Removes the peer's disks that are out and belong to no PG
    /// (`src/daemon/reconcile/local-maintenance.ts`).
    pub fn remove_unused_disks(&mut self, peer: u64) {
        let unused = |state: &ClusterState| unused(state).map(|disk| disk.id).collect::<Vec<_>>();
        for disk in self.read(peer, unused).unwrap_or_default() {
            let is_open = self.plan.peer_of(disk) == peer && self.disks[&disk].member.is_some();
            if is_open && !self.may_be_added_again(disk) {
                self.propose(
                    peer,
                    Command::RemoveDisk { disk },
                    Continuation::DiskRemoved { disk },
                );
            }
        }
    }

    pub fn on_disk_removed(&mut self, disk: DiskId, result: Result<Outcome, Unavailable>) {
        if matches!(result, Ok(Ok(_))) {
            self.crash_member(disk);
        }
    }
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

fn is_attached_to(state: &ClusterState, peer: PeerId) -> bool {
    state.volumes().values().any(|volume| volume.attachment_of(peer).is_some())
}

fn unused(state: &ClusterState) -> impl Iterator<Item = &Disk> {
    let records = || state.tables().values().flat_map(|table| table.records());
    let is_used = move |disk: DiskId| records().any(|record| record.member(disk).is_some());
    // A disk that was given up may still return.
    let is_out = |disk: &&Disk| {
        disk.state == MemberState::Out && !state.maintenance().given_up.contains(&disk.id)
    };
    state.disks().values().filter(is_out).filter(move |disk| !is_used(disk.id))
}

/// Removes unused disks and peers that are out, as `planRemovals` does. A disk that still serves is
/// removed by its own peer.
pub fn removals(state: &ClusterState, presence: &Presence) -> Vec<Command> {
    let abandoned = unused(state).filter(|disk| !presence.serving.contains(&disk.id));
    let disks: Vec<Command> = abandoned.map(|disk| Command::RemoveDisk { disk: disk.id }).collect();
    if !disks.is_empty() {
        return disks;
    }
    let is_needed = |id: PeerId| {
        let has = |disk: &Disk| disk.peer == id;
        state.disks().values().any(has) || state.voters().contains(id) || is_attached_to(state, id)
    };
    let out = state.peers().values().filter(|peer| peer.state == MemberState::Out);
    let free = out.filter(|peer| !is_needed(peer.id));
    free.map(|peer| Command::RemovePeer { peer: peer.id }).collect()
}
