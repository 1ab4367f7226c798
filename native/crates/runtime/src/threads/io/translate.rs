//! Translates NBD requests into head operations, and head results into NBD replies. The ublk front
//! end shares the discard rounding and the operation kinds.

use std::sync::LazyLock;

use bytes::Bytes;
use shoal_engine::client::{ClientError, ClientOp, OpKind, Segment};
use shoal_nbd::{Command, Errno, Extent, MetaContext, ReadPart, Request};
use shoal_types::BLOCK_BYTES;
use shoal_types::buffer::AlignedBuf;
use shoal_types::geometry::MESSAGE_BLOCKS_MAX;

/// The size of the sequential writes that implement `WRITE_ZEROES` with `NO_HOLE`.
const ZEROS_BYTES_MAX: usize = MESSAGE_BLOCKS_MAX as usize * BLOCK_BYTES;

/// Returns the head operation for an NBD request, or `None` if there is nothing to do. For
/// `WRITE_ZEROES` with `NO_HOLE` it returns only the first piece, and for a block status only the
/// query for `context`.
///
/// # Errors
/// [`Errno::NotSupported`] if such a request also demands `FAST_ZERO`.
pub fn client_op(
    request: &Request,
    context: Option<MetaContext>,
) -> Result<Option<(OpKind, ClientOp)>, Errno> {
    let (offset, len) = (request.offset, request.length);
    Ok(match &request.command {
        Command::Read => Some((OpKind::Read, ClientOp::Read { offset, len })),
        Command::Write { data, .. } => {
            Some((OpKind::Write, ClientOp::Write { offset, data: data.clone() }))
        }
        Command::Flush => Some((OpKind::Flush, ClientOp::Flush)),
        Command::Trim { .. } => whole_blocks(offset, u64::from(len))
            .map(|(offset, len)| (OpKind::Zero, ClientOp::Zero { offset, len })),
        Command::WriteZeroes { no_hole: true, fast: true, .. } => return Err(Errno::NotSupported),
        Command::WriteZeroes { no_hole: true, .. } => {
            Some((OpKind::Write, write_zeros(offset, u64::from(len))))
        }
        Command::WriteZeroes { .. } => {
            Some((OpKind::Zero, ClientOp::Zero { offset, len: u64::from(len) }))
        }
        Command::BlockStatus => {
            let context = context.ok_or(Errno::Invalid)?;
            Some((OpKind::Status, block_status(context, offset, u64::from(len))))
        }
        Command::Cache => None,
    })
}

/// Returns the query that yields the block status of a range in one context.
pub fn block_status(context: MetaContext, offset: u64, len: u64) -> ClientOp {
    match context {
        MetaContext::Allocation => ClientOp::Allocation { offset, len },
        MetaContext::Dirty(since) | MetaContext::Changes(since) => {
            ClientOp::Changes { since, offset, len }
        }
    }
}

/// Returns a write for the first piece of a range of zeros that must occupy disk space.
pub fn write_zeros(offset: u64, len: u64) -> ClientOp {
    static ZEROS: LazyLock<Bytes> = LazyLock::new(|| AlignedBuf::zeroed(ZEROS_BYTES_MAX).freeze());
    // Align the buffer so that block boundaries in memory match those of the volume.
    let lead = (offset % BLOCK_BYTES as u64) as usize;
    let end = (lead as u64 + len).min(ZEROS_BYTES_MAX as u64) as usize;
    ClientOp::Write { offset, data: ZEROS.slice(lead..end) }
}

/// Shrinks a discard's byte range to whole blocks; `None` if it contains none. A discard is only a
/// hint, and skipping partial blocks avoids a read-modify-write.
pub fn whole_blocks(offset: u64, len: u64) -> Option<(u64, u64)> {
    let block = BLOCK_BYTES as u64;
    let first = offset.next_multiple_of(block);
    let end = (offset + len) / block * block;
    (first < end).then(|| (first, end - first))
}

/// Converts a read result into the parts of an NBD reply.
pub fn read_parts(segments: Vec<Segment>) -> Vec<ReadPart> {
    let part = |segment| match segment {
        Segment::Data(data) => ReadPart::Data(data),
        Segment::Zeros(len) => ReadPart::Hole(len as u32),
        Segment::Allocated(_) | Segment::Unchanged(_) => unreachable!("a read returns its data"),
    };
    segments.into_iter().map(part).collect()
}

/// Converts a block status into NBD extents. Unallocated ranges read as zeros.
pub fn extents(segments: &[Segment]) -> Vec<Extent> {
    let extent = |segment: &Segment| {
        let zero = matches!(segment, Segment::Zeros(_));
        let changed = !matches!(segment, Segment::Unchanged(_));
        Extent { length: segment.len() as u64, hole: zero, zero, changed }
    };
    segments.iter().map(extent).collect()
}

/// Maps a head's error to an NBD error code.
pub fn errno(error: ClientError) -> Errno {
    match error {
        ClientError::NoSpace => Errno::NoSpace,
        ClientError::OutOfRange => Errno::Invalid,
        ClientError::Closed => Errno::Shutdown,
        ClientError::ReadOnly => Errno::NotPermitted,
        ClientError::BadBlock { .. } | ClientError::Fenced | ClientError::Deleted => Errno::Io,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_hole_zeros_are_written_in_aligned_pieces() {
        let (mut offset, end) = (512, (5 << 20) + 512);
        let mut pieces = Vec::new();
        while offset < end {
            let ClientOp::Write { offset: at, data } = write_zeros(offset, end - offset) else {
                panic!("no write")
            };
            assert!(at == offset && data.iter().all(|byte| *byte == 0));
            assert_eq!(data.as_ptr() as u64 % 4096, offset % 4096);
            offset += data.len() as u64;
            pieces.push(data.len());
        }
        assert_eq!(offset, end);
        assert_eq!(pieces, [(1 << 20) - 512, 1 << 20, 1 << 20, 1 << 20, 1 << 20, 512]);
    }

    #[test]
    fn a_discard_skips_partial_blocks() {
        assert_eq!(whole_blocks(0, 4096), Some((0, 4096)));
        assert_eq!(whole_blocks(1, 8191), Some((4096, 4096)));
        assert_eq!(whole_blocks(512, 4096), None);
        assert_eq!(whole_blocks(4095, 4098), Some((4096, 4096)));
    }
}
