//! Applies the commands for attachments and exports. Unless it is shared, a volume is attached to
//! at most one peer at a time. Each attachment has its own generation.

use shoal_types::{PeerId, VolumeId};

use super::claims::Action;
use super::recycle_bin::check_not_recycled;
use crate::state::limits::{ATTACHMENTS_MAX, EXPORTS_MAX, FENCED_MAX};
use crate::state::{
    Applied, Attachment, ClusterState, Command, Endpoint, Export, ExportOwner, Fault, Fenced, Kind,
    Outcome, Rejection, Severity, Via, Volume,
};

impl ClusterState {
    /// A peer that already holds the volume through exports keeps its generation and adds the
    /// device.
    pub(in crate::state) fn attach(&mut self, command: &Command) -> Outcome {
        let Command::Attach { volume: id, peer, via, read_only, queues, takeover, options } =
            command
        else {
            unreachable!("dispatched by variant");
        };
        let volume = self.attachable(*id, *peer)?;
        self.check_service_owner(*id, *peer)?;
        if options.handover_from.is_some() {
            self.check_claims(*id, Action::BypassService)?;
        }
        let rival = volume.rival_of(*peer);
        // A holder whose lease has expired is taken over, even if it was to hand the volume over.
        let hands_over = |held: Attachment| {
            options.handover_from == Some(held.peer)
                && takeover.is_none()
                && !volume.is_handing_over
        };
        if rival.is_some_and(hands_over) {
            let volume = self.volume_mut(*id);
            volume.shared = true;
            volume.is_handing_over = true;
        } else if let Some(held) = rival {
            check_takeover(volume, held, *takeover)?;
            let holder = self.peer_name(held.peer);
            let message = format!("the attachment of {} on {holder} was taken over", volume.name);
            let subject = format!("volume {}", id.0);
            self.push_event(Severity::Warn, "attachment_fenced", message, subject);
            self.cut_attachment(*id, held);
        }
        let read_only = *read_only || self.volumes[id].reader.is_some();
        let attachment = self.ensure_attachment(*id, *peer);
        attachment.via = *via;
        attachment.read_only = read_only;
        attachment.queues = *queues;
        attachment.boot = options.boot;
        attachment.no_probe = options.no_probe;
        Ok(Applied::Attached { generation: attachment.generation })
    }

    fn attachable(&self, id: VolumeId, peer: PeerId) -> Result<&Volume, Rejection> {
        self.check_claims(id, Action::BypassTarget)?;
        self.check_may_attach(id, peer)
    }

    pub(super) fn check_may_attach(
        &self,
        id: VolumeId,
        peer: PeerId,
    ) -> Result<&Volume, Rejection> {
        let volume = self.active(id)?;
        check_not_recycled(volume)?;
        self.peer(peer)?;
        self.check_claims(id, Action::Serve)?;
        if volume.attachments.len() >= ATTACHMENTS_MAX && volume.attachment_of(peer).is_none() {
            return Err(Rejection::Limit { what: Kind::Attachment, max: ATTACHMENTS_MAX as u64 });
        }
        let foreign = Rejection::Invalid { what: Kind::Attachment, fault: Fault::State };
        if volume.reader.is_none_or(|reader| reader == peer) { Ok(volume) } else { Err(foreign) }
    }

    /// Returns the attachment of `peer`. If it has none, it gets one without a device.
    pub(super) fn ensure_attachment(&mut self, id: VolumeId, peer: PeerId) -> &mut Attachment {
        let volume = self.volume_mut(id);
        if volume.attachment_of(peer).is_none() {
            volume.job = None;
            volume.generation += 1;
            let generation = volume.generation;
            volume.attachments.push(Attachment::new(peer, generation, Via::Export));
        }
        volume.attachments.iter_mut().find(|held| held.peer == peer).expect("added above")
    }

    /// Removes the attachment `held` by force. Its exports are deleted. Its device is recorded as
    /// fenced until its peer detaches it.
    pub(super) fn cut_attachment(&mut self, id: VolumeId, held: Attachment) {
        self.hold_export_names(|export| (export.volume, export.peer) == (id, held.peer));
        self.exports.retain(|_, export| (export.volume, export.peer) != (id, held.peer));
        let volume = self.volume_mut(id);
        remove_attachment(volume, held.peer);
        if held.via != Via::Export {
            volume.fenced.push(Fenced { peer: held.peer, generation: held.generation });
        }
    }

    pub(super) fn has_exports(&self, id: VolumeId, peer: PeerId) -> bool {
        self.exports.values().any(|export| export.volume == id && export.peer == peer)
    }

