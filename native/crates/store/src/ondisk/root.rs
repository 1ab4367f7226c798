//! The format of the root, which a checkpoint writes and recovery starts from
//! (docs/internals/formats/store.md, "Root").
//!
//! It lists the index and checksum pages, the table rows and the replay positions of both logs.
//! Each generation has two copies, and the previous generation is kept until the new one is
//! durable.

use bytes::{BufMut, Bytes};

use crate::ondisk::batch::LogPoint;
use crate::ondisk::codec::{GetLe, PutLe, Reader, Seal};
use crate::ondisk::layout::CELL_BYTES;
use crate::ondisk::meta_record::{MetaRecord, TableItem};

pub const MAGIC: [u8; 8] = *b"SHOAL\x01RT";
/// The body has one checksum per this many bytes.
const PIECE_BYTES: usize = 512 << 10;
const CRC_AT: usize = 8;
/// Size of the header before the body checksums, in bytes.
const FIXED_BYTES: usize = 64;
/// Size of an index page reference: pg u32, start u64, depth u8, cell u40, crc u32.
pub const INDEX_REF_BYTES: u64 = 22;
/// Size of a checksum page reference: number u32, cell u40, crc u32.
pub const CRC_REF_BYTES: u64 = 13;

/// The hash range of an index page and the location of its image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexRef {
    pub pg: u32,
    pub start: u64,
    pub depth: u8,
    pub cell: u64,
    pub crc: u32,
}

/// The location of a checksum page's image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CrcRef {
    pub number: u64,
    pub cell: u64,
    pub crc: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Root {
    pub generation: u64,
    pub meta: LogPoint,
    pub data: LogPoint,
    pub index: Vec<IndexRef>,
    pub crcs: Vec<CrcRef>,
    pub tables: Vec<TableItem>,
}

/// A verified header, whose body has not been read yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RootHeader {
    pub generation: u64,
    pub meta: LogPoint,
    pub data: LogPoint,
    pub body_bytes: usize,
    index: usize,
    crcs: usize,
    piece_crcs: Vec<u32>,
}

impl Root {
    /// Encodes the header cell and the body, padded to whole cells.
    pub fn encode(&self, seal: Seal) -> Bytes {
        let body = self.encode_body();
        let pieces: Vec<u32> = body.chunks(PIECE_BYTES).map(|p| seal.sum(p)).collect();
        let mut out = Vec::with_capacity(CELL_BYTES as usize + body.len() + CELL_BYTES as usize);
        out.put_slice(&MAGIC);
        out.put_u32_le(0);
        out.put_u32_le(pieces.len() as u32);
        out.put_u64_le(self.generation);
        for point in [self.meta, self.data] {
            out.put_u64_le(point.lsn);
            out.put_u32_le(point.chain);
        }
        out.put_u64_le(body.len() as u64);
        out.put_u32_le(self.index.len() as u32);
        out.put_u32_le(self.crcs.len() as u32);
        debug_assert_eq!(out.len(), FIXED_BYTES);
        pieces.iter().for_each(|crc| out.put_u32_le(*crc));
        assert!(out.len() <= CELL_BYTES as usize, "the header is one cell");
        out.resize(CELL_BYTES as usize, 0);
        let crc = seal.sum(&out);
        out[CRC_AT..CRC_AT + 4].copy_from_slice(&crc.to_le_bytes());
        out.extend_from_slice(&body);
        out.resize(out.len().next_multiple_of(CELL_BYTES as usize), 0);
        Bytes::from(out)
    }

    /// Returns `None` if the body does not match the header or is malformed.
    pub fn decode(header: &RootHeader, body: &[u8], seal: Seal) -> Option<Self> {
        let body = body.get(..header.body_bytes)?;
        let crcs = body.chunks(PIECE_BYTES).map(|p| seal.sum(p));
        if !crcs.eq(header.piece_crcs.iter().copied()) {
            return None;
        }
        let mut r = Reader::new(body);
        let mut root = Self {
            generation: header.generation,
            meta: header.meta,
            data: header.data,
            ..Self::default()
        };
        for _ in 0..header.index {
            let (pg, start, depth) = (r.u32().ok()?, r.u64().ok()?, r.u8().ok()?);
            root.index.push(IndexRef { pg, start, depth, cell: r.u40().ok()?, crc: r.u32().ok()? });
        }
        for _ in 0..header.crcs {
            let number = u64::from(r.u32().ok()?);
            root.crcs.push(CrcRef { number, cell: r.u40().ok()?, crc: r.u32().ok()? });
        }
        while !r.is_empty() {
            let MetaRecord::Table(item) = MetaRecord::decode(&mut r)? else { return None };
            root.tables.push(item);
        }
        Some(root)
    }

    fn encode_body(&self) -> Vec<u8> {
        let mut body = Vec::new();
        for page in &self.index {
            body.put_u32_le(page.pg);
            body.put_u64_le(page.start);
            body.put_u8(page.depth);
            body.put_u40(page.cell);
            body.put_u32_le(page.crc);
        }
        for page in &self.crcs {
            body.put_u32_le(page.number as u32);
            body.put_u40(page.cell);
            body.put_u32_le(page.crc);
        }
        self.tables.iter().for_each(|item| item.encode(&mut body));
        body
    }
}

impl RootHeader {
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
        let pieces = r.u32().ok()? as usize;
        let generation = r.u64().ok()?;
        let meta = LogPoint { lsn: r.u64().ok()?, chain: r.u32().ok()? };
        let data = LogPoint { lsn: r.u64().ok()?, chain: r.u32().ok()? };
        let body_bytes = r.u64().ok()?;
        let (index, crcs) = (r.u32().ok()? as usize, r.u32().ok()? as usize);
        let body_bytes = usize::try_from(body_bytes).ok().filter(|b| *b as u64 <= room)?;
        let refs = index as u64 * INDEX_REF_BYTES + crcs as u64 * CRC_REF_BYTES;
        let fits = pieces == body_bytes.div_ceil(PIECE_BYTES) && refs <= body_bytes as u64;
        let piece_crcs = (0..pieces).map(|_| r.u32().ok()).collect::<Option<Vec<u32>>>()?;
        fits.then_some(Self { generation, meta, data, body_bytes, index, crcs, piece_crcs })
    }
}
