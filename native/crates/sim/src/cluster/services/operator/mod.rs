//! The simulated operator, who attaches, takes over, detaches, resizes, deletes and creates
//! volumes. The operator reads the newest state of any peer, and its commands may race with others.

pub mod admission;
pub mod forced_takeover;

use shoal_meta::state::{Attachment, ClusterState, Command, Fenced, Via, Volume};
use shoal_types::{PeerId, PolicyId, VolumeId};

use super::sim_peer::Continuation;
use super::{id_of, number_of};
use crate::cluster::SimCluster;

/// The state of a volume as the operator sees it.
pub struct VolumeStatus {
    /// The oldest attachment.
    pub attachment: Option<Attachment>,
    pub fenced: Vec<Fenced>,
    size_bytes: u64,
}

/// Name prefix of the volumes that are never attached.
pub const UNUSED: &str = "unused";

impl SimCluster {
    pub fn run_operator(&mut self) {
        self.pursue_forced_takeover();
        if self.healing {
            self.end_drains();
        }
        self.advance_recovery();
        self.admit_next_peer();
        self.operate_snapshots();
        self.operate_keys();
        self.operate_thick_volumes();
        self.operate_options();
        for volume in self.committed.volumes.keys().copied().collect::<Vec<_>>() {
            let Some(status) = self.observe_volume(volume) else { continue };
            if self.services().to_delete.contains(&volume) {
                self.advance_deletion(volume, &status);
            } else if !self.advance_offline_action(volume, &status) {
                self.keep_attached(volume, &status);
                self.keep_shared(volume);
            }
        }
    }

    pub fn observe_volume(&self, volume: VolumeId) -> Option<VolumeStatus> {
        let of = |v: &Volume| VolumeStatus {
            attachment: v.attachments.first().copied(),
            fenced: v.fenced.clone(),
            size_bytes: v.size_bytes,
        };
        self.newest(|state| state.volumes().get(&volume).map(of)).flatten()
    }

    /// Keeps a volume attached and served, and detaches its fenced devices.
    fn keep_attached(&mut self, volume: VolumeId, status: &VolumeStatus) {
        for fenced in &status.fenced {
            // The operator takes the old device down where the volume is attached again.
            let stays = self.plan.scenario.keep_fenced_devices
                && status.attachment.is_none_or(|held| held.peer != fenced.peer);
            if !(self.healing && stays) && (self.healing || self.rng.percent(5)) {
                self.detach(volume, fenced.peer, fenced.generation);
            }
        }
        match status.attachment {
            None if self.healing || self.rng.percent(30) => {
                let peer = self.random_peer();
                self.attach(volume, peer, None);
            }
            // The head of this attachment, or still that of an earlier one, is fenced.
            Some(held)
                if self.is_fenced_at(number_of(held.peer), volume)
                    && (self.healing || self.rng.percent(5)) =>
            {
                self.detach(volume, held.peer, held.generation);
            }
            Some(held) if self.is_fenced_at(number_of(held.peer), volume) => {}
            // This is refused while the owner's lease is valid. Otherwise it fences the attachment.
            Some(_) if !self.healing && self.rng.percent(1) => {
                let peer = self.random_peer();
                self.attach(volume, peer, None);
            }
            _ => {}
        }
    }

    /// Takes the next step towards deleting a volume, which must be detached first.
    fn advance_deletion(&mut self, volume: VolumeId, status: &VolumeStatus) {
        match status.attachment {
            Some(held) => self.detach(volume, held.peer, held.generation),
            // Wait for its heads, or their writes would go to a layer that the cluster has
            // forgotten.
            None if self.heads.values().any(|head| head.volume == volume && !head.is_job) => {}
            None => {
                let peer = self.random_peer();
                self.propose(peer, self.deletion_of(volume), Continuation::Nothing);
            }
        }
    }

    /// Attaches a volume to `peer` through any peer. `takeover` is the generation to replace by
    /// force.
    pub fn attach(&mut self, volume: VolumeId, peer: u64, takeover: Option<u64>) {
        let via = if self.rng.percent(70) { Via::Ublk } else { Via::Export };
        let read_only = false;
        let queues = 1;
        let to = id_of(peer);
        let command = Command::Attach {
            volume,
            peer: to,
            via,
            read_only,
            queues,
            takeover,
            options: Default::default(),
        };
        let by = if self.rng.percent(80) { peer } else { self.random_peer() };
        self.propose(by, command, Continuation::Nothing);
    }

