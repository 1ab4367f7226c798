//! The compact form in which a large index keeps its pages in memory. It is never stored.
//!
//! Neighbouring entries mostly differ in few fields, and by little. Each entry is therefore kept as
//! its differences from a prediction: the previous entry, moved on by one chunk. A chunk of dense data
//! then takes 3 bytes instead of 41, or about 12 if it was overwritten at random.
//!
//! ```text
//! entry:  varint(changed fields << 1 | kind) | zigzag varint for each changed field
//!     or: varint(VERBATIM) | the encoded entry
//! ```
//!
//! The sparse entries of snapshots lie between the whole chunks of a volume's bottom layer, so each of
//! these two kinds has its own prediction. Predictions start again with each *section* of entries, so
//! that a lookup decodes only one section.

use super::entry::{Encoded, GROUP_BYTES, HEAD_BYTES, PIECE_BYTES, bits, le};
use super::key::ChunkKey;
use super::page::Run;

const SECTION_ENTRIES: usize = 16;

/// The sizes of the fields, in bytes. A head has the tree, the chunk, the layer, the head epoch, the
/// sequence number, the PG epoch, and the *shape*: the flags and the numbers of pieces and groups.
const HEAD_FIELDS: [usize; 7] = [4, 4, 4, 4, 6, 4, 3];
/// A piece has its mask, and its cell together with its encoding.
const PIECE_FIELDS: [usize; 2] = [4, 6];
/// A group has its mask, the head epoch, the sequence number and the PG epoch.
const GROUP_FIELDS: [usize; 4] = [4, 4, 6, 4];

/// The most pieces, and the most groups, of an entry that is not kept verbatim.
const ROWS: usize = 3;
/// The fields of the head are followed by rows with those of one piece and one group. The first row
/// thus has the lowest bits of the mask of changed fields, which keeps that short.
const ROW_FIELDS: usize = PIECE_FIELDS.len() + GROUP_FIELDS.len();
const FIELDS: usize = HEAD_FIELDS.len() + ROWS * ROW_FIELDS;
const TREE: usize = 0;
const CHUNK: usize = 1;
const LAYER: usize = 2;
const SHAPE: usize = 6;
const FIRST_MASK: usize = 7;
const FIRST_CELL: usize = 8;
const VERBATIM: u64 = 2 << FIELDS;

/// The kinds of entries: those whose first piece is a whole chunk, and all others.
const WHOLE: usize = 0;
const PARTIAL: usize = 1;

/// Room for the longest entry that is rebuilt, whose last field is written as a whole word.
const REBUILT_BYTES: usize = HEAD_BYTES + ROWS * (PIECE_BYTES + GROUP_BYTES) + size_of::<u64>();

/// An entry that a lookup has found.
#[derive(Clone)]
pub enum FoundEntry<'a> {
    InPlace(Encoded<'a>),
    /// The entry was decoded from a compact page.
    Rebuilt {
        bytes: [u8; REBUILT_BYTES],
        len: u8,
    },
}

impl FoundEntry<'_> {
    #[inline]
    pub fn encoded(&self) -> Encoded<'_> {
        match self {
            Self::InPlace(entry) => *entry,
            Self::Rebuilt { bytes, len } => Encoded::new(&bytes[..usize::from(*len)]),
        }
    }

    #[inline]
    pub fn key(&self) -> ChunkKey {
        self.encoded().key()
    }
}

/// The fields of an entry as numbers. Those of a piece or a group that it lacks are left over from
/// earlier entries.
struct Fields([u64; FIELDS]);

impl Fields {
    /// Returns the fields that precede a section with this first key, for each kind of entry.
    fn before(first: ChunkKey) -> [Self; 2] {
        let mut fields = [0; FIELDS];
        fields[TREE] = first.tree.into();
        fields[CHUNK] = u64::from(first.chunk).wrapping_sub(1);
        fields[LAYER] = first.layer.into();
        fields[SHAPE] = 1 << 8;
        let partial = Self(fields);
        fields[FIRST_MASK] = u32::MAX.into();
        [Self(fields), partial]
    }

    /// Changes the fields to the prediction for the next entry of this kind.
    #[inline]
    fn predict(&mut self, kind: usize) {
        let cells = if kind == WHOLE { u32::BITS.into() } else { 1 };
        self.0[CHUNK] = self.0[CHUNK].wrapping_add(1);
        self.0[FIRST_CELL] = self.0[FIRST_CELL].wrapping_add(cells);
    }

    #[inline]
    fn key(&self) -> ChunkKey {
        let fields = &self.0;
        ChunkKey {
            tree: fields[TREE] as u32,
            chunk: fields[CHUNK] as u32,
            layer: fields[LAYER] as u32,
        }
    }

