//! Tests of the I/O thread, mainly of how a load interacts with a volume's users. The tests step
//! the event loop and complete the head's operations themselves.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Receiver, channel};

use shoal_engine::head::{HeadConfig, HeadTiming, OpTrace};
use shoal_nbd::{BlockSizes, Connection, Export, Limits};
use shoal_types::{LayerId, LineageId, PolicyId, VolumeId};
use shoal_wire::identity::SecretKey;
use shoal_wire::stream::{Endpoint, StreamLimits};
use shoal_wire::trust::MemberKeys;

use super::*;
use crate::metrics::VolumeMetrics;
use crate::net::{AddressBook, Dialer, TrustRoot};
use crate::ring::mailbox;

const HEAD: HeadKey = 7;
const VOLUME: VolumeId = VolumeId(1);
const SIZE_BYTES: u64 = 1 << 20;
/// A wait lasts this long only if a wake-up is missing.
const LONG: Duration = Duration::from_secs(5);

type Answer = Receiver<Result<LoadReport, LoadError>>;

/// Returns a thread with one head that has not been granted, and so queues every request.
fn thread() -> IoThread {
    let (sender, inbox) = mailbox().unwrap();
    let (pool, keys) = (BufferPool::new(1 << 20), MemberKeys::new([]));
    let identity = SecretKey::generate().unwrap();
    let endpoint = Endpoint::new(&identity, keys.clone(), StreamLimits::default());
    let dialer = Arc::new(Dialer::new(Arc::new(TrustRoot::new(endpoint, keys, pool.clone()))));
    let directory = Arc::new(ExportDirectory::default());
    directory.insert(ExportTarget { export: export(), thread: 0, head: HEAD });
    let mut thread = IoThread::new(IoParts {
        index: 0,
        reactor: Reactor::new(64, inbox.wake_fd()).unwrap(),
        inbox,
        threads: vec![sender],
        directory,
        pool,
        links: Links::new(Arc::new(|_| {}), Arc::new(AddressBook::default()), dialer),
        notices: Arc::new(|_| {}),
        slow: Arc::new(SlowLog::default()),
        poll_us: 0,
    });
    let config = HeadConfig {
        layout: None,
        volume: VOLUME,
        lineage: LineageId(1),
        chain: shoal_engine::head::Chain::flat(LayerId(1)),
        size_bytes: SIZE_BYTES,
        policy: PolicyId(1),
        pg_count: 1,
        blocks_per_extent: 32,
        min_in_sync: 1,
        local_disks: vec![],
        timing: HeadTiming::default(),
    };
    let (name, metrics) = ("a".to_owned(), Arc::new(VolumeMetrics::default()));
    thread.add_head(NewHead { key: HEAD, volume: VOLUME, name, config, metrics });
    thread
}

/// Starts a load with a queue depth of two.
fn start(thread: &mut IoThread, writes: bool) -> Answer {
    let (depth, seconds) = (2, 3_600);
    let (block_bytes, size_bytes) = (4096, SIZE_BYTES);
    let load = Load { writes, is_random: true, block_bytes, depth, seconds, size_bytes };
    let (sender, answer) = channel();
    let done = move |result| sender.send(result).unwrap();
    thread.start_load(LoadRequest::new(HEAD, load, Arc::default(), done));
    answer
}

fn export() -> Export {
    let (name, description, blocks) = ("a".to_owned(), String::new(), BlockSizes::BLOCKS);
    Export { name, description, size: SIZE_BYTES, blocks, read_only: false, bitmaps: [].into() }
}

/// Connects the kernel's nbd client or an ordinary one, and returns the client's end.
fn connect(thread: &mut IoThread, is_kernel: bool) -> UnixStream {
    let (theirs, ours) = UnixStream::pair().unwrap();
    let connection = Connection::for_kernel(export(), Limits::default(), BufferPool::new(1 << 20));
    let (requests, socket) = (Vec::new(), ours.into());
    let client = MovedClient { head: HEAD, socket, connection, requests, is_kernel, token: None };
    thread.on_message(IoMessage::AdoptNbd(Box::new(client)));
    theirs
}

/// Runs one iteration of the event loop.
fn run_once(thread: &mut IoThread) {
    thread.settle();
    let mut done = Vec::new();
    thread.reactor.wait(Some(LONG), &mut done).unwrap();
    assert!(!done.is_empty(), "no completion arrived");
    for Completion { tag, result } in done {
        thread.on_completion(tag, result);
    }
    thread.settle();
}

/// Returns the operations that are waiting to be submitted to the head.
fn queued_ops(thread: &IoThread) -> Vec<u64> {
    let submit = |action: &FrontAction| match action {
        FrontAction::Submit { op_id, .. } => *op_id,
        FrontAction::Move { .. } => panic!("unexpected move"),
    };
    thread.actions.iter().map(submit).collect()
}

fn ops_of_head(thread: &IoThread) -> u32 {
    thread.heads.get(HEAD).unwrap().head.status().ops_in_flight
}

