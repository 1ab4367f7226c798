//! The frames inside a TLS stream: header layout, size limits, decoder and send queue
//! (docs/internals/formats/wire.md, section 2). `Link` decodes frames, and the runtime builds them.
//!
//! Framing does not rely on TLS for integrity. The header and the meta section have their own CRCs,
//! and block data is covered end to end by the block CRCs in the meta section.
//!
//! ```text
//! offset size
//!      0    2  magic        53 48 ("SH")
//!      2    1  version      FRAME_VERSION; offsets 0..4 mean the same in every version
//!      3    1  kind         see `Kind`
//!      4    2  flags        bit 0 REPLY, bit 1 MORE; others zero
//!      6    2  zero
//!      8    8  request id   chosen by the requester, repeated in the reply
//!     16    8  store        disk ID that a replication frame is for; otherwise zero
//!     24    4  meta bytes
//!     28    4  payload bytes
//!     32    4  CRC-32C of meta
//!     36    4  CRC-32C of bytes 0..36
//!     40       meta, then payload
//! ```
//! All numbers are little endian.

mod decoder;
mod gate;
mod kind;
mod outgoing;
#[cfg(test)]
mod tests;

use shoal_types::DiskId;
use shoal_types::checksum::crc32c;

pub use decoder::{Frame, FrameDecoder};
pub use gate::Gate;
pub use kind::Kind;
pub use outgoing::{Outgoing, TooLong};

/// The first two bytes of every frame.
pub const FRAME_MAGIC: [u8; 2] = *b"SH";
/// The version of the header layout. Other versions are rejected.
pub const FRAME_VERSION: u8 = 1;
/// The size of a frame header.
pub const HEADER_BYTES: usize = 40;
const HEADER_CRC_AT: usize = 36;

/// The maximum size of a replication request's meta section, in bytes.
pub const REQUEST_META_BYTES_MAX: u32 = 256 << 10;
/// The maximum size of a replication reply's meta section, in bytes. Longer lists are paginated.
pub const REPLY_META_BYTES_MAX: u32 = 1 << 20;
/// The maximum size of one consensus, cluster state or API frame's meta section, in bytes. Longer
/// messages are split into frames with [`flags::MORE`].
pub const SERVICE_BYTES_MAX: u32 = 1 << 20;
/// The maximum amount of block data in one frame, in bytes.
pub const PAYLOAD_BYTES_MAX: u32 =
    shoal_types::geometry::MESSAGE_BLOCKS_MAX * shoal_types::BLOCK_BYTES as u32;
/// The maximum size of the meta section in hello, join and goaway frames, in bytes.
pub const GREETING_BYTES_MAX: u32 = 4 << 10;

/// The bits of [`Header::flags`].
pub mod flags {
    /// The frame is the reply to the frame with the same request ID in the other direction.
    pub const REPLY: u16 = 1 << 0;
    /// More frames with the same request ID follow.
    pub const MORE: u16 = 1 << 1;
    pub(super) const KNOWN: u16 = REPLY | MORE;
}

/// A decoded frame header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The frame type.
    pub kind: Kind,
    /// A combination of [`flags`].
    pub flags: u16,
    /// Chosen by the requester and repeated in the reply.
    pub request_id: u64,
    /// The disk that a replication frame is for; 0 in other frames.
    pub store: DiskId,
    /// The length of the meta section.
    pub meta_bytes: u32,
    /// The length of the payload.
    pub payload_bytes: u32,
    /// The CRC-32C of the meta section.
    pub meta_crc: u32,
}

