//! Tests of writes to members that are out of space (`docs/internals/protocol.md`, "No space"). A
//! refused write must remain on no replica, and writes that need no space must continue.

use shoal_engine::head::*;
use shoal_types::*;

use super::harness::*;

fn no_space(_: &Request) -> Option<Reply> {
    Some(Reply::Refused(Refusal::NoSpace))
}

fn deleted(_: &Request) -> Option<Reply> {
    Some(Reply::Refused(Refusal::Deleted))
}

fn sent_watermark(bench: &Bench) -> Version {
    match &bench.sent[0].2 {
        Request::Write(write) => write.watermark,
        other => panic!("{other:?}"),
    }
}

fn zero(bench: &mut Bench, op: u64, block: u64) {
    bench.request(op, ClientOp::Zero { offset: block * 4096, len: 4096 });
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
fn full() -> Bench {
    let mut bench = Bench::active(ReadMode::Lease);
    bench.write(1, 0, 9);
    bench.answer_of(|disk, r| written_with_free(r, if disk == C { 0 } else { 1 }));
    bench.done.clear();
    bench
}

#[test]
fn a_write_refused_by_the_probed_member_reaches_no_other() {
    let mut bench = full();
    bench.write(2, 1, 9);
    assert_eq!(bench.sent_to(), [C], "only the fullest member is probed");
    bench.answer_all(no_space);
    assert_eq!(bench.done, [(2, Err(ClientError::NoSpace))]);
    assert!(bench.sent.is_empty(), "there is nothing to undo");
    zero(&mut bench, 3, 0);
    assert_eq!(bench.sent.len(), 3, "zeros need no space");
    assert_eq!(
        sent_watermark(&bench),
        Version::new(4, 1),
        "C never had the number that it refused"
    );
    bench.answer_all(written);
    assert_eq!(bench.done[1], (3, Ok(ClientReply::Written)));
}

#[test]
fn an_overwrite_on_a_full_pool_goes_to_all() {
    let mut bench = full();
    for op in 2..5 {
        bench.write(op, 0, op as u8);
        assert_eq!(bench.sent_to(), [C]);
        bench.answer_all(|r| written_with_free(r, 0));
        assert_eq!(bench.sent_to(), [A, B], "C accepted the probe");
        bench.answer_of(|_, r| written_with_free(r, 1));
        assert_eq!(bench.done.pop(), Some((op, Ok(ClientReply::Written))));
    }
}

#[test]
fn requests_in_flight_reserve_space() {
    let mut bench = Bench::active(ReadMode::Lease);
    bench.write(1, 0, 9);
    bench.answer_all(|r| written_with_free(r, 1));
    bench.write(2, 1, 9);
    assert_eq!(bench.sent.len(), 3, "there is space for one block");
    bench.write(3, 2, 9);
    assert_eq!(bench.sent.len(), 4, "the second write is probed");
}

/// Returns a head with a write that C accepted and `by` refused.
fn refused_by(by: DiskId) -> Bench {
    let mut bench = full();
    bench.write(2, 1, 9);
    bench.answer_all(|r| written_with_free(r, 0));
    bench.answer_of(|disk, r| if disk == by { no_space(r) } else { written_with_free(r, 0) });
    bench
}

/// Undoes a write that A refused after C accepted it. A also refuses the first attempt of the undo.
/// Returns the targets and the version of the second attempt.
fn undone_at_the_second_try(old: BlockState) -> (Vec<DiskId>, Version) {
    let mut bench = refused_by(A);
    assert!(bench.done.is_empty());
    assert_eq!(bench.sent_to(), [A], "the refusing member has the old data");
    bench.answer_all(|_| Some(Reply::Blocks { blocks: vec![old.clone()] }));
    assert_eq!(bench.sent_to(), [A, B, C]);
    bench.answer_of(|disk, r| if disk == A { no_space(r) } else { written_with_free(r, 0) });
    bench.later(50_000);
    let again = bench.sent_to();
    let Request::Write(write) = &bench.sent[0].2 else { panic!("an undo writes") };
    let version = write.version;
    bench.answer_all(|r| written_with_free(r, 0));
    assert_eq!(bench.done, [(2, Err(ClientError::NoSpace))]);
    (again, version)
}

#[test]
fn a_write_that_another_member_refuses_is_undone() {
    let zeros = undone_at_the_second_try(BlockState::Absent);
    assert_eq!(zeros, (vec![A], Version::new(4, 3)), "zeros are retried under the same version");
    let data = bytes::Bytes::from(vec![7; 4096]);
    let crc = checksum::block_crc(LAYER, 1, &data);
    let data = undone_at_the_second_try(BlockState::Data { data, crc });
    assert_eq!(data, (vec![A, B, C], Version::new(4, 4)), "data needs a new version");
}

/// The other members may have overwritten the old data. If the refusing member cannot read it, the
/// undo would never finish.
#[test]
fn a_member_that_refuses_and_cannot_read_the_old_data_is_reported() {
    let mut bench = refused_by(A);
    let bad = |_: &Request| Some(Reply::Refused(Refusal::BadBlock));
    bench.answer_all(bad);
    assert_eq!(bench.sent_to(), [A], "the block may have been repaired");
    bench.answer_all(bad);
    let report = |command: &HeadCommand| {
        matches!(
            command,
            HeadCommand::ReportUnreachable { disk: A, reason: ReportReason::Unreadable }
        )
    };
    assert!(bench.other.iter().any(report), "{:?}", bench.other);
    bench.event(HeadEvent::View(view(2, &[B, C], None)));
    for _ in 0..4 {
        bench.later(50_000);
        bench.answer_all(|r| match r {
            Request::Install { .. } => Some(installed(vec![])),
            _ => written_with_free(r, 9),
        });
    }
    assert_eq!(bench.done, [(2, Ok(ClientReply::Written))], "{:?}", bench.sent);
}

/// A is the last in-sync member. It refuses a write of `blocks` blocks at block 1, which the joiner
/// C has accepted.
fn refused_by_the_last(blocks: usize) -> Bench {
    let mut bench = Bench::active(ReadMode::Lease);
    bench.event(HeadEvent::MinInSync { count: 1 });
    bench.event(HeadEvent::View(view(2, &[A], Some(C))));
    let data = bytes::Bytes::from(vec![9; blocks * 4096]);
    bench.request(1, ClientOp::Write { offset: 4096, data });
    bench.answer_of(|disk, r| if disk == A { no_space(r) } else { written(r) });
    bench
}

/// Asserts that the only outstanding requests write `body` to A and C, and acknowledges them.
fn expect_write(bench: &mut Bench, block: u64, body: &Body) {
    assert_eq!(bench.sent_to(), [A, C]);
    let is_it = |r: &Request| matches!(r, Request::Write(w) if w.block == block && w.body == *body);
    assert!(bench.sent.iter().all(|(_, _, r)| is_it(r)), "{:?}", bench.sent);
    bench.answer_all(written);
}

/// The last in-sync member cannot be evicted. Blocks that stay unreadable are written back as lost,
/// and the others are restored.
#[test]
fn blocks_that_the_last_in_sync_member_cannot_read_are_undone_as_lost() {
    let mut bench = refused_by_the_last(3);
    let since = bench.now_us;
    while !matches!(bench.sent[..], [(_, _, Request::Write(_)), ..]) {
        bench.answer_all(|r| match r {
            Request::Read { blocks: 3, .. } => Some(Reply::Refused(Refusal::BadBlock)),
            Request::Read { block: 1, .. } => {
                Some(Reply::Blocks { blocks: vec![BlockState::Absent] })
            }
            Request::Read { block, .. } => {
                Some(Reply::Blocks { blocks: vec![BlockState::Lost { crc: *block as u32 }] })
            }
            _ => None,
        });
        bench.later(100_000);
    }
    assert!(bench.now_us > since + 20_000_000, "each block has its own timeout");
    expect_write(&mut bench, 1, &Body::Zero { blocks: 1 });
    expect_write(&mut bench, 2, &Body::Lost { crc: 2 });
    expect_write(&mut bench, 3, &Body::Lost { crc: 3 });
    assert_eq!(bench.done, [(1, Err(ClientError::NoSpace))]);
    let is_report = |c: &HeadCommand| matches!(c, HeadCommand::ReportUnreachable { .. });
    assert!(!bench.other.iter().any(is_report), "{:?}", bench.other);
}

/// The path to the member's disk failed briefly.
#[test]
fn a_block_that_becomes_readable_again_is_not_lost() {
    let mut bench = refused_by_the_last(1);
    for _ in 0..20 {
        bench.answer_all(|r| match r {
            Request::Read { .. } => {
                Some(Reply::Blocks { blocks: vec![BlockState::Lost { crc: 77 }] })
            }
            _ => panic!("declared lost too early: {r:?}"),
        });
        bench.later(50_000);
    }
    let data = bytes::Bytes::from(vec![7; 4096]);
    let crc = checksum::block_crc(LAYER, 1, &data);
    let old = BlockState::Data { data: data.clone(), crc };
    bench.answer_all(|_| Some(Reply::Blocks { blocks: vec![old.clone()] }));
    let encoding = message::Encoding::PLAIN;
    expect_write(&mut bench, 1, &Body::Data { data, crcs: vec![crc], encoding });
    assert_eq!(bench.done, [(1, Err(ClientError::NoSpace))]);
}

/// All members report no free space. Unless the one that is really full is probed first, another
/// member accepts every new block, which must then be undone.
#[test]
fn the_member_that_refused_last_is_probed_first() {
    let mut bench = refused_by(B);
    bench.answer_all(|_| Some(Reply::Blocks { blocks: vec![BlockState::Absent] }));
    bench.answer_all(|r| written_with_free(r, 0));
    assert_eq!(bench.done, [(2, Err(ClientError::NoSpace))]);
    bench.later(1);
    for op in 3..6 {
        bench.write(op, op, 9);
        assert_eq!(bench.sent_to(), [B]);
        bench.answer_all(no_space);
        assert_eq!(bench.done.last(), Some(&(op, Err(ClientError::NoSpace))));
    }
}

/// The first reply was lost with the connection, and may have been an acknowledgement.
#[test]
fn a_refusal_of_a_resent_write_is_undone() {
    let mut bench = full();
    bench.write(2, 1, 9);
    bench.event(HeadEvent::Disconnected { disk: C });
    bench.sent.clear();
    bench.event(HeadEvent::Connected { disk: C });
    assert_eq!(bench.sent_to(), [C], "the probe is resent");
    bench.answer_all(no_space);
    assert!(bench.done.is_empty());
    assert!(matches!(bench.sent[0], (C, _, Request::Read { .. })));
}

/// A new view resends the write to all of its targets, and earlier replies no longer count.
#[test]
fn a_view_change_ends_the_space_probe() {
    let mut bench = full();
    bench.write(2, 1, 9);
    bench.event(HeadEvent::View(view(2, &[A, B], None)));
    assert_eq!(bench.sent_to(), [C, A, B]);
    bench.sent.remove(0);
    bench.answer_all(written);
    assert_eq!(bench.done, [(2, Ok(ClientReply::Written))]);
}

/// A joiner's refusal never fails a write, so probing it would be pointless.
#[test]
fn a_full_joiner_is_not_probed() {
    let mut bench = Bench::active(ReadMode::Lease);
    bench.event(HeadEvent::View(view(2, &[A, B], Some(C))));
    bench.write(1, 0, 9);
    bench.answer_of(|disk, r| written_with_free(r, if disk == C { 0 } else { 100 }));
    bench.write(2, 1, 9);
    assert_eq!(bench.sent.len(), 3);
}

/// The report names the PG, because the disk may have space for its other PGs.
#[test]
fn a_full_joiner_is_reported_for_its_pg_and_an_in_sync_member_is_not() {
    let mut bench = Bench::active(ReadMode::Lease);
    bench.event(HeadEvent::View(view(2, &[A, B], Some(C))));
    bench.write(1, 0, 9);
    bench.answer_of(|disk, r| if disk == C { no_space(r) } else { None });
    bench.answer_of(|disk, r| if disk == B { no_space(r) } else { None });
    let reports = bench.other.iter().filter_map(|command| match command {
        HeadCommand::ReportUnreachable { disk, reason } => Some((*disk, *reason)),
        _ => None,
    });
    assert_eq!(reports.collect::<Vec<_>>(), [(C, ReportReason::Full { pg: PG })]);
}

/// While a member is joining, zeros leave tombstones. An in-sync member without space for one holds
/// nothing there, so the in-sync members receive `Clear`. The joiner does not.
#[test]
fn only_the_joiner_must_keep_tombstones_when_space_runs_out() {
    let mut bench = Bench::active(ReadMode::Lease);
    bench.event(HeadEvent::View(view(2, &[A, B], Some(C))));
    zero(&mut bench, 1, 8);
    let kept = |bench: &Bench| {
        let writes = bench.sent.iter().map(|(disk, _, request)| match request {
            Request::Write(write) => (*disk, matches!(write.body, Body::Zero { .. })),
            other => panic!("{other:?}"),
        });
        writes.collect::<Vec<_>>()
    };
    assert_eq!(kept(&bench), [(A, true), (B, true), (C, true)]);
    bench.answer_of(|disk, r| if disk == B { no_space(r) } else { None });
    bench.sent.remove(0);
    bench.sent.pop();
    assert_eq!(kept(&bench), [(A, false), (B, false), (C, true)]);
    bench.answer_all(written);
    assert_eq!(bench.done, [(1, Ok(ClientReply::Written))]);
    zero(&mut bench, 2, 8);
    assert_eq!(sent_watermark(&bench), Version::ZERO, "the sequence numbers are withdrawn");
}

/// A store with full tables refuses zeros only if it holds nothing of the volume.
#[test]
fn refused_zeros_count_as_acknowledged() {
    let mut bench = Bench::active(ReadMode::Lease);
    bench.write(1, 0, 9);
    bench.answer_all(written);
    zero(&mut bench, 2, 8);
    bench.answer_of(|disk, r| if disk == B { no_space(r) } else { written(r) });
    assert_eq!(bench.done[1], (2, Ok(ClientReply::Written)));
    // The watermark does not advance, because B never had that sequence number.
    zero(&mut bench, 3, 0);
    assert_eq!(sent_watermark(&bench), Version::new(4, 1));
    bench.answer_all(written);
    zero(&mut bench, 4, 0);
    assert_eq!(sent_watermark(&bench), Version::new(4, 3), "all writes up to it are complete");
}

/// Returns a granted head for which only B's reply to `OpenLayer` is outstanding.
fn without_layer() -> Bench {
    let mut bench = Bench::new(ReadMode::Lease);
    bench.event(HeadEvent::Lease { valid_until_us: 9_000_000 });
    let views = vec![view(1, &[A, B, C], None)];
    bench.event(HeadEvent::Granted { head_epoch: HeadEpoch(4), reads: ReadMode::Lease, views });
    bench.answer_of(|disk, request| match request {
        Request::OpenLayer { .. } => (disk != B).then_some(Reply::LayerOpened),
        Request::Install { .. } => Some(installed(vec![])),
        _ => None,
    });
    bench
}

fn refuse_layer(bench: &mut Bench) {
    bench.answer_of(|_, r| match r {
        Request::OpenLayer { .. } => no_space(r),
        _ => None,
    });
}

/// If a store cannot even create the layer, writes fail at once without being sent. They succeed
/// again when there is space.
#[test]
fn no_space_for_the_layer_fails_writes() {
    let mut bench = without_layer();
    refuse_layer(&mut bench);
    bench.write(1, 0, 9);
    assert_eq!(bench.done, [(1, Err(ClientError::NoSpace))]);
    assert!(bench.sent.is_empty(), "nothing was sent");
    bench.request(2, ClientOp::Read { offset: 10 * 4096, len: 4096 });
    assert_eq!(bench.sent.len(), 1, "the other members can serve reads");
    bench.answer_all(deleted);
    bench.sent.clear();
    bench.later(2_000_000);
    bench.write(3, 0, 9);
    assert_eq!(bench.done[1], (3, Err(ClientError::NoSpace)));
    bench.answer_of(|disk, request| {
        let asked = matches!(request, Request::OpenLayer { .. }) && disk == B;
        asked.then_some(Reply::LayerOpened)
    });
    bench.write(4, 0, 9);
    bench.answer_all(written);
    assert!(bench.done.contains(&(4, Ok(ClientReply::Written))), "{:?}", bench.done);
}

/// The write was sent before B refused the layer. It is undone to zeros, because B holds nothing.
#[test]
fn a_write_sent_before_the_layer_was_refused_is_undone() {
    let mut bench = without_layer();
    bench.write(1, 0, 9);
    refuse_layer(&mut bench);
    bench.answer_of(|disk, r| if disk == B { deleted(r) } else { written(r) });
    assert_eq!(bench.sent_to(), [A, B, C]);
    assert!(bench.sent.iter().all(|(_, _, r)| {
        matches!(r, Request::Write(w) if w.version == Version::new(4, 2)
            && w.body == Body::Zero { blocks: 1 })
    }));
    bench.answer_of(|disk, r| if disk == B { deleted(r) } else { written(r) });
    assert_eq!(bench.done, [(1, Err(ClientError::NoSpace))]);
}
