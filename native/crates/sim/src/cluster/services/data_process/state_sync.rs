//! Applies a new cluster state to a peer's views, heads and deleted volumes. Each step is
//! idempotent, and the steps run in the same order as in the supervisor.

use shoal_engine::head::HeadEvent;
use shoal_engine::member::MemberEvent;
use shoal_meta::local::{self, DeletedVolumes, StoreUpdate};
use shoal_meta::state::ClusterState;
use shoal_types::{DiskId, HeadEpoch, LayerId, PgView, VolumeId, mutant};

use super::heads::EntryState;
use crate::cluster::SimCluster;
use crate::cluster::services::id_of;
use crate::cluster::services::sim_peer::{BarrierPurpose, Continuation};

/// Time for which a head that is no longer wanted may finish its I/O.
const CLOSE_US: u64 = 500_000;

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
        self.reconcile_shared(peer);
        let published = self.sync_views(peer);
        self.sync_heads(peer);
        self.sync_deletions(peer);
        self.sync_disk_states(peer);
        self.process(peer).published_epoch = published_epoch.filter(|_| published);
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
        self.send_chains(peer);
        for disk in self.plan.disks_of(peer) {
            self.send_views_to_disk(peer, disk, &views);
        }
        views.into_iter().for_each(|view| self.send_to_heads(peer, HeadEvent::View(view)));
        true
    }

    fn send_views_to_disk(&mut self, peer: u64, disk: DiskId, views: &[PgView]) {
        if self.disks[&disk].member.is_none() {
            return;
        }
        let now_ms = self.now_of(peer).boot_ms;
        let services = self.meta.services().expect("the run has metadata services");
        let Some(state) = services.sim_peers[peer as usize].state() else { return };
        let view_tracker = &mut self.disks.get_mut(&disk).expect("checked above").view_tracker;
        let StoreUpdate { blocked, views, admitted } =
            view_tracker.update(state, disk, views, now_ms);
        for pg in blocked {
            self.member_event(disk, MemberEvent::MarkUnfit { pg });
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

    fn sync_heads(&mut self, peer: u64) {
        if self.process(peer).closing.is_some() {
            return;
        }
        let attached = self.read(peer, |s| local::attached_to(s, id_of(peer))).unwrap_or_default();
        for (volume, generation) in &attached {
            self.retire_for_job(peer, *volume, *generation);
            if self.sync_shared(peer, *volume, *generation) {
                continue;
            }
            self.want_head(peer, *volume, *generation);
            self.sync_head(peer, *volume, *generation);
        }
        let heads = self.process(peer).heads.keys().copied();
        let unwanted = heads.filter(|v| attached.iter().all(|(other, _)| other != v));
        for volume in unwanted.collect::<Vec<_>>() {
            self.drop_attachment(peer, volume);
        }
        self.release_orphaned_heads(peer);
        self.take_free_heads(peer);
    }

    /// Removes an ended head that no operator detaches: that of a job, or one that a job replaces.
    fn retire_for_job(&mut self, peer: u64, volume: VolumeId, generation: u64) {
        let needs_job =
            self.read(peer, |s| s.volumes().get(&volume).is_some_and(|v| v.job.is_some()));
        let Some(entry) = self.process(peer).heads.get(&volume) else { return };
        let is_stale = entry.generation != generation || entry.state == EntryState::Fenced;
        if is_stale && (entry.is_job || needs_job == Some(true)) {
            self.on_fenced(peer, volume);
            let heads = &mut self.process(peer).heads;
            if heads.get(&volume).is_some_and(|entry| entry.head.is_none()) {
                heads.remove(&volume);
            }
        }
    }

    /// Releases heads that the state assigns to this peer but that it does not run. It repeats
    /// until the state agrees.
    pub fn release_orphaned_heads(&mut self, peer: u64) {
        mutant!(OrphanedHeadsKept => return);
        let (nonce, releases) = (self.process(peer).nonce, self.process(peer).releases_in_flight);
        if releases > 0 {
            return;
        }
        let services = self.meta.services().expect("the run has metadata services");
        let entries = &services.sim_peers[peer as usize].process.heads;
        let has = |volume: VolumeId, head_epoch: HeadEpoch| {
            mutant!(FencedHeadNotReleased => return true);
            let epoch_of = |id: u64| self.heads.get(&id).map(|head| head.head_epoch);
            self.may_hold_shared(peer, volume, head_epoch)
                || entries.get(&volume).is_some_and(|entry| {
                    entry.state == EntryState::Taking
                        || entry.head.and_then(epoch_of) == Some(head_epoch)
                })
        };
        let orphans = self.read(peer, |s| local::orphaned_heads(s, id_of(peer), nonce, has));
        for command in orphans.unwrap_or_default() {
            self.process(peer).releases_in_flight += 1;
            self.propose(peer, command, Continuation::OrphanReleased);
        }
    }

    fn sync_head(&mut self, peer: u64, volume: VolumeId, generation: u64) {
        let Some(entry) = self.process(peer).heads.get(&volume).cloned() else { return };
        if entry.generation != generation {
            self.fence_old_attachment(peer, volume, generation);
        }
        let size = self.read(peer, |s| s.volumes().get(&volume).map(|v| v.size_bytes));
        if let Some(Some(size)) = size {
            let used = self.used_blocks(size);
            self.resize_heads(peer, volume, used);
        }
    }

    /// Fences the device of an earlier attachment. It must never serve under the new `generation`.
    fn fence_old_attachment(&mut self, peer: u64, volume: VolumeId, generation: u64) {
        mutant!(FencedDeviceReattached => return self.reattach_device(peer, volume, generation));
        self.on_fenced(peer, volume);
    }

    /// Implements the mutant `FencedDeviceReattached`.
    fn reattach_device(&mut self, peer: u64, volume: VolumeId, generation: u64) {
        let entry = &self.process(peer).heads[&volume];
        match (entry.requested_generation == generation, entry.head) {
            (true, _) => {}
            (false, None) => self.take(peer, volume),
            (false, Some(_)) => self.on_fenced(peer, volume),
        }
    }

    fn drop_attachment(&mut self, peer: u64, volume: VolumeId) {
        let generation = self.process(peer).heads[&volume].generation;
        let me = Some(id_of(peer));
        let lost = self.read(peer, |state| {
            let volume = state.volumes().get(&volume)?;
            let over = local::is_taken_over(volume, me, generation);
            Some((over, local::is_fenced(volume, me, generation)))
        });
        match lost.flatten() {
            Some((true, true)) => self.on_fenced(peer, volume),
            Some((true, false)) => self.close_head(peer, volume, 0),
            _ => self.close_head(peer, volume, CLOSE_US),
        }
    }

    /// Retries the refused takes whose previous owner has released the head.
    fn take_free_heads(&mut self, peer: u64) {
        let heads = self.process(peer).heads.iter();
        let waiting = heads.filter(|(_, entry)| entry.state == EntryState::Refused);
        for volume in waiting.map(|(volume, _)| *volume).collect::<Vec<_>>() {
            let free = |s: &ClusterState| Some(s.volumes().get(&volume)?.head.owner.is_none());
            if self.read(peer, free).flatten() == Some(true) {
                self.take(peer, volume);
            }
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
