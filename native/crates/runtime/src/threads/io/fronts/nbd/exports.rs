//! The table of this peer's NBD exports. The supervisor updates it, and all I/O threads look up
//! export names in it during negotiation.
//!
//! The canonical name of an export is `NAME~ID`. The plain `NAME` and the empty name are aliases, which
//! are refused while a client may still use them for another volume (docs/internals/clients.md).

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use shoal_nbd::{Export, ExportEntry, Exports, LookupError};
use shoal_types::VolumeId;

use super::ExportIds;
use crate::threads::io::volumes::PortKey;

/// An export, and the port that serves it.
#[derive(Clone, Debug)]
pub struct ExportTarget {
    pub export: Export,
    pub aliases: Aliases,
    pub ids: ExportIds,
    pub volume: VolumeId,
    /// The index of the I/O thread that has the port.
    pub thread: usize,
    pub port: PortKey,
}

/// The names other than the canonical one that select an export.
#[derive(Clone, Copy, Debug, Default)]
pub struct Aliases {
    /// Whether clients may also select the export by the volume's name without `~ID`, and by the
    /// empty name on the export's own socket.
    pub has_plain_name: bool,
    /// Whether clients of the common socket may also select the export by the empty name.
    pub is_default: bool,
}

impl ExportTarget {
    /// Returns the export for a client that has selected it by `name`.
    pub(super) fn open_as(self, name: &str) -> Result<Export, LookupError> {
        if name == self.export.name || self.aliases.has_plain_name {
            Ok(self.export)
        } else {
            Err(LookupError::Ambiguous)
        }
    }
}

/// The exports of this peer, shared by all threads.
#[derive(Debug, Default)]
pub struct ExportDirectory {
    table: RwLock<Table>,
    /// Which of the exports are served with TLS, and to which hosts.
    pub tls: super::tls::TlsDirectory,
}

/// A one-to-one mapping between canonical names and ports. An exported volume can be renamed, and it
/// can get a new port before its old one is removed.
#[derive(Debug, Default)]
struct Table {
    by_name: BTreeMap<String, ExportTarget>,
    names: HashMap<PortKey, String>,
    /// The exports of restores, by name. They are neither listed nor found by their volume.
    fills: HashMap<String, ExportTarget>,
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
        // The supervisor grants the empty name again after the second export has ended.
        if self.by_name.len() == 2 {
            self.by_name.values_mut().for_each(|target| target.aliases.is_default = false);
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

    /// Adds the export through which a restore writes. Only its exact name selects it.
    pub fn insert_fill(&self, target: ExportTarget) {
        self.write().fills.insert(target.export.name.clone(), target);
    }

    /// Removes the export of a restore.
    pub fn remove_fill(&self, port: PortKey) {
        self.write().fills.retain(|_, target| target.port != port);
    }

    /// Looks up an export by its canonical name.
    pub fn get(&self, name: &str) -> Option<ExportTarget> {
        let table = self.read();
        table.by_name.get(name).or_else(|| table.fills.get(name)).cloned()
    }

    /// Looks up an export by its canonical or its plain name. While volumes are being renamed, two may
    /// have the same plain name, which then selects neither.
    pub(super) fn resolve(&self, name: &str) -> Option<ExportTarget> {
        let by_name = &self.read().by_name;
        if let Some(target) = by_name.get(name) {
            return Some(target.clone());
        }
        let prefix = format!("{name}~");
        let later = by_name.range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded));
        let mut matches = later.take_while(|(canonical, _)| canonical.starts_with(&prefix));
        match (matches.next(), matches.next()) {
            (Some((_, target)), None) => Some(target.clone()),
            _ => None,
        }
    }

    /// Returns the export of a volume.
    pub fn of_volume(&self, volume: VolumeId) -> Option<ExportTarget> {
        self.read().by_name.values().find(|target| target.volume == volume).cloned()
    }

    /// Returns the volume of an exported port.
    pub fn volume_of(&self, port: PortKey) -> Option<VolumeId> {
        let table = self.read();
        Some(table.by_name.get(table.names.get(&port)?)?.volume)
    }

    /// Returns the volume and the port of the export, if there is exactly one.
    pub fn only(&self) -> Option<(VolumeId, PortKey)> {
        let by_name = &self.read().by_name;
        let first = by_name.values().next()?;
        (by_name.len() == 1).then_some((first.volume, first.port))
    }

    /// Returns whether the port is exported.
    pub fn has(&self, port: PortKey) -> bool {
        let table = self.read();
        table.names.contains_key(&port) || table.fills.values().any(|target| target.port == port)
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
        if let Some(target) = self.read().fills.get(name) {
            return Ok(target.export.clone());
        }
        if !name.is_empty() {
            return self.resolve(name).ok_or(LookupError::Unknown)?.open_as(name);
        }
        let by_name = &self.read().by_name;
        let mut all = by_name.values();
        match (all.next(), all.next()) {
            (Some(only), None) if only.aliases.is_default => Ok(only.export.clone()),
            (Some(_), None) => Err(LookupError::Ambiguous),
            _ => Err(LookupError::Unknown),
        }
    }
}

