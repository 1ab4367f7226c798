//! The send queue of a connection. Small headers are allocated from an arena, and payloads are
//! queued by reference.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes, BytesMut};

/// The size of a header arena, which serves about 200 headers with one allocation.
const ARENA_BYTES: usize = 4096;
/// The memory overhead of one queued buffer.
const BUFFER_OVERHEAD_BYTES: u64 = size_of::<Bytes>() as u64;

/// A queue of buffers. Queued bytes never move, because a send may be in flight with their
/// addresses.
#[derive(Default)]
pub struct Outbox {
    queue: VecDeque<Bytes>,
    bytes: u64,
    arena: BytesMut,
}

impl Outbox {
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the memory held, in bytes. It includes the overhead, which dominates for small
    /// replies.
    pub fn cost(&self) -> u64 {
        self.bytes + BUFFER_OVERHEAD_BYTES * self.queue.len() as u64
    }

    /// Queues the bytes that `write` appends.
    pub fn put(&mut self, size_hint: usize, write: impl FnOnce(&mut BytesMut)) {
        if self.arena.capacity() < size_hint {
            self.arena.reserve(size_hint.max(ARENA_BYTES));
        }
        write(&mut self.arena);
        let buffer = self.arena.split().freeze();
        self.push(buffer);
    }

    pub fn push(&mut self, buffer: Bytes) {
        if !buffer.is_empty() {
            self.bytes += buffer.len() as u64;
            self.queue.push_back(buffer);
        }
    }

    /// Queues `count` zeros without allocating memory for them.
    pub fn push_zeros(&mut self, mut count: u64) {
        static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];
        while count > 0 {
            let now = count.min(ZEROS.len() as u64);
            self.push(Bytes::from_static(&ZEROS[..now as usize]));
            count -= now;
        }
    }

    pub fn buffers(&self) -> impl Iterator<Item = &Bytes> {
        self.queue.iter()
    }

    /// Fills `slices` from the front of the queue, and returns the number of slices used.
    pub fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut count = 0;
        for (slot, buffer) in slices.iter_mut().zip(&self.queue) {
            *slot = IoSlice::new(buffer);
            count += 1;
        }
        count
    }

    /// Removes the first `count` bytes, which have been sent.
    pub fn advance(&mut self, mut count: usize) {
        assert!(count as u64 <= self.bytes, "sent more bytes than were queued");
        self.bytes -= count as u64;
        while count > 0 {
            let front = self.queue.front_mut().expect("bytes counts the queue");
            if count < front.len() {
                front.advance(count);
                return;
            }
            count -= front.len();
            self.queue.pop_front();
        }
    }
}
