//! Lost voters went on without the survivor of `cluster recover`, wrote and settled something in a group, came back, and
//! were brought up to date from the survivor. With the watermark of that other history, the next take-over would take the
//! SURVIVOR for one that lost writes.

mod common;
mod member_bench;

use member_bench::{LAYER, ME, PG, S, V};
use shoal_engine::head::*;
use shoal_engine::insync::PgRecord;
use shoal_engine::member::*;
use shoal_types::*;

#[test]
fn survivor_of_a_recovery_is_not_taken_for_one_that_lost_writes() {
    // The record, as the survivor S knew it; it jumps, and the other one, ME, is away and leaves.
    let mut record = PgRecord::new(PG, &[ME, S]);
    while record.epoch < PgEpoch(4) {
        record.epoch = record.epoch.next();
    }
    record.skip_epochs();
    record.remove(ME, None).unwrap();
    let join_at = record.join(ME, record.epoch).unwrap();
    let joining = record.view().joining.unwrap();
    assert!(!joining.full && joining.out_at == PgEpoch(4), "brought up to date from there on");

    // ME went on under epoch 5, head 3, and settled (3, 7) there. S never heard of it: its newest is (2, 5).
    let (of_source, head_epoch) = (Version::new(2, 5), HeadEpoch(70_000));
    let mut bench = member_bench::Bench::new(true);
    bench.event(MemberEvent::View(record.view()));
    let (heads, layers) = (vec![(V, HeadEpoch(2))], vec![(V, LAYER)]);
    bench.answer(Reply::JoinOpened {
        heads,
        layers,
        marks: vec![(V, of_source, of_source)],
        more: false,
    });
    let source = copy_one_block(&mut bench);
    record.mark_in_sync(ME, join_at, source).unwrap();
    let view = record.view();
    bench.event(MemberEvent::View(view.clone()));
    assert_eq!(view.in_sync, [ME, S]);

    // The next head takes the volume: what ME answers is its own word, S has nothing newer than before.
    let (volume, pg, pg_epoch, role) = (V, PG, view.epoch, Role::InSync);
    bench.replies.clear();
    bench.request(Request::Install { volume, pg, head_epoch, pg_epoch, role, after: None });
    bench.store(Ok(StoreReply::Done));
    bench.store(Ok(StoreReply::Unsettled { entries: vec![], more: false }));
    let word = bench.replies.pop().unwrap();

    let mut head = common::Bench::new(ReadMode::Lease);
    head.event(HeadEvent::Granted { head_epoch, reads: ReadMode::Lease, views: vec![view] });
    head.answer_of(|disk, request| match request {
        Request::OpenLayer { .. } => Some(Reply::LayerOpened),
        Request::Install { .. } if disk == ME => Some(word.clone()),
        Request::Install { .. } => {
            let (entries, watermark, newest) = (vec![], of_source, of_source);
            Some(Reply::Installed { entries, watermark, newest, more: false })
        }
        _ => None,
    });
    let blamed = head.other.iter().find_map(|command| match command {
        HeadCommand::ReportUnreachable { disk, reason } => Some((*disk, *reason)),
        _ => None,
    });
    assert_eq!(blamed, Some((S, ReportReason::Behind { pg: PG })), "in this group alone");
}

/// What the joiner wrote beyond the recovery is replaced by what the source has, which is nothing. Gives the source.
fn copy_one_block(bench: &mut member_bench::Bench) -> DiskId {
    loop {
        if !bench.ops.is_empty() {
            let reply = match &bench.ops[0].1 {
                StoreOp::Unsettled { .. } => StoreReply::Unsettled { entries: vec![], more: false },
                StoreOp::Changed { .. } => {
                    // What it wrote beyond the recovery: one block.
                    let (volume, layer, stamp) = (V, LAYER, PgEpoch(5));
                    let entry = message::CopyEntry { volume, layer, block: 0, mask: 1, stamp };
                    StoreReply::Changed { entries: vec![entry], more: false }
                }
                _ => StoreReply::Done,
            };
            bench.store(Ok(reply));
            continue;
        }
        match bench.other.first() {
            Some(MemberOutput::RemoteRequest { request: Request::CopyList { .. }, .. }) => {
                bench.answer(Reply::CopyList { entries: vec![], more: false });
            }
            Some(MemberOutput::RemoteRequest { request: Request::CopyRead { .. }, .. }) => {
                let (version, stamp, state) = (Version::ZERO, PgEpoch::ZERO, BlockState::Absent);
                let block = message::CopyBlock { version, stamp, state };
                bench.answer(Reply::CopyBlocks { blocks: vec![block] });
            }
            Some(MemberOutput::JoinDone { source, .. }) => return *source,
            other => panic!("{other:?}"),
        }
    }
}