/// A view of the export directory with only the exports that are on the common socket.
pub struct CommonExports {
    pub directory: Arc<ExportDirectory>,
}

impl CommonExports {
    fn offers(&self, name: &str) -> bool {
        self.directory.get(name).is_some_and(|target| !target.ids.is_off_common_socket)
    }
}

impl Exports for CommonExports {
    fn list(&self) -> Vec<ExportEntry> {
        self.directory.list().into_iter().filter(|entry| self.offers(&entry.name)).collect()
    }

    fn find(&self, name: &str) -> Result<Export, LookupError> {
        let export = self.directory.find(name)?;
        if self.offers(&export.name) { Ok(export) } else { Err(LookupError::Unknown) }
    }
}

/// A view of the export directory with only one export, for the clients of that export's own
/// socket.
pub struct SingleExport {
    pub directory: Arc<ExportDirectory>,
    pub volume: VolumeId,
}

impl SingleExport {
    fn target(&self) -> Option<ExportTarget> {
        self.directory.of_volume(self.volume)
    }
}

impl Exports for SingleExport {
    fn list(&self) -> Vec<ExportEntry> {
        let entry = |Export { name, description, .. }| ExportEntry { name, description };
        self.target().map(|target| entry(target.export)).into_iter().collect()
    }

    fn find(&self, name: &str) -> Result<Export, LookupError> {
        let found = if name.is_empty() { self.target() } else { self.directory.resolve(name) };
        let own = found.filter(|target| target.volume == self.volume);
        own.ok_or(LookupError::Unknown)?.open_as(name)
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
        let aliases = Aliases { has_plain_name: true, is_default: true };
        let ids = ExportIds::default();
        let volume = VolumeId(port);
        ExportTarget { export, aliases, ids, volume, thread: 0, port: PortKey(port) }
    }

    /// Returns the name and port of every export.
    fn all(directory: &ExportDirectory) -> Vec<(String, u64)> {
        let names = directory.list().into_iter().map(|entry| entry.name);
        names.map(|name| (name.clone(), directory.get(&name).unwrap().port.0)).collect()
    }

    #[test]
    fn a_plain_name_selects_only_the_one_export_that_has_it() {
        let directory = ExportDirectory::default();
        for (name, port) in [("a~1", 1), ("a@s~2", 2), ("ab~3", 3), ("b~4", 4), ("b~5", 5)] {
            directory.insert(target(name, port));
        }
        let found = |name| directory.find(name).ok().map(|export| export.name);
        for (name, canonical) in [("a", "a~1"), ("a~1", "a~1"), ("a@s", "a@s~2"), ("b~5", "b~5")] {
            assert_eq!(found(name).as_deref(), Some(canonical));
        }
        for name in ["", "b", "a~", "a~3", "ab~1", "~1"] {
            assert_eq!(found(name), None, "{name}");
        }
    }

    #[test]
    fn an_export_without_aliases_needs_its_canonical_name_on_every_socket() {
        let directory = Arc::new(ExportDirectory::default());
        directory.insert(ExportTarget { aliases: Aliases::default(), ..target("a~1", 1) });
        let single = SingleExport { directory: directory.clone(), volume: VolumeId(1) };
        for socket in [&*directory as &dyn Exports, &single] {
            assert_eq!(socket.find("a"), Err(LookupError::Ambiguous));
            assert_eq!(socket.find(""), Err(LookupError::Ambiguous));
            assert!(socket.find("a~1").is_ok());
        }
    }

    #[test]
    fn only_the_control_process_can_select_the_export_of_a_restore() {
        let directory = Arc::new(ExportDirectory::default());
        directory.insert(target("a~1", 1));
        let ids = ExportIds { is_off_common_socket: true, ..ExportIds::default() };
        directory.insert_fill(ExportTarget {
            ids,
            volume: VolumeId(1),
            ..target("restore/1/f", 2)
        });
        assert!(directory.find("restore/1/f").is_ok());
        assert_eq!(all(&directory), [("a~1".to_owned(), 1)]);
        let single = SingleExport { directory: directory.clone(), volume: VolumeId(1) };
        for socket in [&CommonExports { directory: directory.clone() } as &dyn Exports, &single] {
            assert_eq!(socket.find("restore/1/f"), Err(LookupError::Unknown));
            assert_eq!(socket.find("").map(|export| export.name), Ok("a~1".to_owned()));
        }
        directory.remove_fill(PortKey(2));
        assert!(directory.find("restore/1/f").is_err());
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
