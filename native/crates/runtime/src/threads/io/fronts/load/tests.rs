//! Tests of the load generator. Most of them act as the port; the others use a whole I/O thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};

use shoal_engine::client::ClientReply;

use super::*;
use crate::threads::io::IoMessage;
use crate::threads::io::fronts::tests::memory::MemoryClient;
use crate::threads::io::fronts::tests::{Host, PORT};
use crate::threads::io::tests::rig::{BLOCK, Rig, Route, VOLUME_BLOCKS};
use crate::threads::io::tests::suite::{Outcome, TestClient, front_end_suite};

const SECOND_US: u64 = 1_000_000;
const LOAD: Load = Load {
    writes: false,
    is_random: true,
    block_bytes: 4096,
    depth: 4,
    seconds: 1,
    size_bytes: 10 * 4096 + 512,
};

type Answer = Result<LoadReport, LoadError>;

/// A load for a [`Rig`] that runs until it is ended.
const ENDLESS: Load = Load { depth: 2, seconds: 3_600, size_bytes: VOLUME_BLOCKS * BLOCK, ..LOAD };

fn request(
    port: PortKey,
    load: Load,
    is_cancelled: Arc<AtomicBool>,
) -> (LoadRequest, Receiver<Answer>) {
    let (sender, answer) = channel();
    let done = move |result| sender.send(result).unwrap();
    (LoadRequest::new(port, load, is_cancelled, done), answer)
}

fn start_on(rig: &mut Rig, port: PortKey, load: Load) -> Receiver<Answer> {
    let (request, answer) = request(port, load, Arc::default());
    rig.send(IoMessage::Front(start(request)));
    answer
}

/// Runs each write as a load of a single request, which begins at the start of the volume.
struct LoadClient {
    port: PortKey,
    answer: Option<Receiver<Answer>>,
}

impl TestClient for LoadClient {
    const IS_USER: bool = false;

    fn connect(rig: &mut Rig) -> Self {
        Self { port: rig.port, answer: None }
    }

    fn start_write(&mut self, rig: &mut Rig, block: u64) {
        let size_bytes = (block + 1) * BLOCK;
        let block_bytes = size_bytes as u32;
        let load = Load { writes: true, block_bytes, depth: 1, seconds: 0, size_bytes, ..LOAD };
        self.answer = Some(start_on(rig, self.port, load));
    }

    fn outcome(&mut self, _rig: &mut Rig) -> Outcome {
        match self.answer.as_ref().unwrap().try_recv() {
            Err(_) => Outcome::Pending,
            Ok(Ok(_)) => Outcome::Done,
            Ok(Err(LoadError::Failed(ClientError::Closed))) => Outcome::Disconnected,
            Ok(Err(LoadError::Failed(_))) => Outcome::Failed,
            Ok(Err(other)) => panic!("unexpected error: {other}"),
        }
    }
}

front_end_suite!(suite, LoadClient);

#[test]
fn a_volume_in_use_can_be_read() {
    let mut rig = Rig::new(Route::Head);
    MemoryClient::connect(&mut rig);
    let port = rig.port;
    let answer = start_on(&mut rig, port, ENDLESS);
    rig.run();
    assert_eq!(rig.report().status.ops_in_flight, 2);
    assert!(answer.try_recv().is_err());
}

/// Returns a rig in which a write load has one request at the store, and another one queued.
fn rig_with_queued_write() -> (Rig, Receiver<Answer>) {
    let mut rig = Rig::new(Route::Head);
    let port = rig.port;
    rig.hold_writes();
    let answer = start_on(&mut rig, port, Load { writes: true, is_random: false, ..ENDLESS });
    rig.run();
    assert_eq!(rig.writes.len(), 2);
    rig.acknowledge_one_write();
    (rig, answer)
}

#[test]
fn no_write_of_a_load_reaches_the_port_once_there_is_a_user() {
    let (mut rig, answer) = rig_with_queued_write();
    MemoryClient::connect(&mut rig);
    rig.run();
    assert!(answer.try_recv().is_err(), "a write is still in flight");
    rig.release_writes();
    assert_eq!(answer.try_recv().unwrap(), Err(LoadError::InUse));
    assert_eq!(rig.writes.len(), 2);
}

#[test]
fn a_port_can_be_removed_while_a_load_has_a_request_queued() {
    let (mut rig, answer) = rig_with_queued_write();
    rig.remove();
    assert_eq!(answer.try_recv().unwrap(), Err(LoadError::Failed(ClientError::Closed)));
    rig.release_writes();
}

struct Fixture {
    front: LoadFront,
    host: Host,
    is_cancelled: Arc<AtomicBool>,
}

impl Fixture {
    fn new() -> Self {
        Self { front: LoadFront::default(), host: Host::new(), is_cancelled: Arc::default() }
    }

    fn start(&mut self, load: Load, port: PortKey) -> Receiver<Answer> {
        let (request, answer) = request(port, load, self.is_cancelled.clone());
        self.front.start(request, &mut self.host.io());
        answer
    }

    /// Drains the submitted operations, as (key, offset, length).
    fn submitted(&mut self) -> Vec<(u64, u64, u64)> {
        let requests = self.host.requests.drain(..);
        let ops = requests.map(|one| (one.id.key(), one.op.into_op()));
        ops.map(|(key, op)| (key, op.range().start, op.data_bytes())).collect()
    }

