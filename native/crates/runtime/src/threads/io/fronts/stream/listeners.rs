//! The listening sockets of a [`StreamFront`](super::StreamFront). Each has one accept in flight on the
//! ring, except during the backoff that follows a failure.

use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

use io_uring::{opcode, types};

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
    Stopped,
}

struct Listener {
    socket: OwnedFd,
    state: State,
}

/// The listeners of one protocol on one thread. A listener's key is its position.
#[derive(Default)]
pub struct Listeners {
    list: Vec<Listener>,
}

impl Listeners {
    /// Starts accepting clients on a socket of any address family.
    pub fn add(&mut self, socket: OwnedFd, io: &mut FrontIo) {
        self.list.push(Listener { socket, state: State::Stopped });
        self.accept(self.list.len() - 1, io);
    }

    fn accept(&mut self, key: usize, io: &mut FrontIo) {
        let listener = &mut self.list[key];
        let fd = types::Fd(listener.socket.as_raw_fd());
        let null = std::ptr::null_mut();
        let entry = opcode::Accept::new(fd, null, null.cast()).flags(libc::SOCK_CLOEXEC).build();
        let tag = io.tag(key, ACCEPT);
        // SAFETY: the entry has no buffers, and a listener is never dropped while its thread runs.
        listener.state = State::Accepting(unsafe { io.reactor.push(entry, tag) });
    }

    /// Handles the completion of an accept, and starts the next one. Returns the new client's socket.
    pub fn on_accept(&mut self, key: usize, result: i32, io: &mut FrontIo) -> Option<OwnedFd> {
        // SAFETY: a result that is not negative is a new descriptor, which has no other owner.
        let socket = (result >= 0).then(|| unsafe { OwnedFd::from_raw_fd(result) });
        if self.list[key].state == State::Stopped {
            return None;
        }
        if socket.is_some() {
            self.accept(key, io);
        } else {
            // The process is probably out of descriptors. Give other connections time to close.
            self.list[key].state = State::Backoff { until_us: io.now_us + ACCEPT_BACKOFF_US };
        }
        socket
    }

    /// Resumes the listeners whose backoff has ended. Returns when the next backoff ends.
    pub fn retry(&mut self, io: &mut FrontIo) -> Option<u64> {
        let mut next_us: Option<u64> = None;
        for key in 0..self.list.len() {
            match self.list[key].state {
                State::Backoff { until_us } if until_us <= io.now_us => self.accept(key, io),
                State::Backoff { until_us } => {
                    next_us = Some(next_us.map_or(until_us, |at_us| at_us.min(until_us)));
                }
                State::Accepting(_) | State::Stopped => {}
            }
        }
        next_us
    }

    /// Cancels all accepts, and starts no more.
    pub fn stop(&mut self, io: &mut FrontIo) {
        for listener in &mut self.list {
            if let State::Accepting(key) = listener.state {
                io.reactor.cancel(key);
            }
            listener.state = State::Stopped;
        }
    }
}
