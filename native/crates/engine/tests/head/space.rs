//! Tests of writes to members that are out of space (`docs/internals/protocol.md`, "No space"). A
//! refused write must remain on no replica, and writes that need no space must continue.

use shoal_engine::head::*;
use shoal_engine::mutants::{Mutant, enable};
use shoal_types::*;

use super::harness::*;

fn no_space(_: &Request) -> Option<Reply> {
    Some(Reply::Refused(Refusal::NoSpace))
}

fn deleted(_: &Request) -> Option<Reply> {
    Some(Reply::Refused(Refusal::Deleted))
}

fn sent_watermark(harness: &Harness) -> Version {
    match &harness.sent[0].2 {
        Request::Write(write) => write.watermark,
        other => panic!("{other:?}"),
    }
}

fn zero(harness: &mut Harness, op: u64, block: u64) {
    harness.request(op, ClientOp::Zero { offset: block * 4096, len: 4096 });
}

fn written_with_free(request: &Request, free_blocks: u32) -> Option<Reply> {
    match written(request) {
        Some(Reply::Written { version, pg_epoch, .. }) => {
            Some(Reply::Written { version, pg_epoch, free_blocks })
        }
        other => other,
    }
}

/// Returns a head whose members are all nearly full. C has the least space.
fn full() -> Harness {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.write(1, 0, 9);
    harness.answer_by_disk(|disk, r| written_with_free(r, if disk == C { 0 } else { 1 }));
    harness.done.clear();
    harness
}

#[test]
fn a_write_refused_by_the_probed_member_reaches_no_other() {
    let mut harness = full();
    harness.write(2, 1, 9);
    assert_eq!(harness.sent_to(), [C], "only the fullest member is probed");
    harness.answer_all(no_space);
    assert_eq!(harness.done, [(2, Err(ClientError::NoSpace))]);
    assert!(harness.sent.is_empty(), "there is nothing to undo");
    zero(&mut harness, 3, 0);
    assert_eq!(harness.sent.len(), 3, "zeros need no space");
    assert_eq!(
        sent_watermark(&harness),
        Version::new(4, 1),
        "C never had the number that it refused"
    );
    harness.answer_all(written);
    assert_eq!(harness.done[1], (3, Ok(ClientReply::Written)));
}

#[test]
fn an_overwrite_on_a_full_pool_goes_to_all() {
    let mut harness = full();
    for op in 2..5 {
        harness.write(op, 0, op as u8);
        assert_eq!(harness.sent_to(), [C]);
        harness.answer_all(|r| written_with_free(r, 0));
        assert_eq!(harness.sent_to(), [A, B], "C accepted the probe");
        harness.answer_by_disk(|_, r| written_with_free(r, 1));
        assert_eq!(harness.done.pop(), Some((op, Ok(ClientReply::Written))));
    }
}

#[test]
fn requests_in_flight_reserve_space() {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.write(1, 0, 9);
    harness.answer_all(|r| written_with_free(r, 1));
    harness.write(2, 1, 9);
    assert_eq!(harness.sent.len(), 3, "there is space for one block");
    harness.write(3, 2, 9);
    assert_eq!(harness.sent.len(), 4, "the second write is probed");
}

/// Returns a head with a write that C accepted and `by` refused.
fn refused_by(by: DiskId) -> Harness {
    let mut harness = full();
    harness.write(2, 1, 9);
    harness.answer_all(|r| written_with_free(r, 0));
    harness
        .answer_by_disk(|disk, r| if disk == by { no_space(r) } else { written_with_free(r, 0) });
    harness
}