    fn complete(&mut self, key: u64, result: OpResult, now_us: u64) {
        self.front.complete(key, result, now_us, &mut self.host.io());
    }

    fn flush(&mut self, now_us: u64) -> Option<u64> {
        self.host.now_us = now_us;
        self.front.flush(&mut self.host.io())
    }

    fn remove_port(&mut self, port: PortKey) {
        self.front.on_change(VolumeChange::Removed { port }, &mut self.host.io());
    }
}

#[test]
fn the_queue_depth_is_maintained_until_the_time_is_up() {
    let mut fixture = Fixture::new();
    let answer = fixture.start(LOAD, PORT);
    for round in 1..=10 {
        let submitted = fixture.submitted();
        assert_eq!(submitted.len(), 4, "round {round}");
        for (key, offset, len) in submitted {
            assert!(offset % 4096 == 0 && offset + len <= 10 * 4096);
            assert!(answer.try_recv().is_err());
            fixture.complete(key, Ok(ClientReply::Read(vec![])), round * SECOND_US / 10);
        }
    }
    let took_us = SECOND_US / 10;
    let report = answer.try_recv().unwrap().unwrap();
    assert_eq!((report.requests, report.elapsed_us), (40, SECOND_US));
    assert_eq!((report.p50_us, report.max_us), (took_us, took_us));
    assert!(fixture.submitted().is_empty() && fixture.flush(0).is_none());
}

#[test]
fn a_sequential_load_wraps_around_at_the_end_of_the_volume() {
    let mut fixture = Fixture::new();
    let _answer = fixture.start(Load { writes: true, is_random: false, depth: 12, ..LOAD }, PORT);
    let offsets: Vec<u64> =
        fixture.submitted().iter().map(|(_, offset, _)| offset / 4096).collect();
    assert_eq!(offsets, [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 0, 1]);
}

#[test]
fn the_first_failure_ends_the_load_once_the_other_requests_complete() {
    let mut fixture = Fixture::new();
    let answer = fixture.start(LOAD, PORT);
    let submitted = fixture.submitted();
    fixture.complete(submitted[0].0, Err(ClientError::NoSpace), 10);
    for (key, ..) in &submitted[1..] {
        assert!(answer.try_recv().is_err());
        fixture.complete(*key, Ok(ClientReply::Written), 20);
    }
    assert_eq!(answer.try_recv().unwrap(), Err(LoadError::Failed(ClientError::NoSpace)));
    assert!(fixture.submitted().is_empty());
}

#[test]
fn a_load_on_an_unresponsive_head_times_out() {
    let mut fixture = Fixture::new();
    let answer = fixture.start(LOAD, PORT);
    let submitted = fixture.submitted();
    let due_us = fixture.flush(0).unwrap();
    assert_eq!(fixture.flush(due_us - 1), Some(due_us));
    assert!(answer.try_recv().is_err());
    assert_eq!(fixture.flush(due_us), None);
    assert_eq!(answer.try_recv().unwrap(), Err(LoadError::Unanswered(4)));
    assert_eq!(fixture.flush(due_us), None);
    // Late completions are discarded, but a new load must wait for them.
    assert_eq!(fixture.start(LOAD, PORT).try_recv().unwrap(), Err(LoadError::Busy));
    for (key, ..) in submitted {
        fixture.complete(key, Ok(ClientReply::Read(vec![])), due_us + 1);
    }
    let next = fixture.start(LOAD, PORT);
    assert_eq!((fixture.submitted().len(), next.try_recv().is_err()), (4, true));
}

#[test]
fn a_load_ends_when_its_requester_disconnects() {
    let mut fixture = Fixture::new();
    let answer = fixture.start(LOAD, PORT);
    fixture.is_cancelled.store(true, Ordering::Relaxed);
    for (key, ..) in fixture.submitted() {
        assert!(answer.try_recv().is_err());
        fixture.complete(key, Ok(ClientReply::Written), 10);
    }
    assert!(answer.try_recv().is_ok() && fixture.submitted().is_empty());
}

#[test]
fn operations_of_an_earlier_load_do_not_affect_the_next() {
    let mut fixture = Fixture::new();
    let _answer = fixture.start(LOAD, PORT);
    let old = fixture.submitted();
    fixture.remove_port(PORT);
    let answer = fixture.start(LOAD, PORT);
    for (key, ..) in old {
        fixture.complete(key, Err(ClientError::Closed), 10);
    }
    assert_eq!(fixture.submitted().len(), 4);
    assert!(answer.try_recv().is_err());
}

#[test]
fn a_load_ends_when_its_port_is_removed() {
    let mut fixture = Fixture::new();
    let closed = Err(LoadError::Failed(ClientError::Closed));
    assert_eq!(fixture.start(LOAD, PortKey(8)).try_recv().unwrap(), closed);
    let answer = fixture.start(LOAD, PORT);
    fixture.remove_port(PortKey(8));
    assert!(answer.try_recv().is_err());
    fixture.remove_port(PORT);
    assert_eq!(answer.try_recv().unwrap(), closed);
    let _next = fixture.start(LOAD, PORT);
    assert_eq!(fixture.submitted().len(), 4, "those of the first load were withdrawn");
}
