//! While the later survivor of `cluster recover` was away, the others moved a group off this disk, and a minute later it
//! dropped its copy. The survivor's record is older: there the disk only missed what came after `out_at`. Brought up to
//! date on top of nothing, it would answer zeros for all that was written before.

mod member_bench;

use member_bench::{Bench, LAYER, ME, PG, S, V};
use shoal_engine::insync::PgRecord;
use shoal_engine::member::*;
use shoal_types::*;

#[test]
fn a_copy_that_was_dropped_in_the_lost_history_is_filled_whole() {
    // The survivor's record: both in sync at epoch 4.
    let mut record = PgRecord::new(PG, &[ME, S]);
    while record.epoch < PgEpoch(4) {
        record.epoch = record.epoch.next();
    }
    let mut bench = Bench::new(true);
    // The lost voters: S is away; the group moves to others, and this disk drops its copy.
    let others = vec![DiskId(8), DiskId(9)];
    let (in_sync, members) = (others.clone(), others);
    let moved = PgView { pg: PG, epoch: PgEpoch(10), in_sync, joining: None, members };
    bench.event(MemberEvent::View(moved));
    bench.event(MemberEvent::RemovedFromPg { pg: PG, epoch: PgEpoch(10) });
    assert!(matches!(bench.store(Ok(StoreReply::Done)), StoreOp::Raise(_)));
    assert!(
        matches!(bench.store(Ok(StoreReply::Done)), StoreOp::DropPg { .. }),
        "nothing is left here"
    );

    // `cluster recover` on S; this peer was away then, left the in-sync set, and comes back.
    record.skip_epochs();
    record.remove(ME, None).unwrap();
    record.join(ME, record.epoch).unwrap();
    bench.event(MemberEvent::View(record.view()));
    let marks = vec![(V, Version::new(2, 5), Version::new(2, 5))];
    let (heads, layers) = (vec![(V, HeadEpoch(2))], vec![(V, LAYER)]);
    bench.answer(Reply::JoinOpened { heads, layers, marks, more: false });
    let mut copied_since = None;
    loop {
        if !bench.ops.is_empty() {
            let reply = match &bench.ops[0].1 {
                StoreOp::Unsettled { .. } => StoreReply::Unsettled { entries: vec![], more: false },
                StoreOp::Changed { .. } => StoreReply::Changed { entries: vec![], more: false },
                _ => StoreReply::Done,
            };
            bench.store(Ok(reply));
            continue;
        }
        match bench.other.first() {
            Some(MemberOutput::RemoteRequest {
                request: Request::CopyList { since, .. }, ..
            }) => {
                copied_since = Some(*since);
                // S holds blocks of epochs 1 to 4 only.
                bench.answer(Reply::CopyList { entries: vec![], more: false });
            }
            Some(MemberOutput::JoinDone { .. }) => break,
            other => panic!("{other:?}"),
        }
    }
    assert!(
        copied_since <= Some(PgEpoch(1)),
        "{copied_since:?}: in sync without the blocks of before"
    );
}

/// The survivor's record: both in sync at epoch 4, and ME out since the recovery.
fn recovered_record() -> PgRecord {
    let mut record = PgRecord::new(PG, &[ME, S]);
    while record.epoch < PgEpoch(4) {
        record.epoch = record.epoch.next();
    }
    record.skip_epochs();
    record.remove(ME, None).unwrap();
    record
}

/// The source restarts when the copying has only begun: what came so far is no copy of before.
#[test]
fn a_copy_that_is_filled_whole_is_so_in_the_next_session_too() {
    let mut record = recovered_record();
    // ME had settled (3, 7) with the lost voters, S has nothing beyond (2, 5): ME drops what it holds.
    let mut bench = Bench::new(true);
    for session in 1..=2 {
        record.join(ME, record.epoch).unwrap();
        bench.other.clear();
        bench.event(MemberEvent::View(record.view()));
        let marks = vec![(V, Version::new(2, 5), Version::new(2, 5))];
        let (heads, layers) = (vec![(V, HeadEpoch(2))], vec![(V, LAYER)]);
        bench.answer(Reply::JoinOpened { heads, layers, marks, more: false });
        while !bench.ops.is_empty() {
            let reply = match &bench.ops[0].1 {
                StoreOp::Unsettled { .. } => StoreReply::Unsettled { entries: vec![], more: false },
                StoreOp::Changed { .. } => StoreReply::Changed { entries: vec![], more: false },
                _ => StoreReply::Done,
            };
            bench.store(Ok(reply));
        }
        let Some(MemberOutput::RemoteRequest { request: Request::CopyList { since, .. }, .. }) =
            bench.other.first()
        else {
            panic!("{:?}", bench.other)
        };
        assert!(*since <= PgEpoch(1), "session {session} asks for what is newer than {since:?}");
    }
}

/// The source had left the group, and dropped its copy; the survivor had not heard of that.
#[test]
fn a_copy_is_not_dropped_for_a_source_that_holds_nothing_of_the_group() {
    let (mut record, mut bench) = (recovered_record(), Bench::new(true));
    record.join(ME, record.epoch).unwrap();
    bench.event(MemberEvent::View(record.view()));
    // Heads and layers are the store's; the group's marks went with its copy.
    let (heads, layers) = (vec![(V, HeadEpoch(3))], vec![(V, LAYER)]);
    bench.answer(Reply::JoinOpened { heads, layers, marks: vec![], more: false });
    while !bench.ops.is_empty() {
        let reply = match &bench.ops[0].1 {
            StoreOp::Unsettled { .. } => StoreReply::Unsettled { entries: vec![], more: false },
            StoreOp::Changed { since, .. } => {
                assert!(
                    *since > PgEpoch(4),
                    "what is older is not replaced by the nothing over there"
                );
                StoreReply::Changed { entries: vec![], more: false }
            }
            _ => StoreReply::Done,
        };
        let op = bench.store(Ok(reply));
        assert!(!matches!(op, StoreOp::DropPg { .. }), "the only copy that is left");
    }
}
