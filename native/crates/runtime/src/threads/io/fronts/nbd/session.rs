//! The connection of one NBD client, in the form in which the socket host drives it.

use std::io::IoSlice;
use std::mem::MaybeUninit;
use std::sync::Arc;

use shoal_nbd::CloseReason;

use super::local::{Access, LocalVisitor};
use crate::threads::io::fronts::stream::Connection;

/// One client's protocol state.
pub struct Session {
    pub nbd: shoal_nbd::Connection,
    /// Whether this is the kernel's nbd client, which serves a device of this peer.
    pub is_kernel: bool,
    /// Set if the client is a known process on this peer.
    pub visitor: Option<Arc<LocalVisitor>>,
    /// The record that this process has opened the selected export, by which it is fenced once that
    /// export has ended.
    pub access: Option<Access>,
    is_ending: bool,
    keeps_tickets: bool,
}

impl Session {
    pub fn new(nbd: shoal_nbd::Connection) -> Self {
        Self {
            nbd,
            is_kernel: false,
            visitor: None,
            access: None,
            is_ending: false,
            keeps_tickets: false,
        }
    }

    pub fn for_kernel(nbd: shoal_nbd::Connection) -> Self {
        Self {
            nbd,
            is_kernel: true,
            visitor: None,
            access: None,
            is_ending: false,
            keeps_tickets: false,
        }
    }

    /// Keeps the client's tickets although it may yet close the export in an orderly way.
    pub fn keep_tickets(&mut self) {
        self.keeps_tickets = true;
    }

    /// Returns whether the client has yet to get the right to write.
    #[inline]
    pub fn lacks_right(&self) -> bool {
        self.access.as_ref().is_some_and(|access| !access.is_writing())
    }

    /// Returns whether the client may change the volume, and records that it does.
    pub fn may_write(&mut self) -> bool {
        match (&self.visitor, &mut self.access) {
            (Some(visitor), Some(access)) => visitor.may_write(access),
            _ => true,
        }
    }

    /// Returns whether the client has left permanently. A client also sends `NBD_CMD_DISC` after a
    /// shutdown error, and may then try again, so that case does not count.
    pub fn has_departed(&self) -> bool {
        self.nbd.finished() == Some(CloseReason::Disconnected)
            && !self.is_ending
            && !self.keeps_tickets
    }

    /// Ends the connection because the export has ended or moved to another peer. Earlier requests are
    /// answered and later ones fail. Without that error, the client would resend them and overwrite
    /// newer data.
    pub fn shut_down(&mut self) {
        self.is_ending = true;
        self.nbd.shutdown();
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if self.has_departed()
            && let Some(access) = self.access.take()
        {
            access.depart();
        }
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

    fn has_said_goodbye(&self) -> bool {
        self.nbd.has_disconnected()
    }

    fn is_finished(&self) -> bool {
        self.nbd.finished().is_some()
    }
}
