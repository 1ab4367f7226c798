//! The front end for protocols whose clients connect through a stream socket.
//!
//! [`StreamFront`] does everything that is independent of the protocol. It accepts clients on any
//! number of listeners, limits their number and the duration of their negotiation, performs their
//! socket I/O, and moves each to the thread of its volume. A [`Protocol`] supplies a sans-IO
//! [`Connection`] for each client, and translates its requests and their results.
//!
//! No request of a client that has disconnected is submitted, and its writes in flight are abandoned,
//! because it or its successor may have written newer data since (`docs/internals/clients.md`, rule C6).

mod listeners;
mod socket;
#[cfg(test)]
pub mod tests;

use std::collections::VecDeque;
use std::io::IoSlice;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use shoal_engine::client::{ClientError, ClientOp, OpResult};
use shoal_types::{VolumeId, earliest, mutant};
use slab::Slab;

pub use listeners::Listeners;
pub use socket::Socket;

use super::space_wait::{SPACE_RETRY_US, SpaceWait};
use super::{FrontEnd, FrontIo, FrontMessage, FrontParts, VolumeChange};
use crate::ring::{FrontTag, Sender};
use crate::threads::io::IoMessage;
use crate::threads::io::volumes::{Completed, PortKey};
use crate::warnings::Warnings;

/// The limit on clients accepted by this thread, including moved ones. Others are closed at once.
const CLIENTS_MAX: usize = 1024;
/// The part of them that one volume may have, so that a program which leaks connections locks out no
/// client of another volume. The status knows this figure too.
const VOLUME_CLIENTS_MAX: u32 = 256;
/// A client that has not selected a volume by then is closed, so that it cannot hold its slot.
const NEGOTIATION_TIMEOUT_US: u64 = 10_000_000;

/// The first of the values that identify this front end's ring operations in their tags: an accept,
/// on the listener whose key the tag has. The other operations have a client's key.
pub const ACCEPT: u16 = 0;
pub const RECV: u16 = 1;
const SEND: u16 = 2;

/// The server's side of one byte stream, without its socket. A layer such as TLS can wrap one
/// connection in another.
///
/// # Safety
/// The kernel accesses the buffers while other methods are called, and while the connection itself is
/// moved. Those of `recv_targets` must stay in place until `received`, and those of `slices` until
/// `advance`.
pub unsafe trait Connection: Send + 'static {
    /// Returns the two buffers to receive into, in order. One may be empty. `None` applies backpressure.
    fn recv_targets(&mut self) -> Option<[&mut [MaybeUninit<u8>]; 2]>;

    /// Parses `count` newly received bytes.
    ///
    /// # Safety
    /// The caller must have written `count` bytes, in order, to the buffers from `recv_targets`.
    unsafe fn received(&mut self, count: usize);

    /// Prepares the bytes to send. It is called before `slices` while no send is in flight, so that
    /// a layer can encode in batches.
    fn prepare_send(&mut self) {}

    /// Fills `slices` with the bytes to send, in order, and returns the number of slices used.
    fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize;

    /// Returns the number of bytes that wait to be sent.
    fn outgoing_bytes(&self) -> u64;

    /// Removes `count` sent bytes.
    fn advance(&mut self, count: usize);

    /// Finishes once the queued replies are sent. Other requests get no reply, so that the client
    /// resends them after reconnecting.
    fn leave(&mut self);

    /// Returns whether the client has yet to select a volume.
    fn is_negotiating(&self) -> bool;

    /// Returns whether the server is ending the connection, so that a send may be the last event.
    fn is_ending(&self) -> bool;

    /// Returns whether a request waits for the memory that a send releases, although receiving continues.
    fn waits_for_memory(&self) -> bool {
        false
    }

    /// Returns whether the client has announced that it sends nothing more.
    fn has_said_goodbye(&self) -> bool {
        false
    }

    /// Returns whether another client waits for the end of this connection.
    fn is_awaited(&self) -> bool {
        false
    }

    /// Handles the close of the socket. Requests may still be in flight.
    fn on_closed(&mut self, _is_by_client: bool) {}

    /// Returns whether the socket should be closed.
    fn is_finished(&self) -> bool;
}

