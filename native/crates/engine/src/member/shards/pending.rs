//! The writes of one erasure-coded PG that a member has not committed (rule E3).
//!
//! The store has each of them in the pending area of its layer. [`PgShards`] keeps them in memory too,
//! with their data, so that neither a commit nor a read has to fetch them from there.

use std::collections::BTreeMap;
use std::ops::Range;

use shoal_types::erasure::{Area, PendingShard};
use shoal_types::message::{CopyEntry, EntryInfo, EntryKind};
use shoal_types::{BlockState, Body, LayerId, PgEpoch, Version, VolumeId, mutant};

use crate::member::resync::GROUP_BLOCKS;

/// A run of rows in one layer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::member) struct Rows {
    pub(super) layer: LayerId,
    pub(super) range: Range<u64>,
}

impl Rows {
    pub(super) fn new(layer: LayerId, row: u64, rows: u32) -> Self {
        Self { layer, range: row..row + u64::from(rows) }
    }

    pub(super) fn len(&self) -> u32 {
        (self.range.end - self.range.start) as u32
    }

    pub(super) fn overlaps(&self, other: &Self) -> bool {
        self.layer == other.layer
            && self.range.start < other.range.end
            && other.range.start < self.range.end
    }

    /// Returns the first address and the length of the run in `area`.
    pub(super) fn in_area(&self, area: Area) -> (u64, u32) {
        (area.address(self.range.start), self.len())
    }

