//! Encodes replication requests and replies as frames, and decodes them
//! (docs/internals/formats/wire.md, section 4). The runtime calls it for every message between a
//! head or a joining member and a store.
//!
//! A message's fields go into the frame's meta section, and its block data into the payload. The
//! decoder bounds every list by the remaining input, checks every tag and rejects trailing bytes.

mod fields;
mod macros;
mod reply;
mod request;
#[cfg(test)]
pub(crate) mod tests;

use bytes::Bytes;
use shoal_types::{BlockBytes, DiskId, Reply, Request};

pub use crate::cursor::Malformed;
use crate::frame::{Frame, Header, Kind, Outgoing, TooLong};
pub use fields::{COPY_ENTRIES_MAX, INSTALLED_ENTRIES_MAX};

/// A message could not be decoded. The sender is faulty, so the caller closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The message type is not defined.
    #[error("unknown {kind:?} type {number}")]
    UnknownMessage {
        /// The kind of the frame.
        kind: Kind,
        /// The first byte of the meta section.
        number: u8,
    },
    /// The meta section is invalid.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// The payload's length does not match the blocks that the meta section lists.
    #[error("expected {expected} bytes of block data, received {got}")]
    PayloadBytes {
        /// The number of bytes that the meta section requires.
        expected: u64,
        /// The payload's length in bytes.
        got: usize,
    },
    /// The blocks are compressed or encrypted. These encodings are reserved.
    #[error("unsupported block compression or encryption")]
    Encoding,
}

/// Appends a request frame for the store on `disk`. The block data is not copied.
///
/// # Errors
/// [`TooLong`] if the message exceeds the frame limits; `out` is then unchanged.
///
/// # Panics
/// If a write does not have exactly one CRC per block.
pub fn encode_request(
    out: &mut Outgoing,
    request_id: u64,
    disk: DiskId,
    message: &Request,
) -> Result<(), TooLong> {
    let header = Header { store: disk, ..Header::new(Kind::Request, request_id) };
    let data = request::payload(message);
    out.push_with(
        header,
        |meta| request::encode(meta, message),
        |payload| {
            if let Some(data) = data {
                payload.push(data);
            }
        },
    )
}

/// Appends the reply of the store on `disk` to request `request_id`. The block data is not copied.
///
/// # Errors
/// [`TooLong`] if the message exceeds the frame limits; `out` is then unchanged.
///
/// # Panics
/// If a block's data is not exactly 4 KiB long.
pub fn encode_reply(
    out: &mut Outgoing,
    request_id: u64,
    disk: DiskId,
    message: &Reply,
) -> Result<(), TooLong> {
    let flags = crate::frame::flags::REPLY;
    let header = Header { store: disk, flags, ..Header::new(Kind::Reply, request_id) };
    out.push_with(
        header,
        |meta| reply::encode(meta, message),
        |payload| reply::payload(message, |data| payload.push(data)),
    )
}

/// Decodes a frame of kind [`Kind::Request`]. The result shares the frame's payload buffer.
///
/// # Errors
/// [`CodecError`] if the frame is not exactly one valid request.
pub fn decode_request(frame: &Frame<'_>) -> Result<Request, CodecError> {
    debug_assert_eq!(frame.header.kind, Kind::Request);
    request::decode(frame.meta, &frame.payload)
}

/// Decodes a frame of kind [`Kind::Reply`]. The result shares the frame's payload buffer.
///
/// # Errors
/// [`CodecError`] if the frame is not exactly one valid reply.
pub fn decode_reply(frame: &Frame<'_>) -> Result<Reply, CodecError> {
    debug_assert_eq!(frame.header.kind, Kind::Reply);
    reply::decode(frame.meta, &frame.payload)
}

/// A cursor over a payload, which holds the blocks in the order that the meta section lists them.
pub(crate) struct Blocks<'a> {
    payload: &'a Bytes,
    at: usize,
}

impl<'a> Blocks<'a> {
    pub(crate) fn new(payload: &'a Bytes) -> Self {
        Self { payload, at: 0 }
    }

    /// Returns the next `bytes` bytes without copying them.
    pub(crate) fn take(&mut self, bytes: usize) -> Result<BlockBytes, CodecError> {
        let end = self.at + bytes;
        if end > self.payload.len() {
            return Err(CodecError::PayloadBytes { expected: end as u64, got: self.payload.len() });
        }
        let data = BlockBytes::within(self.payload, self.at..end);
        self.at = end;
        Ok(data)
    }

    pub(crate) fn finish(self) -> Result<(), CodecError> {
        if self.at == self.payload.len() {
            return Ok(());
        }
        Err(CodecError::PayloadBytes { expected: self.at as u64, got: self.payload.len() })
    }
}
