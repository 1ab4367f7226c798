//! Plans a fold chunk by chunk: chooses a cell for each dirty block and builds the new index entry.
//!
//! The fold job applies a chunk's plan to memory only after its record is durable.

use std::ops::Range;

use shoal_types::{Version, mutant};

use crate::background::cell_writes::CellWrites;
use crate::index::entry::bits;
use crate::index::packed::UNITS;
use crate::index::{Encoded, Entry, FoundEntry, Group, Key, NotCached, Place, Stamp, Usage};
use crate::records::meta_record::{CellChanges, EntryChange};
use crate::space::{Space, Stream};
use crate::state::State;
use crate::state::dirty::{Content, Dirty, DirtyChunk};

/// The usual size in bytes of a fold's record for a chunk with one piece and one group. The next
/// constant is the size for each checksum.
const CHUNK_RECORD_BYTES: usize = 75;
const BLOCK_RECORD_BYTES: usize = 9;

/// The plans of all chunks of a fold. They share their vectors, because a fold of random writes has
/// tens of thousands of chunks with one block each.
pub(super) struct Plans {
    chunks: Vec<ChunkPlan>,
    /// The records of the chunks, concatenated.
    records: Vec<u8>,
    /// The cells that the chunk being planned gains and loses.
    cells: CellChanges,
    /// The scratch buffer of [`restamp`].
    groups: Vec<(Group, bool)>,
    pub writes: CellWrites,
}

struct ChunkPlan {
    /// The mask of the dirty blocks that this plan folds.
    folded: u32,
    /// The position of this chunk's record in [`Plans::records`].
    record: Range<usize>,
}

impl Plans {
    /// Creates an empty set with room for the usual plans of all dirty blocks, so that a time slice does
    /// not have to move megabytes to a larger vector.
    pub fn for_dirty(dirty: &Dirty) -> Self {
        let chunks = dirty.chunk_count() as usize;
        let blocks = dirty.blocks() as usize;
        Self {
            chunks: Vec::with_capacity(chunks),
            records: Vec::with_capacity(chunks * CHUNK_RECORD_BYTES + blocks * BLOCK_RECORD_BYTES),
            cells: CellChanges::default(),
            groups: Vec::new(),
            writes: CellWrites::default(),
        }
    }

    /// Returns the number of planned chunks.
    pub fn len(&self) -> usize {
        self.chunks.len()
    }

    /// Plans the blocks of one chunk that were logged before `cut`, and returns their number.
    pub fn add(&mut self, state: &mut State, key: Key, cut: u64) -> Result<u32, NotCached> {
        let State { tables, index, dirty, space, backlog, .. } = state;
        let chunk = dirty.chunk(key).expect("the chunk is dirty");
        let due = chunk.iter().filter(|(_, block)| block.lsn < cut);
        let folded = due.fold(0u32, |mask, (bit, _)| mask | 1 << bit);
        if folded == 0 {
            return Ok(0);
        }
        // Blocks of a layer that no longer exists are left to the purge.
        let Some(row) = tables.layer(key.chunk.layer) else { return Ok(0) };
        let owner = tables.owner_of(key);
        let watermark = tables.watermark_row(row.volume, owner).watermark;
        mutant!(FoldAboveWatermark => let watermark = Version::new(u32::MAX, 1 << 40));
        let stored = index.get(key)?;
        let stored = stored.as_ref().map(FoundEntry::encoded);
        let before = stored.map_or_else(|| Entry::new(key.chunk), Encoded::decode);
        let mut entry = before.clone();
        self.cells.written.clear();
        self.cells.freed.clear();
        let is_bottom = || tables.is_bottom_layer(row.volume, key.chunk.layer);
        self.place_blocks(space, &mut entry, chunk, folded, is_bottom);
        let added = self.free_replaced_cells(&mut entry, &before, folded);
        restamp(&mut entry, &before, chunk, folded, watermark, &mut self.groups);
        for (is_incompressible, unit) in entry.is_incompressible.iter_mut().zip(UNITS) {
            *is_incompressible &= folded & unit == 0;
        }
        backlog.on_folded((row.volume, owner), &entry);
        let start = self.records.len();
        EntryChange::encode(key.pg, (stored, &entry), added, &self.cells, &mut self.records);
        self.chunks.push(ChunkPlan { folded, record: start..self.records.len() });
        Ok(folded.count_ones())
    }

