//! Encodes the queries through a chain of layers, and the block status that answers one of them. The
//! request and reply codecs call it.

use shoal_types::chain::{Access, ChainQuery, ChainRequest, LAYER_RANGES_MAX};
use shoal_types::geometry::MESSAGE_BLOCKS_MAX;
use shoal_types::{ChainEpoch, HeadEpoch, LayerSet, Presence};

use super::fields::{ABSENT, DATA, GetFields, PutFields, ZERO};
use crate::cursor::{Get, Malformed, Put, Reader};

const READ: u8 = 1;
const ALLOCATION: u8 = 2;
const EXTENTS: u8 = 3;

pub fn encode_request(out: &mut Vec<u8>, request: &ChainRequest) {
    out.put_u64(request.volume.0);
    out.put_pg(request.pg);
    out.put_u32(request.pg_epoch.0);
    let (is_snapshot, epoch) = match request.access {
        Access::Head(epoch) => (false, epoch.0),
        Access::Snapshot(epoch) => (true, epoch.0),
    };
    out.put_u8(is_snapshot.into());
    out.put_u32(epoch);
    out.put_count(request.layers.ranges().len());
    for (low, high) in request.layers.ranges() {
        out.put_u64(low.0);
        out.put_u64(high.0);
    }
    match request.query {
        ChainQuery::Read { block, blocks } | ChainQuery::Allocation { block, blocks } => {
            let is_read = matches!(request.query, ChainQuery::Read { .. });
            out.put_u8(if is_read { READ } else { ALLOCATION });
            out.put_u64(block);
            out.put_u32(blocks);
        }
        ChainQuery::Extents { blocks_per_extent, after } => {
            out.put_u8(EXTENTS);
            out.put_u32(blocks_per_extent);
            out.put_cursor(after);
        }
    }
}

pub fn decode_request(r: &mut Reader<'_>) -> Result<ChainRequest, Malformed> {
    let (volume, pg, pg_epoch) = (r.volume()?, r.pg()?, r.pg_epoch()?);
    let access = match (r.flag("access")?, r.u32()?) {
        (false, epoch) => Access::Head(HeadEpoch(epoch)),
        (true, epoch) => Access::Snapshot(ChainEpoch(epoch)),
    };
    let ranges = r.list("layers", 16, |r| Ok((r.layer()?, r.layer()?)))?;
    let count = ranges.len();
    let malformed = || Malformed::Value { field: "layers", value: count as u64 };
    if count > LAYER_RANGES_MAX {
        return Err(malformed());
    }
    let layers = LayerSet::from_ranges(ranges).ok_or_else(malformed)?;
    let query = match r.u8()? {
        READ => {
            r.run(MESSAGE_BLOCKS_MAX).map(|(block, blocks)| ChainQuery::Read { block, blocks })?
        }
        ALLOCATION => {
            let (block, blocks) = r.run(MESSAGE_BLOCKS_MAX)?;
            ChainQuery::Allocation { block, blocks }
        }
        EXTENTS => ChainQuery::Extents { blocks_per_extent: r.u32()?, after: r.cursor()? },
        value => return Err(Malformed::Value { field: "query", value: value.into() }),
    };
    Ok(ChainRequest { volume, pg, pg_epoch, access, layers, query })
}

pub fn encode_presence(out: &mut Vec<u8>, presence: Presence) {
    out.put_u8(match presence {
        Presence::Absent => ABSENT,
        Presence::Zero => ZERO,
        Presence::Data => DATA,
    });
}

pub fn decode_presence(r: &mut Reader<'_>) -> Result<Presence, Malformed> {
    match r.u8()? {
        ABSENT => Ok(Presence::Absent),
        ZERO => Ok(Presence::Zero),
        DATA => Ok(Presence::Data),
        value => Err(Malformed::Value { field: "presence", value: value.into() }),
    }
}