    fn rebuild(&self) -> FoundEntry<'static> {
        let [_flags, pieces, groups, ..] = self.0[SHAPE].to_le_bytes();
        let mut bytes = [0; REBUILT_BYTES];
        let len = for_each_field(pieces.into(), groups.into(), |field, at, _| {
            bytes[at..at + size_of::<u64>()].copy_from_slice(&self.0[field].to_le_bytes());
        });
        FoundEntry::Rebuilt { bytes, len: len as u8 }
    }
}

/// Passes the number, the offset and the size of each field of an entry to `visit`, in the order of
/// the offsets. Returns the size of the entry.
#[inline(always)]
fn for_each_field(
    pieces: usize,
    groups: usize,
    mut visit: impl FnMut(usize, usize, usize),
) -> usize {
    let row = |number: usize| HEAD_FIELDS.len() + number * ROW_FIELDS;
    let mut at = visit_part((0, 0), &HEAD_FIELDS, &mut visit);
    for piece in 0..pieces {
        at = visit_part((row(piece), at), &PIECE_FIELDS, &mut visit);
    }
    for group in 0..groups {
        at = visit_part((row(group) + PIECE_FIELDS.len(), at), &GROUP_FIELDS, &mut visit);
    }
    at
}

/// Visits the fields of a head, a piece or a group, whose first one has this number and offset.
/// Returns the offset that follows them.
#[inline(always)]
fn visit_part(
    (first, mut at): (usize, usize),
    sizes: &[usize],
    visit: &mut impl FnMut(usize, usize, usize),
) -> usize {
    for (field, &size) in (first..).zip(sizes) {
        visit(field, at, size);
        at += size;
    }
    at
}

struct Section {
    first: ChunkKey,
    /// The offset at which its entries end.
    end: u32,
}

/// The entries of a page in their compact form.
pub struct CompactRun {
    sections: Box<[Section]>,
    bytes: Box<[u8]>,
}

impl CompactRun {
    pub fn of(run: &Run) -> Self {
        let mut bytes = Vec::with_capacity(run.size());
        let section = |first: usize| {
            let key = run.at(first).key();
            let mut previous = Fields::before(key);
            for position in first..run.len().min(first + SECTION_ENTRIES) {
                append(run.at(position), &mut previous, &mut bytes);
            }
            Section { first: key, end: bytes.len() as u32 }
        };
        let sections = (0..run.len()).step_by(SECTION_ENTRIES).map(section).collect();
        // An allocator may keep all the memory of a vector that shrinks, so this makes a copy.
        Self { sections, bytes: bytes.as_slice().into() }
    }

    /// Returns the heap memory in use, in bytes. The allocator rounds sizes up by a tenth on average.
    pub fn memory(&self) -> u64 {
        (size_of_val(&*self.sections) + self.bytes.len()) as u64 * 11 / 10
    }

    pub fn get(&self, key: ChunkKey) -> Option<FoundEntry<'_>> {
        self.from(key).next().filter(|entry| entry.key() == key)
    }

    /// Iterates over the entries from `first` on.
    #[inline]
    pub fn from(&self, first: ChunkKey) -> CompactEntries<'_> {
        let started = self.sections.partition_point(|one| one.first.number() <= first.number());
        CompactEntries {
            run: self,
            first: first.number(),
            next_section: started.saturating_sub(1),
            rest: &[],
            previous: [Fields([0; FIELDS]), Fields([0; FIELDS])],
        }
    }
}

/// Appends the compact form of an entry. `previous` has the last entry of each kind.
fn append(entry: Encoded<'_>, previous: &mut [Fields; 2], out: &mut Vec<u8>) {
    let (pieces, groups) = entry.counts();
    let bytes = entry.bytes();
    if pieces > ROWS || groups > ROWS {
        put_varint(VERBATIM, out);
        return out.extend_from_slice(bytes);
    }
    let is_whole = pieces > 0 && le(bytes, HEAD_BYTES, 4) == u64::from(u32::MAX);
    let kind = if is_whole { WHOLE } else { PARTIAL };
    let fields = &mut previous[kind];
    fields.predict(kind);
    // A field is read as a whole word, which may reach beyond the entry.
    let mut padded = [0; REBUILT_BYTES];
    padded[..bytes.len()].copy_from_slice(bytes);
    let mut differences = [0; FIELDS];
    let mut changed = 0;
    for_each_field(pieces, groups, |field, at, size| {
        let value = le(&padded, at, size_of::<u64>()) & ((1 << (8 * size)) - 1);
        differences[field] = value.wrapping_sub(fields.0[field]).cast_signed();
        changed |= u32::from(differences[field] != 0) << field;
        fields.0[field] = value;
    });
    put_varint(u64::from(changed) << 1 | kind as u64, out);
    for difference in bits(changed).map(|field| differences[field]) {
        put_varint((difference << 1 ^ difference >> 63).cast_unsigned(), out);
    }
}

/// An iterator over the entries of a [`CompactRun`].
pub struct CompactEntries<'a> {
    run: &'a CompactRun,
    /// The number of the lowest key that it returns.
    first: u128,
    next_section: usize,
    /// The entries of the current section that it has not decoded yet.
    rest: &'a [u8],
    previous: [Fields; 2],
}

