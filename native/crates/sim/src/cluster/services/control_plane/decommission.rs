//! Peers that people take out for good (`src/cluster/membership/peers.ts`, `src/daemon/reconcile/removals.ts`): their groups move
//! away, their disks are let go, and they are forgotten. Whoever was removed may run on, and does no harm.

use std::collections::BTreeSet;

use shoal_meta::local;
use shoal_meta::service::Unavailable;
use shoal_meta::state::{ClusterState, Command, Disk, MemberState, Outcome};
use shoal_types::{DiskId, PeerId};

use super::presence::Presence;
use crate::cluster::SimCluster;
use crate::cluster::services::id_of;
use crate::cluster::services::sim_peer::After;

/// What the cluster had, and has forgotten.
#[derive(Debug, Default)]
pub struct Goodbyes {
    known: BTreeSet<DiskId>,
    pub disks: BTreeSet<DiskId>,
    /// Whom people took out last: ONE AFTER THE OTHER, or too few would be left.
    last: Option<PeerId>,
}

impl Goodbyes {
    pub fn learn(&mut self, disks: BTreeSet<DiskId>) {
        self.disks.extend(self.known.difference(&disks));
        self.known = disks;
    }
}

impl SimCluster {
    pub fn fault_goodbye(&mut self) -> bool {
        let (peer, width) = (self.some_peer(), self.plan.copies);
        let disks = self.plan.disks_of(peer);
        let is_complete =
            |state: &ClusterState| disks.iter().all(|disk| state.disks().contains_key(disk));
        let may_go = |state: &ClusterState| is_complete(state) && may_go(state, id_of(peer), width);
        let last = self.services().goodbyes.last;
        let is_out = |state: &ClusterState| {
            let last = last.and_then(|last| state.peers().get(&last));
            last.is_none_or(|peer| peer.state == MemberState::Out)
        };
        if self.newest(is_out) != Some(true)
            || self.newest(may_go) != Some(true)
            || self.is_letting_in()
            || !disks.iter().all(|disk| self.may_lose(*disk))
        {
            return false;
        }
        self.services().goodbyes.last = Some(id_of(peer));
        let by = self.some_peer();
        for disk in disks {
            self.propose(by, local::set_disk_state(disk, MemberState::Out), After::Nothing);
        }
        let command = local::set_peer_state(id_of(peer), MemberState::Out);
        self.propose(by, command, After::Nothing);
        true
    }

    pub fn is_forgotten(&self, disk: DiskId) -> bool {
        self.record.services().is_some_and(|services| services.goodbyes.disks.contains(&disk))
    }

    /// Own disks that were taken out and hold nothing any more (`local-upkeep.ts`).
    pub fn let_go_of_disks(&mut self, peer: u64) {
        let unused = |state: &ClusterState| unused(state).map(|disk| disk.id).collect::<Vec<_>>();
        for disk in self.read(peer, unused).unwrap_or_default() {
            if self.plan.peer_of(disk) == peer && self.disks[&disk].member.is_some() {
                self.propose(peer, Command::RemoveDisk { disk }, After::LetGo { disk });
            }
        }
    }

    pub fn on_let_go(&mut self, disk: DiskId, result: Result<Outcome, Unavailable>) {
        if matches!(result, Ok(Ok(_))) {
            self.crash_member(disk);
        }
    }
}

/// Nothing is attached there, it need not vote, and its data has room elsewhere.
fn may_go(state: &ClusterState, id: PeerId, width: usize) -> bool {
    let has_room = |disk: &&Disk| disk.state == MemberState::In && disk.peer != id;
    let places = state.disks().values().filter(has_room).map(|disk| disk.peer);
    let others: BTreeSet<PeerId> =
        places.filter(|peer| state.peers()[peer].state == MemberState::In).collect();
    state.peers().get(&id).is_some_and(|peer| peer.state == MemberState::In)
        && others.len() >= width.max(2)
        && !is_attached_to(state, id)
}

fn is_attached_to(state: &ClusterState, peer: PeerId) -> bool {
    state.volumes().values().any(|volume| volume.attachment.is_some_and(|held| held.peer == peer))
}

fn unused(state: &ClusterState) -> impl Iterator<Item = &Disk> {
    let records = || state.tables().values().flat_map(|table| table.records());
    let is_used = move |disk: DiskId| records().any(|record| record.member(disk).is_some());
    // One that was given up may come back.
    let is_out = |disk: &&Disk| {
        disk.state == MemberState::Out && !state.maintenance().given_up.contains(&disk.id)
    };
    state.disks().values().filter(is_out).filter(move |disk| !is_used(disk.id))
}

/// `planRemovals`: a disk whose peer is there is let go by that peer.
pub fn removals(state: &ClusterState, there: &Presence) -> Vec<Command> {
    let abandoned = unused(state).filter(|disk| !there.serving.contains(&disk.id));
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
