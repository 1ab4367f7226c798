//! Which device a disk is. The kernel deals out names like `/dev/sdb` anew at each start, so a path
//! only says where to look first: A DISK IS WHAT ITS SUPERBLOCK SAYS. One that is not where it was is
//! looked for among the disks of this host, and nothing is written to a disk that another one's
//! name leads to.

use std::collections::HashMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use shoal_meta::state::{ClusterState, Command, Severity};
use shoal_store::{Identity, Probe};
use shoal_types::DiskId;

use super::stores::{StoreEntry, StoreState, lose};
use super::{Inlet, Supervisor};
use crate::disk::{DiskFile, probe_disk};
use crate::os::clock;

const BLOCK_DEVICES: &str = "/sys/class/block";
/// Never read: volumes of our own, whose reads may wait for the very store that is looked for; and what
/// keeps its name, or is made of others.
const PASSED_OVER: &[&str] = &["ublkb", "nbd", "zram", "ram", "loop", "dm-", "md", "sr", "fd"];
/// A disk that says nothing for so long is taken for one that holds nothing of ours.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// Time between two looks at whether disks came or went.
const LOOK_EVERY_MS: u64 = 2_000;

/// What the disks of this host hold, shared by all stores that look for theirs.
#[derive(Clone, Default)]
pub(super) struct Survey(Arc<Mutex<Surveyed>>);

#[derive(Default)]
struct Surveyed {
    paths: Vec<PathBuf>,
    found: Vec<(PathBuf, Identity)>,
}

/// A store that is to be opened.
pub(super) struct Sought {
    pub store: Identity,
    /// Where it was.
    pub path: PathBuf,
    /// Disks of this peer: those that are files are found by this alone.
    pub listed: Vec<PathBuf>,
    pub survey: Survey,
}

impl Sought {
    /// The path given where the store is nowhere: whoever opens that says what is wrong with it.
    pub fn find(&self) -> Result<PathBuf, String> {
        if holds(&self.path, &self.store) {
            return Ok(self.path.clone());
        }
        match &self.places()[..] {
            [] => Ok(self.path.clone()),
            [place] => Ok(place.clone()),
            [one, other, ..] => Err(format!(
                "its store is on {} and on {}: disconnect the one that is a copy",
                one.display(),
                other.display()
            )),
        }
    }

    /// Every disk that says that it is this one.
    pub fn places(&self) -> Vec<PathBuf> {
        let mut places = self.survey.places_of(&self.store, &self.listed);
        places.retain(|path| holds(path, &self.store));
        places
    }

    /// `None`: it was said why it is not opened.
    pub fn find_and_tell(&self, disk: DiskId, inlet: &Inlet) -> Option<PathBuf> {
        match self.find() {
            Ok(path) => {
                if path != self.path {
                    let path = path.clone();
                    inlet.go_on(move |supervisor| supervisor.on_disk_moved(disk, path));
                }
                Some(path)
            }
            Err(reason) => {
                lose(inlet, disk, reason, false);
                None
            }
        }
    }
}

impl Survey {
    /// Disks are read once for all that ask, until others are there.
    fn places_of(&self, store: &Identity, listed: &[PathBuf]) -> Vec<PathBuf> {
        let mut surveyed = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut paths: Vec<PathBuf> = listed.iter().cloned().chain(block_devices()).collect();
        paths.sort();
        paths.dedup();
        if surveyed.paths != paths {
            *surveyed = Surveyed { found: read_all(&paths), paths };
        }
        let ours = surveyed.found.iter().filter(|(_, found)| is_same(found, store));
        ours.map(|(path, _)| path.clone()).collect()
    }
}

/// Each on a thread of its own: one that answers nothing holds up no other.
fn read_all(paths: &[PathBuf]) -> Vec<(PathBuf, Identity)> {
    let (tell, told) = channel();
    for path in paths.iter().cloned() {
        let tell = tell.clone();
        thread::spawn(move || {
            if let (Ok(device), Ok(Probe::Shoal(found))) = (device_of(&path), look(&path)) {
                let _nobody_waits_any_more = tell.send((device, path, found.identity));
            }
        });
    }
    drop(tell);
    // Several paths may lead to one disk.
    let mut found = HashMap::new();
    while let Ok((device, path, identity)) = told.recv_timeout(ANSWER_MAX) {
        found.entry(device).or_insert((path, identity));
    }
    found.into_values().collect()
}

