//! A blocking NBD client for Shoal's own server, which keeps several requests in flight. The crate
//! `backup` sends and receives snapshots through it. It never reconnects, because the export may
//! have changed in the meantime.

use std::collections::VecDeque;
use std::io::{self, BufReader, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use bytes::{Buf, BufMut};

use crate::constants::{
    BASE_ALLOCATION, CHANGES, FLAG_C_FIXED_NEWSTYLE, FLAG_C_NO_ZEROES, IHAVEOPT, NBDMAGIC,
    OPTION_REPLY_MAGIC, REQUEST_MAGIC, SIMPLE_REPLY_MAGIC, STATE_DIRTY, STATE_ZERO,
    STRUCTURED_REPLY_MAGIC, chunk, cmd, info, opt, rep,
};
use crate::error::Errno;
use crate::limits::{EXTENTS_MAX, OPTION_BYTES_MAX};
use crate::send_buffer::enlarge_send_buffer;

/// The reason why the client cannot continue. The connection is unusable afterwards.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The connection failed or was closed.
    #[error("the connection to the data process failed: {0}")]
    Connection(#[from] io::Error),
    /// The server does not offer the export or the context, at least not yet.
    #[error("the data process does not serve the export")]
    NotOffered,
    /// A request failed with ENOSPC.
    #[error("the cluster has no space left")]
    NoSpace,
    /// A request failed with another error.
    #[error("the request at byte {offset} failed: {}", io::Error::from_raw_os_error(*.errno as i32))]
    Request {
        /// The start of the request, in bytes.
        offset: u64,
        /// The error code.
        errno: u32,
    },
    /// The server violated the protocol.
    #[error("the data process sent an invalid NBD reply")]
    Protocol,
}

type Result<T> = std::result::Result<T, ClientError>;

/// How a range differs from the base of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    /// The range is the same as in the base.
    None,
    /// The range holds new data.
    Data,
    /// The range was zeroed.
    Zeros,
}

/// A request that has completed.
#[derive(Debug)]
pub struct Completion {
    /// The start of the request, in bytes.
    pub offset: u64,
    /// The data of a read or the extents of a block status; otherwise empty.
    pub data: Vec<u8>,
    /// The length of a read, and 0 for other requests. `data` grows to it as the reply arrives.
    read_bytes: usize,
    is_done: bool,
}

impl Completion {
    /// Receives `length` bytes of a read, which belong at the position `at` in its data.
    fn receive_data(&mut self, socket: &mut impl Read, at: usize, length: usize) -> Result<()> {
        let end = at.saturating_add(length);
        require(end <= self.read_bytes)?;
        self.data.reserve_exact(self.read_bytes.saturating_sub(self.data.len()));
        if at != self.data.len() {
            self.pad_to(end);
            return Ok(socket.read_exact(&mut self.data[at..end])?);
        }
        // Data usually arrives in order, and appending it avoids zeroing the memory first.
        if socket.take(length as u64).read_to_end(&mut self.data)? < length {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        Ok(())
    }

    /// Appends zeros until the data has at least `length` bytes.
    fn pad_to(&mut self, length: usize) {
        self.data.resize(length.max(self.data.len()), 0);
    }
}

/// One connection in the transmission phase.
pub struct Client {
    socket: BufReader<UnixStream>,
    size: u64,
    has_base: bool,
    /// The requests in flight, oldest first. Their cookies are consecutive.
    pending: VecDeque<Completion>,
    first_cookie: u64,
}

impl Client {
    /// Opens `export`. [`Client::differences`] compares it with the snapshot `base`, or else with a
    /// volume of zeros.
    ///
    /// # Errors
    /// [`ClientError::NotOffered`] if the server lacks the export or that snapshot.
    pub fn open(socket: UnixStream, export: &str, base: Option<&str>) -> Result<Self> {
        enlarge_send_buffer(socket.as_fd());
        let socket = BufReader::new(socket);
        let pending = VecDeque::new();
        let mut client =
            Self { socket, size: 0, has_base: base.is_some(), pending, first_cookie: 0 };
        let greeting = client.receive(18)?;
        let mut fields = &greeting[..];
        require(fields.get_u64() == NBDMAGIC && fields.get_u64() == IHAVEOPT)?;
        client.send(&(FLAG_C_FIXED_NEWSTYLE | FLAG_C_NO_ZEROES).to_be_bytes())?;
        client.option(opt::STRUCTURED_REPLY, &[])?;

        let context = base.map_or(BASE_ALLOCATION.to_owned(), |name| format!("{CHANGES}{name}"));
        let query = [sized(export), 1u32.to_be_bytes().to_vec(), sized(&context)].concat();
        if client.option(opt::SET_META_CONTEXT, &query)?.is_empty() {
            return Err(ClientError::NotOffered);
        }
        let replies = client.option(opt::GO, &[sized(export), vec![0; 2]].concat())?;
        let found = replies.iter().find_map(|one| one.strip_prefix(&info::EXPORT.to_be_bytes()));
        let size = found.and_then(|fields| fields.first_chunk()).ok_or(ClientError::Protocol)?;
        client.size = u64::from_be_bytes(*size);
        Ok(client)
    }

