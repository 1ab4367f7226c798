//! The meta thread's connections to other peers, one per peer and purpose. A connection is dialled
//! on demand or accepted, and the newest one is used for sending. This module also splits and
//! reassembles messages that exceed one frame.

use std::collections::HashMap;
use std::sync::Arc;

use shoal_types::PeerId;
use shoal_wire::frame::{Header, Kind, SERVICE_BYTES_MAX, flags};
use shoal_wire::hello::Purpose;

use super::peer_message::PeerMessage;
use super::{MetaMessage, MetaStart};
use crate::net::{
    AddressBook, ConnEvent, DialError, DialTarget, Dialer, Established, KnownProcesses, PeerConns,
};
use crate::ring::Tag;
use crate::ring::{Reactor, Sender};

/// The most messages queued during a dial. Further ones are dropped, since senders retry.
const WAITING_MAX: usize = 256;
/// The largest message that is reassembled from several frames.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// The backoff after a failed dial.
const REDIAL_BACKOFF_US: u64 = 300_000;

enum LinkState {
    Dialling { waiting: Vec<PeerMessage> },
    Up { conn: usize },
    Down { until_us: u64 },
}

/// The connections for one [`Purpose`].
pub struct MetaPeers {
    purpose: Purpose,
    inbox: Sender<MetaMessage>,
    book: Arc<AddressBook>,
    dialer: Arc<Dialer>,
    processes: Arc<KnownProcesses>,
    links: HashMap<PeerId, LinkState>,
    by_conn: HashMap<usize, ConnState>,
}

/// The receive state of one connection.
struct ConnState {
    peer: PeerId,
    /// The nonce of the remote process.
    nonce: u64,
    /// The frames received so far of an incomplete message.
    partial: Vec<u8>,
    /// The incarnation in the remote side's hello.
    incarnation: u64,
}

/// A complete message or a disconnect.
pub enum Incoming {
    /// A message for the cluster state service.
    Message { from: PeerId, bytes: Vec<u8>, incarnation: u64 },
    /// A query to this peer, or the reply to one of its own.
    Query { from: PeerId, message: PeerMessage },
    /// The connection that was used for sending to `peer` has closed.
    Disconnected { peer: PeerId },
}

impl MetaPeers {
    pub fn new(purpose: Purpose, inbox: Sender<MetaMessage>, start: &MetaStart) -> Self {
        let book = start.book.clone();
        let dialer = start.dialer.clone();
        let processes = start.processes.clone();
        Self {
            purpose,
            inbox,
            book,
            dialer,
            processes,
            links: HashMap::new(),
            by_conn: HashMap::new(),
        }
    }

    /// Returns whether the event belongs to one of these connections.
    pub fn is_own(&self, event: &ConnEvent) -> bool {
        match event {
            ConnEvent::Service { conn, .. } | ConnEvent::Closed { conn, .. } => {
                self.by_conn.contains_key(conn)
            }
            _ => false,
        }
    }

    /// Sends a message, dialling if necessary. It is dropped during a backoff or if the queue is
    /// full, which the service tolerates.
    pub fn send(&mut self, now_us: u64, to: PeerId, message: PeerMessage, conns: &mut PeerConns) {
        match self.links.get_mut(&to) {
            Some(LinkState::Up { conn }) => push(conns, *conn, &message),
            Some(LinkState::Dialling { waiting }) => {
                if waiting.len() < WAITING_MAX {
                    waiting.push(message);
                }
            }
            Some(LinkState::Down { until_us }) if *until_us > now_us => {}
            Some(LinkState::Down { .. }) | None => self.dial(to, message),
        }
    }

    fn dial(&mut self, to: PeerId, first: PeerMessage) {
        let inbox = self.inbox.clone();
        let purpose = self.purpose;
        let done = move |result| inbox.send(MetaMessage::Dialled { peer: to, purpose, result });
        self.links.insert(to, LinkState::Dialling { waiting: vec![first] });
        match self.book.peer(to) {
            Some(address) => {
                self.dialer.dial(DialTarget { address, purpose }, done);
            }
            None => done(Err(DialError::other("no address is known"))),
        }
    }