    /// Returns the records of as many chunks from `first` on as fit in `max_bytes`, and their number.
    pub fn records(&self, first: usize, max_bytes: usize) -> (&[u8], usize) {
        let rest = &self.chunks[first..];
        let start = rest.first().map_or(0, |plan| plan.record.start);
        let count = rest.partition_point(|plan| plan.record.end - start <= max_bytes);
        let end = rest[..count].last().map_or(start, |plan| plan.record.end);
        (&self.records[start..end], count)
    }

    /// Applies the plan of one chunk after its record has become durable. Returns its number of blocks.
    pub fn apply(&self, index: usize, state: &mut State, cut: u64) -> u32 {
        let plan = &self.chunks[index];
        let change = EntryChange::decode_all(&self.records[plan.record.clone()]).next();
        let change = change.expect("a plan has one record");
        state.apply_change(change);
        let key = Key { pg: change.pg, chunk: change.entry.key() };
        // A block that was overwritten in the meantime stays dirty.
        state.dirty.remove_if(key, |bit, block| plan.folded >> bit & 1 == 1 && block.lsn < cut);
        plan.folded.count_ones()
    }

    /// Assigns a cell to each block in `mask`. A block that has a cell is overwritten in place; a new
    /// one of a volume's bottom layer goes where it would lie if the chunk were contiguous. The
    /// chunks of other layers mostly stay sparse, so their blocks go side by side.
    fn place_blocks(
        &mut self,
        space: &mut Space,
        entry: &mut Entry,
        chunk: &DirtyChunk,
        mask: u32,
        is_bottom: impl Fn() -> bool,
    ) {
        for (bit, block) in chunk.iter().filter(|(bit, _)| mask >> bit & 1 == 1) {
            entry.places[bit] = match &block.content {
                Content::Zero => Place::Zero,
                Content::Pass => Place::Pass,
                Content::Absent => Place::Absent,
                Content::Direct { cell, crc } => {
                    self.cells.written.push((*cell, *crc));
                    Place::Cell(*cell)
                }
                Content::Inline { data, crc } => {
                    let cell = match entry.places[bit] {
                        Place::Cell(cell) => cell,
                        _ if is_bottom() => cell_for(space, entry, bit),
                        _ => next_cell(space),
                    };
                    self.cells.written.push((cell, *crc));
                    self.writes.push((cell, data.clone()));
                    Place::Cell(cell)
                }
            };
        }
    }

    /// Lists the cells that the blocks in `mask` have left, and selects the encoding of the new
    /// places. Returns the change in the numbers of blocks and cells.
    fn free_replaced_cells(&mut self, entry: &mut Entry, before: &Entry, mask: u32) -> Usage {
        if bits(mask).all(|bit| entry.places[bit] == before.places[bit]) {
            return Usage::default();
        }
        entry.choose_pieces();
        // A large write replaces cells that lie far from the new ones, which needs no search.
        let span = entry.cell_span();
        for bit in bits(mask) {
            if let place @ Place::Cell(cell) = before.places[bit]
                && !(span.contains(&cell) && entry.places.contains(&place))
            {
                self.cells.freed.push(cell);
            }
        }
        for unit in UNITS {
            if let (Some(dead), None) = (before.packed_piece(unit), entry.packed_piece(unit)) {
                self.cells.freed.extend(dead.cells());
            }
        }
        entry.usage() - before.usage()
    }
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
        let cell = space.spare_slot()? + bit as u64;
        space.take_if_free(cell).then_some(cell)
    };
    let found = beside.or_else(in_slot);
    found.unwrap_or_else(|| next_cell(space))
}

