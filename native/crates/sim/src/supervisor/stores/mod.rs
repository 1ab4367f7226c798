//! The stores of all peers. `opening` takes a store as far as the start of its member. This module
//! then derives from the cluster state what the member has to adopt, drop and forget.

mod opening;

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::member::{Member, MemberEvent, Recovered};
use shoal_meta::local::{self, DeletedVolumes, StoreUpdate, StoreViewTracker};
use shoal_meta::state::ClusterState;
use shoal_types::{DiskId, LayerId, PgView};

use super::Step;
use super::reporter::purged;
use crate::context::{Context, PerPeer};

/// Time for which a store keeps the data of a PG after leaving it.
const RETENTION_MS: u64 = 1_000;
/// Far shorter than in production, so that listings meet creations, deletions and recoveries.
const LISTING_INTERVAL_US: u64 = 1_000_000;

pub struct Stores {
    disks: BTreeMap<DiskId, StoreEntry>,
    peers: PerPeer<Deletions>,
}

#[derive(Default)]
struct StoreEntry {
    /// The recovered state of a store that is open but not yet accepted by the cluster.
    opened: Option<Recovered>,
    /// The cluster incarnation in which the store was opened.
    opened_in: u32,
    /// Layers that the store has deleted but may not forget yet.
    dropped: BTreeSet<LayerId>,
    /// Volumes and layers found at open that have not been compared with the cluster state yet.
    found: DeletedVolumes,
    /// The views that the member has received.
    view_tracker: StoreViewTracker,
}

/// The deletions that one process has ordered.
#[derive(Default)]
struct Deletions {
    /// Layers that members were instructed to delete.
    deleting: BTreeSet<(DiskId, LayerId)>,
    forgotten: DeletedVolumes,
    /// When the stores next list their contents.
    next_listing_us: u64,
}

type Events = Vec<(DiskId, MemberEvent)>;

impl Stores {
    pub fn new(peers: u64) -> Self {
        Self { disks: BTreeMap::new(), peers: PerPeer::new(peers, |_| Deletions::default()) }
    }

    fn entry(&mut self, disk: DiskId) -> &mut StoreEntry {
        self.disks.entry(disk).or_default()
    }

    pub fn on_peer_crashed(&mut self, peer: u64) {
        self.peers[peer] = Deletions::default();
    }

    pub fn on_member_crashed(&mut self, disk: DiskId) {
        self.entry(disk).opened = None;
    }

    fn on_purged(&mut self, peer: u64, disk: DiskId, layer: LayerId, cx: &Context) -> Option<Step> {
        let is_forgotten = |state: &ClusterState| {
            state
                .volumes()
                .values()
                .flat_map(|volume| volume.stored_layers())
                .all(|other| other != layer)
        };
        if cx.read(peer, is_forgotten) == Some(true) {
            return Some(Step::Send(self.forget_layer(peer, layer, cx)));
        }
        if cx.read(peer, |state| local::must_purge_layer(state, disk, layer)) == Some(true) {
            return purged(peer, disk, layer, cx);
        }
        if self.peers[peer].deleting.remove(&(disk, layer)) {
            // If the cluster waits for this disk again, the deletion and its confirmation are
            // repeated.
            self.entry(disk).dropped.insert(layer);
        }
        None
    }

    /// Drops the data of the PGs that the peer's disks have left.
    pub fn drop_left_pgs(&mut self, peer: u64, cx: &mut Context) -> Events {
        let mut events = Vec::new();
        let now_ms = cx.now_of(peer).boot_ms;
        for disk in cx.plan.disks_of(peer) {
            for (pg, epoch) in self.entry(disk).view_tracker.take_left(now_ms, RETENTION_MS) {
                cx.note(|| format!("{disk} drops its data of {pg}"));
                events.push((disk, MemberEvent::RemovedFromPg { pg, epoch }));
            }
        }
        events
    }

