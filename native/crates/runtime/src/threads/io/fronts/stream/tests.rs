//! Tests of the socket host over socket pairs, with NBD as the protocol. The tests drive the ring and
//! act as the port.

use std::io::{Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::time::Duration;

use shoal_engine::client::{ClientError, ClientReply};
use shoal_nbd::Limits;

use super::listeners::ACCEPT_BACKOFF_US;
use super::*;
use crate::os::{clock, random};
use crate::ring::Tag;
use crate::threads::io::fronts::nbd::{ExportTarget, Nbd, Session};
use crate::threads::io::fronts::tests::{Host, PORT};
use crate::threads::io::tests::rig::export;
use crate::threads::io::volumes::Ports;

/// A wait lasts this long only if a wake-up is missing.
const LONG: Duration = Duration::from_secs(120);
const SIZE_BYTES: u64 = 4 << 20;

/// The NBD request types.
pub const WRITE: u16 = 1;
pub const DISCONNECT: u16 = 2;
pub const FLUSH: u16 = 3;
pub const WRITE_ZEROES: u16 = 6;
/// The flag of `WRITE_ZEROES` that makes the server write the zeros.
pub const NO_HOLE: u16 = 2;
/// The client flags, and the option `EXPORT_NAME` for "a".
pub const SELECT_EXPORT: &[u8] = b"\0\0\0\x03IHAVEOPT\0\0\0\x01\0\0\0\x01a";

/// Encodes the header of an NBD request.
pub fn request(flags: u16, kind: u16, offset: u64, length: u32) -> Vec<u8> {
    let mut bytes = vec![0x25, 0x60, 0x95, 0x13];
    bytes.extend(flags.to_be_bytes());
    bytes.extend(kind.to_be_bytes());
    bytes.extend([0; 8]);
    bytes.extend(offset.to_be_bytes());
    bytes.extend(length.to_be_bytes());
    bytes
}

/// Returns a listening socket that needs no file, and its address.
pub fn listener() -> (UnixListener, SocketAddr) {
    let address = SocketAddr::from_abstract_name(format!("shoal-{:x}", random::number())).unwrap();
    (UnixListener::bind_addr(&address).unwrap(), address)
}

pub fn is_connected(client: &mut UnixStream) -> bool {
    client.read(&mut [0]).is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
}

/// Returns the client's and the server's end of a connection.
fn socket_pair() -> (UnixStream, OwnedFd) {
    let (theirs, ours) = UnixStream::pair().unwrap();
    theirs.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
    (theirs, ours.into())
}

pub struct Fixture {
    front: StreamFront<Nbd>,
    pub host: Host,
}

impl Fixture {
    pub fn new() -> Self {
        let host = Host::new();
        Self { front: StreamFront::new(Nbd::new(&host.parts), &host.parts), host }
    }

    pub fn exported() -> Self {
        let fixture = Self::new();
        fixture.export_on(0);
        fixture
    }

    fn export_on(&self, thread: usize) {
        let target = ExportTarget {
            export: export(SIZE_BYTES),
            aliases: Default::default(),
            ids: Default::default(),
            volume: VolumeId(1),
            thread,
            port: PORT,
        };
        self.host.parts.exports.insert(target);
    }

    /// Connects a new client, and returns the client's end of the socket.
    pub fn accept(&mut self) -> UnixStream {
        let (theirs, ours) = socket_pair();
        self.front.admit(ours, None, self.host.now_us);
        theirs
    }

    /// Adopts a client that negotiated on another thread, and returns the client's end.
    pub fn adopt(&mut self, is_kernel: bool) -> UnixStream {
        self.adopt_with(is_kernel, ClientToken::default())
    }

    pub fn adopt_with(&mut self, is_kernel: bool, token: ClientToken) -> UnixStream {
        let (theirs, socket) = socket_pair();
        let pool = self.host.parts.pool.clone();
        let nbd = shoal_nbd::Connection::for_kernel(export(SIZE_BYTES), Limits::default(), pool);
        let connection = if is_kernel { Session::for_kernel(nbd) } else { Session::new(nbd) };
        self.front.adopt(
            MovedClient { port: PORT, socket: Arc::new(socket), connection, token },
            &mut self.host.io(),
        );
        self.flush();
        theirs
    }

    /// Passes bytes to the first client's connection, and discards its output, without a socket.
    pub fn feed(&mut self, bytes: &[u8]) {
        let nbd = &mut self.front.clients[0].socket.connection.nbd;
        nbd.advance(nbd.outgoing_bytes() as usize);
        assert_eq!(nbd.feed(bytes), bytes.len());
        nbd.advance(nbd.outgoing_bytes() as usize);
        self.front.take_events(0, &mut self.host.io());
    }

    pub fn flush(&mut self) -> Option<u64> {
        self.front.flush(&mut self.host.io())
    }

    pub fn complete(&mut self, key: u64, result: OpResult) -> Completed {
        self.front.on_result(key, result, &mut self.host.io()).unwrap()
    }

    pub fn change(&mut self, change: VolumeChange) {
        self.front.on_change(change, &mut self.host.io());
    }

    /// Runs one iteration of the thread's event loop, which sleeps for at most `timeout`.
    fn run_once(&mut self, timeout: Duration) {
        let mut done = Vec::new();
        self.host.reactor.wait(Some(timeout), &mut done).unwrap();
        for completion in done {
            let Tag::Front(tag) = completion.tag else { panic!("unexpected completion") };
            self.front.on_completion(tag, completion.result, &mut self.host.io());
        }
        self.flush();
    }

    fn run_until(&mut self, is_reached: impl Fn(&Self) -> bool) {
        self.flush();
        while !is_reached(self) {
            self.run_once(LONG);
        }
    }

    /// Like `run_until`, for the completion of a send, which does not wake the thread.
    fn poll_until(&mut self, is_reached: impl Fn(&Self) -> bool) {
        self.flush();
        while !is_reached(self) {
            self.run_once(Duration::from_millis(1));
        }
    }

    pub fn run_until_submitted(&mut self, count: usize) {
        self.run_until(|fixture| fixture.host.requests.len() >= count);
    }

    /// Runs until the first client's replies are sent.
    pub fn run_until_sent(&mut self) {
        self.poll_until(|fixture| fixture.front.clients[0].socket.connection.outgoing_bytes() == 0);
    }

    pub fn run_until_no_client_remains(&mut self) {
        self.run_until(|fixture| fixture.front.clients.is_empty());
    }

    fn run_until_closed(&mut self) {
        self.poll_until(|fixture| fixture.front.clients[0].socket.is_closed());
    }
}

#[test]
fn an_adopted_client_stays_connected() {
    let mut fixture = Fixture::new();
    assert!(is_connected(&mut fixture.adopt(true)), "a device needs no export");
    fixture.export_on(0);
    assert!(is_connected(&mut fixture.adopt(false)));
}

#[test]
fn a_client_whose_port_ended_on_the_way_is_disconnected() {
    let mut fixture = Fixture::exported();
    fixture.host.ports = Ports::default();
    assert!(!is_connected(&mut fixture.adopt(false)));
    assert!(!is_connected(&mut fixture.adopt(true)));
    assert!(fixture.front.clients.is_empty());
}

#[test]
fn a_client_whose_export_ended_on_the_way_is_disconnected() {
    // The port still exists, as if it served a device.
    assert!(!is_connected(&mut Fixture::new().adopt(false)));
}

#[test]
fn a_client_is_disconnected_as_soon_as_it_has_its_last_answer() {
    let mut fixture = Fixture::exported();
    let mut client = fixture.adopt(false);
    client.write_all(&request(0, FLUSH, 0, 0)).unwrap();
    fixture.run_until_submitted(1);
    let (key, _) = fixture.host.pop().unwrap();
    let since_us = clock::now_us();
    fixture.change(VolumeChange::Disconnected { port: PORT });
    fixture.complete(key, Ok(ClientReply::Flushed));
    fixture.run_until_no_client_remains();
    assert!(clock::now_us() - since_us < LONG.as_micros() as u64, "nothing woke the thread");
    assert_eq!(client.read(&mut [0; 64]).unwrap(), 16, "the answer comes first");
    assert!(!is_connected(&mut client));
}

#[test]
fn a_client_of_a_port_that_ends_gets_its_answers_and_no_error() {
    let mut fixture = Fixture::exported();
    let mut client = fixture.adopt(false);
    client.write_all(&request(0, FLUSH, 0, 0).repeat(2)).unwrap();
    fixture.run_until_submitted(2);
    for result in [Err(ClientError::Closed), Ok(ClientReply::Flushed)] {
        let (key, _) = fixture.host.pop().unwrap();
        fixture.complete(key, result);
    }
    fixture.change(VolumeChange::Removed { port: PORT });
    fixture.run_until_no_client_remains();
    let mut answers = Vec::new();
    client.read_to_end(&mut answers).unwrap();
    assert_eq!((answers.len(), &answers[4..8]), (16, &[0; 4][..]), "only one request is answered");
}

#[test]
fn the_client_limit_includes_moved_clients() {
    let mut fixture = Fixture::new();
    let elsewhere = vec![fixture.front.tokens.clone(); CLIENTS_MAX - 1];
    let mut last = fixture.accept();
    assert!(is_connected(&mut last) && !is_connected(&mut fixture.accept()));
    drop(elsewhere);
    assert!(is_connected(&mut fixture.accept()));
}

#[test]
fn a_volume_has_only_a_share_of_the_clients() {
    let mut fixture = Fixture::exported();
    let mut held = Vec::new();
    for _ in 0..VOLUME_CLIENTS_MAX {
        held.push(fixture.adopt(false));
        fixture.run_once(Duration::ZERO);
    }
    assert!(!is_connected(&mut fixture.adopt(false)));
    assert!(is_connected(held.last_mut().unwrap()));
    assert!(is_connected(&mut fixture.adopt(true)), "a device does not count");
    assert!(is_connected(&mut fixture.accept()), "the client of another volume may connect");
}

#[test]
fn a_client_moves_with_its_token_and_its_early_requests() {
    let mut fixture = Fixture::new();
    fixture.export_on(1);
    let _client = fixture.accept();
    fixture.feed(&[SELECT_EXPORT, &request(0, FLUSH, 0, 0)].concat());
    fixture.flush();
    assert!(fixture.front.clients.is_empty() && fixture.host.requests.is_empty());
    assert_eq!(Arc::strong_count(&fixture.front.tokens), 2);
    let Some(IoMessage::Front(moved)) = fixture.host.inbox.take().pop() else {
        panic!("the client did not move")
    };
    let mut other = Fixture::exported();
    (moved.deliver)(&mut other.front, &mut other.host.io());
    assert_eq!(other.host.pop(), Some((0, ClientOp::Flush)));
    drop(other);
    assert_eq!(Arc::strong_count(&fixture.front.tokens), 1);
}

#[test]
fn a_client_that_selects_no_export_times_out() {
    let mut fixture = Fixture::exported();
    fixture.host.now_us = 5;
    let mut user = fixture.adopt(false);
    let mut silent = fixture.accept();
    let due_us = fixture.flush().unwrap();
    assert_eq!(due_us, 5 + NEGOTIATION_TIMEOUT_US);
    fixture.host.now_us = due_us - 1;
    assert_eq!(fixture.flush(), Some(due_us));
    assert!(is_connected(&mut silent));
    fixture.host.now_us = due_us;
    assert_eq!(fixture.flush(), None);
    assert!(!is_connected(&mut silent) && is_connected(&mut user));
}

#[test]
fn every_listener_accepts_clients_until_the_stop() {
    let mut fixture = Fixture::new();
    let (unix, address) = listener();
    let tcp = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let tcp_address = tcp.local_addr().unwrap();
    fixture.front.listeners.add(unix.into(), None, &mut fixture.host.io());
    fixture.front.listeners.add(tcp.into(), None, &mut fixture.host.io());
    let mut clients: Vec<Box<dyn Read>> = Vec::new();
    for _ in 0..2 {
        clients.push(Box::new(UnixStream::connect_addr(&address).unwrap()));
        clients.push(Box::new(std::net::TcpStream::connect(tcp_address).unwrap()));
    }
    fixture.poll_until(|fixture| {
        let clients = fixture.front.clients.iter();
        clients.filter(|(_, client)| client.socket.connection.outgoing_bytes() == 0).count() == 4
    });
    fixture.front.stop(&mut fixture.host.io());
    fixture.run_until(|fixture| fixture.host.reactor.in_flight() == 0);
    for mut client in clients {
        let mut greeting = Vec::new();
        client.read_to_end(&mut greeting).unwrap();
        assert!(greeting.starts_with(b"NBDMAGIC"));
    }
}

#[test]
fn a_failed_accept_is_retried_after_a_backoff() {
    let mut fixture = Fixture::new();
    fixture.front.listeners.add(listener().0.into(), None, &mut fixture.host.io());
    assert_eq!((fixture.flush(), fixture.host.reactor.in_flight()), (None, 1));
    fixture.front.listeners.on_accept(0, -libc::EMFILE, &mut fixture.host.io());
    fixture.host.now_us = ACCEPT_BACKOFF_US - 1;
    assert_eq!((fixture.flush(), fixture.host.reactor.in_flight()), (Some(ACCEPT_BACKOFF_US), 1));
    fixture.host.now_us = ACCEPT_BACKOFF_US;
    assert_eq!((fixture.flush(), fixture.host.reactor.in_flight()), (None, 2));
    fixture.front.listeners.on_accept(0, -libc::ENFILE, &mut fixture.host.io());
    fixture.front.stop(&mut fixture.host.io());
    assert_eq!(fixture.flush(), None, "no retry after the stop");
}

#[test]
fn the_remaining_operations_of_a_disconnected_client_are_not_submitted() {
    let mut fixture = Fixture::exported();
    let mut client = fixture.adopt(false);
    // This request takes two operations.
    client.write_all(&request(NO_HOLE, WRITE_ZEROES, 0, 2 << 20)).unwrap();
    fixture.run_until_submitted(1);
    let (key, _) = fixture.host.pop().unwrap();
    drop(client);
    fixture.run_until_closed();
    fixture.complete(key, Ok(ClientReply::Written));
    assert!(fixture.host.requests.is_empty(), "the second one could overwrite newer data");
    fixture.run_until_no_client_remains();
}

#[test]
fn buffered_requests_of_a_disconnected_client_are_dropped() {
    let mut fixture = Fixture::exported();
    let mut client = fixture.adopt(false);
    // Fill the request limit with flushes, and queue a one-block write behind them.
    let limit = Limits::default().requests_max;
    let mut stream = request(0, FLUSH, 0, 0).repeat(limit);
    stream.extend(request(0, WRITE, 0, 4096));
    stream.extend([7; 4096]);
    client.write_all(&stream).unwrap();
    fixture.run_until(|fixture| fixture.front.clients[0].socket.is_idle());
    assert_eq!(fixture.host.requests.len(), limit, "the write waits");
    let (key, _) = fixture.host.pop().unwrap();
    fixture.host.requests.clear();
    drop(client);
    fixture.complete(key, Ok(ClientReply::Flushed));
    fixture.run_until_closed();
    assert!(fixture.host.requests.is_empty(), "the buffered write reached the port");
}

#[test]
fn a_client_that_half_closes_after_its_last_request_gets_its_replies() {
    let mut fixture = Fixture::exported();
    let mut client = fixture.adopt(false);
    let mut stream = request(0, FLUSH, 0, 0).repeat(2);
    stream.extend(request(0, DISCONNECT, 0, 0));
    client.write_all(&stream).unwrap();
    fixture.run_until_submitted(2);
    client.shutdown(std::net::Shutdown::Write).unwrap();
    while let Some((key, _)) = fixture.host.pop() {
        fixture.complete(key, Ok(ClientReply::Flushed));
        fixture.flush();
        fixture.run_once(LONG);
    }
    client.read_exact(&mut [0; 32]).unwrap();
}
