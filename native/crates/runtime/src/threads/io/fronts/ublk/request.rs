//! Translates ublk requests into the operations of a port, and copies their data from and to the
//! kernel.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::ops::Deref;
use std::sync::Arc;

use shoal_engine::client::{ClientError, ClientOp, OpKind, Segment};
use shoal_engine::head::Transfer;
use shoal_types::BLOCK_BYTES;
use shoal_types::buffer::BufferPool;
use shoal_ublk::{Device, Op, Queue, Request, RequestData};

use crate::threads::io::fronts::discard;
use crate::threads::io::volumes::{ClientMemory, Lender, Loan};

/// The source of zeros for reads of holes.
static ZEROS: [u8; 128 << 10] = [0; 128 << 10];

/// Returns the metrics category of a request.
pub fn kind(request: &Request) -> OpKind {
    match request.op {
        Op::Read => OpKind::Read,
        Op::Write => OpKind::Write,
        Op::Flush => OpKind::Flush,
        Op::Discard | Op::WriteZeroes { .. } => OpKind::Zero,
    }
}

/// Returns the operation for a request, or `None` if there is nothing to do. A write's data is
/// copied from the kernel into a buffer that sockets and `O_DIRECT` files can use directly.
///
/// # Errors
/// If the data cannot be copied.
pub fn client_op(
    queue: &Queue,
    request: &Request,
    pool: &BufferPool,
) -> io::Result<Option<ClientOp>> {
    let Request { offset, len, .. } = *request;
    Ok(match request.op {
        Op::Read => Some(ClientOp::Read { offset, len: data_bytes(request) }),
        Op::Write => Some(write(queue, request, pool)?),
        Op::Flush => Some(ClientOp::Flush),
        Op::Discard => discard(offset, len),
        // `may_free` is ignored. mkfs clears whole journals without it, and a thin volume would
        // have to write those zeros although it never reserves space.
        Op::WriteZeroes { .. } => Some(ClientOp::Zero { offset, len }),
    })
}

/// Copies a write's data so that block boundaries in memory match those of the volume.
fn write(queue: &Queue, request: &Request, pool: &BufferPool) -> io::Result<ClientOp> {
    let lead = (request.offset % BLOCK_BYTES as u64) as usize;
    let end = lead + data_bytes(request) as usize;
    let mut buffer = pool.take(end);
    buffer.extend_zeros(lead);
    queue.data(request.tag).copy_from_request(&mut buffer.spare_mut()[..end - lead])?;
    // SAFETY: the buffer holds `lead` zeros, followed by the bytes that the kernel just copied.
    unsafe { buffer.set_len(end) };
    Ok(ClientOp::Write { offset: request.offset, data: buffer.freeze().slice(lead..) })
}

/// Copies a read's result to the kernel, and returns its length in bytes.
///
/// # Errors
/// The errno of a failed or partial copy.
pub fn give(
    target: &RequestData<impl Deref<Target = Device>>,
    len: u64,
    segments: &[Segment],
) -> Result<u32, i32> {
    let total: usize = segments.iter().map(Segment::len).sum();
    assert_eq!(total as u64, len, "a read is answered whole");
    let given = match segments {
        [Segment::Data(data)] => target.copy_to_request(0, data),
        segments => target.copy_to_request_vectored(0, &pieces(segments)),
    };
    given.map(|()| total as u32).map_err(|error| error.raw_os_error().unwrap_or(libc::EIO))
}

/// The data of a request, for a lane to copy.
struct LentData {
    data: RequestData<Arc<Device>>,
    len: u64,
}

// SAFETY: `copy_from_request` initializes all of its buffer, or fails.
unsafe impl ClientMemory for LentData {
    fn take(&self, into: &mut [MaybeUninit<u8>]) -> bool {
        self.data.copy_from_request(into).is_ok()
    }

    fn give(&self, segments: &[Segment]) -> bool {
        give(&self.data, self.len, segments).is_ok()
    }
}

/// Returns the loan for a request that has data.
pub fn lend(queue: &Queue, request: &Request) -> (Loan, Lender) {
    let is_write = request.op == Op::Write;
    let transfer = Transfer { offset: request.offset, len: data_bytes(request), is_write };
    Loan::new(transfer, LentData { data: queue.shared_data(request.tag), len: request.len })
}

fn pieces(segments: &[Segment]) -> Vec<IoSlice<'_>> {
    let mut pieces = Vec::with_capacity(segments.len());
    for segment in segments {
        match segment {
            Segment::Data(data) => pieces.push(IoSlice::new(data)),
            Segment::Allocated(_) | Segment::Unchanged(_) => {
                unreachable!("a read returns its data")
            }
            Segment::Zeros(len) => {
                let mut left = *len;
                while left > 0 {
                    let part = left.min(ZEROS.len());
                    pieces.push(IoSlice::new(&ZEROS[..part]));
                    left -= part;
                }
            }
        }
    }
    pieces
}

/// Returns the byte count to commit for a successful request that returns no data.
pub fn done_bytes(request: &Request) -> u32 {
    if request.has_data() { data_bytes(request) } else { 0 }
}

/// Returns the length of a read or write, which never exceeds the device's maximum I/O size.
fn data_bytes(request: &Request) -> u32 {
    u32::try_from(request.len).expect("checked against the largest I/O")
}

/// Maps a port's error to a positive errno.
pub fn errno(error: ClientError) -> i32 {
    match error {
        ClientError::NoSpace => libc::ENOSPC,
        ClientError::OutOfRange => libc::EINVAL,
        ClientError::ReadOnly => libc::EROFS,
        ClientError::BadBlock { .. }
        | ClientError::Fenced
        | ClientError::Deleted
        | ClientError::Interrupted
        | ClientError::Closed => libc::EIO,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holes_become_zeros_of_the_same_length() {
        let data = bytes::Bytes::from_static(b"abc");
        let segments =
            [Segment::Zeros(300 << 10), Segment::Data(data), Segment::Zeros(1), Segment::Zeros(0)];
        let pieces = pieces(&segments);
        let lengths: Vec<usize> = pieces.iter().map(|piece| piece.len()).collect();
        assert_eq!(lengths, [128 << 10, 128 << 10, 44 << 10, 3, 1]);
        assert_eq!(&*pieces[3], b"abc");
        let zeros = pieces.iter().enumerate().filter(|(i, _)| *i != 3);
        assert!(zeros.flat_map(|(_, piece)| piece.iter()).all(|byte| *byte == 0));
    }

    #[test]
    fn only_lack_of_space_maps_to_enospc() {
        assert_eq!(errno(ClientError::NoSpace), libc::ENOSPC);
        assert_eq!(errno(ClientError::Fenced), libc::EIO);
        assert_eq!(errno(ClientError::Deleted), libc::EIO);
    }
}
