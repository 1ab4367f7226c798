//! Tests that the trace of a slow request names the disk that delayed it.

use shoal_engine::head::*;
use shoal_types::*;

use super::harness::*;

const SECOND_US: u64 = 1_000_000;

/// The other members reply at once, and again after the view change. They reply last, but did not
/// cause the delay.
#[test]
fn a_write_is_attributed_to_the_member_that_never_replied() {
    let mut bench = Bench::active(ReadMode::Lease);
    bench.write(1, 0, 7);
    bench.answer_of(|disk, request| if disk == C { None } else { written(request) });
    bench.later(2 * SECOND_US);
    bench.event(HeadEvent::View(view(2, &[A, B], None)));
    bench.answer_all(written);
    let [trace] = bench.traces[..] else { panic!("one write") };
    assert_eq!((trace.waited_disk, trace.waited_us), (C, 2 * SECOND_US));
    assert_ne!(trace.last_disk, C);
}

#[test]
fn a_read_is_attributed_to_the_stalled_replica() {
    let mut bench = Bench::active(ReadMode::Lease);
    bench.event(HeadEvent::Lease { valid_until_us: 99 * SECOND_US });
    bench.request(1, ClientOp::Read { offset: 0, len: 4096 });
    let [slow] = bench.sent_to()[..] else { panic!("one replica is read") };
    bench.later(SECOND_US);
    let read = |disk, _: &Request| {
        (disk != slow).then(|| Reply::Blocks { blocks: vec![BlockState::Absent] })
    };
    bench.answer_of(read);
    let [trace] = bench.traces[..] else { panic!("one read") };
    assert_eq!((trace.waited_disk, trace.waited_us), (slow, SECOND_US));
}

#[test]
fn a_read_is_attributed_to_the_member_that_did_not_confirm() {
    let mut bench = Bench::active(ReadMode::Confirmed);
    bench.event(HeadEvent::Lease { valid_until_us: 0 });
    bench.request(1, ClientOp::Read { offset: 0, len: 4096 });
    let answer = |request: &Request| match request {
        Request::Confirm { .. } => Some(Reply::Confirmed),
        _ => Some(Reply::Blocks { blocks: vec![BlockState::Absent] }),
    };
    bench.answer_of(|disk, request| if disk == C { None } else { answer(request) });
    for _ in 0..20 {
        bench.later(100_000);
        bench.answer_of(|disk, request| if disk == C { None } else { answer(request) });
    }
    assert!(bench.traces.is_empty(), "C is in sync");
    bench.answer_all(answer);
    bench.event(HeadEvent::View(view(2, &[A, B], None)));
    bench.later(100_000);
    bench.answer_all(answer);
    let [trace] = bench.traces[..] else { panic!("one read") };
    assert_eq!(trace.waited_disk, C);
    assert!(trace.waited_us >= 100_000);
}
