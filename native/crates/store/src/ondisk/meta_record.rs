//! The records of the metadata log (docs/internals/formats/store.md, "Records of the metadata
//! log").
//!
//! Each has the complete new value of an index entry, a table row or the data log's tail, so it can
//! be replayed over pages that already reflect it. The root stores table rows in the same encoding.

use bytes::BufMut;
use shoal_types::{HeadEpoch, LayerId, PgEpoch, PgId, PolicyId, Version, VolumeId};

use crate::index::{ChunkKey, Encoded, Entry, KeyRange, Usage};
use crate::ondisk::batch::LogPoint;
use crate::ondisk::codec::{GetLe, PutLe, Reader};
use crate::state::splits::SplitRow;
use crate::state::tables::LayerRow;

/// Size of a written cell (cell u40, checksum u32) and of a freed run (cell u40, length u8).
const WRITTEN_BYTES: usize = 9;
const FREED_BYTES: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetaRecord<'a> {
    Entry(EntryChange<'a>),
    /// The data log before this position has been folded into the index and tables.
    Tail(LogPoint),
    Table(TableItem),
}

/// A chunk's new entry, which is empty if the chunk is removed, and the cells that it gains and loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryChange<'a> {
    pub pg: u32,
    pub entry: Encoded<'a>,
    /// The change in the numbers of the chunk's blocks and cells.
    pub added: Usage,
    /// The change in the size of the entry, in bytes.
    pub added_bytes: i16,
    written: &'a [u8],
    freed: &'a [u8],
    packed: &'a [u8],
}

/// The cells that a chunk gains and loses.
#[derive(Default)]
pub struct CellChanges {
    /// The cell and the checksum of each block with new content.
    pub written: Vec<(u64, u32)>,
    /// The cells of new packed pieces.
    pub packed: Vec<u64>,
    /// The cells that the new entry no longer references.
    pub freed: Vec<u64>,
}

impl<'a> EntryChange<'a> {
    /// Appends the record that replaces `before` by `entry`.
    pub fn encode(
        pg: u32,
        (before, entry): (Option<Encoded<'_>>, &Entry),
        added: Usage,
        CellChanges { written, packed, freed }: &CellChanges,
        out: &mut Vec<u8>,
    ) {
        let is_plain = added.blocks == added.cells && packed.is_empty();
        out.put_u8(if is_plain { tag::ENTRY } else { tag::PACKED_ENTRY });
        out.put_u32_le(pg);
        out.put_u16_le(0);
        let start = out.len();
        entry.encode(out);
        let len = (out.len() - start) as u16;
        out[start - 2..start].copy_from_slice(&len.to_le_bytes());
        let bytes = if entry.is_empty() { 0 } else { len };
        out.put_i8(added.cells);
        out.put_i16_le(bytes as i16 - before.map_or(0, |before| before.bytes().len() as i16));
        out.put_u8(written.len() as u8);
        for (cell, crc) in written {
            out.put_u40(*cell);
            out.put_u32_le(*crc);
        }
        put_runs(freed, out);
        if !is_plain {
            out.put_i8(added.blocks);
            put_runs(packed, out);
        }
    }

    fn decode(kind: u8, r: &mut Reader<'a>) -> Option<Self> {
        let pg = r.u32().ok()?;
        let len = usize::from(r.u16().ok()?);
        let entry =
            Encoded::first_of(r.bytes(len).ok()?).filter(|entry| entry.bytes().len() == len)?;
        let (added_cells, added_bytes) = (r.u8().ok()? as i8, r.u16().ok()? as i16);
        let count = usize::from(r.u8().ok()?);
        let written = r.bytes(count * WRITTEN_BYTES).ok()?;
        let freed = get_runs(r)?;
        let (blocks, packed) = match kind {
            tag::ENTRY => (added_cells, &[][..]),
            tag::PACKED_ENTRY => (r.u8().ok()? as i8, get_runs(r)?),
            _ => return None,
        };
        let added = Usage { blocks, cells: added_cells };
        Some(Self { pg, entry, added, added_bytes, written, freed, packed })
    }

    /// Decodes records that this process has encoded with [`Self::encode`].
    pub fn decode_all(records: &'a [u8]) -> impl Iterator<Item = Self> {
        let mut r = Reader::new(records);
        std::iter::from_fn(move || {
            Some(Self::decode(r.u8().ok()?, &mut r).expect("the record changes an entry"))
        })
    }

    /// Returns (cell, checksum) of each block with new content.
    pub fn written(self) -> impl Iterator<Item = (u64, u32)> + 'a {
        let items = self.written.as_chunks::<WRITTEN_BYTES>().0.iter();
        items.map(|item| (cell_at(item), u32::from_le_bytes([item[5], item[6], item[7], item[8]])))
    }

