//! Tests of PG record changes, eviction decisions, and replica comparison after a recovery.

use shoal_types::{DiskId, PeerId, PgEpoch, PgId};

use super::*;

const A: DiskId = DiskId(1);
const B: DiskId = DiskId(2);
const C: DiskId = DiskId(3);

fn record() -> PgRecord {
    PgRecord::new(PgId::new(1, 0), &[A, B, C])
}

#[test]
fn removal_remembers_the_last_epoch_in_sync() {
    let mut pg = record();
    pg.remove(C, Some(PgEpoch(1))).unwrap();
    assert_eq!(pg.epoch, PgEpoch(2));
    assert_eq!(pg.in_sync, [A, B]);
    assert_eq!(pg.member(C).unwrap().out_at, PgEpoch(1));
    assert_eq!(pg.last_full, PgEpoch(1));
    assert_eq!(pg.remove(C, None), Err(InsyncError::NotInSync));
    assert_eq!(pg.remove(B, Some(PgEpoch(1))), Err(InsyncError::Stale { epoch: PgEpoch(2) }));
}

#[test]
fn last_in_sync_member_stays() {
    let mut pg = record();
    pg.remove(A, None).unwrap();
    pg.remove(B, None).unwrap();
    assert_eq!(pg.remove(C, None), Err(InsyncError::LastInSync));
    assert_eq!(pg.mark_full(C), Ok(false));
    assert_eq!(pg.in_sync, [C]);
    let e = pg.join(A, pg.epoch).unwrap();
    assert_eq!(pg.mark_in_sync(A, e, C), Err(InsyncError::BadSource));
}

/// If no other replica is left, the operator may choose this one.
#[test]
fn the_last_in_sync_member_can_be_promoted_after_losing_writes() {
    let mut pg = record();
    assert_eq!(pg.promote(C, pg.epoch), Err(InsyncError::AlreadyInSync));
    pg.remove(A, None).unwrap();
    pg.remove(B, None).unwrap();
    pg.mark_full(A).unwrap();
    pg.mark_full(C).unwrap();
    assert_eq!(pg.promote(A, pg.epoch), Err(InsyncError::BadSource), "it may be partly rebuilt");
    let before = pg.epoch;
    pg.promote(C, before).unwrap();
    assert!(pg.epoch > before && pg.in_sync == [C] && !pg.member(C).unwrap().full);
    assert!(pg.member(A).unwrap().full && pg.member(B).unwrap().full, "they have diverged");
    let join_at = pg.join(B, pg.epoch).unwrap();
    pg.mark_in_sync(B, join_at, C).unwrap();
}

#[test]
fn a_join_completes_only_under_its_own_epoch() {
    let mut pg = record();
    pg.remove(C, None).unwrap();
    let first = pg.join(C, pg.epoch).unwrap();
    assert_eq!(pg.join(A, pg.epoch), Err(InsyncError::AlreadyInSync));
    let second = pg.join(C, pg.epoch).unwrap();
    assert!(second > first);
    assert_eq!(pg.mark_in_sync(C, first, A), Err(InsyncError::NoResync));
    pg.remove(A, None).unwrap();
    assert_eq!(pg.mark_in_sync(C, second, A), Err(InsyncError::BadSource));
    assert_eq!(pg.join(A, pg.epoch), Err(InsyncError::Busy { joining: C }));
    let third = pg.join(C, pg.epoch).unwrap();
    pg.mark_in_sync(C, third, B).unwrap();
    assert_eq!(pg.in_sync, [B, C]);
    assert_eq!(pg.joining, None);
}

/// A may have accepted writes in epochs that the surviving voter C never saw. A resync finds them
/// by their stamps.
#[test]
fn a_member_removed_after_a_recovery_resyncs_from_before_the_recovery() {
    let mut pg = record();
    pg.remove(B, None).unwrap();
    let known = pg.epoch;
    pg.skip_epochs();
    assert!(pg.epoch.0 > known.0 + 1_000 && pg.in_sync == [A, C]);
    pg.remove(A, None).unwrap();
    assert_eq!(pg.member(A).unwrap().out_at, known);
    assert_eq!(pg.member(B).unwrap().out_at, PgEpoch(1), "it was removed before the recovery");
    for disk in [A, B] {
        let join_at = pg.join(disk, pg.epoch).unwrap();
        pg.mark_in_sync(disk, join_at, C).unwrap();
    }
    for disk in [A, B] {
        let last = pg.epoch;
        pg.remove(disk, None).unwrap();
        assert_eq!(pg.member(disk).unwrap().out_at, last, "it was resynced since");
    }
}

