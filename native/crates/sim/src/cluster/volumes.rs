//! Creation, resizing and deletion of volumes under I/O. This module tracks each deleted volume
//! until every disk has purged it. With metadata services, it forwards the operations to the
//! simulated operator.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::head::HeadEvent;
use shoal_engine::member::{MemberEvent, VolumeChains};
use shoal_types::{ChainEpoch, DiskId, HeadEpoch, LayerId, VolumeId};

use super::SimCluster;
use super::event::{Event, ToCluster, ToPeer};
use super::oracle::VolumeRecord;

/// The deleted volumes. Their IDs are never reused.
#[derive(Debug, Default)]
pub struct Deleted {
    /// Volumes that are still being purged, each with the disks that have confirmed the purge.
    purging: BTreeMap<VolumeId, BTreeSet<DiskId>>,
    forgotten: Vec<VolumeId>,
}

/// Maximum number of used blocks that one resize adds.
const GROWS_BY_MAX: u64 = 8;
/// Maximum number of used blocks in a resized volume.
const USED_MAX: u64 = 48;

impl Deleted {
    /// Returns each deleted volume with the maximum head epoch, so that a lease grant revokes its
    /// heads.
    pub fn heads(&self) -> impl Iterator<Item = (VolumeId, HeadEpoch)> {
        let all = self.purging.keys().chain(&self.forgotten);
        all.map(|volume| (*volume, HeadEpoch(u32::MAX)))
    }

    pub fn has(&self, volume: VolumeId) -> bool {
        self.purging.contains_key(&volume) || self.forgotten.contains(&volume)
    }

    pub fn begin(&mut self, volume: VolumeId) {
        self.purging.insert(volume, BTreeSet::new());
    }

    /// Marks every volume that is not in `deleting` as completely purged.
    pub fn forget_all_but(&mut self, deleting: &[VolumeId]) {
        let purged = self.purging.keys().copied().filter(|v| !deleting.contains(v));
        for volume in purged.collect::<Vec<_>>() {
            self.purging.remove(&volume);
            self.forgotten.push(volume);
        }
    }

    /// Requires a reformatted disk to purge again, because it may be rebuilt from a disk that has
    /// not.
    pub fn on_reformatted(&mut self, disk: DiskId) {
        self.purging.values_mut().for_each(|purged| {
            purged.remove(&disk);
        });
    }

    pub fn all_forgotten(&self) -> bool {
        self.purging.is_empty()
    }
}

impl SimCluster {
    pub fn start_clients(&mut self, volume: VolumeId) {
        for client in 0..self.plan.clients {
            let think = self.rng.below(self.plan.think_us);
            self.schedule(think, Event::Client { volume, client });
        }
    }

    /// Returns the layers whose data the disks must keep, each with its volume.
    pub fn live_layers(&self) -> Vec<(VolumeId, LayerId)> {
        if self.plan.snapshots.is_none() {
            return self.committed.volumes.keys().map(|v| (*v, self.plan.layer_of(*v))).collect();
        }
        let volumes = self.committed.layers.iter();
        volumes.flat_map(|(volume, layers)| layers.iter().map(|layer| (*volume, *layer))).collect()
    }

    /// Returns whether the disks must keep some data of the volume.
    pub fn is_stored(&self, volume: VolumeId) -> bool {
        self.committed.volumes.contains_key(&volume) || self.committed.layers.contains_key(&volume)
    }

    pub fn volume_blocks(&self, volume: VolumeId) -> u64 {
        let used = self.committed.volumes.get(&volume).map_or(self.plan.blocks, |r| r.used);
        self.plan.blocks_spanned(used)
    }

    pub fn fault_resize(&mut self) -> bool {
        if self.has_services() {
            let by = self.rng.range(1, GROWS_BY_MAX + 1);
            return self.fault_grow(by, USED_MAX);
        }
        let volumes: Vec<VolumeId> = self.committed.volumes.keys().copied().collect();
        let Some(volume) = self.rng.pick(&volumes).copied() else { return false };
        let by = self.rng.range(1, GROWS_BY_MAX + 1);
        let record = self.committed.volumes.get_mut(&volume).expect("listed");
        if record.used + by > USED_MAX {
            return false;
        }
        record.used += by;
        let used = record.used;
        for peer in 0..self.plan.peers {
            self.send_to_peer(peer, ToPeer::Resized { volume, used });
        }
        true
    }

    pub fn resize_heads(&mut self, peer: u64, volume: VolumeId, used: u64) {
        let size_bytes = self.plan.blocks_spanned(used) * 4096;
        for id in self.heads_on(peer) {
            let head = &self.heads[&id];
            if head.volume == volume && head.used < used {
                self.head_event(id, HeadEvent::Resize { size_bytes });
            }
        }
    }

