//! The records of the metadata log (docs/internals/formats/store.md, "Records of the metadata
//! log").
//!
//! Each is the complete new value of an index entry, a table row or the data log's tail, so replay
//! is idempotent. The root stores table rows in the same encoding.

use std::ops::Range;

use bytes::BufMut;
use shoal_types::{HeadEpoch, LayerId, PgEpoch, PgId, PolicyId, Version, VolumeId};

use crate::index::{ChunkKey, Entry};
use crate::ondisk::batch::LogPoint;
use crate::ondisk::codec::{GetLe, PutLe, Reader};

// Records are decoded one at a time and never collected, so boxing would only add an allocation.
#[allow(clippy::large_enum_variant)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetaRecord {
    /// A chunk's complete entry, and the checksums of the cells that were written for it.
    Set {
        pg: u32,
        entry: Entry,
        crcs: Vec<(u64, u32)>,
    },
    Delete {
        pg: u32,
        key: ChunkKey,
    },
    /// The data log before this position has been folded into the index and tables.
    Tail(LogPoint),
    Table(TableItem),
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
    /// A PG's local number is no longer in use.
    PgGone {
        local: u32,
    },
    Layer {
        local: u32,
        layer: LayerId,
        volume: VolumeId,
        deleted: bool,
        forget: bool,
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
    /// The next unused local numbers.
    Next {
        layer: u32,
        pg: u32,
    },
}

mod tag {
    pub const SET: u8 = 1;
    pub const DELETE: u8 = 2;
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
}

impl MetaRecord {
    /// Appends a `Set` record. Returns the position of the encoded entry within `out`.
    pub fn encode_set(
        pg: u32,
        entry: &Entry,
        crcs: &[(u64, u32)],
        out: &mut Vec<u8>,
    ) -> Range<usize> {
        out.put_u8(tag::SET);
        out.put_u32_le(pg);
        let start = out.len();
        entry.encode(out);
        let encoded = start..out.len();
        out.put_u8(crcs.len() as u8);
        for (cell, crc) in crcs {
            out.put_u40(*cell);
            out.put_u32_le(*crc);
        }
        encoded
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Set { pg, entry, crcs } => _ = Self::encode_set(*pg, entry, crcs, out),
            Self::Delete { pg, key } => {
                out.put_u8(tag::DELETE);
                out.put_u32_le(*pg);
                out.put_u32_le(key.layer);
                out.put_u32_le(key.chunk);
            }
            Self::Tail(point) => {
                out.put_u8(tag::TAIL);
                out.put_u64_le(point.lsn);
                out.put_u32_le(point.chain);
            }
            Self::Table(item) => item.encode(out),
        }
    }

    pub fn decode(r: &mut Reader<'_>) -> Option<Self> {
        Some(match r.u8().ok()? {
            tag::SET => {
                let (pg, entry) = (r.u32().ok()?, Entry::decode(r)?);
                let crcs = r.u8().ok()?;
                let crcs = (0..crcs)
                    .map(|_| Some((r.u40().ok()?, r.u32().ok()?)))
                    .collect::<Option<_>>()?;
                Self::Set { pg, entry, crcs }
            }
            tag::DELETE => Self::Delete {
                pg: r.u32().ok()?,
                key: ChunkKey { layer: r.u32().ok()?, chunk: r.u32().ok()? },
            },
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
            Self::PgGone { local } => {
                out.put_u8(tag::PG_GONE);
                out.put_u32_le(local);
            }
            Self::Layer { local, layer, volume, deleted, forget } => {
                out.put_u8(tag::LAYER);
                out.put_u32_le(local);
                out.put_u64_le(layer.0);
                out.put_u64_le(volume.0);
                out.put_u8(u8::from(deleted) | u8::from(forget) << 1);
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

    fn decode(kind: u8, r: &mut Reader<'_>) -> Option<Self> {
        Some(match kind {
            tag::VOLUME => {
                Self::Volume { volume: VolumeId(r.u64().ok()?), epoch: HeadEpoch(r.u32().ok()?) }
            }
            tag::PG => Self::Pg {
                local: r.u32().ok()?,
                pg: PgId { policy: PolicyId(r.u32().ok()?), index: r.u32().ok()? },
                epoch: r.pg_epoch().ok()?,
            },
            tag::PG_GONE => Self::PgGone { local: r.u32().ok()? },
            tag::LAYER => {
                let (local, layer, volume) =
                    (r.u32().ok()?, LayerId(r.u64().ok()?), VolumeId(r.u64().ok()?));
                let flags = r.u8().ok()?;
                let (deleted, forget) = (flags & 1 != 0, flags & 2 != 0);
                Self::Layer { local, layer, volume, deleted, forget }
            }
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