/// Undoes a write that A refused after C accepted it. B refuses the first attempt of the undo.
/// Returns the targets and the version of the second attempt.
fn undone_at_the_second_try(old: BlockState) -> (Vec<DiskId>, Version) {
    let mut harness = refused_by(A);
    assert!(harness.done.is_empty());
    assert_eq!(harness.sent_to(), [A], "the refusing member has the old data");
    harness.answer_all(|_| Some(Reply::Blocks { blocks: vec![old.clone()] }));
    assert_eq!(harness.sent_to(), [A, B, C]);
    harness.answer_by_disk(|disk, r| if disk == B { no_space(r) } else { written_with_free(r, 0) });
    harness.advance(50_000);
    let again = harness.sent_to();
    let Request::Write(write) = &harness.sent[0].2 else { panic!("an undo writes") };
    let version = write.version;
    harness.answer_all(|r| written_with_free(r, 0));
    assert_eq!(harness.done, [(2, Err(ClientError::NoSpace))]);
    (again, version)
}

#[test]
fn a_write_that_another_member_refuses_is_undone() {
    let zeros = undone_at_the_second_try(BlockState::Absent);
    assert_eq!(zeros, (vec![A, B, C], Version::new(4, 4)), "zeros need a new version");
    let data = bytes::Bytes::from(vec![7; 4096]);
    let crc = checksum::block_crc(LAYER, 1, &data);
    let data = undone_at_the_second_try(BlockState::Data { data: data.into(), crc });
    assert_eq!(data, (vec![A, B, C], Version::new(4, 4)), "data needs a new version");
}

/// Returns the result of a write that only C accepts, while A and B hold the old data compressed.
fn undone_beside_compressed_data() -> Vec<(u64, Result<ClientReply, ClientError>)> {
    let mut harness = full();
    let only_c = |disk, r: &Request| if disk == C { written_with_free(r, 0) } else { no_space(r) };
    harness.write(2, 1, 9);
    (0..2).for_each(|_| harness.answer_by_disk(only_c));
    harness.answer_all(|_| Some(Reply::Blocks { blocks: vec![data(1, 7)] }));
    assert_eq!(harness.sent_to(), [A, B, C]);
    harness.answer_by_disk(only_c);
    harness.done
}

#[test]
fn an_undo_needs_no_space_on_the_members_that_refused_the_write() {
    assert_eq!(undone_beside_compressed_data(), [(2, Err(ClientError::NoSpace))]);
    enable(Some(Mutant::RefusedSameDataRepeated));
    let repeated = undone_beside_compressed_data();
    enable(None);
    assert_eq!(repeated, []);
}

/// Returns a head whose write A has refused twice, although it holds the same data.
fn refused_with_same_data() -> Harness {
    let mut harness = refused_by(A);
    let data = bytes::Bytes::from(vec![9; 4096]);
    let crc = checksum::block_crc(LAYER, 1, &data);
    let held = BlockState::Data { data: data.into(), crc };
    harness.answer_all(|_| Some(Reply::Blocks { blocks: vec![held.clone()] }));
    assert_eq!(harness.sent_to(), [A, B, C], "a duplicate may have found space");
    harness.answer_by_disk(|disk, r| if disk == A { no_space(r) } else { written_with_free(r, 0) });
    harness
}

#[test]
fn a_write_completes_if_the_refusing_member_holds_the_same_data() {
    let mut harness = refused_with_same_data();
    assert_eq!(harness.done, [(2, Ok(ClientReply::Written))]);
    zero(&mut harness, 3, 0);
    assert_eq!(sent_watermark(&harness), Version::new(4, 1), "A never had the refused numbers");

    enable(Some(Mutant::RefusedSameDataRepeated));
    let repeated = refused_with_same_data();
    enable(None);
    assert!(repeated.done.is_empty());
}

/// The other members may have overwritten the old data. If the refusing member cannot read it, the
/// undo would never finish.
#[test]
fn a_member_that_refuses_and_cannot_read_the_old_data_is_reported() {
    let mut harness = refused_by(A);
    let bad = |_: &Request| Some(Reply::Refused(Refusal::BadBlock));
    harness.answer_all(bad);
    assert_eq!(harness.sent_to(), [A], "the block may have been repaired");
    harness.answer_all(bad);
    let report = |command: &HeadCommand| {
        matches!(
            command,
            HeadCommand::ReportUnreachable { disk: A, reason: ReportReason::Unreadable }
        )
    };
    assert!(harness.other.iter().any(report), "{:?}", harness.other);
    harness.event(HeadEvent::View(view(2, &[B, C], None)));
    for _ in 0..4 {
        harness.advance(50_000);
        harness.answer_all(|r| match r {
            Request::Install { .. } => Some(installed(vec![])),
            _ => written_with_free(r, 9),
        });
    }
    assert_eq!(harness.done, [(2, Ok(ClientReply::Written))], "{:?}", harness.sent);
}

