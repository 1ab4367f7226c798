//! Applies the commands for attachments, NBD exports and heads (`docs/internals/protocol.md`, rule 11).
//! Unless it is shared (`docs/internals/shared-volumes.md`), a volume is attached to at most one peer
//! at a time. Each attachment has its own generation.

use shoal_types::{HeadEpoch, PeerId, VolumeId, mutant};

use crate::apply::claims::Action;
use crate::apply::handlers::AttachmentHandler;
use crate::hex::ProcessNonce;
use crate::limits::{ATTACHMENTS_MAX, EXPORTS_MAX, FENCED_MAX, RESTRICTED_EXPORTS_MAX};
use crate::records::volume::{check_head, check_not_recycled};
use crate::{
    Applied, Attachment, Command, Endpoint, Export, ExportOwner, Fault, FenceReason, Fenced,
    HeadOwner, JobExport, Kind, Outcome, Peer, Rejection, Rights, Severity, Via, Volume,
};

/// The level from which an attachment that others wait for is suspended instead of ended.
const SUSPENSION_LEVEL: u32 = 5;

impl AttachmentHandler<'_> {
    /// Applies the command that attaches a volume on a peer. A peer that already holds the volume
    /// through exports keeps its generation and adds the device.
    pub(crate) fn attach(&mut self, command: &Command) -> Outcome {
        let Command::Attach { volume: id, peer, via, read_only, queues, takeover, options } =
            command
        else {
            unreachable!("dispatched by variant");
        };
        let volume = self.attachable(*id, *peer)?;
        self.services.check_service_owner(*id, *peer)?;
        let displaces = takeover.is_some() || options.handover_from.is_some();
        let needs_write = displaces || !(*read_only || *via == Via::Export);
        if needs_write && self.peers[peer].rights_on(volume) < Rights::Write {
            return Err(Rejection::Invalid { what: Kind::Attachment, fault: Fault::ReadOnlyGrant });
        }
        if options.handover_from.is_some() {
            self.claims().check_claims(*id, Action::BypassService)?;
        }
        let rival = volume.rival_of(*peer);
        // A holder whose lease has expired is taken over, even if it was to hand the volume over.
        let hands_over = |held: Attachment| {
            options.handover_from == Some(held.peer)
                && takeover.is_none()
                && !volume.is_handing_over
        };
        if rival.is_some_and(hands_over) {
            let volume = self.volumes.volume_mut(*id);
            volume.shared = true;
            volume.is_handing_over = true;
        } else if let Some(held) = rival {
            check_takeover(volume, held, *takeover)?;
            let holder = self.peers.peer_name(held.peer);
            let message = format!("the attachment of {} on {holder} was taken over", volume.name);
            let subject = format!("volume {}", id.0);
            self.journal.push_event(Severity::Warn, "attachment_fenced", message, subject);
            self.cut_attachment(*id, held);
        }
        let read_only = *read_only || self.volumes[id].reader.is_some();
        let attachment = self.volumes.ensure_attachment(*id, *peer);
        attachment.via = *via;
        attachment.read_only = read_only;
        attachment.queues = *queues;
        attachment.boot = options.boot;
        attachment.no_probe = options.no_probe;
        Ok(Applied::Attached { generation: attachment.generation })
    }

    fn attachable(&self, id: VolumeId, peer: PeerId) -> Result<&Volume, Rejection> {
        self.claims().check_claims(id, Action::BypassTarget)?;
        self.check_may_attach(id, peer)
    }

    pub(crate) fn check_may_attach(
        &self,
        id: VolumeId,
        peer: PeerId,
    ) -> Result<&Volume, Rejection> {
        let volume = self.volumes.active(id)?;
        check_not_recycled(volume)?;
        if self.peers.peer(peer)?.rights_on(volume) == Rights::None {
            return Err(Rejection::NotFound { what: Kind::Volume, id: id.0 });
        }
        self.claims().check_claims(id, Action::Serve)?;
        if volume.attachments.len() >= ATTACHMENTS_MAX && volume.attachment_of(peer).is_none() {
            return Err(Rejection::Limit { what: Kind::Attachment, max: ATTACHMENTS_MAX as u64 });
        }
        let foreign = Rejection::Invalid { what: Kind::Attachment, fault: Fault::State };
        if volume.reader.is_none_or(|reader| reader == peer) { Ok(volume) } else { Err(foreign) }
    }

    /// Removes the attachment `held` by force. Its exports are deleted. Its device is recorded as
    /// fenced until its peer detaches it.
    fn cut_attachment(&mut self, id: VolumeId, held: Attachment) {
        self.exports.cut_exports(self.journal, self.volumes, (id, held.peer));
        let volume = self.volumes.volume_mut(id);
        remove_attachment(volume, held.peer);
        if held.via != Via::Export {
            volume.fenced.push(Fenced { peer: held.peer, generation: held.generation });
        }
    }

    pub(crate) fn detach(&mut self, id: VolumeId, peer: PeerId, generation: u64) -> Outcome {
        let volume = self.volumes.volume(id)?;
        let fenced = Fenced { peer, generation };
        if volume.fenced.contains(&fenced) {
            self.volumes.volume_mut(id).fenced.retain(|f| *f != fenced);
            return Ok(Applied::Done);
        }
        if volume.attachment_of(peer).is_none_or(|held| held.generation != generation) {
            return Err(Rejection::NotAttached { volume: id, generation: volume.generation });
        }
        if self.exports.has_exports(id, peer) {
            self.volumes.ensure_attachment(id, peer).via = Via::Export;
        } else {
            self.end_attachment(id, peer);
        }
        Ok(Applied::Done)
    }

    /// Ends a peer's attachment of a volume. It also raises the generation, so that a holder of the
    /// old one can never take the head again.
    pub(crate) fn end_attachment(&mut self, id: VolumeId, peer: PeerId) {
        let volume = self.volumes.volume_mut(id);
        remove_attachment(volume, peer);
        volume.generation += 1;
        if volume.reader.is_some() {
            self.volumes.remove(&id);
            self.leases.clear_read_mode(id);
        }
        self.layer_handler().update_job(id);
    }

    /// Attaches the volume if necessary. Creating an identical export again returns the existing
    /// one.
    pub(crate) fn create_export(
        &mut self,
        id: VolumeId,
        peer: PeerId,
        endpoint: &Endpoint,
        owner: &ExportOwner,
    ) -> Outcome {
        let volume = self.attachable(id, peer)?;
        self.claims().check_claims(id, Action::BypassService)?;
        endpoint.check()?;
        owner.check()?;
        let endpoint = &self.exports.settle_endpoint(self.iscsi, id, peer, endpoint)?;
        if let Some(held) = volume.rival_of(peer) {
            let peer = held.peer;
            let generation = held.generation;
            return Err(Rejection::Attached { volume: id, peer, generation });
        }
        let same = |e: &&Export| e.endpoint == *endpoint && e.owner == *owner;
        let existing = self.exports.of_attachment(id, peer).find(same).map(|export| export.id);
        if let Some(export) = existing {
            let generation = self.volumes.ensure_attachment(id, peer).generation;
            return Ok(Applied::Export { export, generation });
        }
        if self.exports.len() >= EXPORTS_MAX {
            return Err(Rejection::Limit { what: Kind::Export, max: EXPORTS_MAX as u64 });
        }
        let own = self.exports.of_attachment(id, peer).count();
        if self.peers[&peer].is_restricted() && own >= RESTRICTED_EXPORTS_MAX {
            return Err(Rejection::Limit {
                what: Kind::Export,
                max: RESTRICTED_EXPORTS_MAX as u64,
            });
        }
        Ok(self.add_export(id, peer, endpoint, owner))
    }

    /// Adds an export, and attaches the volume if necessary. The caller has validated the arguments.
    fn add_export(
        &mut self,
        id: VolumeId,
        peer: PeerId,
        endpoint: &Endpoint,
        owner: &ExportOwner,
    ) -> Applied {
        let generation = self.volumes.ensure_attachment(id, peer).generation;
        Applied::Export {
            export: self.exports.insert_export(self.journal, id, peer, endpoint, owner),
            generation,
        }
    }

    pub(crate) fn delete_export(&mut self, export: u64) -> Outcome {
        let Export { volume: id, peer, .. } = self.exports.take_export(export)?;
        let held = self.volumes.get(&id).and_then(|volume| volume.attachment_of(peer));
        if !self.exports.has_exports(id, peer) && held.is_some_and(|held| held.via == Via::Export) {
            self.end_attachment(id, peer);
        }
        Ok(Applied::Done)
    }

    /// Grants the head under a new head epoch (rule 11). Both the attachment generation and the
    /// previous head epoch must match.
    pub(crate) fn take_head(&mut self, command: &Command) -> Outcome {
        let Command::TakeHead { volume: id, peer, process, generation, expected, basis } = command
        else {
            unreachable!("dispatched by variant");
        };
        self.history.check_inventory_closed()?;
        let volume = self.volumes.with_data(*id)?;
        let is_restricted = self.peers.get(peer).is_some_and(Peer::is_restricted);
        let held = volume.generation_of(*peer) == Some(*generation) && !is_restricted;
        mutant!(GenerationUnchecked => let held = true);
        if !held {
            return Err(Rejection::NotAttached { volume: *id, generation: volume.generation });
        }
        if volume.head.epoch != *expected {
            let expected = u64::from(expected.0);
            let current = u64::from(volume.head.epoch.0);
            return Err(Rejection::Stale { what: Kind::Head, expected, current });
        }
        self.leases.check_basis(volume, *peer, *basis)?;
        let fenced = volume.head.owner.filter(|owner| owner.peer != *peer);
        let name = volume.name.clone();
        let head = &mut self.volumes.volume_mut(*id).head;
        head.epoch = head.epoch.next();
        let owner = HeadOwner { peer: *peer, process: *process, generation: *generation };
        head.owner = Some(owner);
        let head_epoch = head.epoch;
        self.leases.fix_read_mode(self.placement, self.volumes, *id);
        self.layer_handler().abort_for_new_head(*id);
        if let Some(old) = fenced {
            let from = self.peers.peer_name(old.peer);
            let to = self.peers.peer_name(*peer);
            let message = format!("the head of {name} moved from {from} to {to}");
            self.journal.push_event(
                Severity::Warn,
                "head_taken_over",
                message,
                format!("volume {}", id.0),
            );
        }
        Ok(Applied::Head { head_epoch })
    }

    /// Releases the head. Repeating a release succeeds.
    pub(crate) fn release_head(
        &mut self,
        id: VolumeId,
        peer: PeerId,
        process: ProcessNonce,
        head_epoch: HeadEpoch,
    ) -> Outcome {
        let head = &self.volumes.volume(id)?.head;
        if head.epoch != head_epoch {
            let expected = u64::from(head_epoch.0);
            let current = u64::from(head.epoch.0);
            return Err(Rejection::Stale { what: Kind::Head, expected, current });
        }
        match head.owner {
            Some(owner) if owner.peer != peer || owner.process != process => {
                Err(Rejection::Invalid { what: Kind::Head, fault: Fault::Basis })
            }
            _ => {
                self.volumes.volume_mut(id).head.owner = None;
                self.leases.clear_read_mode(id);
                Ok(Applied::Done)
            }
        }
    }

    pub(crate) fn set_shared(&mut self, id: VolumeId, shared: bool) -> Outcome {
        self.claims()
            .check_claims(id, if shared { Action::BypassService } else { Action::BypassTarget })?;
        if self.volumes.writable(id)?.attachments.len() > 1 && !shared {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Shared });
        }
        let volume = self.volumes.volume_mut(id);
        volume.shared = shared;
        volume.is_handing_over = false;
        Ok(Applied::Done)
    }

    pub(crate) fn fence_attachment(&mut self, command: &Command) -> Outcome {
        let &Command::FenceAttachment { volume: id, generation, reason, head_epoch } = command
        else {
            unreachable!("dispatched by variant");
        };
        let volume = self.volumes.writable(id)?;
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
        self.peers.peer(held.peer)?;
        // A handover must end with one writer, and a gateway attaches the volume again by itself.
        let may_return = self.journal.level() >= SUSPENSION_LEVEL
            && reason != FenceReason::Ordered
            && !volume.is_handing_over
            && self.iscsi.target(id).is_none();
        if may_return {
            self.suspend(id, held, why);
        } else {
            self.fence(id, held, why);
        }
        Ok(Applied::Done)
    }

    /// Removes the forwarder of `held` from the roster, so that no head waits for it (rule B6). It keeps
    /// its epoch, by which its process knows that no other has replaced it.
    fn suspend(&mut self, id: VolumeId, held: Attachment, why: &str) {
        let volume = self.volumes.volume_mut(id);
        let own = volume.forwarders.iter_mut().find(|one| one.generation == held.generation);
        // The head may have proposed this twice.
        let Some(forwarder) = own.filter(|one| one.is_running) else { return };
        forwarder.is_running = false;
        let peer = self.peers.peer_name(held.peer);
        let message = format!("the attachment of {} on {peer} was suspended {why}", volume.name);
        let subject = format!("volume {}", id.0);
        self.journal.push_event(Severity::Warn, "attachment_suspended", message, subject);
    }

    /// Ends the attachment `held` by force, and lists it until a head has confirmed that (rule B7).
    pub(crate) fn fence(&mut self, id: VolumeId, held: Attachment, why: &str) {
        let name = &self.volumes[&id].name;
        let peer = self.peers.peer_name(held.peer);
        let generation = held.generation;
        let message = format!("the attachment of {name} on {peer} was fenced {why}");
        self.journal.push_event(
            Severity::Warn,
            "attachment_fenced",
            message,
            format!("volume {}", id.0),
        );
        self.cut_attachment(id, held);
        let volume = self.volumes.volume_mut(id);
        // Devices that were never detached must not prevent a fail-over.
        if volume.fenced.len() > FENCED_MAX {
            volume.fenced.remove(0);
        }
        // The confirmation of this fence also covers the peer's earlier ones.
        volume.fencing.retain(|earlier| earlier.peer != held.peer);
        volume.fencing.push(Fenced { peer: held.peer, generation });
        self.end_attachment(id, held.peer);
    }

    pub(crate) fn confirm_fences(
        &mut self,
        id: VolumeId,
        head_epoch: HeadEpoch,
        generations: &[u64],
    ) -> Outcome {
        check_head(self.volumes.active(id)?, head_epoch)?;
        self.volumes
            .volume_mut(id)
            .fencing
            .retain(|fence| !generations.contains(&fence.generation));
        self.layer_handler().update_job(id);
        Ok(Applied::Done)
    }

    /// Makes `export` the only way to write to a volume that a mirror or a restore has reserved.
    pub(crate) fn export_for_job(&mut self, id: VolumeId, export: &JobExport) -> Outcome {
        self.volumes.changeable(id)?;
        self.peers.peer(export.peer)?.check_trusted()?;
        export.endpoint.check()?;
        if self.exports.len() >= EXPORTS_MAX {
            return Err(Rejection::Limit { what: Kind::Export, max: EXPORTS_MAX as u64 });
        }
        self.fence_job_exports(id);
        let owner = ExportOwner::Transfer { id: export.transfer, undo: None };
        Ok(self.add_export(id, export.peer, &export.endpoint, &owner))
    }

    /// Ends the attachment of a volume that is reserved for a mirror or a restore. Only that job
    /// can have attached it.
    pub(crate) fn fence_job_exports(&mut self, id: VolumeId) {
        for held in self.volumes[&id].attachments.clone() {
            self.exports.remove_exports(|export| export.volume == id);
            self.end_attachment(id, held.peer);
        }
    }
}

fn remove_attachment(volume: &mut Volume, peer: PeerId) {
    let Some(held) = volume.attachment_of(peer) else { return };
    volume.attachments.retain(|other| other.peer != peer);
    volume.end_handover();
    // The generation changes next, which ends a proxy head.
    volume.job = None;
    volume.forwarders.retain(|forwarder| forwarder.generation != held.generation);
}

/// Checks whether a request may take a volume away from the attachment `held`. The takeover is a
/// compare-and-set on the generation, so that a caller cannot fence an attachment that it has not
/// seen. A handover has two holders, and a takeover would fence only one of them.
fn check_takeover(
    volume: &Volume,
    held: Attachment,
    takeover: Option<u64>,
) -> Result<(), Rejection> {
    if takeover != Some(held.generation) || volume.is_handing_over {
        let peer = held.peer;
        let generation = held.generation;
        return Err(Rejection::Attached { volume: volume.id, peer, generation });
    }
    if volume.fenced.len() >= FENCED_MAX {
        return Err(Rejection::Limit { what: Kind::Attachment, max: FENCED_MAX as u64 });
    }
    Ok(())
}
