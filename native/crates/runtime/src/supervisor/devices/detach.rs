//! `volume.detach`: the device first, then the head, then the attachment. Without a device it is the
//! last two.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use shoal_meta::state::{ClusterState, Command, Rejection};
use shoal_types::VolumeId;

use super::attach::{UNKNOWN_NEXT, is_leaving};
use super::entry::{DeviceEntry, Phase};
use super::{Devices, say_unwritten};
use crate::control::{ControlError, Responder};
use crate::devices::{TakeDownError, ublk};
use crate::supervisor::membership::{meta_error, no_cluster, rejected};
use crate::supervisor::{Supervisor, params};
use crate::threads::io::IoMessage;
use crate::threads::meta::MetaError;

/// How long a head may finish its I/O when its volume is detached.
const DETACH_MS: u64 = 5_000;
const UNSWEPT_NEXT: &str =
    "try again in a moment; the log of the data process says what is in the way";

pub type Told = Box<dyn FnOnce(&mut Supervisor, Result<Value, ControlError>) + Send>;

impl Supervisor {
    pub(in crate::supervisor) fn detach(&mut self, detach: &params::Detach, responder: Responder) {
        let told: Told = Box::new(|_, outcome| responder.answer(outcome));
        let named = self.volume_named(&detach.volume);
        let entries = self.devices.entries.iter();
        let meant = meant_by(&detach.volume, named.as_ref().ok().copied(), entries);
        match (&meant[..], named) {
            ([(volume, _)], _) => self.leave_device(*volume, detach.force, told),
            ([], Ok(volume)) => {
                let is_device = self.device_attachment(volume).is_some();
                match may_be_in_use(&detach.volume, &self.devices) {
                    Some(refusal) if is_device && !detach.force => told(self, Err(refusal)),
                    _ => self.end_attachment(volume, None, detach.force, told),
                }
            }
            ([], Err(error)) => told(self, Err(error)),
            (several, _) => told(self, Err(ambiguous(&detach.volume, several))),
        }
    }

    /// The device, and then the rest.
    pub(super) fn leave_device(&mut self, volume: VolumeId, force: bool, told: Told) {
        let Some(entry) = self.devices.entries.get_mut(&volume) else { return };
        let generation = entry.wanted.generation;
        let refusal = match entry.phase {
            Phase::Leaving { .. } => Some(is_leaving(&entry.wanted.name)),
            Phase::Busy => {
                let message = format!("{} is being brought up; try again", entry.wanted.name);
                Some(ControlError::new("busy", message))
            }
            _ => None,
        };
        if let Some(refusal) = refusal {
            return told(self, Err(refusal));
        }
        entry.phase = Phase::Leaving { was_active: matches!(entry.phase, Phase::Active) };
        if entry.at.is_none() {
            return self.end_attachment(volume, Some(generation), force, told);
        }
        if !force {
            return self.take_device_down(volume, false, told);
        }
        let (dir, record) = (self.context.config.device_dir.clone(), entry.record_of_cut());
        let mark = move || record.map_or(Ok(()), |record| ublk::rewrite(&dir, &record));
        self.off_thread(mark, move |supervisor, marked| {
            say_unwritten(marked);
            supervisor.cut_off(volume, told);
        });
    }

    /// By force: STOP_DEV waits for requests that we owe, so they are answered first.
    fn cut_off(&self, volume: VolumeId, told: Told) {
        let (inlet, thread) = (self.context.inlet.clone(), self.io_thread_of(volume));
        let go_on = move |supervisor: &mut Self| supervisor.take_device_down(volume, true, told);
        let done = Box::new(move || inlet.go_on(go_on));
        self.context.io_threads[thread].send(IoMessage::FenceDevice { volume, done });
    }

    fn take_device_down(&mut self, volume: VolumeId, force: bool, told: Told) {
        let Some(entry) = self.devices.entries.get(&volume) else { return };
        let dir = self.context.config.device_dir.clone();
        let at = entry.at.clone();
        let step = move || at.map_or(Ok(()), |at| at.take_down(&dir, force));
        self.off_thread(step, move |supervisor, taken| {
            supervisor.on_taken_down(volume, force, taken, told);
        });
    }

    fn on_taken_down(
        &mut self,
        volume: VolumeId,
        force: bool,
        taken: Result<(), TakeDownError>,
        told: Told,
    ) {
        let Some(entry) = self.devices.entries.get_mut(&volume) else { return };
        let (name, path) = (entry.wanted.name.clone(), entry.path().unwrap_or_default());
        let (error, has_begun) = match taken {
            Ok(()) => {
                (entry.at, entry.is_up) = (None, false);
                let generation = entry.wanted.generation;
                return self.end_attachment(volume, Some(generation), force, told);
            }
            Err(TakeDownError::InUse(users)) => (in_use(&name, &path, &users), false),
            Err(TakeDownError::Failed(why)) => (ControlError::new("io", why.to_string()), false),
            Err(TakeDownError::Incomplete(why)) => (ControlError::new("io", why.to_string()), true),
        };
        // By force, it answers EIO by now.
        let was_fenced = entry.fenced;
        entry.stays(force || has_begun);
        if entry.fenced != was_fenced {
            self.rewrite_record(volume);
        }
        told(self, Err(error));
    }

