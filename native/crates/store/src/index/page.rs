//! A sorted run of encoded entries, and its on-disk form as an index page
//! (docs/internals/formats/store.md, "Index page").
//!
//! The cache of a small index holds one run for each page, and the overlay uses runs as its leaves.

use bytes::BufMut;
use shoal_types::{PgEpoch, Version};

use super::entry::{Encoded, RECORD_BYTES_MAX};
use super::key::ChunkKey;
use crate::ondisk::codec::{Codec, Reader, codec_struct, get_cell, put_cell};

pub const PAGE_BYTES: usize = 4096;
const MAGIC: [u8; 4] = *b"SHIX";
/// Size of the header: the magic, the PG number and the length of the entries.
const HEADER_BYTES: usize = 12;
/// The bytes of entries that fit in a page.
pub const CAPACITY: usize = PAGE_BYTES - HEADER_BYTES;
/// A page that has no room for the next entry holds at least this many bytes.
pub const FULL_BYTES_MIN: usize = CAPACITY - RECORD_BYTES_MAX;

/// The location of a page on the disk, and its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Image {
    pub cell: u64,
    pub crc: u32,
}

impl Codec for Image {
    fn encode(&self, out: &mut Vec<u8>) {
        put_cell(self.cell, out);
        out.put_u32_le(self.crc);
    }

    fn decode(r: &mut Reader<'_>) -> Option<Self> {
        Some(Self { cell: get_cell(r)?, crc: r.u32().ok()? })
    }
}

/// Entries in ascending key order, of at most 64 KiB in all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Run {
    bytes: Vec<u8>,
    /// The offset of each entry.
    starts: Vec<u16>,
}

impl Run {
    pub fn len(&self) -> usize {
        self.starts.len()
    }

    pub fn is_empty(&self) -> bool {
        self.starts.is_empty()
    }

    /// Returns the size of the entries, in bytes.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the heap memory in use, in bytes.
    pub fn memory(&self) -> u64 {
        (self.bytes.capacity() + 2 * self.starts.capacity()) as u64
    }

