//! The ring operations of the vhost-user front end. Each keeps its descriptor open until it has completed,
//! so a client can be dropped at any time. Eventfds are read and written only through the ring, because
//! their client can make them block (rule V1).

use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

use io_uring::{opcode, types};
use shoal_types::VolumeId;
use slab::Slab;

use crate::threads::io::fronts::FrontIo;

/// The event that an io_uring operation of the vhost-user front end waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// A client of this volume's listener.
    Connection(VolumeId),
    /// An event of the client with this key.
    Client(usize, ClientEvent),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientEvent {
    /// The client's socket is readable.
    Message,
    /// The guest has kicked this queue.
    Kick(u8),
    /// The interrupt for this queue has been sent.
    Interrupt(u8),
    /// The next iteration of the event loop has begun.
    Turn,
}

struct Wait {
    /// What this wait is for, or `None` once its result no longer matters.
    awaited: Option<Awaited>,
    fd: Arc<OwnedFd>,
    /// The value that is read from an eventfd, or written to it.
    _counter: Box<u64>,
    /// The key of this wait in the reactor, until it is cancelled.
    ring_key: Option<usize>,
}

#[derive(Default)]
pub struct Waits {
    list: Slab<Wait>,
    must_cancel: bool,
    is_stopped: bool,
}

impl Waits {
    /// Starts an operation on `fd`, unless the front end has stopped.
    pub fn start(&mut self, awaited: Awaited, fd: Arc<OwnedFd>, io: &mut FrontIo) {
        if self.is_stopped {
            return;
        }
        let raw = types::Fd(fd.as_raw_fd());
        let mut counter = Box::new(1_u64);
        let buffer = (&raw mut *counter).cast::<u8>();
        let event = match awaited {
            Awaited::Connection(_) => ClientEvent::Message,
            Awaited::Client(_, event) => event,
        };
        let tag = io.tag(self.list.vacant_key(), 0);
        let reactor = &mut *io.reactor;
        let poll = || opcode::PollAdd::new(raw, libc::POLLIN as u32).build();
        // SAFETY: the list owns the counter and the descriptor until the operation has completed.
        let ring_key = unsafe {
            match event {
                ClientEvent::Message => reactor.push_awaiting_input(poll(), raw.0, tag),
                ClientEvent::Kick(_) => reactor.push_awaiting_input(
                    opcode::Read::new(raw, buffer, 8).build(),
                    raw.0,
                    tag,
                ),
                ClientEvent::Interrupt(_) => {
                    reactor.push(opcode::Write::new(raw, buffer, 8).build(), tag)
                }
                ClientEvent::Turn => reactor.push(opcode::Nop::new().build(), tag),
            }
        };
        let awaited = Some(awaited);
        let ring_key = Some(ring_key);
        self.list.insert(Wait { awaited, fd, _counter: counter, ring_key });
    }

    /// Ends the operation with this tag, and returns what it was for unless it has been abandoned.
    pub fn complete(&mut self, key: usize) -> Option<(Awaited, Arc<OwnedFd>)> {
        let Wait { awaited, fd, .. } = self.list.remove(key);
        Some((awaited?, fd))
    }

    /// Abandons the selected operations. The next [`Self::flush`] cancels them.
    pub fn abandon(&mut self, is_selected: impl Fn(Awaited) -> bool) {
        for (_, wait) in &mut self.list {
            self.must_cancel |= wait.awaited.take_if(|awaited| is_selected(*awaited)).is_some();
        }
    }

    /// Cancels the abandoned operations. While a batch of completions is being delivered, the key of one
    /// that comes later in the batch may already belong to another operation, so this cannot be done earlier.
    pub fn flush(&mut self, io: &mut FrontIo) {
        if !std::mem::take(&mut self.must_cancel) {
            return;
        }
        let abandoned = self.list.iter_mut().filter(|(_, wait)| wait.awaited.is_none());
        abandoned
            .filter_map(|(_, wait)| wait.ring_key.take())
            .for_each(|key| io.reactor.cancel(key));
    }

    pub fn stop(&mut self) {
        self.is_stopped = true;
        self.abandon(|_| true);
    }
}
