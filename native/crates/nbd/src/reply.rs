//! Encodes the simple and structured replies of the transmission phase into a connection's outbox.
//! "Chunk" and "extent" are NBD's terms here, not Shoal's units (`docs/internals/formats/nbd.md`).

use bytes::{BufMut, Bytes, BytesMut};

use crate::constants::{SIMPLE_REPLY_MAGIC, STRUCTURED_REPLY_MAGIC, chunk, cmd_flag};
use crate::context::MetaContext;
use crate::error::Errno;
use crate::in_flight::InFlight;
use crate::limits::{EXTENTS_MAX, HOLE_BYTES_MIN};
use crate::outbox::Outbox;

/// A contiguous part of a read's result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadPart {
    /// Data, which is sent without a copy.
    Data(Bytes),
    /// This number of zero bytes.
    Hole(u32),
}

impl ReadPart {
    /// Returns the length in bytes.
    pub fn len(&self) -> u64 {
        match self {
            Self::Data(data) => data.len() as u64,
            Self::Hole(count) => u64::from(*count),
        }
    }

    /// Returns whether the length is 0.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn is_hole_chunk(&self) -> bool {
        matches!(self, Self::Hole(count) if *count >= HOLE_BYTES_MIN)
    }
}

/// A range with a uniform state, in the reply to a block status query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The length in bytes.
    pub length: u64,
    /// Whether the range is unallocated, so that a write to it may fail with ENOSPC.
    pub hole: bool,
    /// Whether the range is known to read as zeros.
    pub zero: bool,
    /// Whether the range was written or discarded since the snapshot of the queried context.
    pub changed: bool,
}

/// Queues a simple reply:
///
/// ```text
/// u32 magic   0x67446698
/// u32 error   0 = success
/// u64 cookie
/// ```
pub fn simple(out: &mut Outbox, cookie: u64, error: u32) {
    out.put(16, |buf| {
        buf.put_u32(SIMPLE_REPLY_MAGIC);
        buf.put_u32(error);
        buf.put_u64(cookie);
    });
}

/// Queues the simple reply to a read, followed by all its data.
pub fn simple_read(out: &mut Outbox, cookie: u64, parts: Vec<ReadPart>) {
    simple(out, cookie, 0);
    for part in parts {
        push_part(out, part);
    }
}

/// Queues the header of a structured reply chunk, followed by the fields that `fixed` writes:
///
/// ```text
/// u32 magic   0x668e33ef
/// u16 flags   bit 0: last chunk of this reply
/// u16 type
/// u64 cookie
/// u32 length  of the chunk's payload
/// ```
fn chunk(
    out: &mut Outbox,
    cookie: u64,
    (kind, done): (u16, bool),
    length: u64,
    fixed: impl FnOnce(&mut BytesMut),
) {
    let inline = if kind == chunk::OFFSET_DATA { 8 } else { length as usize };
    out.put(20 + inline, |buf| {
        buf.put_u32(STRUCTURED_REPLY_MAGIC);
        buf.put_u16(if done { chunk::FLAG_DONE } else { 0 });
        buf.put_u16(kind);
        buf.put_u64(cookie);
        buf.put_u32(u32::try_from(length).expect("chunks are bounded"));
        fixed(buf);
    });
}

/// Queues the empty chunk that ends a structured reply.
pub fn done(out: &mut Outbox, cookie: u64) {
    chunk(out, cookie, (chunk::NONE, true), 0, |_| {});
}

/// Queues a final error chunk: `u32 error, u16 length, message`.
pub fn error(out: &mut Outbox, cookie: u64, errno: Errno) {
    let text = errno.message();
    chunk(out, cookie, (chunk::ERROR, true), 6 + text.len() as u64, |buf| {
        put_error(buf, errno);
    });
}

/// Queues a non-final error chunk with an offset: `u32 error, u16 length, message, u64 offset`.
pub fn error_at(out: &mut Outbox, cookie: u64, errno: Errno, offset: u64) {
    let text = errno.message();
    chunk(out, cookie, (chunk::ERROR_OFFSET, false), 14 + text.len() as u64, |buf| {
        put_error(buf, errno);
        buf.put_u64(offset);
    });
}