/// A is the last in-sync member. It refuses a write of `blocks` blocks at block 1, which the joiner
/// C has accepted.
fn refused_by_the_last(blocks: usize) -> Harness {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.event(HeadEvent::MinInSync { count: 1 });
    harness.event(HeadEvent::View(view(2, &[A], Some(C))));
    let data = bytes::Bytes::from(vec![9; blocks * 4096]);
    harness.request(1, ClientOp::Write { offset: 4096, data });
    harness.answer_by_disk(|disk, r| if disk == A { no_space(r) } else { written(r) });
    harness
}

/// Asserts that the only outstanding requests write `body` to A and C, and acknowledges them.
fn expect_write(harness: &mut Harness, block: u64, body: &Body) {
    assert_eq!(harness.sent_to(), [A, C]);
    let is_it = |r: &Request| matches!(r, Request::Write(w) if w.block == block && w.body == *body);
    assert!(harness.sent.iter().all(|(_, _, r)| is_it(r)), "{:?}", harness.sent);
    harness.answer_all(written);
}

/// The last in-sync member cannot be evicted. Blocks that stay unreadable are written back as lost,
/// and the others are restored.
#[test]
fn blocks_that_the_last_in_sync_member_cannot_read_are_undone_as_lost() {
    let mut harness = refused_by_the_last(3);
    let since = harness.now_us;
    while !matches!(harness.sent[..], [(_, _, Request::Write(_)), ..]) {
        harness.answer_all(|r| match r {
            Request::Read { blocks: 3, .. } => Some(Reply::Refused(Refusal::BadBlock)),
            Request::Read { block: 1, .. } => {
                Some(Reply::Blocks { blocks: vec![BlockState::Absent] })
            }
            Request::Read { block, .. } => {
                Some(Reply::Blocks { blocks: vec![BlockState::Lost { crc: *block as u32 }] })
            }
            _ => None,
        });
        harness.advance(100_000);
    }
    assert!(harness.now_us > since + 20_000_000, "each block has its own timeout");
    expect_write(&mut harness, 1, &Body::Zero { blocks: 1 });
    expect_write(&mut harness, 2, &Body::Lost { crc: 2 });
    expect_write(&mut harness, 3, &Body::Lost { crc: 3 });
    assert_eq!(harness.done, [(1, Err(ClientError::NoSpace))]);
    let is_report = |c: &HeadCommand| matches!(c, HeadCommand::ReportUnreachable { .. });
    assert!(!harness.other.iter().any(is_report), "{:?}", harness.other);
}

/// The path to the member's disk failed briefly.
#[test]
fn a_block_that_becomes_readable_again_is_not_lost() {
    let mut harness = refused_by_the_last(1);
    for _ in 0..20 {
        harness.answer_all(|r| match r {
            Request::Read { .. } => {
                Some(Reply::Blocks { blocks: vec![BlockState::Lost { crc: 77 }] })
            }
            _ => panic!("declared lost too early: {r:?}"),
        });
        harness.advance(50_000);
    }
    let data = bytes::Bytes::from(vec![7; 4096]);
    let crc = checksum::block_crc(LAYER, 1, &data);
    let old = BlockState::Data { data: data.clone().into(), crc };
    harness.answer_all(|_| Some(Reply::Blocks { blocks: vec![old.clone()] }));
    let encoding = message::Encoding::PLAIN;
    expect_write(&mut harness, 1, &Body::Data { data, crcs: vec![crc], encoding });
    assert_eq!(harness.done, [(1, Err(ClientError::NoSpace))]);
}

