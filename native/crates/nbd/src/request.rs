//! The requests of the transmission phase: their header on the wire, and the validated form that
//! `Connection` passes to its owner.

use bytes::{Buf, Bytes};

use crate::Export;
use crate::constants::{REQUEST_MAGIC, cmd, cmd_flag};
use crate::error::Violation;
use crate::limits::EXTENTS_MAX;

/// Identifies a request of one connection until its reply. Unlike the client's cookies, tags do not
/// repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Tag(pub(crate) u64);

/// An event that a connection reports to its owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The negotiation has completed. All following requests are for this export.
    Opened(Export),
    /// A request, which needs exactly one reply. Replies may be given in any order.
    Request(Request),
}

/// A validated request: within the export, aligned to its minimum block size, and permitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The tag to pass to the reply method.
    pub tag: Tag,
    /// The start of the range, in bytes.
    pub offset: u64,
    /// The length of the range in bytes. It is 0 only for a flush, and at most 32 MiB for a read or
    /// write.
    pub length: u32,
    /// The operation and its arguments.
    pub command: Command,
}

/// The operation of a request. The reply is `Connection::reply_ok` unless stated otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Reads the range. Reply with `Connection::reply_read`, or with `read_chunk` and `reply_done`.
    Read,
    /// Writes the range.
    Write {
        /// The payload. Its address equals the offset modulo 4096, so whole blocks are aligned.
        data: Bytes,
        /// Whether the client set force unit access.
        fua: bool,
    },
    /// Makes all previously completed writes durable.
    Flush,
    /// A hint that the range is no longer needed. Unlike other ranges, it need not be aligned to
    /// the minimum block size.
    Trim {
        /// Whether the client set force unit access.
        fua: bool,
    },
    /// Zeroes the range.
    WriteZeroes {
        /// Whether the range must stay allocated.
        no_hole: bool,
        /// Whether to fail with ENOTSUP unless zeroing is faster than writing.
        fast: bool,
        /// Whether the client set force unit access.
        fua: bool,
    },
    /// Queries the range's state. Reply with `Connection::reply_block_status` for each context.
    BlockStatus,
    /// A hint that the range will be read soon.
    Cache,
}

/// A request header as it is received.
///
/// ```text
/// u32 magic   0x25609513
/// u16 flags   command flags
/// u16 command
/// u64 cookie  repeated in the reply
/// u64 offset
/// u32 length  a WRITE is followed by this many bytes
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub flags: u16,
    pub command: u16,
    pub cookie: u64,
    pub offset: u64,
    pub length: u32,
}

impl Header {
    pub const BYTES: usize = 28;

    pub fn parse(raw: &[u8; Self::BYTES]) -> Result<Self, Violation> {
        let mut fields = &raw[..];
        match fields.get_u32() {
            REQUEST_MAGIC => Ok(Self {
                flags: fields.get_u16(),
                command: fields.get_u16(),
                cookie: fields.get_u64(),
                offset: fields.get_u64(),
                length: fields.get_u32(),
            }),
            other => Err(Violation::BadRequestMagic(other)),
        }
    }

    /// Returns the bytes of memory that the request pins until its reply is sent.
    pub fn cost(&self) -> u64 {
        match self.command {
            cmd::READ | cmd::WRITE => u64::from(self.length),
            cmd::BLOCK_STATUS => (EXTENTS_MAX * 8) as u64,
            _ => 0,
        }
    }

    /// Returns the command of an accepted request. `data` is the payload of a write.
    pub fn decode_command(&self, data: Option<Bytes>) -> Command {
        let fua = self.has(cmd_flag::FUA);
        match (self.command, data) {
            (cmd::READ, None) => Command::Read,
            (cmd::WRITE, Some(data)) => Command::Write { data, fua },
            (cmd::FLUSH, None) => Command::Flush,
            (cmd::TRIM, None) => Command::Trim { fua },
            (cmd::CACHE, None) => Command::Cache,
            (cmd::BLOCK_STATUS, None) => Command::BlockStatus,
            (cmd::WRITE_ZEROES, None) => Command::WriteZeroes {
                no_hole: self.has(cmd_flag::NO_HOLE),
                fast: self.has(cmd_flag::FAST_ZERO),
                fua,
            },
            (other, _) => unreachable!("command {other} was not admitted"),
        }
    }

    fn has(&self, flag: u16) -> bool {
        self.flags & flag != 0
    }
}