impl CompactEntries<'_> {
    /// Returns `None` if no section is left.
    fn begin_section(&mut self) -> Option<()> {
        let CompactRun { sections, bytes } = self.run;
        let section = sections.get(self.next_section)?;
        let start = self.next_section.checked_sub(1).map_or(0, |before| sections[before].end);
        self.rest = &bytes[start as usize..section.end as usize];
        self.previous = Fields::before(section.first);
        self.next_section += 1;
        Some(())
    }
}

impl<'a> Iterator for CompactEntries<'a> {
    type Item = FoundEntry<'a>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if self.rest.is_empty() {
                self.begin_section()?;
            }
            let header = take_varint(&mut self.rest);
            if header == VERBATIM {
                let entry = Encoded::first_of(self.rest).expect("an entry follows");
                self.rest = &self.rest[entry.bytes().len()..];
                if entry.key().number() >= self.first {
                    return Some(FoundEntry::InPlace(entry));
                }
                continue;
            }
            let kind = (header & 1) as usize;
            let fields = &mut self.previous[kind];
            fields.predict(kind);
            for field in bits((header >> 1) as u32) {
                let zigzag = take_varint(&mut self.rest);
                let difference = zigzag >> 1 ^ (zigzag & 1).wrapping_neg();
                fields.0[field] = fields.0[field].wrapping_add(difference);
            }
            if fields.key().number() >= self.first {
                return Some(fields.rebuild());
            }
        }
    }
}

/// Appends a number in groups of seven bits, the lowest first. All bytes but the last have their top bit set.
fn put_varint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

#[inline(always)]
fn take_varint(bytes: &mut &[u8]) -> u64 {
    let mut value = 0;
    let mut shift = 0;
    loop {
        let byte = *bytes.split_off_first().expect("the number is complete");
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return value;
        }
        shift += 7;
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::rng::SeededRng;
    use shoal_types::{PgEpoch, Version};

    use super::*;
    use crate::index::{Entry, Place, Stamp};
    use crate::ondisk::codec::Codec;

    /// Returns a key part that is often at one of its limits.
    fn extreme(rng: &mut SeededRng) -> u32 {
        [0, 1, u32::MAX, rng.next_u64() as u32, rng.below(40) as u32][rng.below(5) as usize]
    }

    /// Returns a run whose entries have any bytes, except for their keys and their numbers of parts.
    fn random_run(rng: &mut SeededRng) -> Run {
        let count = rng.below(100);
        let key = |_| ChunkKey { tree: extreme(rng), chunk: extreme(rng), layer: extreme(rng) };
        let keys: std::collections::BTreeSet<ChunkKey> = (0..count).map(key).collect();
        let mut run = Run::default();
        for key in keys {
            let (pieces, groups) = (rng.below(5) as usize, rng.below(5) as usize);
            let mut bytes = Vec::new();
            key.encode(&mut bytes);
            let filler = if rng.one_in(2) { 0 } else { 0xff };
            bytes.resize(HEAD_BYTES + pieces * PIECE_BYTES + groups * GROUP_BYTES, filler);
            if rng.one_in(2) {
                rng.fill(&mut bytes[ChunkKey::BYTES..]);
            }
            bytes[HEAD_BYTES - 2..HEAD_BYTES].copy_from_slice(&[pieces as u8, groups as u8]);
            run.push(Encoded::new(&bytes));
        }
        run
    }

    #[test]
    fn a_compact_run_answers_like_the_plain_one() {
        let mut rng = SeededRng::new(1);
        for _ in 0..200 {
            let run = random_run(&mut rng);
            let compact = CompactRun::of(&run);
            let keys = run.iter().map(Encoded::key);
            let neighbours = keys.flat_map(|key| [key.previous(), Some(key), key.next()]).flatten();
            for key in neighbours.chain([ChunkKey::MIN, ChunkKey::MAX]) {
                assert_eq!(compact.get(key).as_ref().map(FoundEntry::encoded), run.get(key));
                let found: Vec<FoundEntry<'_>> = compact.from(key).collect();
                assert!(found.iter().map(FoundEntry::encoded).eq(run.from(key)));
            }
        }
    }

    #[test]
    fn dense_data_takes_a_tenth_of_its_pages() {
        let mut run = Run::default();
        for chunk in 100_000..100_104 {
            let mut entry = Entry::new(ChunkKey { tree: 7, chunk, layer: 9 });
            let version = Version::new(3, u64::from(chunk) / 8);
            entry.base = Stamp { version, epoch: PgEpoch(5) };
            entry.places =
                std::array::from_fn(|bit| Place::Cell(u64::from(chunk) * 32 + bit as u64));
            let mut bytes = Vec::new();
            entry.encode(&mut bytes);
            run.push(Encoded::new(&bytes));
        }
        assert!(CompactRun::of(&run).memory() * 10 < run.memory());
    }
}