    pub fn at(&self, position: usize) -> Encoded<'_> {
        Encoded::new(&self.bytes[self.start(position)..self.start(position + 1)])
    }

    fn start(&self, position: usize) -> usize {
        self.starts.get(position).map_or(self.bytes.len(), |start| usize::from(*start))
    }

    /// Returns the position of the first entry at or after `key`.
    pub fn position_from(&self, key: ChunkKey) -> usize {
        let (Ok(position) | Err(position)) = self.search(key);
        position
    }

    fn search(&self, key: ChunkKey) -> Result<usize, usize> {
        let wanted = key.number();
        self.starts.binary_search_by(|start| {
            Encoded::key_of(&self.bytes[usize::from(*start)..]).number().cmp(&wanted)
        })
    }

    pub fn get(&self, key: ChunkKey) -> Option<Encoded<'_>> {
        self.search(key).ok().map(|position| self.at(position))
    }

    /// Iterates over the entries from `first` on.
    pub fn from(&self, first: ChunkKey) -> impl Iterator<Item = Encoded<'_>> {
        (self.position_from(first)..self.len()).map(|position| self.at(position))
    }

    pub fn iter(&self) -> impl Iterator<Item = Encoded<'_>> + Clone {
        (0..self.len()).map(|position| self.at(position))
    }

    /// Appends an entry whose key is greater than all others.
    pub fn push(&mut self, entry: Encoded<'_>) {
        self.starts.push(self.bytes.len().try_into().expect("a run has at most 64 KiB"));
        self.bytes.extend_from_slice(entry.bytes());
    }

    /// Inserts an entry, or replaces the one with the same key.
    pub fn set(&mut self, entry: Encoded<'_>) {
        let position = self.search(entry.key()).unwrap_or_else(|position| {
            let start = self.start(position) as u16;
            self.starts.insert(position, start);
            position
        });
        self.replace(position, entry.bytes());
    }

    pub fn remove(&mut self, key: ChunkKey) {
        if let Ok(position) = self.search(key) {
            self.replace(position, &[]);
            self.starts.remove(position);
        }
    }

    fn replace(&mut self, position: usize, new: &[u8]) {
        let start = self.start(position);
        let end = self.start(position + 1);
        let before = self.bytes.len();
        let after = before - (end - start) + new.len();
        if after > self.bytes.capacity() {
            // Doubling would waste a third of an overlay's memory.
            self.bytes.reserve_exact(after + after / 8 - before);
        }
        self.bytes.resize(before.max(after), 0);
        self.bytes.copy_within(end..before, start + new.len());
        self.bytes[start..start + new.len()].copy_from_slice(new);
        self.bytes.truncate(after);
        let growth = after.wrapping_sub(before) as u16;
        for later in &mut self.starts[position + 1..] {
            *later = later.wrapping_add(growth);
        }
    }

    /// Returns the on-disk image of a page with these entries.
    pub fn encode_page(&self, pg: u32) -> Vec<u8> {
        assert!(!self.is_empty() && self.size() <= CAPACITY, "the entries fill one page");
        let mut image = Vec::with_capacity(PAGE_BYTES);
        image.put_slice(&MAGIC);
        image.put_u32_le(pg);
        image.put_u32_le(self.size() as u32);
        image.put_slice(&self.bytes);
        image.resize(PAGE_BYTES, 0);
        image
    }

    /// Parses a page of `pg` whose checksum was verified. Returns `None` unless its entries are
    /// within bounds and in order.
    pub fn decode_page(image: &[u8], pg: u32) -> Option<Self> {
        let mut r = Reader::new(image);
        if r.array().ok()? != MAGIC || r.u32().ok()? != pg {
            return None;
        }
        let size = r.u32().ok()? as usize;
        let bytes = r.bytes(size).ok()?;
        let mut starts = Vec::with_capacity(size / super::entry::HEAD_BYTES);
        let mut previous = None;
        let mut at = 0;
        while at < size {
            let entry = Encoded::first_of(&bytes[at..])?;
            if previous.replace(entry.key()) >= Some(entry.key()) {
                return None;
            }
            starts.push(at as u16);
            at += entry.bytes().len();
        }
        Some(Self { bytes: bytes.to_vec(), starts })
    }
}

impl<'a> FromIterator<Encoded<'a>> for Run {
    /// Collects entries that are in ascending order.
    fn from_iter<T: IntoIterator<Item = Encoded<'a>>>(entries: T) -> Self {
        let mut run = Self::default();
        entries.into_iter().for_each(|entry| run.push(entry));
        run.bytes.shrink_to_fit();
        run.starts.shrink_to_fit();
        run
    }
}

/// What the directory knows about a page, so that most requests need not read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageSummary {
    pub first: ChunkKey,
    pub last: ChunkKey,
    /// The newest PG epoch of any stamp.
    pub epoch_max: PgEpoch,
    /// The greatest version of any stamp.
    pub version_max: Version,
    /// A filter of the layers in this page. Each entry sets the bit that its layer number modulo 64
    /// selects.
    layers: u64,
}

impl PageSummary {
    /// Size of an encoded summary, in bytes.
    pub const BYTES: usize = 2 * ChunkKey::BYTES + 22;

    /// Summarizes a run that is not empty.
    pub fn of(run: &Run) -> Self {
        let first = run.at(0).key();
        let last = run.at(run.len() - 1).key();
        let mut newest = super::Stamp::default();
        let mut layers = 0;
        for entry in run.iter() {
            newest = entry.stamps().fold(newest, super::Stamp::join);
            layers |= Self::layer_bit(entry.key().layer);
        }
        Self { first, last, epoch_max: newest.epoch, version_max: newest.version, layers }
    }

    /// Returns the bit that stands for a layer in a page's filter of layers, to pass to
    /// [`Self::may_hold`].
    pub fn layer_bit(layer: u32) -> u64 {
        1 << (layer % u64::BITS)
    }

    /// Returns `false` if the page certainly has no entry of the layers with these bits.
    pub fn may_hold(&self, layer_bits: u64) -> bool {
        self.layers & layer_bits != 0
    }
}

codec_struct!(PageSummary { first, last, epoch_max, version_max, layers } if |s| s.first <= s.last);