fn device_of(path: &Path) -> io::Result<(u64, u64)> {
    let node = std::fs::metadata(path)?;
    Ok(if node.rdev() == 0 { (node.dev(), node.ino()) } else { (node.rdev(), 0) })
}

fn look(path: &Path) -> io::Result<Probe> {
    probe_disk(&DiskFile::open_read_only(path)?)
}

fn holds(path: &Path, store: &Identity) -> bool {
    matches!(look(path), Ok(Probe::Shoal(found)) if is_same(&found.identity, store))
}

/// The incarnation says when it was made, not which one it is.
pub(super) fn is_same(one: &Identity, other: &Identity) -> bool {
    let name = |store: &Identity| (store.cluster_id, store.disk, store.store_uuid);
    name(one) == name(other)
}

/// Disks and partitions that nothing on this host is made of.
fn block_devices() -> Vec<PathBuf> {
    let entries = std::fs::read_dir(BLOCK_DEVICES).into_iter().flatten().flatten();
    let is_free = |device: &Path| {
        std::fs::read_dir(device.join("holders")).is_ok_and(|mut holders| holders.next().is_none())
    };
    let mut devices: Vec<PathBuf> = entries
        .filter(|entry| is_free(&entry.path()))
        .filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|name| !PASSED_OVER.iter().any(|passed| name.starts_with(passed)))
        // A slash of the name is written so there.
        .map(|name| Path::new("/dev").join(name.replace('!', "/")))
        .collect();
    devices.sort();
    devices
}

/// When disks came or went.
pub(super) struct Arrivals {
    devices: Vec<PathBuf>,
    looked_ms: u64,
    changed_ms: u64,
}

impl Arrivals {
    pub fn new() -> Self {
        Self { devices: block_devices(), looked_ms: 0, changed_ms: 0 }
    }

    fn look(&mut self, now_ms: u64) {
        if now_ms < self.looked_ms + LOOK_EVERY_MS {
            return;
        }
        self.looked_ms = now_ms;
        let before = std::mem::replace(&mut self.devices, block_devices());
        if before != self.devices {
            self.changed_ms = now_ms;
        }
    }
}

/// What the disk's superblock has to say.
pub(super) fn store_of(state: &ClusterState, disk: DiskId) -> Option<Identity> {
    let record = state.disks().get(&disk)?;
    Some(Identity {
        cluster_id: state.cluster_id().0,
        disk,
        store_uuid: record.store.0,
        incarnation: u64::from(record.incarnation),
    })
}

impl Supervisor {
    pub(super) fn sought(&self, disk: DiskId) -> Option<Sought> {
        let path = self.stores.get(&disk)?.path.clone();
        let me = self.peer_id();
        let (store, known) = self.context.meta.read(|state| {
            let own = state.disks().values().filter(|record| Some(record.peer) == me);
            let known: Vec<PathBuf> = own.map(|record| PathBuf::from(&record.path)).collect();
            (store_of(state, disk), known)
        })?;
        // Of two files that changed their names, the list may name but one path.
        let lines = self.context.files.disks().unwrap_or_default();
        let listed = lines.into_iter().map(|line| line.path).chain(known).collect();
        Some(Sought { store: store?, path, listed, survey: self.survey.clone() })
    }

    pub(super) fn on_disk_moved(&mut self, disk: DiskId, path: PathBuf) {
        let Some(entry) = self.stores.get_mut(&disk) else { return };
        if let Err(error) = self.context.files.add_disk(disk, &path) {
            // It is looked for again at the next start.
            say!("{disk} is at {} now, which is not written down: {error}", path.display());
        }
        entry.path = path;
    }

