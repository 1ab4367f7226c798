//! A load and the users of its volume, on a thread that nobody runs. The tests answer for its head.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Receiver, channel};

use shoal_engine::head::{HeadConfig, HeadTiming, OpTrace};
use shoal_nbd::{BlockSizes, Connection, Export, Limits};
use shoal_types::{LayerId, LineageId, PolicyId, VolumeId};
use shoal_wire::identity::SecretKey;
use shoal_wire::session::{Endpoint, SessionLimits};
use shoal_wire::trust::MemberKeys;

use super::*;
use crate::metrics::VolumeMetrics;
use crate::net::{AddressBook, Dialer, TrustRoot};
use crate::ring::mailbox;

const HEAD: HeadKey = 7;
const VOLUME: VolumeId = VolumeId(1);
const SIZE_BYTES: u64 = 1 << 20;
/// Nothing here takes so long, unless nobody is woken for it.
const LONG: Duration = Duration::from_secs(5);

type Answer = Receiver<Result<LoadReport, LoadError>>;

/// With a head that was not granted yet: it keeps what it is asked.
fn thread() -> IoThread {
    let (sender, inbox) = mailbox().unwrap();
    let (pool, keys) = (BufferPool::new(1 << 20), MemberKeys::new([]));
    let identity = SecretKey::generate().unwrap();
    let endpoint = Endpoint::new(&identity, keys.clone(), SessionLimits::default());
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
    });
    let config = HeadConfig {
        volume: VOLUME,
        lineage: LineageId(1),
        layer: LayerId(1),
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

/// Two requests in flight.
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
    Export { name, description, size: SIZE_BYTES, blocks, read_only: false }
}

/// The device of the kernel's nbd client, or an ordinary client; its other end.
fn connect(thread: &mut IoThread, is_kernel: bool) -> UnixStream {
    let (theirs, ours) = UnixStream::pair().unwrap();
    let connection = Connection::for_kernel(export(), Limits::default(), BufferPool::new(1 << 20));
    let (requests, socket) = (Vec::new(), ours.into());
    let client = MovedClient { head: HEAD, socket, connection, requests, is_kernel, token: None };
    thread.on_message(IoMessage::AdoptNbd(Box::new(client)));
    theirs
}

/// What the thread does until something has completed, and about that.
fn turn(thread: &mut IoThread) {
    thread.settle();
    let mut done = Vec::new();
    thread.reactor.wait(Some(LONG), &mut done).unwrap();
    assert!(!done.is_empty(), "nothing happens any more");
    for Completion { tag, result } in done {
        thread.on_completion(tag, result);
    }
    thread.settle();
}

/// What the head is to be asked next.
fn to_ask(thread: &IoThread) -> Vec<u64> {
    let ask = |action: &FrontAction| match action {
        FrontAction::Ask { op_id, .. } => *op_id,
        FrontAction::Move { .. } => panic!("nobody moves"),
    };
    thread.actions.iter().map(ask).collect()
}

fn ops_of_head(thread: &IoThread) -> u32 {
    thread.hosts.get(HEAD).unwrap().head.status().ops_in_flight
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
    let ops = to_ask(&thread);
    thread.take_actions();
    assert_eq!(ops_of_head(&thread), 2);
    // The next one is made up already when the client comes.
    thread.complete(ops[0], Ok(ClientReply::Written));
    assert_eq!(to_ask(&thread).len(), 1);
    let _client = connect(&mut thread, true);
    thread.take_actions();
    assert_eq!((ops_of_head(&thread), answer.try_recv().is_err()), (2, true));
    thread.complete(ops[1], Ok(ClientReply::Written));
    assert_eq!(answer.try_recv().unwrap(), Err(LoadError::InUse));
    assert!(thread.actions.is_empty());
}

#[test]
fn a_head_may_go_while_a_load_has_another_request_for_it() {
    let mut thread = thread();
    let answer = start(&mut thread, true);
    let op_id = to_ask(&thread)[0];
    thread.take_actions();
    let (result, trace) = (Ok(ClientReply::Written), OpTrace::default());
    thread.hosts.commands.push_back((HEAD, HeadCommand::Complete { op_id, result, trace }));
    thread.on_message(IoMessage::RemoveHead { key: HEAD });
    assert_eq!(answer.try_recv().unwrap(), Err(LoadError::Failed(ClientError::Closed)));
    assert_eq!(to_ask(&thread).len(), 1, "nobody is there to be asked");
    thread.take_actions();
    assert!(thread.actions.is_empty());
}

#[test]
fn what_waits_in_a_head_when_it_goes_gets_no_answer_unless_its_export_ended() {
    let [error, nothing] = [&108u32.to_be_bytes()[..], &[]];
    assert_eq!(answers_when_a_head_goes(false), [nothing, nothing], "they ask again");
    assert_eq!(answers_when_a_head_goes(true), [error, nothing], "ESHUTDOWN");
}

/// The error codes that an ordinary client and the kernel's get for a read.
fn answers_when_a_head_goes(is_taken_over: bool) -> [Vec<u8>; 2] {
    let mut thread = thread();
    let mut clients = [false, true].map(|is_kernel| connect(&mut thread, is_kernel));
    // u32 magic, u16 flags, u16 type (read), u64 cookie, u64 offset, u32 length
    let mut read = [0; 28];
    read[..8].copy_from_slice(&[0x25, 0x60, 0x95, 0x13, 0, 0, 0, 0]);
    read[24..].copy_from_slice(&4096u32.to_be_bytes());
    clients.iter_mut().for_each(|client| client.write_all(&read).unwrap());
    while ops_of_head(&thread) < 2 {
        turn(&mut thread);
    }
    if is_taken_over {
        thread.on_message(IoMessage::CloseClients { key: HEAD });
    }
    thread.on_message(IoMessage::RemoveHead { key: HEAD });
    while thread.nbd.has_clients(HEAD) {
        turn(&mut thread);
    }
    clients.map(|mut client| {
        let mut answer = Vec::new();
        client.read_to_end(&mut answer).unwrap();
        answer.into_iter().skip(4).take(4).collect()
    })
}

#[test]
fn a_slow_request_is_told_under_the_name_that_its_volume_has_now() {
    let mut thread = thread();
    thread.on_message(IoMessage::Rename { key: HEAD, name: "b".to_owned() });
    let (read, trace) =
        (Completed { kind: OpKind::Read, offset: 0, length: 4096 }, OpTrace::default());
    thread.hosts.get(HEAD).unwrap().measure(&read, false, &trace, 3_600_000_000, &thread.slow);
    assert_eq!(thread.slow.slowest(1)[0].volume, "b");
}

#[test]
fn a_head_that_waits_is_woken_each_time_and_one_that_is_gone_is_not() {
    let mut thread = thread();
    assert_eq!(thread.hosts.next_deadline_us(), None);
    let _answer = start(&mut thread, false);
    thread.take_actions();
    let (mut now_us, hosts) = (thread.now_us, &mut thread.hosts);
    for _ in 0..3 {
        let due_us = hosts.next_deadline_us().expect("requests wait");
        assert!(due_us > now_us);
        assert_eq!(hosts.get(HEAD).unwrap().head.next_deadline_us(), Some(due_us));
        now_us = due_us;
        hosts.tick(now_us);
    }
    hosts.remove(HEAD);
    hosts.tick(u64::MAX);
    assert_eq!(hosts.next_deadline_us(), None);
}