/// The survivor knew head 5, and lost voters had gone on to head 9: less than the whole jump lies between.
#[test]
fn heads_that_the_survivor_never_heard_of_make_nobody_unfit() {
    let view = PgView {
        pg: PG,
        epoch: PgEpoch(65_545),
        in_sync: vec![ME, S],
        joining: None,
        members: vec![ME, S],
    };
    let (head_epoch, reads) = (HeadEpoch(65_542), ReadMode::Lease);
    let mut head = common::Bench::new(reads);
    head.event(HeadEvent::Granted { head_epoch, reads, views: vec![view] });
    head.answer_of(|disk, request| match request {
        Request::OpenLayer { .. } => Some(Reply::LayerOpened),
        Request::Install { .. } => {
            let newest = Version::new(if disk == ME { 9 } else { 5 }, 100);
            let (entries, watermark) = (vec![], newest);
            Some(Reply::Installed { entries, watermark, newest, more: false })
        }
        _ => None,
    });
    let reported = head.other.iter().filter_map(|command| match command {
        HeadCommand::ReportUnreachable { disk, reason } => Some((*disk, *reason)),
        _ => None,
    });
    assert_eq!(reported.collect::<Vec<_>>(), [(S, ReportReason::Behind { pg: PG })]);
}

/// The source may have been filled only in part when all was lost.
#[test]
fn what_this_store_has_of_before_a_recovery_is_not_given_up_for_a_source_without_it() {
    let mut bench = member_bench::Bench::new(true);
    let (join_at, out_at) = (PgEpoch(65_605), PgEpoch(4));
    let joining = Some(shoal_types::pg::Joining { disk: ME, join_at, out_at, full: false });
    let (in_sync, members) = (vec![S], vec![ME, S]);
    bench.event(MemberEvent::View(PgView { pg: PG, epoch: join_at, in_sync, joining, members }));
    let settled = Version::new(3, 100);
    let (heads, layers) = (vec![(V, HeadEpoch(70_000))], vec![(V, LAYER)]);
    let marks = vec![(V, settled, settled)];
    bench.answer(Reply::JoinOpened { heads, layers, marks, more: false });
    let since = loop {
        let reply = match &bench.ops[0].1 {
            StoreOp::Changed { since, .. } => break *since,
            StoreOp::Unsettled { .. } => StoreReply::Unsettled { entries: vec![], more: false },
            _ => StoreReply::Done,
        };
        bench.store(Ok(reply));
    };
    assert_eq!(since, PgEpoch(5));
}

/// S was put out before the recovery, and the survivor had not heard of it; T has all that this store had.
#[test]
fn a_source_that_lacks_what_is_settled_here_is_passed_over() {
    const T: DiskId = DiskId(3);
    for is_there in [true, false] {
        let mut bench = member_bench::Bench::new(true);
        if !is_there {
            bench.event(MemberEvent::Disconnected { disk: T });
        }
        let (join_at, out_at) = (PgEpoch(65_605), PgEpoch(4));
        let joining = Some(shoal_types::pg::Joining { disk: ME, join_at, out_at, full: false });
        let (in_sync, members) = (vec![S, T], vec![ME, S, T]);
        let view = PgView { pg: PG, epoch: join_at, in_sync, joining, members };
        bench.event(MemberEvent::View(view));
        let (older, heads) = (Version::new(2, 5), vec![(V, HeadEpoch(70_000))]);
        let (layers, marks) = (vec![(V, LAYER)], vec![(V, older, older)]);
        bench.answer(Reply::JoinOpened { heads, layers, marks, more: false });
        assert!(bench.ops.is_empty(), "nothing is replaced yet");
        match &bench.other[..] {
            [MemberOutput::RemoteRequest { disk: T, request: Request::JoinOpen { .. }, .. }] => {
                assert!(is_there);
            }
            [
                MemberOutput::JoinFailed {
                    reason: JoinFailure::SourceUnreachable { source: T },
                    ..
                },
            ] => {
                assert!(!is_there, "it is waited for");
            }
            other => panic!("{other:?}"),
        }
    }
}
