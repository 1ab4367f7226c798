//! The virtio block device (virtio 1.2, section 5.2): its features, its configuration and its requests.
//! A request may be of any length, and is executed in pieces of a bounded size.

use bytes::Bytes;
use shoal_types::BLOCK_BYTES;
use shoal_types::buffer::BufferPool;

use crate::memory::GuestMemory;
use crate::queue::{Buffer, Chain, QUEUES_MAX};
use crate::{LentPiece, Result, field, require};

const SECTOR_BYTES: u64 = 512;
const HEADER_BYTES: u64 = 16;
const SERIAL_BYTES: usize = 20;
/// The most data segments in one request. With its header and its status, such a request fits into
/// QEMU's default ring.
const SEGMENTS_MAX: u32 = 126;
const ZERO_SECTORS_MAX: u32 = 1 << 22;
pub const PIECE_BYTES_MAX: u64 = 4 << 20;
pub const CONFIG_BYTES: usize = 256;

const SEG_MAX: u64 = 1 << 2;
const READ_ONLY: u64 = 1 << 5;
const BLOCK_SIZE: u64 = 1 << 6;
const TOPOLOGY: u64 = 1 << 10;
const MULTI_QUEUE: u64 = 1 << 12;
const DISCARD_AND_ZEROES: u64 = 3 << 13;

const READ: u32 = 0;
const WRITE: u32 = 1;
const FLUSH: u32 = 4;
const GET_ID: u32 = 8;
const DISCARD: u32 = 11;
const WRITE_ZEROES: u32 = 13;
const MAY_UNMAP: u32 = 1;

/// Identifies one attachment of one volume. No attachment has the default value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attachment {
    /// The ID of the volume.
    pub volume: u64,
    /// The generation of the attachment.
    pub generation: u64,
}

/// A volume as a guest sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disk {
    /// The attachment through which it is served.
    pub attachment: Attachment,
    /// The size of the disk in bytes.
    pub size_bytes: u64,
    /// The logical block size, which is 512 or 4096.
    pub block_bytes: u32,
    /// Whether writes fail.
    pub is_read_only: bool,
    /// The serial number of the disk, of which the guest receives the first 20 bytes.
    pub serial: String,
}

impl Disk {
    /// Returns the features of the block device. They do not include flushing, because every write is
    /// durable when it completes.
    pub(crate) fn features(&self) -> u64 {
        let access = if self.is_read_only { READ_ONLY } else { DISCARD_AND_ZEROES };
        SEG_MAX | BLOCK_SIZE | TOPOLOGY | MULTI_QUEUE | access
    }

    /// Returns `struct virtio_blk_config`, followed by zeros.
    pub(crate) fn config(&self) -> [u8; CONFIG_BYTES] {
        let mut config = [0; CONFIG_BYTES];
        let mut put = |at: usize, bytes: &[u8]| config[at..at + bytes.len()].copy_from_slice(bytes);
        let per_physical_block = BLOCK_BYTES as u32 / self.block_bytes;
        put(0, &(self.size_bytes / SECTOR_BYTES).to_le_bytes());
        put(12, &SEGMENTS_MAX.to_le_bytes());
        put(20, &self.block_bytes.to_le_bytes());
        put(24, &[per_physical_block.ilog2() as u8]);
        put(26, &(per_physical_block as u16).to_le_bytes());
        put(34, &(QUEUES_MAX as u16).to_le_bytes());
        // The sectors, the segments and the alignment of a discard.
        put(36, &ZERO_SECTORS_MAX.to_le_bytes());
        put(40, &1_u32.to_le_bytes());
        put(44, &(BLOCK_BYTES as u32 / SECTOR_BYTES as u32).to_le_bytes());
        // The sectors and the segments of a request to write zeros, which may free space.
        put(48, &ZERO_SECTORS_MAX.to_le_bytes());
        put(52, &1_u32.to_le_bytes());
        put(56, &[1]);
        config
    }
}

/// An operation on the volume. Its range, in bytes, is within the disk and not empty.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Work {
    Read {
        offset: u64,
        len: u32,
    },
    /// Writes data to the volume. `data` is a private copy of the guest's memory (rule V4).
    Write {
        offset: u64,
        data: Bytes,
    },
    Discard {
        offset: u64,
        len: u64,
    },
    Zero {
        offset: u64,
        len: u64,
    },
    Flush,
}

/// A part of the result of a read.
#[derive(Clone, Copy)]
pub enum Part<'a> {
    /// Data that has passed its checksums.
    Data(&'a [u8]),
    /// This number of zero bytes.
    Zeros(usize),
}

