//! The socket I/O of one client, with at most one receive and one send in flight on the ring. The
//! bytes come from and go to its [`Connection`].

use std::io::IoSlice;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;

use io_uring::{opcode, squeue, types};

use super::{Connection, RECV, SEND};
use crate::clients::has_hung_up;
use crate::net::tcp_info;
use crate::ring::{POLL_FIRST, Sends};
use crate::threads::io::fronts::FrontIo;

/// The most buffers in one send.
const SEND_PARTS_MAX: usize = 64;
/// The size from which the copy of a send or a receive costs more than waking a worker of the ring.
const OFFLOAD_BYTES_MIN: usize = 32 << 10;
/// The silence after which the host of a client on TCP is taken for dead. A live one answers a keepalive
/// probe after 5 s of silence.
const SILENCE_MS_MAX: u32 = 15_000;
/// The state of a TCP socket whose other end has been closed, from include/net/tcp_states.h.
const TCP_CLOSE_WAIT: u8 = 8;

/// The message headers that the kernel reads during an operation. They live on the heap.
struct Vectors {
    recv: [libc::iovec; 2],
    recv_header: libc::msghdr,
    send: [libc::iovec; SEND_PARTS_MAX],
    send_header: libc::msghdr,
}

/// One client's socket and protocol state.
pub struct Socket<C> {
    fd: Arc<OwnedFd>,
    pub connection: C,
    vectors: Box<Vectors>,
    is_receiving: bool,
    sends: Sends,
    /// The socket failed or was closed, so nothing more is received or sent.
    is_closed: bool,
    /// Whether the client's kernel has closed the connection, and not this peer or a timeout.
    was_closed_by_client: bool,
    /// Whether receiving is paused for lack of buffer space, so a disconnect would go unnoticed.
    is_recv_paused: bool,
    /// Whether the ring's kernel workers make the large copies, in order to relieve this thread.
    pub offloads: bool,
    /// The size of the latest receive. After a large one, more bytes are probably waiting.
    received_bytes: usize,
}

