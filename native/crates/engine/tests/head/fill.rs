//! Tests of a head whose volume is being filled by a restore.

use std::ops::Range;

use bytes::Bytes;
use shoal_engine::head::*;
use shoal_engine::mutants::{Mutant, enable};

use super::harness::*;

const BLOCK: u64 = 4096;
const ATTEMPT: u64 = 7;
const FILL: u64 = 100;

fn bytes_of(blocks: Range<u64>) -> Vec<Range<u64>> {
    let range = blocks.start * BLOCK..blocks.end * BLOCK;
    (!range.is_empty()).then_some(range).into_iter().collect()
}

fn order(missing: Range<u64>) -> FillOrder {
    FillOrder { missing: bytes_of(missing), attempt: Some(ATTEMPT), ..FillOrder::default() }
}

fn chain(order: FillOrder) -> Chain {
    Chain { fill: Some(Box::new(order)), ..Chain::flat(LAYER) }
}

fn waiting_head(order: FillOrder) -> Harness {
    Harness::of(HeadConfig { chain: chain(order), ..config() }, ReadMode::Lease)
}

/// Returns an active head that lacks the second half of its volume.
fn half_filled() -> Harness {
    waiting_head(order(32..64)).activated()
}

fn follow(head: &mut Harness, order: FillOrder) {
    head.event(HeadEvent::Chain {
        chain: Box::new(chain(order)),
        views: vec![view(1, &[A, B, C], None)],
    });
}

fn read(block: u64) -> ClientOp {
    ClientOp::Read { offset: block * BLOCK, len: BLOCK as u32 }
}

fn write(block: u64, blocks: usize) -> ClientOp {
    ClientOp::Write { offset: block * BLOCK, data: Bytes::from(vec![1; blocks * BLOCK as usize]) }
}

fn fill(head: &mut Harness, attempt: u64, op: ClientOp) {
    head.event(HeadEvent::Fill { op_id: FILL, attempt, op });
}

fn demands(head: &Harness) -> Vec<ChainReport> {
    let of = |command: &HeadCommand| match command {
        HeadCommand::Report { report: report @ ChainReport::Wanted { .. }, .. } => Some(*report),
        _ => None,
    };
    head.other.iter().filter_map(of).collect()
}

fn assert_needs(mutant: Mutant, holds: impl Fn() -> bool) {
    assert!(holds());
    enable(Some(mutant));
    let is_detected = !holds();
    enable(None);
    assert!(is_detected, "{mutant:?}");
}

#[test]
fn a_client_waits_for_a_missing_range_and_asks_for_it() {
    for (mutant, op) in
        [(Mutant::MissingRangeRead, read(40)), (Mutant::MissingRangeWritten, write(40, 1))]
    {
        assert_needs(mutant, || {
            let mut head = half_filled();
            head.request(1, op.clone());
            let has_waited = head.sent.is_empty() && head.done.is_empty();
            let wanted = ChainReport::Wanted { offset: 32 * BLOCK, length: 32 * BLOCK };
            let has_asked = demands(&head) == [wanted];
            follow(&mut head, order(41..64));
            has_waited && has_asked && !head.sent.is_empty()
        });
    }
}

#[test]
fn a_demand_is_repeated_until_the_chain_shows_it() {
    let mut head = half_filled();
    head.request(1, read(40));
    head.request(2, read(41));
    assert_eq!(demands(&head).len(), 1);
    head.advance(600_000);
    assert_eq!(demands(&head).len(), 2);
    follow(&mut head, FillOrder { wanted: bytes_of(32..64), ..order(32..64) });
    head.advance(600_000);
    assert_eq!(demands(&head).len(), 2);
}

#[test]
fn a_request_for_a_damaged_range_fails() {
    let mut head = half_filled();
    head.request(1, read(40));
    follow(&mut head, FillOrder { damaged: bytes_of(40..48), ..order(32..64) });
    assert_eq!(head.done, [(1, Err(ClientError::BadBlock { offset: 40 * BLOCK }))]);
}

#[test]
fn a_restore_writes_only_missing_ranges_in_its_newest_attempt() {
    let cases = [
        (Mutant::SupersededFillAccepted, ATTEMPT - 1, 40),
        (Mutant::PresentRangeFilled, ATTEMPT, 31),
    ];
    for (mutant, attempt, block) in cases {
        assert_needs(mutant, || {
            let mut head = half_filled();
            fill(&mut head, attempt, write(block, 2));
            head.sent.is_empty() && head.done == [(FILL, Err(ClientError::Fenced))]
        });
    }
    let mut head = half_filled();
    fill(&mut head, ATTEMPT, write(32, 2));
    head.answer_all(written);
    assert_eq!(head.done, [(FILL, Ok(ClientReply::Written))]);
}

#[test]
fn a_restore_does_not_write_by_a_chain_from_before_the_grant() {
    assert_needs(Mutant::FillBeforeGrant, || {
        let mut head = waiting_head(order(0..64));
        fill(&mut head, ATTEMPT, write(3, 1));
        follow(&mut head, order(32..64));
        head.activated().done == [(FILL, Err(ClientError::Fenced))]
    });
}

#[test]
fn a_missing_range_is_not_a_hole() {
    assert_needs(Mutant::MissingRangeIsHole, || {
        let mut head = half_filled();
        head.request(1, ClientOp::Allocation { offset: 32 * BLOCK, len: 32 * BLOCK });
        head.answer_all(|request| extents(request, &[]));
        let allocated = ClientReply::Read(vec![Segment::Allocated(32 * BLOCK as usize)]);
        head.done == [(1, Ok(allocated))]
    });
    let mut head = half_filled();
    head.request(1, ClientOp::Allocation { offset: 0, len: 64 * BLOCK });
    head.answer_all(|request| extents(request, &[]));
    assert_eq!(head.done, [(1, Ok(ClientReply::Read(vec![Segment::Zeros(32 * BLOCK as usize)])))]);
}

#[test]
fn a_request_does_not_overtake_one_that_waits() {
    assert_needs(Mutant::WaitingRequestOvertaken, || {
        let mut head = half_filled();
        head.request(1, write(31, 2));
        head.request(2, write(31, 1));
        head.sent.is_empty()
    });
    let mut head = half_filled();
    head.request(1, write(31, 2));
    head.request(2, write(30, 1));
    head.answer_all(written);
    assert_eq!(head.done, [(2, Ok(ClientReply::Written))]);
}

#[test]
fn a_client_does_not_overtake_a_discard_of_a_superseded_attempt() {
    assert_needs(Mutant::FillOvertaken, || {
        let mut head = half_filled();
        fill(&mut head, ATTEMPT, ClientOp::Zero { offset: 32 * BLOCK, len: 32 * BLOCK });
        follow(&mut head, FillOrder { attempt: Some(ATTEMPT + 1), ..order(0..0) });
        head.request(1, write(40, 1));
        head.answer_all(written);
        let has_waited = head.done.is_empty();
        head.answer_all(|request| extents(request, &[]));
        head.answer_all(written);
        has_waited && head.done.iter().map(|(op_id, _)| *op_id).eq([FILL, 1])
    });
}
