//! Tests of the NBD front end over socket pairs. The tests drive the ring and act as the head.

use std::io::{Read, Write};
use std::os::fd::IntoRawFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use shoal_engine::head::Segment;
use shoal_nbd::{BlockSizes, Export};

use super::*;
use crate::os::clock;
use crate::ring::{Mailbox, mailbox};
use crate::threads::io::ExportTarget;

const HEAD: HeadKey = 7;
/// A wait lasts this long only if a wake-up is missing.
const LONG: Duration = Duration::from_secs(20);

struct Fixture {
    front: NbdFront,
    directory: Arc<ExportDirectory>,
    reactor: Reactor<Tag>,
    actions: Vec<FrontAction>,
    _inbox: Mailbox<()>,
}

impl Fixture {
    fn new() -> Self {
        let (_, inbox) = mailbox().unwrap();
        let reactor = Reactor::new(64, inbox.wake_fd()).unwrap();
        let directory = Arc::new(ExportDirectory::default());
        let front = NbdFront::new(0, directory.clone(), BufferPool::new(1 << 20));
        Self { front, directory, reactor, actions: Vec::new(), _inbox: inbox }
    }

    fn export(&self) {
        self.directory.insert(ExportTarget { export: export(), thread: 0, head: HEAD });
    }

    /// Connects a new client, and returns the client's end of the socket.
    fn accept(&mut self, now_us: u64) -> UnixStream {
        let (theirs, ours) = UnixStream::pair().unwrap();
        theirs.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
        self.front.on_accept(ours.into_raw_fd(), now_us, &mut self.reactor);
        theirs
    }

    /// Runs one iteration of the thread's event loop.
    fn run_once(&mut self) {
        let mut done = Vec::new();
        self.reactor.wait(Some(LONG), &mut done).unwrap();
        for completion in done {
            match completion.tag {
                Tag::NbdRecv(key) => self.front.on_recv(key, completion.result, &mut self.actions),
                Tag::NbdSend(key) => self.front.on_send(key, completion.result, &mut self.actions),
                _ => panic!("unexpected completion"),
            }
        }
        self.front.flush(&mut self.reactor, &mut self.actions);
    }

    /// Adopts a client that negotiated on another thread, and returns the client's end.
    fn adopt(&mut self, is_kernel: bool, has_head: bool) -> UnixStream {
        let (theirs, ours) = UnixStream::pair().unwrap();
        theirs.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
        let pool = BufferPool::new(1 << 20);
        let moved = MovedClient {
            head: HEAD,
            socket: ours.into(),
            connection: Connection::for_kernel(export(), Limits::default(), pool),
            requests: Vec::new(),
            is_kernel,
            token: None,
        };
        self.front.adopt(moved, has_head, &mut self.actions);
        self.front.flush(&mut self.reactor, &mut self.actions);
        theirs
    }
}

fn export() -> Export {
    let (name, description) = ("a".to_owned(), String::new());
    Export {
        name,
        description,
        size: 4 << 20,
        blocks: BlockSizes::BLOCKS,
        read_only: false,
        bitmaps: [].into(),
    }
}

fn is_connected(client: &mut UnixStream) -> bool {
    client.read(&mut [0]).is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
}

#[test]
fn an_adopted_client_stays_connected() {
    let mut fixture = Fixture::new();
    assert!(is_connected(&mut fixture.adopt(true, true)), "the kernel's client needs no export");
    fixture.export();
    assert!(is_connected(&mut fixture.adopt(false, true)));
}

#[test]
fn a_client_whose_head_ended_on_the_way_is_disconnected() {
    let mut fixture = Fixture::new();
    fixture.export();
    assert!(!is_connected(&mut fixture.adopt(false, false)));
    assert!(!is_connected(&mut fixture.adopt(true, false)));
    assert!(fixture.front.clients.is_empty());
}

#[test]
fn the_kernel_client_outlives_the_export_and_drops_its_token_on_disconnect() {
    let mut fixture = Fixture::new();
    fixture.export();
    let (mut kernel, mut user) = (fixture.adopt(true, true), fixture.adopt(false, true));
    let token = fixture.front.clients.iter().find(|(_, client)| client.is_kernel).unwrap().0;
    let token = fixture.front.clients[token].token.insert(ClientToken::default()).clone();
    fixture.front.end_export(HEAD);
    fixture.front.flush(&mut fixture.reactor, &mut fixture.actions);
    assert!(is_connected(&mut kernel) && !is_connected(&mut user));
    assert_eq!(Arc::strong_count(&token), 2);
    drop(kernel);
    while !fixture.front.clients.is_empty() {
        fixture.run_once();
    }
    assert_eq!(Arc::strong_count(&token), 1);
}

