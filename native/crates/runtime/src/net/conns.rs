//! The set of encrypted connections that one thread drives on its ring. The thread feeds in
//! completions, and receives decoded frames as [`ConnEvent`]s.

use shoal_engine::shared::{FromHead, ToHead};
use shoal_types::{DiskId, PeerId, Reply, Request};
use shoal_wire::frame::{Kind, Outgoing};
use slab::Slab;

use super::Established;
use super::conn::PeerConn;
use super::paths::{Observation, Origin};
use crate::allocator::release_memory;
use crate::ring::Reactor;
use crate::ring::Tag;

/// Freed buffers are returned to the kernel once the connections have decreased by this factor.
const RELEASE_FACTOR: usize = 8;

/// An event on the connection with the key `conn`.
#[derive(Debug)]
pub enum ConnEvent {
    /// A request for this connection's store. Answer it with `send_reply` and this `wire_id`.
    Request { conn: usize, wire_id: u64, request: Request },
    /// The reply to a `send_request`.
    Reply { conn: usize, owner: u64, request_id: u64, reply: Reply },
    /// A consensus, cluster state or API frame, or a pong.
    Service { conn: usize, kind: Kind, wire_id: u64, flags: u16, bytes: Vec<u8> },
    /// A message about a shared volume.
    Forwarded { conn: usize, message: Forwarded },
    /// A finding about the connection's path, for [`Paths::observe`](super::Paths::observe).
    Observed { conn: usize, observation: Observation },
    /// The connection has closed. Its key will be reused.
    Closed { conn: usize },
}

/// A message on a connection whose purpose is forwarding.
#[derive(Debug)]
pub enum Forwarded {
    ToHead(ToHead),
    FromHead(FromHead),
}

/// The connections of one thread, addressed by key.
#[derive(Default)]
pub struct PeerConns {
    conns: Slab<PeerConn>,
    /// The connections that the next `flush` must visit.
    touched: Vec<usize>,
    /// The connections whose timer runs, and the earliest of those timers.
    watched: Vec<usize>,
    due_us: Option<u64>,
    /// The time of the latest `tick`.
    now_us: u64,
    /// The highest number of connections since memory was last returned.
    peak: usize,
}

impl PeerConns {
    pub fn new() -> Self {
        Self::default()
    }

    /// Takes ownership of a connection and returns its key.
    pub fn adopt(
        &mut self,
        mut established: Established,
        reactor: &mut Reactor<Tag>,
        events: &mut Vec<ConnEvent>,
    ) -> usize {
        let early = std::mem::take(&mut established.early);
        let key = self.conns.insert(PeerConn::new(established));
        self.peak = self.peak.max(self.conns.len());
        let conn = &mut self.conns[key];
        // Membership was checked during the TLS handshake, and the hello may have come much later.
        // `close_revoked` has missed a peer that was removed in between, so check again.
        if conn.close_if_revoked() {
            self.touched.push(key);
            return key;
        }
        conn.decode_early(key, early, events);
        conn.pump(key, reactor);
        // An early frame may have closed the connection.
        self.touched.push(key);
        key
    }

