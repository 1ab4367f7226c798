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
    let mut bench = Bench::active(ReadMode::Lease);
    bench.event(HeadEvent::View(view(2, &[C], None)));
    bench.request(1, ClientOp::Read { offset: 0, len: 4096 });
    bench.request(2, ClientOp::Read { offset: 8 * 4096, len: 4096 });
    bench.answer_all(not_installed);
    let is_install = |(disk, _, r): &(DiskId, u64, Request)| {
        *disk == C && matches!(r, Request::Install { head_epoch: HeadEpoch(4), .. })
    };
    assert!(bench.sent.len() == 1 && is_install(&bench.sent[0]), "{:?}", bench.sent);
    bench.answer_all(|_| Some(installed(vec![])));
    bench.answer_all(|_| Some(Reply::Blocks { blocks: vec![BlockState::Absent] }));
    let ended: Vec<u64> = bench.done.iter().map(|(op, _)| *op).collect();
    assert_eq!(ended, [1, 2]);
}

/// The member acknowledged the head epoch earlier, so the epoch had been durable.
#[test]
fn a_member_that_forgot_the_head_epoch_is_reported_for_lost_writes() {
    let mut bench = Bench::active(ReadMode::Lease);
    bench.request(1, ClientOp::Read { offset: 0, len: 4096 });
    assert_eq!(bench.sent_to(), [B]);
    bench.answer_all(not_installed);
    assert_eq!(bench.sent_to(), [A, B, C], "a collect round starts");
    bench.answer_of(|disk, _| {
        let watermark = if disk == B { Version::new(2, 7) } else { Version::new(4, 3) };
        let newest = watermark;
        Some(Reply::Installed { entries: vec![], watermark, newest, more: false })
    });
    let reported = |c: &HeadCommand| {
        matches!(c, HeadCommand::ReportUnreachable { disk: B, reason: ReportReason::LostWrites })
    };
    assert!(bench.other.iter().any(reported), "{:?}", bench.other);
    assert!(bench.done.is_empty() && bench.sent.is_empty(), "reads wait for the eviction");
}

/// A collect round must not run over writes in flight, or their versions would be resolved twice.
#[test]
fn a_write_also_installs_the_head_epoch() {
    let mut bench = Bench::active(ReadMode::Lease);
    bench.event(HeadEvent::MinInSync { count: 1 });
    bench.event(HeadEvent::View(view(2, &[C], None)));
    bench.write(1, 9, 1);
    bench.request(2, ClientOp::Read { offset: 0, len: 4096 });
    bench.answer_all(not_installed);
    assert!(!bench.sent.iter().any(|(_, _, r)| matches!(r, Request::Install { .. })));
    bench.answer_all(written);
    bench.later(20_000);
    bench.answer_all(|_| Some(Reply::Blocks { blocks: vec![BlockState::Absent] }));
    assert_eq!(bench.done.len(), 2);
}

/// Every request that waits for the PG retries every few milliseconds, indefinitely.
#[test]
fn view_refreshes_of_a_blocked_pg_are_rate_limited() {
    let mut bench = Bench::active(ReadMode::Lease);
    bench.event(HeadEvent::View(view(2, &[A], None)));
    bench.request(1, ClientOp::Read { offset: 0, len: 4096 });
    for _ in 0..100 {
        bench.answer_all(|_| Some(Reply::Refused(Refusal::Unfit)));
        bench.later(20_000);
    }
    let asked = |c: &&HeadCommand| matches!(c, HeadCommand::RefreshView { .. });
    let asked = bench.other.iter().filter(asked).count();
    assert!((2..=11).contains(&asked), "refreshed {asked} times in 2 s");
}
