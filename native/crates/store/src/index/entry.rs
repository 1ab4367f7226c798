//! An index entry: the location, version and stamp of each block of one chunk
//! (docs/internals/formats/store.md, "Entry").
//!
//! On disk, locations are encoded as pieces: sets of blocks whose cells are either consecutive or
//! spaced like the blocks themselves. An entry references only live cells, except that a packed
//! piece stays whole until its last block is overwritten.

use bytes::BufMut;
use shoal_types::{PgEpoch, Version, invariant, mutant};

use super::key::ChunkKey;
use super::packed::{self, ENC_PACKED, PackedPiece, UNITS};
use crate::ondisk::codec::{Codec, Reader, codec_struct, put_cell};

/// Blocks per chunk.
pub const BLOCKS: usize = crate::ondisk::superblock::CHUNK_BLOCKS as usize;
/// Size of an encoded entry without pieces and groups, in bytes.
pub const HEAD_BYTES: usize = 29;
/// Size of a piece: mask u32, cell u40, encoding u8.
pub const PIECE_BYTES: usize = 10;
/// Size of a group: mask u32, version (10 bytes), PG epoch u32.
pub const GROUP_BYTES: usize = 18;
/// Maximum size of an encoded entry.
pub const RECORD_BYTES_MAX: usize = HEAD_BYTES + (BLOCKS + 1) * PIECE_BYTES + BLOCKS * GROUP_BYTES;
/// Offsets of the flags and of the numbers of pieces and groups.
const FLAGS_AT: usize = 26;
const PIECES_AT: usize = 27;
const GROUPS_AT: usize = 28;
/// The encoding of a piece whose blocks are in consecutive cells.
const ENC_PLAIN: u8 = 0;
/// The encoding of a piece in which each block is as far from the first one on disk as it is in the
/// chunk.
const ENC_SPACED: u8 = 254;
/// The encoding of a piece whose blocks take no space on the disk, and read as zeros.
const ENC_ZERO: u8 = 255;
/// The encoding of a piece whose blocks take no space on the disk, and read as the layer below.
const ENC_PASS: u8 = 253;
const FLAG_EXACT: u8 = 1;
/// For each half of a chunk, the flag which says that compressing its present content would not
/// save enough.
const FLAGS_INCOMPRESSIBLE: [u8; 2] = [2, 4];
const FLAGS_KNOWN: u8 = 7;

/// The version of a block's last write, and the PG epoch under which it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, PartialOrd, Ord)]
pub struct Stamp {
    pub version: Version,
    pub epoch: PgEpoch,
}

codec_struct!(Stamp { version, epoch });
codec_struct!(Group { mask, stamp });

impl Stamp {
    /// Combines two stamps into one that blocks can share, by taking the greater version and the
    /// greater PG epoch.
    pub fn join(self, other: Self) -> Self {
        Self { version: self.version.max(other.version), epoch: self.epoch.max(other.epoch) }
    }
}

/// The location of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Place {
    #[default]
    Absent,
    Zero,
    Pass,
    Cell(u64),
    /// The block is compressed, and has this checksum.
    Packed {
        piece: PackedPiece,
        crc: u32,
    },
}

/// The blocks of a chunk whose stamp (version and PG epoch) differs from the entry's base stamp.
/// They are either unsettled blocks with their exact stamp, or the settled blocks of the chunk's
/// newest epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Group {
    pub mask: u32,
    pub stamp: Stamp,
}

/// Numbers of data blocks and of the cells that they occupy, or the changes in them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub blocks: i8,
    pub cells: i8,
}

impl std::ops::Sub for Usage {
    type Output = Self;

    fn sub(self, before: Self) -> Self {
        Self { blocks: self.blocks - before.blocks, cells: self.cells - before.cells }
    }
}

