//! The commands that access logical blocks (SBC-3, 5). Every write is durable when it completes, so
//! FUA and SYNCHRONIZE CACHE need no work.

use bytes::{BufMut, Bytes};
use shoal_engine::client::{ClientOp, Segment};
use shoal_engine::shared::GuardedOp;
use shoal_types::AlignedBuf;

use super::{Cdb, Context, Outcome, Step, Then, invalid_field, number};
use crate::unit::{UNMAP_BYTES_MAX, UNMAP_RANGES_MAX, WRITE_SAME_BYTES_MAX};
use crate::{Response, Sense, Status, TRANSFER_BYTES_MAX, Unit};

/// The most that one GET LBA STATUS examines, in bytes.
const STATUS_BYTES_MAX: u64 = 1 << 30;

/// Returns the address and the number of blocks in a CDB of the usual layout for its length.
fn blocks_of(cdb: &Cdb) -> (u64, u64) {
    match cdb.0[0] >> 5 {
        0 => (cdb.number(1, 3) & 0x1f_ffff, if cdb.0[4] == 0 { 256 } else { cdb.0[4].into() }),
        4 => (cdb.number(2, 8), cdb.number(10, 4)),
        5 => (cdb.number(2, 4), cdb.number(6, 4)),
        _ => (cdb.number(2, 4), cdb.number(7, 2)),
    }
}

/// Returns the offset and the length of some blocks, in bytes.
fn bytes_of(unit: &Unit, (lba, count): (u64, u64)) -> Result<(u64, u64), Status> {
    if lba.checked_add(count).is_none_or(|end| end > unit.blocks()) {
        return Err(Sense::LBA_OUT_OF_RANGE.into());
    }
    Ok((lba * u64::from(unit.block_bytes), count * u64::from(unit.block_bytes)))
}

/// Refuses a command that asks for protection information, which the unit does not have.
fn refuse_protection(cdb: &Cdb) -> Result<(), Status> {
    let is_short = cdb.0[0] >> 5 == 0;
    if cdb.0[1] >> 5 == 0 || is_short { Ok(()) } else { invalid_field() }
}

/// Returns the offset and the length of a read or a write, in bytes.
fn transfer_of(Context { cdb, unit, .. }: &Context) -> Result<(u64, u32), Status> {
    refuse_protection(cdb)?;
    let (offset, length) = bytes_of(unit, blocks_of(cdb))?;
    if length > TRANSFER_BYTES_MAX.into() { invalid_field() } else { Ok((offset, length as u32)) }
}

fn io(op: ClientOp, then: Then) -> Outcome {
    Ok(Step::Request(GuardedOp::Io(op), then))
}

pub(super) fn check_range(context: &Context) -> Outcome {
    bytes_of(context.unit, blocks_of(&context.cdb))?;
    super::succeed(context)
}

pub(super) fn read(context: &Context) -> Outcome {
    match transfer_of(context)? {
        (_, 0) => super::succeed(context),
        (offset, len) => io(ClientOp::Read { offset, len }, Then::ReturnData),
    }
}

/// Returns the response to a read that has returned `segments`.
pub(crate) fn conclude_read(segments: Vec<Segment>) -> Response {
    static ZEROS: [u8; 1 << 16] = [0; 1 << 16];
    let mut response = Response::good(segments.iter().map(Segment::len).sum::<usize>() as u32);
    for segment in segments {
        match segment {
            Segment::Data(data) => response.data.push(data),
            Segment::Zeros(length) => {
                let piece = |at| Bytes::from_static(&ZEROS[..ZEROS.len().min(length - at)]);
                response.data.extend((0..length).step_by(ZEROS.len()).map(piece));
            }
            Segment::Allocated(_) | Segment::Unchanged(_) => {
                unreachable!("a read returns its data")
            }
        }
    }
    response
}

/// Executes a WRITE command. If the initiator has sent too little, those blocks are written, and
/// the transport reports an overflow (RFC 7143, 11.4.5.1). A partial block is refused, because it
/// would count as written.
pub(super) fn write(context: &Context) -> Outcome {
    let (offset, length) = transfer_of(context)?;
    let data = context.data.slice(..context.data.len().min(length as usize));
    if !data.len().is_multiple_of(context.unit.block_bytes as usize) {
        let refusal = Response::from(Sense::INVALID_FIELD_IN_INFORMATION_UNIT);
        return Ok(Step::Finish(Response { transfer_bytes: length, ..refusal }));
    }
    if data.is_empty() {
        return Ok(Step::Validate(Response::good(length)));
    }
    io(ClientOp::Write { offset, data }, Then::Respond(Response::good(length)))
}

pub(super) fn verify(context: &Context) -> Outcome {
    let (offset, len) = transfer_of(context)?;
    let expected = match context.cdb.0[1] >> 1 & 3 {
        0 => Bytes::new(),
        1 if context.data.len() >= len as usize => context.data.slice(..len as usize),
        _ => return invalid_field(),
    };
    if len == 0 {
        return super::succeed(context);
    }
    io(ClientOp::Read { offset, len }, Then::Verify(expected))
}