#[test]
fn a_second_recovery_does_not_hide_the_first() {
    let mut pg = record();
    pg.skip_epochs();
    pg.skip_epochs();
    pg.remove(A, None).unwrap();
    assert_eq!(pg.member(A).unwrap().out_at, PgEpoch(1));
}

/// Raising the `out_at` of a joiner would hide the writes that it missed earlier (H15).
#[test]
fn cancelled_joiner_keeps_its_out_at() {
    let mut pg = record();
    pg.remove(C, None).unwrap();
    let out_at = pg.member(C).unwrap().out_at;
    pg.join(C, pg.epoch).unwrap();
    pg.remove(C, None).unwrap();
    assert_eq!(pg.member(C).unwrap().out_at, out_at);
    assert_eq!(pg.view().joining, None);
}

#[test]
fn a_wiped_member_gets_a_full_rebuild() {
    let mut pg = record();
    assert_eq!(pg.mark_full(C), Ok(true));
    let join_at = pg.join(C, pg.epoch).unwrap();
    let joining = pg.view().joining.unwrap();
    assert!(joining.full);
    assert_eq!(joining.join_at, join_at);
    pg.mark_in_sync(C, join_at, A).unwrap();
    assert!(!pg.member(C).unwrap().full);
    assert_eq!(pg.last_full, pg.epoch);
}

#[test]
fn a_new_member_list_must_retain_an_in_sync_member() {
    let mut pg = record();
    let d = DiskId(4);
    assert_eq!(pg.set_members(&[d], pg.epoch), Err(InsyncError::BadMembers));
    assert_eq!(pg.set_members(&[A, A], pg.epoch), Err(InsyncError::BadMembers));
    pg.set_members(&[B, d, A], pg.epoch).unwrap();
    assert_eq!(pg.in_sync, [B, A]);
    assert!(pg.member(d).unwrap().full);
    assert!(!pg.can_drop_tombstone(PgEpoch(2)));
    pg.set_members(&[B, d, A, C], pg.epoch).unwrap();
    assert!(pg.member(C).unwrap().full, "its history was dropped when it left the list");
}

fn evidence(reports: &[Report]) -> Evidence<'_> {
    Evidence {
        disk: A,
        owner: PeerId(1),
        session_lapsed: false,
        is_overdue: false,
        store_failed: false,
        reports,
        report_age_ms_max: 1000,
        reported_for_ms: 500,
        probe: Probe::Unknown,
        prober: Some(PeerId(2)),
        serves_others: true,
        possible_reporters: 4,
        now_ms: 5000,
    }
}

fn report(peer: u64, at: u64) -> Report {
    Report { reporter: PeerId(peer), disk: A, reported_ms: at, is_connected: false }
}

fn connected_report(peer: u64, at: u64) -> Report {
    Report { is_connected: true, ..report(peer, at) }
}

#[test]
fn one_reporter_proves_nothing() {
    let one = [report(2, 4500), report(2, 4900), report(1, 4900), report(3, 3000)];
    assert_eq!(decide_removal(&evidence(&one)), Verdict::Wait);
    let reached = Evidence { probe: Probe::Reached, ..evidence(&one) };
    assert_eq!(decide_removal(&reached), Verdict::BlameReporter(PeerId(2)));
    let two = [report(2, 4500), report(3, 4900)];
    assert_eq!(decide_removal(&evidence(&two)), Verdict::Remove(RemovalReason::IndependentReports));
    assert_eq!(decide_removal(&evidence(&[])), Verdict::Wait);
}

#[test]
fn the_leader_probe_confirms_a_single_report() {
    let one = [report(2, 4500)];
    let big = Evidence { probe: Probe::Failed, ..evidence(&one) };
    assert_eq!(decide_removal(&big), Verdict::Wait);
    let tiny = Evidence { possible_reporters: 2, ..big };
    assert_eq!(decide_removal(&tiny), Verdict::Remove(RemovalReason::LeaderProbe));
    let others = Evidence { prober: Some(PeerId(3)), ..big };
    assert_eq!(decide_removal(&others), Verdict::Remove(RemovalReason::LeaderProbe));
    let refused = Evidence { probe: Probe::Refused, ..big };
    assert_eq!(decide_removal(&refused), Verdict::Wait, "only the leader may be refused");
    let overdue = Evidence { is_overdue: true, ..refused };
    assert_eq!(decide_removal(&overdue), Verdict::Remove(RemovalReason::LeaderProbe));
    assert_eq!(decide_removal(&Evidence { probe: Probe::Failed, ..overdue }), Verdict::Wait);
    let lapsed = Evidence { session_lapsed: true, ..evidence(&[]) };
    assert_eq!(decide_removal(&lapsed), Verdict::Remove(RemovalReason::SessionLapsed));
}

