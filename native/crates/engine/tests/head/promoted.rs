//! Tests of in-sync members that have not installed the head's epoch or are unfit (rules 12, 30).

use shoal_engine::head::*;
use shoal_types::*;

use super::harness::*;

fn not_installed(request: &Request) -> Option<Reply> {
    let installed = HeadEpoch(2);
    matches!(request, Request::Read { .. })
        .then_some(Reply::Refused(Refusal::NotInstalled { installed }))
}

/// `volume recover` makes a member that missed the takeover the only in-sync one.
#[test]
fn a_promoted_member_is_read_after_it_installs_the_head_epoch() {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.event(HeadEvent::View(view(2, &[C], None)));
    harness.request(1, ClientOp::Read { offset: 0, len: 4096 });
    harness.request(2, ClientOp::Read { offset: 8 * 4096, len: 4096 });
    harness.answer_all(not_installed);
    let is_install = |(disk, _, r): &(DiskId, u64, Request)| {
        *disk == C && matches!(r, Request::Install { head_epoch: HeadEpoch(4), .. })
    };
    assert!(harness.sent.len() == 1 && is_install(&harness.sent[0]), "{:?}", harness.sent);
    harness.answer_all(|_| Some(installed(vec![])));
    harness.answer_all(|_| Some(Reply::Blocks { blocks: vec![BlockState::Absent] }));
    let ended: Vec<u64> = harness.done.iter().map(|(op, _)| *op).collect();
    assert_eq!(ended, [1, 2]);
}

/// The member acknowledged the head epoch earlier, so the epoch had been durable.
#[test]
fn a_member_that_forgot_the_head_epoch_is_reported_for_lost_writes() {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.request(1, ClientOp::Read { offset: 0, len: 4096 });
    assert_eq!(harness.sent_to(), [B]);
    harness.answer_all(not_installed);
    assert_eq!(harness.sent_to(), [A, B, C], "a collect round starts");
    harness.answer_by_disk(|disk, _| {
        let watermark = if disk == B { Version::new(2, 7) } else { Version::new(4, 3) };
        let newest = watermark;
        Some(Reply::Installed { entries: vec![], watermark, newest, more: false })
    });
    let reported = |c: &HeadCommand| {
        matches!(c, HeadCommand::ReportUnreachable { disk: B, reason: ReportReason::LostWrites })
    };
    assert!(harness.other.iter().any(reported), "{:?}", harness.other);
    assert!(harness.done.is_empty() && harness.sent.is_empty(), "reads wait for the eviction");
}

/// A collect round must not run over writes in flight, or their versions would be resolved twice.
#[test]
fn a_write_also_installs_the_head_epoch() {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.event(HeadEvent::MinInSync { count: 1 });
    harness.event(HeadEvent::View(view(2, &[C], None)));
    harness.write(1, 9, 1);
    harness.request(2, ClientOp::Read { offset: 0, len: 4096 });
    harness.answer_all(not_installed);
    assert!(!harness.sent.iter().any(|(_, _, r)| matches!(r, Request::Install { .. })));
    harness.answer_all(written);
    harness.advance(20_000);
    harness.answer_all(|_| Some(Reply::Blocks { blocks: vec![BlockState::Absent] }));
    assert_eq!(harness.done.len(), 2);
}

/// Every request that waits for the PG retries every few milliseconds, indefinitely.
#[test]
fn view_refreshes_of_a_blocked_pg_are_rate_limited() {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.event(HeadEvent::View(view(2, &[A], None)));
    harness.request(1, ClientOp::Read { offset: 0, len: 4096 });
    for _ in 0..100 {
        harness.answer_all(|_| Some(Reply::Refused(Refusal::Unfit)));
        harness.advance(20_000);
    }
    let refreshes = |c: &&HeadCommand| matches!(c, HeadCommand::RefreshView { .. });
    let refreshes = harness.other.iter().filter(refreshes).count();
    assert!((2..=11).contains(&refreshes), "refreshed {refreshes} times in 2 s");
}
