//! Plans the fold of one chunk: chooses a cell for each dirty block and builds the new index entry.
//!
//! The fold job applies a plan to memory only after its record is durable.

use bytes::Bytes;
use shoal_types::{Version, mutant};

use crate::index::entry::BLOCKS;
use crate::index::{Entry, Group, Place, Stamp};
use crate::ondisk::codec::Reader;
use crate::ondisk::meta_record::MetaRecord;
use crate::space::Space;
use crate::state::State;
use crate::state::dirty::{Content, DirtyBlock, DirtyKey};
use crate::store::Store;

#[derive(Default)]
pub(crate) struct Plan {
    /// The encoded `Set` or `Delete` record.
    pub record: Vec<u8>,
    key: Option<DirtyKey>,
    /// Cells that the new entry no longer references.
    freed: Vec<u64>,
    /// (bit, LSN) of the dirty blocks that this plan folds.
    pub consumed: Vec<(u8, u64)>,
}

impl Store {
    /// Plans one chunk and appends its data to `writes`. Returns `None` if all its blocks are newer
    /// than `cut`.
    pub(super) fn plan_chunk(
        &mut self,
        key: DirtyKey,
        cut: u64,
        writes: &mut Vec<(u64, Bytes)>,
    ) -> Option<Plan> {
        let state = &mut self.state;
        let chunk = state.dirty.chunk(key)?;
        let due = |b: &DirtyBlock| b.lsn < cut;
        let blocks: Vec<(usize, DirtyBlock)> =
            chunk.iter().filter(|(_, b)| due(b)).map(|(bit, b)| (bit, b.clone())).collect();
        // Blocks of a layer that no longer exists are left to the purge.
        let row = *state.tables.layer(key.chunk.layer)?;
        let watermark = state.tables.watermark_row(row.volume, key.pg).watermark;
        if blocks.is_empty() {
            return None;
        }
        mutant!(FoldAboveWatermark => let watermark = Version::new(u32::MAX, 1 << 40));
        let before = state.index.entry(key.pg, key.chunk);
        let before = before.unwrap_or_else(|| Entry::new(key.chunk));
        let mut entry = before.clone();
        let crcs = place_blocks(state, &mut entry, &blocks, writes);
        restamp(&mut entry, &before, &blocks, watermark);
        let kept: Vec<u64> = entry.cells().collect();
        let freed = before.cells().filter(|cell| !kept.contains(cell)).collect();
        let record = if entry.is_empty() {
            MetaRecord::Delete { pg: key.pg, key: key.chunk }
        } else {
            MetaRecord::Set { pg: key.pg, entry, crcs }
        };
        let mut bytes = Vec::new();
        record.encode(&mut bytes);
        let consumed = blocks.iter().map(|(bit, b)| (*bit as u8, b.lsn)).collect();
        Some(Plan { record: bytes, key: Some(key), freed, consumed })
    }

    /// Applies a plan to memory after its record has become durable.
    pub(super) fn apply_plan(&mut self, plan: Plan) {
        let key = plan.key.expect("a plan is applied once");
        match MetaRecord::decode(&mut Reader::new(&plan.record)) {
            Some(MetaRecord::Set { pg, entry, crcs }) => {
                self.state.set_entry(pg, &entry);
                crcs.iter().for_each(|(cell, crc)| self.state.crcs.set(*cell, *crc));
            }
            Some(MetaRecord::Delete { pg, key }) => self.state.remove_entry(pg, key),
            _ => unreachable!("a plan's record is a `Set` or a `Delete`"),
        }
        plan.freed.iter().for_each(|cell| self.state.space.release(*cell));
        for (bit, lsn) in plan.consumed {
            let bit = usize::from(bit);
            // A block that was overwritten in the meantime stays dirty.
            if self.state.dirty.get(key, bit).is_some_and(|b| b.lsn == lsn) {
                self.state.clean(key, bit);
            }
        }
    }
}

/// Assigns a cell to each block. A block that has a cell is overwritten in place; a new one goes
/// where it would lie if the chunk were contiguous. Returns (cell, checksum) for every changed
/// cell.
fn place_blocks(
    state: &mut State,
    entry: &mut Entry,
    blocks: &[(usize, DirtyBlock)],
    writes: &mut Vec<(u64, Bytes)>,
) -> Vec<(u64, u32)> {
    let mut crcs = Vec::new();
    for (bit, block) in blocks {
        entry.places[*bit] = match &block.content {
            Content::Zero => Place::Zero,
            Content::Pass => Place::Pass,
            Content::Absent => Place::Absent,
            Content::Direct { cell, crc } => {
                crcs.push((*cell, *crc));
                Place::Cell(*cell)
            }
            Content::Inline { data, crc } => {
                let cell = match entry.places[*bit] {
                    Place::Cell(cell) => cell,
                    _ => cell_for(&mut state.space, entry, *bit),
                };
                crcs.push((cell, *crc));
                writes.push((cell, data.clone()));
                Place::Cell(cell)
            }
        };
    }
    entry.choose_pieces();
    crcs
}