    /// Returns the size of the export in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns the number of requests that [`Client::complete`] has yet to return.
    pub fn in_flight(&self) -> usize {
        self.pending.len()
    }

    /// Starts a read.
    pub fn start_read(&mut self, offset: u64, length: u32) -> Result<()> {
        self.start(cmd::READ, offset, length)
    }

    /// Starts a write. It is durable when it completes.
    pub fn start_write(&mut self, offset: u64, data: &[u8]) -> Result<()> {
        self.start(cmd::WRITE, offset, data.len() as u32)?;
        self.send(data)
    }

    /// Starts to zero a range, which frees its space.
    pub fn start_zero(&mut self, offset: u64, length: u32) -> Result<()> {
        self.start(cmd::WRITE_ZEROES, offset, length)
    }

    /// Waits for the oldest request in flight. Returns `None` if there is none.
    ///
    /// # Errors
    /// The failure of any request in flight.
    pub fn complete(&mut self) -> Result<Option<Completion>> {
        while self.pending.front().is_some_and(|oldest| !oldest.is_done) {
            self.receive_reply()?;
        }
        let Some(mut oldest) = self.pending.pop_front() else { return Ok(None) };
        self.first_cookie += 1;
        oldest.pad_to(oldest.read_bytes);
        Ok(Some(oldest))
    }

    /// Compares a range with the base, and returns consecutive `(length, difference)` pairs. They
    /// cover at least one byte, but possibly not the whole range.
    ///
    /// # Panics
    /// If a request is in flight.
    pub fn differences(&mut self, offset: u64, length: u32) -> Result<Vec<(u64, Difference)>> {
        assert!(self.pending.is_empty(), "a request is in flight");
        self.start(cmd::BLOCK_STATUS, offset, length)?;
        let reply = self.complete()?.expect("started above");
        let extent = |fields: &[u8; 8]| {
            let mut fields = fields.as_slice();
            let length = u64::from(fields.get_u32());
            let state = fields.get_u32();
            let is_zero = state & STATE_ZERO != 0;
            let is_changed = if self.has_base { state & STATE_DIRTY != 0 } else { !is_zero };
            if !is_changed {
                (length, Difference::None)
            } else if is_zero {
                (length, Difference::Zeros)
            } else {
                (length, Difference::Data)
            }
        };
        let extents: Vec<_> = reply.data.as_chunks::<8>().0.iter().map(extent).collect();
        let covered: u64 = extents.iter().map(|(length, _)| length).sum();
        require((1..=u64::from(length)).contains(&covered))?;
        Ok(extents)
    }

    /// Sends an option, and returns the data of each reply before the acknowledgement.
    fn option(&mut self, option: u32, data: &[u8]) -> Result<Vec<Vec<u8>>> {
        let mut message = Vec::new();
        message.put_u64(IHAVEOPT);
        message.put_u32(option);
        message.put_u32(data.len() as u32);
        message.put_slice(data);
        self.send(&message)?;
        let mut replies = Vec::new();
        loop {
            let header = self.receive(20)?;
            let mut fields = &header[..];
            require(fields.get_u64() == OPTION_REPLY_MAGIC && fields.get_u32() == option)?;
            let kind = fields.get_u32();
            let length = fields.get_u32();
            require(length <= OPTION_BYTES_MAX)?;
            let data = self.receive(length as usize)?;
            match kind {
                rep::ACK => return Ok(replies),
                rep::ERROR.. => return Err(ClientError::NotOffered),
                _ => replies.push(data),
            }
        }
    }

