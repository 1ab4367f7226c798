//! The connection of one NBD client, in the form in which the socket host drives it.

use std::io::IoSlice;
use std::mem::MaybeUninit;

use crate::threads::io::fronts::stream::Connection;

/// One client's protocol state.
pub struct Session {
    pub nbd: shoal_nbd::Connection,
    /// Whether this is the kernel's nbd client, which serves a device of this peer.
    pub is_kernel: bool,
    is_ending: bool,
}

impl Session {
    pub fn new(nbd: shoal_nbd::Connection) -> Self {
        Self { nbd, is_kernel: false, is_ending: false }
    }

    pub fn for_kernel(nbd: shoal_nbd::Connection) -> Self {
        Self { is_kernel: true, ..Self::new(nbd) }
    }

    /// Ends the connection because the export has ended or moved to another peer. Earlier requests are
    /// answered and later ones fail. Without that error, the client would resend them and overwrite
    /// newer data.
    pub fn shut_down(&mut self) {
        self.is_ending = true;
        self.nbd.shutdown();
    }
}

// SAFETY: `shoal_nbd::Connection` keeps its buffers on the heap, and in place for as long as required.
unsafe impl Connection for Session {
    fn recv_targets(&mut self) -> Option<[&mut [MaybeUninit<u8>]; 2]> {
        self.nbd.recv_targets()
    }

    unsafe fn received(&mut self, count: usize) {
        // SAFETY: the caller guarantees that the bytes were written.
        unsafe { self.nbd.received(count) };
    }

    fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        self.nbd.slices(slices)
    }

    fn outgoing_bytes(&self) -> u64 {
        self.nbd.outgoing_bytes()
    }

    fn advance(&mut self, count: usize) {
        self.nbd.advance(count);
    }

    fn leave(&mut self) {
        self.is_ending = true;
        self.nbd.leave();
    }

    fn is_negotiating(&self) -> bool {
        self.nbd.is_negotiating()
    }

    fn is_ending(&self) -> bool {
        self.is_ending
    }

    fn is_finished(&self) -> bool {
        self.nbd.finished().is_some()
    }
}
