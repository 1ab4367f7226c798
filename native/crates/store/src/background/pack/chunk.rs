//! Selects the chunks that are worth packing, and builds the new entry of each.

use bytes::Bytes;
use shoal_types::{LayerId, PgId, Version};

use crate::context::Context;
use crate::index::entry::bits;
use crate::index::packed::{UNIT_BLOCKS, UNITS};
use crate::index::{ChunkKey, Encoded, Entry, Key, KeyRange, PackedPiece, PageSummary, Place};
use crate::ondisk::layout::CELL_BYTES;
use crate::ondisk::packed_piece::FRAME_BLOCKS;
use crate::read::BlockRun;
use crate::records::meta_record::{CellChanges, EntryChange};
use crate::space::{Space, Stream};
use crate::state::State;
use crate::state::pack_backlog::Scope;

/// The most chunks in a batch, which then reads 2 MiB.
const BATCH_CHUNKS: usize = if cfg!(test) { 3 } else { 16 };
/// The most runs of adjacent cells that one batch of compression reads. The limit exists because a
/// rotating disk seeks to each of them.
const BATCH_RUNS: usize = 16;

/// Returns whether a batch of chunks to compress has reached its size limit.
pub(super) fn is_full(chunks: &[ChunkPack]) -> bool {
    let cells: Vec<u64> = chunks.iter().flat_map(|chunk| chunk.entry.cells()).collect();
    let runs = cells.chunk_by(|one, next| one + 1 == *next).count();
    chunks.len() >= BATCH_CHUNKS || runs >= BATCH_RUNS
}

/// One chunk that a batch of the pack job is compressing.
pub(super) struct ChunkPack {
    pub key: Key,
    pub pg: PgId,
    pub layer: LayerId,
    /// The greatest version of its blocks.
    pub version: Version,
    /// The encoded entry that the index holds.
    before: Vec<u8>,
    entry: Entry,
    /// For each half of the chunk, the mask of its data blocks if that half is to be compressed
    /// again, or else 0.
    wanted: [u32; 2],
    /// For each half of the chunk, the blocks that were read intact, with their checksums.
    pub blocks: [Vec<(Bytes, u32)>; 2],
    cells: CellChanges,
    /// (first cell, data) of the writes that are not queued yet.
    pub writes: Vec<(u64, Bytes)>,
}

impl State {
    /// Adds chunks of a segment to a batch until that is full. Returns the last key that it has examined.
    pub(super) fn choose_chunks(
        &mut self,
        scope: Scope,
        segment: KeyRange,
        chunks: &mut Vec<ChunkPack>,
    ) -> ChunkKey {
        let Self { index, tables, backlog, dirty, .. } = self;
        let pg = tables.live_pg(scope.pair.1).expect("the pass has checked its PG").pg;
        for stored in index.entries(segment, |page: &PageSummary| page.version_max >= scope.floor) {
            let key = Key { pg: segment.pg, chunk: stored.key() };
            let Some(row) = tables.layer(key.chunk.layer).filter(|row| !row.deleted) else {
                continue;
            };
            if tables.owner_of(key) != scope.pair.1 || tables.is_lost(KeyRange::of_key(key)) {
                continue;
            }
            let Some(chunk) = ChunkPack::of(key, (pg, row.layer), stored.encoded()) else {
                continue;
            };
            if chunk.version > scope.limit || dirty.chunk(key).is_some() {
                backlog.defer(scope.pair, chunk.version);
                continue;
            }
            chunks.push(chunk);
            if is_full(chunks) {
                return key.chunk;
            }
        }
        segment.last
    }
}

/// Returns the mask of the data blocks in one half of a chunk (`unit`) if compressing them may save
/// space, or else 0.
fn worth_rewriting(entry: &Entry, unit: usize) -> u32 {
    let plain = entry.cell_mask() & UNITS[unit];
    let packed = entry.packed_mask() & UNITS[unit];
    let plain_count = plain.count_ones() as usize;
    let live = packed.count_ones() as usize;
    let is_worth = match entry.packed_piece(UNITS[unit]) {
        // Half of the piece is dead, or half as many blocks again lie beside it.
        Some(piece) => 2 * plain_count.max(piece.blocks() - live) >= piece.blocks(),
        None => plain_count > 1,
    };
    if is_worth && !entry.is_incompressible[unit] { plain | packed } else { 0 }
}

