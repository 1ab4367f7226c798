//! Tests of discards and block status queries on unwritten ranges (rule 33). The volume has two extents
//! of 32 blocks.

use shoal_engine::head::*;
use shoal_engine::mutants::{Mutant, enable};
use shoal_types::chain::ChainQuery;
use shoal_types::*;

use super::harness::*;

const EXTENT: u64 = 32 * 4096;
const ALL: ClientOp = ClientOp::Zero { offset: 0, len: 2 * EXTENT };

fn confirmed(request: &Request) -> Option<Reply> {
    matches!(request, Request::Confirm { .. }).then_some(Reply::Confirmed)
}

/// Returns the first block of each write of zeros that was sent to member A.
fn zeros_sent(harness: &Harness) -> Vec<u64> {
    let block = |(disk, _, request): &(DiskId, u64, Request)| match request {
        Request::Write(write) if *disk == A && write.body.data_blocks() == 0 => Some(write.block),
        _ => None,
    };
    harness.sent.iter().filter_map(block).collect()
}

#[test]
fn discarding_unwritten_extents_sends_no_writes() {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.request(1, ALL);
    harness.request(2, ALL);
    assert_eq!(harness.sent_to(), [B], "one replica is listed, once");
    harness.answer_all(|r| extents(r, &[]));
    harness.request(3, ALL);
    assert!(harness.sent.is_empty());
    let done = |op| (op, Ok(ClientReply::Written));
    assert_eq!(harness.done, [done(1), done(2), done(3)]);

    harness.write(4, 40, 7);
    harness.request(5, ALL);
    harness.answer_all(written);
    assert_eq!(harness.done.len(), 4);
    assert_eq!(zeros_sent(&harness), [32], "the written extent is discarded after the write");
    harness.answer_all(written);
    assert_eq!(harness.done[4], done(5));
}

/// Returns a head that has sent the discard of its only allocated extent, the second.
fn discarding(chain: Chain) -> Harness {
    let mut harness = Harness::of(HeadConfig { chain, ..config() }, ReadMode::Lease).activated();
    harness.request(1, ALL);
    harness.answer_all(|_| Some(Reply::Extents { extents: vec![1], after: None }));
    assert_eq!(zeros_sent(&harness), [32]);
    harness
}

/// Completes the writes in flight, discards everything, and returns the zeros that this sends.
fn discard_again(mut harness: Harness) -> Vec<u64> {
    (0..2).for_each(|_| harness.answer_all(written));
    assert!(harness.sent.is_empty(), "{:?}", harness.sent);
    harness.request(9, ALL);
    zeros_sent(&harness)
}

fn two_layers() -> Chain {
    let top = LayerId(11);
    let readable = LayerSet::select([(LAYER, true), (top, true)]);
    Chain { readable, live: vec![LAYER, top], ..Chain::flat(LAYER) }
}

#[test]
fn a_discarded_extent_is_not_discarded_again() {
    assert!(discard_again(discarding(Chain::flat(LAYER))).is_empty());
    assert!(discard_again(discarding(two_layers())).is_empty());
}

#[test]
fn an_extent_that_was_discarded_in_part_stays_allocated() {
    for offset in [0, 512, 4096] {
        let mut harness = Harness::active(ReadMode::Lease);
        harness.request(1, ClientOp::Zero { offset, len: EXTENT + 4096 });
        harness.answer_all(|r| extents(r, &[0, 1]));
        let absent = Reply::Blocks { blocks: vec![BlockState::Absent] };
        harness.answer_all(|r| matches!(r, Request::Read { .. }).then(|| absent.clone()));
        assert_eq!(discard_again(harness)[0], if offset == 0 { 32 } else { 0 });
    }
}

#[test]
fn a_write_behind_a_discard_keeps_its_extent_allocated() {
    let is_allocated = || {
        let mut harness = discarding(Chain::flat(LAYER));
        harness.write(2, 40, 7);
        discard_again(harness) == [32]
    };
    assert!(is_allocated());
    enable(Some(Mutant::DiscardHidesLaterWrite));
    assert!(!is_allocated());
    enable(None);
}