/// A protocol that clients speak over a byte stream, such as NBD. It turns the bytes of a
/// [`Connection`] into requests for volumes. Each thread has one instance.
pub trait Protocol: 'static {
    type Connection: Connection;
    /// What the protocol remembers about a request until it has its result.
    type Op;

    /// Returns the connection for a client that was just accepted. If its listener serves `only` one
    /// volume, it must not be able to select another. `None` closes the socket.
    fn accept(&self, socket: &Arc<OwnedFd>, only: Option<VolumeId>) -> Option<Self::Connection>;

    /// Returns the next event that the received bytes contain.
    fn next_event(&self, connection: &mut Self::Connection) -> Option<Event<Self::Op>>;

    /// Handles a result as [`FrontEnd::on_result`] describes. Also returns the next operation if the
    /// client's request takes several.
    fn on_result(
        &self,
        connection: &mut Self::Connection,
        op: Self::Op,
        result: OpResult,
    ) -> (Completed, Option<Request<Self::Op>>);

    /// Handles a change of the client's port, other than its removal.
    fn on_change(&self, connection: &mut Self::Connection, change: VolumeChange) -> Reaction;

    /// Returns whether the client is a block device of this peer, which needs no export.
    fn is_device(&self, connection: &Self::Connection) -> bool;

    /// Returns whether clients can currently select the port.
    fn is_exported(&self, port: PortKey) -> bool;
}

/// What a client has done.
pub enum Event<Op> {
    /// The client has selected the volume of this port, which is on the I/O thread with this index.
    Opened { port: PortKey, thread: usize },
    /// The client has sent a request for the port that it has opened.
    Request(Request<Op>),
    /// The same, for the write by which the client has become the volume's writer.
    FirstWrite(Request<Op>),
}

/// An operation to submit, with the record that [`Protocol::on_result`] receives for it.
pub struct Request<Op> {
    pub op: ClientOp,
    pub pending: Op,
}

/// What happens to a client's socket after a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reaction {
    /// The socket stays open until the connection is finished.
    Continue,
    /// The socket is closed at once, and queued replies are lost.
    Close,
}

/// A reference-counted token of which each connected client holds a clone. Its creator counts or
/// watches the clients by the reference count.
pub type ClientToken = Arc<()>;

/// A client that has selected its port, on its way to the port's thread.
pub struct MovedClient<C> {
    pub port: PortKey,
    pub socket: Arc<OwnedFd>,
    /// The client's connection. It may hold requests that arrived together with the end of the
    /// negotiation.
    pub connection: C,
    pub token: ClientToken,
}

struct Client<C> {
    socket: Socket<C>,
    port: Option<PortKey>,
    /// The number of its operations in flight. Their results refer to this client.
    ops: usize,
    /// The thread that the client is waiting to move to.
    moving_to: Option<usize>,
    token: ClientToken,
    /// When the client was accepted, or `None` if it negotiated on another thread.
    accepted_at_us: Option<u64>,
    space: SpaceWait,
    /// Whether the connection has to be checked before its next request is submitted.
    is_in_doubt: bool,
    /// Whether the close of its socket has been handled.
    has_ended: bool,
}

impl<C: Connection> Client<C> {
    /// Closes the socket if the client is gone. The other writers of a shared volume rely on the time,
    /// so a silent host counts as gone there if `has_writes`.
    fn check(&mut self, has_writes: impl FnOnce() -> bool, io: &FrontIo) {
        self.is_in_doubt = false;
        self.socket.check_hangup();
        let is_shared = self.port.is_some_and(|port| io.ports.is_shared(port));
        if is_shared && self.socket.is_silent() && has_writes() {
            self.socket.close();
        }
    }
}

