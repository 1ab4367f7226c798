//! An in-memory [`Dir`] that tracks what a crash may lose, for tests and the simulator.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;

use super::dir::Dir;

/// An in-memory directory with fault injection. Clones share the contents, like two handles to one
/// path.
#[derive(Clone, Debug, Default)]
pub struct MemDir(Rc<RefCell<Disk>>);

#[derive(Clone, Debug, Default)]
struct Disk {
    files: Vec<Content>,
    /// The directory as the running process sees it, mapping names to indexes in `files`.
    names: BTreeMap<String, usize>,
    durable_names: BTreeMap<String, usize>,
    /// The directory after each rename or creation since the last `sync_dir`.
    pending: Vec<BTreeMap<String, usize>>,
    /// The number of mutating operations that still succeed.
    fail_after: Option<u64>,
    syncs: u64,
    /// Whether syncs succeed without making anything durable.
    ignores_syncs: bool,
}

#[derive(Clone, Debug, Default)]
struct Content {
    bytes: Vec<u8>,
    durable: Vec<u8>,
}

impl MemDir {
    /// Creates an empty directory.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns an independent copy of the current contents, like a backup.
    pub fn copy(&self) -> Self {
        Self(Rc::new(RefCell::new(self.0.borrow().clone())))
    }

    /// Simulates a power loss. `draw(n)` must return a number below `n`; the numbers decide how
    /// much unsynced data survives.
    pub fn crash(&self, mut draw: impl FnMut(u64) -> u64) {
        let mut disk = self.0.borrow_mut();
        let kept = draw(disk.pending.len() as u64 + 1) as usize;
        if kept > 0 {
            disk.durable_names = disk.pending[kept - 1].clone();
        }
        disk.pending.clear();
        disk.names = disk.durable_names.clone();
        disk.fail_after = None;
        for file in &mut disk.files {
            file.tear(&mut draw);
        }
    }

    /// Returns the number of renames and creations that a crash may lose.
    pub fn pending_names(&self) -> usize {
        self.0.borrow().pending.len()
    }

    /// Simulates a power loss with a chosen outcome. The first `names` pending renames and
    /// creations survive. A file with an unsynced tail becomes whatever `tear(bytes, synced_len)`
    /// leaves, and every other file reverts to its synced contents.
    ///
    /// # Panics
    /// If `names` exceeds [`Self::pending_names`].
    pub fn crash_as(&self, names: usize, mut tear: impl FnMut(&mut Vec<u8>, usize)) {
        let mut disk = self.0.borrow_mut();
        if names > 0 {
            disk.durable_names = disk.pending[names - 1].clone();
        }
        disk.pending.clear();
        disk.names = disk.durable_names.clone();
        disk.fail_after = None;
        for file in &mut disk.files {
            let synced = file.durable.len();
            if file.bytes.len() > synced && file.bytes.starts_with(&file.durable) {
                tear(&mut file.bytes, synced)
            } else {
                file.bytes = file.durable.clone();
            }
            file.durable = file.bytes.clone();
        }
    }

    /// Lets `operations` more mutations succeed and fails all later ones, until the next crash.
    pub fn fail_after(&self, operations: u64) {
        self.0.borrow_mut().fail_after = Some(operations);
    }

    /// Makes all later file syncs succeed without any effect.
    pub fn ignore_syncs(&self) {
        self.0.borrow_mut().ignores_syncs = true;
    }

    /// Returns the number of file syncs so far.
    pub fn syncs(&self) -> u64 {
        self.0.borrow().syncs
    }

    /// Flips one bit of a file, to simulate bit rot.
    ///
    /// # Panics
    /// If the file does not exist.
    pub fn flip(&self, name: &str, bit: usize) {
        let mut disk = self.0.borrow_mut();
        let file = disk.names[name];
        for bytes in [0, 1] {
            let content = &mut disk.files[file];
            let bytes = if bytes == 0 { &mut content.bytes } else { &mut content.durable };
            if let Some(byte) = bytes.get_mut(bit / 8) {
                *byte ^= 1 << (bit % 8);
            }
        }
    }

    /// Returns the size of a file in bytes, or 0 if it does not exist.
    pub fn len(&self, name: &str) -> usize {
        let disk = self.0.borrow();
        disk.names.get(name).map_or(0, |file| disk.files[*file].bytes.len())
    }

    /// Returns whether the directory has no files.
    pub fn is_empty(&self) -> bool {
        self.0.borrow().names.is_empty()
    }

    fn change<T>(&mut self, change: impl FnOnce(&mut Disk) -> io::Result<T>) -> io::Result<T> {
        let mut disk = self.0.borrow_mut();
        match &mut disk.fail_after {
            Some(0) => return Err(io::Error::other("injected disk failure")),
            Some(left) => *left -= 1,
            None => {}
        }
        change(&mut disk)
    }
}

impl Content {
    /// Keeps a random prefix of the unsynced bytes, and fills a random tail of that prefix with
    /// garbage.
    fn tear(&mut self, draw: &mut impl FnMut(u64) -> u64) {
        let synced = self.durable.len();
        if self.bytes.len() > synced && self.bytes.starts_with(&self.durable) {
            let kept = synced + draw((self.bytes.len() - synced) as u64 + 1) as usize;
            let torn = draw((kept - synced) as u64 + 1) as usize;
            self.bytes.truncate(kept);
            self.bytes[kept - torn..].iter_mut().for_each(|byte| *byte = draw(256) as u8);
        } else if draw(2) == 0 {
            self.bytes = self.durable.clone();
        }
        self.durable = self.bytes.clone();
    }
}

impl Disk {
    fn file(&mut self, name: &str) -> &mut Content {
        let file = *self.names.entry(name.to_owned()).or_insert(self.files.len());
        if file == self.files.len() {
            self.files.push(Content::default());
            self.pending.push(self.names.clone());
        }
        &mut self.files[file]
    }
}

impl Dir for MemDir {
    fn read(&mut self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let disk = self.0.borrow();
        Ok(disk.names.get(name).map(|file| disk.files[*file].bytes.clone()))
    }

    fn create(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.change(|disk| {
            disk.names.remove(name);
            disk.file(name).bytes = bytes.to_vec();
            Ok(())
        })
    }

    fn append(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.change(|disk| {
            disk.file(name).bytes.extend_from_slice(bytes);
            Ok(())
        })
    }

    fn sync(&mut self, name: &str) -> io::Result<()> {
        self.change(|disk| {
            disk.syncs += 1;
            if !disk.ignores_syncs {
                let file = disk.file(name);
                file.durable.clone_from(&file.bytes);
            }
            Ok(())
        })
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        self.change(|disk| {
            let missing = || io::Error::from(io::ErrorKind::NotFound);
            let file = disk.names.remove(from).ok_or_else(missing)?;
            disk.names.insert(to.to_owned(), file);
            disk.pending.push(disk.names.clone());
            Ok(())
        })
    }

    fn sync_dir(&mut self) -> io::Result<()> {
        self.change(|disk| {
            disk.durable_names = disk.names.clone();
            disk.pending.clear();
            Ok(())
        })
    }
}
