//! Validates a mutating `StoreOp` and converts it to a `Change` for the commit queue.
//!
//! Only checks that do not depend on the stored state happen here: ranges and encodings.

use bytes::Bytes;
use shoal_types::checksum::{block_crc, run_crcs};
use shoal_types::erasure::Area;
use shoal_types::message::{BlockState, Body, Encoding};
use shoal_types::split::PgSplit;
use shoal_types::store_op::Assignment;
use shoal_types::{
    BLOCK_BYTES, CopyItem, HeadEpoch, LayerId, PgEpoch, PgId, Raise, StoreError, StoreOp, Version,
    VolumeId, WriteOrigin,
};

use crate::index::Stamp;
use crate::records::data_record::{BLOCKS_MAX, RUN_BLOCKS_MAX};
use crate::records::rows::SplitRow;
use crate::state::CHUNK;
use crate::state::crc_table::UNKNOWN;
use crate::state::tables::{PG_BYTES, Tables};

/// Writes of at least this many blocks go directly to cells instead of through the log. It is the
/// number of whole blocks in a write of 64 KiB that is not aligned.
pub const DIRECT_BLOCKS_MIN: u64 = 15;
/// The size in blocks (32 KiB) from which an erasure-coded shard goes directly to cells instead of
/// through the log. It is lower because a shard is only a part of a client's write.
const DIRECT_SHARD_BLOCKS_MIN: u64 = 8;
/// Maximum number of blocks in one `StoreOp::Copy`.
const COPY_ITEMS_MAX: usize = RUN_BLOCKS_MAX as usize;
/// Upper bound of the record bytes per block.
const BLOCK_RECORD_BYTES: usize = 56;
/// Upper bound of the bytes of an op's other records.
pub const OP_RECORD_BYTES: usize = 128;

/// A validated change that is not in the log yet.
pub enum Change {
    Assign(Assign),
    Raise(Raise),
    OpenLayer { volume: VolumeId, layer: LayerId },
    DeleteLayer { layer: LayerId },
    ForgetLayer { layer: LayerId },
    DropPg { pg: PgId },
    SplitPg(PgSplit),
}

/// Assigns new content to blocks of one layer.
pub struct Assign {
    pub volume: VolumeId,
    pub pg: PgId,
    pub layer: LayerId,
    /// The epochs and watermark that a write carries; `None` for resync copies and repairs.
    pub raise: Option<WriteRaise>,
    /// Whether it replaces the stored content regardless of version, as copies and repairs do.
    pub forced: bool,
    /// How far the op may use the store's reserves of free cells.
    pub room: Room,
    /// Whether it undoes or rolls forward a write, so that the head cannot give it up.
    pub is_undo: bool,
    /// For a repair, the cell in which the block must still be for the change to apply.
    pub expected_cell: Option<u64>,
    pub runs: Vec<PendingRun>,
}

/// How far an op may use the reserves of a store that is nearly full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    /// A client's write, which may not use any of the store's reserves.
    Client,
    /// A pending shard. If it replaces data, it needs its cell only until it is committed.
    Pending,
    /// A flatten, which leaves a tenth of the capacity.
    Flatten,
    /// A merge. It needs its cells only until it has freed those of the upper layer.
    Merge,
    /// A resync or a repair.
    Resync,
    /// The store already holds the data at another address, so it must not be refused.
    Reserved,
}

impl Room {
    /// Returns how far a head's write may use the store's reserves, according to its origin. A
    /// client's write gets `for_client`.
    fn of(origin: WriteOrigin, for_client: Self) -> Self {
        match origin {
            WriteOrigin::Client | WriteOrigin::Undo => for_client,
            WriteOrigin::Merge => Self::Merge,
            WriteOrigin::Flatten => Self::Flatten,
        }
    }
}

#[derive(Clone, Copy)]
pub struct WriteRaise {
    pub head_epoch: HeadEpoch,
    pub pg_epoch: PgEpoch,
    pub watermark: Option<Version>,
}