/// The result of looking up one block in the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexedBlock {
    pub place: Place,
    pub stamp: Stamp,
    /// Whether `stamp` is the block's own. Otherwise it is the newest stamp among the chunk's
    /// settled blocks.
    pub exact: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub key: ChunkKey,
    /// The stamp of every present block that is not in a group.
    pub base: Stamp,
    /// Whether `base` is the exact stamp of every block that it covers, and not only an upper
    /// bound.
    pub exact: bool,
    pub places: [Place; BLOCKS],
    /// Whether the pieces use the spaced encoding.
    is_spaced: bool,
    pub groups: Vec<Group>,
    /// For each half of the chunk, whether compressing it has been tried in vain since its last
    /// change.
    pub is_incompressible: [bool; 2],
}

impl Entry {
    pub fn new(key: ChunkKey) -> Self {
        let places = [Place::Absent; BLOCKS];
        let base = Stamp::default();
        let groups = Vec::new();
        Self {
            key,
            base,
            exact: false,
            places,
            is_spaced: false,
            groups,
            is_incompressible: [false; 2],
        }
    }

    /// Selects the spaced encoding if it needs fewer pieces than the plain one.
    pub fn choose_pieces(&mut self) {
        let plain = contiguous(&self.places).len();
        self.is_spaced = plain > 1 && spaced(&self.places).len() < plain;
    }

    pub fn found(&self, bit: usize) -> IndexedBlock {
        let group = self.groups.iter().find(|g| g.mask >> bit & 1 == 1);
        let (stamp, exact) = group.map_or((self.base, self.exact), |g| (g.stamp, true));
        IndexedBlock { place: self.places[bit], stamp, exact }
    }

    /// Returns the mask of the blocks that have a cell of their own.
    pub fn cell_mask(&self) -> u32 {
        mask_of(&self.places, |p| matches!(p, Place::Cell(_)))
    }

    /// Returns the smallest range of cells that covers the blocks with a cell of their own.
    pub fn cell_span(&self) -> std::ops::Range<u64> {
        let cells = cells_of(&self.places).map(|(_, cell)| cell);
        let (first, last) =
            cells.fold((u64::MAX, 0), |(min, max), cell| (min.min(cell), max.max(cell)));
        first..last + 1
    }

    pub fn packed_mask(&self) -> u32 {
        mask_of(&self.places, |p| matches!(p, Place::Packed { .. }))
    }

    /// Returns the compressed piece that holds the half of the chunk with this block mask, if that
    /// half is compressed.
    pub fn packed_piece(&self, unit: u32) -> Option<PackedPiece> {
        bits(unit).find_map(|bit| match self.places[bit] {
            Place::Packed { piece, .. } => Some(piece),
            _ => None,
        })
    }

    /// Returns the number of data blocks, and the number of cells that they occupy.
    pub fn usage(&self) -> Usage {
        let plain = self.cell_mask().count_ones() as i8;
        match self.packed_mask().count_ones() as i8 {
            0 => Usage { blocks: plain, cells: plain },
            packed => Usage { blocks: plain + packed, cells: self.cells().count() as i8 },
        }
    }

    pub fn is_empty(&self) -> bool {
        self.places.iter().all(|p| *p == Place::Absent)
    }

    pub fn present_mask(&self) -> u32 {
        mask_of(&self.places, |p| !matches!(p, Place::Absent))
    }

