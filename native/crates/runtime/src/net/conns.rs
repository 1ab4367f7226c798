//! The encrypted connections of one ring thread.

use shoal_types::{DiskId, Reply, Request};
use shoal_wire::frame::{Kind, Outgoing};
use shoal_wire::hello::Greeting;
use shoal_wire::older;
use slab::Slab;

use super::Established;
use super::conn::PeerConn;
use crate::ring::Reactor;
use crate::ring::Tag;

#[derive(Debug)]
pub enum ConnEvent {
    /// The other side asks the store on `disk`; answer with `send_reply` and this `wire_id`.
    Request { conn: usize, disk: DiskId, wire_id: u64, request: Request },
    /// The answer to `send_request`.
    Reply { conn: usize, owner: u64, request_id: u64, reply: Reply },
    /// A frame of consensus, cluster state or API, or a pong.
    Service { conn: usize, kind: Kind, wire_id: u64, flags: u16, bytes: Vec<u8> },
    /// Over; its key will be used again.
    Closed { conn: usize, reason: String },
}

#[derive(Default)]
pub struct PeerConns {
    conns: Slab<PeerConn>,
    /// Connections that have something to do before the next wait.
    touched: Vec<usize>,
}

impl PeerConns {
    pub fn new() -> Self {
        Self::default()
    }

    /// Take a connection over; its key.
    pub fn adopt(
        &mut self,
        mut established: Established,
        reactor: &mut Reactor<Tag>,
        events: &mut Vec<ConnEvent>,
    ) -> usize {
        let early = std::mem::take(&mut established.early);
        let key = self.conns.insert(PeerConn::new(established));
        let conn = &mut self.conns[key];
        // WHO IT IS WAS SETTLED WHEN TLS ENDED, its hello may have come long after: a peer that was
        // removed meanwhile would be missed by all later looks at the members.
        if conn.end_if_revoked() {
            self.touched.push(key);
            return key;
        }
        conn.take_early(key, early, events);
        conn.pump(key, reactor);
        // What came early may have ended it.
        self.touched.push(key);
        key
    }

    pub fn len(&self) -> usize {
        self.conns.len()
    }

    pub fn is_empty(&self) -> bool {
        self.conns.is_empty()
    }

    pub fn greeting(&self, conn: usize) -> Option<Greeting> {
        self.conns.get(conn).map(|conn| conn.greeting)
    }

    /// Gives the answer at once where the other side is too old to be asked.
    #[must_use]
    pub fn send_request(
        &mut self,
        conn: usize,
        disk: DiskId,
        owner: u64,
        request_id: u64,
        request: &Request,
    ) -> Option<Reply> {
        let to = &mut self.conns[conn];
        let answer = older::answer_for(to.greeting.protocol, request);
        if answer.is_none() {
            to.request(disk, owner, request_id, request);
            self.touched.push(conn);
        }
        answer
    }

    /// Answers are dropped when their connection is gone: the asker knows it by then.
    pub fn send_reply(&mut self, conn: usize, disk: DiskId, wire_id: u64, reply: &Reply) {
        if let Some(to) = self.conns.get_mut(conn) {
            to.reply(disk, wire_id, reply);
            self.touched.push(conn);
        }
    }

    /// Where opaque frames of this connection are appended.
    pub fn outgoing(&mut self, conn: usize) -> Option<&mut Outgoing> {
        self.touched.push(conn);
        self.conns.get_mut(conn).map(PeerConn::outgoing)
    }

    pub fn on_recv(&mut self, conn: usize, result: i32, events: &mut Vec<ConnEvent>) {
        self.conns[conn].on_recv(conn, result, events);
        self.touched.push(conn);
    }

    pub fn on_send(&mut self, conn: usize, result: i32) {
        self.conns[conn].on_send(result);
        self.touched.push(conn);
    }

    pub fn close(&mut self, conn: usize) {
        if let Some(to) = self.conns.get_mut(conn) {
            to.fail("closed here".to_owned());
            self.touched.push(conn);
        }
    }

