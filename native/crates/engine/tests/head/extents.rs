//! Discards and looks at what is stored, where nothing is (rule 33). Two extents of 32 blocks.

use shoal_engine::head::*;
use shoal_types::*;

use super::common::*;

const EXTENT: u64 = 32 * 4096;
const ALL: ClientOp = ClientOp::Zero { offset: 0, len: 2 * EXTENT };

fn confirmed(request: &Request) -> Option<Reply> {
    matches!(request, Request::Confirm { .. }).then_some(Reply::Confirmed)
}

/// First blocks of the zeros that are sent to one of the members.
fn zeros_sent(bench: &Bench) -> Vec<u64> {
    let block = |(disk, _, request): &(DiskId, u64, Request)| match request {
        Request::Write(write) if *disk == A && write.body.data_blocks() == 0 => Some(write.block),
        _ => None,
    };
    bench.sent.iter().filter_map(block).collect()
}

#[test]
fn what_was_never_written_is_discarded_without_the_members() {
    let mut bench = Bench::active(ReadMode::Lease);
    bench.request(1, ALL);
    bench.request(2, ALL);
    assert_eq!(bench.sent_to(), [B], "one copy is asked, once, what there is");
    bench.answer_all(|r| extents(r, &[]));
    bench.request(3, ALL);
    assert!(bench.sent.is_empty());
    let done = |op| (op, Ok(ClientReply::Written));
    assert_eq!(bench.done, [done(1), done(2), done(3)]);

    bench.write(4, 40, 7);
    bench.request(5, ALL);
    bench.answer_all(written);
    assert_eq!(bench.done.len(), 4);
    assert_eq!(zeros_sent(&bench), [32], "the extent that was written, behind the write");
    bench.answer_all(written);
    assert_eq!(bench.done[4], done(5));
}

/// The member may have looked before it came.
#[test]
fn a_write_that_comes_before_the_answer_is_discarded_as_well() {
    let mut bench = Bench::active(ReadMode::Lease);
    bench.request(1, ALL);
    bench.write(2, 3, 7);
    bench.answer_all(written);
    bench.answer_all(|r| extents(r, &[]));
    assert_eq!(zeros_sent(&bench), [0]);
    bench.answer_all(written);
    assert_eq!(bench.done.len(), 2);
}

#[test]
fn a_head_without_a_lease_has_to_be_confirmed() {
    let mut bench = Bench::active(ReadMode::Lease);
    bench.request(1, ALL);
    bench.answer_all(|r| extents(r, &[]));
    assert_eq!(bench.done.len(), 1);
    bench.now_us = 2_000_000;
    bench.request(2, ALL);
    assert_eq!(bench.sent_to(), [A, B, C]);
    bench.answer_of(|disk, r| if disk == C { None } else { confirmed(r) });
    assert_eq!(bench.done.len(), 1, "two of three are not all");
    bench.answer_all(confirmed);
    assert_eq!(bench.done[1], (2, Ok(ClientReply::Written)));
}

#[test]
fn a_deposed_head_acknowledges_no_discard_and_the_next_one_sends_it() {
    let mut bench = Bench::active(ReadMode::Confirmed);
    bench.request(1, ALL);
    bench.answer_all(|r| extents(r, &[]));
    bench.answer_all(confirmed);
    assert_eq!(bench.done.len(), 1);
    bench.request(2, ALL);
    let installed = HeadEpoch(5);
    bench.answer_of(|d, _| (d == A).then_some(Reply::Refused(Refusal::StaleHead { installed })));
    assert_eq!(bench.done[1], (2, Err(ClientError::Fenced)));

    // The next one knows nothing of what the one before it knew.
    let mut next = Bench::active(ReadMode::Lease);
    next.request(1, ALL);
    next.answer_all(|r| extents(r, &[1]));
    assert_eq!(zeros_sent(&next), [32], "written under the head before it");
    next.answer_all(written);
    assert_eq!(next.done, [(1, Ok(ClientReply::Written))]);
}