    /// Iterates over all cells that the entry references, including those of packed pieces.
    pub fn cells(&self) -> impl Iterator<Item = u64> + '_ {
        let pieces = UNITS.into_iter().filter_map(|unit| self.packed_piece(unit));
        cells_of(&self.places).map(|(_, cell)| cell).chain(pieces.flat_map(PackedPiece::cells))
    }

    /// Appends the entry in this layout: key | version 10 | stamp u32 | flags u8 | pieces u8 |
    /// groups u8 | pieces | groups
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.key.encode(out);
        self.base.encode(out);
        let marks = FLAGS_INCOMPRESSIBLE.into_iter().zip(self.is_incompressible);
        let flags = marks.chain([(FLAG_EXACT, self.exact)]);
        out.put_u8(flags.map(|(flag, is_set)| flag * u8::from(is_set)).sum());
        let count_at = out.len();
        out.put_u8(0);
        out.put_u8(self.groups.len() as u8);
        let start = out.len();
        encode_pieces(&self.places, self.is_spaced, out);
        out[count_at] = ((out.len() - start) / PIECE_BYTES) as u8;
        self.groups.iter().for_each(|group| group.encode(out));
    }

    /// Decodes an index entry. Returns `None` if the bytes are not a valid entry.
    pub fn decode(r: &mut Reader<'_>) -> Option<Self> {
        let mut entry = Self::new(ChunkKey::decode(r)?);
        entry.base = Stamp::decode(r)?;
        let flags = r.u8().ok()?;
        entry.exact = flags & FLAG_EXACT != 0;
        entry.is_incompressible = FLAGS_INCOMPRESSIBLE.map(|flag| flags & flag != 0);
        let pieces = r.u8().ok()?;
        let groups = r.u8().ok()?;
        if flags > FLAGS_KNOWN || usize::from(pieces) > BLOCKS + 2 || usize::from(groups) > BLOCKS {
            return None;
        }
        let mut present = 0;
        for (mask, piece) in pieces_of(r.bytes(usize::from(pieces) * PIECE_BYTES).ok()?) {
            if mask == 0 || mask & present != 0 {
                return None;
            }
            present |= mask;
            entry.add_piece(mask, piece)?;
        }
        let mut grouped = 0;
        for _ in 0..groups {
            let Group { mask, stamp } = Group::decode(r)?;
            if mask == 0 || mask & grouped != 0 || mask & !present != 0 {
                return None;
            }
            grouped |= mask;
            entry.groups.push(Group { mask, stamp });
        }
        Some(entry)
    }

    fn add_piece(&mut self, mask: u32, piece: &[u8]) -> Option<()> {
        let cell = le(piece, 4, 5);
        let enc = piece[9];
        if enc == ENC_PACKED && !packed::is_valid(piece, mask) {
            return None;
        }
        self.is_spaced |= enc == ENC_SPACED;
        let first = mask.trailing_zeros() as usize;
        for (rank, bit) in bits(mask).enumerate() {
            self.places[bit] = match enc {
                ENC_PLAIN => Place::Cell(cell + rank as u64),
                ENC_SPACED => Place::Cell(cell + (bit - first) as u64),
                ENC_PACKED => packed::place(piece, rank),
                ENC_ZERO if cell == 0 => Place::Zero,
                ENC_PASS if cell == 0 => Place::Pass,
                _ => return None,
            };
        }
        Some(())
    }
}

/// (block mask, cell of the first block) for each piece that has cells.
type Pieces = Vec<(u32, u64)>;

/// Appends one piece for each kind of block without a cell, then the pieces with cells.
fn encode_pieces(places: &[Place; BLOCKS], is_spaced: bool, out: &mut Vec<u8>) {
    let zeros = mask_of(places, |p| matches!(p, Place::Zero));
    let passes = mask_of(places, |p| matches!(p, Place::Pass));
    for (mask, encoding) in [(zeros, ENC_ZERO), (passes, ENC_PASS)] {
        if mask != 0 {
            put_piece(out, mask, 0, encoding);
        }
    }
    let (pieces, encoding) =
        if is_spaced { (spaced(places), ENC_SPACED) } else { (contiguous(places), ENC_PLAIN) };
    for (mask, cell) in &pieces {
        put_piece(out, *mask, *cell, encoding);
    }
    UNITS.into_iter().for_each(|unit| packed::encode(places, unit, out));
}

/// Iterates over encoded pieces, each with its mask. A packed piece is longer than the others.
fn pieces_of(mut bytes: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        let head = bytes.get(..PIECE_BYTES)?;
        let mask = le(head, 0, 4) as u32;
        let len = if head[9] == ENC_PACKED { packed::encoded_bytes(mask) } else { PIECE_BYTES };
        Some((mask, bytes.split_off(..len.min(bytes.len()))?))
    })
}

