//! `volume.detach`. The kernel device is removed first, then the head is closed, and finally the
//! attachment is ended in the cluster state. A volume without a device takes the last two steps.

use std::path::{Path, PathBuf};

use shoal_control::{ControlError, Empty, ErrorCode, Responder, params};
use shoal_meta::state::{ClusterState, Command, Rejection};
use shoal_types::VolumeId;

use super::attach::{UNIDENTIFIED_HINT, device_stuck};
use super::entry::{DeviceEntry, Phase};
use super::grow::Growth;
use super::leftovers::ScanState;
use super::{DeviceEvent, Devices};
use crate::devices::ublk::{Removal, Server};
use crate::devices::{TakeDownError, ublk};
use crate::supervisor::Followup;
use crate::supervisor::context::ProposalResult;
use crate::supervisor::errors::{meta_error, no_cluster, rejected};
use crate::supervisor::volumes::{Close, Heads};
use crate::threads::io::IoMessage;
use crate::threads::meta::MetaError;

/// How long the head may drain its I/O, unless the detach is forced.
const DRAIN_MS: u64 = 5_000;
const UNSCANNED_HINT: &str = "try again in a moment; the log of the data process has the reason";

/// A detach in progress.
pub struct Detach {
    volume: VolumeId,
    force: bool,
    /// Where to report the end of the detach, or `None` if the supervisor started it itself.
    responder: Option<Responder<Empty>>,
}

impl Detach {
    /// Ends the attachment of a device that could not be created.
    pub(super) fn rollback(volume: VolumeId) -> Self {
        Self { volume, force: true, responder: None }
    }

    pub(super) fn succeed(self) {
        if let Some(responder) = self.responder {
            responder.answer(Ok(Empty {}));
        }
    }

    fn fail(self, error: ControlError) {
        if let Some(responder) = self.responder {
            responder.answer(Err(error));
        }
    }

    fn reconcile_and_reply(self, reply: Result<Empty, ControlError>) -> Followup {
        match self.responder {
            Some(responder) => Followup::reconcile_and_reply(responder, reply),
            None => Followup::Reconcile,
        }
    }
}

impl Devices {
    /// Handles `volume.detach`. The request names a volume or a device path.
    pub fn detach(
        &mut self,
        request: &params::DetachParams,
        responder: Responder<Empty>,
        heads: &mut Heads,
    ) {
        let name = &request.volume;
        let force = request.force;
        let named = self.context.find_volume(name);
        let devices = resolve_name(name, named.as_ref().ok().copied(), self.entries.iter());
        match (&devices[..], named) {
            (&[(volume, _)], _) => {
                self.detach_device(Detach { volume, force, responder: Some(responder) }, heads);
            }
            ([], Ok(volume)) => {
                let is_device = self.device_attachment(volume).is_some();
                let detach = Detach { volume, force, responder: Some(responder) };
                match may_be_in_use(name, &self.scan) {
                    Some(error) if is_device && !force => detach.fail(error),
                    _ => self.end_attachment(detach, None, heads),
                }
            }
            ([], Err(error)) => responder.answer(Err(error)),
            (several, _) => responder.answer(Err(ambiguous(name, several))),
        }
    }

    pub(super) fn detach_device(&mut self, detach: Detach, heads: &mut Heads) {
        let Some(entry) = self.entries.get_mut(&detach.volume) else { return };
        if entry.is_stuck && !detach.force {
            return detach.fail(device_stuck(entry));
        }
        if let Some(step) = entry.running_step() {
            if detach.force {
                return entry.queued_detaches.push(detach);
            }
            let message = format!("{} is being {step}; try again in a moment", entry.spec.name);
            return detach.fail(ControlError::new(ErrorCode::Busy, message));
        }
        entry.phase = Phase::Detaching { was_active: matches!(entry.phase, Phase::Active) };
        if entry.kernel.is_none() {
            let generation = entry.spec.generation;
            return self.end_attachment(detach, Some(generation), heads);
        }
        if !detach.force {
            // A fenced device may have stalled, and STOP_DEV would wait for its requests.
            if entry.is_fenced {
                let volume = detach.volume;
                let done = Box::new(|| {});
                self.send_to_io_thread(volume, IoMessage::FenceDevice { volume, done });
            }
            return self.take_down(detach);
        }
        let dir = self.context.config.device_dir.clone();
        let record = entry.forced_detach_record();
        self.spawn_worker(move || {
            let result = record.map_or(Ok(()), |record| ublk::rewrite(&dir, &record));
            DeviceEvent::RecordFenced { detach, result }
        });
    }