#[test]
fn a_failed_discard_keeps_its_extent_allocated() {
    let is_allocated = || {
        let mut harness = discarding(two_layers());
        harness.answer_all(|_| Some(Reply::Refused(Refusal::NoSpace)));
        harness.answer_all(|_| Some(Reply::Blocks { blocks: vec![BlockState::Absent; 32] }));
        harness.answer_all(written);
        assert_eq!(harness.done, [(1, Err(ClientError::NoSpace))]);
        discard_again(harness) == [32]
    };
    assert!(is_allocated());
    enable(Some(Mutant::FailedDiscardEmptiesExtent));
    assert!(!is_allocated());
    enable(None);
}

#[test]
fn a_discard_visits_only_the_written_units_of_an_extent() {
    let size_bytes = 1 << 30;
    let config = HeadConfig { size_bytes, blocks_per_extent: 1024, ..config() };
    let mut harness = Harness::of(config, ReadMode::Lease).activated();
    harness.request(1, ClientOp::Write { offset: 2303 * 4096, data: vec![7; 8192].into() });
    harness.answer_all(written);
    let mut discard = |op_id| {
        harness.request(op_id, ClientOp::Zero { offset: 0, len: size_bytes });
        harness.answer_all(|request| {
            let Request::Extents { blocks_per_extent, .. } = request else { return None };
            extents(request, &[300, 16_384, 200_000].map(|at| at / u64::from(*blocks_per_extent)))
        });
        let mut sent = Vec::new();
        while !harness.sent.is_empty() {
            sent.extend(zeros_sent(&harness));
            harness.answer_all(written);
        }
        assert_eq!(harness.done.last(), Some(&(op_id, Ok(ClientReply::Written))));
        sent
    };
    assert_eq!(discard(2), [256, 2048, 2304, 16_384, 199_936]);
    assert!(discard(3).is_empty());
}

#[test]
fn blocks_count_as_allocated_if_no_member_can_read_their_index() {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.request(1, ClientOp::Allocation { offset: 0, len: 8192 });
    (0..12).for_each(|_| harness.answer_all(|_| Some(Reply::Refused(Refusal::BadBlock))));
    assert_eq!(harness.done, [(1, Ok(ClientReply::Read(vec![Segment::Allocated(8192)])))]);
}

/// The member may have built its list before the write arrived.
#[test]
fn a_write_that_precedes_the_extent_list_is_also_discarded() {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.request(1, ALL);
    harness.write(2, 3, 7);
    harness.answer_all(written);
    harness.answer_all(|r| extents(r, &[]));
    assert_eq!(zeros_sent(&harness), [0]);
    harness.answer_all(written);
    assert_eq!(harness.done.len(), 2);
}

#[test]
fn a_head_without_a_lease_has_to_be_confirmed() {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.request(1, ALL);
    harness.answer_all(|r| extents(r, &[]));
    assert_eq!(harness.done.len(), 1);
    harness.now_us = 2_000_000;
    harness.request(2, ALL);
    assert_eq!(harness.sent_to(), [A, B, C]);
    harness.answer_by_disk(|disk, r| if disk == C { None } else { confirmed(r) });
    assert_eq!(harness.done.len(), 1, "two of three are not all");
    harness.answer_all(confirmed);
    assert_eq!(harness.done[1], (2, Ok(ClientReply::Written)));
}

#[test]
fn a_deposed_head_acknowledges_no_discard_and_the_next_one_sends_it() {
    let mut harness = Harness::active(ReadMode::Confirmed);
    harness.request(1, ALL);
    harness.answer_all(|r| extents(r, &[]));
    harness.answer_all(confirmed);
    assert_eq!(harness.done.len(), 1);
    harness.request(2, ALL);
    let installed = HeadEpoch(5);
    harness.answer_by_disk(|d, _| {
        (d == A).then_some(Reply::Refused(Refusal::StaleHead { installed }))
    });
    assert_eq!(harness.done[1], (2, Err(ClientError::Fenced)));

    // The next head does not inherit the extent list.
    let mut next = Harness::active(ReadMode::Lease);
    next.request(1, ALL);
    next.answer_all(|r| extents(r, &[1]));
    assert_eq!(zeros_sent(&next), [32], "the previous head wrote this extent");
    next.answer_all(written);
    assert_eq!(next.done, [(1, Ok(ClientReply::Written))]);
}

