//! The committed cluster state, as the checkers and the fault atlas read it. Either the oracle
//! maintains it, or `Observer::observe_state` copies it from the newest state of any metadata
//! service.
//!
//! It keeps the finest PGs that any state has had. While a recovered cluster has missed a split,
//! each of that cluster's records stands for both halves.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::insync::PgRecord;
use shoal_meta::local::chain_of;
use shoal_meta::state::ClusterState;
use shoal_types::placement_hash::pg_index;
use shoal_types::{
    DiskId, HeadEpoch, LayerId, LineageId, PeerId, PgId, PgView, PolicyId, VolumeId,
};

use super::Context;
use crate::plan::Plan;

/// Name prefix of the volumes that are never attached.
pub const UNUSED: &str = "unused";
/// Maximum number of used blocks that one resize adds.
pub const GROWS_BY_MAX: u64 = 8;
/// Maximum number of used blocks in a resized volume.
pub const USED_MAX: u64 = 48;

#[derive(Default)]
pub struct CommittedState {
    pub records: BTreeMap<PgId, PgRecord>,
    pub volumes: BTreeMap<VolumeId, VolumeRecord>,
    /// The log index of the newest state that any peer has applied.
    pub index: u64,
    /// Peers that are marked down, each with its boot ID at the time of that commit.
    pub down: BTreeMap<PeerId, u64>,
    pub removed_disks: BTreeSet<DiskId>,
    /// The log position of each disk when its store last started.
    pub positions: BTreeMap<DiskId, u64>,
    pub deleted: Deleted,
    /// In runs with snapshots, the layers of every volume whose data is still needed. That includes
    /// deleted volumes with clones.
    pub layers: BTreeMap<VolumeId, Vec<LayerId>>,
    /// In runs with snapshots, the policy and the lineage that each volume had last.
    pub placements: BTreeMap<VolumeId, (PolicyId, LineageId)>,
    /// The highest number of PGs that each policy has had, in runs with metadata services.
    pub pg_counts: BTreeMap<PolicyId, u32>,
}

impl CommittedState {
    pub fn new(plan: &Plan) -> Self {
        let record = |index: u32| {
            let member = |i: usize| {
                let at = u64::from(index) + i as u64;
                plan.disk_of(at % plan.peers, at / plan.peers)
            };
            let members: Vec<DiskId> = (0..plan.replicas).map(member).collect();
            let pg = PgId::new(1, index);
            (pg, PgRecord::new(pg, &members).with_layout(plan.layout))
        };
        let volume = |v| (VolumeId(v), VolumeRecord::new(plan.blocks));
        // With metadata services the state starts empty, and is filled as commands commit.
        let (pg_count, volumes) =
            if plan.scenario.services { (0, 0) } else { (plan.pg_count, plan.volumes) };
        Self {
            records: (0..pg_count).map(record).collect(),
            volumes: (1..=volumes).map(volume).collect(),
            ..Self::default()
        }
    }

    pub fn views(&self) -> Vec<PgView> {
        self.records.values().map(PgRecord::view).collect()
    }

    pub fn views_of(&self, disk: DiskId) -> Vec<PgView> {
        let of = |r: &&PgRecord| r.member(disk).is_some();
        self.records.values().filter(of).map(PgRecord::view).collect()
    }
}

#[derive(Debug)]
pub struct VolumeRecord {
    pub head_epoch: HeadEpoch,
    /// The owning peer and its boot ID.
    pub owner: Option<(u64, u64)>,
    /// Number of blocks that clients use.
    pub used: u64,
}

impl VolumeRecord {
    pub fn new(used: u64) -> Self {
        Self { head_epoch: HeadEpoch::ZERO, owner: None, used }
    }
}

