//! What earlier processes left: found at the start, and judged by the cluster, never by what this
//! peer happens to remember.

use std::cmp::Reverse;
use std::collections::HashSet;

use shoal_meta::local;
use shoal_meta::state::Command;
use shoal_types::VolumeId;

use super::entry::{At, DeviceEntry, Phase};
use super::{RETRY_MS, attached, is_same};
use crate::devices::nbd::NbdDevice;
use crate::devices::sweep::{SweepResult, sweep};
use crate::devices::{detached, nbd};
use crate::os::clock;
use crate::supervisor::Supervisor;
use crate::threads::meta::MetaError;

/// Pause before the cluster is asked again.
const ASK_MS: u64 = 500;

/// What the kernel and the device files tell.
struct Found {
    ublk: Result<SweepResult, crate::DeviceError>,
    nbd: Vec<NbdDevice>,
    detached: Vec<(VolumeId, u64)>,
}

impl Supervisor {
    pub(in crate::supervisor) fn sweep_devices(&mut self) {
        let dir = self.context.config.device_dir.clone();
        let look = move || Found {
            ublk: sweep(&dir),
            // An error of the directory is one of the other kind, too.
            nbd: nbd::sweep(&dir).unwrap_or_default(),
            detached: detached::list(&dir),
        };
        self.off_thread(look, Self::on_swept);
    }

    fn on_swept(&mut self, found: Found) {
        // Until that is known nothing is made, and no attachment ends: its device may be mounted.
        let ublk = match found.ublk {
            Ok(swept) => swept,
            Err(why) => {
                say!("devices of an earlier process cannot be looked for: {why}");
                self.devices.sweep_again_at_ms = Some(clock::now_ms() + RETRY_MS);
                return;
            }
        };
        self.note_unknown(ublk.unknown);
        let nbd = found.nbd.into_iter().map(|device| At::Nbd { device, connection: None });
        let found_devices = ublk.ours.into_iter().map(At::Ublk).chain(nbd);
        let (newest, older) = newest_of_each(found_devices.map(DeviceEntry::found));
        for entry in newest {
            self.take_over_device(entry);
        }
        older.into_iter().for_each(|entry| self.drop_older(entry));
        found.detached.into_iter().for_each(|(volume, generation)| {
            self.tell_detached(volume, generation);
        });
        self.devices.swept = true;
        self.sync_devices();
    }

    /// They may belong to any volume, and be mounted: NO DEVICE IS MADE WHILE THERE ARE SUCH, so that
    /// no attachment ever has two of them.
    fn note_unknown(&mut self, unknown: Vec<String>) {
        if unknown != self.devices.unknown {
            unknown.iter().for_each(|why| say!("{why}; it is left alone"));
        }
        if !unknown.is_empty() {
            self.devices.sweep_again_at_ms = Some(clock::now_ms() + RETRY_MS);
        }
        self.devices.unknown = unknown;
    }

    /// Unless an earlier look found it, too.
    fn take_over_device(&mut self, entry: DeviceEntry) {
        let volume = entry.wanted.volume;
        if self.devices.entries.contains_key(&volume) {
            return;
        }
        say!("the device of {} waits to be served again", entry.wanted.name);
        self.devices.entries.insert(volume, entry);
        self.check_device(volume);
    }

    /// It was taken away by force from somebody who has it open still. With exports beside it, a volume
    /// is attached anew under the same generation: of two such devices that is the one that says so.
    /// Where none does, nobody can say which is in use, and both are left as they are.
    fn drop_older(&self, entry: DeviceEntry) {
        let age = |entry: &DeviceEntry| (entry.wanted.incarnation, entry.wanted.generation);
        let served = self.devices.entries.get(&entry.wanted.volume);
        let is_older = served.is_some_and(|served| entry.fenced || age(served) > age(&entry));
        let Some(at) = entry.at.filter(|_| is_older) else { return };
        let dir = self.context.config.device_dir.clone();
        self.off_thread(
            move || at.take_down(&dir, true),
            |_, taken| {
                if let Err(error) = taken {
                    say!("a device of an ended attachment is left behind: {error:?}");
                }
            },
        );
    }

    pub(super) fn tick_sweep(&mut self, now_ms: u64) {
        if self.devices.sweep_again_at_ms.take_if(|at| *at <= now_ms).is_some() {
            self.sweep_devices();
        }
    }

    /// Is it still this peer's? What was committed before now is known before that is answered.
    pub(super) fn check_device(&mut self, volume: VolumeId) {
        let Some(entry) = self.devices.entries.get_mut(&volume) else { return };
        entry.phase = Phase::Checking;
        let inlet = self.context.inlet.clone();
        self.context.meta.barrier(move |asked| {
            inlet.go_on(move |supervisor| supervisor.on_checked(volume, &asked));
        });
    }

