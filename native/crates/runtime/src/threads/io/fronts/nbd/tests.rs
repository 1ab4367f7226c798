//! Tests of the NBD front end over real sockets, with the client of an export and with a connection
//! like that of the kernel's client.

use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;

use super::*;
use crate::threads::io::IoMessage;
use crate::threads::io::fronts::stream::tests::{
    FLUSH, Fixture, NO_HOLE, SELECT_EXPORT, WRITE, WRITE_ZEROES, is_connected, listener, request,
};
use crate::threads::io::fronts::tests::PORT;
use crate::threads::io::tests::rig::{BLOCK, Rig, VOLUME_BLOCKS, export};
use crate::threads::io::tests::successors;
use crate::threads::io::tests::suite::{
    BURST, Outcome, QueueingClient, TestClient, front_end_suite, memory_budget_suite,
};

const READ: u16 = 0;
const FAST_ZERO: u16 = 16;
const BLOCK_STATUS: u16 = 7;

/// A client that uses simple replies. Unless it is the kernel's, it negotiates with the thread that
/// does not have the volume.
struct NbdClient<const IS_KERNEL: bool>(UnixStream);

impl<const IS_KERNEL: bool> TestClient for NbdClient<IS_KERNEL> {
    const FOLLOWS_GROWTH: bool = IS_KERNEL;
    const USES_EXPORT: bool = !IS_KERNEL;

    fn connect(rig: &mut Rig) -> Self {
        let socket = if IS_KERNEL { connect_kernel(rig) } else { negotiate(rig) };
        socket.set_nonblocking(true).unwrap();
        Self(socket)
    }

    fn start_write(&mut self, _rig: &mut Rig, block: u64) {
        let mut bytes = request(0, WRITE, block * BLOCK, BLOCK as u32);
        bytes.extend([7; BLOCK as usize]);
        if let Err(error) = self.0.write_all(&bytes) {
            assert_eq!(error.kind(), ErrorKind::BrokenPipe);
        }
    }

    fn outcome(&mut self, _rig: &mut Rig) -> Outcome {
        // u32 magic, u32 error, u64 cookie
        let mut reply = [0; 16];
        match self.0.read_exact(&mut reply).map_err(|error| error.kind()) {
            Ok(()) if reply[4..8] == [0; 4] => Outcome::Done,
            Ok(()) => Outcome::Failed,
            Err(ErrorKind::WouldBlock) => Outcome::Pending,
            Err(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => Outcome::Disconnected,
            Err(other) => panic!("unexpected error: {other}"),
        }
    }
}

impl<const IS_KERNEL: bool> QueueingClient for NbdClient<IS_KERNEL> {
    fn start_burst(&mut self, rig: &mut Rig, kind: OpKind) {
        for block in 0..u64::from(BURST) {
            if kind == OpKind::Write {
                self.start_write(rig, block);
            } else {
                self.0.write_all(&request(0, READ, block * BLOCK, BLOCK as u32)).unwrap();
            }
        }
    }

    fn take_outcomes(&mut self, rig: &mut Rig) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        while outcomes.last() != Some(&Outcome::Disconnected) {
            match self.outcome(rig) {
                Outcome::Pending => break,
                ended => outcomes.push(ended),
            }
        }
        outcomes
    }
}

fn connect_kernel(rig: &mut Rig) -> UnixStream {
    let (theirs, ours) = UnixStream::pair().unwrap();
    let pool = BufferPool::new(1 << 20);
    let connection = Connection::for_kernel(export(VOLUME_BLOCKS * BLOCK), Limits::default(), pool);
    rig.send(IoMessage::Front(serve_kernel(rig.port, ours.into(), connection, Arc::default())));
    theirs
}

fn negotiate(rig: &mut Rig) -> UnixStream {
    let (listener, address) = listener();
    rig.send_elsewhere(IoMessage::Front(listen(listener)));
    let mut socket = UnixStream::connect_addr(&address).unwrap();
    socket.set_nonblocking(true).unwrap();
    rig.run();
    socket.read_exact(&mut [0; 18]).expect("the greeting");
    socket.write_all(SELECT_EXPORT).unwrap();
    rig.run();
    socket.read_exact(&mut [0; 10]).expect("the size and the flags");
    socket
}

front_end_suite!(export_client, NbdClient<false>);
front_end_suite!(kernel_client, NbdClient<true>);
front_end_suite!(kernel_space, NbdClient<true>, a_write_waits_a_limited_time_for_space);
memory_budget_suite!(export_budget, NbdClient<false>);
memory_budget_suite!(kernel_budget, NbdClient<true>);

#[test]
fn no_write_outlives_its_sender() {
    successors::no_write_outlives_its_sender::<NbdClient<false>>();
}

