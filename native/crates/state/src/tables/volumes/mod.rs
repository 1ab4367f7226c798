//! The volume records with their indexes and the log of their changes, so that the cost of a change
//! does not grow with the number of volumes. Only the records are part of a snapshot.
//!
//! Readers use the table as a map. Every mutable access marks its record as changed, and
//! [`Volumes::commit`] indexes the marked records at the end of each command.

mod changes;
mod lookups;
mod options;
mod snapshots;

pub(crate) use lookups::placements;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use shoal_types::{SnapshotId, VolumeId};

use crate::codec::{Codec, DecodeError, Reader, Writer};
use crate::{Conversion, Invariants, Peers, Placement, RowLog, SnapshotGroup, Volume, ensure};

/// All volumes, tombstones and readers, by ID. A clone shares the records until either is changed.
#[derive(Clone, Debug, Default)]
pub struct Volumes {
    records: Arc<BTreeMap<VolumeId, Volume>>,
    /// An index of the volumes by name. It omits the records that the current command has changed.
    names: Arc<BTreeSet<(String, VolumeId)>>,
    /// An index of the volumes that are not [idle](Volume::is_idle). It also includes those that
    /// the current command has changed.
    busy: BTreeSet<VolumeId>,
    /// An index of the volumes that [await a purge](Volume::awaits_purge). It also includes those
    /// that the current command has changed.
    purging: BTreeSet<VolumeId>,
    pub(crate) log: RowLog<VolumeId>,
    pub(crate) tree_log: crate::TreeLog,
    /// Each record that the current log entry may have changed, as it was before.
    originals: BTreeMap<VolumeId, Option<Volume>>,
}

impl Deref for Volumes {
    type Target = BTreeMap<VolumeId, Volume>;

    fn deref(&self) -> &Self::Target {
        &self.records
    }
}

impl From<BTreeMap<VolumeId, Volume>> for Volumes {
    fn from(records: BTreeMap<VolumeId, Volume>) -> Self {
        let names = records.iter().map(|(id, volume)| (volume.name.clone(), *id)).collect();
        let busy = records.values().filter(|one| !one.is_idle()).map(|one| one.id).collect();
        let purging = records.values().filter(|one| one.awaits_purge()).map(|one| one.id).collect();
        Self {
            names: Arc::new(names),
            busy,
            purging,
            records: Arc::new(records),
            ..Self::default()
        }
    }
}

impl Volumes {
    /// Iterates over the records with this name, including tombstones and readers.
    pub fn named(&self, name: &str) -> impl Iterator<Item = &Volume> {
        let range = (name.to_owned(), VolumeId(0))..=(name.to_owned(), VolumeId(u64::MAX));
        let ids = self.names.range(range).map(|(_, id)| id).chain(self.log.marked());
        ids.filter_map(|id| self.records.get(id)).filter(move |volume| volume.name == name)
    }

    /// Iterates over the records whose names begin with `prefix`, including tombstones and readers.
    pub fn with_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a Volume> {
        let names = self.names.range((prefix.to_owned(), VolumeId(0))..);
        let indexed = names.take_while(move |(name, _)| name.starts_with(prefix)).map(|(_, id)| id);
        let records = indexed.chain(self.log.marked()).filter_map(|id| self.records.get(id));
        records.filter(move |volume| volume.name.starts_with(prefix))
    }

    /// Iterates over the records that are not [idle](Volume::is_idle), in ID order.
    pub fn busy(&self) -> impl Iterator<Item = &Volume> {
        self.busy.iter().filter_map(|id| self.records.get(id)).filter(|volume| !volume.is_idle())
    }

    /// Iterates over the records that [await a purge](Volume::awaits_purge), in ID order.
    pub fn purging(&self) -> impl Iterator<Item = &Volume> {
        self.purging.iter().filter_map(|id| self.records.get(id)).filter(|one| one.awaits_purge())
    }

    /// Iterates over the IDs that the current command may have changed.
    pub(crate) fn uncommitted(&self) -> impl Iterator<Item = VolumeId> {
        self.log.marked().iter().copied()
    }

    pub(crate) fn get_mut(&mut self, id: &VolumeId) -> Option<&mut Volume> {
        self.mark(*id);
        Arc::make_mut(&mut self.records).get_mut(id)
    }

    /// Adds a record under a new ID.
    pub(crate) fn add(&mut self, volume: Volume) -> &mut Volume {
        self.mark(volume.id);
        Arc::make_mut(&mut self.records).entry(volume.id).or_insert(volume)
    }

    pub(crate) fn remove(&mut self, id: &VolumeId) {
        self.mark(*id);
        Arc::make_mut(&mut self.records).remove(id);
    }

    /// Scans all records, and returns those that `select` accepts for modification.
    pub(crate) fn select_mut(
        &mut self,
        select: impl Fn(&Volume) -> bool,
    ) -> impl Iterator<Item = &mut Volume> {
        self.mark_where(&select);
        Arc::make_mut(&mut self.records).values_mut().filter(move |volume| select(volume))
    }

    /// Scans all records, and removes those that `select` accepts.
    pub(crate) fn remove_where(&mut self, select: impl Fn(&Volume) -> bool) {
        self.mark_where(&select);
        Arc::make_mut(&mut self.records).retain(|_, volume| !select(volume));
    }

    /// Scans all records, and marks those that `select` accepts as changed.
    pub(crate) fn mark_where(&mut self, select: impl Fn(&Volume) -> bool) {
        let ids: Vec<_> = self.records.values().filter(|v| select(v)).map(|v| v.id).collect();
        ids.into_iter().for_each(|id| self.mark(id));
    }

