//! Reads the signatures of disks that are not open, for the searches of `discovery` and `log_device`.
//!
//! Any device may hang, including one that Shoal does not use. Each read therefore has a thread of its own
//! and a deadline, and a path is not read again while a read of it is in flight. No lock is held meanwhile.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::os::unix::fs::{DirEntryExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use shoal_store::{Identity, Probe};

use crate::disk::{DiskFile, probe_disk};
use crate::os::clock;

const BLOCK_DEVICES: &str = "/sys/class/block";
/// The name prefixes of devices that are never read. Reading one of Shoal's own volumes could wait
/// for the very store that is being located. The others have stable names or are built on other
/// devices.
const SKIPPED: &[&str] = &["ublkb", "nbd", "zram", "ram", "loop", "dm-", "md", "sr", "fd"];
/// A device that has not responded within this time counts as hung.
const TIMEOUT_MS: u64 = 10_000;

/// The reads whose result no search has taken yet. One that was late serves the next search.
static READS: Mutex<BTreeMap<PathBuf, Arc<Read>>> = Mutex::new(BTreeMap::new());
/// What the block devices hold. A missing disk is searched for repeatedly, which must not read all others.
static SCANNED: Mutex<BTreeMap<BlockDevice, Signature>> = Mutex::new(BTreeMap::new());

/// What a disk holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Store(Identity),
    /// The log device of this store.
    Log(Identity),
    Other,
    /// The disk is missing, or has returned an error.
    Unreadable,
    Hung,
}

#[derive(Clone, Copy)]
struct Signature {
    /// Equal for all paths that lead to one device or file.
    node: (u64, u64),
    content: Content,
}

/// A disk or partition.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BlockDevice {
    path: PathBuf,
    /// The inode of its entry in sysfs, which differs for the next drive of the same name.
    generation: u64,
}

struct Read {
    deadline_ms: u64,
    result: Mutex<Option<Signature>>,
    ended: Condvar,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Read {
    /// Starts to read `path`, or joins the read that has been started.
    fn of(path: &Path) -> Arc<Self> {
        let start = || {
            let deadline_ms = clock::now_ms() + TIMEOUT_MS;
            let read =
                Arc::new(Self { deadline_ms, result: Mutex::new(None), ended: Condvar::new() });
            let (shared, path) = (read.clone(), path.to_owned());
            let builder = thread::Builder::new().name("probe-disk".to_owned());
            if let Err(error) = builder.spawn(move || shared.finish(read_signature(&path))) {
                read.finish(Err(error));
            }
            read
        };
        lock(&READS).entry(path.to_owned()).or_insert_with(start).clone()
    }

    fn finish(&self, result: io::Result<Signature>) {
        let unreadable = Signature { node: (0, 0), content: Content::Unreadable };
        *lock(&self.result) = Some(result.unwrap_or(unreadable));
        self.ended.notify_all();
    }

    fn wait(self: &Arc<Self>) -> Signature {
        let left = Duration::from_millis(self.deadline_ms.saturating_sub(clock::now_ms()));
        let waited = self.ended.wait_timeout_while(lock(&self.result), left, |one| one.is_none());
        let result = *waited.unwrap_or_else(PoisonError::into_inner).0;
        let Some(signature) = result else {
            return Signature { node: (0, 0), content: Content::Hung };
        };
        lock(&READS).retain(|_, read| !Arc::ptr_eq(read, self));
        signature
    }
}

fn read_signature(path: &Path) -> io::Result<Signature> {
    let found = std::fs::metadata(path)?;
    let node = if found.rdev() == 0 { (found.dev(), found.ino()) } else { (found.rdev(), 0) };
    let content = match probe_disk(&DiskFile::open_read_only(path)?)? {
        Probe::Shoal(store) => Content::Store(store.identity),
        Probe::Log(owner) => Content::Log(owner),
        _ => Content::Other,
    };
    Ok(Signature { node, content })
}

/// Reads what the disk at `path` holds now. Blocks for ten seconds at most.
pub(super) fn content_of(path: &Path) -> Content {
    Read::of(path).wait().content
}

/// Returns one path for each disk whose content `matches`, among `paths` and the block devices. Unless
/// `is_fresh`, a block device is read only once, so the caller must verify the result. Blocks for ten
/// seconds at most.
pub(super) fn scan(
    paths: &[PathBuf],
    is_fresh: bool,
    matches: impl Fn(Content) -> bool,
) -> Vec<PathBuf> {
    let mut devices = block_devices();
    lock(&SCANNED).retain(|device, _| !is_fresh && devices.contains(device));
    devices.retain(|device| !paths.contains(&device.path));
    let known = lock(&SCANNED).clone();
    let (cached, unread): (Vec<_>, Vec<_>) =
        devices.iter().partition(|one| known.contains_key(one));
    let listed: Vec<_> = paths.iter().map(|path| (path, Read::of(path))).collect();
    let unread: Vec<_> = unread.into_iter().map(|one| (one, Read::of(&one.path))).collect();
    let mut all: Vec<_> = listed.iter().map(|(path, read)| (*path, read.wait())).collect();
    all.extend(cached.into_iter().map(|device| (&device.path, known[device])));
    for (device, read) in unread {
        let signature = read.wait();
        // A late result may be that of an earlier drive of this name.
        if signature.content != Content::Unreadable && clock::now_ms() < read.deadline_ms {
            lock(&SCANNED).insert(device.clone(), signature);
        }
        all.push((&device.path, signature));
    }
    let mut found = HashMap::new();
    for (path, signature) in all.into_iter().filter(|(_, one)| matches(one.content)) {
        found.entry(signature.node).or_insert_with(|| path.clone());
    }
    found.into_values().collect()
}

/// Lists the disks and partitions that no other block device is built on. It reads only sysfs.
pub(super) fn block_devices() -> Vec<BlockDevice> {
    let entries = std::fs::read_dir(BLOCK_DEVICES).into_iter().flatten().flatten();
    let has_no_holders = |device: &Path| {
        std::fs::read_dir(device.join("holders")).is_ok_and(|mut holders| holders.next().is_none())
    };
    let mut devices: Vec<BlockDevice> = entries
        .filter(|entry| has_no_holders(&entry.path()))
        .filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.ino())))
        .filter(|(name, _)| !SKIPPED.iter().any(|prefix| name.starts_with(prefix)))
        // sysfs writes a slash in a device name as `!`.
        .map(|(name, generation)| BlockDevice {
            path: Path::new("/dev").join(name.replace('!', "/")),
            generation,
        })
        .collect();
    devices.sort();
    devices
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::supervisor::disks::discovery::fixture::{blank, store};
    use crate::supervisor::disks::media::format;

    #[test]
    fn a_hung_disk_is_not_read_again_and_hides_no_other() {
        let (hung, intact) = (blank("hung"), blank("beside-hung"));
        format(&intact, None, store(7), None, 0).unwrap();
        let read =
            Arc::new(Read { deadline_ms: 0, result: Mutex::new(None), ended: Condvar::new() });
        lock(&READS).insert(hung.clone(), read.clone());
        let paths = [hung.clone(), intact.clone()];
        let found = scan(&paths, false, |content| content == Content::Store(store(7)));
        assert_eq!((found, content_of(&hung)), (vec![intact], Content::Hung));
        read.finish(Ok(Signature { node: (0, 0), content: Content::Log(store(8)) }));
        assert_eq!(content_of(&hung), Content::Log(store(8)), "a slow disk is found at last");
        assert_eq!(content_of(&hung), Content::Other, "a result is used once");
        paths.iter().for_each(|path| std::fs::remove_file(path).unwrap());
    }
}