pub(super) fn compare_and_write(context: &Context) -> Outcome {
    let Context { cdb, data, unit, .. } = context;
    refuse_protection(cdb)?;
    let count = u64::from(cdb.0[13]);
    if count > 1 || data.len() as u64 != 2 * count * u64::from(unit.block_bytes) {
        return invalid_field();
    }
    let (offset, length) = bytes_of(unit, (cdb.number(2, 8), count))?;
    if count == 0 {
        return super::succeed(context);
    }
    let then = Then::Respond(Response::good(data.len() as u32));
    let expected = data.slice(..length as usize);
    let data = data.slice(length as usize..);
    Ok(Step::Request(GuardedOp::CompareAndWrite { offset, expected, data }, then))
}

/// Executes WRITE SAME. Without the UNMAP bit, even zeros are written, so that they take space in a
/// thick volume.
pub(super) fn write_same(context: &Context) -> Outcome {
    const UNMAP: u8 = 0x08;
    const NO_DATA: u8 = 0x01;
    let Context { cdb, data, unit, progress, .. } = context;
    let flags = cdb.0[1];
    let known = if cdb.0[0] == 0x93 { UNMAP | NO_DATA } else { UNMAP };
    let block_bytes = unit.block_bytes as usize;
    if flags & !known != 0 {
        return invalid_field();
    }
    let (offset, length) = bytes_of(unit, blocks_of(cdb))?;
    let data_bytes = if flags & NO_DATA == 0 { block_bytes } else { 0 };
    if !(1..=WRITE_SAME_BYTES_MAX).contains(&length) || data.len() != data_bytes {
        return invalid_field();
    }
    let done = Then::Respond(Response::good(data_bytes as u32));
    if flags & UNMAP != 0 && data.iter().all(|byte| *byte == 0) {
        return io(ClientOp::Zero { offset, len: length }, done);
    }
    let start = u64::from(*progress) * u64::from(TRANSFER_BYTES_MAX);
    let piece_bytes = (length - start).min(TRANSFER_BYTES_MAX.into());
    let mut piece = AlignedBuf::zeroed(piece_bytes as usize);
    piece.chunks_mut(block_bytes).for_each(|block| block[..data_bytes].copy_from_slice(data));
    let then = if start + piece_bytes == length { done } else { Then::Continue };
    io(ClientOp::Write { offset: offset + start, data: piece.freeze() }, then)
}

/// Executes UNMAP. Unmapped blocks must read as zeros, so parts of a store's block are zeroed too.
pub(super) fn unmap(context: &Context) -> Outcome {
    let Context { cdb, data, unit, progress, .. } = context;
    let list_bytes = cdb.length(7, 2);
    if cdb.0[1] != 0 {
        return invalid_field();
    }
    if list_bytes == 0 {
        return super::succeed(context);
    }
    let list = data.get(..list_bytes as usize).filter(|list| list.len() >= 8);
    let (header, descriptors) = list.ok_or(Sense::PARAMETER_LIST_LENGTH)?.split_at(8);
    let descriptors =
        descriptors.as_chunks::<16>().0.iter().take(number(&header[2..4]) as usize / 16);
    let ranges = descriptors.map(|one| bytes_of(unit, (number(&one[..8]), number(&one[8..12]))));
    let mut ranges = ranges.collect::<Result<Vec<_>, _>>()?;
    let total_bytes: u64 = ranges.iter().map(|(_, length)| length).sum();
    if ranges.len() > UNMAP_RANGES_MAX as usize || total_bytes > UNMAP_BYTES_MAX {
        return Err(Sense::INVALID_FIELD_IN_PARAMETERS.into());
    }
    ranges.retain(|(_, length)| *length > 0);
    let done = Response::good(list_bytes);
    match ranges[*progress as usize..] {
        [] => Ok(Step::Validate(done)),
        [(offset, len)] => io(ClientOp::Zero { offset, len }, Then::Respond(done)),
        [(offset, len), ..] => io(ClientOp::Zero { offset, len }, Then::Continue),
    }
}

pub(super) fn get_lba_status(Context { cdb, unit, .. }: &Context) -> Outcome {
    let lba = cdb.number(2, 8);
    let (offset, _) = bytes_of(unit, (lba, 1))?;
    let len = (unit.size_bytes - offset).min(STATUS_BYTES_MAX);
    let then = Then::ReturnLbaStatus { lba, allocation_bytes: cdb.length(10, 4) };
    io(ClientOp::Allocation { offset, len }, then)
}

/// Returns the response to a GET LBA STATUS whose query from `lba` on has returned `segments`.
pub(crate) fn lba_status(
    unit: &Unit,
    mut lba: u64,
    allocation_bytes: u32,
    segments: &[Segment],
) -> Response {
    let is_hole = |segment: &Segment| matches!(segment, Segment::Zeros(_));
    let runs = segments.chunk_by(|a, b| is_hole(a) == is_hole(b));
    let mut data = vec![0; 8];
    for run in runs.take((allocation_bytes.saturating_sub(8) as usize / 16).max(1)) {
        let count = unit.blocks_in(run.iter().map(Segment::len).sum::<usize>() as u64);
        data.put_u64(lba);
        data.put_u32(count as u32);
        data.put_slice(&[is_hole(&run[0]).into(), 0, 0, 0]);
        lba += count;
    }
    let length = data.len() as u32 - 4;
    data[..4].copy_from_slice(&length.to_be_bytes());
    Response::with_data(data, allocation_bytes)
}
