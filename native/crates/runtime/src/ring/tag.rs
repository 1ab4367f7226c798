//! The tag that maps an io_uring completion back to its operation.

use crate::disk::port::DiskOp;

/// Identifies an operation in flight. Either the tag owns the buffers, or their owner stays in
/// place until the completion arrives.
pub enum Tag {
    /// A disk command of a format or recovery.
    Disk(DiskOp),
    /// A disk command of a running store, with its submission time in microseconds since boot.
    Timed(DiskOp, u64),
    /// An I/O thread's read from a local disk, with this key.
    DirectRead(usize),
    /// A receive on the peer connection with this key.
    PeerRecv(usize),
    /// A send on the peer connection with this key.
    PeerSend(usize),
    /// A receive from the NBD client with this key.
    NbdRecv(usize),
    /// A send to the NBD client with this key.
    NbdSend(usize),
    /// An accept on the NBD socket.
    NbdAccept,
    /// A fetch or commit on a ublk queue.
    Ublk {
        /// The key of the queue.
        queue: usize,
        /// The request slot within the queue.
        tag: u16,
    },
}