    /// Starts a forced detach that has waited for a running step, once that step has ended.
    pub(super) fn start_queued_detach(&mut self, volume: VolumeId, heads: &mut Heads) {
        if let Some(entry) = self.entries.get_mut(&volume)
            && entry.running_step().is_none()
            && let Some(detach) = entry.queued_detaches.pop()
        {
            self.detach_device(detach, heads);
        }
    }

    /// Fails the device's outstanding requests, because STOP_DEV would wait for them.
    pub(super) fn fence_queues(&self, detach: Detach) {
        let volume = detach.volume;
        let events = self.context.events.clone();
        let done = Box::new(move || events.post(DeviceEvent::QueuesFenced { detach }));
        self.send_to_io_thread(volume, IoMessage::FenceDevice { volume, done });
    }

    pub(super) fn take_down(&self, detach: Detach) {
        let Some(entry) = self.entries.get(&detach.volume) else { return };
        let dir = self.context.config.device_dir.clone();
        let device = entry.kernel.clone();
        let server = entry.server;
        self.spawn_worker(move || {
            let result = match device {
                Some(device) => device.take_down(&dir, detach.force, server),
                None => Ok(Removal::Removed),
            };
            DeviceEvent::TakenDown { detach, result }
        });
    }

    pub(super) fn on_taken_down(
        &mut self,
        detach: Detach,
        result: Result<Removal, TakeDownError>,
        heads: &mut Heads,
    ) {
        self.track_removal(result.as_ref().ok().copied());
        let Some(entry) = self.entries.get_mut(&detach.volume) else { return };
        let name = entry.spec.name.clone();
        let path = entry.path().unwrap_or_default();
        let (error, is_stopping) = match result {
            Ok(_) => {
                entry.kernel = None;
                entry.server = Server::Absent;
                entry.clear_unreleased();
                entry.was_started = false;
                entry.growth = Growth::default();
                let generation = entry.spec.generation;
                return self.end_attachment(detach, Some(generation), heads);
            }
            Err(TakeDownError::InUse(users)) => (in_use(&name, &path, &users), false),
            Err(TakeDownError::Failed(error)) => {
                (ControlError::new(ErrorCode::Io, error.to_string()), false)
            }
            Err(TakeDownError::Incomplete(error)) => {
                (ControlError::new(ErrorCode::Io, error.to_string()), true)
            }
        };
        // After a forced attempt, the device already fails I/O.
        let was_fenced = entry.is_fenced;
        entry.abort_detach(detach.force || is_stopping);
        if entry.is_fenced != was_fenced {
            self.rewrite_record(detach.volume);
        }
        detach.fail(error);
    }

    /// Continues a detach by closing the volume's head and then ending the attachment. The head
    /// closes first, because another peer may attach as soon as the detach is committed. If the
    /// volume has exports, they keep both. `generation` is that of the removed device, if there was
    /// one.
    fn end_attachment(&self, detach: Detach, generation: Option<u64>, heads: &mut Heads) {
        let volume = detach.volume;
        let generation = match generation.map_or_else(|| self.own_generation(volume), Ok) {
            Ok(generation) => generation,
            Err(error) => return detach.fail(error),
        };
        let is_current = |state: &ClusterState| {
            let mut attachments =
                state.volumes().get(&volume).into_iter().flat_map(|v| &v.attachments);
            attachments.any(|attachment| attachment.generation == generation)
        };
        let me = self.context.peer_id();
        let is_exported = |s: &ClusterState| {
            s.exports().values().any(|e| e.volume == volume && Some(e.peer) == me)
        };
        let keeps_head = self.context.meta.read(|s| is_exported(s) || !is_current(s));
        if keeps_head == Some(true) {
            return self.propose_detach(detach, generation);
        }
        match heads.close(volume, if detach.force { 0 } else { DRAIN_MS }) {
            Close::Done => self.propose_detach(detach, generation),
            Close::Pending => {
                heads.notify_when_closed(volume, DeviceEvent::HeadClosed { detach, generation });
            }
        }
    }