    /// Lists the contents of the peer's running stores, if that is due. Returns whether it was.
    pub fn list_contents(&mut self, peer: u64, cx: &Context) -> bool {
        if cx.now_us < self.peers[peer].next_listing_us {
            return false;
        }
        self.peers[peer].next_listing_us = cx.now_us + LISTING_INTERVAL_US;
        for disk in cx.plan.disks_of(peer) {
            if let Some(contents) = cx.disks[&disk].member.as_ref().map(Member::contents) {
                self.entry(disk).found.extend(DeletedVolumes::on_running_disk(contents));
            }
        }
        true
    }

    /// Makes the members forget volumes that all disks have purged and that the state no longer
    /// lists.
    pub fn forget_deleted(&mut self, peer: u64, cx: &Context) -> Events {
        let requested = self.peers[peer].deleting.iter().map(|(_, layer)| *layer);
        let (mut dropped, mut found) = (requested.collect::<Vec<_>>(), DeletedVolumes::default());
        for disk in cx.plan.disks_of(peer) {
            let entry = self.entry(disk);
            found.extend(std::mem::take(&mut entry.found));
            dropped.extend(entry.dropped.iter().copied());
        }
        let Some(state) = cx.nodes[peer].state() else { return Vec::new() };
        let gone = self.peers[peer].forgotten.take_deleted(state, found, dropped);
        let (mut layers, mut volumes) = gone.into_parts();
        // Sort for a deterministic order.
        layers.sort_unstable();
        volumes.sort_unstable();
        let mut events = Vec::new();
        for layer in layers {
            events.extend(self.forget_layer(peer, layer, cx));
        }
        for disk in cx.plan.disks_of(peer) {
            events
                .extend(volumes.iter().map(|&volume| (disk, MemberEvent::ForgetVolume { volume })));
        }
        events
    }

    fn forget_layer(&mut self, peer: u64, layer: LayerId, cx: &Context) -> Events {
        let forget = |disk| {
            self.peers[peer].deleting.remove(&(disk, layer));
            self.entry(disk).dropped.remove(&layer);
            (disk, MemberEvent::ForgetLayer { layer })
        };
        cx.plan.disks_of(peer).into_iter().map(forget).collect()
    }

    /// Returns whether the store is open, and was opened before this incarnation of the cluster.
    pub fn predates(&self, disk: DiskId, incarnation: u32, cx: &Context) -> bool {
        self.disks.get(&disk).is_some_and(|entry| {
            let is_open = cx.disks[&disk].member.is_some() || entry.opened.is_some();
            is_open && entry.opened_in < incarnation
        })
    }

    /// Returns the events that bring a member up to these views.
    pub fn adopt_views(
        &mut self,
        peer: u64,
        disk: DiskId,
        views: &[PgView],
        cx: &Context,
    ) -> Vec<MemberEvent> {
        let Some(state) = cx.nodes[peer].state() else { return Vec::new() };
        let StoreUpdate { mappings, blocked, emptied, views, admitted } =
            self.entry(disk).view_tracker.update(state, disk, views, cx.now_of(peer).boot_ms);
        let mut events: Vec<_> = mappings.into_iter().map(MemberEvent::Split).collect();
        events.extend(blocked.into_iter().map(|pg| MemberEvent::MarkUnfit { pg }));
        events.extend(emptied.into_iter().map(|(pg, epoch)| MemberEvent::EmptyPg { pg, epoch }));
        events.extend(views.into_iter().map(MemberEvent::View));
        events.extend(admitted.into_iter().map(|(pg, epoch)| MemberEvent::Admit { pg, epoch }));
        events
    }

    /// Orders a member to delete the layers that it has to purge, once each.
    pub fn purge_layers(&mut self, peer: u64, disk: DiskId, cx: &Context) -> Events {
        let layers = cx.nodes[peer]
            .state()
            .into_iter()
            .flat_map(|state| local::layers_to_purge(state, disk));
        let new = layers.filter(|(_, layer)| self.peers[peer].deleting.insert((disk, *layer)));
        new.map(|(volume, layer)| (disk, MemberEvent::DeleteLayer { volume, layer })).collect()
    }
}
