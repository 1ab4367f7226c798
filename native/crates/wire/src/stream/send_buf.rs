//! The buffer of outgoing ciphertext. A TLS stream appends to it, and the socket's owner drains it.

use rustls::Error;
use rustls::unbuffered::{EncodeError, EncodeTlsData, EncryptError, WriteTraffic};

/// Room for an alert, and for a message that rustls may have queued before it.
const ALERT_BYTES_MAX: usize = 128;

/// Ciphertext that waits to be sent. Its memory is reused without reallocating or zeroing.
///
/// Appending may move the memory, so it is not allowed while a send from the buffer is in flight.
/// Alternate between two buffers instead.
#[derive(Debug, Default)]
pub struct SendBuf {
    /// Fully initialized; only `start..end` holds unsent data.
    memory: Vec<u8>,
    start: usize,
    end: usize,
}

impl SendBuf {
    /// Creates an empty buffer without allocating.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the unsent bytes.
    pub fn filled(&self) -> &[u8] {
        &self.memory[self.start..self.end]
    }

    /// Returns whether everything has been sent.
    pub fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// Removes the first `count` bytes, which have been sent.
    ///
    /// # Panics
    /// If fewer bytes are buffered.
    pub fn sent(&mut self, count: usize) {
        self.start += count;
        assert!(self.start <= self.end, "sent more bytes than were buffered");
        if self.start == self.end {
            self.start = 0;
            self.end = 0;
        }
    }

    /// Appends the `bytes` that `fill` writes, unless it fails.
    pub(super) fn append(
        &mut self,
        bytes: usize,
        fill: impl FnOnce(&mut [u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.reserve(bytes);
        fill(&mut self.memory[self.end..][..bytes])?;
        self.end += bytes;
        Ok(())
    }

    pub(super) fn close<D>(&mut self, writer: &mut WriteTraffic<'_, D>) -> Result<(), Error> {
        self.reserve(ALERT_BYTES_MAX);
        loop {
            match writer.queue_close_notify(&mut self.memory[self.end..]) {
                Ok(count) => {
                    self.end += count;
                    return Ok(());
                }
                Err(EncryptError::InsufficientSize(error)) => self.reserve(error.required_size),
                Err(EncryptError::EncryptExhausted) => return Err(Error::EncryptError),
            }
        }
    }

    pub(super) fn encode<D>(&mut self, data: &mut EncodeTlsData<'_, D>) -> Result<(), Error> {
        loop {
            match data.encode(&mut self.memory[self.end..]) {
                Ok(count) => {
                    self.end += count;
                    return Ok(());
                }
                Err(EncodeError::InsufficientSize(error)) => self.reserve(error.required_size),
                Err(EncodeError::AlreadyEncoded) => return Ok(()),
            }
        }
    }

    fn reserve(&mut self, bytes: usize) {
        if self.memory.len() - self.end < bytes {
            self.memory.resize(self.end + bytes, 0);
        }
    }
}
