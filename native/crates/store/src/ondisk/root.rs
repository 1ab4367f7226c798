//! The format of the root, which a checkpoint writes and recovery starts from
//! (docs/internals/formats/store.md, "Root").
//!
//! Its body lists the table rows, the index and checksum pages and the cells that entries reference.
//! It may have gigabytes, so it is written and read in pieces. The header is written last.

use std::collections::VecDeque;

use bytes::{BufMut, Bytes};

use crate::index::{Image, PageSummary};
use crate::ondisk::batch::LogPoint;
use crate::ondisk::codec::{Reader, Seal};
use crate::ondisk::layout::{CELL_BYTES, Layout, ZONE_CELLS, ZONE_SLOTS};
use crate::ondisk::meta_record::TableItem;

pub const MAGIC: [u8; 8] = *b"SHOAL\x01RT";
const CRC_AT: usize = 8;
/// Size of each piece of the body but the last, in bytes.
pub const PIECE_BYTES: usize = 128 << 10;
/// Size of the end of a piece: root ID u64, number u32, checksum u32.
const TRAILER_BYTES: usize = 16;
/// The size of each kind of record, in bytes.
pub const INDEX_REF_BYTES: u64 = 14 + PageSummary::BYTES as u64;
pub const CRC_REF_BYTES: u64 = 14;
pub const LAYER_BLOCKS_BYTES: u64 = 13;
const ZONE_HEAD_BYTES: u64 = 7;
const RECORD_BYTES_MAX: usize = ZONE_HEAD_BYTES as usize + 4 * ZONE_SLOTS;

/// Table rows have the tags of the metadata log.
mod tag {
    pub const PADDING: u8 = 0;
    pub const INDEX_PAGE: u8 = 32;
    pub const CRC_PAGE: u8 = 33;
    pub const ZONE: u8 = 34;
    pub const FULL_ZONE: u8 = 35;
    pub const LAYER_BLOCKS: u8 = 36;
    pub const LAYER_SAVINGS: u8 = 37;
}

/// Returns the most bytes that the checksum pages and the zones of a disk take in a root, with the
/// trailers of a root that fills its region.
pub fn bytes_for_disk(layout: &Layout) -> u64 {
    let cells = layout.cells.cells;
    let zones = cells.div_ceil(ZONE_CELLS) * ZONE_HEAD_BYTES + cells.div_ceil(32) * 4;
    let trailers = layout.root_bytes().div_ceil(PIECE_BYTES as u64) * TRAILER_BYTES as u64;
    layout.crc_pages() * CRC_REF_BYTES + zones + trailers
}

/// One record of the body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RootRecord {
    Table(TableItem),
    /// The number of data cells that the entries of a layer reference.
    LayerBlocks {
        layer: u32,
        blocks: u64,
    },
    /// The number of a layer's data blocks minus the number of those cells.
    LayerSavings {
        layer: u32,
        cells: i64,
    },
    IndexPage {
        pg: u32,
        summary: PageSummary,
        image: Image,
    },
    CrcPage {
        number: u64,
        image: Image,
    },
    /// The cells of a zone that entries reference, as one word per slot. Missing words are zero.
    Zone {
        number: u32,
        words: Vec<u32>,
    },
    /// Entries reference every cell of the zone.
    FullZone {
        number: u32,
    },
}