impl Part<'_> {
    pub(crate) fn bytes(self) -> usize {
        match self {
            Self::Data(data) => data.len(),
            Self::Zeros(len) => len,
        }
    }

    pub(crate) fn split_at(self, count: usize) -> (Self, Self) {
        match self {
            Self::Data(data) => (Self::Data(&data[..count]), Self::Data(&data[count..])),
            Self::Zeros(len) => (Self::Zeros(count), Self::Zeros(len - count)),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Ok = 0,
    IoError = 1,
    Unsupported = 2,
}

/// A request whose header has been read.
pub struct Request {
    chain: Chain,
    kind: u32,
    offset: u64,
    len: u64,
    /// The bytes of the range whose pieces have completed.
    done: u64,
}

impl Request {
    /// Reads a request. It comes with a status if it needs no work.
    pub fn parse(chain: Chain, disk: &Disk, guest: &GuestMemory) -> Result<(Self, Option<Status>)> {
        let readable = total(chain.readable());
        let writable = total(chain.writable());
        require(readable >= HEADER_BYTES && writable >= 1, "a request lacks its header or status")?;
        let header = gather(chain.readable(), 0, guest)?;
        let kind = u32::from_le_bytes(field(&header, 0)?);
        let sector = u64::from_le_bytes(field(&header, 8)?);
        let offset = sector.saturating_mul(SECTOR_BYTES);
        let mut request = Self { chain, kind, offset, len: 0, done: 0 };
        let status = match kind {
            READ => request.set_len(writable - 1, disk),
            WRITE => request.set_len(readable - HEADER_BYTES, disk),
            FLUSH => None,
            DISCARD | WRITE_ZEROES if readable == 2 * HEADER_BYTES => {
                request.parse_range(disk, guest)?
            }
            GET_ID => Some(request.identify(disk, guest)?),
            _ => Some(Status::Unsupported),
        };
        Ok((request, status))
    }

    fn set_len(&mut self, len: u64, disk: &Disk) -> Option<Status> {
        self.len = len;
        let is_inside = self.offset.checked_add(len).is_some_and(|end| end <= disk.size_bytes);
        let is_allowed = self.kind == READ || !disk.is_read_only;
        if !(is_inside && is_allowed && len.is_multiple_of(SECTOR_BYTES)) {
            return Some(Status::IoError);
        }
        (len == 0).then_some(Status::Ok)
    }

    /// Reads the only segment of a discard or of a request to write zeros.
    fn parse_range(&mut self, disk: &Disk, guest: &GuestMemory) -> Result<Option<Status>> {
        let segment = gather(self.chain.readable(), HEADER_BYTES, guest)?;
        let sectors = u32::from_le_bytes(field(&segment, 8)?);
        let flags = u32::from_le_bytes(field(&segment, 12)?);
        let known_flags = if self.kind == WRITE_ZEROES { MAY_UNMAP } else { 0 };
        if flags & !known_flags != 0 {
            return Ok(Some(Status::Unsupported));
        }
        if sectors > ZERO_SECTORS_MAX {
            return Ok(Some(Status::IoError));
        }
        self.offset = u64::from_le_bytes(field(&segment, 0)?).saturating_mul(SECTOR_BYTES);
        Ok(self.set_len(u64::from(sectors) * SECTOR_BYTES, disk))
    }

    fn identify(&mut self, disk: &Disk, guest: &GuestMemory) -> Result<Status> {
        let mut serial = disk.serial.clone().into_bytes();
        serial.resize(SERIAL_BYTES.min(total(self.chain.writable()) as usize - 1), 0);
        self.fill(Part::Data(&serial), guest)?;
        Ok(Status::Ok)
    }

    /// Returns the memory that the request's next piece needs, in bytes. A large request is
    /// performed in pieces.
    pub fn piece_bytes(&self) -> u64 {
        if matches!(self.kind, READ | WRITE) {
            (self.len - self.done).min(PIECE_BYTES_MAX)
        } else {
            0
        }
    }

    /// Returns the operation on the volume for the request's next piece.
    pub fn work(&self, guest: &GuestMemory, pool: &BufferPool) -> Result<Work> {
        let offset = self.offset + self.done;
        let len = self.len;
        Ok(match self.kind {
            READ => Work::Read { offset, len: self.piece_bytes() as u32 },
            WRITE => Work::Write { offset, data: self.copy_piece(guest, pool)? },
            DISCARD => Work::Discard { offset, len },
            WRITE_ZEROES => Work::Zero { offset, len },
            FLUSH => Work::Flush,
            other => unreachable!("a request of type {other} has its status at once"),
        })
    }

    /// Copies a write's data so that block boundaries in memory match those of the volume.
    fn copy_piece(&self, guest: &GuestMemory, pool: &BufferPool) -> Result<Bytes> {
        let lead = self.offset as usize % BLOCK_BYTES;
        let len = self.piece_bytes();
        let mut buffer = pool.take(lead + len as usize);
        buffer.extend_zeros(lead);
        for (address, count) in ranges(self.chain.readable(), HEADER_BYTES + self.done, len) {
            guest.read_into_uninit(address, &mut buffer.spare_mut()[..count])?;
            // SAFETY: the next `count` bytes have just been initialized.
            unsafe { buffer.set_len(buffer.len() + count) };
        }
        Ok(buffer.freeze().slice(lead..))
    }

    /// Returns the next piece without copying its data. Returns `None` if it has less than a block of
    /// data, because such writes may be merged (rule V13).
    pub fn lend(&self, guest: &GuestMemory) -> Result<Option<LentPiece>> {
        let len = self.piece_bytes();
        if len < BLOCK_BYTES as u64 {
            return Ok(None);
        }
        let buffers = match self.kind {
            WRITE => ranges(self.chain.readable(), HEADER_BYTES + self.done, len),
            _ => ranges(self.chain.writable(), self.done, len),
        };
        LentPiece::new(self.offset + self.done, self.kind == WRITE, buffers, guest).map(Some)
    }

    /// Like [`Self::advance`], for a lent piece whose data has been copied.
    pub fn advance_lent(&mut self, guest: &GuestMemory) -> Result<bool> {
        let len = self.piece_bytes();
        if self.kind == READ {
            for (address, count) in ranges(self.chain.writable(), self.done, len) {
                guest.mark(address, count)?;
            }
        }
        self.done += len;
        Ok(self.done == self.len)
    }

    /// Accepts the result of a piece, and returns whether it was the last.
    pub fn advance<'a>(
        &mut self,
        parts: impl Iterator<Item = Part<'a>>,
        guest: &GuestMemory,
    ) -> Result<bool> {
        let end = self.done + self.piece_bytes();
        match self.kind {
            READ => {
                for part in parts {
                    self.fill(part, guest)?;
                }
                assert_eq!(self.done, end, "a read is answered whole");
            }
            WRITE => self.done = end,
            _ => return Ok(true),
        }
        Ok(self.done == self.len)
    }

    /// Appends to the data that the guest receives.
    fn fill(&mut self, part: Part, guest: &GuestMemory) -> Result<()> {
        let len = part.bytes();
        let mut copied = 0;
        for (address, count) in ranges(self.chain.writable(), self.done, len as u64) {
            match part {
                Part::Data(data) => guest.write(address, &data[copied..copied + count])?,
                Part::Zeros(_) => guest.write_zeros(address, count)?,
            }
            copied += count;
        }
        self.done += len as u64;
        Ok(())
    }

    /// Writes the status, and returns the number of bytes that the guest has received.
    pub fn finish(&self, status: Status, guest: &GuestMemory) -> Result<u32> {
        let writable = self.chain.writable();
        let (address, _) = ranges(writable, total(writable) - 1, 1).next().expect("it was parsed");
        guest.write(address, &[status as u8])?;
        let data_bytes = if self.kind == WRITE { 0 } else { self.done };
        Ok(u32::try_from(data_bytes + 1).unwrap_or(u32::MAX))
    }
}

fn total(buffers: &[Buffer]) -> u64 {
    buffers.iter().map(|buffer| buffer.len).sum()
}

/// Returns the addresses and lengths of `len` bytes that follow the first `skip` bytes of `buffers`.
fn ranges(buffers: &[Buffer], mut skip: u64, mut len: u64) -> impl Iterator<Item = (u64, usize)> {
    let parts = buffers.iter().map_while(move |buffer| {
        let start = skip.min(buffer.len);
        let count = len.min(buffer.len - start);
        let part = (len > 0).then_some((buffer.address + start, count as usize));
        skip -= start;
        len -= count;
        part
    });
    parts.filter(|(_, count)| *count > 0)
}

/// Reads a header or a segment, which the guest may have split among buffers.
fn gather(
    buffers: &[Buffer],
    skip: u64,
    guest: &GuestMemory,
) -> Result<[u8; HEADER_BYTES as usize]> {
    let mut bytes = [0; HEADER_BYTES as usize];
    let mut done = 0;
    for (address, count) in ranges(buffers, skip, HEADER_BYTES) {
        guest.read_into(address, &mut bytes[done..done + count])?;
        done += count;
    }
    Ok(bytes)
}
