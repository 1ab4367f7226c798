//! Tests of the limits of a volume's requests.

use std::num::NonZeroU64;

use bytes::Bytes;
use shoal_engine::head::*;
use shoal_types::*;

use super::harness::*;

fn set_limits(harness: &mut Harness, iops: u64, bandwidth: u64, cut: Option<CutOrder>) {
    let limits = RateLimits {
        iops: NonZeroU64::new(iops),
        bandwidth: NonZeroU64::new(bandwidth),
        ..RateLimits::default()
    };
    let chain = Box::new(Chain { limits, cut, ..Chain::flat(LAYER) });
    harness.event(HeadEvent::Chain { chain, views: vec![] });
}

/// Keeps `depth` writes of `blocks` in flight for ten seconds, with ticks only when the head asks for
/// them. Returns how many complete per second.
fn rate(iops: u64, bandwidth: u64, depth: u64, blocks: u64) -> u64 {
    let mut harness = Harness::active(ReadMode::Lease);
    set_limits(&mut harness, iops, bandwidth, None);
    let data = Bytes::from(vec![1; blocks as usize * 4096]);
    let mut submitted = 0;
    while harness.now_us < 10_000_000 {
        while submitted < harness.done.len() as u64 + depth {
            let offset = submitted * blocks % 64 * 4096;
            harness.request(submitted, ClientOp::Write { offset, data: data.clone() });
            submitted += 1;
        }
        harness.sent.retain(|(.., request)| written(request).is_some());
        if harness.sent.is_empty() {
            let due_us = harness.head.next_deadline_us().expect("waiting requests need a tick");
            harness.advance(due_us - harness.now_us);
        }
        harness.answer_all(written);
    }
    assert!(harness.done.iter().all(|(_, result)| result.is_ok()));
    harness.done.len() as u64 / 10
}

#[test]
fn the_lower_of_the_two_limits_determines_the_rate() {
    for (iops, bandwidth, depth, blocks, expected) in [
        (500, 0, 1, 1, 500),
        (500, 0, 32, 1, 500),
        (500, 100 * 4096, 8, 1, 100),
        (50, 100 * 4096, 8, 1, 50),
        (0, 100 * 4096, 2, 32, 3),
    ] {
        let found = rate(iops, bandwidth, depth, blocks);
        assert!(
            found.abs_diff(expected) <= expected / 50,
            "{found} instead of {expected} per second"
        );
    }
}

/// Returns a head that has completed one write, and holds three back for a second each.
fn throttled() -> Harness {
    let mut harness = Harness::active(ReadMode::Lease);
    set_limits(&mut harness, 1, 0, None);
    (0..4).for_each(|id| harness.write(id, id, 1));
    harness.answer_all(written);
    assert_eq!(harness.done.len(), 1);
    harness
}

#[test]
fn the_wait_at_the_limit_is_counted_and_traced() {
    let mut harness = throttled();
    assert_eq!(harness.head.status().ops_throttled, 3);
    harness.advance(5_000);
    set_limits(&mut harness, 0, 0, None);
    harness.answer_all(written);
    let waits: Vec<u64> = harness.traces.iter().map(|trace| trace.throttled_us).collect();
    assert_eq!(waits, [0, 5_000, 5_000, 5_000]);
}

#[test]
fn a_flush_is_not_held_back() {
    let mut harness = throttled();
    harness.request(9, ClientOp::Flush);
    assert_eq!(harness.done.last().map(|(id, _)| *id), Some(9));
}

#[test]
fn waiting_requests_start_when_the_limit_ends_or_something_depends_on_them() {
    let cut = CutOrder { group: SnapshotId(1), layer: LAYER, phase: CutPhase::Cut };
    let events: [&dyn Fn(&mut Harness); 3] = [
        &|harness| set_limits(harness, 0, 0, None),
        &|harness| set_limits(harness, 1, 0, Some(cut)),
        &|harness| harness.event(HeadEvent::Close { deadline_us: 100 }),
    ];
    for event in events {
        let mut harness = throttled();
        event(&mut harness);
        harness.answer_all(written);
        assert_eq!(harness.done.iter().filter(|(_, result)| result.is_ok()).count(), 4);
    }
}

