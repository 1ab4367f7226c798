//! Which disks are there, as the leader's control plane makes it out (`src/data/presence.ts`).

use std::collections::BTreeSet;

use shoal_meta::state::{ClusterState, Disk, MemberState};
use shoal_types::{DiskId, PeerId};

use crate::cluster::SimCluster;

/// What a peer says of its store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum StoreSeen {
    Open,
    Opening,
    Fenced,
    /// Nobody told.
    Unknown,
}

pub struct Presence {
    /// Their stores serve.
    pub serving: BTreeSet<DiskId>,
    /// They serve, or are being opened.
    pub staying: BTreeSet<DiskId>,
    /// Their peers are there, whatever their stores do.
    pub left: BTreeSet<DiskId>,
}

impl Presence {
    /// `absent`: peers that hold no lease, or are known to be gone.
    pub fn of(
        state: &ClusterState,
        absent: &BTreeSet<PeerId>,
        seen: impl Fn(DiskId) -> StoreSeen,
    ) -> Self {
        let none = |_| StoreSeen::Unknown;
        let not_opening = |disk| match seen(disk) {
            StoreSeen::Opening => StoreSeen::Unknown,
            other => other,
        };
        let serving = disks_there(state, absent, &seen);
        let staying = disks_there(state, absent, &not_opening);
        let left = disks_there(state, absent, &none);
        Self { serving, staying, left }
    }
}

fn disks_there(
    state: &ClusterState,
    absent: &BTreeSet<PeerId>,
    seen: &dyn Fn(DiskId) -> StoreSeen,
) -> BTreeSet<DiskId> {
    let is_there = |disk: &&Disk| {
        let is_closed = matches!(seen(disk.id), StoreSeen::Opening | StoreSeen::Fenced);
        !is_away(state, disk) && !is_closed && !absent.contains(&disk.peer)
    };
    state.disks().values().filter(is_there).map(|disk| disk.id).collect()
}

/// Down, or on a peer that is, or given up for that.
pub fn is_away(state: &ClusterState, disk: &Disk) -> bool {
    let is_peer_down = state.peers()[&disk.peer].state == MemberState::Down;
    disk.state == MemberState::Down || is_peer_down || state.is_given_up_while_peer_up(disk.id)
}

impl SimCluster {
    /// By the newest state that anybody has; and its peer has not been up since, or something that was decided then
    /// might still be under way.
    pub fn is_known_away(&self, disk: DiskId) -> bool {
        let peer = self.plan.peer_of(disk);
        let services = self.record.services().expect("asked for where there are some");
        services.down.get(&crate::cluster::services::id_of(peer))
            == Some(&self.peers[peer as usize].life)
    }

    pub fn store_seen(&self, disk: DiskId) -> StoreSeen {
        let (peer, found) = (&self.peers[self.plan.peer_of(disk) as usize], &self.disks[&disk]);
        match peer.alive {
            false => StoreSeen::Unknown,
            true if found.failed => StoreSeen::Fenced,
            true if found.member.is_none() => StoreSeen::Opening,
            true => StoreSeen::Open,
        }
    }
}