pub struct PendingRun {
    pub block: u64,
    pub stamp: Stamp,
    /// Whether the data is a placeholder that fails its checksum. It must bypass the log, where it
    /// would make the batch look torn.
    pub is_lost: bool,
    pub body: PendingBody,
}

pub enum PendingBody {
    Data {
        data: Bytes,
        crcs: Vec<u32>,
    },
    /// The data is written, or being written, to consecutive cells starting at `cell`.
    Direct {
        cell: u64,
        crcs: Vec<u32>,
    },
    /// The log already holds the data, as the uncommitted erasure-coded shard of the same rows.
    Renamed {
        data: Bytes,
        crcs: Vec<u32>,
    },
    Zero {
        blocks: u32,
    },
    Pass {
        blocks: u32,
    },
    Absent {
        blocks: u32,
    },
    /// Zeros for the blocks that have an entry; the others stay absent.
    Clear {
        blocks: u32,
    },
}

impl PendingRun {
    /// Returns whether the run creates index entries without cells.
    pub fn is_marker(&self) -> bool {
        matches!(self.body, PendingBody::Zero { .. } | PendingBody::Pass { .. })
    }

    /// Returns some of its blocks as a run. `part` counts from its first block.
    pub fn part(&self, part: std::ops::Range<u64>) -> Self {
        let from = part.start as usize;
        let to = part.end as usize;
        let bytes = from * BLOCK_BYTES..to * BLOCK_BYTES;
        let blocks = (to - from) as u32;
        let body = match &self.body {
            PendingBody::Data { data, crcs } => {
                PendingBody::Data { data: data.slice(bytes), crcs: crcs[from..to].to_vec() }
            }
            PendingBody::Renamed { data, crcs } => {
                PendingBody::Renamed { data: data.slice(bytes), crcs: crcs[from..to].to_vec() }
            }
            PendingBody::Direct { cell, crcs } => {
                PendingBody::Direct { cell: cell + part.start, crcs: crcs[from..to].to_vec() }
            }
            PendingBody::Zero { .. } => PendingBody::Zero { blocks },
            PendingBody::Pass { .. } => PendingBody::Pass { blocks },
            PendingBody::Absent { .. } => PendingBody::Absent { blocks },
            PendingBody::Clear { .. } => PendingBody::Clear { blocks },
        };
        Self { block: self.block + part.start, stamp: self.stamp, is_lost: self.is_lost, body }
    }

    /// Returns the numbers of its blocks.
    pub fn range(&self) -> std::ops::Range<u64> {
        self.block..self.block + self.blocks()
    }

    pub fn blocks(&self) -> u64 {
        match &self.body {
            PendingBody::Data { crcs, .. }
            | PendingBody::Direct { crcs, .. }
            | PendingBody::Renamed { crcs, .. } => crcs.len() as u64,
            PendingBody::Zero { blocks }
            | PendingBody::Pass { blocks }
            | PendingBody::Absent { blocks }
            | PendingBody::Clear { blocks } => u64::from(*blocks),
        }
    }
}

impl Assign {
    /// Creates an assignment that replaces the stored content and raises no epochs.
    pub fn copied(volume: VolumeId, pg: PgId, layer: LayerId, runs: Vec<PendingRun>) -> Self {
        let forced = true;
        let room = Room::Resync;
        let raise = None;
        let expected_cell = None;
        Self { volume, pg, layer, raise, forced, room, is_undo: false, expected_cell, runs }
    }

    /// Returns whether the data must go directly to cells, because it includes lost blocks.
    pub fn bypasses_log(&self) -> bool {
        self.runs.iter().any(|run| run.is_lost)
    }

    /// Returns the number of blocks from which the data goes directly to cells.
    pub fn direct_blocks_min(&self) -> u64 {
        let is_shard = self.runs.iter().any(|run| Area::of(run.block) == Some(Area::Pending));
        if is_shard { DIRECT_SHARD_BLOCKS_MIN } else { DIRECT_BLOCKS_MIN }
    }

