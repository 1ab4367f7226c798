//! The reads that an I/O thread sends to a local disk itself, as the disk's store has planned them.
//!
//! A read that fails, or whose checksum does, is repeated through the store thread. Only that thread
//! counts errors and starts repairs.

use io_uring::{opcode, types};
use shoal_types::DiskId;
use shoal_types::buffer::{AlignedBuf, BufferPool};
use slab::Slab;

use crate::net::{DiskRead, LocalReply, LocalRequest};
use crate::ring::{Reactor, Tag};

struct InFlight {
    disk: DiskId,
    local: LocalRequest,
    read: DiskRead,
    buffer: AlignedBuf,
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

    /// Submits the disk read that answers the request `local` to the store on `disk`.
    pub fn start(
        &mut self,
        disk: DiskId,
        local: LocalRequest,
        read: DiskRead,
        reactor: &mut Reactor<Tag>,
    ) {
        let fd = types::Fd(read.file.fd());
        let length = read.cells.bytes();
        let mut buffer = self.pool.take(length);
        let start = buffer.spare_mut().as_mut_ptr().cast::<u8>();
        let entry = opcode::Read::new(fd, start, length as u32).offset(read.cells.offset()).build();
        let key = self.in_flight.insert(InFlight { disk, local, read, buffer });
        // SAFETY: the entry of `in_flight` owns the buffer and the descriptor until the completion.
        unsafe { reactor.push(entry, Tag::DirectRead(key)) };
    }

    /// Handles the completion of a [`Tag::DirectRead`]. Returns the disk, and either the reply or the
    /// request to send to its store.
    pub fn finish(
        &mut self,
        key: usize,
        result: i32,
    ) -> (DiskId, Result<LocalReply, LocalRequest>) {
        let InFlight { disk, local, read, mut buffer } = self.in_flight.remove(key);
        if usize::try_from(result) != Ok(read.cells.bytes()) {
            return (disk, Err(local));
        }
        // SAFETY: the kernel has filled this many bytes.
        unsafe { buffer.set_len(read.cells.bytes()) };
        if let Some(cipher) = &read.file.cipher {
            cipher.decrypt(read.cells.offset(), &mut buffer);
        }
        let LocalRequest { owner, request_id, .. } = local;
        let reply = read.finish(buffer.freeze());
        (disk, reply.map(|reply| LocalReply { owner, request_id, reply }).ok_or(local))
    }
}