impl<C: Connection> Socket<C> {
    pub fn new(fd: Arc<OwnedFd>, connection: C) -> Self {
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
            fd,
            connection,
            vectors: Box::new(vectors),
            is_receiving: false,
            sends: Sends::default(),
            is_closed: false,
            was_closed_by_client: false,
            is_recv_paused: false,
            offloads: false,
            received_bytes: 0,
        }
    }

    /// Starts a send, and a receive if `may_receive` is set, or closes the socket if the connection is
    /// finished. `key` identifies the client in completions.
    pub fn start_io(&mut self, key: usize, may_receive: bool, io: &mut FrontIo) {
        if !self.is_closed && self.connection.is_finished() {
            self.close();
        }
        if self.is_closed {
            return;
        }
        if may_receive {
            self.start_recv(key, io);
        }
        self.start_send(key, io);
    }

    fn start_recv(&mut self, key: usize, io: &mut FrontIo) {
        if self.is_receiving {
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
        let fd = types::Fd(self.fd.as_raw_fd());
        self.vectors.recv_header.msg_iov = self.vectors.recv.as_mut_ptr();
        self.vectors.recv_header.msg_iovlen = parts as _;
        let recv = opcode::RecvMsg::new(fd, &raw mut self.vectors.recv_header);
        let entry = if self.is_offloaded(self.received_bytes) {
            recv.build().flags(squeue::Flags::ASYNC)
        } else {
            recv.ioprio(POLL_FIRST).build()
        };
        let tag = io.tag(key, RECV);
        // SAFETY: the connection keeps its buffers in place until `received`, and the client is not
        // dropped until the completion.
        unsafe { io.reactor.push(entry, tag) };
        self.is_receiving = true;
    }

    fn start_send(&mut self, key: usize, io: &mut FrontIo) {
        if self.sends.in_flight() {
            let has_more = self.connection.outgoing_bytes() > self.sends.length();
            if has_more || self.connection.waits_for_memory() {
                io.reactor.expedite_quiet();
            }
            return;
        }
        self.connection.prepare_send();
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
        let fd = types::Fd(self.fd.as_raw_fd());
        let length: usize = slices[..count].iter().map(|slice| slice.len()).sum();
        let has_more = (length as u64) < self.connection.outgoing_bytes();
        // Without a receive in flight, the client is closing or waiting for buffer space.
        let is_awaited = self.connection.is_ending()
            || self.connection.waits_for_memory()
            || !self.is_receiving
            || has_more
            || self.is_offloaded(length);
        let flags = self.sends.prepare(length, is_awaited);
        let mut entry = opcode::SendMsg::new(fd, (&raw const self.vectors.send_header).cast())
            .flags(flags as u32)
            .build();
        if self.is_offloaded(length) {
            entry = entry.flags(squeue::Flags::ASYNC);
        }
        // SAFETY: the connection keeps the slices in place until `advance`, the vectors are on the
        // heap, and the client is not dropped until the completion.
        unsafe { self.sends.start(entry, io.tag(key, SEND), io.reactor) };
    }

    fn is_offloaded(&self, bytes: usize) -> bool {
        self.offloads && bytes >= OFFLOAD_BYTES_MIN
    }

    /// Returns whether the client has disconnected, polling the socket if receiving is paused. A
    /// client that closed only its sending side still counts as connected.
    pub fn is_gone(&mut self) -> bool {
        if self.is_recv_paused && !self.is_closed && has_hung_up(self.fd.as_fd()) {
            self.on_broken();
        }
        self.is_closed
    }

    /// Closes the socket if the client has, even if some of its bytes have not been received yet. TCP shows
    /// the death of a process only as the close of its sending side, so that counts unless it was announced.
    pub fn check_hangup(&mut self) {
        let has_died = || !self.connection.has_said_goodbye() && self.is_closed_on_tcp();
        if !self.is_closed && (has_hung_up(self.fd.as_fd()) || has_died()) {
            self.on_broken();
        }
    }

    fn is_closed_on_tcp(&self) -> bool {
        tcp_info(self.fd.as_fd()).tcpi_state == TCP_CLOSE_WAIT
    }

    /// Returns whether the client's host has not been heard for long. That is never so on a Unix socket.
    pub fn is_silent(&self) -> bool {
        let info = tcp_info(self.fd.as_fd());
        info.tcpi_last_ack_recv.min(info.tcpi_last_data_recv) >= SILENCE_MS_MAX
    }

    /// Closes a socket whose connection has ended. A timeout follows a long silence, and so does the reset
    /// from a host that has given the connection up. The error cannot show that, because only one call gets it.
    fn on_broken(&mut self) {
        if !self.is_closed {
            self.was_closed_by_client = self.is_closed_on_tcp() || !self.is_silent();
            self.close();
        }
    }

    /// Handles the completion of a receive.
    pub fn on_recv(&mut self, result: i32) {
        debug_assert!(self.is_receiving, "a completion has a receive");
        self.is_receiving = false;
        self.received_bytes = usize::try_from(result).unwrap_or(0);
        match result {
            // SAFETY: the kernel has written `result` bytes to the receive buffers.
            1.. if !self.is_closed => unsafe { self.connection.received(result as usize) },
            _ if is_transient(result) => {}
            _ => self.on_broken(),
        }
    }

    /// Handles the completion of a send.
    pub fn on_send(&mut self, result: i32) {
        self.sends.on_completion(result);
        match result {
            0.. => self.connection.advance(result as usize),
            _ if is_transient(result) => {}
            _ => self.on_broken(),
        }
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub fn was_closed_by_client(&self) -> bool {
        self.was_closed_by_client
    }

    /// Returns whether no ring operation is in flight, so that the client can be moved or dropped.
    pub fn is_idle(&self) -> bool {
        !self.is_receiving && !self.sends.in_flight()
    }

    /// Returns whether the socket is open and idle, and has nothing to send.
    pub fn can_move(&self) -> bool {
        !self.is_closed && self.is_idle() && self.connection.outgoing_bytes() == 0
    }

    /// Records that a disconnect would be noticed again, because a receive has completed.
    pub fn end_pause(&mut self) {
        self.is_recv_paused = false;
    }

    /// Closes both directions immediately. Operations in flight complete with an error or zero.
    pub fn close(&mut self) {
        if !self.is_closed {
            self.is_closed = true;
            // SAFETY: the descriptor is open; shutting a socket down twice is harmless.
            unsafe { libc::shutdown(self.fd.as_raw_fd(), libc::SHUT_RDWR) };
        }
    }

    /// Returns the socket and protocol state, for a move to another thread.
    ///
    /// # Panics
    /// If a ring operation is in flight.
    pub fn into_parts(self) -> (Arc<OwnedFd>, C) {
        assert!(self.is_idle(), "an operation is still in flight");
        (self.fd, self.connection)
    }
}

fn is_transient(result: i32) -> bool {
    matches!(-result, libc::EINTR | libc::EAGAIN)
}