impl RootRecord {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Table(item) => item.encode(out),
            Self::LayerBlocks { layer, blocks } => {
                out.put_u8(tag::LAYER_BLOCKS);
                out.put_u32_le(*layer);
                out.put_u64_le(*blocks);
            }
            Self::LayerSavings { layer, cells } => {
                out.put_u8(tag::LAYER_SAVINGS);
                out.put_u32_le(*layer);
                out.put_i64_le(*cells);
            }
            Self::IndexPage { pg, summary, image } => {
                out.put_u8(tag::INDEX_PAGE);
                out.put_u32_le(*pg);
                summary.encode(out);
                image.encode(out);
            }
            Self::CrcPage { number, image } => {
                out.put_u8(tag::CRC_PAGE);
                out.put_u32_le(*number as u32);
                image.encode(out);
            }
            Self::Zone { number, words } => {
                out.put_u8(tag::ZONE);
                out.put_u32_le(*number);
                out.put_u16_le(words.len() as u16);
                out.extend(words.iter().flat_map(|word| word.to_le_bytes()));
            }
            Self::FullZone { number } => {
                out.put_u8(tag::FULL_ZONE);
                out.put_u32_le(*number);
            }
        }
    }

    fn decode(kind: u8, r: &mut Reader<'_>) -> Option<Self> {
        Some(match kind {
            tag::LAYER_BLOCKS => Self::LayerBlocks { layer: r.u32().ok()?, blocks: r.u64().ok()? },
            tag::LAYER_SAVINGS => {
                Self::LayerSavings { layer: r.u32().ok()?, cells: r.u64().ok()? as i64 }
            }
            tag::INDEX_PAGE => Self::IndexPage {
                pg: r.u32().ok()?,
                summary: PageSummary::decode(r)?,
                image: Image::decode(r)?,
            },
            tag::CRC_PAGE => {
                Self::CrcPage { number: r.u32().ok()?.into(), image: Image::decode(r)? }
            }
            tag::ZONE => {
                let number = r.u32().ok()?;
                let count =
                    Some(usize::from(r.u16().ok()?)).filter(|count| *count <= ZONE_SLOTS)?;
                let words = r.bytes(4 * count).ok()?.as_chunks().0;
                Self::Zone {
                    number,
                    words: words.iter().copied().map(u32::from_le_bytes).collect(),
                }
            }
            tag::FULL_ZONE => Self::FullZone { number: r.u32().ok()? },
            other => Self::Table(TableItem::decode(other, r)?),
        })
    }
}

/// The first cell of a root.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RootHeader {
    pub generation: u64,
    /// Differs between all attempts to write a root, and is repeated in each piece.
    pub id: u64,
    /// The positions from which the logs are replayed.
    pub meta: LogPoint,
    pub data: LogPoint,
    /// The end of the metadata log when the body was complete. The body may reflect records up to here.
    pub meta_end: u64,
    /// The size of all index entries at the position `meta`, in bytes.
    pub entry_bytes: u64,
    /// Size of the body in bytes, a multiple of the cell size.
    pub body_bytes: u64,
}

impl RootHeader {
    pub fn encode(&self, seal: Seal) -> Bytes {
        let mut out = Vec::with_capacity(CELL_BYTES as usize);
        out.put_slice(&MAGIC);
        out.put_u32_le(0);
        out.put_u64_le(self.generation);
        out.put_u64_le(self.id);
        for point in [self.meta, self.data] {
            out.put_u64_le(point.lsn);
            out.put_u32_le(point.chain);
        }
        for field in [self.meta_end, self.entry_bytes, self.body_bytes] {
            out.put_u64_le(field);
        }
        out.resize(CELL_BYTES as usize, 0);
        let crc = seal.sum(&out);
        out[CRC_AT..CRC_AT + 4].copy_from_slice(&crc.to_le_bytes());
        Bytes::from(out)
    }

    /// Parses and verifies a header cell. `room` is the copy's capacity after the header, in bytes.
    pub fn parse(cell: &[u8], seal: Seal, room: u64) -> Option<Self> {
        let cell = cell.get(..CELL_BYTES as usize)?;
        if cell[..8] != MAGIC {
            return None;
        }
        let mut zeroed = cell.to_vec();
        zeroed[CRC_AT..CRC_AT + 4].fill(0);
        if cell[CRC_AT..CRC_AT + 4] != seal.sum(&zeroed).to_le_bytes() {
            return None;
        }
        let mut r = Reader::new(&cell[CRC_AT + 4..]);
        let header = Self {
            generation: r.u64().ok()?,
            id: r.u64().ok()?,
            meta: LogPoint { lsn: r.u64().ok()?, chain: r.u32().ok()? },
            data: LogPoint { lsn: r.u64().ok()?, chain: r.u32().ok()? },
            meta_end: r.u64().ok()?,
            entry_bytes: r.u64().ok()?,
            body_bytes: r.u64().ok()?,
        };
        (header.body_bytes <= room && header.body_bytes.is_multiple_of(CELL_BYTES))
            .then_some(header)
    }

