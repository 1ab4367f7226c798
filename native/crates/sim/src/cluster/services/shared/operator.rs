//! The operator of shared volumes, and the faults that concern only them.

use shoal_meta::local::{Input, VolumeInput};
use shoal_meta::state::{Command, FenceReason, Volume};
use shoal_types::VolumeId;

use super::SharedTask;
use crate::cluster::SimCluster;
use crate::cluster::services::number_of;
use crate::cluster::services::sim_peer::Continuation;

/// Injects one fault. Returns `None` if there was no suitable target.
type Apply = fn(&mut SimCluster) -> Option<()>;

/// The faults, each with its weight.
const FAULTS: [(u64, &str, Apply); 7] = [
    (8, "lost answers", SimCluster::fault_lost_answers),
    (3, "broken forwarding", |cluster| cluster.random_link().map(|(id, _)| cluster.break_link(id))),
    (3, "failed shared head", SimCluster::fault_shared_head),
    (1, "crashed shared head", SimCluster::fault_crash_of_head),
    (3, "fence", SimCluster::fault_fence),
    (2, "shared detach", SimCluster::fault_detach),
    (1, "unshare", SimCluster::fault_unshare),
];

impl SimCluster {
    fn record_of(&self, volume: VolumeId) -> Option<Volume> {
        self.newest(|state| state.volumes().get(&volume).cloned()).flatten()
    }

    /// Shares a volume, often under I/O, and keeps it attached on several peers.
    pub fn keep_shared(&mut self, volume: VolumeId) {
        let Some(plan) = self.plan.shared else { return };
        let Some(record) = self.record_of(volume) else { return };
        for held in &record.attachments {
            if self.is_fenced_at(number_of(held.peer), volume) {
                self.detach(volume, held.peer, held.generation);
            }
        }
        if self.healing || !self.rng.percent(if record.shared { 30 } else { 5 }) {
            return;
        }
        let peer = self.random_peer();
        if !record.shared {
            self.propose(peer, Command::SetShared { volume, shared: true }, Continuation::Nothing);
        } else if record.attachments.len() < plan.attachments {
            self.attach(volume, peer, None);
        }
    }

    pub fn fault_shared(&mut self) -> bool {
        let mut at = self.rng.below(FAULTS.iter().map(|(weight, ..)| weight).sum());
        for (weight, name, apply) in FAULTS {
            if at < weight {
                self.note(|| format!("fault: {name}"));
                *self.counts.faults.entry(name).or_default() += u64::from(apply(self).is_some());
                break;
            }
            at -= weight;
        }
        // The specific fault has been counted.
        false
    }

    /// Delays a forwarder's answers while its head keeps working, and then usually ends that head.
    fn fault_lost_answers(&mut self) -> Option<()> {
        let (link, endpoint) = self.random_link()?;
        let peer = self.endpoint(endpoint)?.peer;
        let stall_us = self.rng.range(50_000, 800_000);
        self.stall_answers(link, stall_us);
        if self.rng.percent(80) {
            let after_us = self.rng.below(stall_us);
            self.schedule_shared(peer, after_us, SharedTask::FailHead { endpoint });
        }
        Some(())
    }

    /// Returns a random endpoint that runs a head, and its peer.
    fn random_shared_head(&mut self) -> Option<(u64, u64)> {
        let running = self.endpoints_where(|endpoint| endpoint.head.is_some());
        let id = *self.rng.pick(&running)?;
        Some((id, self.endpoint(id)?.peer))
    }

    fn fault_shared_head(&mut self) -> Option<()> {
        let (endpoint, peer) = self.random_shared_head()?;
        self.schedule_shared(peer, 0, SharedTask::FailHead { endpoint });
        Some(())
    }

    fn fault_crash_of_head(&mut self) -> Option<()> {
        let (_, peer) = self.random_shared_head()?;
        self.bounce_peer(peer, self.peers[peer as usize].boot_id);
        Some(())
    }

    fn fault_fence(&mut self) -> Option<()> {
        let volume = self.random_volume()?;
        let attachments = self.record_of(volume)?.attachments;
        let generation = self.rng.pick(&attachments)?.generation;
        let reason = FenceReason::Ordered;
        let head_epoch = None;
        let by = self.random_peer();
        let fence = Command::FenceAttachment { volume, generation, reason, head_epoch };
        self.propose(by, fence, Continuation::Nothing);
        Some(())
    }

    /// Detaches in an orderly way, as the attachment's own peer does.
    fn fault_detach(&mut self) -> Option<()> {
        let running = self.endpoints_where(|one| self.remaining_pause_us(one.peer).is_none());
        let id = *self.rng.pick(&running)?;
        let drain_us = self.rng.below(1_000_000);
        let endpoint = self.endpoint_mut(id)?;
        endpoint.detaches = true;
        endpoint.is_stopping = true;
        let peer = endpoint.peer;
        let volume = endpoint.volume;
        self.sequence(peer, Input::Volume(volume, VolumeInput::Close { drain_us }));
        Some(())
    }

    /// Leaves one attachment, and makes the volume exclusive again.
    fn fault_unshare(&mut self) -> Option<()> {
        let volume = self.random_volume()?;
        let by = self.random_peer();
        for held in self.record_of(volume)?.attachments.into_iter().skip(1) {
            let detach = Command::Detach { volume, peer: held.peer, generation: held.generation };
            self.propose(by, detach, Continuation::Nothing);
        }
        self.propose(by, Command::SetShared { volume, shared: false }, Continuation::Nothing);
        Some(())
    }
}