/// `volume recover`: it may hold what no other member does.
#[test]
fn a_member_that_was_promoted_is_asked_anew() {
    let mut bench = Bench::active(ReadMode::Lease);
    bench.event(HeadEvent::MinInSync { count: 1 });
    bench.event(HeadEvent::View(view(2, &[A, B], None)));
    bench.request(1, ALL);
    bench.answer_all(|r| extents(r, &[]));
    bench.event(HeadEvent::View(view(3, &[C], None)));
    bench.request(2, ALL);
    assert_eq!(bench.sent_to(), [C]);
    bench.answer_all(|_| Some(Reply::Refused(Refusal::NotInstalled { installed: HeadEpoch(2) })));
    bench.answer_all(|_| Some(installed(vec![])));
    bench.answer_all(|r| extents(r, &[0]));
    assert_eq!(bench.done.len(), 1);
    bench.answer_all(written);
    assert_eq!(bench.done[1], (2, Ok(ClientReply::Written)));
}

#[test]
fn a_list_in_pages_ends_and_one_that_stands_still_goes_elsewhere() {
    let mut bench = Bench::active(ReadMode::Lease);
    bench.request(1, ALL);
    let page = |extent, block| {
        let after = Some((LAYER, block));
        move |_: &Request| Some(Reply::Extents { extents: vec![extent], after })
    };
    bench.answer_all(page(0, 0));
    assert!(matches!(bench.sent[..], [(B, _, Request::Extents { after: Some((LAYER, 0)), .. })]));
    bench.answer_all(page(1, 0));
    assert!(matches!(bench.sent[..], [(disk, ..)] if disk != B), "{:?}", bench.sent);
    bench.answer_all(|r| extents(r, &[]));
    assert_eq!(zeros_sent(&bench), [0], "one after the other");
}

#[test]
fn a_map_reads_what_may_hold_something_and_nothing_else() {
    let mut bench = Bench::active(ReadMode::Lease);
    bench.request(1, ClientOp::Map { offset: 4096, len: 2 * EXTENT - 4096 });
    bench.answer_all(|r| extents(r, &[1]));
    let reads = |r: &Request| matches!(r, Request::Read { block: 32, blocks: 32, .. });
    assert!(bench.sent.len() == 1 && reads(&bench.sent[0].2), "{:?}", bench.sent);
    let mut blocks = vec![BlockState::Absent; 32];
    blocks[31] = data(63, 5);
    bench.answer_all(|_| Some(Reply::Blocks { blocks: blocks.clone() }));
    let [(1, Ok(ClientReply::Read(segments)))] = &bench.done[..] else { panic!() };
    let lengths: Vec<usize> = segments.iter().map(Segment::len).collect();
    assert_eq!(lengths, [31 * 4096, 31 * 4096, 4096]);
    assert!(matches!(segments[..], [Segment::Zeros(_), Segment::Zeros(_), Segment::Data(_)]));
}

#[test]
fn a_volume_that_grew_is_looked_at_anew() {
    let config = HeadConfig { size_bytes: 64 * EXTENT, ..config() };
    let mut bench = Bench::of(config, ReadMode::Lease).activated();
    bench.request(1, ALL);
    bench.answer_all(|r| extents(r, &[70]));
    bench.event(HeadEvent::Resize { size_bytes: 128 * EXTENT });
    bench.request(2, ClientOp::Zero { offset: 70 * EXTENT, len: EXTENT });
    assert_eq!(bench.done.len(), 1);
    bench.answer_all(|r| extents(r, &[70]));
    assert_eq!(zeros_sent(&bench), [70 * 32]);
}

#[test]
fn where_a_member_cannot_tell_everything_is_sent() {
    let mut bench = Bench::active(ReadMode::Lease);
    bench.request(1, ALL);
    bench.answer_all(|r| extents(r, &[]).map(|_| Reply::Refused(Refusal::NotFound)));
    assert_eq!(zeros_sent(&bench).first(), Some(&0));
    assert!(bench.done.is_empty());
}