    pub fn detach(&mut self, volume: VolumeId, peer: PeerId, generation: u64) {
        let by = if self.rng.percent(60) { number_of(peer) } else { self.random_peer() };
        self.propose(by, Command::Detach { volume, peer, generation }, Continuation::Nothing);
    }

    pub fn random_volume(&mut self) -> Option<VolumeId> {
        let volumes: Vec<VolumeId> = self.committed.volumes.keys().copied().collect();
        self.rng.pick(&volumes).copied()
    }

    /// Forces a takeover by `peers` peers at once. With one peer, it sometimes detaches instead.
    pub fn fault_attachment(&mut self, peers: u64) -> bool {
        let Some(volume) = self.random_volume() else { return false };
        let Some(held) = self.observe_volume(volume).and_then(|status| status.attachment) else {
            return false;
        };
        if peers == 1 && self.rng.percent(25) {
            self.detach(volume, held.peer, held.generation);
            return true;
        }
        for _ in 0..peers {
            let peer = self.random_peer();
            self.attach(volume, peer, Some(held.generation));
        }
        true
    }

    pub fn fault_grow(&mut self, by_blocks: u64, used_max: u64) -> bool {
        let Some(volume) = self.random_volume() else { return false };
        let Some(expected) = self.observe_volume(volume).map(|status| status.size_bytes) else {
            return false;
        };
        let used = self.used_blocks(expected) + by_blocks;
        if used > used_max {
            return false;
        }
        let size_bytes = self.plan.blocks_spanned(used) * 4096;
        let peer = self.random_peer();
        let command = Command::ResizeVolume { volume, size_bytes, expected };
        self.propose(peer, command, Continuation::Nothing);
        true
    }

    pub fn fault_schedule_deletion(&mut self) -> bool {
        let Some(volume) = self.random_volume() else { return false };
        self.services().to_delete.insert(volume)
    }

    /// Creates a volume with a new name.
    pub fn propose_volume(&mut self) {
        let peer = self.random_peer();
        self.propose_named("v", peer);
    }

    /// Creates a volume that is never attached, so that a recovery can lose it without leaking
    /// blocks.
    pub fn propose_unused_volume(&mut self, by: u64) {
        self.propose_named(UNUSED, by);
    }

    fn propose_named(&mut self, prefix: &str, peer: u64) {
        self.services().names += 1;
        let name = format!("{prefix}{}", self.services().names);
        let size_bytes = self.plan.blocks_spanned(self.plan.blocks) * 4096;
        let block_size = 512;
        let policy = PolicyId(1);
        let command = Command::CreateVolume {
            name,
            size_bytes,
            block_size,
            policy,
            labels: [].into(),
            shared: false,
            key: self.new_volume_key(80),
        };
        self.propose(peer, command, Continuation::Nothing);
    }

    /// Evicts a random in-sync member from one PG, on the operator's request.
    pub fn fault_operator_eviction(&mut self) -> bool {
        use shoal_meta::state::{RemovalReason, Target};
        let pgs = self.pgs();
        let Some(pg) = self.rng.pick(&pgs).copied() else { return false };
        let record = &self.committed.records[&pg];
        let in_sync = record.in_sync.clone();
        let epoch = record.epoch;
        let Some(disk) = self.rng.pick(&in_sync).copied() else { return false };
        let target = Target::Disk(disk);
        let reason = RemovalReason::Ordered;
        let command = Command::PgRemove { target, reason, only: Some(vec![(pg, epoch)]) };
        let peer = self.random_peer();
        self.propose(peer, command, Continuation::Nothing);
        in_sync.len() > 1
    }

    pub fn leader(&self) -> Option<u64> {
        let sim_peers = &self.meta.services()?.sim_peers;
        (0..).zip(sim_peers).find(|(_, sim_peer)| sim_peer.is_leader()).map(|(peer, _)| peer)
    }

    pub fn voters(&self) -> Vec<u64> {
        let of =
            |state: &ClusterState| state.voters().voters.iter().copied().map(number_of).collect();
        self.newest(of).unwrap_or_default()
    }
}