#[test]
fn a_client_whose_export_ended_on_the_way_is_disconnected() {
    let mut fixture = Fixture::new();
    // The head still exists, as if it served a device.
    assert!(!is_connected(&mut fixture.adopt(false, true)));
}

#[test]
fn a_client_is_disconnected_as_soon_as_it_has_its_last_answer() {
    let mut fixture = Fixture::new();
    fixture.export();
    let mut client = fixture.adopt(false, true);
    // u32 magic, u16 flags, u16 type (flush), u64 cookie, u64 offset, u32 length
    let mut flush = [0; 28];
    flush[..8].copy_from_slice(&[0x25, 0x60, 0x95, 0x13, 0, 0, 0, 3]);
    client.write_all(&flush).unwrap();
    fixture.run_once();
    let Some(FrontAction::Submit { op_id, .. }) = fixture.actions.pop() else {
        panic!("no request")
    };
    let since_us = clock::now_us();
    fixture.front.close_clients(HEAD);
    fixture.front.complete(op_id, Ok(ClientReply::Flushed), &mut fixture.actions);
    fixture.front.flush(&mut fixture.reactor, &mut fixture.actions);
    while !fixture.front.clients.is_empty() {
        fixture.run_once();
    }
    assert!(clock::now_us() - since_us < LONG.as_micros() as u64, "nothing woke the thread");
    assert_eq!(client.read(&mut [0; 64]).unwrap(), 16, "the answer comes first");
    assert!(!is_connected(&mut client));
}

#[test]
fn a_client_of_a_head_that_ends_gets_its_answers_and_no_error() {
    let mut fixture = Fixture::new();
    fixture.export();
    let mut client = fixture.adopt(false, true);
    let mut flush = [0; 28];
    flush[..8].copy_from_slice(&[0x25, 0x60, 0x95, 0x13, 0, 0, 0, 3]);
    client.write_all(&[flush, flush].concat()).unwrap();
    while fixture.actions.len() < 2 {
        fixture.run_once();
    }
    let mut results = [Err(ClientError::Closed), Ok(ClientReply::Flushed)].into_iter();
    while let Some(FrontAction::Submit { op_id, .. }) = fixture.actions.pop() {
        fixture.front.complete(op_id, results.next().unwrap(), &mut fixture.actions);
    }
    fixture.front.head_removed(HEAD);
    fixture.front.flush(&mut fixture.reactor, &mut fixture.actions);
    while !fixture.front.clients.is_empty() {
        fixture.run_once();
    }
    let mut answers = Vec::new();
    client.read_to_end(&mut answers).unwrap();
    assert_eq!((answers.len(), &answers[4..8]), (16, &[0; 4][..]), "only one request is answered");
}

#[test]
fn no_hole_zeros_are_written_in_pieces_and_answered_once() {
    let mut fixture = Fixture::new();
    fixture.export();
    let mut client = fixture.adopt(false, true);
    // WRITE_ZEROES with NO_HOLE: 2 MiB, starting at the second block.
    let mut zeros = [0; 28];
    zeros[..8].copy_from_slice(&[0x25, 0x60, 0x95, 0x13, 0, 2, 0, 6]);
    zeros[16..24].copy_from_slice(&4096u64.to_be_bytes());
    zeros[24..].copy_from_slice(&(2u32 << 20).to_be_bytes());
    client.write_all(&zeros).unwrap();
    // The same request with FAST_ZERO.
    zeros[5] = 2 | 16;
    client.write_all(&zeros).unwrap();
    while fixture.actions.is_empty() {
        fixture.run_once();
    }
    let mut pieces = Vec::new();
    while let Some(action) = fixture.actions.pop() {
        let FrontAction::Submit { op_id, op: ClientOp::Write { data, .. }, .. } = action else {
            panic!("no write")
        };
        pieces.push(data.len());
        fixture.front.complete(op_id, Ok(ClientReply::Written), &mut fixture.actions);
    }
    assert_eq!(pieces, [1 << 20, 1 << 20]);
    fixture.front.flush(&mut fixture.reactor, &mut fixture.actions);
    let mut answers = [0; 32];
    while fixture.front.clients[0].io.connection.outgoing_bytes() > 0 {
        fixture.run_once();
    }
    client.read_exact(&mut answers).unwrap();
    let errors =
        [&answers[4..8], &answers[20..24]].map(|code| u32::from_be_bytes(code.try_into().unwrap()));
    assert!(errors == [0, 95] || errors == [95, 0], "{errors:?}");
    assert!(is_connected(&mut client));
}

