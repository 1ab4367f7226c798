//! The NBD front end of one I/O thread. It accepts and negotiates clients, moves each to the thread
//! of its volume's head, and translates between NBD requests and head operations.

use std::collections::VecDeque;
use std::os::fd::{FromRawFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::sync::Arc;

use io_uring::{opcode, types};
use shoal_engine::head::{ClientError, ClientOp, ClientReply};
use shoal_nbd::{Connection, Event, Limits, MemoryBudget, Request, Tag as NbdTag};
use shoal_types::buffer::BufferPool;
use slab::Slab;

use super::action::{Completed, FrontAction};
use super::message::MovedClient;
use super::nbd_client::NbdClient;
use super::{ExportDirectory, HeadKey, OpKind, translate};
use crate::ring::Reactor;
use crate::ring::Tag;

/// The limit on clients accepted by this thread, including moved ones. Others are closed at once.
const CLIENTS_MAX: usize = 1024;
/// A client that has not selected an export by then is closed, so that it cannot hold its slot.
const NEGOTIATION_TIMEOUT_US: u64 = 10_000_000;
/// The backoff after a failed accept.
const ACCEPT_BACKOFF_US: u64 = 100_000;

/// Held by each connected client. The accepting thread counts clients by the reference count.
pub type ClientToken = Arc<()>;

struct Client {
    io: NbdClient,
    head: Option<HeadKey>,
    /// The number of operations submitted to the head. Their completions refer to this client.
    ops: usize,
    /// The thread that the client is waiting to move to, and the requests received meanwhile.
    moving: Option<(usize, Vec<Request>)>,
    /// Whether this is the kernel's nbd client. It is disconnected where other clients get a
    /// shutdown error, because only fencing may make its device fail I/O.
    is_kernel: bool,
    token: Option<ClientToken>,
    /// `None` if the client negotiated on another thread.
    accepted_at_us: Option<u64>,
}

impl Client {
    /// Disconnects a client whose export has ended or moved to another peer. Earlier requests are
    /// answered and later ones fail. Without that error, the client would resend them and overwrite
    /// newer data.
    fn disconnect(&mut self) {
        if self.is_kernel {
            self.io.close();
        } else {
            self.io.end();
        }
    }
}

/// A request that was submitted to a head.
#[derive(Clone, Copy)]
struct PendingOp {
    client: usize,
    tag: NbdTag,
    kind: OpKind,
    offset: u64,
    length: u64,
    /// The bytes still to write after this piece, for a `WRITE_ZEROES` with `NO_HOLE`.
    left: u64,
}

/// The NBD clients of one thread, and their requests in flight.
pub struct NbdFront {
    thread: usize,
    directory: Arc<ExportDirectory>,
    pool: BufferPool,
    /// The memory budget of all clients accepted by this thread, including moved ones.
    budget: Arc<MemoryBudget>,
    listener: Option<UnixListener>,
    /// The ring key of the accept in flight.
    accepting: Option<usize>,
    /// The time of the next accept, during a backoff.
    accept_at_us: Option<u64>,
    clients: Slab<Client>,
    tokens: ClientToken,
    /// The accept time and key of each client whose negotiation timeout has not expired.
    accepted: VecDeque<(u64, usize)>,
    ops: Slab<PendingOp>,
    /// The clients that the next `flush` must visit.
    touched: Vec<usize>,
}

impl NbdFront {
    /// Creates the front end of the I/O thread with the index `thread`.
    pub fn new(thread: usize, directory: Arc<ExportDirectory>, pool: BufferPool) -> Self {
        let (clients, ops) = (Slab::new(), Slab::new());
        Self {
            thread,
            directory,
            // The budget equals the pool's idle limit, which is a share of the peer's memory.
            budget: MemoryBudget::new(pool.idle_bytes_max() as u64),
            pool,
            listener: None,
            accepting: None,
            accept_at_us: None,
            clients,
            tokens: ClientToken::default(),
            accepted: VecDeque::new(),
            ops,
            touched: Vec::new(),
        }
    }

    /// Starts accepting clients.
    pub fn listen(&mut self, listener: UnixListener, reactor: &mut Reactor<Tag>) {
        self.listener = Some(listener);
        self.accept_next(reactor);
    }

    fn accept_next(&mut self, reactor: &mut Reactor<Tag>) {
        let Some(listener) = &self.listener else { return };
        let fd = types::Fd(std::os::fd::AsRawFd::as_raw_fd(listener));
        let null = std::ptr::null_mut();
        let entry = opcode::Accept::new(fd, null, null.cast()).flags(libc::SOCK_CLOEXEC).build();
        // SAFETY: no buffers; the listener is never dropped while its thread runs.
        self.accepting = Some(unsafe { reactor.push(entry, Tag::NbdAccept) });
    }

    /// Handles the completion of an accept, and starts the next one.
    pub fn on_accept(&mut self, result: i32, now_us: u64, reactor: &mut Reactor<Tag>) {
        self.accepting = None;
        if result < 0 {
            // The process is probably out of descriptors. Give other connections time to close.
            self.accept_at_us = Some(now_us + ACCEPT_BACKOFF_US);
            return;
        }
        // SAFETY: the kernel gave us this descriptor.
        let socket = unsafe { OwnedFd::from_raw_fd(result) };
        if Arc::strong_count(&self.tokens) <= CLIENTS_MAX {
            let exports = self.directory.clone();
            let connection = Connection::new(exports, Limits::default(), self.pool.clone());
            let key = self.insert(socket, connection.with_budget(self.budget.clone()));
            self.clients[key].token = Some(self.tokens.clone());
            self.clients[key].accepted_at_us = Some(now_us);
            self.accepted.push_back((now_us, key));
        }
        self.accept_next(reactor);
    }

    /// Returns when `tick` has work.
    pub fn next_deadline_us(&self) -> Option<u64> {
        let late_at_us = self.accepted.front().map(|(at_us, _)| at_us + NEGOTIATION_TIMEOUT_US);
        self.accept_at_us.into_iter().chain(late_at_us).min()
    }

    /// Resumes accepting after a backoff, and closes clients whose negotiation has timed out.
    pub fn tick(&mut self, now_us: u64, reactor: &mut Reactor<Tag>) {
        if self.accept_at_us.take_if(|at| *at <= now_us).is_some() {
            self.accept_next(reactor);
        }
        while let Some(&(at_us, key)) = self.accepted.front()
            && at_us + NEGOTIATION_TIMEOUT_US <= now_us
        {
            self.accepted.pop_front();
            // The key may have been reused by another client.
            let client = self.clients.get_mut(key).filter(|c| c.accepted_at_us == Some(at_us));
            if let Some(client) = client.filter(|c| c.io.connection.is_negotiating()) {
                client.io.close();
                self.touched.push(key);
            }
        }
    }

    fn insert(&mut self, socket: OwnedFd, connection: Connection) -> usize {
        let key = self.clients.insert(Client {
            io: NbdClient::new(socket, connection),
            head: None,
            ops: 0,
            moving: None,
            is_kernel: false,
            token: None,
            accepted_at_us: None,
        });
        self.touched.push(key);
        key
    }

    /// Takes over a client that negotiated elsewhere. If its head (`has_head`) or its export has
    /// ended in the meantime, it is disconnected and must reconnect.
    pub fn adopt(&mut self, moved: MovedClient, has_head: bool, actions: &mut Vec<FrontAction>) {
        let is_exported = moved.is_kernel || self.directory.has(moved.head);
        let key = self.insert(moved.socket, moved.connection);
        let client = &mut self.clients[key];
        client.head = Some(moved.head);
        (client.is_kernel, client.token) = (moved.is_kernel, moved.token);
        if !has_head || !is_exported {
            return client.io.leave();
        }
        for request in moved.requests {
            self.submit(key, request, actions);
        }
        self.take_events(key, actions);
    }

    /// Handles the completion of a receive, and submits the requests that it contained.
    pub fn on_recv(&mut self, key: usize, result: i32, actions: &mut Vec<FrontAction>) {
        self.clients[key].io.on_recv(result);
        self.take_events(key, actions);
        self.clients[key].io.is_recv_paused = false;
        self.touched.push(key);
    }

    /// Handles the completion of a send.
    pub fn on_send(&mut self, key: usize, result: i32, actions: &mut Vec<FrontAction>) {
        self.clients[key].io.on_send(result);
        // Free space in the output queue may allow more requests.
        self.take_events(key, actions);
        self.touched.push(key);
    }

    /// Handles a client's parsed events. Buffered requests of a disconnected client are dropped,
    /// because it may have resent them elsewhere and written newer data since.
    fn take_events(&mut self, key: usize, actions: &mut Vec<FrontAction>) {
        while !self.clients[key].io.is_gone()
            && let Some(event) = self.clients[key].io.connection.next_event()
        {
            match event {
                Event::Opened(export) => self.opened(key, &export.name),
                Event::Request(request) => match &mut self.clients[key].moving {
                    Some((_, requests)) => requests.push(request),
                    None => self.submit(key, request, actions),
                },
            }
        }
    }

    fn opened(&mut self, key: usize, name: &str) {
        let Some(served) = self.directory.get(name) else {
            return self.clients[key].io.leave();
        };
        let client = &mut self.clients[key];
        client.head = Some(served.head);
        if served.thread != self.thread {
            client.moving = Some((served.thread, Vec::new()));
        }
    }

    fn submit(&mut self, key: usize, request: Request, actions: &mut Vec<FrontAction>) {
        let context = self.clients[key].io.connection.first_context();
        let (kind, op) = match translate::client_op(&request, context) {
            Ok(Some(submitted)) => submitted,
            nothing => {
                let connection = &mut self.clients[key].io.connection;
                match nothing {
                    Err(errno) => connection.reply_error(request.tag, errno),
                    _ => connection.reply_ok(request.tag),
                }
                self.touched.push(key);
                return;
            }
        };
        let client = &mut self.clients[key];
        let head = client.head.expect("requests come after the export was opened");
        client.ops += 1;
        let (tag, offset, whole) = (request.tag, request.offset, u64::from(request.length));
        let length = if let ClientOp::Write { data, .. } = &op { data.len() as u64 } else { whole };
        let left = whole - length;
        let pending = PendingOp { client: key, tag, kind, offset, length, left };
        let op_id = self.ops.insert(pending) as u64;
        actions.push(FrontAction::Submit { head, op_id, op });
    }

    /// Handles a head's result. `ClientError::Closed` means that the head no longer exists.
    pub fn complete(
        &mut self,
        op_id: u64,
        result: Result<ClientReply, ClientError>,
        actions: &mut Vec<FrontAction>,
    ) -> Completed {
        let PendingOp { client, left, .. } = self.ops[op_id as usize];
        // Stop if the client has disconnected, since others may have written to the remaining
        // range.
        if result.is_ok() && left > 0 && !self.clients[client].io.is_gone() {
            return self.write_next(op_id, actions);
        }
        let mut op = self.ops.remove(op_id as usize);
        let client = &mut self.clients[op.client];
        client.ops -= 1;
        let connection = &mut client.io.connection;
        match result {
            Ok(ClientReply::Read(segments)) if op.kind == OpKind::Status => {
                // The result may cover only a prefix of the range; the client then asks for the
                // rest.
                let next = connection.reply_block_status(op.tag, &translate::extents(&segments));
                if let Some(context) = next {
                    let query = translate::block_status(context, op.offset, op.length);
                    let head = client.head.expect("the first context went to a head");
                    client.ops += 1;
                    let op_id = self.ops.insert(op) as u64;
                    actions.push(FrontAction::Submit { head, op_id, op: query });
                }
                op.length = segments.iter().map(|segment| segment.len() as u64).sum();
            }
            Ok(ClientReply::Read(segments)) => {
                connection.reply_read(op.tag, translate::read_parts(segments));
            }
            Ok(ClientReply::Written | ClientReply::Flushed) => connection.reply_ok(op.tag),
            // The head is closing, probably with the process. Send no error, which would reach the
            // application: `head_removed` disconnects the client, and it resends the request after
            // the restart.
            Err(ClientError::Closed) if !connection.is_shut_down() => {}
            Err(error) => connection.reply_error(op.tag, translate::errno(error)),
        }
        self.touched.push(op.client);
        Completed { kind: op.kind, offset: op.offset, length: op.length }
    }

    /// Submits the next piece of a request that is written in several pieces.
    fn write_next(&mut self, op_id: u64, actions: &mut Vec<FrontAction>) -> Completed {
        let op = &mut self.ops[op_id as usize];
        let done = Completed { kind: op.kind, offset: op.offset, length: op.length };
        op.offset += op.length;
        let next = translate::write_zeros(op.offset, op.left);
        let ClientOp::Write { data, .. } = &next else { unreachable!("zeros are written") };
        op.length = data.len() as u64;
        op.left -= op.length;
        let head = self.clients[op.client].head.expect("the first piece went to a head");
        actions.push(FrontAction::Submit { head, op_id, op: next });
        done
    }

    /// Starts socket I/O, moves clients and drops closed ones. Call it once per event-loop
    /// iteration.
    pub fn flush(&mut self, reactor: &mut Reactor<Tag>, actions: &mut Vec<FrontAction>) {
        let mut touched = std::mem::take(&mut self.touched);
        for key in touched.drain(..) {
            // A key can be listed twice, and its client may have been removed by then.
            if self.clients.contains(key) {
                self.flush_one(key, reactor, actions);
            }
        }
        touched.append(&mut self.touched);
        self.touched = touched;
    }

    fn flush_one(
        &mut self,
        key: usize,
        reactor: &mut Reactor<Tag>,
        actions: &mut Vec<FrontAction>,
    ) {
        let client = &mut self.clients[key];
        let may_move = client.moving.is_some() && client.io.connection.outgoing_bytes() == 0;
        if may_move && client.io.is_idle() && !client.io.is_dead() {
            let client = self.clients.remove(key);
            let (thread, requests) = client.moving.expect("checked above");
            let head = client.head.expect("moves to a head");
            let (socket, connection) = client.io.into_parts();
            let (is_kernel, token) = (false, client.token);
            let moved = MovedClient { head, socket, connection, requests, is_kernel, token };
            actions.push(FrontAction::Move { thread, client: Box::new(moved) });
            return;
        }
        client.io.pump(key, reactor, client.moving.is_some());
        if client.io.is_dead() && client.io.is_idle() && client.ops == 0 {
            self.clients.remove(key);
        }
    }

    /// Disconnects the clients of a removed head without an error, so that they can reconnect.
    pub fn head_removed(&mut self, head: HeadKey) {
        self.each(|client| client.head == Some(head), |client| client.io.leave());
    }

    /// Permanently disconnects a head's clients, because another peer has taken over the volume.
    pub fn close_clients(&mut self, head: HeadKey) {
        self.each(|client| client.head == Some(head), Client::disconnect);
    }

    /// Like `close_clients`, but keeps the kernel's client, which serves a device.
    pub fn end_export(&mut self, head: HeadKey) {
        self.each(|client| client.head == Some(head) && !client.is_kernel, Client::disconnect);
    }

    /// Lets the kernel's client of a head access `size_bytes`.
    pub fn grow_kernel_client(&mut self, head: HeadKey, size_bytes: u64) {
        let grow = |client: &mut Client| client.io.connection.grow(size_bytes);
        self.each(|client| client.head == Some(head) && client.is_kernel, grow);
    }

    fn each(&mut self, matches: impl Fn(&Client) -> bool, end: impl Fn(&mut Client)) {
        for (key, client) in self.clients.iter_mut().filter(|(_, client)| matches(client)) {
            end(client);
            self.touched.push(key);
        }
    }

    /// Stops accepting, and closes every client.
    pub fn stop(&mut self, reactor: &mut Reactor<Tag>) {
        self.accept_at_us = None;
        self.accepted.clear();
        if let Some(key) = self.accepting.take() {
            reactor.cancel(key);
        }
        for (key, client) in self.clients.iter_mut() {
            client.io.close();
            self.touched.push(key);
        }
    }

    /// Returns whether the head has any client. A closing one counts, as it may have received
    /// replies.
    pub fn has_clients(&self, head: HeadKey) -> bool {
        self.clients.iter().any(|(_, client)| client.head == Some(head))
    }

    /// Returns the number of a head's connected clients, excluding the kernel's.
    pub fn count(&self, head: HeadKey) -> u32 {
        let of = |client: &&Client| {
            client.head == Some(head) && !client.io.is_dead() && !client.is_kernel
        };
        self.clients.iter().map(|(_, client)| client).filter(of).count() as u32
    }
}

#[cfg(test)]
mod tests;