/// Returns the maximal runs of consecutive cells, regardless of gaps between the blocks.
fn contiguous(places: &[Place; BLOCKS]) -> Pieces {
    let mut pieces = Pieces::new();
    let mut mask = 0;
    let mut first = 0;
    let mut next = 0;
    for (bit, cell) in cells_of(places) {
        if cell != next || mask == 0 {
            pieces.extend((mask != 0).then_some((mask, first)));
            mask = 0;
            first = cell;
        }
        mask |= 1 << bit;
        next = cell + 1;
    }
    pieces.extend((mask != 0).then_some((mask, first)));
    pieces
}

/// Groups blocks whose cells are the same distance apart as the blocks themselves.
fn spaced(places: &[Place; BLOCKS]) -> Pieces {
    let mut pieces = Pieces::new();
    for (bit, cell) in cells_of(places) {
        let fits = |(mask, first): &(u32, u64)| first + bit as u64 == cell + first_bit(*mask);
        match pieces.iter_mut().find(|piece| fits(piece)) {
            Some((mask, _)) => *mask |= 1 << bit,
            None => pieces.push((1 << bit, cell)),
        }
    }
    pieces
}

fn cells_of(places: &[Place; BLOCKS]) -> impl Iterator<Item = (usize, u64)> + '_ {
    places.iter().enumerate().filter_map(|(bit, place)| match place {
        Place::Cell(cell) => Some((bit, *cell)),
        _ => None,
    })
}

fn first_bit(mask: u32) -> u64 {
    mask.trailing_zeros().into()
}

fn put_piece(out: &mut Vec<u8>, mask: u32, cell: u64, enc: u8) {
    out.put_u32_le(mask);
    put_cell(cell, out);
    out.put_u8(enc);
}

fn mask_of(places: &[Place; BLOCKS], test: impl Fn(Place) -> bool) -> u32 {
    places.iter().enumerate().fold(0, |mask, (bit, place)| mask | u32::from(test(*place)) << bit)
}

/// Returns the positions of the bits set in `mask`, ascending.
pub fn bits(mask: u32) -> impl Iterator<Item = usize> + Clone {
    let mut rest = mask;
    std::iter::from_fn(move || {
        let bit = rest.trailing_zeros();
        rest &= rest.wrapping_sub(1);
        (bit < 32).then_some(bit as usize)
    })
}

/// An entry in its encoded form, whose length matches its numbers of pieces and groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Encoded<'a>(&'a [u8]);

impl<'a> Encoded<'a> {
    /// Wraps the output of [`Entry::encode`].
    pub fn new(bytes: &'a [u8]) -> Self {
        invariant!(Self::first_of(bytes) == Some(Self(bytes)), "the bytes are one entry");
        Self(bytes)
    }

    /// Returns the entry at the start of `bytes`, or `None` if they end before it does.
    pub fn first_of(bytes: &'a [u8]) -> Option<Self> {
        let head = Self(bytes.get(..HEAD_BYTES)?);
        let len = head.pieces_end() + usize::from(head.0[GROUPS_AT]) * GROUP_BYTES;
        bytes.get(..len).map(Self)
    }

    /// Returns the key of the entry at the start of `bytes`.
    #[inline]
    pub fn key_of(bytes: &[u8]) -> ChunkKey {
        let (words, _) = bytes[..ChunkKey::BYTES].as_chunks();
        let word = |at: usize| u32::from_le_bytes(words[at]);
        ChunkKey { tree: word(0), chunk: word(1), layer: word(2) }
    }

    pub fn key(self) -> ChunkKey {
        Self::key_of(self.0)
    }