    pub fn data_runs(&self) -> impl Iterator<Item = &PendingRun> {
        self.runs.iter().filter(|run| matches!(run.body, PendingBody::Data { .. }))
    }

    pub fn data_blocks(&self) -> u64 {
        self.data_runs().map(PendingRun::blocks).sum()
    }

    /// Returns the first block whose data does not match its checksum.
    pub fn first_corrupt_block(&self) -> Option<u64> {
        self.runs.iter().find_map(|run| {
            let PendingBody::Data { data, crcs } = &run.body else { return None };
            let mut sums = run_crcs(self.layer, run.block, data).zip(crcs);
            sums.position(|(sum, crc)| sum != *crc).map(|index| run.block + index as u64)
        })
    }

    /// Returns an upper bound of the number of chunks that receive zeros.
    pub fn zero_chunks(&self) -> u64 {
        let zeros = self.runs.iter().filter(|run| run.is_marker());
        zeros.map(|r| (r.block + r.blocks() - 1) / CHUNK - r.block / CHUNK + 1).sum()
    }

    pub fn touches(&self, layer: LayerId, block: u64, blocks: u64) -> bool {
        let overlaps = |r: &PendingRun| r.block < block + blocks && block < r.block + r.blocks();
        self.layer == layer && self.runs.iter().any(overlaps)
    }
}

impl Change {
    /// Returns an upper bound of the bytes that the change adds to the root.
    pub fn root_growth(&self, tables: &Tables) -> u64 {
        match self {
            Self::Assign(assign) => tables.pair_growth(assign.volume, assign.pg),
            Self::Raise(raise) => {
                let volumes = raise.volumes.iter().map(|(volume, _)| tables.volume_growth(*volume));
                let pgs = raise.pgs.iter().map(|(pg, _)| tables.pg_growth(*pg));
                let watermarks = raise.watermarks.iter().chain(&raise.newest);
                let watermarks = watermarks.map(|(v, pg, _)| tables.pair_growth(*v, *pg));
                volumes.chain(pgs).chain(watermarks).sum()
            }
            Self::OpenLayer { volume, layer } => tables.layer_growth(*volume, *layer),
            Self::DropPg { .. } => PG_BYTES,
            Self::SplitPg(_) => 2 * PG_BYTES + SplitRow::BYTES,
            Self::DeleteLayer { .. } | Self::ForgetLayer { .. } => 0,
        }
    }

    /// Returns whether the change writes blocks, and has this class of access to the store's
    /// reserves.
    pub fn is_in(&self, room: Room) -> bool {
        matches!(self, Self::Assign(assign) if assign.room == room)
    }

    /// Returns the number of blocks that the change covers.
    pub fn blocks(&self) -> u64 {
        let Self::Assign(assign) = self else { return 0 };
        assign.runs.iter().map(PendingRun::blocks).sum()
    }

    /// Returns an upper bound of the size of its records, in bytes.
    pub fn record_bytes(&self) -> usize {
        let items = match self {
            Self::Assign(_) => self.blocks() as usize,
            Self::Raise(r) => {
                r.volumes.len() + r.pgs.len() + 2 * (r.watermarks.len() + r.newest.len())
            }
            _ => 1,
        };
        OP_RECORD_BYTES + items * BLOCK_RECORD_BYTES
    }

    /// Returns whether a read of these blocks has to wait for this change.
    pub fn touches(&self, pg: PgId, layer: LayerId, block: u64, blocks: u64) -> bool {
        match self {
            Self::Assign(a) => a.touches(layer, block, blocks),
            Self::Raise(_) => false,
            Self::OpenLayer { layer: l, .. }
            | Self::DeleteLayer { layer: l }
            | Self::ForgetLayer { layer: l } => *l == layer,
            Self::DropPg { pg: p } => *p == pg,
            Self::SplitPg(split) => split.pg == pg || split.upper() == pg,
        }
    }
}