/// An operation in flight.
struct ClientRequest<Op> {
    client: usize,
    pending: Op,
    /// The write of a block device, which is repeated if it finds no space.
    write: Option<ClientOp>,
    is_write: bool,
    was_held: bool,
}

/// One thread's clients of a protocol, and their requests in flight.
pub struct StreamFront<P: Protocol> {
    protocol: P,
    /// This thread's position in `threads`.
    thread: usize,
    threads: Vec<Sender<IoMessage>>,
    listeners: Listeners,
    clients: Slab<Client<P::Connection>>,
    /// Counts the clients that this thread has accepted: each holds a clone of this token.
    tokens: ClientToken,
    /// The accept time and key of each client whose negotiation timeout has not expired.
    accepted: VecDeque<(u64, usize)>,
    ops: Slab<ClientRequest<P::Op>>,
    /// The keys of the operations that wait for space, and the time at which they are repeated.
    held: Vec<usize>,
    space_retry_us: Option<u64>,
    warnings: Warnings,
    /// The clients that the next `flush` must visit.
    touched: Vec<usize>,
}

impl<P: Protocol> StreamFront<P> {
    pub fn new(protocol: P, parts: &FrontParts) -> Self {
        Self {
            protocol,
            thread: parts.thread,
            threads: parts.threads.clone(),
            listeners: Listeners::default(),
            clients: Slab::new(),
            tokens: ClientToken::default(),
            accepted: VecDeque::new(),
            ops: Slab::new(),
            held: Vec::new(),
            space_retry_us: None,
            warnings: parts.warnings.clone(),
            touched: Vec::new(),
        }
    }

    pub fn protocol(&self) -> &P {
        &self.protocol
    }

    /// Returns the message that makes a thread accept clients on a listening socket, for all volumes or
    /// for `only` one.
    pub fn listen(listener: OwnedFd, only: Option<VolumeId>) -> FrontMessage {
        FrontMessage::new(move |front: &mut Self, io| {
            front.listeners.remove(only, io);
            front.listeners.add(listener, only, io);
        })
    }

    /// Returns the message that closes the listener which serves only `volume`.
    pub fn stop_listening_for(volume: VolumeId) -> FrontMessage {
        FrontMessage::new(move |front: &mut Self, io| front.listeners.remove(Some(volume), io))
    }

    /// Returns the message that replaces all listeners of a thread. Connected clients stay.
    pub fn set_listeners(listeners: Vec<OwnedFd>) -> FrontMessage {
        FrontMessage::new(move |front: &mut Self, io| {
            front.listeners.stop(io);
            listeners.into_iter().for_each(|listener| front.listeners.add(listener, None, io));
        })
    }

    /// Returns the message that calls [`Protocol::next_event`] for each client, even an idle one. It also
    /// disconnects the silent hosts for which others wait.
    pub fn revisit_clients() -> FrontMessage {
        FrontMessage::new(|front: &mut Self, io| {
            for key in front.clients.iter().map(|(key, _)| key).collect::<Vec<_>>() {
                let socket = &mut front.clients[key].socket;
                if socket.connection.is_awaited() && socket.is_silent() {
                    socket.close();
                }
                front.take_events(key, io);
                front.touched.push(key);
            }
        })
    }

    /// Returns the message that hands a client to the thread of its port.
    fn hand_over(client: MovedClient<P::Connection>) -> FrontMessage {
        FrontMessage::new(|front: &mut Self, io| front.adopt(client, io))
    }

    /// Starts the negotiation with a new client, or closes its socket if there are too many.
    fn admit(&mut self, socket: OwnedFd, only: Option<VolumeId>, now_us: u64) {
        if Arc::strong_count(&self.tokens) > CLIENTS_MAX {
            let message =
                format!("an NBD client was refused: the peer has {CLIENTS_MAX} connections");
            return self.warnings.send("connections_refused", None, message);
        }
        let socket = Arc::new(socket);
        let Some(connection) = self.protocol.accept(&socket, only) else { return };
        let key = self.insert(socket, connection, self.tokens.clone());
        self.clients[key].accepted_at_us = Some(now_us);
        self.accepted.push_back((now_us, key));
    }