    pub fn len(&self) -> usize {
        self.conns.len()
    }

    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.conns.is_empty()
    }

    /// Queues a request to the store on `disk`. Its reply carries `owner` and `request_id`.
    ///
    /// # Panics
    /// If `conn` has already been reported as closed.
    pub fn send_request(
        &mut self,
        conn: usize,
        disk: DiskId,
        owner: u64,
        request_id: u64,
        request: Request,
    ) {
        self.conns[conn].request(disk, owner, request_id, request);
        self.touched.push(conn);
    }

    /// Queues a reply. It is dropped if the connection has closed, which the requester detects.
    /// It may overtake the replies of another `flow`.
    pub fn send_reply(&mut self, conn: usize, disk: DiskId, flow: u64, wire_id: u64, reply: Reply) {
        if let Some(to) = self.conns.get_mut(conn) {
            to.reply(disk, flow, wire_id, reply);
            self.touched.push(conn);
        }
    }

    /// Returns a connection's queue for service frames, or `None` if the connection has closed.
    pub fn outgoing(&mut self, conn: usize) -> Option<&mut Outgoing> {
        self.touched.push(conn);
        self.conns.get_mut(conn).map(PeerConn::outgoing)
    }

    /// Queues a ping with `padding`. Its pong is reported as [`ConnEvent::Service`].
    pub fn send_probe(&mut self, conn: usize, padding: &[u8]) {
        if let Some(to) = self.conns.get_mut(conn) {
            to.probe(padding);
            self.touched.push(conn);
        }
    }

    /// Returns the peer and the origin of a connection, or `None` if it is closing or has closed.
    pub fn origin(&self, conn: usize) -> Option<(PeerId, &Origin)> {
        let open = self.conns.get(conn).filter(|conn| !conn.is_dead())?;
        Some((open.greeting.peer, &open.origin))
    }

    /// Returns whether TCP has data of a connection that the other side has not acknowledged.
    pub fn has_undelivered(&self, conn: usize) -> bool {
        self.conns.get(conn).is_some_and(PeerConn::has_undelivered)
    }

    /// Returns whether a connection is open, and has received the replies to all of its requests.
    pub fn is_drained(&self, conn: usize) -> bool {
        self.conns.get(conn).is_some_and(|conn| !conn.is_dead() && !conn.awaits_reply())
    }

    /// Handles the completion of a [`Tag::PeerRecv`].
    pub fn on_recv(&mut self, conn: usize, result: i32, events: &mut Vec<ConnEvent>) {
        self.conns[conn].on_recv(conn, result, events);
        self.touched.push(conn);
    }

    /// Handles the completion of a [`Tag::PeerSend`].
    pub fn on_send(&mut self, conn: usize, result: i32) {
        self.conns[conn].on_send(result);
        self.touched.push(conn);
    }

    /// Closes a connection. `flush` reports it once its operations have completed.
    pub fn close(&mut self, conn: usize) {
        if let Some(to) = self.conns.get_mut(conn) {
            to.close("closed locally");
            self.touched.push(conn);
        }
    }

    /// Like [`Self::close`], but discards the data that has not been sent.
    pub fn reset(&mut self, conn: usize) {
        if let Some(to) = self.conns.get_mut(conn) {
            to.reset();
            self.touched.push(conn);
        }
    }

    /// Closes every connection.
    pub fn close_all(&mut self) {
        for (key, conn) in self.conns.iter_mut() {
            conn.close("closed locally");
            self.touched.push(key);
        }
    }

    /// Closes the connections to peers that have left the cluster.
    pub fn close_revoked(&mut self) {
        for (key, conn) in &mut self.conns {
            if conn.close_if_revoked() {
                self.touched.push(key);
            }
        }
    }

    /// Runs the timers of the connections. Call it in each event-loop iteration, after the completions.
    pub fn tick(&mut self, now_us: u64, events: &mut Vec<ConnEvent>) {
        self.now_us = now_us;
        if self.due_us.is_none_or(|due_us| now_us < due_us) {
            return;
        }
        for &key in &self.watched {
            if self.conns[key].check(key, now_us, events) {
                self.touched.push(key);
            }
        }
    }

    /// Returns when `tick` has work, as of the latest `flush`.
    pub fn next_deadline_us(&self) -> Option<u64> {
        self.due_us
    }

    /// Sends the queued frames and reports closed connections. Call it at the end of each
    /// event-loop iteration.
    pub fn flush(&mut self, reactor: &mut Reactor<Tag>, events: &mut Vec<ConnEvent>) {
        let mut touched = std::mem::take(&mut self.touched);
        touched.sort_unstable();
        touched.dedup();
        for key in touched.drain(..) {
            let Some(conn) = self.conns.get_mut(key) else { continue };
            conn.pump(key, reactor);
            if conn.is_dead() && conn.is_idle() {
                self.conns.remove(key);
                events.push(ConnEvent::Closed { conn: key });
            } else if !conn.is_dead() {
                conn.on_used(key, self.now_us, events);
                self.watched.extend(conn.due_us().map(|_| key));
            }
        }
        self.touched = touched;
        if self.conns.len() < self.peak / RELEASE_FACTOR {
            self.peak = self.conns.len();
            release_memory();
        }
        self.update_deadline();
    }

    fn update_deadline(&mut self) {
        self.watched.sort_unstable();
        self.watched.dedup();
        self.due_us = None;
        self.watched.retain(|key| {
            let due_us = self.conns.get(*key).and_then(PeerConn::due_us);
            self.due_us = self.due_us.into_iter().chain(due_us).min();
            due_us.is_some()
        });
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::net::{TcpListener, TcpStream};

    use shoal_types::PeerId;
    use shoal_types::buffer::BufferPool;
    use shoal_wire::hello::{Greeter, Purpose};
    use shoal_wire::identity::SecretKey;
    use shoal_wire::stream::{Endpoint, StreamLimits};
    use shoal_wire::trust::{Dial, MemberKeys};

    use super::*;
    use crate::net::established::EarlyFrame;
    use crate::net::{Handshake, Membership, TrustRoot};
    use crate::ring::mailbox;

    fn key(peer: u8) -> SecretKey {
        SecretKey::from_seed(&[peer; 32])
    }

    fn member(peer: u8) -> (TrustRoot, Membership) {
        let keys = MemberKeys::new([1, 2].map(|peer| (key(peer).public(), PeerId(peer.into()))));
        let endpoint = Endpoint::new(&key(peer), keys.clone(), StreamLimits::default());
        let greeter = Greeter::new([7; 16], 1, PeerId(peer.into()), peer.into());
        let trust = TrustRoot::new(endpoint, keys, BufferPool::new(1 << 20));
        (trust, Membership { greeter, credential: Vec::new() })
    }

    /// Returns both ends of a connection: peer 1, which accepted, and peer 2, which dialled.
    pub fn established() -> (Established, Established) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let dialling = std::thread::spawn(move || {
            let (trust, own) = member(2);
            let socket = TcpStream::connect(address).unwrap();
            let dial = Dial::Member(key(1).public());
            Handshake::dial(socket, &trust, dial, &own, Purpose::Raft).unwrap().finish().unwrap()
        });
        let (trust, own) = member(1);
        let (socket, _) = listener.accept().unwrap();
        let accepted = Handshake::accept(socket, &trust, &own, |_| Ok(())).unwrap();
        (accepted.finish().unwrap(), dialling.join().unwrap())
    }

    #[test]
    fn an_invalid_early_frame_closes_the_connection() {
        let (_, inbox) = mailbox::<()>().unwrap();
        let mut reactor = Reactor::new(64, inbox.wake_fd()).unwrap();
        let mut conns = PeerConns::new();
        let mut events = Vec::new();
        let (mut accepted, _other_end) = established();
        // A reply without a request.
        let meta = Vec::new();
        let payload = bytes::Bytes::new();
        accepted.early.push(EarlyFrame { kind: Kind::Reply, wire_id: 9, flags: 0, meta, payload });
        let key = conns.adopt(accepted, &mut reactor, &mut events);
        conns.flush(&mut reactor, &mut events);
        assert!(matches!(events[..], [ConnEvent::Closed { conn, .. }] if conn == key));
        assert!(conns.is_empty());
    }
}
