//! Whom a head reports for its silence, and when.

use shoal_engine::head::*;
use shoal_types::{BlockState, Reply, Request};

use super::common::*;

/// When C is reported first, and why, if it answers one write each 100 ms until `until_us`, and then nothing.
fn complaint(until_us: u64, keeps_one: bool) -> Option<(u64, ReportReason)> {
    let mut bench = Bench::active(ReadMode::Lease);
    for block in 0..60 {
        bench.write(block + 1, block, 1);
    }
    bench.answer_of(|disk, request| if disk == C { None } else { written(request) });
    let (mut line, mut blocks) = (std::mem::take(&mut bench.sent), 60..);
    if keeps_one {
        line.remove(0);
    }
    while bench.now_us < 60_000_000 {
        bench.later(100_000);
        if bench.now_us <= until_us {
            let (disk, request_id, request) = line.remove(0);
            let reply = written(&request).unwrap();
            bench.event(HeadEvent::Reply { disk, request_id, reply });
            let block = blocks.next().unwrap();
            bench.write(block + 1, block % 60, 1);
            bench.answer_of(|disk, request| if disk == C { None } else { written(request) });
            line.append(&mut bench.sent);
        }
        let reason = bench.other.iter().find_map(|command| match command {
            HeadCommand::ReportUnreachable { disk, reason } => Some((*disk, *reason)),
            _ => None,
        });
        if let Some((disk, reason)) = reason {
            assert_eq!(disk, C);
            return Some((bench.now_us, reason));
        }
    }
    None
}

/// Its 60 writes take six seconds each, as behind a slow network.
#[test]
fn a_member_with_a_long_line_is_reported_when_it_falls_silent_and_not_before() {
    let patience_us = config().timing.report_after_us;
    assert_eq!(complaint(u64::MAX, false), None);
    let (at_us, reason) = complaint(20_000_000, false).unwrap();
    assert_eq!(reason, ReportReason::Slow);
    let silent_us = at_us - 20_000_000;
    assert!((patience_us - 100_000..=patience_us + 100_000).contains(&silent_us), "{silent_us}");
    let (at_us, reason) = complaint(u64::MAX, true).unwrap();
    assert_eq!(reason, ReportReason::Overdue);
    assert!((20 * patience_us..21 * patience_us).contains(&at_us), "{at_us}");
}

/// Other heads on this peer hear of it: that it is slow is not passed on then, that a write is overdue is.
#[test]
fn a_write_that_a_silent_member_leaves_waiting_is_overdue() {
    let patience_us = config().timing.report_after_us;
    let mut bench = Bench::active(ReadMode::Lease);
    bench.write(1, 0, 1);
    bench.answer_of(|disk, request| if disk == C { None } else { written(request) });
    let (mut reasons, mut younger) = (vec![], vec![(3, 18), (2, 17)]);
    while bench.now_us < 21 * patience_us {
        if younger.last().is_some_and(|(_, at)| bench.now_us >= at * patience_us) {
            let (op_id, _) = younger.pop().unwrap();
            bench.write(op_id, op_id, 1);
        }
        bench.later(100_000);
        reasons.extend(std::mem::take(&mut bench.other).into_iter().filter_map(|c| match c {
            HeadCommand::ReportUnreachable { disk: C, reason } => Some(reason),
            _ => None,
        }));
    }
    assert_eq!(reasons.first(), Some(&ReportReason::Slow));
    assert_eq!(reasons.last(), Some(&ReportReason::Overdue));
}

#[test]
fn after_one_read_that_waited_the_next_ones_go_elsewhere_at_once() {
    let timing = config().timing;
    let mut bench = Bench::active(ReadMode::Lease);
    let asked_for = |bench: &mut Bench, op_id| {
        bench.sent.clear();
        let op = ClientOp::Read { offset: 0, len: 4096 };
        bench.event(HeadEvent::Request { op_id, op });
        bench.sent.retain(|(.., request)| matches!(request, Request::Read { .. }));
        bench.sent_to()
    };
    let answer = |bench: &mut Bench| {
        let blocks = || Reply::Blocks { blocks: vec![BlockState::Absent] };
        bench.answer_of(|disk, _| (disk != B).then(blocks));
    };
    assert_eq!(asked_for(&mut bench, 1), [B], "the local copy");
    bench.later(timing.read_retry_us);
    answer(&mut bench);
    assert_eq!(asked_for(&mut bench, 2), [A]);
    answer(&mut bench);
    bench.later(timing.report_after_us);
    assert_eq!(asked_for(&mut bench, 3), [B], "it is tried again");
}