    pub(in crate::state) fn detach(
        &mut self,
        id: VolumeId,
        peer: PeerId,
        generation: u64,
    ) -> Outcome {
        let volume = self.volume(id)?;
        let fenced = Fenced { peer, generation };
        if volume.fenced.contains(&fenced) {
            self.volume_mut(id).fenced.retain(|f| *f != fenced);
            return Ok(Applied::Done);
        }
        if volume.attachment_of(peer).is_none_or(|held| held.generation != generation) {
            return Err(Rejection::NotAttached { volume: id, generation: volume.generation });
        }
        if self.has_exports(id, peer) {
            self.ensure_attachment(id, peer).via = Via::Export;
        } else {
            self.end_attachment(id, peer);
        }
        Ok(Applied::Done)
    }

    /// Also raises the generation, so that a holder of the old one can never take the head again.
    pub(super) fn end_attachment(&mut self, id: VolumeId, peer: PeerId) {
        let volume = self.volume_mut(id);
        remove_attachment(volume, peer);
        volume.generation += 1;
        if volume.reader.is_some() {
            self.volumes.remove(&id);
            self.documents.forget_volume(id);
            self.clear_read_mode(id);
        }
        self.update_job(id);
    }

    /// Attaches the volume if necessary. Creating an identical export again returns the existing
    /// one.
    pub(in crate::state) fn create_export(
        &mut self,
        id: VolumeId,
        peer: PeerId,
        endpoint: &Endpoint,
        owner: &ExportOwner,
    ) -> Outcome {
        let volume = self.attachable(id, peer)?;
        self.check_claims(id, Action::BypassService)?;
        endpoint.check()?;
        owner.check()?;
        let endpoint = &self.settle_endpoint(id, peer, endpoint)?;
        if let Some(held) = volume.rival_of(peer) {
            let (peer, generation) = (held.peer, held.generation);
            return Err(Rejection::Attached { volume: id, peer, generation });
        }
        let same = |e: &&Export| {
            e.volume == id && e.peer == peer && e.endpoint == *endpoint && e.owner == *owner
        };
        if let Some(export) = self.exports.values().find(same).map(|export| export.id) {
            let generation = self.ensure_attachment(id, peer).generation;
            return Ok(Applied::Export { export, generation });
        }
        if self.exports.len() >= EXPORTS_MAX {
            return Err(Rejection::Limit { what: Kind::Export, max: EXPORTS_MAX as u64 });
        }
        Ok(self.add_export(id, peer, endpoint, owner))
    }

    /// Adds an export, and attaches the volume if necessary. The caller has validated the arguments.
    pub(super) fn add_export(
        &mut self,
        id: VolumeId,
        peer: PeerId,
        endpoint: &Endpoint,
        owner: &ExportOwner,
    ) -> Applied {
        let generation = self.ensure_attachment(id, peer).generation;
        self.counters.export += 1;
        let export = self.counters.export;
        let record = Export {
            id: export,
            volume: id,
            peer,
            endpoint: endpoint.clone(),
            owner: owner.clone(),
        };
        self.exports.insert(export, record);
        Applied::Export { export, generation }
    }

    pub(in crate::state) fn delete_export(&mut self, export: u64) -> Outcome {
        let missing = Rejection::NotFound { what: Kind::Export, id: export };
        let Export { volume: id, peer, .. } = self.exports.remove(&export).ok_or(missing)?;
        let held = self.volumes.get(&id).and_then(|volume| volume.attachment_of(peer));
        if !self.has_exports(id, peer) && held.is_some_and(|held| held.via == Via::Export) {
            self.end_attachment(id, peer);
        }
        Ok(Applied::Done)
    }
}

fn remove_attachment(volume: &mut Volume, peer: PeerId) {
    let Some(held) = volume.attachment_of(peer) else { return };
    volume.attachments.retain(|other| other.peer != peer);
    volume.end_handover();
    volume.forwarders.retain(|forwarder| forwarder.generation != held.generation);
}

/// The takeover is a compare-and-set on the generation, so that a caller cannot fence an attachment
/// that it has not seen. A handover has two holders, and a takeover would fence only one of them.
fn check_takeover(
    volume: &Volume,
    held: Attachment,
    takeover: Option<u64>,
) -> Result<(), Rejection> {
    if takeover != Some(held.generation) || volume.is_handing_over {
        let (peer, generation) = (held.peer, held.generation);
        return Err(Rejection::Attached { volume: volume.id, peer, generation });
    }
    if volume.fenced.len() >= FENCED_MAX {
        return Err(Rejection::Limit { what: Kind::Attachment, max: FENCED_MAX as u64 });
    }
    Ok(())
}
