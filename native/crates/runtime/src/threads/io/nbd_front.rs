//! The NBD clients of one I/O thread: accepts, negotiates, turns requests into the head's, and
//! answers back.

use std::collections::VecDeque;
use std::os::fd::{FromRawFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::sync::Arc;

use io_uring::{opcode, types};
use shoal_engine::head::{ClientError, ClientOp, ClientReply};
use shoal_nbd::{Allowance, Connection, Event, Limits, Request, Tag as NbdTag};
use shoal_types::buffer::BufferPool;
use slab::Slab;

use super::action::{Completed, FrontAction};
use super::message::MovedClient;
use super::nbd_client::NbdClient;
use super::translate::{self, OpKind};
use super::{ExportDirectory, HeadKey};
use crate::ring::Reactor;
use crate::ring::Tag;

/// Clients accepted here, whichever thread they are on by now; more are closed at once.
const CLIENTS_MAX: usize = 1024;
/// Whoever has not chosen an export by then is closed: silence would hold a seat for ever.
const NEGOTIATION_MAX_US: u64 = 10_000_000;
/// Pause before clients are accepted again when that failed.
const ACCEPT_PAUSE_US: u64 = 100_000;

/// Held by each client for as long as it is connected: the accepting thread counts them.
pub type ClientToken = Arc<()>;

struct Client {
    io: NbdClient,
    head: Option<HeadKey>,
    /// Handed to a head and not completed: their completions name this client.
    ops: usize,
    /// Waiting to be moved to the thread of its volume, with what it asked meanwhile.
    moving: Option<(usize, Vec<Request>)>,
    /// The kernel's client. ITS CONNECTION IS CUT WHERE OTHERS ARE TOLD OF THE END: whether its
    /// device gets errors is decided where that is fenced.
    is_kernel: bool,
    token: Option<ClientToken>,
    /// None: it negotiated elsewhere.
    accepted_at_us: Option<u64>,
}

impl Client {
    /// Its export is gone for good, or another peer's: what it asked before is answered, the rest
    /// is an error. Without one it would ask again, and write into what others wrote since.
    fn disconnect(&mut self) {
        if self.is_kernel {
            self.io.close();
        } else {
            self.io.end();
        }
    }
}

/// A request in a head's hands.
struct PendingOp {
    client: usize,
    tag: NbdTag,
    kind: OpKind,
    offset: u64,
    length: u64,
    /// Bytes behind these that are still to be written: zeros that keep their space.
    left: u64,
}

pub struct NbdFront {
    thread: usize,
    directory: Arc<ExportDirectory>,
    pool: BufferPool,
    /// Of all clients that it accepts, whichever thread they are on by now.
    allowance: Arc<Allowance>,
    listener: Option<UnixListener>,
    /// Ring key of the accept in flight.
    accepting: Option<usize>,
    /// None is in flight until then.
    accept_at_us: Option<u64>,
    clients: Slab<Client>,
    tokens: ClientToken,
    /// (when, client) of each that was accepted, until its time to negotiate is over.
    accepted: VecDeque<(u64, usize)>,
    ops: Slab<PendingOp>,
    /// Clients that have something to do before the next wait.
    touched: Vec<usize>,
}

impl NbdFront {
    pub fn new(thread: usize, directory: Arc<ExportDirectory>, pool: BufferPool) -> Self {
        let (clients, ops) = (Slab::new(), Slab::new());
        Self {
            thread,
            directory,
            // As much as the pool keeps at hand: a part of the peer's memory.
            allowance: Allowance::new(pool.idle_bytes_max() as u64),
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

    pub fn on_accept(&mut self, result: i32, now_us: u64, reactor: &mut Reactor<Tag>) {
        self.accepting = None;
        if result < 0 {
            // Out of descriptors, most likely: give connections time to end.
            self.accept_at_us = Some(now_us + ACCEPT_PAUSE_US);
            return;
        }
        // SAFETY: the kernel gave us this descriptor.
        let socket = unsafe { OwnedFd::from_raw_fd(result) };
        if Arc::strong_count(&self.tokens) <= CLIENTS_MAX {
            let exports = self.directory.clone();
            let connection = Connection::new(exports, Limits::default(), self.pool.clone());
            let key = self.insert(socket, connection.within(self.allowance.clone()));
            self.clients[key].token = Some(self.tokens.clone());
            self.clients[key].accepted_at_us = Some(now_us);
            self.accepted.push_back((now_us, key));
        }
        self.accept_next(reactor);
    }

    /// When `tick` has something to do.
    pub fn next_deadline_us(&self) -> Option<u64> {
        let late_at_us = self.accepted.front().map(|(at_us, _)| at_us + NEGOTIATION_MAX_US);
        self.accept_at_us.into_iter().chain(late_at_us).min()
    }

    pub fn tick(&mut self, now_us: u64, reactor: &mut Reactor<Tag>) {
        if self.accept_at_us.take_if(|at| *at <= now_us).is_some() {
            self.accept_next(reactor);
        }
        while let Some(&(at_us, key)) = self.accepted.front()
            && at_us + NEGOTIATION_MAX_US <= now_us
        {
            self.accepted.pop_front();
            // Its key may be another one's by now.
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

    /// A client that negotiated elsewhere. Its head or its export may have ended while it was on its
    /// way: then it has to come again. `has_head`: this thread has its head.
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
            self.ask(key, request, actions);
        }
        self.take_events(key, actions);
    }

    pub fn on_recv(&mut self, key: usize, result: i32, actions: &mut Vec<FrontAction>) {
        self.clients[key].io.on_recv(result);
        self.take_events(key, actions);
        self.clients[key].io.deaf = false;
        self.touched.push(key);
    }

    pub fn on_send(&mut self, key: usize, result: i32, actions: &mut Vec<FrontAction>) {
        self.clients[key].io.on_send(result);
        // Room in the outbox may let more requests through.
        self.take_events(key, actions);
        self.touched.push(key);
    }

    /// WHAT WAITED FOR ROOM ENDS WITH ITS CLIENT, which may have asked again elsewhere, and written something newer.
    fn take_events(&mut self, key: usize, actions: &mut Vec<FrontAction>) {
        while !self.clients[key].io.is_gone()
            && let Some(event) = self.clients[key].io.connection.next_event()
        {
            match event {
                Event::Opened(export) => self.opened(key, &export.name),
                Event::Request(request) => match &mut self.clients[key].moving {
                    Some((_, requests)) => requests.push(request),
                    None => self.ask(key, request, actions),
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

    fn ask(&mut self, key: usize, request: Request, actions: &mut Vec<FrontAction>) {
        let (kind, op) = match translate::client_op(&request) {
            Ok(Some(asked)) => asked,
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
        actions.push(FrontAction::Ask { head, op_id, op });
    }

    /// A head finished (or there is no such head: `ClientError::Closed`).
    pub fn complete(
        &mut self,
        op_id: u64,
        result: Result<ClientReply, ClientError>,
        actions: &mut Vec<FrontAction>,
    ) -> Completed {
        let PendingOp { client, left, .. } = self.ops[op_id as usize];
        // WHOEVER ASKED IS GONE: others may have written behind the first piece since, and were answered.
        if result.is_ok() && left > 0 && !self.clients[client].io.is_gone() {
            return self.write_next(op_id, actions);
        }
        let mut op = self.ops.remove(op_id as usize);
        let client = &mut self.clients[op.client];
        client.ops -= 1;
        let connection = &mut client.io.connection;
        match result {
            Ok(ClientReply::Read(segments)) if op.kind == OpKind::Status => {
                // Where much is stored the client has to ask again for the rest.
                op.length = segments.iter().map(|segment| segment.len() as u64).sum();
                connection.reply_block_status(op.tag, &translate::extents(&segments));
            }
            Ok(ClientReply::Read(segments)) => {
                connection.reply_read(op.tag, translate::read_parts(segments));
            }
            Ok(ClientReply::Written | ClientReply::Flushed) => connection.reply_ok(op.tag),
            // The head ends, and the process with it, most likely. Its clients are disconnected
            // then (`head_gone`), and ask again for what was not answered: AN ERROR WOULD GET
            // TO THEIR USERS, who need not notice a restart.
            Err(ClientError::Closed) if !connection.is_shut_down() => {}
            Err(error) => connection.reply_error(op.tag, translate::errno(error)),
        }
        self.touched.push(op.client);
        Completed { kind: op.kind, offset: op.offset, length: op.length }
    }

    /// The next piece of a request that is written in several.
    fn write_next(&mut self, op_id: u64, actions: &mut Vec<FrontAction>) -> Completed {
        let op = &mut self.ops[op_id as usize];
        let done = Completed { kind: op.kind, offset: op.offset, length: op.length };
        op.offset += op.length;
        let next = translate::write_zeros(op.offset, op.left);
        let ClientOp::Write { data, .. } = &next else { unreachable!("zeros are written") };
        op.length = data.len() as u64;
        op.left -= op.length;
        let head = self.clients[op.client].head.expect("it was asked before");
        actions.push(FrontAction::Ask { head, op_id, op: next });
        done
    }

    /// Start what can be started, move what is to be moved, forget who is gone. Once per turn.
    pub fn flush(&mut self, reactor: &mut Reactor<Tag>, actions: &mut Vec<FrontAction>) {
        let mut touched = std::mem::take(&mut self.touched);
        for key in touched.drain(..) {
            // A key may come twice, and its client may be gone by then.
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
        if may_move && client.io.is_quiet() && !client.io.is_dead() {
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
        if client.io.is_dead() && client.io.is_quiet() && client.ops == 0 {
            self.clients.remove(key);
        }
    }

    /// The head has ended. Whoever was not told that its export did may find it again.
    pub fn head_gone(&mut self, head: HeadKey) {
        self.each(|client| client.head == Some(head), |client| client.io.leave());
    }

    /// Another peer has the volume: its clients here are disconnected for good.
    pub fn close_clients(&mut self, head: HeadKey) {
        self.each(|client| client.head == Some(head), Client::disconnect);
    }

    /// The same when only its export ends: the kernel's client is there for a device.
    pub fn end_export(&mut self, head: HeadKey) {
        self.each(|client| client.head == Some(head) && !client.is_kernel, Client::disconnect);
    }

    fn each(&mut self, is_meant: impl Fn(&Client) -> bool, end: impl Fn(&mut Client)) {
        for (key, client) in self.clients.iter_mut().filter(|(_, client)| is_meant(client)) {
            end(client);
            self.touched.push(key);
        }
    }

    /// Accept nobody any more, drop everybody.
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

    /// Any at all: also one that is about to end may have been answered.
    pub fn has_clients(&self, head: HeadKey) -> bool {
        self.clients.iter().any(|(_, client)| client.head == Some(head))
    }

    pub fn count(&self, head: HeadKey) -> u32 {
        let of = |client: &&Client| {
            client.head == Some(head) && !client.io.is_dead() && !client.is_kernel
        };
        self.clients.iter().map(|(_, client)| client).filter(of).count() as u32
    }
}

#[cfg(test)]
mod tests;
