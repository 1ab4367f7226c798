//! Tests that the trace of a slow request names the disk that delayed it.

use shoal_engine::head::*;
use shoal_types::*;

use super::harness::*;

const SECOND_US: u64 = 1_000_000;

/// The other members reply at once, and again after the view change. They reply last, but did not
/// cause the delay.
#[test]
fn a_write_is_attributed_to_the_member_that_never_replied() {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.write(1, 0, 7);
    harness.answer_by_disk(|disk, request| if disk == C { None } else { written(request) });
    harness.advance(2 * SECOND_US);
    harness.event(HeadEvent::View(view(2, &[A, B], None)));
    harness.answer_all(written);
    let [trace] = harness.traces[..] else { panic!("one write") };
    assert_eq!((trace.waited_disk, trace.waited_us), (C, 2 * SECOND_US));
    assert_ne!(trace.last_disk, C);
}

#[test]
fn a_read_is_attributed_to_the_stalled_replica() {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.event(HeadEvent::Lease { valid_until_us: 99 * SECOND_US });
    harness.request(1, ClientOp::Read { offset: 0, len: 4096 });
    let [slow] = harness.sent_to()[..] else { panic!("one replica is read") };
    harness.advance(SECOND_US);
    let read = |disk, _: &Request| {
        (disk != slow).then(|| Reply::Blocks { blocks: vec![BlockState::Absent] })
    };
    harness.answer_by_disk(read);
    let [trace] = harness.traces[..] else { panic!("one read") };
    assert_eq!((trace.waited_disk, trace.waited_us), (slow, SECOND_US));
}

#[test]
fn a_read_is_attributed_to_the_member_that_did_not_confirm() {
    let mut harness = Harness::active(ReadMode::Confirmed);
    harness.event(HeadEvent::Lease { valid_until_us: 0 });
    harness.request(1, ClientOp::Read { offset: 0, len: 4096 });
    let answer = |request: &Request| match request {
        Request::Confirm { .. } => Some(Reply::Confirmed),
        _ => Some(Reply::Blocks { blocks: vec![BlockState::Absent] }),
    };
    harness.answer_by_disk(|disk, request| if disk == C { None } else { answer(request) });
    for _ in 0..20 {
        harness.advance(100_000);
        harness.answer_by_disk(|disk, request| if disk == C { None } else { answer(request) });
    }
    assert!(harness.traces.is_empty(), "C is in sync");
    harness.answer_all(answer);
    harness.event(HeadEvent::View(view(2, &[A, B], None)));
    harness.advance(100_000);
    harness.answer_all(answer);
    let [trace] = harness.traces[..] else { panic!("one read") };
    assert_eq!(trace.waited_disk, C);
    assert!(trace.waited_us >= 100_000);
}