    /// Describes the run as entries of a copy list.
    pub(super) fn chunks(&self, volume: VolumeId) -> impl Iterator<Item = CopyEntry> + '_ {
        self.range.clone().step_by(GROUP_BLOCKS as usize).map(move |block| {
            let mask = u32::MAX >> (GROUP_BLOCKS - (self.range.end - block).min(GROUP_BLOCKS));
            CopyEntry { volume, layer: self.layer, block, mask, stamp: PgEpoch::ZERO }
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The store has not made the write durable yet, and may still refuse it.
    Staging,
    Staged,
    /// The watermark has passed the write, and the store is moving it to its rows.
    Committing,
}

/// This member's part of one write.
#[derive(Clone, Debug)]
pub(in crate::member) struct Pending {
    /// Identifies the entry while the store works on it.
    pub(super) id: u64,
    pub(super) stage: Stage,
    pub(super) rows: Rows,
    pub(super) version: Version,
    pub(super) stamp: PgEpoch,
    /// `None` if the committed shard stands.
    pub(super) body: Option<Body>,
}

impl Pending {
    pub(super) fn area(&self) -> Area {
        if matches!(self.body, Some(Body::Pass { .. })) { Area::PendingPass } else { Area::Pending }
    }

    /// Returns the run under which the store keeps the write until its commit.
    pub(super) fn stored(&self) -> (u64, Body) {
        let blocks = self.rows.len();
        let body = match &self.body {
            None => Body::Pass { blocks },
            Some(Body::Pass { .. } | Body::Clear { .. }) => Body::Zero { blocks },
            Some(body) => body.clone(),
        };
        (self.area().address(self.rows.range.start), body)
    }

    fn state_of(&self, row: u64) -> Option<BlockState> {
        Some(self.body.as_ref()?.state_at((row - self.rows.range.start) as usize))
    }
}

/// A member's state in one erasure-coded PG, beyond what it has for any PG.
#[derive(Clone, Debug, Default)]
pub(in crate::member) struct PgShards {
    /// The writes of each volume, in the order of their arrival.
    writes: BTreeMap<VolumeId, Vec<Pending>>,
    /// The rows whose pending writes were discarded, until a resync has copied them (rule E10).
    pub(super) suspects: Vec<(VolumeId, Rows)>,
    /// The number of store operations that have yet to report what is pending since the last start.
    pub(super) open_loads: u32,
    last_id: u64,
}

impl PgShards {
    pub(in crate::member) fn is_loaded(&self) -> bool {
        self.open_loads == 0
    }

    pub(super) fn of(&self, volume: VolumeId) -> &[Pending] {
        self.writes.get(&volume).map_or(&[], |writes| writes)
    }

    pub(super) fn of_mut(&mut self, volume: VolumeId) -> &mut [Pending] {
        self.writes.get_mut(&volume).map_or(&mut [], |writes| writes)
    }

    pub(super) fn volumes(&self) -> Vec<VolumeId> {
        self.writes.keys().copied().collect()
    }

    /// Adds a write, and returns the ID that it was given.
    pub(super) fn add(&mut self, volume: VolumeId, write: Pending) -> u64 {
        self.last_id += 1;
        self.writes.entry(volume).or_default().push(Pending { id: self.last_id, ..write });
        self.last_id
    }

    pub(super) fn remove(&mut self, volume: VolumeId, matches: impl Fn(&Pending) -> bool) {
        if let Some(writes) = self.writes.get_mut(&volume) {
            writes.retain(|write| !matches(write));
            if writes.is_empty() {
                self.writes.remove(&volume);
            }
        }
    }

    /// Marks a write as durable, and drops the ones that it has replaced in the store.
    pub(super) fn finish_staging(&mut self, volume: VolumeId, id: u64) {
        let is_staging = |write: &&mut Pending| write.id == id && write.stage == Stage::Staging;
        let Some(write) = self.of_mut(volume).iter_mut().find(is_staging) else { return };
        write.stage = Stage::Staged;
        let rows = write.rows.clone();
        self.remove(volume, |old| {
            old.id < id && old.stage == Stage::Staged && old.rows.overlaps(&rows)
        });
    }

    pub(in crate::member) fn forget_layer(&mut self, volume: VolumeId, layer: LayerId) {
        self.remove(volume, |write| write.rows.layer == layer);
        self.suspects.retain(|(_, rows)| rows.layer != layer);
    }

    /// Forgets everything, because the store drops the PG's blocks.
    pub(in crate::member) fn clear(&mut self) {
        (self.writes, self.suspects) = Default::default();
    }

    /// Lists the pending writes of a volume for a collect round, by layer and row.
    pub(in crate::member) fn entries(&self, volume: VolumeId) -> Vec<EntryInfo> {
        let mut entries = Vec::new();
        for write in self.of(volume).iter().filter(|write| write.stage == Stage::Staged) {
            let kind = match write.body {
                None => EntryKind::Absent,
                Some(Body::Pass { .. }) => EntryKind::Pass,
                Some(Body::Zero { .. } | Body::Clear { .. }) => EntryKind::Zero,
                Some(Body::Data { .. } | Body::Lost { .. }) => EntryKind::Data,
            };
            let Pending { rows: Rows { layer, .. }, version, stamp, .. } = *write;
            entries.extend(write.rows.range.clone().map(|block| EntryInfo {
                layer,
                block,
                version,
                stamp,
                kind,
            }));
        }
        entries.sort_unstable();
        entries
    }

    /// Lists the rows of all writes. A list of the store may miss them, because a commit moves them to
    /// lower addresses while its pages are being fetched.
    pub(in crate::member) fn chunks(&self) -> Vec<CopyEntry> {
        mutant!(PendingNotListed => return Vec::new());
        let all = self
            .writes
            .iter()
            .flat_map(|(volume, writes)| writes.iter().map(move |write| (volume, write)));
        all.flat_map(|(volume, write)| write.rows.chunks(*volume)).collect()
    }

    /// Returns the durable writes of a volume that touch `rows` in any layer.
    pub(in crate::member) fn overlay(&self, volume: VolumeId, row: u64, rows: u32) -> Overlay {
        let touches = |write: &&Pending| {
            let range = &write.rows.range;
            write.stage != Stage::Staging && range.start < row + u64::from(rows) && row < range.end
        };
        Overlay(self.of(volume).iter().filter(touches).cloned().collect())
    }
}

/// The pending writes that a read must see, as they were when it was submitted to the store.
#[derive(Clone, Debug, Default)]
pub(in crate::member) struct Overlay(Vec<Pending>);

impl Overlay {
    fn covering(&self, row: u64) -> impl DoubleEndedIterator<Item = &Pending> {
        self.0.iter().filter(move |write| write.rows.range.contains(&row))
    }

    /// Returns the content of a row in one layer, if a pending write changes it.
    pub(in crate::member) fn get(&self, layer: LayerId, row: u64) -> Option<BlockState> {
        mutant!(PendingNotRead => return None);
        self.covering(row)
            .rev()
            .filter(|write| write.rows.layer == layer)
            .find_map(|write| write.state_of(row))
    }

    /// Iterates over the layers in which a pending write touches a row.
    pub(super) fn layers(&self, row: u64) -> impl Iterator<Item = LayerId> {
        self.covering(row).map(|write| write.rows.layer)
    }

    /// Returns the write of a row that is above the watermark.
    pub(super) fn uncommitted(&self, layer: LayerId, row: u64) -> Option<PendingShard> {
        let write = self
            .covering(row)
            .rfind(|write| write.rows.layer == layer && write.stage == Stage::Staged)?;
        Some(PendingShard {
            version: write.version,
            stamp: write.stamp,
            state: write.state_of(row),
        })
    }
}