fn put_error(buf: &mut bytes::BytesMut, errno: Errno) {
    let text = errno.message();
    buf.put_u32(errno.code());
    buf.put_u16(text.len() as u16);
    buf.put_slice(text.as_bytes());
}

/// Queues read data as chunks, one per run of data and one per sufficiently large hole. With
/// `whole`, which the client's DF flag requires, there is exactly one. With `last`, the final chunk
/// ends the reply.
pub fn read_chunks(
    out: &mut Outbox,
    cookie: u64,
    mut offset: u64,
    parts: Vec<ReadPart>,
    (whole, last): (bool, bool),
) {
    let mut parts = parts.into_iter().filter(|part| !part.is_empty()).peekable();
    while let Some(first) = parts.next() {
        let hole = first.is_hole_chunk() && !whole;
        let mut length = first.len();
        let mut run = vec![first];
        while let Some(part) = parts.next_if(|part| whole || part.is_hole_chunk() == hole) {
            length += part.len();
            run.push(part);
        }
        let done = last && parts.peek().is_none();
        if hole {
            put_hole(out, cookie, offset, length, done);
        } else {
            put_data(out, cookie, offset, length, done);
            run.into_iter().for_each(|part| push_part(out, part));
        }
        offset += length;
    }
}

/// Queues the start of a data chunk: `u64 offset`. The caller appends the data.
fn put_data(out: &mut Outbox, cookie: u64, offset: u64, length: u64, done: bool) {
    chunk(out, cookie, (chunk::OFFSET_DATA, done), 8 + length, |buf| buf.put_u64(offset));
}

/// Queues a hole chunk: `u64 offset, u32 length`.
fn put_hole(out: &mut Outbox, cookie: u64, offset: u64, length: u64, done: bool) {
    chunk(out, cookie, (chunk::OFFSET_HOLE, done), 12, |buf| {
        buf.put_u64(offset);
        buf.put_u32(u32::try_from(length).expect("within a request"));
    });
}

fn push_part(out: &mut Outbox, part: ReadPart) {
    match part {
        ReadPart::Data(data) => out.push(data),
        ReadPart::Hole(count) => out.push_zeros(u64::from(count)),
    }
}

/// Queues the block status chunk of the request's next context: `u32 context`, then
/// `u32 length, u32 state` per extent. Adjacent extents with the same state are merged, and the
/// list is clipped to the request. With the flag `REQ_ONE`, only the first extent is sent.
///
/// # Panics
/// Panics if `extents` covers no bytes of the request.
pub fn block_status(
    out: &mut Outbox,
    pending: &InFlight,
    contexts: &[MetaContext],
    extents: &[Extent],
) {
    let index = pending.covered as usize;
    let count_max = if pending.flags & cmd_flag::REQ_ONE != 0 { 1 } else { EXTENTS_MAX };
    let list = clip(extents, contexts[index], u64::from(pending.length), count_max);
    assert!(!list.is_empty(), "a reply needs at least one extent");
    let length = 4 + 8 * list.len() as u64;
    let done = index + 1 == contexts.len();
    chunk(out, pending.cookie, (chunk::BLOCK_STATUS, done), length, |buf| {
        buf.put_u32(index as u32 + 1);
        for (length, state) in list {
            buf.put_u32(length);
            buf.put_u32(state);
        }
    });
}

fn clip(
    extents: &[Extent],
    context: MetaContext,
    mut remaining: u64,
    count_max: usize,
) -> Vec<(u32, u32)> {
    let mut list: Vec<(u32, u32)> = Vec::new();
    for extent in extents {
        let length = extent.length.min(remaining) as u32;
        remaining -= u64::from(length);
        let same = list.last().is_some_and(|(_, state)| *state == context.state(extent));
        if length == 0 {
            continue;
        } else if same {
            list.last_mut().expect("same as the last").0 += length;
        } else if list.len() == count_max {
            break;
        } else {
            list.push((length, context.state(extent)));
        }
    }
    list
}
