//! The socket I/O of one NBD client, with at most one receive and one send in flight on the ring.
//! The protocol itself is in [`Connection`].

use std::io::IoSlice;
use std::os::fd::{AsRawFd, OwnedFd};

use io_uring::{opcode, types};
use shoal_nbd::Connection;

use crate::ring::Tag;
use crate::ring::{POLL_FIRST, Reactor, Sends};

/// The most buffers in one send.
const SEND_PARTS_MAX: usize = 64;

/// The message headers that the kernel reads during an operation. They live on the heap.
struct Vectors {
    recv: [libc::iovec; 2],
    recv_header: libc::msghdr,
    send: [libc::iovec; SEND_PARTS_MAX],
    send_header: libc::msghdr,
}

/// One client's socket and protocol state.
pub struct NbdClient {
    socket: OwnedFd,
    pub connection: Connection,
    vectors: Box<Vectors>,
    receiving: bool,
    sends: Sends,
    /// The connection closes once all replies are sent.
    ending: bool,
    /// The socket failed or was closed, so nothing more is received or sent.
    dead: bool,
    /// Receiving is paused for lack of buffer space, so a disconnect would go unnoticed.
    pub is_recv_paused: bool,
}

impl NbdClient {
    pub fn new(socket: OwnedFd, connection: Connection) -> Self {
        let empty = libc::iovec { iov_base: std::ptr::null_mut(), iov_len: 0 };
        // SAFETY: all zeros is a valid empty message header.
        let header: libc::msghdr = unsafe { std::mem::zeroed() };
        let vectors = Vectors {
            recv: [empty; 2],
            recv_header: header,
            send: [empty; SEND_PARTS_MAX],
            send_header: header,
        };
        Self {
            socket,
            connection,
            vectors: Box::new(vectors),
            receiving: false,
            sends: Sends::default(),
            ending: false,
            dead: false,
            is_recv_paused: false,
        }
    }

    /// Starts a receive and a send where possible. `key` identifies this client in completions. If
    /// `leaving` is set, the client is about to move to another thread, and no receive starts.
    pub fn pump(&mut self, key: usize, reactor: &mut Reactor<Tag>, leaving: bool) {
        if !self.dead && self.connection.finished().is_some() {
            self.close();
        }
        if self.dead {
            return;
        }
        if !leaving {
            self.start_recv(key, reactor);
        }
        self.start_send(key, reactor);
    }

    fn start_recv(&mut self, key: usize, reactor: &mut Reactor<Tag>) {
        if self.receiving {
            return;
        }
        let Some(targets) = self.connection.recv_targets() else {
            self.is_recv_paused = true;
            return;
        };
        let mut parts = 0;
        for target in targets.into_iter().filter(|t| !t.is_empty()) {
            self.vectors.recv[parts] =
                libc::iovec { iov_base: target.as_mut_ptr().cast(), iov_len: target.len() };
            parts += 1;
        }
        let fd = types::Fd(self.socket.as_raw_fd());
        self.vectors.recv_header.msg_iov = self.vectors.recv.as_mut_ptr();
        self.vectors.recv_header.msg_iovlen = parts as _;
        let entry =
            opcode::RecvMsg::new(fd, &raw mut self.vectors.recv_header).ioprio(POLL_FIRST).build();
        // SAFETY: the connection keeps its buffers in place until `received`, and the client is not
        // dropped until the completion.
        unsafe { reactor.push(entry, Tag::NbdRecv(key)) };
        self.receiving = true;
    }

    fn start_send(&mut self, key: usize, reactor: &mut Reactor<Tag>) {
        if self.sends.in_flight() {
            if self.connection.outgoing_bytes() > self.sends.length() {
                reactor.expedite_quiet();
            }
            return;
        }
        let mut slices = [IoSlice::new(&[]); SEND_PARTS_MAX];
        let count = self.connection.slices(&mut slices);
        if count == 0 {
            return;
        }
        for (part, slice) in self.vectors.send.iter_mut().zip(&slices[..count]) {
            *part =
                libc::iovec { iov_base: slice.as_ptr().cast_mut().cast(), iov_len: slice.len() };
        }
        self.vectors.send_header.msg_iov = self.vectors.send.as_mut_ptr();
        self.vectors.send_header.msg_iovlen = count as _;
        let fd = types::Fd(self.socket.as_raw_fd());
        let length: usize = slices[..count].iter().map(|slice| slice.len()).sum();
        let has_more = (length as u64) < self.connection.outgoing_bytes();
        // Without a receive in flight, the client is closing or waiting for buffer space.
        let is_awaited = self.ending || !self.receiving || has_more;
        let flags = self.sends.prepare(length, is_awaited);
        let entry = opcode::SendMsg::new(fd, (&raw const self.vectors.send_header).cast())
            .flags(flags as u32)
            .build();
        // SAFETY: the connection keeps the slices in place until `advance`, the vectors are on the
        // heap, and the client is not dropped until the completion.
        unsafe { self.sends.start(entry, Tag::NbdSend(key), reactor) };
    }

    /// Returns whether the client has disconnected, polling the socket if receiving is paused. A
    /// client that closed only its sending side still counts as connected.
    pub fn is_gone(&mut self) -> bool {
        let mut pollfd = libc::pollfd { fd: self.socket.as_raw_fd(), events: 0, revents: 0 };
        // SAFETY: the pointer refers to exactly one `pollfd`.
        if self.is_recv_paused && !self.dead && unsafe { libc::poll(&raw mut pollfd, 1, 0) } > 0 {
            self.close();
        }
        self.dead
    }

    /// Handles the completion of a receive.
    pub fn on_recv(&mut self, result: i32) {
        self.receiving = false;
        match result {
            // SAFETY: the kernel has written `result` bytes to the receive buffers.
            1.. if !self.dead => unsafe { self.connection.received(result as usize) },
            0 => self.close(),
            _ if is_transient(result) => {}
            _ => self.close(),
        }
    }

    /// Handles the completion of a send.
    pub fn on_send(&mut self, result: i32) {
        self.sends.on_completion(result);
        match result {
            0.. => self.connection.advance(result as usize),
            _ if is_transient(result) => {}
            _ => self.close(),
        }
    }

    pub fn is_dead(&self) -> bool {
        self.dead
    }

    /// Returns whether no ring operation is in flight, so that the client can be moved or dropped.
    pub fn is_idle(&self) -> bool {
        !self.receiving && !self.sends.in_flight()
    }

    /// Shuts down gracefully: answers the requests received so far, and then closes.
    pub fn end(&mut self) {
        self.ending = true;
        self.connection.shutdown();
    }

    /// Sends the replies already queued, and then closes. The client resends its other requests
    /// after reconnecting.
    pub fn leave(&mut self) {
        self.ending = true;
        self.connection.leave();
    }

    /// Closes both directions immediately. Operations in flight complete with an error or zero.
    pub fn close(&mut self) {
        if !self.dead {
            self.dead = true;
            // SAFETY: the descriptor is open; shutting a socket down twice is harmless.
            unsafe { libc::shutdown(self.socket.as_raw_fd(), libc::SHUT_RDWR) };
        }
    }

    /// Returns the socket and protocol state, for a move to another thread.
    ///
    /// # Panics
    /// If a ring operation is in flight.
    pub fn into_parts(self) -> (OwnedFd, Connection) {
        assert!(self.is_idle(), "an operation is still in flight");
        (self.socket, self.connection)
    }
}

fn is_transient(result: i32) -> bool {
    matches!(-result, libc::EINTR | libc::EAGAIN)
}
