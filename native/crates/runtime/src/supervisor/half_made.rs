//! Disks whose adding or removing was cut short by the end of the process.
//!
//! `adding.json` in the peer's directory names each store that is being added and where, from before
//! the cluster hears of it until data may be placed on it. At the next start, once the newest state of
//! the cluster is known: a store that is registered is listed, then made and opened as any that is
//! blank, and given its share; one that is not registered keeps its name for the next try. What is
//! listed and the cluster does not know was removed: it is struck off, and what it holds is left.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use shoal_meta::hex::Hex;
use shoal_meta::local;
use shoal_types::DiskId;

use super::Supervisor;
use super::peer_files::AddingLine;
use super::stores::{StoreEntry, StoreState};

/// Disks that this process takes in.
#[derive(Default)]
pub(super) struct Adding {
    paths: HashSet<PathBuf>,
    /// From then on a disk may be listed that the state here does not name yet.
    has_begun: bool,
    /// Their first share was proposed, and is not decided.
    sharing: HashSet<DiskId>,
}

impl Adding {
    /// False: it is being added already.
    pub fn begin(&mut self, path: &Path) -> bool {
        self.has_begun = true;
        self.paths.insert(path.to_owned())
    }

    pub fn end(&mut self, path: &Path) {
        self.paths.remove(path);
    }

    pub fn contains(&self, path: &Path) -> bool {
        self.paths.contains(path)
    }
}

impl Supervisor {
    /// Where it was added, if that is not over.
    pub(super) fn half_made(&self, disk: DiskId) -> Option<PathBuf> {
        let lines = self.context.files.adding().lines().unwrap_or_default();
        let names = |line: &AddingLine| {
            self.context.meta.read(|state| disk_of(state, line.store)) == Some(Some(disk))
        };
        lines.into_iter().find(names).map(|line| line.path)
    }

    /// Of disks whose stores serve: a new one gets its share of the data, and then whoever added it
    /// is answered.
    pub(super) fn end_adding(&mut self) {
        let is_due = |(_, entry): &(&DiskId, &StoreEntry)| {
            matches!(entry.state, StoreState::Open) && (entry.is_new || entry.added.is_some())
        };
        let due: Vec<(DiskId, bool)> =
            self.stores.iter().filter(is_due).map(|(disk, entry)| (*disk, entry.is_new)).collect();
        for (disk, is_new) in due {
            match is_new {
                true => self.give_first_share(disk),
                false => self.added(disk),
            }
        }
    }

    fn give_first_share(&mut self, disk: DiskId) {
        if !self.is_current() || !self.adding.sharing.insert(disk) {
            return;
        }
        let command = self.context.meta.read(|state| local::set_initial_weight(state, disk));
        let Some(Some(command)) = command else { return self.added(disk) };
        self.propose(command, move |supervisor, result| match result {
            Ok(_) => supervisor.added(disk),
            // Tried again with the next tick.
            Err(_) => drop(supervisor.adding.sharing.remove(&disk)),
        });
    }

    fn added(&mut self, disk: DiskId) {
        self.adding.sharing.remove(&disk);
        if let Some(path) = self.half_made(disk)
            && let Err(error) = self.context.files.adding().end(&path)
        {
            say!("{error}");
        }
        let Some(entry) = self.stores.get_mut(&disk) else { return };
        entry.is_new = false;
        if let Some((responder, answer)) = entry.added.take() {
            responder.answer(Ok(answer));
        }
    }

    /// What was registered before the last end of the process, and not listed.
    pub(super) fn list_added_disks(&self) {
        let lines = match self.context.files.adding().lines() {
            Ok(lines) => lines,
            Err(error) => return say!("what was being added cannot be read: {error}"),
        };
        let listed = self.context.files.disks().unwrap_or_default();
        for AddingLine { store, path } in lines {
            let known = self.context.meta.read(|state| disk_of(state, store));
            let Some(Some(disk)) = known.filter(|_| !self.adding.contains(&path)) else { continue };
            if listed.iter().any(|line| line.disk_id == disk.0) {
                continue;
            }
            if let Err(error) = self.context.files.add_disk(disk, &path) {
                say!("{disk} at {} cannot be listed: {error}", path.display());
            }
        }
    }

    /// Asked once, of the first state that is known to be the newest.
    pub(super) fn strike_off_removed_disks(&mut self) {
        let Some(me) = self.peer_id() else { return };
        if self.adding.has_begun {
            return;
        }
        for line in self.context.files.disks().unwrap_or_default() {
            let disk = DiskId(line.disk_id);
            let is_gone = self.context.meta.read(|state| {
                state.peers().contains_key(&me) && !state.disks().contains_key(&disk)
            });
            if is_gone != Some(true) {
                continue;
            }
            say!("{disk} at {} was removed from the cluster", line.path.display());
            self.close_store(disk);
            if let Err(error) = self.context.files.remove_disk(disk) {
                say!("{disk} cannot be struck off: {error}");
            }
        }
    }
}

fn disk_of(state: &shoal_meta::state::ClusterState, store: Hex<16>) -> Option<DiskId> {
    state.disks().values().find(|disk| disk.store == store).map(|disk| disk.id)
}