#[test]
fn block_status_covers_the_whole_range_and_counts_the_reported_length() {
    let mut fixture = Fixture::new();
    fixture.export();
    let _client = fixture.accept(0);
    let option = |number: u8, data: &[u8]| {
        [b"IHAVEOPT\0\0\0", &[number, 0, 0, 0, data.len() as u8][..], data].concat()
    };
    let context = b"\0\0\0\x01a\0\0\0\x01\0\0\0\x0fbase:allocation";
    let flags = b"\0\0\0\x03".to_vec();
    // Negotiate structured replies, a meta context and the export, then query 3 MiB.
    for bytes in [flags, option(8, b""), option(10, context), option(1, b"a")] {
        let connection = &mut fixture.front.clients[0].io.connection;
        connection.advance(connection.outgoing_bytes() as usize);
        connection.feed(&bytes);
    }
    let status = [&[0x25, 0x60, 0x95, 0x13, 0, 0, 0, 7][..], &[0; 16], &[0, 0x30, 0, 0]].concat();
    fixture.front.clients[0].io.connection.feed(&status);
    fixture.front.take_events(0, &mut fixture.actions);
    let Some(FrontAction::Submit { op_id, op, .. }) = fixture.actions.pop() else {
        panic!("no request")
    };
    assert_eq!(op, ClientOp::Allocation { offset: 0, len: 3 << 20 });
    let reply = Ok(ClientReply::Read(vec![Segment::Zeros(1 << 20), Segment::Allocated(4096)]));
    let completed = fixture.front.complete(op_id, reply, &mut fixture.actions);
    assert_eq!((completed.kind, completed.length), (OpKind::Status, (1 << 20) + 4096));
}

#[test]
fn the_client_limit_includes_moved_clients() {
    let mut fixture = Fixture::new();
    let elsewhere = vec![fixture.front.tokens.clone(); CLIENTS_MAX - 1];
    let mut last = fixture.accept(0);
    assert!(is_connected(&mut last) && !is_connected(&mut fixture.accept(0)));
    drop(elsewhere);
    assert!(is_connected(&mut fixture.accept(0)));
}

#[test]
fn a_client_keeps_its_token_when_it_moves() {
    let mut fixture = Fixture::new();
    fixture.directory.insert(ExportTarget { export: export(), thread: 1, head: HEAD });
    let _client = fixture.accept(0);
    let connection = &mut fixture.front.clients[0].io.connection;
    connection.advance(connection.outgoing_bytes() as usize);
    // The client flags, and the option EXPORT_NAME with a one-byte name.
    connection.feed(b"\0\0\0\x03IHAVEOPT\0\0\0\x01\0\0\0\x01a");
    connection.advance(connection.outgoing_bytes() as usize);
    fixture.front.take_events(0, &mut fixture.actions);
    fixture.front.flush(&mut fixture.reactor, &mut fixture.actions);
    let Some(FrontAction::Move { thread: 1, client }) = fixture.actions.pop() else {
        panic!("the client did not move")
    };
    assert!(client.token.is_some() && fixture.front.clients.is_empty());
}

#[test]
fn a_client_that_selects_no_export_times_out() {
    let mut fixture = Fixture::new();
    fixture.export();
    let (mut silent, mut user) = (fixture.accept(5), fixture.adopt(false, true));
    let due_us = fixture.front.next_deadline_us().unwrap();
    assert_eq!(due_us, 5 + NEGOTIATION_TIMEOUT_US);
    fixture.front.tick(due_us - 1, &mut fixture.reactor);
    assert!(is_connected(&mut silent));
    fixture.front.tick(due_us, &mut fixture.reactor);
    assert!(!is_connected(&mut silent) && is_connected(&mut user));
    assert_eq!(fixture.front.next_deadline_us(), None);
}