/// Allocates a cell for a new block: preferably at its natural offset from the chunk's other
/// blocks, otherwise at that offset in an empty slot, otherwise anywhere.
fn cell_for(space: &mut Space, entry: &Entry, bit: usize) -> u64 {
    let beside = entry.places.iter().enumerate().find_map(|(other, place)| {
        let Place::Cell(cell) = place else { return None };
        let cell = (cell + bit as u64).checked_sub(other as u64)?;
        space.take_if_free(cell).then_some(cell)
    });
    let in_slot = || {
        let cell = space.empty_slot()? + bit as u64;
        space.take_if_free(cell).then_some(cell)
    };
    let found = beside.or_else(in_slot);
    found.unwrap_or_else(|| next_cell(space))
}

fn next_cell(space: &mut Space) -> u64 {
    space.allocate(1).expect("admission reserved the cells").0
}

/// Computes the versions and stamps of the new entry.
///
/// Blocks above the watermark keep their exact stamps. Settled blocks share at most two: one for
/// the newest PG epoch and one for the rest. A member that missed only the newest epoch then
/// resyncs only those blocks, and the entry's size stays bounded.
fn restamp(entry: &mut Entry, before: &Entry, blocks: &[(usize, DirtyBlock)], watermark: Version) {
    let mut exact: [Option<Stamp>; BLOCKS] = [None; BLOCKS];
    let mut settled: [Option<Stamp>; BLOCKS] = [None; BLOCKS];
    for bit in 0..BLOCKS {
        let found = before.found(bit);
        match blocks.iter().find(|(b, _)| *b == bit) {
            Some((_, block)) if block.stamp.version > watermark => exact[bit] = Some(block.stamp),
            Some((_, block)) => settled[bit] = Some(block.stamp),
            None if found.place == Place::Absent => {}
            None if found.exact && found.stamp.version > watermark => {
                exact[bit] = Some(found.stamp);
            }
            None => settled[bit] = Some(found.stamp),
        }
        if entry.places[bit] == Place::Absent {
            exact[bit] = None;
        }
    }
    let (base, newest) = merge_settled_stamps(&settled, |bit| entry.places[bit] != Place::Absent);
    entry.groups = group_by_stamp(&exact);
    entry.base = base;
    entry.exact = false;
    if settled.iter().all(Option::is_none) && !entry.groups.is_empty() {
        // With no settled blocks, the first group can use the base stamp and needs no mask.
        entry.base = entry.groups.remove(0).stamp;
        entry.exact = true;
    }
    entry.groups.extend(newest);
}

/// Returns the base stamp of the settled blocks and, if they span several epochs, a group for those
/// of the newest. An absent block cannot be in a group, so its stamp is merged into the base.
fn merge_settled_stamps(
    settled: &[Option<Stamp>; BLOCKS],
    is_present: impl Fn(usize) -> bool,
) -> (Stamp, Option<Group>) {
    let epoch = settled.iter().flatten().map(|s| s.epoch).max().unwrap_or_default();
    let (mut base, mut newest) = (Stamp::default(), Group { mask: 0, stamp: Stamp::default() });
    for (bit, stamp) in settled.iter().enumerate() {
        let Some(stamp) = *stamp else { continue };
        if stamp.epoch == epoch && is_present(bit) {
            newest.mask |= 1 << bit;
            newest.stamp = newest.stamp.join(stamp);
        } else {
            base = base.join(stamp);
        }
    }
    if base.epoch < epoch && base != Stamp::default() && newest.mask != 0 {
        return (base, Some(newest));
    }
    (base.join(newest.stamp), None)
}

fn group_by_stamp(exact: &[Option<Stamp>; BLOCKS]) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for (bit, stamp) in exact.iter().enumerate() {
        let Some(stamp) = *stamp else { continue };
        match groups.iter_mut().find(|g| g.stamp == stamp) {
            Some(group) => group.mask |= 1 << bit,
            None => groups.push(Group { mask: 1 << bit, stamp }),
        }
    }
    groups
}
