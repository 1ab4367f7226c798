//! Determines which disks the leader's control plane considers available. Mirrors
//! `src/data/presence.ts`.

use std::collections::BTreeSet;

use shoal_meta::state::{ClusterState, Disk, MemberState};
use shoal_types::{DiskId, PeerId};

use crate::context::Context;

/// The state of a store, as its peer reports it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum StoreStatus {
    Open,
    Opening,
    Fenced,
    /// The peer has not reported it.
    Unknown,
}

pub struct Presence {
    /// Disks whose stores serve requests.
    pub serving: BTreeSet<DiskId>,
    /// Disks whose stores serve requests or are being opened.
    pub staying: BTreeSet<DiskId>,
    /// Disks that are not down and whose peers are present, whatever the state of their stores.
    pub left: BTreeSet<DiskId>,
}

impl Presence {
    /// `absent` lists the peers that hold no lease or are known to be gone.
    pub fn of(
        state: &ClusterState,
        absent: &BTreeSet<PeerId>,
        status: impl Fn(DiskId) -> StoreStatus,
    ) -> Self {
        let none = |_| StoreStatus::Unknown;
        let not_opening = |disk| match status(disk) {
            StoreStatus::Opening => StoreStatus::Unknown,
            other => other,
        };
        let serving = available_disks(state, absent, &status);
        let staying = available_disks(state, absent, &not_opening);
        let left = available_disks(state, absent, &none);
        Self { serving, staying, left }
    }
}

pub fn store_status(disk: DiskId, cx: &Context) -> StoreStatus {
    let peer = &cx.peers[cx.plan.peer_of(disk)];
    let found = &cx.disks[&disk];
    if !peer.alive {
        StoreStatus::Unknown
    } else if found.failed {
        StoreStatus::Fenced
    } else if found.member.is_none() {
        StoreStatus::Opening
    } else {
        StoreStatus::Open
    }
}

fn available_disks(
    state: &ClusterState,
    absent: &BTreeSet<PeerId>,
    status: &dyn Fn(DiskId) -> StoreStatus,
) -> BTreeSet<DiskId> {
    let is_available = |disk: &&Disk| {
        let is_closed = matches!(status(disk.id), StoreStatus::Opening | StoreStatus::Fenced);
        !is_away(state, disk) && !is_closed && !absent.contains(&disk.peer)
    };
    state.disks().values().filter(is_available).map(|disk| disk.id).collect()
}

/// Returns whether the disk or its peer is down, or the disk was given up for being down.
pub fn is_away(state: &ClusterState, disk: &Disk) -> bool {
    let is_peer_down = state.peers()[&disk.peer].state == MemberState::Down;
    disk.state == MemberState::Down
        || is_peer_down
        || state.maintenance().is_given_up_while_peer_up(disk.id)
}