/// A framing error. The start of the next frame is unknown, so the connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame does not start with [`FRAME_MAGIC`].
    #[error("invalid frame magic {0:02x?}")]
    Magic([u8; 2]),
    /// The version is not [`FRAME_VERSION`].
    #[error("unsupported frame version {0}")]
    Version(u8),
    /// The header is corrupt.
    #[error("frame header checksum mismatch")]
    HeaderCrc,
    /// The kind is not defined.
    #[error("unknown frame kind {0}")]
    UnknownKind(u8),
    /// The connection's [`Gate`] does not currently allow this kind.
    #[error("a {0:?} frame is not allowed on this connection")]
    KindRefused(Kind),
    /// An unknown flag or a reserved bit is set.
    #[error("unknown frame flags {0:#06x}")]
    Flags(u16),
    /// The meta section exceeds the limit of the frame's kind.
    #[error("frame meta section of {bytes} bytes exceeds the limit of {max}")]
    MetaTooLong {
        /// The declared length.
        bytes: u32,
        /// The limit in bytes.
        max: u32,
    },
    /// The payload exceeds the limit of the frame's kind.
    #[error("frame payload of {bytes} bytes exceeds the limit of {max}")]
    PayloadTooLong {
        /// The declared length.
        bytes: u32,
        /// The limit in bytes.
        max: u32,
    },
    /// The meta section is corrupt.
    #[error("frame meta section checksum mismatch")]
    MetaCrc,
    /// The decoder has already failed.
    #[error("an earlier framing error ended this stream")]
    Dead,
}

impl Header {
    /// Creates a header whose other fields are 0. [`Outgoing`] fills in the lengths and the CRC.
    pub fn new(kind: Kind, request_id: u64) -> Self {
        Self {
            kind,
            flags: 0,
            request_id,
            store: DiskId(0),
            meta_bytes: 0,
            payload_bytes: 0,
            meta_crc: 0,
        }
    }

    /// Returns whether [`flags::REPLY`] is set.
    pub fn is_reply(&self) -> bool {
        self.flags & flags::REPLY != 0
    }

    /// Encodes the header, including its own CRC.
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..2].copy_from_slice(&FRAME_MAGIC);
        bytes[2] = FRAME_VERSION;
        bytes[3] = self.kind as u8;
        bytes[4..6].copy_from_slice(&self.flags.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.request_id.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.store.0.to_le_bytes());
        bytes[24..28].copy_from_slice(&self.meta_bytes.to_le_bytes());
        bytes[28..32].copy_from_slice(&self.payload_bytes.to_le_bytes());
        bytes[32..36].copy_from_slice(&self.meta_crc.to_le_bytes());
        let crc = crc32c(&bytes[..HEADER_CRC_AT]);
        bytes[HEADER_CRC_AT..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes a header. The [`Gate`] checks separately whether its kind and lengths are allowed.
    ///
    /// # Errors
    /// [`FrameError`] if the magic, version, CRC, kind or flags are invalid.
    pub fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Self, FrameError> {
        let [magic0, magic1, version, kind, ..] = *bytes;
        if [magic0, magic1] != FRAME_MAGIC {
            return Err(FrameError::Magic([magic0, magic1]));
        }
        if version != FRAME_VERSION {
            return Err(FrameError::Version(version));
        }
        let (fields, crc) = bytes.split_at(HEADER_CRC_AT);
        if crc32c(fields).to_le_bytes() != crc {
            return Err(FrameError::HeaderCrc);
        }
        let kind = Kind::from_u8(kind).ok_or(FrameError::UnknownKind(kind))?;
        let header = Self {
            kind,
            flags: u16::from_le_bytes(field(bytes, 4)),
            request_id: u64::from_le_bytes(field(bytes, 8)),
            store: DiskId(u64::from_le_bytes(field(bytes, 16))),
            meta_bytes: u32::from_le_bytes(field(bytes, 24)),
            payload_bytes: u32::from_le_bytes(field(bytes, 28)),
            meta_crc: u32::from_le_bytes(field(bytes, 32)),
        };
        if header.flags & !flags::KNOWN != 0 || field(bytes, 6) != [0; 2] {
            return Err(FrameError::Flags(header.flags));
        }
        Ok(header)
    }
}

fn field<const N: usize>(bytes: &[u8; HEADER_BYTES], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("a field lies inside the header")
}
