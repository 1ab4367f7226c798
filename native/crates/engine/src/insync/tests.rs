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

/// Nothing else may be left to go on from: a person says so.
#[test]
fn the_last_one_in_sync_goes_on_from_what_it_has_left() {
    let mut pg = record();
    assert_eq!(pg.promote(C, pg.epoch), Err(InsyncError::AlreadyInSync));
    pg.remove(A, None).unwrap();
    pg.remove(B, None).unwrap();
    pg.mark_full(A).unwrap();
    pg.mark_full(C).unwrap();
    assert_eq!(pg.promote(A, pg.epoch), Err(InsyncError::BadSource), "it may be half filled");
    let before = pg.epoch;
    pg.promote(C, before).unwrap();
    assert!(pg.epoch > before && pg.in_sync == [C] && !pg.member(C).unwrap().full);
    assert!(pg.member(A).unwrap().full && pg.member(B).unwrap().full, "of another history");
    let session = pg.join(B, pg.epoch).unwrap();
    pg.mark_in_sync(B, session, C).unwrap();
}

#[test]
fn join_ends_only_in_its_own_session() {
    let mut pg = record();
    pg.remove(C, None).unwrap();
    let first = pg.join(C, pg.epoch).unwrap();
    assert_eq!(pg.join(A, pg.epoch), Err(InsyncError::AlreadyInSync));
    let second = pg.join(C, pg.epoch).unwrap();
    assert!(second > first);
    assert_eq!(pg.mark_in_sync(C, first, A), Err(InsyncError::NoSession));
    pg.remove(A, None).unwrap();
    assert_eq!(pg.mark_in_sync(C, second, A), Err(InsyncError::BadSource));
    assert_eq!(pg.join(A, pg.epoch), Err(InsyncError::Busy { joining: C }));
    let third = pg.join(C, pg.epoch).unwrap();
    pg.mark_in_sync(C, third, B).unwrap();
    assert_eq!(pg.in_sync, [B, C]);
    assert_eq!(pg.joining, None);
}