    /// Returns the generation of this peer's attachment, whether it is current or fenced.
    fn own_generation(&self, volume: VolumeId) -> Result<u64, ControlError> {
        let peer = self.context.peer_id().ok_or_else(no_cluster)?;
        let found = self.context.meta.read(|state| {
            let record = state.volumes().get(&volume)?;
            let current = record.attachment_of(peer).map(|a| a.generation);
            current.or_else(|| record.fenced.iter().find(|f| f.peer == peer).map(|f| f.generation))
        });
        let missing = || ControlError::not_found("the volume is not attached on this peer");
        found.flatten().ok_or_else(missing)
    }

    pub(super) fn propose_detach(&self, detach: Detach, generation: u64) {
        let Some(peer) = self.context.peer_id() else { return detach.fail(no_cluster()) };
        let command = Command::Detach { volume: detach.volume, peer, generation };
        self.context.propose(command, move |result| DeviceEvent::Detached { detach, result });
    }

    pub(super) fn on_detached(&mut self, detach: Detach, result: ProposalResult) -> Followup {
        let reply = match result {
            // The detach also succeeds if the attachment, or this peer's membership, had ended.
            Ok(Ok(_) | Err(Rejection::NotAttached { .. } | Rejection::NotFound { .. }))
            | Err(MetaError::Removed | MetaError::Duplicate(_)) => {
                self.remove(detach.volume, "the volume was detached");
                Ok(Empty {})
            }
            Ok(Err(rejection)) => Err(rejected(&rejection)),
            Err(error) => Err(meta_error(&error)),
        };
        // If the attachment still exists, reconciliation brings the device back.
        if let Some(entry) = self.entries.get_mut(&detach.volume) {
            entry.phase = Phase::Waiting;
        }
        detach.reconcile_and_reply(reply)
    }
}

fn in_use(name: &str, path: &Path, users: &[String]) -> ControlError {
    let by = if users.is_empty() { String::new() } else { format!(" by {}", users.join(", ")) };
    let message = format!("{name} ({}) is in use{by}", path.display());
    let next = match users {
        [] => format!("unmount it, or force the detach: shoal detach {name} --force"),
        _ => format!("stop using it, or force the detach: shoal detach {name} --force"),
    };
    ControlError::new(ErrorCode::Busy, message).with_next(next)
}

/// Returns an error if a volume may be in use through a device that an earlier process has left.
/// Until every leftover device is identified, a volume without an entry may still have a mounted
/// device whose users cannot be checked.
fn may_be_in_use(name: &str, scan: &ScanState) -> Option<ControlError> {
    let (reason, next) = match scan.unidentified.first() {
        Some(reason) => (reason.as_str(), UNIDENTIFIED_HINT),
        None if scan.is_done => return None,
        None => ("the scan for devices of an earlier process has not finished", UNSCANNED_HINT),
    };
    let message = format!("{name} may be in use: {reason}");
    Some(ControlError::new(ErrorCode::Busy, message).with_next(next))
}

/// Returns the devices that `name` may refer to, with their paths. A path is empty if the device
/// has none any more. `volume` is the volume that has this name now. A fenced device keeps the name
/// that its volume had, and may outlive the volume.
fn resolve_name<'a>(
    name: &str,
    volume: Option<VolumeId>,
    entries: impl Iterator<Item = (&'a VolumeId, &'a DeviceEntry)>,
) -> Vec<(VolumeId, PathBuf)> {
    let path = |entry: &DeviceEntry| if entry.has_lost_path() { None } else { entry.path() };
    let devices = entries.map(|(id, entry)| (id, entry, path(entry).unwrap_or_default()));
    let matches = devices.filter(|(id, entry, path)| {
        volume == Some(**id) || entry.spec.name == name || *path == Path::new(name)
    });
    let mut matches: Vec<_> = matches.map(|(id, _, path)| (*id, path)).collect();
    matches.sort();
    // Devices without a path cannot be named individually and are not in use, so each request
    // detaches one of them.
    if matches.len() > 1 && matches.iter().all(|(_, path)| path.as_os_str().is_empty()) {
        let first = matches.iter().position(|(id, _)| volume == Some(*id)).unwrap_or(0);
        return vec![matches.swap_remove(first)];
    }
    matches
}

fn ambiguous(name: &str, devices: &[(VolumeId, PathBuf)]) -> ControlError {
    let paths = devices.iter().map(|(_, path)| path.display().to_string());
    let (lost, paths): (Vec<String>, Vec<String>) = paths.partition(String::is_empty);
    let lost = lost.iter().map(|_| "a device without a path".to_owned());
    let all: Vec<String> = paths.iter().cloned().chain(lost).collect();
    let message = format!("{} both match {name}", all.join(" and "));
    let next = format!("name the device by its path: shoal detach {}", paths[0]);
    ControlError::new(ErrorCode::Conflict, message).with_next(next)
}

