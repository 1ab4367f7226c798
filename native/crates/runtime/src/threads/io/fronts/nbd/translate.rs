//! Translates NBD requests into the operations of a port, and their results into NBD replies.

use std::sync::LazyLock;

use bytes::Bytes;
use shoal_engine::client::{ClientError, ClientOp, Segment};
use shoal_nbd::{Command, Errno, Extent, MetaContext, ReadPart, Request};
use shoal_types::BLOCK_BYTES;
use shoal_types::buffer::AlignedBuf;
use shoal_types::geometry::MESSAGE_BLOCKS_MAX;

use crate::threads::io::fronts::discard;

/// The size of the sequential writes that implement `WRITE_ZEROES` with `NO_HOLE`.
const ZEROS_BYTES_MAX: usize = MESSAGE_BLOCKS_MAX as usize * BLOCK_BYTES;

/// Returns the operation for an NBD request, or `None` if there is nothing to do. For
/// `WRITE_ZEROES` with `NO_HOLE` it returns only the first piece, and for a block status only the
/// query for `context`.
///
/// # Errors
/// [`Errno::NotSupported`] if such a request also demands `FAST_ZERO`.
pub fn client_op(
    request: &Request,
    context: Option<MetaContext>,
) -> Result<Option<ClientOp>, Errno> {
    let offset = request.offset;
    let len = u64::from(request.length);
    Ok(match &request.command {
        Command::Read => Some(ClientOp::Read { offset, len: request.length }),
        Command::Write { data, .. } => Some(ClientOp::Write { offset, data: data.clone() }),
        Command::Flush => Some(ClientOp::Flush),
        Command::Trim { .. } => discard(offset, len),
        Command::WriteZeroes { no_hole: true, fast: true, .. } => return Err(Errno::NotSupported),
        Command::WriteZeroes { no_hole: true, .. } => Some(write_zeros(offset, len)),
        Command::WriteZeroes { .. } => Some(ClientOp::Zero { offset, len }),
        Command::BlockStatus => Some(block_status(context.ok_or(Errno::Invalid)?, offset, len)),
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

/// Returns a write for the first piece of a range of zeros that should occupy disk space. The head
/// decides whether it does (docs/internals/io-path.md).
pub fn write_zeros(offset: u64, len: u64) -> ClientOp {
    static ZEROS: LazyLock<Bytes> = LazyLock::new(|| AlignedBuf::zeroed(ZEROS_BYTES_MAX).freeze());
    // Align the buffer so that block boundaries in memory match those of the volume.
    let lead = (offset % BLOCK_BYTES as u64) as usize;
    let end = (lead as u64 + len).min(ZEROS_BYTES_MAX as u64) as usize;
    ClientOp::Write { offset, data: ZEROS.slice(lead..end) }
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

/// Maps a port's error to an NBD error code.
pub fn errno(error: ClientError) -> Errno {
    match error {
        ClientError::NoSpace => Errno::NoSpace,
        ClientError::OutOfRange => Errno::Invalid,
        ClientError::Closed => Errno::Shutdown,
        ClientError::ReadOnly => Errno::NotPermitted,
        ClientError::BadBlock { .. }
        | ClientError::Fenced
        | ClientError::Deleted
        | ClientError::Interrupted => Errno::Io,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_hole_zeros_are_written_in_aligned_pieces() {
        let mut offset = 512;
        let end = (5 << 20) + 512;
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
}
