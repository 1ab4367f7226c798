//! The reads that an I/O thread sends to a local disk itself, as the disk's store has planned them.
//!
//! A read that fails, or whose checksum does, is repeated through the store thread. Only that thread
//! counts errors and starts repairs.

use std::ops::Range;

use io_uring::{opcode, types};
use shoal_types::buffer::{AlignedBuf, BufferPool};
use shoal_types::{BLOCK_BYTES, DiskId};
use slab::Slab;

use crate::net::{DiskRead, Links, LocalReply, LocalRequest};
use crate::ring::{Reactor, Tag};

struct InFlight {
    disk: DiskId,
    local: LocalRequest,
    read: DiskRead,
    /// The data, followed by the checksum page if that is read too.
    buffer: AlignedBuf,
    /// The number of disk reads that have not completed, and the bytes that the others have returned.
    left: u8,
    filled: usize,
}

/// The direct reads in flight on one thread.
pub struct DirectReads {
    pool: BufferPool,
    in_flight: Slab<InFlight>,
}

impl DirectReads {
    pub fn new(pool: BufferPool) -> Self {
        Self { pool, in_flight: Slab::new() }
    }

    /// Submits the disk reads that answer the request `local` to the store on `disk`.
    pub fn start(
        &mut self,
        disk: DiskId,
        local: LocalRequest,
        read: DiskRead,
        reactor: &mut Reactor<Tag>,
    ) {
        let fd = types::Fd(read.file.fd());
        let parts = parts_of(&read);
        let mut buffer = self.pool.take(bytes_of(&read));
        let start = buffer.spare_mut().as_mut_ptr().cast::<u8>();
        let left = parts.clone().count() as u8;
        let key = self.in_flight.insert(InFlight { disk, local, read, buffer, left, filled: 0 });
        for (offset, bytes) in parts {
            let entry = opcode::Read::new(fd, start.wrapping_add(bytes.start), bytes.len() as u32);
            // SAFETY: the entry of `in_flight` owns the buffer and the descriptor until the last completion.
            unsafe { reactor.push(entry.offset(offset).build(), Tag::DirectRead(key)) };
        }
    }

    /// Handles the completion of a [`Tag::DirectRead`]. After the last one of a request, it returns the disk, and
    /// either the reply or the request to send to its store.
    pub fn finish(
        &mut self,
        key: usize,
        result: i32,
        links: &Links,
    ) -> Option<(DiskId, Result<LocalReply, LocalRequest>)> {
        let running = &mut self.in_flight[key];
        running.filled += result.max(0) as usize;
        running.left -= 1;
        if running.left > 0 {
            return None;
        }
        let InFlight { disk, local, read, mut buffer, filled, .. } = self.in_flight.remove(key);
        if filled != bytes_of(&read) {
            return Some((disk, Err(local)));
        }
        // SAFETY: the kernel has filled all parts, because none can return more than its length.
        unsafe { buffer.set_len(filled) };
        if let Some(cipher) = &read.file.cipher {
            parts_of(&read).for_each(|(offset, bytes)| cipher.decrypt(offset, &mut buffer[bytes]));
        }
        let mut data = buffer.freeze();
        let page = data.split_off(read.cells.bytes());
        let Some(reply) = read.finish(data, &page) else { return Some((disk, Err(local))) };
        if !page.is_empty()
            && let Some(store) = links.local_store(disk)
        {
            store.cache_checksums(&read.cells, &page);
        }
        Some((disk, Ok(LocalReply { owner: local.owner, request_id: local.request_id, reply })))
    }
}

/// Returns the position on the disk and the place in the buffer of each disk read.
fn parts_of(read: &DiskRead) -> impl Iterator<Item = (u64, Range<usize>)> + Clone + use<> {
    let end = read.cells.bytes();
    let page = read.cells.page_offset().map(|offset| (offset, end..end + BLOCK_BYTES));
    std::iter::once((read.cells.offset(), 0..end)).chain(page)
}

fn bytes_of(read: &DiskRead) -> usize {
    parts_of(read).map(|(_, bytes)| bytes.len()).sum()
}