#[test]
fn a_slow_disk_is_not_evicted_outright_while_the_leader_reaches_it() {
    for two in [
        [connected_report(2, 4500), connected_report(3, 4900)],
        [report(2, 4500), connected_report(3, 4900)],
    ] {
        let unknown = evidence(&two);
        assert_eq!(decide_removal(&unknown), Verdict::Wait, "the leader probes first");
        let reached = Evidence { probe: Probe::Reached, ..unknown };
        assert_eq!(decide_removal(&reached), Verdict::Wait, "the delay may be brief");
        assert_eq!(
            decide_removal(&Evidence { reported_for_ms: 1_500, ..reached }),
            Verdict::RemoveIfRedundant
        );
        let failed = decide_removal(&Evidence { probe: Probe::Failed, ..unknown });
        assert_eq!(
            failed,
            Verdict::Remove(RemovalReason::LeaderProbe),
            "the leader may be a reporter"
        );
    }
}

#[test]
fn a_single_connected_reporter_prevails_after_a_timeout() {
    let one = [connected_report(2, 4900)];
    let after =
        |reported_for_ms| Evidence { probe: Probe::Reached, reported_for_ms, ..evidence(&one) };
    assert_eq!(decide_removal(&after(14_999)), Verdict::BlameReporter(PeerId(2)));
    assert_eq!(decide_removal(&after(15_000)), Verdict::RemoveIfRedundant);
    assert_eq!(isolated_reporter(&after(15_000)), None);
}

#[test]
fn one_broken_link_does_not_cost_other_peers_a_replica() {
    let one = [report(2, 4900)];
    let after =
        |reported_for_ms| Evidence { probe: Probe::Reached, reported_for_ms, ..evidence(&one) };
    assert_eq!(decide_removal(&after(3_600_000)), Verdict::BlameReporter(PeerId(2)));
    assert_eq!(
        (isolated_reporter(&after(9_999)), isolated_reporter(&after(10_000))),
        (None, Some(PeerId(2)))
    );
    assert_eq!(isolated_reporter(&Evidence { probe: Probe::Failed, ..after(10_000) }), None);
    assert_eq!(
        decide_removal(&Evidence { serves_others: false, ..after(1_500) }),
        Verdict::RemoveIfRedundant
    );
}

#[test]
fn a_replica_copied_from_an_uncompared_source_may_be_behind() {
    let mut pg = record();
    pg.remove(C, None).unwrap();
    let known = pg.epoch;
    pg.skip_epochs();
    let join_at = pg.join(C, pg.epoch).unwrap();
    pg.mark_in_sync(C, join_at, B).unwrap();
    pg.remove(C, None).unwrap();
    assert_eq!(pg.member(C).unwrap().out_at, known, "A may have what B lacks");
}

/// Compares the reports of A, B and C after a recovery. `None` means that the store has not
/// reported.
fn compare(pg: &mut PgRecord, reports: [Option<ReplicaState>; 3]) -> CompareOutcome {
    pg.compare(|disk| reports[disk.0 as usize - 1].unwrap_or(ReplicaState::Unreported), 0)
}

fn valid(until: u32, newest: u32) -> Option<ReplicaState> {
    Some(ReplicaState::Valid { until: PgEpoch(until), newest: PgEpoch(newest) })
}

/// Returns a record that was recovered at epoch 1, with all three members in sync.
fn recovered() -> PgRecord {
    let mut pg = record();
    pg.skip_epochs();
    pg
}

#[test]
fn stale_replicas_are_ranked_by_their_reported_epochs() {
    for (of_b, of_c, newer, older) in [(2, 3, C, B), (3, 2, B, C)] {
        let mut pg = recovered();
        for _ in 0..2 {
            compare(&mut pg, [valid(5, 5), valid(of_b, of_b), valid(of_c, of_c)]);
            let out_at = |disk| pg.member(disk).unwrap().out_at;
            assert_eq!((out_at(newer), out_at(older)), (PgEpoch(1), PgEpoch::ZERO));
        }
    }
}