/// What A took without the survivor C, in epochs that C never heard of, is found by its stamps.
#[test]
fn who_leaves_after_a_recovery_is_sure_only_of_what_was_before_it() {
    let mut pg = record();
    pg.remove(B, None).unwrap();
    let known = pg.epoch;
    pg.skip_epochs();
    assert!(pg.epoch.0 > known.0 + 1_000 && pg.in_sync == [A, C]);
    pg.remove(A, None).unwrap();
    assert_eq!(pg.member(A).unwrap().out_at, known);
    assert_eq!(pg.member(B).unwrap().out_at, PgEpoch(1), "it was out before");
    for disk in [A, B] {
        let session = pg.join(disk, pg.epoch).unwrap();
        pg.mark_in_sync(disk, session, C).unwrap();
    }
    for disk in [A, B] {
        let last = pg.epoch;
        pg.remove(disk, None).unwrap();
        assert_eq!(pg.member(disk).unwrap().out_at, last, "it was filled since");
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

/// H15: raising `out_at` of a mere joiner would hide what it missed before.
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
fn wiped_member_is_rebuilt_whole() {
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
fn new_member_list_keeps_a_holder() {
    let mut pg = record();
    let d = DiskId(4);
    assert_eq!(pg.set_members(&[d], pg.epoch), Err(InsyncError::BadMembers));
    assert_eq!(pg.set_members(&[A, A], pg.epoch), Err(InsyncError::BadMembers));
    pg.set_members(&[B, d, A], pg.epoch).unwrap();
    assert_eq!(pg.in_sync, [B, A]);
    assert!(pg.member(d).unwrap().full);
    assert!(!pg.can_drop_tombstone(PgEpoch(2)));
    pg.set_members(&[B, d, A, C], pg.epoch).unwrap();
    assert!(pg.member(C).unwrap().full, "it left the list: what it holds is forgotten");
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

fn silent(peer: u64, at: u64) -> Report {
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
fn the_leaders_probe_is_a_second_witness_or_all_that_there_is() {
    let one = [report(2, 4500)];
    let big = Evidence { probe: Probe::Failed, ..evidence(&one) };
    assert_eq!(decide_removal(&big), Verdict::Wait);
    let tiny = Evidence { possible_reporters: 2, ..big };
    assert_eq!(decide_removal(&tiny), Verdict::Remove(RemovalReason::LeaderProbe));
    let others = Evidence { prober: Some(PeerId(3)), ..big };
    assert_eq!(decide_removal(&others), Verdict::Remove(RemovalReason::LeaderProbe));
    let refused = Evidence { probe: Probe::Refused, ..big };
    assert_eq!(decide_removal(&refused), Verdict::Wait, "it may be refused here alone");
    let overdue = Evidence { is_overdue: true, ..refused };
    assert_eq!(decide_removal(&overdue), Verdict::Remove(RemovalReason::LeaderProbe));
    assert_eq!(decide_removal(&Evidence { probe: Probe::Failed, ..overdue }), Verdict::Wait);
    let lapsed = Evidence { session_lapsed: true, ..evidence(&[]) };
    assert_eq!(decide_removal(&lapsed), Verdict::Remove(RemovalReason::SessionLapsed));
}

#[test]
fn silence_under_load_is_no_loss_while_the_leader_reaches_the_disk() {
    for two in [[silent(2, 4500), silent(3, 4900)], [report(2, 4500), silent(3, 4900)]] {
        let unknown = evidence(&two);
        assert_eq!(decide_removal(&unknown), Verdict::Wait, "the leader looks for itself");
        let reached = Evidence { probe: Probe::Reached, ..unknown };
        assert_eq!(decide_removal(&reached), Verdict::Wait, "it may be over at once");
        assert_eq!(
            decide_removal(&Evidence { reported_for_ms: 1_500, ..reached }),
            Verdict::RemoveIfRedundant
        );
        let failed = decide_removal(&Evidence { probe: Probe::Failed, ..unknown });
        assert_eq!(failed, Verdict::Remove(RemovalReason::LeaderProbe), "also as one of the two");
    }
}

#[test]
fn one_who_waits_on_a_connection_is_given_in_to() {
    let one = [silent(2, 4900)];
    let after =
        |reported_for_ms| Evidence { probe: Probe::Reached, reported_for_ms, ..evidence(&one) };
    assert_eq!(decide_removal(&after(14_999)), Verdict::BlameReporter(PeerId(2)));
    assert_eq!(decide_removal(&after(15_000)), Verdict::RemoveIfRedundant);
    assert_eq!(isolated_reporter(&after(15_000)), None);
}

#[test]
fn one_without_a_way_costs_nobody_else_a_copy() {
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
fn who_was_filled_from_one_that_may_be_behind_may_be_so_too() {
    let mut pg = record();
    pg.remove(C, None).unwrap();
    let known = pg.epoch;
    pg.skip_epochs();
    let session = pg.join(C, pg.epoch).unwrap();
    pg.mark_in_sync(C, session, B).unwrap();
    pg.remove(C, None).unwrap();
    assert_eq!(pg.member(C).unwrap().out_at, known, "A may have what B lacks");
}

/// As stores tell it after a recovery; `None`: nothing yet.
fn compare(pg: &mut PgRecord, told: [Option<ReplicaState>; 3]) -> CompareOutcome {
    pg.compare(|disk| told[disk.0 as usize - 1].unwrap_or(ReplicaState::Unreported))
}

fn whole(until: u32, newest: u32) -> Option<ReplicaState> {
    Some(ReplicaState::Valid { until: PgEpoch(until), newest: PgEpoch(newest) })
}

/// Known at epoch 1 with all three in sync.
fn recovered() -> PgRecord {
    let mut pg = record();
    pg.skip_epochs();
    pg
}

#[test]
fn of_two_that_left_unheard_of_the_newer_one_left_later() {
    for (of_b, of_c, newer, older) in [(2, 3, C, B), (3, 2, B, C)] {
        let mut pg = recovered();
        for _ in 0..2 {
            compare(&mut pg, [whole(5, 5), whole(of_b, of_b), whole(of_c, of_c)]);
            let out_at = |disk| pg.member(disk).unwrap().out_at;
            assert_eq!((out_at(newer), out_at(older)), (PgEpoch(1), PgEpoch::ZERO));
        }
    }
}

#[test]
fn a_distrusted_copy_stays_behind_a_sound_one_whatever_it_says() {
    let mut pg = record();
    pg.remove(B, None).unwrap();
    pg.distrust(B).unwrap();
    pg.skip_epochs();
    compare(&mut pg, [whole(9, 9), whole(8, 8), whole(3, 3)]);
    assert!(!pg.is_in_sync(C) && pg.member(C).unwrap().out_at > pg.member(B).unwrap().out_at);
}

#[test]
fn who_lacks_what_others_wrote_since_the_survivors_word_leaves() {
    let mut pg = recovered();
    let before = pg.epoch;
    // C left at epoch 2, and something was written after that. A took part in nothing since, and B has an older stamp.
    assert_eq!(compare(&mut pg, [whole(3, 3), whole(4, 1), whole(1, 1)]), CompareOutcome::Changed);
    assert_eq!((&pg.in_sync[..], pg.epoch), (&[A, B][..], before.next()));
    let left = *pg.member(C).unwrap();
    assert!(!left.full && left.out_at == PgEpoch(1), "brought up to date from there on");

    let mut pg = recovered();
    assert_eq!(
        compare(&mut pg, [whole(3, 1), whole(1, 1), whole(2, 1)]),
        CompareOutcome::Unchanged
    );
    assert_eq!((pg.in_sync.len(), pg.epoch), (3, before), "epochs alone tell nothing");
    pg.remove(C, None).unwrap();
    assert_eq!(pg.member(C).unwrap().out_at, before, "they were compared");
}

#[test]
fn who_is_empty_or_half_filled_counts_for_nothing() {
    let mut pg = recovered();
    let told = [Some(ReplicaState::Invalid), whole(1, 1), whole(0, 0)];
    assert_eq!(compare(&mut pg, told), CompareOutcome::Changed);
    assert_eq!(pg.in_sync, [B]);
    assert!(pg.member(A).unwrap().full && !pg.member(C).unwrap().full);
    // Nobody ever wrote there.
    assert_eq!(compare(&mut recovered(), [whole(0, 0); 3]), CompareOutcome::Unchanged);
}

#[test]
fn the_best_copy_counts_also_where_the_survivor_had_not_heard_of_it() {
    let mut pg = record();
    pg.set_members(&[A, B], pg.epoch).unwrap();
    pg.set_members(&[A, B, C], pg.epoch).unwrap();
    assert!(pg.member(C).unwrap().full, "a new member");
    pg.skip_epochs();
    // It was filled at epoch 4 and 5, and the others left.
    assert_eq!(compare(&mut pg, [whole(3, 3), whole(4, 3), whole(6, 6)]), CompareOutcome::Changed);
    assert_eq!(pg.in_sync, [C]);
    assert!(pg.has_valid_data(C) && pg.has_valid_data(A));
}

#[test]
fn who_may_have_all_is_waited_for_where_nobody_else_has_anything() {
    let mut pg = recovered();
    pg.remove(C, None).unwrap();
    let told = [None, Some(ReplicaState::Invalid), whole(1, 1)];
    assert_eq!(compare(&mut pg, told), CompareOutcome::Pending);
    assert_eq!(pg.in_sync, [A], "C is older than whatever A has");
    assert_eq!(compare(&mut pg, [whole(2, 2), told[1], told[2]]), CompareOutcome::Unchanged);
    assert_eq!(pg.in_sync, [A]);
    // Where one is there that has the data, nobody waits.
    assert_eq!(compare(&mut recovered(), [None, whole(1, 1), None]), CompareOutcome::Changed);
}

#[test]
fn one_that_lost_writes_before_the_survivors_word_does_not_count_again() {
    let mut pg = record();
    pg.mark_full(A).unwrap();
    pg.skip_epochs();
    assert_eq!(
        compare(&mut pg, [whole(1, 1), whole(0, 0), whole(0, 0)]),
        CompareOutcome::Unchanged
    );
    assert_eq!(pg.in_sync, [B, C]);
}

#[test]
fn nothing_is_read_from_a_copy_that_is_empty_and_alone() {
    let mut pg = recovered();
    pg.remove(B, None).unwrap();
    pg.remove(C, None).unwrap();
    let mut told = [Some(ReplicaState::Invalid), None, None];
    assert_eq!(compare(&mut pg, told), CompareOutcome::Pending);
    assert!(pg.in_sync == [A] && !pg.has_valid_data(A), "the group blocks");
    told[1] = whole(1, 1);
    assert_eq!(compare(&mut pg, told), CompareOutcome::Changed);
    assert!(pg.in_sync == [B] && pg.has_valid_data(B) && !pg.has_valid_data(A));
}
