//! The listening sockets of a [`StreamFront`](super::StreamFront). Each has one accept in flight on the
//! ring, except during the backoff that follows a failure.

use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

use io_uring::{opcode, types};
use shoal_types::VolumeId;
use slab::Slab;

use super::ACCEPT;
use crate::threads::io::fronts::FrontIo;

/// The backoff after a failed accept.
pub const ACCEPT_BACKOFF_US: u64 = 100_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// The accept in flight has this key in the reactor.
    Accepting(usize),
    Backoff {
        until_us: u64,
    },
    /// The listener is dropped when its cancelled accept completes.
    Stopped,
}

struct Listener {
    socket: OwnedFd,
    /// The only volume that its clients may select.
    only: Option<VolumeId>,
    state: State,
}

impl Listener {
    /// Cancels the accept. Returns whether one is still in flight, so that the socket must stay open.
    fn stop(&mut self, io: &mut FrontIo) -> bool {
        match std::mem::replace(&mut self.state, State::Stopped) {
            State::Accepting(key) => {
                io.reactor.cancel(key);
                true
            }
            State::Stopped => true,
            State::Backoff { .. } => false,
        }
    }
}

/// The listeners of one protocol on one thread.
#[derive(Default)]
pub struct Listeners {
    list: Slab<Listener>,
}

impl Listeners {
    /// Starts accepting clients on a socket of any address family.
    pub fn add(&mut self, socket: OwnedFd, only: Option<VolumeId>, io: &mut FrontIo) {
        let key = self.list.insert(Listener { socket, only, state: State::Stopped });
        self.accept(key, io);
    }

    /// Closes the listener that serves `only` that volume, or the one for all volumes.
    pub fn remove(&mut self, only: Option<VolumeId>, io: &mut FrontIo) {
        self.list.retain(|_, listener| listener.only != only || listener.stop(io));
    }

    fn accept(&mut self, key: usize, io: &mut FrontIo) {
        let listener = &mut self.list[key];
        let fd = types::Fd(listener.socket.as_raw_fd());
        let null = std::ptr::null_mut();
        let entry = opcode::Accept::new(fd, null, null.cast()).flags(libc::SOCK_CLOEXEC).build();
        let tag = io.tag(key, ACCEPT);
        // SAFETY: the entry has no buffers, and a listener is not dropped before its accept completes.
        listener.state = State::Accepting(unsafe { io.reactor.push(entry, tag) });
    }

    /// Handles the completion of an accept, and starts the next one. Returns the new client's socket,
    /// and the only volume that it may select.
    pub fn on_accept(
        &mut self,
        key: usize,
        result: i32,
        io: &mut FrontIo,
    ) -> Option<(OwnedFd, Option<VolumeId>)> {
        // SAFETY: a result that is not negative is a new descriptor, which has no other owner.
        let socket = (result >= 0).then(|| unsafe { OwnedFd::from_raw_fd(result) });
        if self.list[key].state == State::Stopped {
            self.list.remove(key);
            return None;
        }
        if socket.is_some() {
            self.accept(key, io);
        } else {
            // The process is probably out of descriptors. Give other connections time to close.
            self.list[key].state = State::Backoff { until_us: io.now_us + ACCEPT_BACKOFF_US };
        }
        socket.map(|socket| (socket, self.list[key].only))
    }

    /// Resumes the listeners whose backoff has ended. Returns when the next backoff ends.
    pub fn retry(&mut self, io: &mut FrontIo) -> Option<u64> {
        let mut next_us: Option<u64> = None;
        let mut due = Vec::new();
        for (key, listener) in &self.list {
            match listener.state {
                State::Backoff { until_us } if until_us <= io.now_us => due.push(key),
                State::Backoff { until_us } => {
                    next_us = Some(next_us.map_or(until_us, |at_us| at_us.min(until_us)));
                }
                State::Accepting(_) | State::Stopped => {}
            }
        }
        due.into_iter().for_each(|key| self.accept(key, io));
        next_us
    }

    /// Cancels all accepts, and starts no more.
    pub fn stop(&mut self, io: &mut FrontIo) {
        self.list.retain(|_, listener| listener.stop(io));
    }
}
