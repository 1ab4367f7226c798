//! Applies the commands for attachments and exports. A volume is attached to at most one peer at a
//! time, and each attachment has its own generation.

use shoal_types::{PeerId, VolumeId};

use crate::state::limits::{EXPORTS_MAX, FENCED_MAX};
use crate::state::{
    Applied, Attachment, ClusterState, Command, Export, ExportKind, Fault, Fenced, Kind, Outcome,
    Rejection, Severity, Via, Volume, check_text,
};

impl ClusterState {
    /// A peer that already holds the volume through exports keeps its generation and adds the
    /// device.
    pub(in crate::state) fn attach(&mut self, command: &Command) -> Outcome {
        let Command::Attach { volume: id, peer, via, read_only, queues, takeover } = command else {
            unreachable!("dispatched by variant");
        };
        let volume = self.attachable(*id, *peer)?;
        let generation = match volume.attachment {
            Some(held) if held.peer == *peer => held.generation,
            Some(held) => {
                check_takeover(volume, held, *takeover)?;
                self.fence(*id, held)
            }
            None => volume.generation + 1,
        };
        let (via, read_only, queues) = (*via, *read_only, *queues);
        let volume = self.volume_mut(*id);
        (volume.generation, volume.job) = (generation, None);
        let read_only = read_only || volume.reader.is_some();
        volume.attachment = Some(Attachment { peer: *peer, generation, via, read_only, queues });
        Ok(Applied::Attached { generation })
    }

    fn attachable(&self, id: VolumeId, peer: PeerId) -> Result<&Volume, Rejection> {
        let volume = self.active(id)?;
        self.peer(peer)?;
        let foreign = Rejection::Invalid { what: Kind::Attachment, fault: Fault::State };
        if volume.reader.is_none_or(|reader| reader == peer) { Ok(volume) } else { Err(foreign) }
    }

    /// Fences the attachment `held` and returns the next generation. Its exports are deleted. Its
    /// device is recorded as fenced until its peer detaches it.
    fn fence(&mut self, id: VolumeId, held: Attachment) -> u64 {
        self.exports.retain(|_, export| export.volume != id);
        let message = format!("attachment of peer {} was taken over", held.peer.0);
        self.push_event(Severity::Warn, "attachment_fenced", message, format!("volume {}", id.0));
        let volume = self.volume_mut(id);
        if held.via != Via::Export {
            volume.fenced.push(Fenced { peer: held.peer, generation: held.generation });
        }
        volume.generation + 1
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
        let held = |a: Attachment| a.peer == peer && a.generation == generation;
        if !volume.attachment.is_some_and(held) {
            return Err(Rejection::NotAttached { volume: id, generation: volume.generation });
        }
        if self.exports.values().any(|export| export.volume == id) {
            let attachment = self.volume_mut(id).attachment.as_mut();
            attachment.expect("held").via = Via::Export;
        } else {
            self.end_attachment(id);
        }
        Ok(Applied::Done)
    }

    /// Also raises the generation, so that a holder of the old one can never take the head again.
    fn end_attachment(&mut self, id: VolumeId) {
        let volume = self.volume_mut(id);
        volume.attachment = None;
        volume.generation += 1;
        if volume.reader.is_some() {
            self.volumes.remove(&id);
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
        kind: ExportKind,
        path: &str,
    ) -> Outcome {
        let volume = self.attachable(id, peer)?;
        check_text(Kind::Export, path)?;
        if path.is_empty() {
            return Err(Rejection::Invalid { what: Kind::Export, fault: Fault::Text });
        }
        if let Some(held) = volume.attachment.filter(|a| a.peer != peer) {
            let (peer, generation) = (held.peer, held.generation);
            return Err(Rejection::Attached { volume: id, peer, generation });
        }
        let same = |e: &&Export| e.volume == id && e.kind == kind && e.path == path;
        if let Some(export) = self.exports.values().find(same) {
            let (export, generation) = (export.id, volume.generation);
            return Ok(Applied::Export { export, generation });
        }
        if self.exports.len() >= EXPORTS_MAX {
            return Err(Rejection::Limit { what: Kind::Export, max: EXPORTS_MAX as u64 });
        }
        let generation = self.attach_for_export(id, peer);
        self.counters.export += 1;
        let export = self.counters.export;
        let record = Export { id: export, volume: id, peer, kind, path: path.to_owned() };
        self.exports.insert(export, record);
        Ok(Applied::Export { export, generation })
    }

    fn attach_for_export(&mut self, id: VolumeId, peer: PeerId) -> u64 {
        let volume = self.volume_mut(id);
        if volume.attachment.is_none() {
            volume.job = None;
            volume.generation += 1;
            let generation = volume.generation;
            let (via, read_only, queues) = (Via::Export, false, 0);
            volume.attachment = Some(Attachment { peer, generation, via, read_only, queues });
        }
        volume.generation
    }

    pub(in crate::state) fn delete_export(&mut self, export: u64) -> Outcome {
        let missing = Rejection::NotFound { what: Kind::Export, id: export };
        let id = self.exports.remove(&export).ok_or(missing)?.volume;
        let others = self.exports.values().any(|e| e.volume == id);
        let alone = |a: Attachment| a.via == Via::Export;
        if !others && self.volumes.get(&id).is_some_and(|v| v.attachment.is_some_and(alone)) {
            self.end_attachment(id);
        }
        Ok(Applied::Done)
    }
}

/// The takeover is a compare-and-set on the generation, so that a caller cannot fence an attachment
/// that it has not seen.
fn check_takeover(
    volume: &Volume,
    held: Attachment,
    takeover: Option<u64>,
) -> Result<(), Rejection> {
    if takeover != Some(held.generation) {
        let (peer, generation) = (held.peer, held.generation);
        return Err(Rejection::Attached { volume: volume.id, peer, generation });
    }
    if volume.fenced.len() >= FENCED_MAX {
        return Err(Rejection::Limit { what: Kind::Attachment, max: FENCED_MAX as u64 });
    }
    Ok(())
}