#[test]
fn a_volume_in_use_is_read_and_not_written() {
    let mut thread = thread();
    let _client = connect(&mut thread, true);
    assert_eq!(start(&mut thread, true).try_recv().unwrap(), Err(LoadError::InUse));
    assert!(thread.actions.is_empty());
    let reads = start(&mut thread, false);
    thread.take_actions();
    assert_eq!((ops_of_head(&thread), reads.try_recv().is_err()), (2, true));
}

#[test]
fn no_write_of_a_load_reaches_the_head_once_there_is_a_user() {
    let mut thread = thread();
    let answer = start(&mut thread, true);
    let ops = queued_ops(&thread);
    thread.take_actions();
    assert_eq!(ops_of_head(&thread), 2);
    // The load has already generated its next request when the client connects.
    thread.complete(ops[0], Ok(ClientReply::Written));
    assert_eq!(queued_ops(&thread).len(), 1);
    let _client = connect(&mut thread, true);
    thread.take_actions();
    assert_eq!((ops_of_head(&thread), answer.try_recv().is_err()), (2, true));
    thread.complete(ops[1], Ok(ClientReply::Written));
    assert_eq!(answer.try_recv().unwrap(), Err(LoadError::InUse));
    assert!(thread.actions.is_empty());
}

#[test]
fn a_head_can_be_removed_while_a_load_has_a_request_queued() {
    let mut thread = thread();
    let answer = start(&mut thread, true);
    let op_id = queued_ops(&thread)[0];
    thread.take_actions();
    let (result, trace) = (Ok(ClientReply::Written), OpTrace::default());
    thread.heads.commands.push_back((HEAD, HeadCommand::Complete { op_id, result, trace }));
    thread.on_message(IoMessage::RemoveHead { key: HEAD });
    assert_eq!(answer.try_recv().unwrap(), Err(LoadError::Failed(ClientError::Closed)));
    assert_eq!(queued_ops(&thread).len(), 1, "one request has no head");
    thread.take_actions();
    assert!(thread.actions.is_empty());
}

#[test]
fn requests_queued_in_a_removed_head_get_no_reply_unless_the_export_ended() {
    let [error, nothing] = [&108u32.to_be_bytes()[..], &[]];
    assert_eq!(answers_when_a_head_goes(false), [nothing, nothing], "the clients resend");
    assert_eq!(answers_when_a_head_goes(true), [error, nothing], "ESHUTDOWN");
}

/// Returns the error codes that an ordinary client and the kernel's client get for a read.
fn answers_when_a_head_goes(is_taken_over: bool) -> [Vec<u8>; 2] {
    let mut thread = thread();
    let mut clients = [false, true].map(|is_kernel| connect(&mut thread, is_kernel));
    // u32 magic, u16 flags, u16 type (read), u64 cookie, u64 offset, u32 length
    let mut read = [0; 28];
    read[..8].copy_from_slice(&[0x25, 0x60, 0x95, 0x13, 0, 0, 0, 0]);
    read[24..].copy_from_slice(&4096u32.to_be_bytes());
    clients.iter_mut().for_each(|client| client.write_all(&read).unwrap());
    while ops_of_head(&thread) < 2 {
        run_once(&mut thread);
    }
    if is_taken_over {
        thread.on_message(IoMessage::CloseClients { key: HEAD });
    }
    thread.on_message(IoMessage::RemoveHead { key: HEAD });
    while thread.nbd.has_clients(HEAD) {
        run_once(&mut thread);
    }
    clients.map(|mut client| {
        let mut answer = Vec::new();
        client.read_to_end(&mut answer).unwrap();
        answer.into_iter().skip(4).take(4).collect()
    })
}

#[test]
fn a_slow_request_is_logged_under_the_current_volume_name() {
    let mut thread = thread();
    thread.on_message(IoMessage::Rename { key: HEAD, name: "b".to_owned() });
    let (read, trace) =
        (Completed { kind: OpKind::Read, offset: 0, length: 4096 }, OpTrace::default());
    thread.heads.get(HEAD).unwrap().meter.measure(
        &read,
        false,
        &trace,
        3_600_000_000,
        &thread.slow,
    );
    assert_eq!(thread.slow.slowest(1)[0].volume, "b");
}

#[test]
fn timers_fire_for_a_waiting_head_but_not_for_a_removed_one() {
    let mut thread = thread();
    assert_eq!(thread.heads.next_deadline_us(), None);
    let _answer = start(&mut thread, false);
    thread.take_actions();
    let (mut now_us, heads) = (thread.now_us, &mut thread.heads);
    for _ in 0..3 {
        let due_us = heads.next_deadline_us().expect("requests wait");
        assert!(due_us > now_us);
        assert_eq!(heads.get(HEAD).unwrap().head.next_deadline_us(), Some(due_us));
        now_us = due_us;
        heads.tick(now_us);
    }
    heads.remove(HEAD);
    heads.tick(u64::MAX);
    assert_eq!(heads.next_deadline_us(), None);
}