/// All members report no free space. Unless the one that is really full is probed first, another
/// member accepts every new block, which must then be undone.
#[test]
fn the_member_that_refused_last_is_probed_first() {
    let mut harness = refused_by(B);
    harness.answer_all(|_| Some(Reply::Blocks { blocks: vec![BlockState::Absent] }));
    harness.answer_all(|r| written_with_free(r, 0));
    assert_eq!(harness.done, [(2, Err(ClientError::NoSpace))]);
    harness.advance(1);
    for op in 3..6 {
        harness.write(op, op, 9);
        assert_eq!(harness.sent_to(), [B]);
        harness.answer_all(no_space);
        assert_eq!(harness.done.last(), Some(&(op, Err(ClientError::NoSpace))));
    }
}

/// The first reply was lost with the connection, and may have been an acknowledgement.
#[test]
fn a_refusal_of_a_resent_write_is_undone() {
    let mut harness = full();
    harness.write(2, 1, 9);
    harness.event(HeadEvent::Disconnected { disk: C });
    harness.sent.clear();
    harness.event(HeadEvent::Connected { disk: C });
    assert_eq!(harness.sent_to(), [C], "the probe is resent");
    harness.answer_all(no_space);
    assert!(harness.done.is_empty());
    assert!(matches!(harness.sent[0], (C, _, Request::Read { .. })));
}

/// A new view resends the write to all of its targets, and earlier replies no longer count.
#[test]
fn a_view_change_ends_the_space_probe() {
    let mut harness = full();
    harness.write(2, 1, 9);
    harness.event(HeadEvent::View(view(2, &[A, B], None)));
    assert_eq!(harness.sent_to(), [C, A, B]);
    harness.sent.remove(0);
    harness.answer_all(written);
    assert_eq!(harness.done, [(2, Ok(ClientReply::Written))]);
}

/// A joiner's refusal never fails a write, so probing it would be pointless.
#[test]
fn a_full_joiner_is_not_probed() {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.event(HeadEvent::View(view(2, &[A, B], Some(C))));
    harness.write(1, 0, 9);
    harness.answer_by_disk(|disk, r| written_with_free(r, if disk == C { 0 } else { 100 }));
    harness.write(2, 1, 9);
    assert_eq!(harness.sent.len(), 3);
}

/// The report names the PG, because the disk may have space for its other PGs.
#[test]
fn a_full_joiner_is_reported_for_its_pg_and_an_in_sync_member_is_not() {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.event(HeadEvent::View(view(2, &[A, B], Some(C))));
    harness.write(1, 0, 9);
    harness.answer_by_disk(|disk, r| if disk == C { no_space(r) } else { None });
    harness.answer_by_disk(|disk, r| if disk == B { no_space(r) } else { None });
    let reports = harness.other.iter().filter_map(|command| match command {
        HeadCommand::ReportUnreachable { disk, reason } => Some((*disk, *reason)),
        _ => None,
    });
    assert_eq!(reports.collect::<Vec<_>>(), [(C, ReportReason::Full { pg: PG })]);
}

/// While a member is joining, zeros leave tombstones. An in-sync member without space for one holds
/// nothing there, so the in-sync members receive `Clear`. The joiner does not.
#[test]
fn only_the_joiner_must_keep_tombstones_when_space_runs_out() {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.event(HeadEvent::View(view(2, &[A, B], Some(C))));
    zero(&mut harness, 1, 8);
    let kept = |harness: &Harness| {
        let writes = harness.sent.iter().map(|(disk, _, request)| match request {
            Request::Write(write) => (*disk, matches!(write.body, Body::Zero { .. })),
            other => panic!("{other:?}"),
        });
        writes.collect::<Vec<_>>()
    };
    assert_eq!(kept(&harness), [(A, true), (B, true), (C, true)]);
    harness.answer_by_disk(|disk, r| if disk == B { no_space(r) } else { None });
    harness.sent.remove(0);
    harness.sent.pop();
    assert_eq!(kept(&harness), [(A, false), (B, false), (C, true)]);
    harness.answer_all(written);
    assert_eq!(harness.done, [(1, Ok(ClientReply::Written))]);
    zero(&mut harness, 2, 8);
    assert_eq!(sent_watermark(&harness), Version::ZERO, "the sequence numbers are withdrawn");
}

