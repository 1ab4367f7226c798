//! A load with a head that the test plays.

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
struct Bench {
    front: LoadFront,
    actions: Vec<FrontAction>,
    is_forsaken: Arc<AtomicBool>,
}

impl Bench {
    fn start(&mut self, load: Load, has_head: bool) -> Receiver<Answer> {
        let (sender, answer) = channel();
        let done = move |result| sender.send(result).unwrap();
        let order = LoadRequest::new(HEAD, load, self.is_forsaken.clone(), done);
        self.front.start(order, has_head, 0, &mut self.actions);
        answer
    }

    /// What the head was asked for, as (operation, offset, length).
    fn asked(&mut self) -> Vec<(u64, u64, u64)> {
        let asked = self.actions.drain(..).map(|action| match action {
            FrontAction::Ask { head: HEAD, op_id, op: ClientOp::Read { offset, len } } => {
                (op_id, offset, u64::from(len))
            }
            FrontAction::Ask { head: HEAD, op_id, op: ClientOp::Write { offset, data } } => {
                (op_id, offset, data.len() as u64)
            }
            _ => panic!("it was to read or write"),
        });
        asked.collect()
    }

    fn complete(&mut self, op_id: u64, result: Result<ClientReply, ClientError>, now_us: u64) {
        self.front.complete(op_id, result, now_us, &mut self.actions);
    }
}

#[test]
fn as_many_requests_as_asked_for_are_in_flight_until_the_time_is_over() {
    let mut bench = Bench::default();
    let answer = bench.start(LOAD, true);
    for turn in 1..=10 {
        let asked = bench.asked();
        assert_eq!(asked.len(), 4, "turn {turn}");
        for (op_id, offset, len) in asked {
            assert!(LoadFront::owns(op_id) && offset % 4096 == 0 && offset + len <= 10 * 4096);
            assert!(answer.try_recv().is_err());
            bench.complete(op_id, Ok(ClientReply::Read(vec![])), turn * SECOND_US / 10);
        }
    }
    let took_us = SECOND_US / 10;
    let report = answer.try_recv().unwrap().unwrap();
    assert_eq!((report.requests, report.elapsed_us), (40, SECOND_US));
    assert_eq!((report.p50_us, report.max_us), (took_us, took_us));
    assert!(bench.asked().is_empty() && bench.front.next_deadline_us().is_none());
}

#[test]
fn in_order_it_begins_anew_at_the_end_of_the_volume() {
    let mut bench = Bench::default();
    let _answer = bench.start(Load { writes: true, is_random: false, depth: 12, ..LOAD }, true);
    let offsets: Vec<u64> = bench.asked().iter().map(|(_, offset, _)| offset / 4096).collect();
    assert_eq!(offsets, [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 0, 1]);
}

#[test]
fn the_first_failure_ends_it_when_the_others_are_back() {
    let mut bench = Bench::default();
    let answer = bench.start(LOAD, true);
    let asked = bench.asked();
    bench.complete(asked[0].0, Err(ClientError::NoSpace), 10);
    for (op_id, ..) in &asked[1..] {
        assert!(answer.try_recv().is_err());
        bench.complete(*op_id, Ok(ClientReply::Written), 20);
    }
    assert_eq!(answer.try_recv().unwrap(), Err(LoadError::Failed(ClientError::NoSpace)));
    assert!(bench.asked().is_empty());
}

#[test]
fn a_head_that_does_not_answer_is_not_waited_for() {
    let mut bench = Bench::default();
    let answer = bench.start(LOAD, true);
    let asked = bench.asked();
    let due_us = bench.front.next_deadline_us().unwrap();
    bench.front.tick(due_us - 1);
    assert!(answer.try_recv().is_err());
    bench.front.tick(due_us);
    assert_eq!(answer.try_recv().unwrap(), Err(LoadError::Unanswered(4)));
    assert_eq!(bench.front.next_deadline_us(), None);
    // What it answers after all belongs to nobody, but a new load waits for it.
    assert_eq!(bench.start(LOAD, true).try_recv().unwrap(), Err(LoadError::Busy));
    for (op_id, ..) in asked {
        bench.complete(op_id, Ok(ClientReply::Read(vec![])), due_us + 1);
    }
    let next = bench.start(LOAD, true);
    assert_eq!((bench.asked().len(), next.try_recv().is_err()), (4, true));
}

#[test]
fn it_ends_when_whoever_asked_has_gone() {
    let mut bench = Bench::default();
    let answer = bench.start(LOAD, true);
    bench.is_forsaken.store(true, Ordering::Relaxed);
    for (op_id, ..) in bench.asked() {
        assert!(answer.try_recv().is_err());
        bench.complete(op_id, Ok(ClientReply::Written), 10);
    }
    assert!(answer.try_recv().is_ok() && bench.asked().is_empty());
}

#[test]
fn what_is_left_of_one_does_not_count_for_the_next() {
    let mut bench = Bench::default();
    let _answer = bench.start(LOAD, true);
    let old = bench.asked();
    bench.front.head_gone(HEAD, 5);
    let answer = bench.start(LOAD, true);
    for (op_id, ..) in old {
        assert!(bench.front.is_void(op_id));
        bench.complete(op_id, Err(ClientError::Closed), 10);
    }
    let asked = bench.asked();
    assert!(asked.len() == 4 && asked.iter().all(|(op_id, ..)| !bench.front.is_void(*op_id)));
    assert!(answer.try_recv().is_err());
}

#[test]
fn it_ends_with_its_head() {
    let mut bench = Bench::default();
    let closed = Err(LoadError::Failed(ClientError::Closed));
    assert_eq!(bench.start(LOAD, false).try_recv().unwrap(), closed);
    let answer = bench.start(LOAD, true);
    bench.front.head_gone(HEAD + 1, 5);
    assert!(answer.try_recv().is_err());
    bench.front.head_gone(HEAD, 5);
    assert_eq!(answer.try_recv().unwrap(), closed);
    let _next = bench.start(LOAD, true);
    assert_eq!(bench.asked().len(), 8);
}