#[test]
fn a_failed_accept_is_retried_after_a_backoff() {
    let path = std::env::temp_dir().join(format!("shoal-accept-{}.sock", std::process::id()));
    let mut fixture = Fixture::new();
    fixture.front.listen(UnixListener::bind(&path).unwrap(), &mut fixture.reactor);
    std::fs::remove_file(&path).unwrap();
    assert_eq!((fixture.front.next_deadline_us(), fixture.reactor.in_flight()), (None, 1));
    fixture.front.on_accept(-libc::EMFILE, 1_000, &mut fixture.reactor);
    assert_eq!(fixture.reactor.in_flight(), 1, "no immediate retry");
    let due_us = fixture.front.next_deadline_us().unwrap();
    assert_eq!(due_us, 1_000 + ACCEPT_BACKOFF_US);
    fixture.front.tick(due_us - 1, &mut fixture.reactor);
    assert_eq!(fixture.reactor.in_flight(), 1);
    fixture.front.tick(due_us, &mut fixture.reactor);
    assert_eq!((fixture.front.next_deadline_us(), fixture.reactor.in_flight()), (None, 2));
    fixture.front.on_accept(-libc::ENFILE, due_us, &mut fixture.reactor);
    fixture.front.stop(&mut fixture.reactor);
    assert_eq!(fixture.front.next_deadline_us(), None, "no retry after stop");
}

fn request(flags: u16, kind: u16, length: u32) -> Vec<u8> {
    let mut bytes = vec![0x25, 0x60, 0x95, 0x13];
    bytes.extend(flags.to_be_bytes());
    bytes.extend(kind.to_be_bytes());
    bytes.extend([0; 16]);
    bytes.extend(length.to_be_bytes());
    bytes
}

#[test]
fn remaining_zeros_of_a_disconnected_client_are_not_written() {
    let mut fixture = Fixture::new();
    fixture.export();
    let mut client = fixture.adopt(false, true);
    // WRITE_ZEROES with NO_HOLE, which takes two pieces.
    client.write_all(&request(2, 6, 2 << 20)).unwrap();
    while fixture.actions.is_empty() {
        fixture.run_once();
    }
    let Some(FrontAction::Submit { op_id, .. }) = fixture.actions.pop() else {
        panic!("no request")
    };
    drop(client);
    while !fixture.front.clients[0].io.is_dead() {
        fixture.run_once();
    }
    fixture.front.complete(op_id, Ok(ClientReply::Written), &mut fixture.actions);
    assert!(fixture.actions.is_empty(), "the second piece could overwrite newer data");
}

#[test]
fn buffered_requests_of_a_disconnected_client_are_dropped() {
    let mut fixture = Fixture::new();
    fixture.export();
    let mut client = fixture.adopt(false, true);
    // Fill the request limit with flushes, and queue a one-block write behind them.
    let limit = Limits::default().requests_max;
    let mut stream = request(0, 3, 0).repeat(limit);
    stream.extend(request(0, 1, 4096));
    stream.extend([7; 4096]);
    client.write_all(&stream).unwrap();
    while !fixture.front.clients[0].io.is_idle() {
        fixture.run_once();
    }
    assert_eq!(fixture.actions.len(), limit, "the write waits");
    let Some(FrontAction::Submit { op_id, .. }) = fixture.actions.pop() else {
        panic!("no request")
    };
    fixture.actions.clear();
    drop(client);
    fixture.front.complete(op_id, Ok(ClientReply::Flushed), &mut fixture.actions);
    fixture.front.flush(&mut fixture.reactor, &mut fixture.actions);
    while !fixture.front.clients[0].io.is_dead() {
        fixture.run_once();
    }
    assert!(fixture.actions.is_empty(), "the buffered write reached the head");
}

#[test]
fn a_client_that_half_closes_after_disc_gets_its_replies() {
    let mut fixture = Fixture::new();
    fixture.export();
    let mut client = fixture.adopt(false, true);
    let mut stream = request(0, 3, 0).repeat(2);
    stream.extend(request(0, 2, 0));
    client.write_all(&stream).unwrap();
    while fixture.actions.len() < 2 {
        fixture.run_once();
    }
    client.shutdown(std::net::Shutdown::Write).unwrap();
    for action in std::mem::take(&mut fixture.actions) {
        let FrontAction::Submit { op_id, .. } = action else { panic!("no request") };
        fixture.front.complete(op_id, Ok(ClientReply::Flushed), &mut fixture.actions);
        fixture.front.flush(&mut fixture.reactor, &mut fixture.actions);
        fixture.run_once();
    }
    client.read_exact(&mut [0; 32]).unwrap();
}