    /// Deletes a random volume. Its heads learn of it from a later message or from a refusal.
    pub fn fault_delete(&mut self) -> bool {
        if self.has_services() {
            let wait = self.rng.range(10_000, 2_000_000);
            self.schedule(wait, Event::Create);
            return self.fault_schedule_deletion();
        }
        let volumes: Vec<VolumeId> = self.committed.volumes.keys().copied().collect();
        let Some(volume) = self.rng.pick(&volumes).copied() else { return false };
        self.committed.volumes.remove(&volume);
        self.committed.deleted.purging.insert(volume, BTreeSet::new());
        self.resend_volume_changes();
        let wait = self.rng.range(10_000, 2_000_000);
        self.schedule(wait, Event::Create);
        true
    }

    pub fn create_volume(&mut self) {
        if self.clients.stopped {
            return;
        }
        if self.has_services() {
            return self.propose_volume();
        }
        let volume = VolumeId(self.newest_volume().0 + 1);
        self.committed.volumes.insert(volume, VolumeRecord::new(self.plan.blocks));
        self.start_clients(volume);
    }

    fn newest_volume(&self) -> VolumeId {
        let deleted = self.committed.deleted.heads().map(|(volume, _)| volume);
        self.committed.volumes.keys().copied().chain(deleted).max().unwrap_or_default()
    }

    /// Notifies a member of the volumes that exist, in a run without metadata services.
    pub fn send_volume_list(&mut self, disk: DiskId) {
        let row = |volume: &VolumeId| (*volume, (ChainEpoch::ZERO, self.plan.layer_of(*volume)));
        let volumes = self.committed.volumes.keys().map(row).collect();
        let chains = VolumeChains { newest: self.newest_volume(), volumes };
        self.member_event(disk, MemberEvent::Chains(chains.into()));
    }

    /// Resends resizes and deletions, which some peers may have missed.
    pub fn resend_volume_changes(&mut self) {
        if self.plan.scenario.weights.resize > 0 {
            let of = |(v, r): (&VolumeId, &VolumeRecord)| Some((*v, r.owner?.0, r.used));
            let owned: Vec<_> = self.committed.volumes.iter().filter_map(of).collect();
            for (volume, peer, used) in owned {
                self.send_to_peer(peer, ToPeer::Resized { volume, used });
            }
        }
        let deleted = &self.committed.deleted;
        let volumes: Vec<VolumeId> = deleted.purging.keys().copied().collect();
        let forgotten = deleted.forgotten.clone();
        if volumes.is_empty() && forgotten.is_empty() {
            return;
        }
        for peer in 0..self.plan.peers {
            if self.rng.percent(20) {
                let volumes = volumes.clone();
                let forgotten = forgotten.clone();
                self.send_to_peer(peer, ToPeer::Deleted { volumes, forgotten });
            }
        }
    }

    /// Revokes the peer's heads of deleted volumes, and makes its disks purge or forget the
    /// volumes.
    pub fn on_volumes_deleted(&mut self, peer: u64, volumes: &[VolumeId], forgotten: &[VolumeId]) {
        for id in self.heads_on(peer) {
            if volumes.contains(&self.heads[&id].volume) {
                self.head_event(id, HeadEvent::Revoked);
            }
        }
        for disk in self.plan.disks_of(peer) {
            self.send_volume_list(disk);
            for volume in volumes.iter().copied() {
                let layer = self.plan.layer_of(volume);
                self.member_event(disk, MemberEvent::DeleteLayer { volume, layer });
            }
            for volume in forgotten {
                let layer = self.plan.layer_of(*volume);
                self.member_event(disk, MemberEvent::ForgetLayer { layer });
                self.member_event(disk, MemberEvent::ForgetVolume { volume: *volume });
            }
        }
    }

    pub fn layer_deleted(&mut self, disk: DiskId, layer: LayerId) {
        self.send_to_cluster(self.plan.peer_of(disk), ToCluster::LayerPurged { disk, layer });
    }

    /// Records a disk's purge. The volume is forgotten once all disks have confirmed and no head is
    /// left that could reopen its layer.
    pub fn on_layer_purged(&mut self, disk: DiskId, volume: VolumeId) {
        let disks = self.plan.disks() as usize;
        let Some(purged) = self.committed.deleted.purging.get_mut(&volume) else { return };
        purged.insert(disk);
        let heads = self.heads.values().any(|h| h.volume == volume);
        if purged.len() == disks && !heads {
            self.committed.deleted.purging.remove(&volume);
            self.committed.deleted.forgotten.push(volume);
        }
    }
}
