//! Applies a new cluster state to a peer's views, heads and deleted volumes. Each step is
//! idempotent, and the steps run in the same order as in the supervisor.

use shoal_engine::member::{Member, MemberEvent};
use shoal_meta::local::{self, DeletedVolumes, Input, StoreUpdate};
use shoal_meta::state::ClusterState;
use shoal_types::{DiskId, LayerId, PgView};

use crate::cluster::SimCluster;
use crate::cluster::services::sim_peer::BarrierPurpose;

/// Far shorter than in production, so that listings meet creations, deletions and recoveries.
const LISTING_INTERVAL_US: u64 = 1_000_000;

impl SimCluster {
    pub fn sync_state(&mut self, peer: u64) {
        self.sync_incarnation(peer);
        if !self.is_current(peer) {
            return;
        }
        // Read the epoch first: with a single voter, the steps below can commit a newer state at
        // once.
        let published_epoch = self.read(peer, ClusterState::map_epoch);
        self.reopen_disks(peer);
        let published = self.sync_views(peer);
        self.sequence(peer, Input::Reconcile);
        self.sync_deletions(peer);
        self.sync_disk_states(peer);
        self.process(peer).published_epoch = if published { published_epoch } else { None };
    }

    /// Returns whether the startup barrier has passed, and starts it if necessary. Before that, the
    /// local state may be stale and must not be acted on.
    fn is_current(&mut self, peer: u64) -> bool {
        let process = self.process(peer);
        if !process.is_current && !process.is_barrier_pending {
            process.is_barrier_pending = true;
            self.start_barrier(peer, BarrierPurpose::Startup);
        }
        self.process(peer).is_current
    }

    pub fn on_startup_barrier(&mut self, peer: u64, is_newest: bool) {
        self.process(peer).is_barrier_pending = false;
        self.process(peer).is_current |= is_newest;
        self.sync_state(peer);
    }

    /// Sends changed views to the members and heads. Returns `false` if views may not be published
    /// yet.
    fn sync_views(&mut self, peer: u64) -> bool {
        let published_epoch = self.process(peer).published_epoch;
        let views =
            self.read(peer, |state| local::views_to_publish(state, published_epoch)).flatten();
        let Some(views) = views else { return false };
        self.sequence(peer, Input::SendChains);
        for disk in self.plan.disks_of(peer) {
            self.send_views_to_disk(peer, disk, &views);
        }
        views.iter().for_each(|view| self.send_view_to_heads(peer, view));
        true
    }

    fn send_views_to_disk(&mut self, peer: u64, disk: DiskId, views: &[PgView]) {
        if self.disks[&disk].member.is_none() {
            return;
        }
        self.send_reservations(peer, disk);
        self.send_weights(peer, disk);
        let now_ms = self.now_of(peer).boot_ms;
        let services = self.meta.services().expect("the run has metadata services");
        let Some(state) = services.sim_peers[peer as usize].state() else { return };
        let view_tracker = &mut self.disks.get_mut(&disk).expect("checked above").view_tracker;
        let StoreUpdate { mappings, blocked, emptied, views, admitted } =
            view_tracker.update(state, disk, views, now_ms);
        for mapping in mappings {
            self.member_event(disk, MemberEvent::Split(mapping));
        }
        for pg in blocked {
            self.member_event(disk, MemberEvent::MarkUnfit { pg });
        }
        for (pg, epoch) in emptied {
            self.member_event(disk, MemberEvent::EmptyPg { pg, epoch });
        }
        views.iter().for_each(|view| self.member_view(disk, view));
        for (pg, epoch) in admitted {
            self.member_event(disk, MemberEvent::Admit { pg, epoch });
        }
    }

    pub fn send_all_views_to_disk(&mut self, peer: u64, disk: DiskId) {
        if self.process(peer).is_current {
            let views = self.read(peer, |state| local::views_to_publish(state, None)).flatten();
            self.send_views_to_disk(peer, disk, &views.unwrap_or_default());
        }
    }

    pub fn sync_deletions(&mut self, peer: u64) {
        let chains = self.read(peer, local::volume_chains).map(std::sync::Arc::new);
        for disk in self.plan.disks_of(peer) {
            if self.disks[&disk].member.is_none() {
                continue;
            }
            if let Some(chains) = &chains {
                self.member_event(disk, MemberEvent::Chains(chains.clone()));
            }
            let to_purge =
                |state: &ClusterState| local::layers_to_purge(state, disk).collect::<Vec<_>>();
            for (volume, layer) in self.read(peer, to_purge).unwrap_or_default() {
                if self.process(peer).deleting.insert((disk, layer)) {
                    self.member_event(disk, MemberEvent::DeleteLayer { volume, layer });
                }
            }
        }
        self.forget_deleted(peer);
    }

    /// Compares the contents of the peer's running stores with its state, if that is due.
    pub fn list_contents(&mut self, peer: u64) {
        let (now_us, process) = (self.now_us, self.process(peer));
        if !process.is_current || now_us < process.next_listing_us.max(process.stalled_until_us) {
            return;
        }
        process.next_listing_us = now_us + LISTING_INTERVAL_US;
        for disk in self.plan.disks_of(peer) {
            let Some(contents) = self.disks[&disk].member.as_ref().map(Member::contents) else {
                continue;
            };
            self.disk(disk).found.extend(DeletedVolumes::on_running_disk(contents));
        }
        self.sync_deletions(peer);
    }

    /// Makes the members forget volumes that all disks have purged and that the state no longer
    /// lists.
    fn forget_deleted(&mut self, peer: u64) {
        let requested = self.process(peer).deleting.iter().map(|(_, layer)| *layer);
        let (mut dropped, mut found) =
            (requested.collect::<Vec<LayerId>>(), DeletedVolumes::default());
        for disk in self.plan.disks_of(peer) {
            let disk = self.disk(disk);
            found.extend(std::mem::take(&mut disk.found));
            dropped.extend(disk.dropped.iter().copied());
        }
        let services = self.meta.services_mut().expect("the run has metadata services");
        let sim_peer = &mut services.sim_peers[peer as usize];
        let mut forgotten = std::mem::take(&mut sim_peer.process.forgotten);
        let gone = sim_peer
            .state()
            .map(|state| forgotten.take_deleted(state, found, dropped))
            .unwrap_or_default();
        sim_peer.process.forgotten = forgotten;
        let (mut layers, mut volumes) = gone.into_parts();
        // Sort for a deterministic order.
        layers.sort_unstable();
        volumes.sort_unstable();
        layers.iter().for_each(|layer| self.check_may_forget(peer, *layer));
        layers.into_iter().for_each(|layer| self.forget_layer(peer, layer));
        for disk in self.plan.disks_of(peer) {
            for volume in &volumes {
                self.member_event(disk, MemberEvent::ForgetVolume { volume: *volume });
            }
        }
    }

    pub fn forget_layer(&mut self, peer: u64, layer: LayerId) {
        for disk in self.plan.disks_of(peer) {
            self.member_event(disk, MemberEvent::ForgetLayer { layer });
            self.process(peer).deleting.remove(&(disk, layer));
            self.disk(disk).dropped.remove(&layer);
        }
    }
}