    /// Indexes the changed records, and logs them under the log index `index`. Returns the IDs of
    /// those that were removed.
    pub(crate) fn commit(&mut self, index: u64) -> Vec<VolumeId> {
        let mut removed = Vec::new();
        for &id in self.log.marked() {
            let record = self.records.get(&id);
            Arc::make_mut(&mut self.names).extend(record.map(|volume| (volume.name.clone(), id)));
            if record.is_none() {
                removed.push(id);
            }
            if record.is_none_or(Volume::is_idle) {
                self.busy.remove(&id);
            }
            if !record.is_some_and(Volume::awaits_purge) {
                self.purging.remove(&id);
            }
        }
        self.log.commit(index);
        removed
    }

    /// Returns each record that the current log entry may have changed, as it was before, and
    /// forgets them.
    pub(crate) fn take_originals(&mut self) -> BTreeMap<VolumeId, Option<Volume>> {
        std::mem::take(&mut self.originals)
    }

    /// Logs the snapshots and layers in which the records differ from `originals`.
    pub(crate) fn log_trees(&mut self, index: u64, originals: &BTreeMap<VolumeId, Option<Volume>>) {
        let none = crate::LayerTree::default();
        for (id, old) in originals {
            let Some(new) = self.records.get(id) else { continue };
            self.tree_log.record(
                index,
                *id,
                old.as_ref().map_or(&none, |old| &old.tree),
                &new.tree,
            );
        }
    }

    /// Restores the records as they were before the current log entry. They count as changed.
    pub(crate) fn undo_entry(&mut self) {
        for (id, record) in self.originals.clone() {
            self.remove(&id);
            Arc::make_mut(&mut self.records).extend(record.map(|volume| (id, volume)));
        }
    }

    /// Returns whether everything exists that the records name. `apply` relies on this.
    pub(crate) fn has_valid_references(
        &self,
        placement: &Placement,
        groups: &BTreeMap<SnapshotId, SnapshotGroup>,
    ) -> bool {
        let is_valid = |volume: &Volume| {
            // A parent is older than its clone, which rules out a cycle.
            let has_parent = volume.parent.is_none_or(|parent| {
                let source = self.get(&parent.volume).filter(|source| source.id < volume.id);
                source.is_some_and(|source| source.tree.snapshot(parent.snapshot).is_some())
            });
            let has_group = volume.tree.pending().is_none_or(|one| groups.contains_key(&one.group));
            let has_layers = volume.reader.is_some() || volume.tree.is_valid();
            let mut policies =
                volume.conversion.map(Conversion::policy).into_iter().chain([volume.policy]);
            has_parent && has_group && has_layers && policies.all(|id| placement.policy(id).is_ok())
        };
        let mut members = groups.values().flat_map(|group| &group.members);
        self.values().all(is_valid) && members.all(|member| self.contains_key(&member.volume))
    }

    pub(crate) fn check(
        &self,
        peers: &Peers,
        placement: &Placement,
        groups: &BTreeMap<SnapshotId, SnapshotGroup>,
    ) -> Invariants {
        ensure(self.has_valid_references(placement, groups), "what a volume names exists")?;
        let mut names = BTreeSet::new();
        for volume in self.values() {
            let is_unique = !volume.is_active() || names.insert((&volume.name, volume.reader));
            ensure(is_unique, "no two volumes have the same name")?;
            ensure(self.named(&volume.name).any(|one| one.id == volume.id), "a name is indexed")?;
            ensure(volume.is_idle() || self.busy.contains(&volume.id), "a busy volume is indexed")?;
            ensure(volume.job.is_none_or(|peer| peers.contains_key(&peer)), "a job has a peer")?;
            check_use(volume)?;
        }
        Ok(())
    }

    fn mark(&mut self, id: VolumeId) {
        self.originals.entry(id).or_insert_with(|| self.records.get(&id).cloned());
        if self.log.mark(id) {
            self.purging.insert(id);
            self.busy.insert(id);
            if let Some(volume) = self.records.get(&id) {
                Arc::make_mut(&mut self.names).remove(&(volume.name.clone(), id));
            }
        }
    }
}

fn check_use(volume: &Volume) -> Invariants {
    let Volume { attachments, job, generation, .. } = volume;

    ensure(job.is_none() || !volume.is_tombstone(), "a tombstone has no job")?;
    ensure(attachments.is_empty() || volume.is_active(), "a deleted volume is detached")?;
    ensure(volume.shared || attachments.len() <= 1, "an exclusive volume has one attachment")?;
    let is_only = |held: &crate::Attachment| volume.attachment_of(held.peer) == Some(*held);
    ensure(attachments.iter().all(is_only), "a peer has one attachment of a volume")?;
    let holders = attachments.iter().map(|held| held.generation);
    let newest = holders.chain(volume.head.owner.map(|owner| owner.generation)).max();
    ensure(newest <= Some(*generation), "no holder has a future generation")?;
    let is_unused = volume.is_active() && attachments.is_empty() && job.is_none();
    ensure(
        volume.recycled.is_none() || is_unused && !volume.protected,
        "the bin holds unused volumes",
    )?;
    ensure(volume.sweeps == volume.remaining_sweeps(), "a sweep that has ended is forgotten")
}

impl Codec for Volumes {
    fn put(&self, out: &mut Writer) {
        self.records.put(out);
    }

    fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        <BTreeMap<VolumeId, Volume> as Codec>::get(reader).map(Self::from)
    }
}
