//! The volume records with their indexes and the log of their changes, so that the cost of a change
//! does not grow with the number of volumes. Only the records are part of a snapshot.
//!
//! Readers use the table as a map. Every mutable access marks its record as changed, and
//! [`VolumeTable::commit`] indexes the marked records at the end of each command.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Deref;

use shoal_types::VolumeId;

use crate::codec::{Codec, DecodeError, Reader, Writer};
use crate::state::Volume;
use crate::state::limits::VOLUME_CHANGES_MAX;

/// All volumes, tombstones and readers, by ID.
#[derive(Clone, Debug, Default)]
pub struct VolumeTable {
    records: BTreeMap<VolumeId, Volume>,
    /// The names of all records that are not in `uncommitted`.
    names: BTreeSet<(String, VolumeId)>,
    /// The records that are not [idle](Volume::is_idle), and those in `uncommitted`.
    busy: BTreeSet<VolumeId>,
    /// The records that may have changed or been removed since the last commit.
    uncommitted: BTreeSet<VolumeId>,
    /// The most recent changes, each with its log index.
    changes: VecDeque<(u64, VolumeId)>,
    /// The log index of the newest change that was dropped from `changes`.
    dropped_until: u64,
}

impl Deref for VolumeTable {
    type Target = BTreeMap<VolumeId, Volume>;

    fn deref(&self) -> &Self::Target {
        &self.records
    }
}

impl From<BTreeMap<VolumeId, Volume>> for VolumeTable {
    fn from(records: BTreeMap<VolumeId, Volume>) -> Self {
        let names = records.iter().map(|(id, volume)| (volume.name.clone(), *id)).collect();
        let busy = records.iter().filter(|(_, volume)| !volume.is_idle()).map(|(id, _)| *id);
        Self { names, busy: busy.collect(), records, ..Self::default() }
    }
}

impl VolumeTable {
    /// Iterates over the records with this name, including tombstones and readers.
    pub fn named(&self, name: &str) -> impl Iterator<Item = &Volume> {
        let range = (name.to_owned(), VolumeId(0))..=(name.to_owned(), VolumeId(u64::MAX));
        let ids = self.names.range(range).map(|(_, id)| id).chain(&self.uncommitted);
        ids.filter_map(|id| self.records.get(id)).filter(move |volume| volume.name == name)
    }

    /// Iterates over the records whose names begin with `prefix`, including tombstones and readers.
    pub fn with_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a Volume> {
        let names = self.names.range((prefix.to_owned(), VolumeId(0))..);
        let indexed = names.take_while(move |(name, _)| name.starts_with(prefix)).map(|(_, id)| id);
        let records = indexed.chain(&self.uncommitted).filter_map(|id| self.records.get(id));
        records.filter(move |volume| volume.name.starts_with(prefix))
    }

    /// Iterates over the records that are not [idle](Volume::is_idle), in ID order.
    pub fn busy(&self) -> impl Iterator<Item = &Volume> {
        self.busy.iter().filter_map(|id| self.records.get(id)).filter(|volume| !volume.is_idle())
    }

    /// Returns the IDs that may have been added, changed or removed after log index `index`, or
    /// `None` if the log of changes does not reach back that far.
    pub fn changed_after(&self, index: u64) -> Option<BTreeSet<VolumeId>> {
        let first = self.changes.partition_point(|(at, _)| *at <= index);
        let committed = self.changes.range(first..).map(|(_, id)| id);
        (index >= self.dropped_until).then(|| committed.chain(&self.uncommitted).copied().collect())
    }

    pub fn get_mut(&mut self, id: &VolumeId) -> Option<&mut Volume> {
        self.mark(*id);
        self.records.get_mut(id)
    }

    /// Adds a record under a new ID.
    pub fn add(&mut self, volume: Volume) -> &mut Volume {
        self.mark(volume.id);
        self.records.entry(volume.id).or_insert(volume)
    }

    pub fn remove(&mut self, id: &VolumeId) {
        self.mark(*id);
        self.records.remove(id);
    }

    /// Scans all records, and returns those that `select` accepts for modification.
    pub fn select_mut(
        &mut self,
        select: impl Fn(&Volume) -> bool,
    ) -> impl Iterator<Item = &mut Volume> {
        self.mark_where(&select);
        self.records.values_mut().filter(move |volume| select(volume))
    }

    /// Scans all records, and removes those that `select` accepts.
    pub fn remove_where(&mut self, select: impl Fn(&Volume) -> bool) {
        self.mark_where(&select);
        self.records.retain(|_, volume| !select(volume));
    }

    /// Scans all records, and marks those that `select` accepts as changed.
    pub fn mark_where(&mut self, select: impl Fn(&Volume) -> bool) {
        let ids: Vec<_> = self.records.values().filter(|v| select(v)).map(|v| v.id).collect();
        ids.into_iter().for_each(|id| self.mark(id));
    }

    /// Indexes the changed records, and logs them under the log index `index`.
    pub fn commit(&mut self, index: u64) {
        for id in std::mem::take(&mut self.uncommitted) {
            let record = self.records.get(&id);
            self.names.extend(record.map(|volume| (volume.name.clone(), id)));
            if record.is_none_or(Volume::is_idle) {
                self.busy.remove(&id);
            }
            if self.changes.len() == VOLUME_CHANGES_MAX {
                self.dropped_until = self.changes.pop_front().expect("the log is full").0;
            }
            self.changes.push_back((index, id));
        }
    }

    fn mark(&mut self, id: VolumeId) {
        if self.uncommitted.insert(id) {
            self.busy.insert(id);
            if let Some(volume) = self.records.get(&id) {
                self.names.remove(&(volume.name.clone(), id));
            }
        }
    }
}

impl Codec for VolumeTable {
    fn put(&self, out: &mut Writer) {
        self.records.put(out);
    }

    fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        <BTreeMap<VolumeId, Volume> as Codec>::get(reader).map(Self::from)
    }
}