    /// Adopts a dialled connection, or starts the backoff if the dial failed.
    pub fn on_dialled(
        &mut self,
        now_us: u64,
        peer: PeerId,
        result: Result<Box<Established>, DialError>,
        conns: &mut PeerConns,
        reactor: &mut Reactor<Tag>,
        events: &mut Vec<ConnEvent>,
    ) {
        match result.ok().filter(|established| !self.dialer.is_outdated(established)) {
            Some(established) => {
                self.processes.record_answer(peer, established.greeting.nonce);
                self.up(peer, *established, conns, reactor, events);
            }
            None => {
                if let Some(LinkState::Dialling { .. }) = self.links.get(&peer) {
                    self.links
                        .insert(peer, LinkState::Down { until_us: now_us + REDIAL_BACKOFF_US });
                }
            }
        }
    }

    /// Adopts a connection that another peer has opened.
    pub fn on_accepted(
        &mut self,
        established: Established,
        conns: &mut PeerConns,
        reactor: &mut Reactor<Tag>,
        events: &mut Vec<ConnEvent>,
    ) {
        let peer = established.greeting.peer;
        self.up(peer, established, conns, reactor, events);
    }

    fn up(
        &mut self,
        peer: PeerId,
        established: Established,
        conns: &mut PeerConns,
        reactor: &mut Reactor<Tag>,
        events: &mut Vec<ConnEvent>,
    ) {
        let incarnation = established.greeting.incarnation;
        let nonce = established.greeting.nonce;
        let conn = conns.adopt(established, reactor, events);
        self.by_conn.insert(conn, ConnState { peer, nonce, partial: Vec::new(), incarnation });
        if let Some(LinkState::Dialling { waiting }) =
            self.links.insert(peer, LinkState::Up { conn })
        {
            waiting.iter().for_each(|message| push(conns, conn, message));
        }
    }

    /// Handles a connection event. Returns nothing while a message is incomplete.
    pub fn on_event(&mut self, event: ConnEvent, conns: &mut PeerConns) -> Option<Incoming> {
        match event {
            ConnEvent::Service { conn, kind, wire_id, flags: bits, bytes }
                if matches!(kind, Kind::Meta | Kind::Api) =>
            {
                let conn_state = self.by_conn.get_mut(&conn)?;
                conn_state.partial.extend_from_slice(&bytes);
                let is_current = self.processes.record_contact(conn_state.peer, conn_state.nonce);
                if !is_current || conn_state.partial.len() > MESSAGE_BYTES_MAX {
                    conns.close(conn);
                    return None;
                }
                if bits & flags::MORE != 0 {
                    return None;
                }
                let bytes = std::mem::take(&mut conn_state.partial);
                let from = conn_state.peer;
                let incarnation = conn_state.incarnation;
                if kind == Kind::Meta {
                    return Some(Incoming::Message { from, bytes, incarnation });
                }
                let is_reply = bits & flags::REPLY != 0;
                Some(Incoming::Query {
                    from,
                    message: PeerMessage { kind, id: wire_id, is_reply, bytes },
                })
            }
            ConnEvent::Closed { conn, .. } => {
                let conn_state = self.by_conn.remove(&conn)?;
                let peer = conn_state.peer;
                let link = self.links.get(&peer);
                if matches!(link, Some(LinkState::Up { conn: used }) if *used == conn) {
                    self.links.remove(&peer);
                    return Some(Incoming::Disconnected { peer });
                }
                None
            }
            _ => None,
        }
    }
}

/// Queues one message as one or more frames.
fn push(conns: &mut PeerConns, conn: usize, message: &PeerMessage) {
    let Some(out) = conns.outgoing(conn) else { return };
    let mut parts = message.bytes.chunks(SERVICE_BYTES_MAX as usize).peekable();
    while let Some(part) = parts.next() {
        let bits = if parts.peek().is_some() { flags::MORE } else { 0 };
        let header = message.header();
        let header = Header { flags: header.flags | bits, ..header };
        out.push(header, part).expect("parts fit a frame");
    }
}