    pub fn bytes(self) -> &'a [u8] {
        self.0
    }

    /// Returns whether all blocks are absent. In the overlay, such an entry records a removal.
    pub fn is_empty(self) -> bool {
        self.0[PIECES_AT] == 0
    }

    pub fn decode(self) -> Entry {
        Entry::decode(&mut Reader::new(self.0)).expect("a checksum has covered the entry")
    }

    /// Looks up one block without decoding the rest.
    pub fn find(self, bit: usize) -> IndexedBlock {
        let group = self.group_offsets().find(|at| le(self.0, *at, 4) >> bit & 1 == 1);
        let stamp = stamp_encoded(self.0, group.map_or(ChunkKey::BYTES, |at| at + 4));
        let exact = group.is_some() || self.0[FLAGS_AT] & FLAG_EXACT != 0;
        IndexedBlock { place: self.place(bit), stamp, exact }
    }

    /// Returns where a block of the chunk is stored.
    pub fn place(self, bit: usize) -> Place {
        find_place(&self.0[HEAD_BYTES..self.pieces_end()], bit)
    }

    /// Returns the mask of the blocks that have a cell of their own.
    pub fn cell_mask(self) -> u32 {
        mutant!(PackedCountsAsCell => return self.data_mask());
        self.mask_of(|encoding| matches!(encoding, ENC_PLAIN | ENC_SPACED))
    }

    /// Returns the mask of the blocks that hold data, packed or not.
    pub fn data_mask(self) -> u32 {
        self.mask_of(|encoding| !matches!(encoding, ENC_ZERO | ENC_PASS))
    }

    /// Returns the mask of the blocks that hide the layers below: data and tombstones.
    pub fn opaque_mask(self) -> u32 {
        self.mask_of(|encoding| encoding != ENC_PASS)
    }

    /// Returns the mask of the blocks that are not absent.
    pub fn present_mask(self) -> u32 {
        self.mask_of(|_| true)
    }

    fn mask_of(self, has_encoding: impl Fn(u8) -> bool) -> u32 {
        let pieces = pieces_of(&self.0[HEAD_BYTES..self.pieces_end()]);
        pieces.filter(|(_, piece)| has_encoding(piece[9])).fold(0, |all, (mask, _)| all | mask)
    }

    /// Returns the base stamp, then each group's.
    pub fn stamps(self) -> impl Iterator<Item = Stamp> + 'a {
        let offsets = std::iter::once(ChunkKey::BYTES).chain(self.group_offsets().map(|at| at + 4));
        offsets.map(move |at| stamp_encoded(self.0, at))
    }

    /// Returns the size of the pieces in units of [`PIECE_BYTES`], and the number of groups.
    pub(super) fn counts(self) -> (usize, usize) {
        (self.0[PIECES_AT].into(), self.0[GROUPS_AT].into())
    }

    fn pieces_end(self) -> usize {
        HEAD_BYTES + usize::from(self.0[PIECES_AT]) * PIECE_BYTES
    }

    fn group_offsets(self) -> impl Iterator<Item = usize> + use<> {
        (self.pieces_end()..self.0.len()).step_by(GROUP_BYTES)
    }
}

fn stamp_encoded(entry: &[u8], at: usize) -> Stamp {
    let version = Version::new(le(entry, at, 4) as u32, le(entry, at + 4, 6));
    Stamp { version, epoch: PgEpoch(le(entry, at + 10, 4) as u32) }
}

fn find_place(pieces: &[u8], bit: usize) -> Place {
    for (mask, piece) in pieces_of(pieces) {
        if mask >> bit & 1 == 1 {
            let rank = (mask & ((1 << bit) - 1)).count_ones();
            let cells_before = match piece[9] {
                ENC_ZERO => return Place::Zero,
                ENC_PASS => return Place::Pass,
                ENC_SPACED => bit as u64 - first_bit(mask),
                ENC_PACKED => return packed::place(piece, rank as usize),
                _ => rank.into(),
            };
            return Place::Cell(le(piece, 4, 5) + cells_before);
        }
    }
    Place::Absent
}

#[inline(always)]
pub(super) fn le(bytes: &[u8], at: usize, len: usize) -> u64 {
    let mut wide = [0u8; 8];
    wide[..len].copy_from_slice(&bytes[at..at + len]);
    u64::from_le_bytes(wide)
}