    /// Takes over a client that negotiated elsewhere. If its port or its export has ended in the
    /// meantime, it is disconnected and must reconnect.
    pub fn adopt(&mut self, moved: MovedClient<P::Connection>, io: &mut FrontIo) {
        let MovedClient { port, socket, connection, token } = moved;
        let is_offered = self.protocol.is_device(&connection) || self.protocol.is_exported(port);
        let key = self.insert(socket, connection, token);
        self.clients[key].port = Some(port);
        if is_offered && io.ports.volume(port).is_some() {
            self.begin(key, port, io);
            self.take_events(key, io);
        } else {
            self.clients[key].socket.connection.leave();
        }
    }

    /// Begins to serve a client that has just selected `port` on its thread, or closes it if the volume has
    /// too many.
    fn begin(&mut self, key: usize, port: PortKey, io: &mut FrontIo) {
        // The protocol must know of a predecessor's end before it sees this client's first request.
        let checked = Some(port);
        mutant!(PredecessorUnchecked => let checked = Some(PortKey(0)));
        self.check_clients(checked, io);
        io.expect_successor();
        if self.clients(port) > VOLUME_CLIENTS_MAX {
            self.clients[key].socket.close();
            let message = format!(
                "an NBD client was refused: its volume has {VOLUME_CLIENTS_MAX} connections"
            );
            self.warnings.send("connections_refused", io.ports.volume(port), message);
        }
    }

    fn insert(
        &mut self,
        socket: Arc<OwnedFd>,
        connection: P::Connection,
        token: ClientToken,
    ) -> usize {
        let key = self.clients.insert(Client {
            socket: Socket::new(socket, connection),
            port: None,
            ops: 0,
            moving_to: None,
            token,
            accepted_at_us: None,
            space: SpaceWait::default(),
            is_in_doubt: true,
            has_ended: false,
        });
        self.touched.push(key);
        key
    }

    /// Handles the events of a client. Those of a moving client wait for its new thread.
    fn take_events(&mut self, key: usize, io: &mut FrontIo) {
        loop {
            let client = &mut self.clients[key];
            if client.moving_to.is_some() || client.socket.is_gone() {
                return;
            }
            match self.protocol.next_event(&mut client.socket.connection) {
                None => return,
                Some(Event::Opened { port, thread }) => {
                    client.port = Some(port);
                    if thread != self.thread {
                        client.moving_to = Some(thread);
                    } else {
                        self.begin(key, port, io);
                    }
                }
                Some(Event::FirstWrite(request)) => {
                    io.expect_successor();
                    self.submit(key, request, io);
                }
                Some(Event::Request(request)) => self.submit(key, request, io),
            }
        }
    }

    fn submit(&mut self, key: usize, request: Request<P::Op>, io: &mut FrontIo) {
        let client = &mut self.clients[key];
        let port = client.port.expect("a client selects its volume before it sends requests");
        let Request { op, pending } = request;
        let is_write = op.is_write();
        if client.is_in_doubt {
            client.check(|| is_write, io);
            if client.socket.is_closed() {
                return;
            }
        }
        client.ops += 1;
        let may_wait = is_write && self.protocol.is_device(&client.socket.connection);
        let write = may_wait.then(|| op.clone());
        let op_key = self.ops.insert(ClientRequest {
            client: key,
            pending,
            write,
            is_write,
            was_held: false,
        });
        io.submit(port, op_key as u64, op);
    }