/// Validates a mutating op. Returns `None` for reads, lists and repairs.
pub fn prepare(op: StoreOp) -> Option<Result<Change, StoreError>> {
    Some(match op {
        StoreOp::Write { volume, pg, layer, block, version, stamp, watermark, body, origin } => {
            let raise =
                Some(WriteRaise { head_epoch: version.head_epoch, pg_epoch: stamp, watermark });
            let stamp = Stamp { version, epoch: stamp };
            write_run(layer, block, stamp, body).map(|run| {
                let copied = Assign::copied(volume, pg, layer, vec![run]);
                Change::Assign(Assign {
                    raise,
                    forced: false,
                    room: Room::of(origin, Room::Client),
                    is_undo: origin == WriteOrigin::Undo,
                    ..copied
                })
            })
        }
        StoreOp::Copy { volume, pg, layer, items } => {
            let runs = copy_runs(layer, items);
            runs.map(|runs| Change::Assign(Assign::copied(volume, pg, layer, runs)))
        }
        StoreOp::Assign(assignment) => assign_runs(*assignment).map(Change::Assign),
        StoreOp::Raise(raise) => Ok(Change::Raise(raise)),
        StoreOp::OpenLayer { volume, layer } => Ok(Change::OpenLayer { volume, layer }),
        StoreOp::DeleteLayer { layer } => Ok(Change::DeleteLayer { layer }),
        StoreOp::ForgetLayer { layer } => Ok(Change::ForgetLayer { layer }),
        StoreOp::DropPg { pg } => Ok(Change::DropPg { pg }),
        StoreOp::SplitPg(split) => check_split(split).map(Change::SplitPg),
        StoreOp::Read { .. }
        | StoreOp::ReadVersioned { .. }
        | StoreOp::Describe { .. }
        | StoreOp::Checksums { .. }
        | StoreOp::Resolve { .. }
        | StoreOp::Repair { .. }
        | StoreOp::Unsettled { .. }
        | StoreOp::Changed { .. }
        | StoreOp::ListAreas { .. }
        | StoreOp::Recent { .. } => return None,
    })
}

fn write_run(
    layer: LayerId,
    block: u64,
    stamp: Stamp,
    body: Body,
) -> Result<PendingRun, StoreError> {
    let blocks = u64::from(body.blocks());
    check_range(block, blocks)?;
    check_version(stamp.version)?;
    let is_lost = matches!(body, Body::Lost { .. });
    let body = match body {
        Body::Zero { blocks } => PendingBody::Zero { blocks },
        Body::Clear { blocks } => PendingBody::Clear { blocks },
        Body::Pass { blocks } => PendingBody::Pass { blocks },
        Body::Lost { crc } => lost_body(layer, block, crc),
        Body::Data { data, crcs, encoding } => {
            if encoding != Encoding::PLAIN || data.len() != crcs.len() * BLOCK_BYTES {
                return Err(StoreError::Unsupported);
            }
            PendingBody::Data { data, crcs }
        }
    };
    Ok(PendingRun { block, stamp, is_lost, body })
}

fn assign_runs(assignment: Assignment) -> Result<Assign, StoreError> {
    let Assignment { volume, pg, layer, head_epoch, version, watermark, .. } = assignment;
    check_version(version)?;
    let stamp = Stamp { version, epoch: assignment.stamp };
    let writes = assignment.writes.into_iter().map(|(at, body)| write_run(layer, at, stamp, body));
    let removals = assignment.removals.into_iter().map(|(block, blocks)| {
        check_range(block, blocks.into())?;
        Ok(PendingRun { block, stamp, is_lost: false, body: PendingBody::Absent { blocks } })
    });
    let runs = writes.chain(removals).collect::<Result<_, _>>()?;
    let raise = Some(WriteRaise { head_epoch, pg_epoch: stamp.epoch, watermark });
    let room = if assignment.is_reserved {
        Room::Reserved
    } else {
        Room::of(assignment.origin, Room::Pending)
    };
    let is_undo = assignment.origin == WriteOrigin::Undo;
    Ok(Assign { raise, room, is_undo, ..Assign::copied(volume, pg, layer, runs) })
}

