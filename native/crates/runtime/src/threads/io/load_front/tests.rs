//! Tests of the load generator, in which the test acts as the head.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};

use super::*;

const HEAD: HeadKey = 7;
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

#[derive(Default)]
struct Fixture {
    front: LoadFront,
    actions: Vec<FrontAction>,
    is_cancelled: Arc<AtomicBool>,
}

impl Fixture {
    fn start(&mut self, load: Load, has_head: bool) -> Receiver<Answer> {
        let (sender, answer) = channel();
        let done = move |result| sender.send(result).unwrap();
        let request = LoadRequest::new(HEAD, load, self.is_cancelled.clone(), done);
        self.front.start(request, has_head, 0, &mut self.actions);
        answer
    }

    /// Drains the submitted operations, as (operation ID, offset, length).
    fn submitted(&mut self) -> Vec<(u64, u64, u64)> {
        let submitted = self.actions.drain(..).map(|action| match action {
            FrontAction::Submit { head: HEAD, op_id, op: ClientOp::Read { offset, len } } => {
                (op_id, offset, u64::from(len))
            }
            FrontAction::Submit { head: HEAD, op_id, op: ClientOp::Write { offset, data } } => {
                (op_id, offset, data.len() as u64)
            }
            _ => panic!("expected a read or a write"),
        });
        submitted.collect()
    }

    fn complete(&mut self, op_id: u64, result: Result<ClientReply, ClientError>, now_us: u64) {
        self.front.complete(op_id, result, now_us, &mut self.actions);
    }
}

#[test]
fn the_queue_depth_is_maintained_until_the_time_is_up() {
    let mut fixture = Fixture::default();
    let answer = fixture.start(LOAD, true);
    for round in 1..=10 {
        let submitted = fixture.submitted();
        assert_eq!(submitted.len(), 4, "round {round}");
        for (op_id, offset, len) in submitted {
            assert!(LoadFront::owns(op_id) && offset % 4096 == 0 && offset + len <= 10 * 4096);
            assert!(answer.try_recv().is_err());
            fixture.complete(op_id, Ok(ClientReply::Read(vec![])), round * SECOND_US / 10);
        }
    }
    let took_us = SECOND_US / 10;
    let report = answer.try_recv().unwrap().unwrap();
    assert_eq!((report.requests, report.elapsed_us), (40, SECOND_US));
    assert_eq!((report.p50_us, report.max_us), (took_us, took_us));
    assert!(fixture.submitted().is_empty() && fixture.front.next_deadline_us().is_none());
}

#[test]
fn a_sequential_load_wraps_around_at_the_end_of_the_volume() {
    let mut fixture = Fixture::default();
    let _answer = fixture.start(Load { writes: true, is_random: false, depth: 12, ..LOAD }, true);
    let offsets: Vec<u64> =
        fixture.submitted().iter().map(|(_, offset, _)| offset / 4096).collect();
    assert_eq!(offsets, [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 0, 1]);
}

#[test]
fn the_first_failure_ends_the_load_once_the_other_requests_complete() {
    let mut fixture = Fixture::default();
    let answer = fixture.start(LOAD, true);
    let submitted = fixture.submitted();
    fixture.complete(submitted[0].0, Err(ClientError::NoSpace), 10);
    for (op_id, ..) in &submitted[1..] {
        assert!(answer.try_recv().is_err());
        fixture.complete(*op_id, Ok(ClientReply::Written), 20);
    }
    assert_eq!(answer.try_recv().unwrap(), Err(LoadError::Failed(ClientError::NoSpace)));
    assert!(fixture.submitted().is_empty());
}

#[test]
fn a_load_on_an_unresponsive_head_times_out() {
    let mut fixture = Fixture::default();
    let answer = fixture.start(LOAD, true);
    let submitted = fixture.submitted();
    let due_us = fixture.front.next_deadline_us().unwrap();
    fixture.front.tick(due_us - 1);
    assert!(answer.try_recv().is_err());
    fixture.front.tick(due_us);
    assert_eq!(answer.try_recv().unwrap(), Err(LoadError::Unanswered(4)));
    assert_eq!(fixture.front.next_deadline_us(), None);
    // Late completions are discarded, but a new load must wait for them.
    assert_eq!(fixture.start(LOAD, true).try_recv().unwrap(), Err(LoadError::Busy));
    for (op_id, ..) in submitted {
        fixture.complete(op_id, Ok(ClientReply::Read(vec![])), due_us + 1);
    }
    let next = fixture.start(LOAD, true);
    assert_eq!((fixture.submitted().len(), next.try_recv().is_err()), (4, true));
}

#[test]
fn a_load_ends_when_its_requester_disconnects() {
    let mut fixture = Fixture::default();
    let answer = fixture.start(LOAD, true);
    fixture.is_cancelled.store(true, Ordering::Relaxed);
    for (op_id, ..) in fixture.submitted() {
        assert!(answer.try_recv().is_err());
        fixture.complete(op_id, Ok(ClientReply::Written), 10);
    }
    assert!(answer.try_recv().is_ok() && fixture.submitted().is_empty());
}

#[test]
fn operations_of_an_earlier_load_do_not_affect_the_next() {
    let mut fixture = Fixture::default();
    let _answer = fixture.start(LOAD, true);
    let old = fixture.submitted();
    fixture.front.head_removed(HEAD, 5);
    let answer = fixture.start(LOAD, true);
    for (op_id, ..) in old {
        assert!(fixture.front.is_obsolete(op_id));
        fixture.complete(op_id, Err(ClientError::Closed), 10);
    }
    let submitted = fixture.submitted();
    assert!(
        submitted.len() == 4
            && submitted.iter().all(|(op_id, ..)| !fixture.front.is_obsolete(*op_id))
    );
    assert!(answer.try_recv().is_err());
}

#[test]
fn a_load_ends_when_its_head_is_removed() {
    let mut fixture = Fixture::default();
    let closed = Err(LoadError::Failed(ClientError::Closed));
    assert_eq!(fixture.start(LOAD, false).try_recv().unwrap(), closed);
    let answer = fixture.start(LOAD, true);
    fixture.front.head_removed(HEAD + 1, 5);
    assert!(answer.try_recv().is_err());
    fixture.front.head_removed(HEAD, 5);
    assert_eq!(answer.try_recv().unwrap(), closed);
    let _next = fixture.start(LOAD, true);
    assert_eq!(fixture.submitted().len(), 8);
}