    fn start(&mut self, command: u16, offset: u64, length: u32) -> Result<()> {
        let mut header = Vec::with_capacity(28);
        header.put_u32(REQUEST_MAGIC);
        header.put_u16(0);
        header.put_u16(command);
        header.put_u64(self.first_cookie + self.pending.len() as u64);
        header.put_u64(offset);
        header.put_u32(length);
        let read_bytes = if command == cmd::READ { length as usize } else { 0 };
        self.pending.push_back(Completion { offset, data: Vec::new(), read_bytes, is_done: false });
        self.send(&header)
    }

    /// Receives a simple reply or one chunk of a structured reply.
    fn receive_reply(&mut self) -> Result<()> {
        let header = self.receive(16)?;
        let mut fields = &header[..];
        let magic = fields.get_u32();
        let word = fields.get_u32();
        let cookie = fields.get_u64();
        let index = cookie.wrapping_sub(self.first_cookie) as usize;
        let offset = self.pending.get(index).ok_or(ClientError::Protocol)?.offset;
        if magic == SIMPLE_REPLY_MAGIC {
            self.pending[index].is_done = true;
            return if word == 0 { Ok(()) } else { Err(request_error(offset, word)) };
        }
        require(magic == STRUCTURED_REPLY_MAGIC)?;
        let flags = (word >> 16) as u16;
        let kind = word as u16;
        let length = (&self.receive(4)?[..]).get_u32() as usize;
        self.pending[index].is_done = flags & chunk::FLAG_DONE != 0;
        if kind == chunk::OFFSET_DATA {
            require(length > 8)?;
            let at = (&self.receive(8)?[..]).get_u64().wrapping_sub(offset) as usize;
            return self.pending[index].receive_data(&mut self.socket, at, length - 8);
        }
        require(length <= 4 + 8 * EXTENTS_MAX)?;
        let payload = self.receive(length)?;
        match (kind, payload.split_first_chunk()) {
            // The bytes of a read that receive no data become zeros.
            (chunk::NONE | chunk::OFFSET_HOLE, _) => {}
            (chunk::BLOCK_STATUS, Some((_, extents))) => self.pending[index].data = extents.into(),
            (chunk::ERROR | chunk::ERROR_OFFSET, Some((errno, _))) => {
                return Err(request_error(offset, u32::from_be_bytes(*errno)));
            }
            _ => return Err(ClientError::Protocol),
        }
        Ok(())
    }

    fn send(&mut self, bytes: &[u8]) -> Result<()> {
        Ok(self.socket.get_mut().write_all(bytes)?)
    }

    fn receive(&mut self, length: usize) -> Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.socket.read_exact(&mut bytes)?;
        Ok(bytes)
    }
}

fn request_error(offset: u64, errno: u32) -> ClientError {
    if errno == Errno::NoSpace.code() {
        ClientError::NoSpace
    } else {
        ClientError::Request { offset, errno }
    }
}

fn require(is_valid: bool) -> Result<()> {
    if is_valid { Ok(()) } else { Err(ClientError::Protocol) }
}

/// Encodes a string with its length in front, as NBD options have it.
fn sized(text: &str) -> Vec<u8> {
    [&(text.len() as u32).to_be_bytes(), text.as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chunks_of_a_read_may_have_gaps_and_any_order() {
        let mut read = Completion { offset: 0, data: Vec::new(), read_bytes: 9, is_done: false };
        let mut socket = &b"abcdefg"[..];
        for (at, length) in [(0, 2), (5, 1), (2, 2), (6, 1)] {
            read.receive_data(&mut socket, at, length).unwrap();
        }
        assert_eq!(read.data, b"abde\0cf");
        assert!(matches!(read.receive_data(&mut socket, 7, 3), Err(ClientError::Protocol)));
        assert!(matches!(read.receive_data(&mut socket, 7, 2), Err(ClientError::Connection(_))));
    }
}
