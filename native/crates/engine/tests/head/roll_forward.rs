//! Tests of takeovers in which the newest version of a block is unreadable on the members that list
//! it (rule 14).

use shoal_engine::head::*;
use shoal_types::message::{EntryInfo, EntryKind};
use shoal_types::*;

use super::harness::*;

const OLD: Version = Version::new(3, 8);
const NEWEST: Version = Version::new(3, 9);

fn entry(version: Version) -> EntryInfo {
    EntryInfo { layer: LAYER, block: 0, version, stamp: PgEpoch(1), kind: EntryKind::Data }
}

/// Starts a takeover in which B lists the newest version. `others` is the reply of A and C, as
/// (entries, watermark).
fn taken_over(others: &(Vec<EntryInfo>, Version)) -> Bench {
    let mut bench = Bench::new(ReadMode::Lease);
    bench.event(HeadEvent::Lease { valid_until_us: 1_000_000 });
    let views = vec![view(1, &[A, B, C], None)];
    bench.event(HeadEvent::Granted { head_epoch: HeadEpoch(4), reads: ReadMode::Lease, views });
    bench.answer_of(|disk, request| {
        let lists = if disk == B { (vec![entry(NEWEST)], OLD) } else { others.clone() };
        let (entries, watermark) = lists;
        Some(match request {
            Request::Install { .. } => {
                Reply::Installed { entries, watermark, newest: NEWEST, more: false }
            }
            _ => Reply::LayerOpened,
        })
    });
    // B is tried twice, because the block may have been repaired meanwhile.
    assert_eq!(bench.sent_to(), [B]);
    bench.answer_all(|_| Some(Reply::Refused(Refusal::BadBlock)));
    bench
}

fn assert_rolls(bench: &mut Bench, fill: u8) {
    assert_eq!(bench.sent_to(), [A, B, C]);
    let is_it = |body: &Body| match (body, data(0, fill)) {
        (Body::Data { data, .. }, BlockState::Data { data: wanted, .. }) => *data == wanted,
        _ => false,
    };
    assert!(bench.sent.iter().all(|(_, _, r)| matches!(r, Request::Write(w) if is_it(&w.body))));
}

#[test]
fn a_version_that_was_never_complete_is_skipped() {
    let mut bench = taken_over(&(vec![entry(OLD)], Version::ZERO));
    bench.answer_all(|_| Some(Reply::Refused(Refusal::BadBlock)));
    let asks_old =
        |r: &Request| matches!(r, Request::ReadEntry { entry, .. } if entry.version == OLD);
    assert!(bench.sent.iter().all(|(disk, _, r)| *disk != B && asks_old(r)), "{:?}", bench.sent);
    bench.answer_all(|_| Some(Reply::Entry { state: data(0, 8) }));
    assert_rolls(&mut bench, 8);
}

#[test]
fn the_settled_value_is_rolled_if_no_older_version_is_listed() {
    let mut bench = taken_over(&(vec![], OLD));
    bench.answer_all(|_| Some(Reply::Refused(Refusal::BadBlock)));
    assert!(matches!(bench.sent[..], [(_, _, Request::Read { .. })]), "{:?}", bench.sent);
    if bench.sent_to() == [B] {
        bench.answer_all(|_| Some(Reply::Refused(Refusal::BadBlock)));
    }
    bench.answer_all(|_| Some(Reply::Blocks { blocks: vec![data(0, 8)] }));
    assert_rolls(&mut bench, 8);
}

#[test]
fn a_version_that_is_settled_elsewhere_is_read_there_and_never_skipped() {
    let mut bench = taken_over(&(vec![], NEWEST));
    // The head tries B again, and then a member on which the version is settled.
    while bench.sent_to() == [B] {
        bench.answer_all(|_| Some(Reply::Refused(Refusal::BadBlock)));
    }
    assert!(matches!(bench.sent[..], [(A | C, _, Request::Read { .. })]), "{:?}", bench.sent);
    bench.answer_all(|_| Some(Reply::Blocks { blocks: vec![data(0, 9)] }));
    assert_rolls(&mut bench, 9);
}