fn copy_runs(layer: LayerId, items: Vec<CopyItem>) -> Result<Vec<PendingRun>, StoreError> {
    if items.len() > COPY_ITEMS_MAX {
        return Err(StoreError::Unsupported);
    }
    items.into_iter().map(|item| copy_run(layer, item)).collect()
}

fn copy_run(layer: LayerId, item: CopyItem) -> Result<PendingRun, StoreError> {
    check_range(item.block, 1)?;
    check_version(item.version)?;
    let is_lost = matches!(item.state, BlockState::Lost { .. });
    let body = match item.state {
        BlockState::Absent => PendingBody::Absent { blocks: 1 },
        BlockState::Zero => PendingBody::Zero { blocks: 1 },
        BlockState::Pass => PendingBody::Pass { blocks: 1 },
        BlockState::Data { data, crc } => {
            if data.len() != BLOCK_BYTES {
                return Err(StoreError::Unsupported);
            }
            PendingBody::Data { data: data.into(), crcs: vec![crc] }
        }
        BlockState::Lost { crc } => lost_body(layer, item.block, crc),
    };
    let stamp = Stamp { version: item.version, epoch: item.stamp };
    Ok(PendingRun { block: item.block, stamp, is_lost, body })
}

/// The content of a lost block's cell. It is not zeros, because a disk that lost a write returns
/// those.
pub static LOST_MARKER: [u8; BLOCK_BYTES] = lost_marker();

const fn lost_marker() -> [u8; BLOCK_BYTES] {
    let text = b"SHOAL LOST BLOCK";
    let mut bytes = [0; BLOCK_BYTES];
    let mut at = 0;
    while at < BLOCK_BYTES {
        bytes[at] = text[at % text.len()];
        at += 1;
    }
    bytes
}

/// Represents a lost block as `LOST_MARKER` with the checksum of the real content. It then reads
/// like any corrupt block, and matching bytes from any source repair it.
fn lost_body(layer: LayerId, block: u64, crc: u32) -> PendingBody {
    let crc = if crc == UNKNOWN { placeholder_crc(layer, block) } else { crc };
    PendingBody::Data { data: Bytes::from_static(&LOST_MARKER), crcs: vec![crc] }
}

/// Returns the checksum that is recorded for a lost block whose real checksum is unknown. It differs
/// from that of `LOST_MARKER`, so that reads fail.
pub(crate) fn placeholder_crc(layer: LayerId, block: u64) -> u32 {
    !block_crc(layer, block, &LOST_MARKER) | 1
}

/// Checks the parameters of a PG split. A chunk must lie in one extent, because its blocks share an
/// index entry.
fn check_split(split: PgSplit) -> Result<PgSplit, StoreError> {
    let is_aligned = split.extent_len > 0 && u64::from(split.extent_len).is_multiple_of(CHUNK);
    if is_aligned { Ok(split) } else { Err(StoreError::Unsupported) }
}

fn check_version(version: Version) -> Result<(), StoreError> {
    if version.seq > shoal_types::Seq::MAX { Err(StoreError::Unsupported) } else { Ok(()) }
}

pub fn check_range(block: u64, blocks: u64) -> Result<(), StoreError> {
    let end = block.checked_add(blocks).filter(|end| *end <= BLOCKS_MAX);
    let fits = blocks > 0 && blocks <= u64::from(RUN_BLOCKS_MAX) && end.is_some();
    if fits { Ok(()) } else { Err(StoreError::Unsupported) }
}
