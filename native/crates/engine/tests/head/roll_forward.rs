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
fn taken_over(others: &(Vec<EntryInfo>, Version)) -> Harness {
    let mut harness = Harness::new(ReadMode::Lease);
    harness.event(HeadEvent::Lease { valid_until_us: 1_000_000 });
    let views = vec![view(1, &[A, B, C], None)];
    harness.event(HeadEvent::Granted { head_epoch: HeadEpoch(4), reads: ReadMode::Lease, views });
    harness.answer_by_disk(|disk, request| {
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
    assert_eq!(harness.sent_to(), [B]);
    harness.answer_all(|_| Some(Reply::Refused(Refusal::BadBlock)));
    harness
}

fn assert_rolls(harness: &mut Harness, fill: u8) {
    assert_eq!(harness.sent_to(), [A, B, C]);
    let is_it = |body: &Body| match (body, data(0, fill)) {
        (Body::Data { data, .. }, BlockState::Data { data: wanted, .. }) => **data == *wanted,
        _ => false,
    };
    assert!(harness.sent.iter().all(|(_, _, r)| matches!(r, Request::Write(w) if is_it(&w.body))));
}

#[test]
fn a_version_that_was_never_complete_is_skipped() {
    let mut harness = taken_over(&(vec![entry(OLD)], Version::ZERO));
    harness.answer_all(|_| Some(Reply::Refused(Refusal::BadBlock)));
    let reads_old =
        |r: &Request| matches!(r, Request::ReadEntry { entry, .. } if entry.version == OLD);
    assert!(
        harness.sent.iter().all(|(disk, _, r)| *disk != B && reads_old(r)),
        "{:?}",
        harness.sent
    );
    harness.answer_all(|_| Some(Reply::Entry { state: data(0, 8) }));
    assert_rolls(&mut harness, 8);
}

#[test]
fn the_settled_value_is_rolled_if_no_older_version_is_listed() {
    let mut harness = taken_over(&(vec![], OLD));
    harness.answer_all(|_| Some(Reply::Refused(Refusal::BadBlock)));
    assert!(matches!(harness.sent[..], [(_, _, Request::Read { .. })]), "{:?}", harness.sent);
    if harness.sent_to() == [B] {
        harness.answer_all(|_| Some(Reply::Refused(Refusal::BadBlock)));
    }
    harness.answer_all(|_| Some(Reply::Blocks { blocks: vec![data(0, 8)] }));
    assert_rolls(&mut harness, 8);
}

#[test]
fn a_version_that_is_settled_elsewhere_is_read_there_and_never_skipped() {
    let mut harness = taken_over(&(vec![], NEWEST));
    // The head tries B again, and then a member on which the version is settled.
    while harness.sent_to() == [B] {
        harness.answer_all(|_| Some(Reply::Refused(Refusal::BadBlock)));
    }
    assert!(matches!(harness.sent[..], [(A | C, _, Request::Read { .. })]), "{:?}", harness.sent);
    harness.answer_all(|_| Some(Reply::Blocks { blocks: vec![data(0, 9)] }));
    assert_rolls(&mut harness, 9);
}

#[test]
fn a_version_that_all_members_list_is_awaited() {
    let mut harness = taken_over(&(vec![entry(NEWEST)], OLD));
    for round in 0..12 {
        let outstanding = harness.sent.len();
        assert!(outstanding <= 1, "round {round}");
        harness.answer_all(|_| Some(Reply::Refused(Refusal::BadBlock)));
    }
    let writes = harness.sent.iter().any(|(_, _, r)| matches!(r, Request::Write(_)));
    assert!(!writes, "it may have been acknowledged");
}

/// Returns a head after every member has failed to read the newest version for the whole timeout.
fn declared_lost() -> Harness {
    let mut harness = taken_over(&(vec![entry(NEWEST)], OLD));
    while !matches!(harness.sent[..], [(_, _, Request::Write(_)), ..]) {
        harness.answer_all(|_| Some(Reply::Entry { state: BlockState::Lost { crc: 77 } }));
        harness.advance(100_000);
    }
    harness
}

/// The other blocks of the PG must not wait indefinitely.
#[test]
fn a_version_that_stays_unreadable_is_declared_lost() {
    let mut harness = declared_lost();
    assert_eq!(harness.sent_to(), [A, B, C]);
    let marks = |r: &Request| matches!(r, Request::Write(w) if w.body == Body::Lost { crc: 77 });
    assert!(harness.sent.iter().all(|(_, _, r)| marks(r)), "{:?}", harness.sent);
    harness.answer_all(written);
    harness.event(HeadEvent::Lease { valid_until_us: u64::MAX });
    harness.request(1, ClientOp::Read { offset: 4096, len: 4096 });
    harness.answer_all(|_| Some(Reply::Blocks { blocks: vec![data(1, 5)] }));
    assert!(matches!(harness.done[..], [(1, Ok(_))]), "the rest is served: {:?}", harness.done);
}

/// The last in-sync member may have no space for an entry, and no readable data to restore.
#[test]
fn a_lost_block_that_is_refused_for_space_is_retried() {
    let mut harness = declared_lost();
    let version = |harness: &Harness| match &harness.sent[0].2 {
        Request::Write(write) => write.version,
        other => panic!("{other:?}"),
    };
    let first = version(&harness);
    let no_space = Reply::Refused(Refusal::NoSpace);
    harness.answer_by_disk(|disk, r| if disk == A { Some(no_space.clone()) } else { written(r) });
    assert!(harness.sent.is_empty(), "nothing is read: {:?}", harness.sent);
    harness.advance(50_000);
    assert_eq!(harness.sent_to(), [A, B, C]);
    assert!(version(&harness) > first, "A remembers what it refused");
    let is_report = |c: &HeadCommand| matches!(c, HeadCommand::ReportUnreachable { .. });
    assert!(!harness.other.iter().any(is_report), "{:?}", harness.other);
    harness.answer_all(written);
    assert_eq!(harness.head.status().phase, HeadPhase::Active);
}

/// Only the joiner lists the block. The in-sync replicas are settled and corrupt, and one of them
/// has also lost the checksum.
#[test]
fn a_lost_block_keeps_the_checksum_that_any_member_reports() {
    let mut harness = Harness::new(ReadMode::Lease);
    let views = vec![view(2, &[A, B], Some(C))];
    harness.event(HeadEvent::Granted { head_epoch: HeadEpoch(4), reads: ReadMode::Lease, views });
    harness.answer_by_disk(|disk, request| {
        let entries = if disk == C { vec![entry(NEWEST)] } else { vec![] };
        Some(match request {
            Request::Install { .. } => installed(entries),
            _ => Reply::LayerOpened,
        })
    });
    while !matches!(harness.sent[..], [(_, _, Request::Write(_)), ..]) {
        harness.answer_by_disk(|disk, request| {
            assert!(matches!(request, Request::Read { blocks: 1, .. }), "{request:?}");
            // B is read first.
            let crc = if disk == B { 77 } else { 0 };
            Some(Reply::Blocks { blocks: vec![BlockState::Lost { crc }] })
        });
        harness.advance(100_000);
    }
    let marks = |r: &Request| matches!(r, Request::Write(w) if w.body == Body::Lost { crc: 77 });
    assert!(harness.sent.iter().all(|(_, _, r)| marks(r)), "{:?}", harness.sent);
}