#[test]
fn a_version_that_all_members_list_is_awaited() {
    let mut bench = taken_over(&(vec![entry(NEWEST)], OLD));
    for round in 0..12 {
        let asked = bench.sent.len();
        assert!(asked <= 1, "round {round}");
        bench.answer_all(|_| Some(Reply::Refused(Refusal::BadBlock)));
    }
    let writes = bench.sent.iter().any(|(_, _, r)| matches!(r, Request::Write(_)));
    assert!(!writes, "it may have been acknowledged");
}

/// Returns a head after every member has failed to read the newest version for the whole timeout.
fn declared_lost() -> Bench {
    let mut bench = taken_over(&(vec![entry(NEWEST)], OLD));
    while !matches!(bench.sent[..], [(_, _, Request::Write(_)), ..]) {
        bench.answer_all(|_| Some(Reply::Entry { state: BlockState::Lost { crc: 77 } }));
        bench.later(100_000);
    }
    bench
}

/// The other blocks of the PG must not wait indefinitely.
#[test]
fn a_version_that_stays_unreadable_is_declared_lost() {
    let mut bench = declared_lost();
    assert_eq!(bench.sent_to(), [A, B, C]);
    let marks = |r: &Request| matches!(r, Request::Write(w) if w.body == Body::Lost { crc: 77 });
    assert!(bench.sent.iter().all(|(_, _, r)| marks(r)), "{:?}", bench.sent);
    bench.answer_all(written);
    bench.event(HeadEvent::Lease { valid_until_us: u64::MAX });
    bench.request(1, ClientOp::Read { offset: 4096, len: 4096 });
    bench.answer_all(|_| Some(Reply::Blocks { blocks: vec![data(1, 5)] }));
    assert!(matches!(bench.done[..], [(1, Ok(_))]), "the rest is served: {:?}", bench.done);
}

/// The last in-sync member may have no space for an entry, and no readable data to restore.
#[test]
fn a_lost_block_that_is_refused_for_space_is_retried() {
    let mut bench = declared_lost();
    let version = |bench: &Bench| match &bench.sent[0].2 {
        Request::Write(write) => write.version,
        other => panic!("{other:?}"),
    };
    let first = version(&bench);
    let no_space = Reply::Refused(Refusal::NoSpace);
    bench.answer_of(|disk, r| if disk == A { Some(no_space.clone()) } else { written(r) });
    assert!(bench.sent.is_empty(), "nothing is read: {:?}", bench.sent);
    bench.later(50_000);
    assert_eq!(bench.sent_to(), [A, B, C]);
    assert!(version(&bench) > first, "A remembers what it refused");
    let is_report = |c: &HeadCommand| matches!(c, HeadCommand::ReportUnreachable { .. });
    assert!(!bench.other.iter().any(is_report), "{:?}", bench.other);
    bench.answer_all(written);
    assert_eq!(bench.head.status().phase, HeadPhase::Active);
}

/// Only the joiner lists the block. The in-sync replicas are settled and corrupt, and one of them
/// has also lost the checksum.
#[test]
fn a_lost_block_keeps_the_checksum_that_any_member_reports() {
    let mut bench = Bench::new(ReadMode::Lease);
    let views = vec![view(2, &[A, B], Some(C))];
    bench.event(HeadEvent::Granted { head_epoch: HeadEpoch(4), reads: ReadMode::Lease, views });
    bench.answer_of(|disk, request| {
        let entries = if disk == C { vec![entry(NEWEST)] } else { vec![] };
        Some(match request {
            Request::Install { .. } => installed(entries),
            _ => Reply::LayerOpened,
        })
    });
    while !matches!(bench.sent[..], [(_, _, Request::Write(_)), ..]) {
        bench.answer_of(|disk, request| {
            assert!(matches!(request, Request::Read { blocks: 1, .. }), "{request:?}");
            // B is read first.
            let crc = if disk == B { 77 } else { 0 };
            Some(Reply::Blocks { blocks: vec![BlockState::Lost { crc }] })
        });
        bench.later(100_000);
    }
    let marks = |r: &Request| matches!(r, Request::Write(w) if w.body == Body::Lost { crc: 77 });
    assert!(bench.sent.iter().all(|(_, _, r)| marks(r)), "{:?}", bench.sent);
}