    fn on_checked(&mut self, volume: VolumeId, asked: &Result<(), MetaError>) {
        let me = self.peer_id();
        let now = self.context.meta.read(|state| attached(state, me?).remove(&volume));
        let Some(entry) = self.devices.entries.get_mut(&volume) else { return };
        if !matches!(entry.phase, Phase::Checking) {
            return;
        }
        if matches!(asked, Err(MetaError::Unavailable(_))) {
            entry.phase = Phase::Unchecked { retry_at_ms: clock::now_ms() + ASK_MS };
            return;
        }
        entry.phase = Phase::Waiting;
        match now.flatten() {
            Some((now, _)) if is_same(&entry.wanted, &now) => {
                let is_renamed = entry.wanted.name != now.name;
                entry.wanted = now;
                if is_renamed {
                    self.rewrite_record(volume);
                }
            }
            _ => self.fence_device(volume),
        }
        self.drive_device(volume);
    }

    /// What the cluster remembers as fenced here is not there: it went away with a reboot, or never
    /// came up. NOT SAID BEFORE EVERY DEVICE IS KNOWN, nor before its head has ended.
    pub(super) fn forget_gone(&mut self) {
        let Some(me) = self.peer_id().filter(|_| self.is_current()) else { return };
        if !self.devices.swept || !self.devices.unknown.is_empty() {
            return;
        }
        let is_here = |volume: VolumeId, generation: u64| {
            let device = self.devices.entries.get(&volume);
            let head = self.heads.get(&volume).filter(|head| !head.has_ended());
            device.is_some_and(|device| device.wanted.generation == generation)
                || head.is_some_and(|head| head.generation == generation)
                || self.devices.forgetting.contains(&(volume, generation))
        };
        let gone =
            self.context.meta.read(|state| local::detach_missing_devices(state, me, is_here));
        for command in gone.unwrap_or_default() {
            let Command::Detach { volume, generation, .. } = command else { continue };
            self.devices.forgetting.insert((volume, generation));
            self.propose(command, move |supervisor, result| {
                supervisor.devices.forgetting.remove(&(volume, generation));
                if result.is_err() {
                    supervisor.forget_gone();
                }
            });
        }
    }

    /// A device was taken down while no daemon ran: its attachment ends now.
    fn tell_detached(&self, volume: VolumeId, generation: u64) {
        let Some(peer) = self.peer_id() else { return };
        let command = Command::Detach { volume, peer, generation };
        self.propose(command, move |supervisor, result| match result {
            Ok(_) => {
                let dir = &supervisor.context.config.device_dir;
                if let Err(error) = detached::remove(dir, volume, generation) {
                    say!("the note of a detach cannot be removed: {error}");
                }
                supervisor.sync();
            }
            Err(MetaError::Unavailable(_)) => supervisor.tell_detached(volume, generation),
            Err(MetaError::NoCluster | MetaError::Removed) => {}
        });
    }
}

/// Of each volume the device of its newest attachment, and the others. Of one attachment,
/// those that were taken away by force come last: WHAT THEIR USERS STILL HOLD
/// IS OLDER THAN WHAT WAS WRITTEN SINCE.
fn newest_of_each(
    found: impl Iterator<Item = DeviceEntry>,
) -> (Vec<DeviceEntry>, Vec<DeviceEntry>) {
    let mut found: Vec<DeviceEntry> = found.collect();
    found.sort_by_key(|entry| {
        Reverse((entry.wanted.incarnation, entry.wanted.generation, !entry.fenced))
    });
    let mut seen = HashSet::new();
    found.into_iter().partition(|entry| seen.insert(entry.wanted.volume))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::devices::fixture;

    fn device(index: u32, volume: u64, generation: u64) -> NbdDevice {
        NbdDevice { volume: VolumeId(volume), generation, ..fixture::nbd(index) }
    }

    fn found(device: NbdDevice) -> DeviceEntry {
        DeviceEntry::found(At::Nbd { device, connection: None })
    }

    fn paths(entries: Vec<DeviceEntry>) -> Vec<String> {
        entries.iter().map(|entry| entry.path().unwrap().display().to_string()).collect()
    }

    #[test]
    fn a_device_that_was_taken_away_by_force_never_serves_again() {
        let cut = || found(NbdDevice { is_force_detached: true, ..device(0, 1, 5) });
        let in_use = || found(device(1, 1, 5));
        for both in [[cut(), in_use()], [in_use(), cut()]] {
            let (newest, older) = newest_of_each(both.into_iter());
            assert_eq!(
                (paths(newest), paths(older)),
                (vec!["/dev/nbd1".into()], vec!["/dev/nbd0".into()])
            );
        }
        // The process was killed before the cluster heard of the detach: there is no other one.
        let (newest, _) = newest_of_each([cut()].into_iter());
        assert!(!newest[0].may_connect_to(5));
        assert_eq!(newest[0].state_name(Some("active")), "fenced");
    }

    #[test]
    fn the_newest_device_of_a_volume_wins_in_whatever_order_they_are_found() {
        let all = [(0, 1, 5), (1, 1, 7), (2, 1, 6), (3, 2, 1)];
        let all = all.map(|(index, volume, generation)| found(device(index, volume, generation)));
        let (newest, older) = newest_of_each(all.into_iter());
        assert_eq!(paths(newest), ["/dev/nbd1", "/dev/nbd3"]);
        assert_eq!(paths(older), ["/dev/nbd2", "/dev/nbd0"]);
    }
}