impl ChunkPack {
    /// Plans the compression of one chunk. Returns `None` if no unit of the entry is worth
    /// rewriting.
    fn of(key: Key, (pg, layer): (PgId, LayerId), stored: Encoded<'_>) -> Option<Self> {
        let entry = stored.decode();
        let wanted = [0, 1].map(|unit| worth_rewriting(&entry, unit));
        (wanted != [0, 0]).then(|| Self {
            key,
            pg,
            layer,
            version: stored.stamps().map(|stamp| stamp.version).max().unwrap_or_default(),
            before: stored.bytes().to_vec(),
            entry,
            wanted,
            blocks: Default::default(),
            cells: CellChanges::default(),
            writes: Vec::new(),
        })
    }

    /// Returns the blocks to read for each half of the chunk, or `None` for a half that stays as it
    /// is.
    pub fn reads(&self) -> [Option<BlockRun>; 2] {
        [0, 1].map(|unit| {
            let block = self.key.first_block() + (unit * UNIT_BLOCKS) as u64;
            (self.wanted[unit] != 0).then_some((self.pg, self.layer, block, UNIT_BLOCKS as u32))
        })
    }

    /// Compresses one half of the chunk into new cells if that saves space, and otherwise marks it
    /// as incompressible. Returns `false` if that needs more than `room` cells, or more consecutive
    /// ones than are free.
    pub fn rewrite(&mut self, unit: usize, room: u64, cx: &mut Context) -> bool {
        let mask = self.wanted[unit];
        let blocks = std::mem::take(&mut self.blocks[unit]);
        // A unit with a corrupt block stays as it is, until a repair has rewritten that block.
        if mask == 0 || blocks.len() != mask.count_ones() as usize {
            return true;
        }
        let old_piece = self.entry.packed_piece(mask).map_or(0..0, PackedPiece::cells);
        let old_cells = u64::from((self.entry.cell_mask() & mask).count_ones())
            + (old_piece.end - old_piece.start);
        let plain = blocks.iter().map(|(data, _)| &data[..]).collect::<Vec<_>>().concat();
        let framed = cx.is_upgraded().then(|| cx.codec.pack(&plain, FRAME_BLOCKS, cx.seal));
        // One frame also finds repetitions that lie further apart.
        let packed = framed.flatten().or_else(|| cx.codec.pack(&plain, UNIT_BLOCKS, cx.seal));
        let is_packed = packed.is_some();
        let data = packed.unwrap_or_else(|| plain.into());
        let count = data.len() as u64 / CELL_BYTES;
        if count >= old_cells {
            self.entry.is_incompressible[unit] = true;
            return true;
        }
        let Some(first) = allocate(&mut cx.state.space, count, room) else { return false };
        let piece = PackedPiece::new(first..first + count, mask);
        for ((bit, (_, crc)), cell) in bits(mask).zip(blocks).zip(first..) {
            let place = if is_packed { Place::Packed { piece, crc } } else { Place::Cell(cell) };
            if let Place::Cell(old) = std::mem::replace(&mut self.entry.places[bit], place) {
                self.cells.freed.push(old);
            }
            self.cells.written.extend((!is_packed).then_some((cell, crc)));
        }
        if is_packed {
            self.cells.packed.extend(piece.cells());
        }
        self.cells.freed.extend(old_piece);
        self.entry.is_incompressible[unit] = !is_packed;
        self.writes.push((first, data));
        true
    }

    pub fn has_new_cells(&self) -> bool {
        !self.cells.packed.is_empty() || !self.cells.written.is_empty()
    }

    /// Frees the cells that were allocated for a chunk that is given up.
    pub fn release_new_cells(&self, space: &mut Space) {
        let plain = self.cells.written.iter().map(|(cell, _)| cell);
        plain.chain(&self.cells.packed).for_each(|cell| space.release(*cell));
    }

    pub fn is_changed(&self) -> bool {
        self.entry != Encoded::new(&self.before).decode()
    }

    /// Appends the record that replaces the entry. Its versions and stamps stay.
    pub fn encode_change(&mut self, out: &mut Vec<u8>) {
        let before = Encoded::new(&self.before);
        self.entry.choose_pieces();
        let added = self.entry.usage() - before.decode().usage();
        EntryChange::encode(self.key.pg, (Some(before), &self.entry), added, &self.cells, out);
    }
}

/// Allocates `count` consecutive cells, if `room` permits. Returns the first.
fn allocate(space: &mut Space, count: u64, room: u64) -> Option<u64> {
    if count > room {
        return None;
    }
    let (first, len) = space.allocate(Stream::Pieces, count)?;
    if len < count {
        (first..first + len).for_each(|cell| space.release(cell));
    }
    (len == count).then_some(first)
}