/// A store with full tables refuses zeros only if it holds nothing of the volume.
#[test]
fn refused_zeros_count_as_acknowledged() {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.write(1, 0, 9);
    harness.answer_all(written);
    zero(&mut harness, 2, 8);
    harness.answer_by_disk(|disk, r| if disk == B { no_space(r) } else { written(r) });
    assert_eq!(harness.done[1], (2, Ok(ClientReply::Written)));
    // The watermark does not advance, because B never had that sequence number.
    zero(&mut harness, 3, 0);
    assert_eq!(sent_watermark(&harness), Version::new(4, 1));
    harness.answer_all(written);
    zero(&mut harness, 4, 0);
    assert_eq!(sent_watermark(&harness), Version::new(4, 3), "all writes up to it are complete");
}

/// Returns a granted head for which only B's reply to `OpenLayer` is outstanding.
fn without_layer() -> Harness {
    let mut harness = Harness::new(ReadMode::Lease);
    harness.event(HeadEvent::Lease { valid_until_us: 9_000_000 });
    let views = vec![view(1, &[A, B, C], None)];
    harness.event(HeadEvent::Granted { head_epoch: HeadEpoch(4), reads: ReadMode::Lease, views });
    harness.answer_by_disk(|disk, request| match request {
        Request::OpenLayer { .. } => (disk != B).then_some(Reply::LayerOpened),
        Request::Install { .. } => Some(installed(vec![])),
        _ => None,
    });
    harness
}

fn refuse_layer(harness: &mut Harness) {
    harness.answer_by_disk(|_, r| match r {
        Request::OpenLayer { .. } => no_space(r),
        _ => None,
    });
}

/// If a store cannot even create the layer, writes fail at once without being sent. They succeed
/// again when there is space.
#[test]
fn no_space_for_the_layer_fails_writes() {
    let mut harness = without_layer();
    refuse_layer(&mut harness);
    harness.write(1, 0, 9);
    assert_eq!(harness.done, [(1, Err(ClientError::NoSpace))]);
    assert!(harness.sent.is_empty(), "nothing was sent");
    harness.request(2, ClientOp::Read { offset: 10 * 4096, len: 4096 });
    assert_eq!(harness.sent.len(), 1, "the other members can serve reads");
    harness.answer_all(deleted);
    harness.sent.clear();
    harness.advance(2_000_000);
    harness.write(3, 0, 9);
    assert_eq!(harness.done[1], (3, Err(ClientError::NoSpace)));
    harness.answer_by_disk(|disk, request| {
        let is_open = matches!(request, Request::OpenLayer { .. }) && disk == B;
        is_open.then_some(Reply::LayerOpened)
    });
    harness.write(4, 0, 9);
    harness.answer_all(written);
    assert!(harness.done.contains(&(4, Ok(ClientReply::Written))), "{:?}", harness.done);
}

/// The write was sent before B refused the layer. It is undone to zeros, because B holds nothing.
#[test]
fn a_write_sent_before_the_layer_was_refused_is_undone() {
    let mut harness = without_layer();
    harness.write(1, 0, 9);
    refuse_layer(&mut harness);
    harness.answer_by_disk(|disk, r| if disk == B { deleted(r) } else { written(r) });
    assert_eq!(harness.sent_to(), [A, B, C]);
    assert!(harness.sent.iter().all(|(_, _, r)| {
        matches!(r, Request::Write(w) if w.version == Version::new(4, 2)
            && w.body == Body::Zero { blocks: 1 })
    }));
    harness.answer_by_disk(|disk, r| if disk == B { deleted(r) } else { written(r) });
    assert_eq!(harness.done, [(1, Err(ClientError::NoSpace))]);
}
