//! Clients that come and go, over a ring that nobody reaps.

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
/// Nothing here takes so long, unless nobody is woken for it.
const LONG: Duration = Duration::from_secs(20);

struct Bench {
    front: NbdFront,
    directory: Arc<ExportDirectory>,
    reactor: Reactor<Tag>,
    actions: Vec<FrontAction>,
    _inbox: Mailbox<()>,
}

impl Bench {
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

    /// One that connects; gives its own end.
    fn accept(&mut self, now_us: u64) -> UnixStream {
        let (theirs, ours) = UnixStream::pair().unwrap();
        theirs.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
        self.front.on_accept(ours.into_raw_fd(), now_us, &mut self.reactor);
        theirs
    }

    /// What the thread does once something has completed.
    fn turn(&mut self) {
        let mut done = Vec::new();
        self.reactor.wait(Some(LONG), &mut done).unwrap();
        for completion in done {
            match completion.tag {
                Tag::NbdRecv(key) => self.front.on_recv(key, completion.result, &mut self.actions),
                Tag::NbdSend(key) => self.front.on_send(key, completion.result, &mut self.actions),
                _ => panic!("only clients do something"),
            }
        }
        self.front.flush(&mut self.reactor, &mut self.actions);
    }

    /// A client that negotiated on another thread; gives its own end.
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
    Export { name, description, size: 4 << 20, blocks: BlockSizes::BLOCKS, read_only: false }
}

fn is_connected(client: &mut UnixStream) -> bool {
    client.read(&mut [0]).is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
}

#[test]
fn a_client_that_comes_to_its_head_stays() {
    let mut bench = Bench::new();
    assert!(is_connected(&mut bench.adopt(true, true)), "the kernel's needs no export");
    bench.export();
    assert!(is_connected(&mut bench.adopt(false, true)));
}

#[test]
fn a_client_whose_head_ended_on_the_way_is_disconnected() {
    let mut bench = Bench::new();
    bench.export();
    assert!(!is_connected(&mut bench.adopt(false, false)));
    assert!(!is_connected(&mut bench.adopt(true, false)));
    assert!(bench.front.clients.is_empty());
}

#[test]
fn the_kernels_client_stays_when_an_export_ends_and_its_seat_tells_when_it_goes() {
    let mut bench = Bench::new();
    bench.export();
    let (mut kernel, mut user) = (bench.adopt(true, true), bench.adopt(false, true));
    let token = bench.front.clients.iter().find(|(_, client)| client.is_kernel).unwrap().0;
    let token = bench.front.clients[token].token.insert(ClientToken::default()).clone();
    bench.front.end_export(HEAD);
    bench.front.flush(&mut bench.reactor, &mut bench.actions);
    assert!(is_connected(&mut kernel) && !is_connected(&mut user));
    assert_eq!(Arc::strong_count(&token), 2);
    drop(kernel);
    while !bench.front.clients.is_empty() {
        bench.turn();
    }
    assert_eq!(Arc::strong_count(&token), 1);
}

#[test]
fn a_client_whose_export_ended_on_the_way_is_disconnected() {
    let mut bench = Bench::new();
    // The head serves a device all the same.
    assert!(!is_connected(&mut bench.adopt(false, true)));
}

#[test]
fn a_client_is_disconnected_as_soon_as_it_has_its_last_answer() {
    let mut bench = Bench::new();
    bench.export();
    let mut client = bench.adopt(false, true);
    // u32 magic, u16 flags, u16 type (flush), u64 cookie, u64 offset, u32 length
    let mut flush = [0; 28];
    flush[..8].copy_from_slice(&[0x25, 0x60, 0x95, 0x13, 0, 0, 0, 3]);
    client.write_all(&flush).unwrap();
    bench.turn();
    let Some(FrontAction::Ask { op_id, .. }) = bench.actions.pop() else { panic!("no request") };
    let since_us = clock::now_us();
    bench.front.close_clients(HEAD);
    bench.front.complete(op_id, Ok(ClientReply::Flushed), &mut bench.actions);
    bench.front.flush(&mut bench.reactor, &mut bench.actions);
    while !bench.front.clients.is_empty() {
        bench.turn();
    }
    assert!(clock::now_us() - since_us < LONG.as_micros() as u64, "nothing woke the thread");
    assert_eq!(client.read(&mut [0; 64]).unwrap(), 16, "the answer comes first");
    assert!(!is_connected(&mut client));
}

#[test]
fn a_client_of_a_head_that_ends_gets_its_answers_and_no_error() {
    let mut bench = Bench::new();
    bench.export();
    let mut client = bench.adopt(false, true);
    let mut flush = [0; 28];
    flush[..8].copy_from_slice(&[0x25, 0x60, 0x95, 0x13, 0, 0, 0, 3]);
    client.write_all(&[flush, flush].concat()).unwrap();
    while bench.actions.len() < 2 {
        bench.turn();
    }
    let mut results = [Err(ClientError::Closed), Ok(ClientReply::Flushed)].into_iter();
    while let Some(FrontAction::Ask { op_id, .. }) = bench.actions.pop() {
        bench.front.complete(op_id, results.next().unwrap(), &mut bench.actions);
    }
    bench.front.head_gone(HEAD);
    bench.front.flush(&mut bench.reactor, &mut bench.actions);
    while !bench.front.clients.is_empty() {
        bench.turn();
    }
    let mut answers = Vec::new();
    client.read_to_end(&mut answers).unwrap();
    assert_eq!((answers.len(), &answers[4..8]), (16, &[0; 4][..]), "it asks for the other again");
}