/// The deleted volumes. Their IDs are never reused.
#[derive(Debug, Default)]
pub struct Deleted {
    /// Volumes that are still being purged, each with the disks that have confirmed the purge.
    purging: BTreeMap<VolumeId, BTreeSet<DiskId>>,
    forgotten: Vec<VolumeId>,
}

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
            self.forget(volume);
        }
    }

    /// Requires a reformatted disk to purge again, because it may be rebuilt from a disk that has
    /// not.
    pub fn on_reformatted(&mut self, disk: DiskId) {
        self.purging.values_mut().for_each(|purged| {
            purged.remove(&disk);
        });
    }

    /// Records a disk's purge, and returns the number of disks that have confirmed theirs.
    pub fn confirm_purge(&mut self, volume: VolumeId, disk: DiskId) -> usize {
        let Some(purged) = self.purging.get_mut(&volume) else { return 0 };
        purged.insert(disk);
        purged.len()
    }

    pub fn forget(&mut self, volume: VolumeId) {
        self.purging.remove(&volume);
        self.forgotten.push(volume);
    }

    /// Returns the volumes that are being purged, and those that every disk has purged.
    pub fn lists(&self) -> (Vec<VolumeId>, Vec<VolumeId>) {
        (self.purging.keys().copied().collect(), self.forgotten.clone())
    }

    pub fn all_forgotten(&self) -> bool {
        self.purging.is_empty()
    }
}

impl Context {
    pub fn pgs(&self) -> Vec<PgId> {
        self.committed.records.keys().copied().collect()
    }

    /// Returns the highest number of PGs that the policy has had.
    pub fn pg_count(&self, policy: PolicyId) -> u32 {
        self.committed.pg_counts.get(&policy).copied().unwrap_or(self.plan.pg_count)
    }

    pub fn pg_of(&self, volume: VolumeId, block: u64) -> PgId {
        let extent = block / u64::from(self.plan.blocks_per_extent);
        let policy =
            self.committed.placements.get(&volume).map_or(PolicyId(1), |(policy, _)| *policy);
        PgId { policy, index: pg_index(volume, extent, self.pg_count(policy)) }
    }

    /// Returns the address under which the members of `pg` store a block: its own number, or its row.
    pub fn address_of(&self, pg: PgId, block: u64) -> u64 {
        self.committed.records[&pg].layout.map_or(block, |layout| layout.row_of(block))
    }

    /// Returns the records of the finest PGs for which a record stands, in a policy with `pg_count`.
    pub fn finest_records(&self, record: &PgRecord, pg_count: u32) -> Vec<PgRecord> {
        let PgId { policy, index } = record.pg;
        let indexes = (index..self.pg_count(policy).max(pg_count)).step_by(pg_count as usize);
        indexes.map(|index| PgRecord { pg: PgId { policy, index }, ..record.clone() }).collect()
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

    /// Returns whether a block that `layer` lacks reads as zeros, and always did.
    pub fn is_bottom(&self, volume: VolumeId, layer: LayerId) -> bool {
        let Some(layers) = self.committed.layers.get(&volume) else { return true };
        let has_parent = |state: &ClusterState| state.volumes().get(&volume)?.parent;
        layers.first() == Some(&layer) && self.newest(has_parent).flatten().is_none()
    }

    pub fn volume_blocks(&self, volume: VolumeId) -> u64 {
        let used = self.committed.volumes.get(&volume).map_or(self.plan.blocks, |r| r.used);
        self.plan.blocks_spanned(used)
    }

    /// Returns the number of used blocks in a volume of this size.
    pub fn used_blocks(&self, size_bytes: u64) -> u64 {
        (size_bytes / 4096 - 1) / self.plan.stride + 1
    }

    /// Returns whether the cluster records the block as lost, in the volume or in an ancestor (rule
    /// 41).
    pub fn is_in_lost_range(&self, volume: VolumeId, block: u64) -> bool {
        let chain = self.newest(|state| chain_of(state, state.volumes().get(&volume)?));
        let Some(chain) = chain.flatten() else { return false };
        let pg_count = chain.placement.map_or(u32::MAX, |(placement, _)| placement.pg_count);
        block < chain.lost.end_in(self.pg_of(volume, block).index % pg_count)
            || chain.ancestors.iter().any(|ancestor| {
                let placement = &ancestor.placement;
                let extent = block / u64::from(placement.blocks_per_extent);
                block < ancestor.lost.end_in(pg_index(placement.volume, extent, placement.pg_count))
            })
    }
}