    /// The store serves, so the cluster hears: it may know another path of this disk.
    pub(super) fn tell_path(&self, disk: DiskId) {
        let Some(path) = self.stores.get(&disk).map(|entry| entry.path.display().to_string())
        else {
            return;
        };
        let known = self.context.meta.read(|state| Some(state.disks().get(&disk)?.path.clone()));
        let Some(before) = known.flatten().filter(|known| *known != path) else { return };
        let message = format!("{disk} is at {path} now, and was at {before}");
        self.note(Severity::Info, "disk_moved", message, format!("disk:{}", disk.0));
        let command = Command::SetDisk {
            disk,
            state: None,
            weight: None,
            size_bytes: None,
            reserve_bytes: None,
            path: Some(path),
            peer: None,
        };
        self.propose(command, |_, _| {});
    }

    /// A disk that came may be the one that a store waits for.
    pub(super) fn seek_stores(&mut self) {
        // Mostly nothing is looked for, and nobody has to look.
        if self.stores.values().all(|entry| matches!(entry.state, StoreState::Open)) {
            return;
        }
        self.arrivals.look(clock::now_ms());
        // Also those that were given up only after it had come.
        let changed_ms = self.arrivals.changed_ms;
        let is_given_up = |entry: &StoreEntry| {
            matches!(entry.state, StoreState::Failed { retry_at_ms: None, .. })
                && entry.begun_ms < changed_ms
        };
        let lost = self.stores.iter().filter(|(_, entry)| is_given_up(entry));
        let lost: Vec<DiskId> = lost.map(|(disk, _)| *disk).collect();
        lost.into_iter().for_each(|disk| self.start_store(disk));
    }
}

#[cfg(test)]
pub(super) mod fixture {
    use super::*;

    const BYTES: u64 = 16 << 20;

    pub fn blank(name: &str) -> PathBuf {
        let path = std::env::temp_dir().join(format!("shoal-disk-{name}-{}", std::process::id()));
        std::fs::File::create(&path).unwrap().set_len(BYTES).unwrap();
        path
    }

    pub fn store(disk: u64) -> Identity {
        let store_uuid = [disk as u8; 16];
        Identity { cluster_id: [1; 16], disk: DiskId(disk), store_uuid, incarnation: 1 }
    }
}

#[cfg(test)]
mod tests {
    use super::fixture::{blank, store};
    use super::*;
    use crate::supervisor::disks::format;

    fn find(disk: u64, path: &Path, listed: &[&PathBuf]) -> Result<PathBuf, String> {
        let listed = listed.iter().map(|path| path.to_path_buf()).collect();
        let survey = Survey::default();
        Sought { store: store(disk), path: path.to_owned(), listed, survey }.find()
    }

    #[test]
    fn disks_are_found_by_what_they_say() {
        let (one, two, spare) = (blank("one"), blank("two"), blank("spare"));
        format(&one, store(1), 0).unwrap();
        format(&two, store(2), 0).unwrap();
        let listed = [&one, &two, &spare];
        assert_eq!(find(1, &one, &listed).as_ref(), Ok(&one));
        // Their names were changed, and a blank one or none at all has the old one.
        assert_eq!(find(1, &two, &listed).as_ref(), Ok(&one));
        assert_eq!(find(2, &one, &listed).as_ref(), Ok(&two));
        assert_eq!(find(2, &spare, &listed).as_ref(), Ok(&two));
        assert_eq!(find(2, Path::new("/dev/none"), &listed).as_ref(), Ok(&two));
        // Nowhere: the one in its place is looked at by whoever opens it.
        assert_eq!(find(3, &spare, &listed).as_ref(), Ok(&spare));
        // Two names of one disk are one place; a copy of it is a second one.
        let link = one.with_extension("link");
        std::os::unix::fs::symlink(&one, &link).unwrap();
        assert!(find(1, &two, &[&one, &link]).is_ok());
        std::fs::copy(&one, &spare).unwrap();
        assert!(find(1, &two, &listed).unwrap_err().contains("disconnect"));
        assert_eq!(find(1, &one, &listed).as_ref(), Ok(&one), "where it was goes first");
        [one, two, spare, link].iter().for_each(|path| std::fs::remove_file(path).unwrap());
    }
}
