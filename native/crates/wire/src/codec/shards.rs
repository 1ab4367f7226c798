//! Encodes the messages that carry the shards of erasure-coded PGs. The request and reply codecs call it.

use shoal_types::erasure::{MESSAGE_ROWS_MAX, PendingShard, ShardRow, ShardWrite};
use shoal_types::message::CopyBlock;
use shoal_types::{BlockState, ChainEpoch};

use super::fields::{GetFields, PutFields, VERSION_BYTES};
use super::request::{decode_body, encode_body};
use super::{Blocks, CodecError};
use crate::cursor::{Get, Malformed, Put, Reader};

/// The size of a row that has an absent shard and no pending write.
const ROW_BYTES_MIN: usize = VERSION_BYTES + 4 + 1 + 1;

pub fn encode_write(out: &mut Vec<u8>, write: &ShardWrite) {
    out.put_u64(write.volume.0);
    out.put_pg(write.pg);
    out.put_u64(write.layer.0);
    out.put_u64(write.row);
    out.put_u32(write.rows);
    out.put_u32(write.head_epoch.0);
    out.put_version(write.version);
    out.put_u32(write.pg_epoch.0);
    out.put_version(write.watermark);
    out.put_u32(write.chain_epoch.0);
    out.put_role(write.role);
    out.put_origin(write.origin);
    out.put_u8(write.body.is_some().into());
    write.body.iter().for_each(|body| encode_body(out, body));
}

pub fn decode_write(r: &mut Reader<'_>, data: &mut Blocks<'_>) -> Result<ShardWrite, CodecError> {
    let (volume, pg, layer) = (r.volume()?, r.pg()?, r.layer()?);
    let (row, rows) = r.run(MESSAGE_ROWS_MAX)?;
    Ok(ShardWrite {
        volume,
        pg,
        layer,
        row,
        rows,
        head_epoch: r.head_epoch()?,
        version: r.version()?,
        pg_epoch: r.pg_epoch()?,
        watermark: r.version()?,
        chain_epoch: ChainEpoch(r.u32()?),
        role: r.role()?,
        origin: r.origin()?,
        body: if r.flag("body")? { Some(decode_body(rows, r, data)?) } else { None },
    })
}

/// Iterates over the block states of a row, in the order of their encoding.
pub fn states(row: &ShardRow) -> impl Iterator<Item = &BlockState> {
    let pending = row.pending.as_ref().and_then(|pending| pending.state.as_ref());
    std::iter::once(&row.committed.state).chain(pending)
}

pub fn encode_rows(out: &mut Vec<u8>, rows: &[ShardRow]) {
    out.put_count(rows.len());
    for ShardRow { committed, pending } in rows {
        out.put_version(committed.version);
        out.put_u32(committed.stamp.0);
        out.put_state(&committed.state);
        out.put_u8(pending.is_some().into());
        if let Some(pending) = pending {
            out.put_version(pending.version);
            out.put_u32(pending.stamp.0);
            out.put_u8(pending.state.is_some().into());
            pending.state.iter().for_each(|state| out.put_state(state));
        }
    }
}

pub fn decode_rows(r: &mut Reader<'_>, data: &mut Blocks<'_>) -> Result<Vec<ShardRow>, CodecError> {
    let count = r.count("rows", ROW_BYTES_MIN)?;
    if count > MESSAGE_ROWS_MAX as usize {
        return Err(Malformed::TooMany { field: "rows", count: count as u64 }.into());
    }
    (0..count).map(|_| decode_row(r, data)).collect()
}

fn decode_row(r: &mut Reader<'_>, data: &mut Blocks<'_>) -> Result<ShardRow, CodecError> {
    let committed =
        CopyBlock { version: r.version()?, stamp: r.pg_epoch()?, state: r.state(data)? };
    if !r.flag("pending")? {
        return Ok(ShardRow { committed, pending: None });
    }
    let (version, stamp) = (r.version()?, r.pg_epoch()?);
    let state = if r.flag("state")? { Some(r.state(data)?) } else { None };
    Ok(ShardRow { committed, pending: Some(PendingShard { version, stamp, state }) })
}