#[test]
fn zeros_that_keep_their_space_are_written_piece_by_piece_and_answered_once() {
    let mut bench = Bench::new();
    bench.export();
    let mut client = bench.adopt(false, true);
    // Zeros without a hole: 2 MiB from the second block on.
    let mut zeros = [0; 28];
    zeros[..8].copy_from_slice(&[0x25, 0x60, 0x95, 0x13, 0, 2, 0, 6]);
    zeros[16..24].copy_from_slice(&4096u64.to_be_bytes());
    zeros[24..].copy_from_slice(&(2u32 << 20).to_be_bytes());
    client.write_all(&zeros).unwrap();
    // The same, but only if it is fast.
    zeros[5] = 2 | 16;
    client.write_all(&zeros).unwrap();
    while bench.actions.is_empty() {
        bench.turn();
    }
    let mut pieces = Vec::new();
    while let Some(action) = bench.actions.pop() {
        let FrontAction::Ask { op_id, op: ClientOp::Write { data, .. }, .. } = action else {
            panic!("no write")
        };
        pieces.push(data.len());
        bench.front.complete(op_id, Ok(ClientReply::Written), &mut bench.actions);
    }
    assert_eq!(pieces, [1 << 20, 1 << 20]);
    bench.front.flush(&mut bench.reactor, &mut bench.actions);
    let mut answers = [0; 32];
    while bench.front.clients[0].io.connection.outgoing_bytes() > 0 {
        bench.turn();
    }
    client.read_exact(&mut answers).unwrap();
    let errors =
        [&answers[4..8], &answers[20..24]].map(|code| u32::from_be_bytes(code.try_into().unwrap()));
    assert!(errors == [0, 95] || errors == [95, 0], "{errors:?}");
    assert!(is_connected(&mut client));
}

#[test]
fn a_status_is_asked_of_the_whole_range_and_counts_for_what_was_told() {
    let mut bench = Bench::new();
    bench.export();
    let _client = bench.accept(0);
    let option = |number: u8, data: &[u8]| {
        [b"IHAVEOPT\0\0\0", &[number, 0, 0, 0, data.len() as u8][..], data].concat()
    };
    let context = b"\0\0\0\x01a\0\0\0\x01\0\0\0\x0fbase:allocation";
    let flags = b"\0\0\0\x03".to_vec();
    // Structured replies, a meta context, the export; then the status of 3 MiB.
    for bytes in [flags, option(8, b""), option(10, context), option(1, b"a")] {
        let connection = &mut bench.front.clients[0].io.connection;
        connection.advance(connection.outgoing_bytes() as usize);
        connection.feed(&bytes);
    }
    let status = [&[0x25, 0x60, 0x95, 0x13, 0, 0, 0, 7][..], &[0; 16], &[0, 0x30, 0, 0]].concat();
    bench.front.clients[0].io.connection.feed(&status);
    bench.front.take_events(0, &mut bench.actions);
    let Some(FrontAction::Ask { op_id, op, .. }) = bench.actions.pop() else {
        panic!("no request")
    };
    assert_eq!(op, ClientOp::Map { offset: 0, len: 3 << 20 });
    let told = Ok(ClientReply::Read(vec![Segment::Zeros(1 << 20), Segment::Zeros(4096)]));
    let completed = bench.front.complete(op_id, told, &mut bench.actions);
    assert_eq!((completed.kind, completed.length), (OpKind::Status, (1 << 20) + 4096));
}

#[test]
fn as_many_clients_are_admitted_wherever_they_are_by_now() {
    let mut bench = Bench::new();
    let elsewhere = vec![bench.front.tokens.clone(); CLIENTS_MAX - 1];
    let mut last = bench.accept(0);
    assert!(is_connected(&mut last) && !is_connected(&mut bench.accept(0)));
    drop(elsewhere);
    assert!(is_connected(&mut bench.accept(0)));
}

#[test]
fn a_client_keeps_its_seat_when_it_moves() {
    let mut bench = Bench::new();
    bench.directory.insert(ExportTarget { export: export(), thread: 1, head: HEAD });
    let _client = bench.accept(0);
    let connection = &mut bench.front.clients[0].io.connection;
    connection.advance(connection.outgoing_bytes() as usize);
    // Its flags, and the option EXPORT_NAME with a name of one byte.
    connection.feed(b"\0\0\0\x03IHAVEOPT\0\0\0\x01\0\0\0\x01a");
    connection.advance(connection.outgoing_bytes() as usize);
    bench.front.take_events(0, &mut bench.actions);
    bench.front.flush(&mut bench.reactor, &mut bench.actions);
    let Some(FrontAction::Move { thread: 1, client }) = bench.actions.pop() else {
        panic!("it stays")
    };
    assert!(client.token.is_some() && bench.front.clients.is_empty());
}