#[cfg(test)]
mod tests {
    use shoal_meta::state::Via;
    use shoal_ublk::DeviceRecord;

    use super::*;
    use crate::devices::nbd::NbdDevice;
    use crate::devices::{DeviceRequest, fixture};
    use crate::supervisor::devices::entry::KernelDevice;

    fn entry(volume: u64, name: &str) -> (VolumeId, DeviceEntry) {
        let volume = VolumeId(volume);
        let name = name.to_owned();
        let incarnation = 1;
        let generation = 1;
        let size_bytes = 1 << 20;
        let logical_block_bytes = 4096;
        let read_only = false;
        let queues = 1;
        let spec = DeviceRequest {
            volume,
            name,
            incarnation,
            generation,
            size_bytes,
            logical_block_bytes,
            read_only,
            queues,
            layout: None,
        };
        let kernel =
            KernelDevice::Ublk(DeviceRecord { device: volume.0 as u32, ..fixture::record() });
        (volume, DeviceEntry { kernel: Some(kernel), ..DeviceEntry::new(spec, Via::Ublk) })
    }

    #[test]
    fn a_volume_may_be_in_use_until_every_device_is_identified() {
        let mut scan = ScanState::default();
        let refusal = |scan: &ScanState| may_be_in_use("db", scan).map(|e| e.message);
        assert!(refusal(&scan).unwrap().contains("earlier process"), "not scanned yet");
        scan.is_done = true;
        assert_eq!(refusal(&scan), None);
        scan.unidentified.push("ublk device 3: its file cannot be read".into());
        assert!(refusal(&scan).unwrap().contains("ublk device 3"));
    }

    #[test]
    fn a_name_matches_its_volume_and_every_device_that_carries_it() {
        let devices = [entry(1, "db"), entry(2, "db"), entry(3, "old")];
        let resolve = |name, volume: Option<u64>| {
            let entries = devices.iter().map(|(id, entry)| (id, entry));
            let resolve = resolve_name(name, volume.map(VolumeId), entries);
            resolve.iter().map(|(id, _)| id.0).collect::<Vec<_>>()
        };
        assert_eq!(resolve("db", Some(2)), [1, 2], "1 is fenced, and its name was reused");
        assert_eq!(resolve("new", Some(3)), [3], "renamed since it was fenced");
        assert_eq!(resolve("old", None), [3], "deleted since it was fenced");
        assert_eq!(resolve("other", Some(4)), [] as [u64; 0]);
    }

    /// Returns an NBD device. All of them have the same path.
    fn nbd(volume: u64, fenced: bool) -> (VolumeId, DeviceEntry) {
        let volume = VolumeId(volume);
        let device = NbdDevice { volume, ..fixture::nbd(0) };
        let found = DeviceEntry::leftover(KernelDevice::Nbd { device, connection: None });
        (volume, DeviceEntry { is_fenced: fenced, ..found })
    }

    #[test]
    fn a_path_matches_the_device_that_has_it_now() {
        let resolve = |name, volume, devices: &[(VolumeId, DeviceEntry)]| {
            resolve_name(name, volume, devices.iter().map(|(id, entry)| (id, entry)))
        };
        let devices = [nbd(1, true), nbd(2, false)];
        let live = (VolumeId(2), PathBuf::from("/dev/nbd0"));
        assert_eq!(resolve("/dev/nbd0", None, &devices), [live]);
        let both = resolve("db", None, &devices);
        assert_eq!(both.len(), 2);
        let error = ambiguous("db", &both);
        assert!(error.message.starts_with("/dev/nbd0 and a device without"), "{}", error.message);
        let next = "name the device by its path: shoal detach /dev/nbd0".to_owned();
        assert_eq!(error.data, Some(shoal_control::ErrorData::Next { next }));
        let fenced = [nbd(1, true), nbd(2, true)];
        assert_eq!(resolve("db", None, &fenced)[0].0, VolumeId(1), "one after the other");
        assert_eq!(resolve("db", Some(VolumeId(2)), &fenced)[0].0, VolumeId(2));
        assert_eq!(resolve("db", None, &fenced).len(), 1);
    }
}