/// A member promoted by `volume recover` may hold extents that no other member has.
#[test]
fn extents_are_listed_again_after_a_promotion() {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.event(HeadEvent::MinInSync { count: 1 });
    harness.event(HeadEvent::View(view(2, &[A, B], None)));
    harness.request(1, ALL);
    harness.answer_all(|r| extents(r, &[]));
    harness.event(HeadEvent::View(view(3, &[C], None)));
    harness.request(2, ALL);
    assert_eq!(harness.sent_to(), [C]);
    harness.answer_all(|_| Some(Reply::Refused(Refusal::NotInstalled { installed: HeadEpoch(2) })));
    harness.answer_all(|_| Some(installed(vec![])));
    harness.answer_all(|r| extents(r, &[0]));
    assert_eq!(harness.done.len(), 1);
    harness.answer_all(written);
    assert_eq!(harness.done[1], (2, Ok(ClientReply::Written)));
}

#[test]
fn a_listing_whose_cursor_does_not_advance_fails_over() {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.request(1, ALL);
    let page = |extent, block| {
        let after = Some((LAYER, block));
        move |_: &Request| Some(Reply::Extents { extents: vec![extent], after })
    };
    harness.answer_all(page(0, 0));
    assert!(matches!(harness.sent[..], [(B, _, Request::Extents { after: Some((LAYER, 0)), .. })]));
    harness.answer_all(page(1, 0));
    assert!(matches!(harness.sent[..], [(disk, ..)] if disk != B), "{:?}", harness.sent);
    harness.answer_all(|r| extents(r, &[]));
    assert_eq!(zeros_sent(&harness), [0], "large discards run one at a time");
}

#[test]
fn extents_are_listed_again_after_the_volume_grows() {
    let config = HeadConfig { size_bytes: 64 * EXTENT, ..config() };
    let mut harness = Harness::of(config, ReadMode::Lease).activated();
    harness.request(1, ALL);
    harness.answer_all(|r| extents(r, &[70]));
    harness.event(HeadEvent::Resize { size_bytes: 128 * EXTENT });
    harness.request(2, ClientOp::Zero { offset: 70 * EXTENT, len: EXTENT });
    assert_eq!(harness.done.len(), 1);
    harness.answer_all(|r| extents(r, &[70]));
    assert_eq!(zeros_sent(&harness), [70 * 32]);
}

#[test]
fn block_status_reads_no_data() {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.request(1, ClientOp::Allocation { offset: 512, len: 2 * EXTENT - 1024 });
    harness.answer_all(|r| extents(r, &[1]));
    let asks = |r: &Request| matches!(r, Request::Chain(r) if r.query == ChainQuery::Allocation { block: 32, blocks: 32 });
    assert!(harness.sent.len() == 1 && asks(&harness.sent[0].2), "{:?}", harness.sent);
    harness.answer_all(|_| Some(Reply::Allocation { blocks: vec![Presence::Absent; 31] }));
    assert!(harness.done.is_empty(), "a reply of the wrong length is not used");
    let blocks = [&[Presence::Absent; 29][..], &[Presence::Zero], &[Presence::Data; 2]].concat();
    harness.answer_all(|_| Some(Reply::Allocation { blocks: blocks.clone() }));
    let zeros = [EXTENT as usize - 512, 30 * 4096].map(Segment::Zeros);
    let segments = [&zeros[..], &[Segment::Allocated(8192 - 512)]].concat();
    assert_eq!(harness.done, [(1, Ok(ClientReply::Read(segments)))]);
}

/// A member that has not received the write yet would report a hole.
#[test]
fn block_status_waits_for_an_overlapping_write() {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.write(1, 3, 7);
    harness.request(2, ClientOp::Allocation { offset: 3 * 4096, len: 4096 });
    harness.answer_all(|r| extents(r, &[]));
    let asks = |(.., r): &(DiskId, u64, Request)| matches!(r, Request::Chain(_));
    assert!(harness.done.is_empty() && !harness.sent.iter().any(asks), "{:?}", harness.sent);
    harness.answer_all(written);
    harness.answer_all(|_| Some(Reply::Allocation { blocks: vec![Presence::Data] }));
    assert_eq!(harness.done[1], (2, Ok(ClientReply::Read(vec![Segment::Allocated(4096)]))));
}