    /// Ends the clients that are gone, of all ports or of `only` one. A client without requests in flight is
    /// checked at its next one, because the bytes that it has left may be an orderly close.
    fn check_clients(&mut self, only: Option<PortKey>, io: &mut FrontIo) {
        let mut closed = Vec::new();
        for (key, client) in &mut self.clients {
            if client.has_ended || only.is_some_and(|port| client.port != Some(port)) {
                continue;
            }
            client.is_in_doubt = true;
            if client.ops > 0 {
                let has_writes = || self.ops.iter().any(|(_, op)| op.client == key && op.is_write);
                client.check(has_writes, io);
            }
            if client.socket.is_closed() {
                closed.push(key);
            }
        }
        for key in closed {
            self.end_client(key, io);
            self.touched.push(key);
        }
    }

    /// Handles the close of a client's socket, and abandons its writes in flight.
    fn end_client(&mut self, key: usize, io: &mut FrontIo) {
        let client = &mut self.clients[key];
        client.has_ended = true;
        let is_by_client = client.socket.was_closed_by_client();
        client.socket.connection.on_closed(is_by_client);
        if client.ops == 0 {
            return;
        }
        let port = client.port.expect("it has sent a request");
        for (op_key, op) in &self.ops {
            // A write that waits for space is not in flight, and is dropped instead of being repeated.
            if op.client == key && op.is_write && !self.held.contains(&op_key) {
                io.abandon(port, op_key as u64);
            }
        }
    }

    /// Holds the write of a block device that has found no space. Returns whether it did.
    fn hold(&mut self, op_key: usize, now_us: u64) -> bool {
        let request = &mut self.ops[op_key];
        if request.write.is_none() || !self.clients[request.client].space.holds(now_us) {
            return false;
        }
        request.was_held = true;
        self.held.push(op_key);
        self.space_retry_us.get_or_insert(now_us + SPACE_RETRY_US);
        true
    }

    /// Submits the held writes again if that is due, and drops those whose client is gone.
    fn repeat_held(&mut self, io: &mut FrontIo) {
        if self.space_retry_us.take_if(|due_us| *due_us <= io.now_us).is_none() {
            return;
        }
        for op_key in std::mem::take(&mut self.held) {
            let request = &self.ops[op_key];
            let client = &mut self.clients[request.client];
            if client.socket.is_gone() {
                client.ops -= 1;
                self.touched.push(self.ops.remove(op_key).client);
            } else {
                let write = request.write.clone().expect("only a write is held");
                io.submit(client.port.expect("it has sent a request"), op_key as u64, write);
            }
        }
    }

    /// Closes the clients whose negotiation has timed out. Returns when the next one may time out.
    fn expire_negotiations(&mut self, now_us: u64) -> Option<u64> {
        loop {
            let &(at_us, key) = self.accepted.front()?;
            let deadline_us = at_us + NEGOTIATION_TIMEOUT_US;
            if now_us < deadline_us {
                return Some(deadline_us);
            }
            self.accepted.pop_front();
            // The key may have been reused by another client.
            if let Some(client) = self.clients.get_mut(key)
                && client.accepted_at_us == Some(at_us)
                && client.socket.connection.is_negotiating()
            {
                client.socket.close();
                self.touched.push(key);
            }
        }
    }

    /// Starts a client's socket I/O, moves the client, or drops it once it is closed.
    fn flush_client(&mut self, key: usize, io: &mut FrontIo) {
        // A key can be listed twice, and its client may have been removed by then.
        let Some(client) = self.clients.get_mut(key) else { return };
        if let Some(thread) = client.moving_to
            && client.socket.can_move()
        {
            return self.move_client(key, thread);
        }
        client.socket.offloads = client.port.is_some_and(|port| io.ports.is_divided(port));
        client.socket.start_io(key, client.moving_to.is_none(), io);
        if !client.socket.is_closed() {
            return;
        }
        let is_over = client.socket.is_idle() && client.ops == 0;
        if !client.has_ended {
            self.end_client(key, io);
        }
        if is_over {
            self.clients.remove(key);
        }
    }

    fn move_client(&mut self, key: usize, thread: usize) {
        let client = self.clients.remove(key);
        assert_eq!(client.ops, 0, "a client submits requests only on the thread of its port");
        let port = client.port.expect("a client moves to the thread of its port");
        let (socket, connection) = client.socket.into_parts();
        let moved = MovedClient { port, socket, connection, token: client.token };
        self.threads[thread].send(IoMessage::Front(Self::hand_over(moved)));
    }
}