#[test]
fn whoever_chooses_no_export_is_closed_in_time() {
    let mut bench = Bench::new();
    bench.export();
    let (mut silent, mut user) = (bench.accept(5), bench.adopt(false, true));
    let due_us = bench.front.next_deadline_us().unwrap();
    assert_eq!(due_us, 5 + NEGOTIATION_MAX_US);
    bench.front.tick(due_us - 1, &mut bench.reactor);
    assert!(is_connected(&mut silent));
    bench.front.tick(due_us, &mut bench.reactor);
    assert!(!is_connected(&mut silent) && is_connected(&mut user));
    assert_eq!(bench.front.next_deadline_us(), None);
}

#[test]
fn a_refused_accept_is_tried_again_after_a_pause() {
    let path = std::env::temp_dir().join(format!("shoal-accept-{}.sock", std::process::id()));
    let mut bench = Bench::new();
    bench.front.listen(UnixListener::bind(&path).unwrap(), &mut bench.reactor);
    std::fs::remove_file(&path).unwrap();
    assert_eq!((bench.front.next_deadline_us(), bench.reactor.in_flight()), (None, 1));
    bench.front.on_accept(-libc::EMFILE, 1_000, &mut bench.reactor);
    assert_eq!(bench.reactor.in_flight(), 1, "it does not turn in circles");
    let due_us = bench.front.next_deadline_us().unwrap();
    assert_eq!(due_us, 1_000 + ACCEPT_PAUSE_US);
    bench.front.tick(due_us - 1, &mut bench.reactor);
    assert_eq!(bench.reactor.in_flight(), 1);
    bench.front.tick(due_us, &mut bench.reactor);
    assert_eq!((bench.front.next_deadline_us(), bench.reactor.in_flight()), (None, 2));
    bench.front.on_accept(-libc::ENFILE, due_us, &mut bench.reactor);
    bench.front.stop(&mut bench.reactor);
    assert_eq!(bench.front.next_deadline_us(), None, "nobody is accepted any more");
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
fn zeros_of_a_client_that_is_gone_go_no_further() {
    let mut bench = Bench::new();
    bench.export();
    let mut client = bench.adopt(false, true);
    // Without a hole, and in two pieces.
    client.write_all(&request(2, 6, 2 << 20)).unwrap();
    while bench.actions.is_empty() {
        bench.turn();
    }
    let Some(FrontAction::Ask { op_id, .. }) = bench.actions.pop() else { panic!("no request") };
    drop(client);
    while !bench.front.clients[0].io.is_dead() {
        bench.turn();
    }
    bench.front.complete(op_id, Ok(ClientReply::Written), &mut bench.actions);
    assert!(bench.actions.is_empty(), "it goes over what others wrote since");
}

#[test]
fn what_waits_for_room_ends_with_its_client() {
    let mut bench = Bench::new();
    bench.export();
    let mut client = bench.adopt(false, true);
    // As many flushes as may be in flight, and a write of one block behind them.
    let most = Limits::default().requests_max;
    let mut stream = request(0, 3, 0).repeat(most);
    stream.extend(request(0, 1, 4096));
    stream.extend([7; 4096]);
    client.write_all(&stream).unwrap();
    while !bench.front.clients[0].io.is_quiet() {
        bench.turn();
    }
    assert_eq!(bench.actions.len(), most, "the write waits");
    let Some(FrontAction::Ask { op_id, .. }) = bench.actions.pop() else { panic!("no request") };
    bench.actions.clear();
    drop(client);
    bench.front.complete(op_id, Ok(ClientReply::Flushed), &mut bench.actions);
    bench.front.flush(&mut bench.reactor, &mut bench.actions);
    while !bench.front.clients[0].io.is_dead() {
        bench.turn();
    }
    assert!(bench.actions.is_empty(), "a write of nobody reaches the head");
}

#[test]
fn who_says_goodbye_and_still_listens_gets_its_answers() {
    let mut bench = Bench::new();
    bench.export();
    let mut client = bench.adopt(false, true);
    let mut stream = request(0, 3, 0).repeat(2);
    stream.extend(request(0, 2, 0));
    client.write_all(&stream).unwrap();
    while bench.actions.len() < 2 {
        bench.turn();
    }
    client.shutdown(std::net::Shutdown::Write).unwrap();
    for action in std::mem::take(&mut bench.actions) {
        let FrontAction::Ask { op_id, .. } = action else { panic!("no request") };
        bench.front.complete(op_id, Ok(ClientReply::Flushed), &mut bench.actions);
        bench.front.flush(&mut bench.reactor, &mut bench.actions);
        bench.turn();
    }
    client.read_exact(&mut [0; 32]).unwrap();
}