    /// The head is released first: another peer may attach the moment the cluster knows. Exports
    /// keep head and attachment. `generation`: of the device that was here.
    fn end_attachment(
        &mut self,
        volume: VolumeId,
        generation: Option<u64>,
        force: bool,
        told: Told,
    ) {
        let held = match generation.map_or_else(|| self.held_generation(volume), Ok) {
            Ok(held) => held,
            Err(error) => return told(self, Err(error)),
        };
        let is_current = |state: &ClusterState| {
            let attachment = state.volumes().get(&volume).and_then(|v| v.attachment);
            attachment.is_some_and(|attachment| attachment.generation == held)
        };
        let is_exported = |s: &ClusterState| s.exports().values().any(|e| e.volume == volume);
        let keeps_head = self.context.meta.read(|s| is_exported(s) || !is_current(s));
        let next = move |supervisor: &mut Self| supervisor.propose_detach(volume, held, told);
        if keeps_head == Some(true) {
            return next(self);
        }
        let deadline_ms = if force { 0 } else { DETACH_MS };
        self.close_head(volume, deadline_ms, Box::new(next));
    }

    /// Of this peer's attachment, running or fenced.
    fn held_generation(&self, volume: VolumeId) -> Result<u64, ControlError> {
        let peer = self.peer_id().ok_or_else(no_cluster)?;
        let found = self.context.meta.read(|state| {
            let record = state.volumes().get(&volume)?;
            let mine = record.attachment.filter(|a| a.peer == peer).map(|a| a.generation);
            mine.or_else(|| record.fenced.iter().find(|f| f.peer == peer).map(|f| f.generation))
        });
        let missing = || ControlError::not_found("the volume is not attached on this peer");
        found.flatten().ok_or_else(missing)
    }

    fn propose_detach(&mut self, volume: VolumeId, generation: u64, told: Told) {
        let Some(peer) = self.peer_id() else { return told(self, Err(no_cluster())) };
        let command = Command::Detach { volume, peer, generation };
        self.propose(command, move |supervisor, result| {
            let outcome = match result {
                // Ended before, or with this peer's membership: what was to be is so.
                Ok(Ok(_) | Err(Rejection::NotAttached { .. } | Rejection::NotFound { .. }))
                | Err(MetaError::Removed) => {
                    supervisor.forget_device(volume, "it was detached");
                    Ok(json!({}))
                }
                Ok(Err(rejection)) => Err(rejected(&rejection)),
                Err(error) => Err(meta_error(&error)),
            };
            // Not known to be detached: the device comes back with its attachment.
            if let Some(entry) = supervisor.devices.entries.get_mut(&volume) {
                entry.phase = Phase::Waiting;
            }
            supervisor.sync();
            told(supervisor, outcome);
        });
    }
}

fn in_use(name: &str, path: &Path, users: &[String]) -> ControlError {
    let by = if users.is_empty() { String::new() } else { format!(" by {}", users.join(", ")) };
    let message = format!("{name} ({}) is in use{by}", path.display());
    let next = match users {
        [] => format!("unmount it, or by force: shoal detach {name} --force"),
        _ => format!("end that use first, or by force: shoal detach {name} --force"),
    };
    ControlError::new("busy", message).with(json!({ "next": next }))
}

/// A volume without an entry may be a device all the same, and mounted, while there are some of which
/// nobody knows whose they are: nobody could ask who has it open.
fn may_be_in_use(name: &str, devices: &Devices) -> Option<ControlError> {
    let (why, next) = match devices.unknown.first() {
        Some(why) => (why.as_str(), UNKNOWN_NEXT),
        None if devices.swept => return None,
        None => ("what an earlier process left was not found out yet", UNSWEPT_NEXT),
    };
    let message = format!("{name} may be in use: {why}");
    Some(ControlError::new("busy", message).with(json!({ "next": next })))
}

/// Devices that a person may mean, and where they are; an empty path: nowhere any more. `volume`: what
/// the cluster calls so now. A FENCED DEVICE KEEPS THE NAME THAT ITS VOLUME HAD, and may outlive it.
fn meant_by<'a>(
    name: &str,
    volume: Option<VolumeId>,
    entries: impl Iterator<Item = (&'a VolumeId, &'a DeviceEntry)>,
) -> Vec<(VolumeId, PathBuf)> {
    let path = |entry: &DeviceEntry| entry.path().filter(|_| !entry.has_lost_path());
    let devices = entries.map(|(id, entry)| (id, entry, path(entry).unwrap_or_default()));
    let meant = devices.filter(|(id, entry, path)| {
        volume == Some(**id) || entry.wanted.name == name || *path == Path::new(name)
    });
    let mut meant: Vec<_> = meant.map(|(id, _, path)| (*id, path)).collect();
    meant.sort();
    // Nobody could name one of them, and none is in use: they are let go one after the other.
    if meant.len() > 1 && meant.iter().all(|(_, path)| path.as_os_str().is_empty()) {
        let first = meant.iter().position(|(id, _)| volume == Some(*id)).unwrap_or(0);
        return vec![meant.swap_remove(first)];
    }
    meant
}

