//! Tests of the cluster time under wrong wall clocks and outages (`docs/internals/time.md`).

use shoal_state::{Applied, Command, Outcome, Rejection, StepKind, fixture};
use shoal_types::{PeerId, SnapshotId};

use super::cluster::{TestCluster, V};
use crate::service::{CLOCK_TOLERANCE_MS, TimeReport};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const YEAR_MS: i64 = 365 * DAY_MS as i64;
/// After this time, the leader has read every clock and acted on it.
const SETTLE_MS: u64 = 12_000;

/// Returns a cluster with as many voters as production chooses for one to three peers.
fn cluster_of(peers: u64) -> TestCluster {
    let mut cluster = TestCluster::new(1, peers);
    if peers == 3 {
        (2..=3).for_each(|peer| cluster.add_voter(peer));
    }
    cluster.run_ms(4_000);
    cluster
}

fn lock(cluster: &mut TestCluster, name: &str, lock_ms: u64) -> SnapshotId {
    match cluster.ok(1, fixture::begin_snapshots(&[V], name, Some(lock_ms))) {
        Applied::Snapshots { group } => group,
        other => panic!("{other:?}"),
    }
}

fn delete(cluster: &mut TestCluster, snapshot: SnapshotId) -> Outcome {
    let id = cluster.propose(1, Command::DeleteSnapshots { snapshots: vec![(V, snapshot)] });
    cluster.answer(id).expect("a leader").1
}

fn report(cluster: &TestCluster, peer: u64) -> TimeReport {
    cluster.services[&peer].time_report(cluster.now_of(peer)).expect("a state")
}

fn is_suspended(cluster: &TestCluster) -> bool {
    cluster.state(1).clock().suspended_ms.is_some()
}

/// Asserts that the cluster time on every peer is within 2 s of the true time plus `offset_ms`.
#[track_caller]
fn assert_time(cluster: &TestCluster, offset_ms: i64) {
    let expected_ms = cluster.now().wall_ms.saturating_add_signed(offset_ms);
    for peer in cluster.services.keys() {
        let time_ms = report(cluster, *peer).time_ms;
        assert!(time_ms.abs_diff(expected_ms) < 2_000, "{peer}: {time_ms}, not {expected_ms}");
    }
}

/// Asserts that the snapshot stays locked for `expected_ms` more, to within a minute.
#[track_caller]
fn assert_locked_for(cluster: &mut TestCluster, snapshot: SnapshotId, expected_ms: u64) {
    let Err(Rejection::Locked { until_ms, .. }) = delete(cluster, snapshot) else {
        panic!("the snapshot is not locked");
    };
    let left_ms = until_ms - cluster.state(1).time_ms();
    assert!(left_ms.abs_diff(expected_ms) < 60_000, "{left_ms} ms left, not {expected_ms}");
}

fn set_all_clocks(cluster: &mut TestCluster, offset_ms: i64) {
    cluster.wall_offsets_ms = cluster.dirs.keys().map(|peer| (*peer, offset_ms)).collect();
}

fn switch_off_for(cluster: &mut TestCluster, ms: u64) {
    let peers: Vec<u64> = cluster.services.keys().copied().collect();
    peers.iter().for_each(|peer| cluster.stop(*peer));
    cluster.network.clear();
    cluster.now_ms += ms;
    peers.iter().for_each(|peer| cluster.start(*peer));
    cluster.run_ms(SETTLE_MS);
}

fn step_to_the_clocks(cluster: &TestCluster, kind: StepKind) -> Command {
    let TimeReport { offset_ms, steps, .. } = report(cluster, 1);
    Command::StepTime { kind, by_ms: offset_ms.expect("a majority"), expected: steps }
}

#[test]
fn a_wrong_clock_on_the_leader_changes_nothing_and_is_reported_everywhere() {
    let mut cluster = cluster_of(3);
    let leader = cluster.leader().unwrap();
    let before = lock(&mut cluster, "before", 90 * DAY_MS);
    cluster.wall_offsets_ms.insert(leader, YEAR_MS);
    cluster.run_ms(SETTLE_MS);
    let during = lock(&mut cluster, "during", HOUR_MS);
    for peer in 1..=3 {
        let skewed: Vec<PeerId> = report(&cluster, peer).skewed.iter().map(|s| s.peer).collect();
        assert_eq!(skewed, [PeerId(leader)]);
    }
    assert!(!is_suspended(&cluster), "the other two clocks are a majority");
    cluster.wall_offsets_ms.clear();
    cluster.run_ms(SETTLE_MS);
    assert_time(&cluster, 0);
    assert!(report(&cluster, 2).skewed.is_empty());
    assert_locked_for(&mut cluster, before, 90 * DAY_MS);
    assert_locked_for(&mut cluster, during, HOUR_MS);
}