impl<P: Protocol> FrontEnd for StreamFront<P> {
    fn on_completion(&mut self, tag: FrontTag, result: i32, io: &mut FrontIo) {
        let key = tag.key;
        match tag.detail {
            ACCEPT => {
                if let Some((socket, only)) = self.listeners.on_accept(key, result, io) {
                    self.admit(socket, only, io.now_us);
                }
            }
            RECV => {
                self.clients[key].socket.on_recv(result);
                self.take_events(key, io);
                // Only now, because these bytes may have waited during the pause.
                self.clients[key].socket.end_pause();
                self.touched.push(key);
            }
            SEND => {
                self.clients[key].socket.on_send(result);
                // Free space in the output queue may allow more requests.
                self.take_events(key, io);
                self.touched.push(key);
            }
            other => unreachable!("no operation has the detail {other}"),
        }
    }

    fn on_result(&mut self, op_key: u64, result: OpResult, io: &mut FrontIo) -> Option<Completed> {
        let op_key = op_key as usize;
        if matches!(result, Err(ClientError::NoSpace)) && self.hold(op_key, io.now_us) {
            return None;
        }
        let ClientRequest { client: key, pending, was_held, .. } = self.ops.remove(op_key);
        let client = &mut self.clients[key];
        if was_held && result.is_ok() {
            client.space.end();
        }
        client.ops -= 1;
        let was_dropped = client.has_ended && matches!(result, Err(ClientError::Interrupted));
        let (completed, next) =
            self.protocol.on_result(&mut client.socket.connection, pending, result);
        if let Some(request) = next
            && !client.socket.is_gone()
        {
            self.submit(key, request, io);
        }
        self.touched.push(key);
        (!was_dropped).then_some(completed)
    }

    fn check_senders(&mut self, io: &mut FrontIo) {
        self.check_clients(None, io);
    }

    fn on_change(&mut self, change: VolumeChange, _io: &mut FrontIo) {
        // A client belongs to a port, and does not outlive it.
        let Some(port) = change.port() else { return };
        for (key, client) in self.clients.iter_mut().filter(|(_, client)| client.port == Some(port))
        {
            let connection = &mut client.socket.connection;
            if matches!(change, VolumeChange::Removed { .. }) {
                connection.leave();
            } else if self.protocol.on_change(connection, change) == Reaction::Close {
                client.socket.close();
            }
            self.touched.push(key);
        }
    }

    fn flush(&mut self, io: &mut FrontIo) -> Option<u64> {
        let accept_us = self.listeners.retry(io);
        let negotiation_us = self.expire_negotiations(io.now_us);
        self.repeat_held(io);
        let mut touched = std::mem::take(&mut self.touched);
        for key in touched.drain(..) {
            self.flush_client(key, io);
        }
        assert!(self.touched.is_empty(), "a flush touches no client");
        self.touched = touched;
        earliest([accept_us, negotiation_us, self.space_retry_us])
    }

    fn stop(&mut self, io: &mut FrontIo) {
        self.listeners.stop(io);
        self.accepted.clear();
        for (key, client) in &mut self.clients {
            client.socket.close();
            self.touched.push(key);
        }
    }

    /// Returns whether a client uses `port`. A closing client counts, as it may have received
    /// replies.
    fn is_used(&self, port: PortKey, _volume: VolumeId) -> bool {
        self.clients.iter().any(|(_, client)| client.port == Some(port))
    }

    fn clients(&self, port: PortKey) -> u32 {
        let is_counted = |client: &Client<P::Connection>| {
            client.port == Some(port)
                && !client.socket.is_closed()
                && !self.protocol.is_device(&client.socket.connection)
        };
        self.clients.iter().filter(|(_, client)| is_counted(client)).count() as u32
    }
}