fn ambiguous(name: &str, devices: &[(VolumeId, PathBuf)]) -> ControlError {
    let paths = devices.iter().map(|(_, path)| path.display().to_string());
    let (lost, paths): (Vec<String>, Vec<String>) = paths.partition(String::is_empty);
    let lost = lost.iter().map(|_| "a device without a path".to_owned());
    let all: Vec<String> = paths.iter().cloned().chain(lost).collect();
    let message = format!("{} may both be meant by {name}", all.join(" and "));
    let next = format!("name the device by its path: shoal detach {}", paths[0]);
    ControlError::new("conflict", message).with(json!({ "next": next }))
}

#[cfg(test)]
mod tests {
    use shoal_meta::state::Via;
    use shoal_ublk::DeviceRecord;

    use super::*;
    use crate::devices::nbd::NbdDevice;
    use crate::devices::{DeviceRequest, fixture};
    use crate::supervisor::devices::entry::At;

    fn entry(volume: u64, name: &str) -> (VolumeId, DeviceEntry) {
        let (volume, name) = (VolumeId(volume), name.to_owned());
        let (incarnation, generation, size_bytes, logical_block_bytes) = (1, 1, 1 << 20, 4096);
        let (read_only, queues) = (false, 1);
        let wanted = DeviceRequest {
            volume,
            name,
            incarnation,
            generation,
            size_bytes,
            logical_block_bytes,
            read_only,
            queues,
        };
        let at = At::Ublk(DeviceRecord { device: volume.0 as u32, ..fixture::record() });
        (volume, DeviceEntry { at: Some(at), ..DeviceEntry::new(wanted, Via::Ublk) })
    }

    #[test]
    fn a_volume_may_be_in_use_until_every_device_is_known() {
        let mut devices = Devices::default();
        let refusal = |devices: &Devices| may_be_in_use("db", devices).map(|e| e.message);
        assert!(refusal(&devices).unwrap().contains("earlier process"), "not looked for yet");
        devices.swept = true;
        assert_eq!(refusal(&devices), None);
        devices.unknown.push("ublk device 3: its file cannot be read".into());
        assert!(refusal(&devices).unwrap().contains("ublk device 3"));
    }

    #[test]
    fn a_name_means_the_volume_that_has_it_and_every_device_that_shows_it() {
        let devices = [entry(1, "db"), entry(2, "db"), entry(3, "old")];
        let meant = |name, volume: Option<u64>| {
            let entries = devices.iter().map(|(id, entry)| (id, entry));
            let meant = meant_by(name, volume.map(VolumeId), entries);
            meant.iter().map(|(id, _)| id.0).collect::<Vec<_>>()
        };
        assert_eq!(meant("db", Some(2)), [1, 2], "1 is fenced, and its name was given again");
        assert_eq!(meant("new", Some(3)), [3], "renamed since it was fenced");
        assert_eq!(meant("old", None), [3], "deleted since it was fenced");
        assert_eq!(meant("other", Some(4)), [] as [u64; 0]);
    }

    /// All at the same path.
    fn nbd(volume: u64, fenced: bool) -> (VolumeId, DeviceEntry) {
        let volume = VolumeId(volume);
        let device = NbdDevice { volume, ..fixture::nbd(0) };
        let found = DeviceEntry::found(At::Nbd { device, connection: None });
        (volume, DeviceEntry { fenced, ..found })
    }

    #[test]
    fn a_path_means_the_device_that_has_it_now() {
        let meant = |name, volume, devices: &[(VolumeId, DeviceEntry)]| {
            meant_by(name, volume, devices.iter().map(|(id, entry)| (id, entry)))
        };
        let devices = [nbd(1, true), nbd(2, false)];
        let live = (VolumeId(2), PathBuf::from("/dev/nbd0"));
        assert_eq!(meant("/dev/nbd0", None, &devices), [live]);
        let both = meant("db", None, &devices);
        assert_eq!(both.len(), 2);
        let error = ambiguous("db", &both);
        assert!(error.message.starts_with("/dev/nbd0 and a device without"), "{}", error.message);
        assert_eq!(error.data["next"], "name the device by its path: shoal detach /dev/nbd0");
        let fenced = [nbd(1, true), nbd(2, true)];
        assert_eq!(meant("db", None, &fenced)[0].0, VolumeId(1), "one after the other");
        assert_eq!(meant("db", Some(VolumeId(2)), &fenced)[0].0, VolumeId(2));
        assert_eq!(meant("db", None, &fenced).len(), 1);
    }
}
