//! Applies the commands for shared volumes, and for the fencing of a single attachment. Rule numbers
//! refer to `docs/internals/shared-volumes.md`.

use shoal_types::{HeadEpoch, VolumeId};

use super::claims::Action;
use crate::state::limits::FENCED_MAX;
use crate::state::{
    Applied, ClusterState, Command, Fault, FenceReason, Fenced, Forwarder, Kind, Outcome,
    Rejection, Severity, Volume,
};

impl ClusterState {
    pub(in crate::state) fn set_shared(&mut self, id: VolumeId, shared: bool) -> Outcome {
        self.check_claims(id, if shared { Action::BypassService } else { Action::BypassTarget })?;
        if self.writable(id)?.attachments.len() > 1 && !shared {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Shared });
        }
        let volume = self.volume_mut(id);
        volume.shared = shared;
        volume.is_handing_over = false;
        Ok(Applied::Done)
    }

    /// The compare-and-set keeps a late proposal of an earlier process from replacing the forwarder
    /// of the current one.
    pub(in crate::state) fn set_forwarder(
        &mut self,
        id: VolumeId,
        generation: u64,
        expected: u64,
        is_running: bool,
    ) -> Outcome {
        let volume = self.active(id)?;
        if volume.attachments.iter().all(|held| held.generation != generation) {
            return Err(Rejection::NotAttached { volume: id, generation: volume.generation });
        }
        let current = volume.forwarder_epoch(generation);
        if current != expected {
            return Err(Rejection::Stale { what: Kind::Attachment, expected, current });
        }
        let forwarders = &mut self.volume_mut(id).forwarders;
        forwarders.retain(|forwarder| forwarder.generation != generation);
        forwarders.push(Forwarder { generation, epoch: current + 1, is_running });
        Ok(Applied::Done)
    }

    pub(in crate::state) fn fence_attachment(&mut self, command: &Command) -> Outcome {
        let &Command::FenceAttachment { volume: id, generation, reason, head_epoch } = command
        else {
            unreachable!("dispatched by variant");
        };
        let volume = self.writable(id)?;
        let held = volume.attachments.iter().find(|held| held.generation == generation);
        let missing = Rejection::NotAttached { volume: id, generation: volume.generation };
        let held = *held.ok_or(missing)?;
        if let Some(head_epoch) = head_epoch {
            check_head(volume, head_epoch)?;
        }
        let why = match reason {
            FenceReason::Ordered => "on request",
            FenceReason::LeaseOver => "because others waited for it and its lease was over",
            FenceReason::Unresponsive => "because others waited for it and it did not respond",
        };
        let peer = &self.peer(held.peer)?.name;
        let message = format!("the attachment of {} on {peer} was fenced {why}", volume.name);
        self.push_event(Severity::Warn, "attachment_fenced", message, format!("volume {}", id.0));
        self.cut_attachment(id, held);
        let volume = self.volume_mut(id);
        // Devices that were never detached must not prevent a fail-over.
        if volume.fenced.len() > FENCED_MAX {
            volume.fenced.remove(0);
        }
        // The confirmation of this fence also covers the peer's earlier ones.
        volume.fencing.retain(|earlier| earlier.peer != held.peer);
        volume.fencing.push(Fenced { peer: held.peer, generation });
        self.end_attachment(id, held.peer);
        Ok(Applied::Done)
    }

    pub(in crate::state) fn confirm_fences(
        &mut self,
        id: VolumeId,
        head_epoch: HeadEpoch,
        generations: &[u64],
    ) -> Outcome {
        check_head(self.active(id)?, head_epoch)?;
        self.volume_mut(id).fencing.retain(|fence| !generations.contains(&fence.generation));
        self.update_job(id);
        Ok(Applied::Done)
    }
}

/// Checks that `head_epoch` is the current head, and that its own attachment has not ended.
pub(super) fn check_head(volume: &Volume, head_epoch: HeadEpoch) -> Result<(), Rejection> {
    if volume.head.epoch != head_epoch {
        let expected = u64::from(head_epoch.0);
        let current = u64::from(volume.head.epoch.0);
        return Err(Rejection::Stale { what: Kind::Head, expected, current });
    }
    if volume.is_head_entitled() {
        Ok(())
    } else {
        Err(Rejection::Invalid { what: Kind::Head, fault: Fault::Basis })
    }
}