#[test]
fn a_distrusted_replica_ranks_below_a_valid_one_regardless_of_its_report() {
    let mut pg = record();
    pg.remove(B, None).unwrap();
    pg.distrust(B).unwrap();
    pg.skip_epochs();
    compare(&mut pg, [valid(9, 9), valid(8, 8), valid(3, 3)]);
    assert!(!pg.is_in_sync(C) && pg.member(C).unwrap().out_at > pg.member(B).unwrap().out_at);
}

#[test]
fn a_replica_that_lacks_writes_unknown_to_the_survivor_is_removed() {
    let mut pg = recovered();
    let before = pg.epoch;
    // C left at epoch 2, and there were writes after that. A has served nothing since, and B has an
    // older stamp.
    assert_eq!(compare(&mut pg, [valid(3, 3), valid(4, 1), valid(1, 1)]), CompareOutcome::Changed);
    assert_eq!((&pg.in_sync[..], pg.epoch), (&[A, B][..], before.next()));
    let left = *pg.member(C).unwrap();
    assert!(!left.full && left.out_at == PgEpoch(1), "its resync starts at that epoch");

    let mut pg = recovered();
    assert_eq!(
        compare(&mut pg, [valid(3, 1), valid(1, 1), valid(2, 1)]),
        CompareOutcome::Unchanged
    );
    assert_eq!((pg.in_sync.len(), pg.epoch), (3, before), "only stamps show missing writes");
    pg.remove(C, None).unwrap();
    assert_eq!(pg.member(C).unwrap().out_at, before, "they were compared");
}

#[test]
fn an_empty_or_partial_replica_is_removed() {
    let mut pg = recovered();
    let reports = [Some(ReplicaState::Invalid), valid(1, 1), valid(0, 0)];
    assert_eq!(compare(&mut pg, reports), CompareOutcome::Changed);
    assert_eq!(pg.in_sync, [B]);
    assert!(pg.member(A).unwrap().full && !pg.member(C).unwrap().full);
    // The PG was never written.
    assert_eq!(compare(&mut recovered(), [valid(0, 0); 3]), CompareOutcome::Unchanged);
}

#[test]
fn the_best_replica_wins_even_if_the_survivor_did_not_know_it() {
    let mut pg = record();
    pg.set_members(&[A, B], pg.epoch).unwrap();
    pg.set_members(&[A, B, C], pg.epoch).unwrap();
    assert!(pg.member(C).unwrap().full, "a new member");
    pg.skip_epochs();
    // C was rebuilt in epochs 4 and 5, and the others then left.
    assert_eq!(compare(&mut pg, [valid(3, 3), valid(4, 3), valid(6, 6)]), CompareOutcome::Changed);
    assert_eq!(pg.in_sync, [C]);
    assert!(pg.has_valid_data(C) && pg.has_valid_data(A));
}

#[test]
fn an_unreported_in_sync_member_is_awaited_if_no_other_has_the_data() {
    let mut pg = recovered();
    pg.remove(C, None).unwrap();
    let reports = [None, Some(ReplicaState::Invalid), valid(1, 1)];
    assert_eq!(compare(&mut pg, reports), CompareOutcome::Pending);
    assert_eq!(pg.in_sync, [A], "C is older than whatever A has");
    assert_eq!(compare(&mut pg, [valid(2, 2), reports[1], reports[2]]), CompareOutcome::Unchanged);
    assert_eq!(pg.in_sync, [A]);
    // The PG does not wait if a member with the data has reported.
    assert_eq!(compare(&mut recovered(), [None, valid(1, 1), None]), CompareOutcome::Changed);
}

#[test]
fn a_member_marked_full_before_the_recovery_stays_out() {
    let mut pg = record();
    pg.mark_full(A).unwrap();
    pg.skip_epochs();
    assert_eq!(
        compare(&mut pg, [valid(1, 1), valid(0, 0), valid(0, 0)]),
        CompareOutcome::Unchanged
    );
    assert_eq!(pg.in_sync, [B, C]);
}

#[test]
fn a_pg_blocks_if_its_only_in_sync_replica_is_invalid() {
    let mut pg = recovered();
    pg.remove(B, None).unwrap();
    pg.remove(C, None).unwrap();
    let mut reports = [Some(ReplicaState::Invalid), None, None];
    assert_eq!(compare(&mut pg, reports), CompareOutcome::Pending);
    assert!(pg.in_sync == [A] && !pg.has_valid_data(A), "the PG blocks");
    reports[1] = valid(1, 1);
    assert_eq!(compare(&mut pg, reports), CompareOutcome::Changed);
    assert!(pg.in_sync == [B] && pg.has_valid_data(B) && !pg.has_valid_data(A));
}
