//! The operator's use of limits, weights and the recycle bin. Limits reach the heads with their
//! chains. A restored volume keeps its history, so the clients' checker compares it with the deleted one.

use shoal_meta::state::{ClusterState, Command, IoLimits, Volume};
use shoal_types::{DiskId, VolumeId};

use super::sim_peer::Continuation;
use crate::cluster::SimCluster;

impl SimCluster {
    /// Runs in each reconciliation pass.
    pub(super) fn operate_options(&mut self) {
        if self.plan.scheduler_window.is_none() || !self.services().is_set_up {
            return;
        }
        if !self.healing
            && self.rng.percent(4)
            && let Some(volume) = self.random_volume()
        {
            let (peer, command) = (self.random_peer(), self.random_option(volume));
            self.propose(peer, command, Continuation::Nothing);
        }
        let in_bin = |state: &ClusterState| {
            let deleted_ms = |one: &Volume| Some((one.id, one.recycled.as_ref()?.deleted_ms));
            state.volumes().values().filter_map(deleted_ms).collect::<Vec<_>>()
        };
        for (volume, deleted_ms) in self.newest(in_bin).unwrap_or_default() {
            self.purge_or_restore(volume, deleted_ms);
        }
    }

    fn random_option(&mut self, volume: VolumeId) -> Command {
        if self.rng.percent(40) {
            let weight = Some(self.rng.range(1, 1_000) as u16);
            return Command::SetVolumeWeight { volume, weight };
        }
        let iops_max = self.rng.percent(60).then(|| self.rng.range(50, 1_000));
        let bandwidth_max = self.rng.percent(30).then(|| self.rng.range(1, 8) << 20);
        Command::SetVolumeLimits { volume, limits: IoLimits { iops_max, bandwidth_max } }
    }

    /// Returns the command that deletes a detached volume.
    pub(super) fn deletion_of(&self, volume: VolumeId) -> Command {
        if self.plan.scheduler_window.is_some() {
            Command::RecycleVolume { volume }
        } else {
            Command::DeleteVolume { volume }
        }
    }

    /// Sometimes proposes both, so that they race.
    fn purge_or_restore(&mut self, volume: VolumeId, expected: u64) {
        if !self.healing && self.rng.percent(80) {
            return;
        }
        if self.services().to_delete.contains(&volume) {
            let must_go = self.healing || self.is_forfeited(volume);
            if must_go || self.rng.percent(60) {
                let peer = self.random_peer();
                self.propose(
                    peer,
                    Command::PurgeVolume { volume, expected },
                    Continuation::Nothing,
                );
            }
            if must_go || self.rng.percent(50) {
                return;
            }
            self.services().to_delete.remove(&volume);
        }
        *self.counts.faults.entry("restored volume").or_default() += 1;
        let (peer, name) = (self.random_peer(), format!("restored{}", volume.0));
        let command = Command::RestoreVolume { volume, name, labels: [].into() };
        self.propose(peer, command, Continuation::Nothing);
    }

    /// Gives a running store's scheduler the weights of its peer's state.
    pub(super) fn send_weights(&mut self, peer: u64, disk: DiskId) {
        let of = |state: &ClusterState| {
            state.volumes().values().filter_map(|one| Some((one.id, one.weight?))).collect()
        };
        if let Some(weights) = self.read(peer, of)
            && let Some(scheduling) = &mut self.disk(disk).scheduling
        {
            scheduling.set_weights(weights);
        }
    }
}
