//! The send queue of a connection. It frames PDUs, and owns the sequence numbers that each carries.
//! Data is queued by reference.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use shoal_types::checksum::crc32c;

use crate::pdu::{Digests, HEADER_BYTES, Header};

/// The most commands that an initiator may have outstanding.
pub const WINDOW: u32 = 64;
const ARENA_BYTES: usize = 4096;

/// Queued bytes never move, because a send may be in flight with their addresses.
#[derive(Default)]
pub struct Outbox {
    queue: VecDeque<Bytes>,
    bytes: u64,
    arena: BytesMut,
    pub digests: Digests,
    status_sn: u32,
    expected_sn: u32,
    /// The number of commands from `expected_sn` on that the initiator may send.
    credit: u32,
}

impl Outbox {
    pub fn begin(&mut self, command_sn: u32, status_sn: u32) {
        self.expected_sn = command_sn;
        self.status_sn = status_sn;
        self.credit = WINDOW;
    }

    /// Consumes a command number. Returns `false` if it is outside the window, in which case the
    /// command must be ignored (RFC 7143, 4.2.2.1).
    pub fn admit(&mut self, command_sn: u32) -> bool {
        let skipped = command_sn.wrapping_sub(self.expected_sn);
        let is_inside = skipped < self.credit;
        if is_inside {
            self.expected_sn = command_sn.wrapping_add(1);
            self.credit -= skipped + 1;
        }
        is_inside
    }

    /// Reopens the window as far as the tasks in progress allow. It never shrinks.
    pub fn set_outstanding(&mut self, tasks: usize) {
        self.credit = self.credit.max(WINDOW.saturating_sub(tasks as u32));
    }

    /// Queues a PDU that consumes a status number.
    pub fn push_status(&mut self, header: Header, data: &[Bytes]) {
        self.push(header, data);
        self.status_sn = self.status_sn.wrapping_add(1);
    }

    pub fn push(&mut self, header: Header, data: &[Bytes]) {
        let length: usize = data.iter().map(Bytes::len).sum();
        let max_sn = self.expected_sn.wrapping_add(self.credit).wrapping_sub(1);
        let header = header.with(4, length as u32).with(24, self.status_sn);
        let header = header.with(28, self.expected_sn).with(32, max_sn);
        if self.arena.capacity() < 2 * HEADER_BYTES {
            self.arena.reserve(ARENA_BYTES);
        }
        self.arena.put_slice(&header.0);
        if self.digests.header {
            self.arena.put_u32_le(crc32c(&header.0));
        }
        self.push_arena();
        data.iter().for_each(|piece| self.push_buffer(piece.clone()));
        self.arena.put_bytes(0, length.next_multiple_of(4) - length);
        if self.digests.data && length > 0 {
            let mut padded = data.concat();
            padded.extend_from_slice(&self.arena);
            self.arena.put_u32_le(crc32c(&padded));
        }
        self.push_arena();
    }

    fn push_arena(&mut self) {
        if !self.arena.is_empty() {
            let buffer = self.arena.split().freeze();
            self.push_buffer(buffer);
        }
    }

    fn push_buffer(&mut self, buffer: Bytes) {
        if !buffer.is_empty() {
            self.bytes += buffer.len() as u64;
            self.queue.push_back(buffer);
        }
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        slices
            .iter_mut()
            .zip(&self.queue)
            .map(|(slot, buffer)| *slot = IoSlice::new(buffer))
            .count()
    }

    pub fn advance(&mut self, mut count: usize) {
        self.bytes -= count as u64;
        while count > 0 {
            let front = self.queue.front_mut().expect("no more is sent than was queued");
            if count < front.len() {
                return front.advance(count);
            }
            count -= front.len();
            self.queue.pop_front();
        }
    }
}