#[cfg(feature = "mutants")]
#[test]
fn a_cut_would_wait_for_the_limit_if_that_were_not_lifted() {
    use shoal_engine::mutants::{Mutant, enable};
    let cut = CutOrder { group: SnapshotId(1), layer: LAYER, phase: CutPhase::Cut };
    let mut harness = throttled();
    enable(Some(Mutant::ThrottleUnderLock));
    set_limits(&mut harness, 1, 0, Some(cut));
    harness.answer_all(written);
    enable(None);
    assert_eq!(harness.done.len(), 1);
}

#[test]
fn a_fenced_head_fails_its_waiting_requests() {
    let mut harness = throttled();
    harness.event(HeadEvent::Revoked);
    let failed =
        harness.done.iter().filter(|(_, result)| matches!(result, Err(ClientError::Fenced)));
    assert_eq!(failed.count(), 3);
}

#[test]
fn an_expedited_request_overtakes_the_others() {
    let mut harness = throttled();
    harness.event(HeadEvent::Expedite { op_id: 2 });
    harness.answer_all(written);
    assert_eq!(harness.done.iter().map(|(id, _)| *id).collect::<Vec<_>>(), [0, 2]);
}

fn set_project(harness: &mut Harness, project: ProjectRates, own_iops: u64) {
    let limits = RateLimits { iops: NonZeroU64::new(own_iops), bandwidth: None, project };
    let chain = Box::new(Chain { limits, ..Chain::flat(LAYER) });
    harness.event(HeadEvent::Chain { chain, views: vec![] });
}

fn iops(limit: u64) -> Rate {
    Rate { iops: NonZeroU64::new(limit), bandwidth: None }
}

/// Submits writes with these IDs, and returns how many requests the limits then hold back.
fn held_after_writes(harness: &mut Harness, ids: std::ops::Range<u64>) -> u32 {
    ids.for_each(|id| harness.write(id, id % 64, 1));
    harness.head.status().ops_throttled
}

#[test]
fn a_volume_saves_up_a_burst_which_a_change_of_its_own_limit_does_not_renew() {
    let project = ProjectRates { total: iops(10), burst_ms: 2_000, ..ProjectRates::default() };
    let mut harness = Harness::active(ReadMode::Lease);
    set_project(&mut harness, project, 0);
    harness.advance(5_000_000);
    // The request that causes the debt is admitted too.
    assert_eq!(held_after_writes(&mut harness, 0..30), 9);
    set_project(&mut harness, project, 1_000_000);
    assert_eq!(harness.head.status().ops_throttled, 9);
}

#[test]
fn the_limit_of_a_volume_bounds_the_burst_of_its_project() {
    let project = ProjectRates { total: iops(10), burst_ms: 2_000, ..ProjectRates::default() };
    let mut harness = Harness::active(ReadMode::Lease);
    set_project(&mut harness, project, 50);
    harness.advance(5_000_000);
    assert_eq!(held_after_writes(&mut harness, 0..20), 14);
}

#[test]
fn reads_pass_the_writes_that_wait_for_the_limit_on_writes() {
    for (project, held) in [
        (ProjectRates { write: iops(1), ..ProjectRates::default() }, 3),
        (ProjectRates { total: iops(1), ..ProjectRates::default() }, 5),
        (ProjectRates { read: iops(1), ..ProjectRates::default() }, 1),
    ] {
        let mut harness = Harness::active(ReadMode::Lease);
        set_project(&mut harness, project, 0);
        held_after_writes(&mut harness, 0..4);
        for id in [10, 11] {
            harness.request(id, ClientOp::Read { offset: id * 4096, len: 4096 });
        }
        assert_eq!(harness.head.status().ops_throttled, held, "{project:?}");
    }
}

#[test]
fn a_suspended_project_refuses_reads_and_writes_until_it_is_resumed() {
    let mut harness = Harness::active(ReadMode::Lease);
    set_project(&mut harness, ProjectRates { is_suspended: true, ..ProjectRates::default() }, 0);
    harness.write(1, 0, 1);
    harness.request(2, ClientOp::Read { offset: 0, len: 4096 });
    assert_eq!(harness.done, [(1, Err(ClientError::ReadOnly)), (2, Err(ClientError::ReadOnly))]);
    set_project(&mut harness, ProjectRates::default(), 0);
    harness.write(3, 0, 1);
    harness.answer_all(written);
    assert_eq!(harness.done.last(), Some(&(3, Ok(ClientReply::Written))));
}
