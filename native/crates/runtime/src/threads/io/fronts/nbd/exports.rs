//! The table of this peer's NBD exports. The supervisor updates it, and all I/O threads look up
//! export names in it during negotiation.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use shoal_nbd::{Export, ExportEntry, Exports, LookupError};
use shoal_types::VolumeId;

use crate::threads::io::volumes::PortKey;

/// An export, and the port that serves it.
#[derive(Clone, Debug)]
pub struct ExportTarget {
    pub export: Export,
    pub volume: VolumeId,
    /// The index of the I/O thread that has the port.
    pub thread: usize,
    pub port: PortKey,
}

/// The exports of this peer, shared by all threads.
#[derive(Debug, Default)]
pub struct ExportDirectory {
    table: RwLock<Table>,
    /// Which of the exports are served with TLS, and to which hosts.
    pub tls: super::tls::TlsDirectory,
}

/// A one-to-one mapping between names and ports. An exported volume can be renamed, and its old
/// name may already belong to a new volume.
#[derive(Debug, Default)]
struct Table {
    by_name: BTreeMap<String, ExportTarget>,
    names: HashMap<PortKey, String>,
}

impl Table {
    fn insert(&mut self, target: ExportTarget) {
        if self.names.get(&target.port) != Some(&target.export.name) {
            self.remove(target.port);
        }
        let name = target.export.name.clone();
        self.names.insert(target.port, name.clone());
        if let Some(other) = self.by_name.insert(name, target.clone())
            && other.port != target.port
        {
            self.names.remove(&other.port);
        }
    }

    fn remove(&mut self, port: PortKey) -> bool {
        let name = self.names.remove(&port);
        name.is_some_and(|name| self.by_name.remove(&name).is_some())
    }
}

impl ExportDirectory {
    /// Adds or updates an export. It replaces the port's previous name and the name's previous
    /// port.
    pub fn insert(&self, target: ExportTarget) {
        self.write().insert(target);
    }

    /// Removes a port's export. Returns false if it had none.
    pub fn remove(&self, port: PortKey) -> bool {
        self.write().remove(port)
    }

    /// Looks up an export by name.
    pub fn get(&self, name: &str) -> Option<ExportTarget> {
        self.read().by_name.get(name).cloned()
    }

    /// Returns the volume of an exported port.
    pub fn volume_of(&self, port: PortKey) -> Option<VolumeId> {
        let table = self.read();
        Some(table.by_name.get(table.names.get(&port)?)?.volume)
    }

    /// Returns whether the port is exported.
    pub fn has(&self, port: PortKey) -> bool {
        self.read().names.contains_key(&port)
    }

    fn read(&self) -> RwLockReadGuard<'_, Table> {
        self.table.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Table> {
        self.table.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Exports for ExportDirectory {
    fn list(&self) -> Vec<ExportEntry> {
        let entry = |target: &ExportTarget| ExportEntry {
            name: target.export.name.clone(),
            description: target.export.description.clone(),
        };
        self.read().by_name.values().map(entry).collect()
    }

    /// Looks up an export. The empty name selects the only export, if there is exactly one.
    fn find(&self, name: &str) -> Result<Export, LookupError> {
        let by_name = &self.read().by_name;
        let found = match name {
            "" if by_name.len() == 1 => by_name.values().next(),
            _ => by_name.get(name),
        };
        found.map(|target| target.export.clone()).ok_or(LookupError::Unknown)
    }
}

/// What the clients of a single export's socket see of the directory.
pub struct SingleExport {
    pub directory: Arc<ExportDirectory>,
    pub volume: VolumeId,
}

impl SingleExport {
    fn export(&self) -> Option<Export> {
        let table = self.directory.read();
        let target = table.by_name.values().find(|target| target.volume == self.volume);
        target.map(|target| target.export.clone())
    }
}

impl Exports for SingleExport {
    fn list(&self) -> Vec<ExportEntry> {
        let entry = |Export { name, description, .. }| ExportEntry { name, description };
        self.export().map(entry).into_iter().collect()
    }

    fn find(&self, name: &str) -> Result<Export, LookupError> {
        let found = self.export().filter(|export| name.is_empty() || export.name == name);
        found.ok_or(LookupError::Unknown)
    }
}

#[cfg(test)]
mod tests {
    use shoal_nbd::BlockSizes;

    use super::*;

    fn target(name: &str, port: u64) -> ExportTarget {
        let export = Export {
            name: name.to_owned(),
            description: String::new(),
            size: 4096,
            blocks: BlockSizes::BLOCKS,
            read_only: false,
            bitmaps: [].into(),
        };
        ExportTarget { export, volume: VolumeId(port), thread: 0, port: PortKey(port) }
    }

    /// Returns the name and port of every export.
    fn all(directory: &ExportDirectory) -> Vec<(String, u64)> {
        let names = directory.list().into_iter().map(|entry| entry.name);
        names.map(|name| (name.clone(), directory.get(&name).unwrap().port.0)).collect()
    }

    #[test]
    fn a_renamed_port_is_found_under_its_new_name_only() {
        let directory = ExportDirectory::default();
        directory.insert(target("a", 1));
        directory.insert(target("a", 1));
        directory.insert(target("b", 1));
        assert_eq!(all(&directory), [("b".to_owned(), 1)]);
        assert!(directory.has(PortKey(1)));
        assert!(directory.remove(PortKey(1)));
        assert!(!directory.remove(PortKey(1)) && !directory.has(PortKey(1)));
        assert_eq!(all(&directory), []);
    }

    #[test]
    fn removing_a_port_does_not_remove_the_new_owner_of_its_name() {
        let directory = ExportDirectory::default();
        directory.insert(target("a", 1));
        // The new "a" may be inserted before the old one is renamed.
        directory.insert(target("a", 2));
        assert!(!directory.remove(PortKey(1)), "its name is another's");
        directory.insert(target("b", 1));
        assert_eq!(all(&directory), [("a".to_owned(), 2), ("b".to_owned(), 1)]);
        assert!(directory.remove(PortKey(1)));
        assert_eq!(all(&directory), [("a".to_owned(), 2)]);
    }

    #[test]
    fn two_ports_can_swap_names() {
        let directory = ExportDirectory::default();
        directory.insert(target("a", 1));
        directory.insert(target("b", 2));
        directory.insert(target("b", 1));
        directory.insert(target("a", 2));
        assert_eq!(all(&directory), [("a".to_owned(), 2), ("b".to_owned(), 1)]);
        assert!(directory.remove(PortKey(2)) && directory.remove(PortKey(1)));
    }
}
