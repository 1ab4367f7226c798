//! Permanent removal of peers, as in `src/daemon/reconcile/removals.ts`. A peer's PGs move away,
//! its disks are removed, and then the peer itself. A removed peer may keep running, which must be
//! harmless.

use shoal_meta::state::{ClusterState, Command, Disk, MemberState};
use shoal_types::{DiskId, PeerId};

use super::presence::Presence;
use crate::cluster::SimCluster;
use crate::context::Context;
use crate::operator::{Admissions, is_attached_to};
use crate::supervisor::Continuation;

/// Removes the peer's disks that are out and belong to no PG
/// (`src/daemon/reconcile/local-maintenance.ts`).
pub fn remove_unused_disks(
    peer: u64,
    admissions: &Admissions,
    cluster: &mut SimCluster,
    cx: &mut Context,
) {
    let unused = |state: &ClusterState| unused(state).map(|disk| disk.id).collect::<Vec<_>>();
    for disk in cx.read(peer, unused).unwrap_or_default() {
        let is_open = cx.plan.peer_of(disk) == peer && cx.disks[&disk].member.is_some();
        if is_open && !admissions.may_be_added_again(disk, &cluster.meta, cx) {
            let command = Command::RemoveDisk { disk };
            cluster.propose_then(peer, command, Continuation::DiskRemoved { disk }, cx);
        }
    }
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