    /// Returns the cells that the entry no longer references.
    pub fn freed(self) -> impl Iterator<Item = u64> + 'a {
        cells_of_runs(self.freed)
    }

    /// Returns the cells of the entry's new packed pieces.
    pub fn packed(self) -> impl Iterator<Item = u64> + 'a {
        cells_of_runs(self.packed)
    }
}

fn put_runs(cells: &[u64], out: &mut Vec<u8>) {
    let runs = || cells.chunk_by(|one, next| one + 1 == *next);
    out.put_u8(runs().count() as u8);
    for run in runs() {
        out.put_u40(run[0]);
        out.put_u8(run.len() as u8);
    }
}

fn get_runs<'a>(r: &mut Reader<'a>) -> Option<&'a [u8]> {
    let count = usize::from(r.u8().ok()?);
    r.bytes(count * FREED_BYTES).ok()
}

fn cells_of_runs(runs: &[u8]) -> impl Iterator<Item = u64> + '_ {
    let runs = runs.as_chunks::<FREED_BYTES>().0.iter();
    runs.flat_map(|run| cell_at(run)..cell_at(run) + u64::from(run[5]))
}

fn cell_at(bytes: &[u8]) -> u64 {
    u64::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3], bytes[4], 0, 0, 0])
}

/// One table row, or its removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableItem {
    Volume {
        volume: VolumeId,
        epoch: HeadEpoch,
    },
    Pg {
        local: u32,
        pg: PgId,
        epoch: PgEpoch,
    },
    Split(SplitRow),
    /// A PG's local number is no longer in use.
    PgGone {
        local: u32,
    },
    Layer {
        local: u32,
        row: LayerRow,
    },
    LayerGone {
        local: u32,
    },
    /// The volume's last layer was forgotten, so its head epoch and watermarks are removed.
    VolumeGone {
        volume: VolumeId,
    },
    /// The volume's last layer was deleted and purged, so its watermarks are removed.
    WatermarksGone {
        volume: VolumeId,
    },
    Watermark {
        volume: VolumeId,
        pg: u32,
        watermark: Version,
        newest: Version,
    },
    /// The entries in this range are unknown, because their page was unreadable.
    Lost(KeyRange),
    /// The next unused local numbers.
    Next {
        layer: u32,
        pg: u32,
    },
}

mod tag {
    pub const ENTRY: u8 = 1;
    pub const TAIL: u8 = 4;
    pub const VOLUME: u8 = 5;
    pub const PG: u8 = 6;
    pub const PG_GONE: u8 = 7;
    pub const LAYER: u8 = 8;
    pub const LAYER_GONE: u8 = 9;
    pub const WATERMARK: u8 = 10;
    pub const NEXT: u8 = 11;
    pub const VOLUME_GONE: u8 = 12;
    pub const WATERMARKS_GONE: u8 = 13;
    pub const LOST: u8 = 14;
    pub const SPLIT: u8 = 15;
    pub const PACKED_ENTRY: u8 = 16;
}

impl<'a> MetaRecord<'a> {
    /// Appends a `Tail` record.
    pub fn encode_tail(point: LogPoint, out: &mut Vec<u8>) {
        out.put_u8(tag::TAIL);
        out.put_u64_le(point.lsn);
        out.put_u32_le(point.chain);
    }

    pub fn decode(r: &mut Reader<'a>) -> Option<Self> {
        Some(match r.u8().ok()? {
            kind @ (tag::ENTRY | tag::PACKED_ENTRY) => Self::Entry(EntryChange::decode(kind, r)?),
            tag::TAIL => Self::Tail(LogPoint { lsn: r.u64().ok()?, chain: r.u32().ok()? }),
            other => Self::Table(TableItem::decode(other, r)?),
        })
    }
}