    pub fn close_all(&mut self) {
        for (key, conn) in self.conns.iter_mut() {
            conn.fail("closed here".to_owned());
            self.touched.push(key);
        }
    }

    /// Close connections with peers that are members no more.
    pub fn close_revoked(&mut self) {
        for (key, conn) in &mut self.conns {
            if conn.end_if_revoked() {
                self.touched.push(key);
            }
        }
    }

    /// Once per turn, last: everything that gathered goes out; who is gone is told.
    pub fn flush(&mut self, reactor: &mut Reactor<Tag>, events: &mut Vec<ConnEvent>) {
        let mut touched = std::mem::take(&mut self.touched);
        touched.sort_unstable();
        touched.dedup();
        for key in touched.drain(..) {
            let Some(conn) = self.conns.get_mut(key) else { continue };
            conn.pump(key, reactor);
            if conn.is_dead() && conn.is_quiet() {
                let reason = conn.reason();
                self.conns.remove(key);
                events.push(ConnEvent::Closed { conn: key, reason });
            }
        }
        self.touched = touched;
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use shoal_types::buffer::BufferPool;
    use shoal_types::{PeerId, PgEpoch, PgId};
    use shoal_wire::hello::{Greeter, Purpose};
    use shoal_wire::identity::SecretKey;
    use shoal_wire::session::{Endpoint, SessionLimits};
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
        let endpoint = Endpoint::new(&key(peer), keys.clone(), SessionLimits::default());
        let greeter = Greeter::new([7; 16], 1, PeerId(peer.into()), peer.into());
        let trust = TrustRoot::new(endpoint, keys, BufferPool::new(1 << 20));
        (trust, Membership { greeter, credential: Vec::new() })
    }

    /// Peer 1, connected to peer 2.
    fn established() -> (Established, Established) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let dialling = std::thread::spawn(move || {
            let (trust, own) = member(2);
            let (socket, dial) =
                (TcpStream::connect(address).unwrap(), Dial::Member(key(1).public()));
            Handshake::dial(socket, &trust, dial, &own, Purpose::Raft).unwrap().finish().unwrap()
        });
        let (trust, own) = member(1);
        let (socket, _) = listener.accept().unwrap();
        let accepted = Handshake::accept(socket, &trust, &own, |_| true).unwrap();
        (accepted.finish().unwrap(), dialling.join().unwrap())
    }

    #[test]
    fn an_older_peer_is_not_sent_what_it_does_not_know() {
        let (_, inbox) = mailbox::<()>().unwrap();
        let mut reactor = Reactor::new(64, inbox.wake_fd()).unwrap();
        let mut conns = PeerConns::new();
        let (mut older, newest) = established();
        older.greeting.protocol = 1;
        let (pg, join_at, until) = (PgId::new(1, 0), PgEpoch(3), PgEpoch(1));
        let recent = Request::CopyRecent { pg, join_at, until, above: vec![], after: None };
        for (end, is_sent) in [(older, false), (newest, true)] {
            let key = conns.adopt(end, &mut reactor, &mut Vec::new());
            assert_eq!(conns.send_request(key, DiskId(1), 0, 1, &recent).is_none(), is_sent);
            assert_eq!(conns.outgoing(key).unwrap().is_empty(), !is_sent);
        }
    }

    #[test]
    fn a_connection_that_begins_with_nonsense_is_closed() {
        let (_, inbox) = mailbox::<()>().unwrap();
        let mut reactor = Reactor::new(64, inbox.wake_fd()).unwrap();
        let (mut conns, mut events) = (PeerConns::new(), Vec::new());
        let (mut accepted, _other_end) = established();
        // An answer to what nobody asked.
        let (meta, payload) = (Vec::new(), bytes::Bytes::new());
        accepted.early.push(EarlyFrame { kind: Kind::Reply, wire_id: 9, flags: 0, meta, payload });
        let key = conns.adopt(accepted, &mut reactor, &mut events);
        conns.flush(&mut reactor, &mut events);
        assert!(matches!(events[..], [ConnEvent::Closed { conn, .. }] if conn == key));
        assert!(conns.is_empty());
    }
}