#[test]
fn a_step_of_all_clocks_suspends_expiry_until_they_return() {
    for (peers, offset_ms) in [(1, YEAR_MS), (1, -YEAR_MS), (2, 600_000), (3, YEAR_MS)] {
        let mut cluster = cluster_of(peers);
        let short = lock(&mut cluster, "short", 8_000);
        set_all_clocks(&mut cluster, offset_ms);
        cluster.run_ms(SETTLE_MS);
        assert!(is_suspended(&cluster));
        assert_time(&cluster, 0);
        assert!(matches!(delete(&mut cluster, short), Err(Rejection::Locked { .. })));
        let during = lock(&mut cluster, "during", HOUR_MS);
        cluster.wall_offsets_ms.clear();
        cluster.run_ms(SETTLE_MS);
        assert_eq!(delete(&mut cluster, short), Ok(Applied::Done));
        assert_locked_for(&mut cluster, during, HOUR_MS);
    }
}

#[test]
fn with_two_peers_both_clocks_must_agree_unless_one_peer_is_down() {
    let mut cluster = cluster_of(2);
    cluster.wall_offsets_ms.insert(2, YEAR_MS);
    cluster.run_ms(SETTLE_MS);
    assert!(is_suspended(&cluster));
    assert_eq!(report(&cluster, 1).offset_ms, None, "there is no time to step to");
    assert_eq!(report(&cluster, 1).skewed[0].peer, PeerId(2));
    cluster.stop(2);
    cluster.run_ms(SETTLE_MS);
    assert!(!is_suspended(&cluster));
}

#[test]
fn small_steps_do_not_add_up() {
    let mut cluster = cluster_of(1);
    for count in 1..=10 {
        set_all_clocks(&mut cluster, count * CLOCK_TOLERANCE_MS as i64 / 2);
        cluster.run_ms(2_000);
    }
    assert_time(&cluster, 0);
}

#[test]
fn the_time_follows_a_small_step_gradually() {
    for offset_ms in [4_000, -20_000] {
        let mut cluster = cluster_of(1);
        set_all_clocks(&mut cluster, offset_ms);
        cluster.run_ms(400_000);
        assert_time(&cluster, offset_ms);
        assert_eq!(cluster.state(1).clock(), Default::default());
    }
}

#[test]
fn a_new_leader_continues_the_time_of_an_idle_cluster() {
    let mut cluster = cluster_of(3);
    cluster.run_ms(2 * CLOCK_TOLERANCE_MS);
    cluster.stop(cluster.leader().unwrap());
    cluster.run_ms(SETTLE_MS);
    assert_time(&cluster, 0);
    assert_eq!(cluster.state(cluster.leader().unwrap()).clock(), Default::default());
}

#[test]
fn an_idle_leader_commits_the_time() {
    let mut cluster = cluster_of(1);
    let index = cluster.state(1).index();
    cluster.run_ms(700_000);
    assert_eq!(cluster.state(1).index(), index + 1);
    assert!(cluster.now().wall_ms - cluster.state(1).time_ms() < 200_000);
}

#[test]
fn a_short_outage_needs_no_operator_and_does_not_count_towards_a_lock() {
    for peers in 1..=3 {
        let mut cluster = cluster_of(peers);
        let snapshot = lock(&mut cluster, "a", HOUR_MS);
        switch_off_for(&mut cluster, 10 * HOUR_MS);
        assert!(!is_suspended(&cluster));
        assert_time(&cluster, 0);
        assert_locked_for(&mut cluster, snapshot, HOUR_MS);
    }
}

#[test]
fn a_month_without_power_counts_once_the_operator_accepts_it() {
    let mut cluster = cluster_of(3);
    let week = lock(&mut cluster, "week", 7 * DAY_MS);
    let quarter = lock(&mut cluster, "quarter", 90 * DAY_MS);
    switch_off_for(&mut cluster, 30 * DAY_MS);
    assert!(is_suspended(&cluster));
    assert_locked_for(&mut cluster, week, 7 * DAY_MS);
    let new = lock(&mut cluster, "new", 7 * DAY_MS);
    let step = step_to_the_clocks(&cluster, StepKind::Accept);
    cluster.ok(2, step.clone());
    let repeated = cluster.propose(2, step);
    assert!(matches!(cluster.answer(repeated).unwrap().1, Err(Rejection::Stale { .. })));
    cluster.run_ms(SETTLE_MS);
    assert!(!is_suspended(&cluster));
    assert_time(&cluster, 0);
    assert_eq!(delete(&mut cluster, week), Ok(Applied::Done));
    assert_locked_for(&mut cluster, quarter, 60 * DAY_MS);
    assert_locked_for(&mut cluster, new, 7 * DAY_MS);
}

#[test]
fn a_correction_in_either_direction_keeps_the_time_that_a_lock_has_left() {
    for offset_ms in [YEAR_MS, -YEAR_MS] {
        let mut cluster = cluster_of(3);
        let snapshot = lock(&mut cluster, "a", DAY_MS);
        set_all_clocks(&mut cluster, offset_ms);
        cluster.run_ms(SETTLE_MS);
        let leader = cluster.leader().unwrap();
        cluster.propose(leader, step_to_the_clocks(&cluster, StepKind::Correct));
        // This proposal follows the step in the log, but is stamped before the step is applied.
        cluster.ok(leader, Command::SetMoveRates { disk_rate: None, peer_rate: None });
        cluster.run_ms(SETTLE_MS);
        assert!(!is_suspended(&cluster));
        assert_time(&cluster, offset_ms);
        assert_locked_for(&mut cluster, snapshot, DAY_MS);
    }
}