#[test]
fn each_mutant_of_the_succession_is_detected() {
    successors::each_mutant_of_the_succession_is_detected::<NbdClient<false>>();
}

#[test]
fn the_kernel_client_outlives_the_export_and_drops_its_token_on_disconnect() {
    let mut fixture = Fixture::exported();
    let token = ClientToken::default();
    let mut kernel = fixture.adopt_with(true, token.clone());
    let mut user = fixture.adopt(false);
    fixture.change(VolumeChange::Unexported { port: PORT });
    fixture.flush();
    assert!(is_connected(&mut kernel) && !is_connected(&mut user));
    assert_eq!(Arc::strong_count(&token), 2);
    drop(kernel);
    fixture.run_until_no_client_remains();
    assert_eq!(Arc::strong_count(&token), 1);
}

#[test]
fn requests_of_a_removed_port_get_no_reply_unless_the_volume_was_taken_over() {
    let shutdown = 108u32.to_be_bytes();
    assert!(error_when_the_port_goes(false, false).is_empty(), "the client resends");
    assert!(error_when_the_port_goes(true, false).is_empty(), "the kernel resends");
    assert_eq!(error_when_the_port_goes(false, true), shutdown);
    assert!(error_when_the_port_goes(true, true).is_empty(), "only a fence fails a device");
}

/// Returns the error code that a client gets for a request in flight; it is empty without a reply.
fn error_when_the_port_goes(is_kernel: bool, is_taken_over: bool) -> Vec<u8> {
    let mut fixture = Fixture::exported();
    let mut client = fixture.adopt(is_kernel);
    client.write_all(&request(0, FLUSH, 0, 0)).unwrap();
    fixture.run_until_submitted(1);
    if is_taken_over {
        fixture.change(VolumeChange::Disconnected { port: PORT });
    }
    let (key, _) = fixture.host.pop().unwrap();
    fixture.complete(key, Err(ClientError::Closed));
    fixture.change(VolumeChange::Removed { port: PORT });
    fixture.run_until_no_client_remains();
    let mut answer = Vec::new();
    client.read_to_end(&mut answer).unwrap();
    answer.into_iter().skip(4).take(4).collect()
}

#[test]
fn no_hole_zeros_are_written_in_pieces_and_answered_once() {
    let mut fixture = Fixture::exported();
    let mut client = fixture.adopt(false);
    client.write_all(&request(NO_HOLE, WRITE_ZEROES, 4096, 2 << 20)).unwrap();
    client.write_all(&request(NO_HOLE | FAST_ZERO, WRITE_ZEROES, 4096, 2 << 20)).unwrap();
    fixture.run_until_submitted(1);
    let mut pieces = Vec::new();
    while let Some((key, op)) = fixture.host.pop() {
        let completed = fixture.complete(key, Ok(ClientReply::Written));
        assert_eq!((op.kind(), completed.kind), (OpKind::Write, OpKind::Write));
        assert_eq!(completed.offset..completed.offset + completed.length, op.range());
        pieces.push(op.range());
    }
    let middle = 4096 + (1 << 20);
    assert_eq!(pieces, [4096..middle, middle..middle + (1 << 20)]);
    fixture.run_until_sent();
    let mut answers = [0; 32];
    client.read_exact(&mut answers).unwrap();
    let errors =
        [&answers[4..8], &answers[20..24]].map(|code| u32::from_be_bytes(code.try_into().unwrap()));
    assert!(errors == [0, 95] || errors == [95, 0], "{errors:?}");
    assert!(is_connected(&mut client));
}

#[test]
fn block_status_covers_the_whole_range_and_counts_the_reported_length() {
    let mut fixture = Fixture::exported();
    let _client = fixture.accept();
    let option = |number: u8, data: &[u8]| {
        [b"IHAVEOPT\0\0\0", &[number, 0, 0, 0, data.len() as u8][..], data].concat()
    };
    let context = b"\0\0\0\x01a\0\0\0\x01\0\0\0\x0fbase:allocation";
    let flags = b"\0\0\0\x03".to_vec();
    // Negotiate structured replies, a meta context and the export, then query 3 MiB.
    for bytes in [flags, option(8, b""), option(10, context), option(1, b"a")] {
        fixture.feed(&bytes);
    }
    fixture.feed(&request(0, BLOCK_STATUS, 0, 3 << 20));
    let (key, op) = fixture.host.pop().unwrap();
    assert_eq!(op, ClientOp::Allocation { offset: 0, len: 3 << 20 });
    let reply = ClientReply::Read(vec![Segment::Zeros(1 << 20), Segment::Allocated(4096)]);
    let completed = fixture.complete(key, Ok(reply));
    assert_eq!((completed.kind, completed.length), (OpKind::Status, (1 << 20) + 4096));
}