    pub fn pieces(&self) -> u64 {
        self.body_bytes.div_ceil(PIECE_BYTES as u64)
    }

    /// Returns the offset of a piece within the root, and its length, in bytes.
    pub fn piece_range(&self, number: u64) -> (u64, u64) {
        let start = number * PIECE_BYTES as u64;
        (CELL_BYTES + start, (self.body_bytes - start).min(PIECE_BYTES as u64))
    }

    /// Returns the content of a piece, if it is intact and belongs in this place.
    pub fn open_piece<'a>(&self, number: u64, piece: &'a [u8], seal: Seal) -> Option<&'a [u8]> {
        let (summed, crc) = piece.split_last_chunk()?;
        let (content, trailer) =
            summed.split_at_checked(piece.len().checked_sub(TRAILER_BYTES)?)?;
        let mut r = Reader::new(trailer);
        let is_in_place = r.u64().ok()? == self.id && u64::from(r.u32().ok()?) == number;
        (is_in_place && seal.sum(summed) == u32::from_le_bytes(*crc)).then_some(content)
    }
}

/// Encodes a body record by record, and cuts it into pieces.
pub struct BodyWriter {
    id: u64,
    seal: Seal,
    /// The bytes that follow the last complete piece.
    rest: Vec<u8>,
    /// The complete pieces that were not taken yet, each with its offset within the root.
    pieces: VecDeque<(u64, Bytes)>,
    body_bytes: u64,
}

impl BodyWriter {
    /// Starts the body of the root with this ID.
    pub fn new(id: u64, seal: Seal) -> Self {
        Self { id, seal, rest: Vec::new(), pieces: VecDeque::new(), body_bytes: 0 }
    }

    pub fn push(&mut self, record: &RootRecord) {
        record.encode(&mut self.rest);
        if self.rest.len() >= PIECE_BYTES - TRAILER_BYTES {
            let rest = self.rest.split_off(PIECE_BYTES - TRAILER_BYTES);
            self.end_piece();
            self.rest = rest;
        }
    }

    /// Completes the last piece, and returns the size of the body in bytes.
    pub fn finish(&mut self) -> u64 {
        if !self.rest.is_empty() {
            self.end_piece();
        }
        self.body_bytes
    }

    fn end_piece(&mut self) {
        let mut piece = std::mem::take(&mut self.rest);
        let len = (piece.len() + TRAILER_BYTES).next_multiple_of(CELL_BYTES as usize);
        piece.resize(len - TRAILER_BYTES, tag::PADDING);
        piece.put_u64_le(self.id);
        piece.put_u32_le((self.body_bytes / PIECE_BYTES as u64) as u32);
        piece.put_u32_le(self.seal.sum(&piece));
        self.pieces.push_back((CELL_BYTES + self.body_bytes, Bytes::from(piece)));
        self.body_bytes += len as u64;
    }

    /// Takes the next complete piece, with its offset within the root.
    pub fn take_piece(&mut self) -> Option<(u64, Bytes)> {
        self.pieces.pop_front()
    }

    pub fn has_piece(&self) -> bool {
        !self.pieces.is_empty()
    }
}

/// Decodes the records of a body, which may span its pieces.
#[derive(Default)]
pub struct BodyReader {
    rest: Vec<u8>,
}

impl BodyReader {
    /// Adds the content of the next piece, and passes the records that are complete to `apply`.
    /// Returns `None` if one is malformed, or if `apply` does.
    pub fn feed(
        &mut self,
        content: &[u8],
        is_last: bool,
        mut apply: impl FnMut(RootRecord) -> Option<()>,
    ) -> Option<()> {
        self.rest.extend_from_slice(content);
        let kept = if is_last { 0 } else { RECORD_BYTES_MAX };
        let mut r = Reader::new(&self.rest);
        while r.remaining() > kept {
            match r.u8().ok()? {
                tag::PADDING => {}
                kind => apply(RootRecord::decode(kind, &mut r)?)?,
            }
        }
        self.rest.drain(..self.rest.len() - r.remaining());
        Some(())
    }
}
