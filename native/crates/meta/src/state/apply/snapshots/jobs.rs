//! Assigns a *job head* to each detached volume that has a snapshot to cut, layers to sweep (rule
//! S7) or a fence to confirm. The assigned peer takes the head as for an attachment, and any attachment replaces it.

use shoal_types::{PeerId, VolumeId};

use crate::state::{ClusterState, MemberState, Volume};

impl ClusterState {
    /// Starts, moves or ends the volume's job, and forgets the sweeps that have ended. Each change of
    /// the job starts a new attachment generation.
    pub(in crate::state) fn update_job(&mut self, id: VolumeId) {
        let Some(volume) = self.volumes.get(&id) else { return };
        let job = self.needs_job(volume).then(|| self.choose_job_peer(volume)).flatten();
        let (has_moved, sweeps) = (job != volume.job, volume.remaining_sweeps());
        if sweeps != volume.sweeps {
            self.volume_mut(id).sweeps = sweeps;
        }
        if has_moved {
            let volume = self.volume_mut(id);
            volume.job = job;
            volume.generation += 1;
        }
    }

    /// Updates every job, because a peer has changed.
    pub(in crate::state) fn update_jobs(&mut self) {
        let has_work = |volume: &&Volume| volume.job.is_some() || self.needs_job(volume);
        let ids: Vec<VolumeId> = self.volumes.values().filter(has_work).map(|v| v.id).collect();
        ids.into_iter().for_each(|id| self.update_job(id));
    }

    fn needs_job(&self, volume: &Volume) -> bool {
        let group = volume.tree.pending().and_then(|one| self.snapshot_groups.get(&one.group));
        let must_cut = || group.is_some_and(|group| group.phase(volume.id).is_some());
        !volume.is_tombstone()
            && volume.recycled.is_none()
            && volume.attachments.is_empty()
            && (must_cut()
                || volume.is_draining()
                || self.permitted_sweep(volume).is_some()
                || !volume.fencing.is_empty())
    }

    /// Keeps the current peer while it is suitable, and otherwise spreads the volumes by their ID.
    /// A peer that is draining or out is a last resort, because its state does not show if it runs.
    fn choose_job_peer(&self, volume: &Volume) -> Option<PeerId> {
        let with_state = |is_wanted: fn(MemberState) -> bool| -> Vec<PeerId> {
            let peers =
                self.peers.values().filter(|p| !p.witness && !p.client && is_wanted(p.state));
            peers.map(|peer| peer.id).collect()
        };
        let mut peers = with_state(|state| state == MemberState::In);
        if peers.is_empty() {
            peers = with_state(|state| state != MemberState::Down);
        }
        let spread = || peers.get(volume.id.0.checked_rem(peers.len() as u64)? as usize).copied();
        volume.job.filter(|peer| peers.contains(peer)).or_else(spread)
    }
}