fn next_cell(space: &mut Space) -> u64 {
    space.allocate(Stream::Blocks, 1).expect("admission reserved the cells").0
}

/// Computes the versions and PG epochs that a chunk's new index entry records for its blocks,
/// during a fold.
///
/// Blocks above the watermark keep their exact stamps. Settled blocks share at most two: one for
/// the newest PG epoch and one for the rest. A member that missed only the newest epoch then
/// resyncs only those blocks, and the entry's size stays bounded.
///
/// `all` is a scratch buffer for the old and new groups, each with whether its stamp is exact.
fn restamp(
    entry: &mut Entry,
    before: &Entry,
    chunk: &DirtyChunk,
    folded: u32,
    watermark: Version,
    all: &mut Vec<(Group, bool)>,
) {
    let present = entry.present_mask();
    let unchanged = before.present_mask() & !folded;
    let grouped = before.groups.iter().fold(0, |mask, group| mask | group.mask);
    let base = (Group { mask: unchanged & !grouped, stamp: before.base }, before.exact);
    let old =
        before.groups.iter().map(|group| (Group { mask: group.mask & unchanged, ..*group }, true));
    let new = chunk.stamps().map(|(mask, stamp)| (Group { mask: mask & folded, stamp }, true));
    all.clear();
    all.extend(old.chain([base]).chain(new).filter(|(group, _)| group.mask != 0));
    let all = all.iter().copied();
    let is_unsettled =
        |(group, is_exact): &(Group, bool)| *is_exact && group.stamp.version > watermark;
    let settled = all.clone().filter(|one| !is_unsettled(one)).map(|(group, _)| group);
    let (base, newest) = merge_settled_stamps(settled.clone(), present);
    entry.groups.clear();
    for (group, _) in all.filter(is_unsettled) {
        add_to_groups(&mut entry.groups, Group { mask: group.mask & present, ..group });
    }
    entry.groups.sort_unstable_by_key(|group| group.mask.trailing_zeros());
    entry.base = base;
    entry.exact = false;
    if settled.count() == 0 && !entry.groups.is_empty() {
        // With no settled blocks, the first group can use the base stamp and needs no mask.
        entry.base = entry.groups.remove(0).stamp;
        entry.exact = true;
    }
    entry.groups.extend(newest);
}

/// Reduces the stamps (version and PG epoch) of a chunk's settled blocks to at most two. Returns
/// the base stamp and, if the blocks span several epochs, a group for those of the newest. An
/// absent block cannot be in a group, so its stamp is merged into the base.
fn merge_settled_stamps(
    settled: impl Iterator<Item = Group> + Clone,
    present: u32,
) -> (Stamp, Option<Group>) {
    let epoch = settled.clone().map(|group| group.stamp.epoch).max().unwrap_or_default();
    let mut base = Stamp::default();
    let mut newest = Group { mask: 0, stamp: Stamp::default() };
    for Group { mask, stamp } in settled {
        let joining = if stamp.epoch == epoch { mask & present } else { 0 };
        if joining != 0 {
            newest = Group { mask: newest.mask | joining, stamp: newest.stamp.join(stamp) };
        }
        if joining != mask {
            base = base.join(stamp);
        }
    }
    if base.epoch < epoch && base != Stamp::default() && newest.mask != 0 {
        return (base, Some(newest));
    }
    (base.join(newest.stamp), None)
}

/// Merges the blocks of `added` into the group with the same stamp (version and PG epoch).
/// If there is no such group, appends `added`, unless it has no blocks.
fn add_to_groups(groups: &mut Vec<Group>, added: Group) {
    match groups.iter_mut().find(|group| group.stamp == added.stamp) {
        Some(group) => group.mask |= added.mask,
        None if added.mask != 0 => groups.push(added),
        None => {}
    }
}