impl TableItem {
    pub fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            Self::Volume { volume, epoch } => {
                out.put_u8(tag::VOLUME);
                out.put_u64_le(volume.0);
                out.put_u32_le(epoch.0);
            }
            Self::Pg { local, pg, epoch } => {
                out.put_u8(tag::PG);
                out.put_u32_le(local);
                out.put_u32_le(pg.policy.0);
                out.put_u32_le(pg.index);
                out.put_u32_le(epoch.0);
            }
            Self::Split(row) => {
                out.put_u8(tag::SPLIT);
                row.encode(out);
            }
            Self::PgGone { local } => {
                out.put_u8(tag::PG_GONE);
                out.put_u32_le(local);
            }
            Self::Layer { local, row } => {
                out.put_u8(tag::LAYER);
                out.put_u32_le(local);
                out.put_u32_le(row.tree);
                out.put_u64_le(row.layer.0);
                out.put_u64_le(row.volume.0);
                let LayerRow { deleted, forget, purged, .. } = row;
                out.put_u8(u8::from(deleted) | u8::from(forget) << 1 | u8::from(purged) << 2);
            }
            Self::Lost(keys) => {
                out.put_u8(tag::LOST);
                out.put_u32_le(keys.pg);
                keys.first.encode(out);
                keys.last.encode(out);
            }
            Self::LayerGone { local } => {
                out.put_u8(tag::LAYER_GONE);
                out.put_u32_le(local);
            }
            Self::VolumeGone { volume } => {
                out.put_u8(tag::VOLUME_GONE);
                out.put_u64_le(volume.0);
            }
            Self::WatermarksGone { volume } => {
                out.put_u8(tag::WATERMARKS_GONE);
                out.put_u64_le(volume.0);
            }
            Self::Watermark { volume, pg, watermark, newest } => {
                out.put_u8(tag::WATERMARK);
                out.put_u64_le(volume.0);
                out.put_u32_le(pg);
                out.put_version(watermark);
                out.put_version(newest);
            }
            Self::Next { layer, pg } => {
                out.put_u8(tag::NEXT);
                out.put_u32_le(layer);
                out.put_u32_le(pg);
            }
        }
    }

    pub fn decode(kind: u8, r: &mut Reader<'_>) -> Option<Self> {
        Some(match kind {
            tag::VOLUME => {
                Self::Volume { volume: VolumeId(r.u64().ok()?), epoch: HeadEpoch(r.u32().ok()?) }
            }
            tag::PG => Self::Pg {
                local: r.u32().ok()?,
                pg: PgId { policy: PolicyId(r.u32().ok()?), index: r.u32().ok()? },
                epoch: r.pg_epoch().ok()?,
            },
            tag::SPLIT => Self::Split(SplitRow::decode(r)?),
            tag::PG_GONE => Self::PgGone { local: r.u32().ok()? },
            tag::LAYER => {
                let (local, tree) = (r.u32().ok()?, r.u32().ok()?);
                let (layer, volume) = (LayerId(r.u64().ok()?), VolumeId(r.u64().ok()?));
                let flags = r.u8().ok()?;
                let (deleted, forget, purged) = (flags & 1 != 0, flags & 2 != 0, flags & 4 != 0);
                Self::Layer {
                    local,
                    row: LayerRow { layer, volume, tree, deleted, forget, purged },
                }
            }
            tag::LOST => Self::Lost(KeyRange {
                pg: r.u32().ok()?,
                first: ChunkKey::decode(r)?,
                last: ChunkKey::decode(r)?,
            }),
            tag::LAYER_GONE => Self::LayerGone { local: r.u32().ok()? },
            tag::VOLUME_GONE => Self::VolumeGone { volume: VolumeId(r.u64().ok()?) },
            tag::WATERMARKS_GONE => Self::WatermarksGone { volume: VolumeId(r.u64().ok()?) },
            tag::WATERMARK => Self::Watermark {
                volume: VolumeId(r.u64().ok()?),
                pg: r.u32().ok()?,
                watermark: r.version().ok()?,
                newest: r.version().ok()?,
            },
            tag::NEXT => Self::Next { layer: r.u32().ok()?, pg: r.u32().ok()? },
            _ => return None,
        })
    }
}
