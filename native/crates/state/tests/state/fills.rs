//! Tests of restores whose volumes serve clients meanwhile.

use shoal_engine::mutants::Mutant;
use shoal_state::fixture::{Cluster, attach, begin_snapshots};
use shoal_state::hex::Hex;
use shoal_state::*;
use shoal_types::{DiskId, PeerId, VolumeId};

use super::batches::batch;
use super::mutants::needs_rule;
use super::random_sequences::recover;
use super::sites::{assert_reserved, copy, source, start_in_place, with_target};

const OLD: VolumeId = VolumeId(1);
const NEW: VolumeId = VolumeId(2);
const SIZE: u64 = 1 << 20;

fn step(volume: VolumeId, change: RestoreStep) -> Command {
    Command::ChangeRestore { volume, change }
}

fn serve(volume: VolumeId, is_on_demand: bool) -> Command {
    step(volume, RestoreStep::Serve { is_on_demand, skips_damage: false })
}

fn claim(volume: VolumeId, attempt: u8, restarts: bool) -> Command {
    let writer = FillWriter { peer: PeerId(2), transfer: Hex([attempt; 8]) };
    step(volume, RestoreStep::Claim { writer, restarts })
}

fn advance(attempt: u8, present: &[(u64, u64)], damaged: &[(u64, u64)]) -> Command {
    let (transfer, present, damaged) = (Hex([attempt; 8]), present.to_vec(), damaged.to_vec());
    step(NEW, RestoreStep::Fill { transfer, position: (0, 1), skipped: vec![], present, damaged })
}

/// Returns a cluster in which the first attempt has restored the first 4096 bytes of a new volume.
fn filling() -> Cluster {
    let mut cluster = with_target();
    let start = Command::StartRestore { volume: copy("new"), source: source(), origin: None };
    cluster.ok(batch(vec![start, serve(VolumeId(0), false)]));
    cluster.ok(claim(NEW, 1, false));
    cluster.ok(advance(1, &[(0, 4096)], &[]));
    cluster
}

fn fill_of(cluster: &Cluster) -> Fill {
    cluster.state.volumes()[&NEW].fill.clone().expect("the volume lacks data")
}

#[test]
fn only_the_newest_attempt_hands_ranges_to_the_clients() {
    let mut cluster = filling();
    assert_eq!(cluster.state.volumes()[&NEW].job, Some(PeerId(2)));
    cluster.ok(attach(NEW, 1, None));
    cluster.ok(claim(NEW, 2, true));
    cluster.refused(advance(1, &[(0, SIZE)], &[]));
    cluster.ok(advance(2, &[(16384, 4096), (8192, 8192)], &[]));
    assert_eq!(fill_of(&cluster).missing, [(4096, 4096), (20480, SIZE - 20480)]);
    cluster.refused(step(NEW, RestoreStep::Finish {}));
    let shrink = Command::ResizeVolume { volume: NEW, size_bytes: SIZE / 2, expected: SIZE };
    assert_reserved(&mut cluster, [begin_snapshots(&[NEW], "early", None), shrink]);
    cluster.ok(advance(2, &[(0, SIZE)], &[]));
    cluster.ok(step(NEW, RestoreStep::Finish {}));
    assert_eq!(cluster.state.volumes()[&NEW].fill, None);
    cluster.ok(begin_snapshots(&[NEW], "late", None));
}

#[test]
fn a_damaged_range_stays_missing_until_another_attempt_restores_it() {
    let mut cluster = filling();
    cluster.ok(advance(1, &[], &[(0, 8192)]));
    cluster.ok(advance(1, &[(0, SIZE)], &[]));
    let Fill { missing, damaged, .. } = fill_of(&cluster);
    assert_eq!([missing, damaged], [[(4096, 4096)]; 2]);
    cluster.ok(claim(NEW, 2, false));
    assert_eq!(cluster.state.sites().restores[0].position, (0, 0));
    cluster.ok(advance(2, &[(0, SIZE)], &[]));
    assert_eq!(fill_of(&cluster).missing, []);
}

#[test]
fn a_cancellation_undoes_only_a_restore_that_no_client_has_used() {
    let mut cluster = filling();
    cluster.ok(step(NEW, RestoreStep::Cancel {}));
    assert!(cluster.state.volumes().volume_by_name("new").is_none());
    assert!(needs_rule(Mutant::UsedRestoreUndone, || {
        let mut cluster = filling();
        cluster.ok(attach(NEW, 1, None));
        let generation = cluster.state.volumes()[&NEW].generation;
        cluster.ok(Command::Detach { volume: NEW, peer: PeerId(1), generation });
        cluster.ok(step(NEW, RestoreStep::Cancel {}));
        cluster.state.volumes().volume_by_name("new").is_some() && fill_of(&cluster).is_on_demand
    }));
}

#[test]
fn only_a_restore_on_demand_can_be_recycled_or_expire() {
    let mut cluster = filling();
    let expire = || Command::SetCloneExpiry { volume: NEW, keep_ms: Some(1_000) };
    cluster.refused(expire());
    assert_reserved(&mut cluster, [Command::RecycleVolume { volume: NEW }]);
    cluster.ok(serve(NEW, true));
    assert_eq!(cluster.state.volumes()[&NEW].job, None);
    cluster.ok(expire());
    cluster.ok(Command::RecycleVolume { volume: NEW });
    assert_reserved(&mut cluster, [Command::RemoveBackupTarget { name: "t".into() }]);
}

#[test]
fn a_restore_in_place_serves_once_it_has_saved_the_volume() {
    let mut cluster = with_target();
    cluster.ok(batch(vec![start_in_place(false), serve(OLD, false)]));
    assert_reserved(&mut cluster, [attach(OLD, 1, None)]);
    cluster.refused(claim(OLD, 1, false));
    cluster.ok(step(OLD, RestoreStep::Save {}));
    cluster.ok(claim(OLD, 1, false));
    let snapshot = cluster.state.volumes()[&OLD].tree.sealed().next().expect("saved").id;
    let roll_back = || Command::RollbackVolume { volume: OLD, snapshot };
    assert_reserved(&mut cluster, [roll_back()]);
    cluster.ok(serve(OLD, true));
    cluster.ok(roll_back());
    assert!(
        cluster.state.volumes()[&OLD].fill.is_none() && cluster.state.sites().restores.is_empty()
    );
}

#[test]
fn a_restore_with_clients_waits_for_the_operator_after_a_recovery() {
    let recovered = || {
        let mut cluster = filling();
        cluster.ok(attach(NEW, 1, None));
        cluster.state = recover(cluster.state.clone());
        cluster.ok(claim(NEW, 2, false));
        cluster
    };
    assert!(needs_rule(Mutant::FillContinuesAfterRecovery, || {
        let mut cluster = recovered();
        cluster.ok(advance(2, &[(0, SIZE)], &[]));
        fill_of(&cluster).missing == [(4096, SIZE - 4096)]
    }));
    let mut cluster = recovered();
    cluster.ok(serve(NEW, false));
    cluster.ok(claim(NEW, 3, false));
    assert_eq!(fill_of(&cluster).damaged, []);
}

#[test]
fn a_recovery_fences_the_attempt_and_withholds_the_missing_ranges_at_once() {
    assert!(needs_rule(Mutant::AttemptOutlivesRecovery, || {
        let mut cluster = filling();
        cluster.ok(attach(NEW, 1, None));
        cluster.state = recover(cluster.state.clone());
        let order = fill_of(&cluster).order();
        order.attempt.is_none() && order.damaged == order.missing
    }));
}

#[test]
fn a_recovery_restarts_a_restore_without_clients_before_one_can_attach() {
    let mut cluster = filling();
    cluster.state = recover(cluster.state.clone());
    cluster.ok(attach(NEW, 1, None));
    cluster.ok(claim(NEW, 2, true));
    let Fill { missing, damaged, .. } = fill_of(&cluster);
    assert_eq!([missing, damaged], [vec![(0, SIZE)], vec![]]);
    assert_eq!(cluster.state.sites().restores[0].position, (0, 0));
}

#[test]
fn a_disk_that_a_client_has_written_cannot_join_a_recovery_that_knows_of_no_client() {
    for is_finished in [false, true] {
        assert!(needs_rule(Mutant::FirstUseNotWrittenAhead, || {
            let mut cluster = filling();
            let recovered = recover(cluster.state.clone());
            if is_finished {
                cluster.ok(advance(1, &[(0, SIZE)], &[]));
                cluster.ok(step(NEW, RestoreStep::Finish {}));
            }
            cluster.ok(attach(NEW, 1, None));
            let verdict = recovered.check_late_disk(DiskId(2), &cluster.state);
            verdict == Err(NewerDisk::Changed(vec![(NEW, "new".into())]))
        }));
    }
}

#[test]
fn requests_wait_for_a_damaged_range_once_the_restore_is_resumed() {
    let mut cluster = filling();
    cluster.ok(serve(NEW, true));
    cluster.ok(advance(1, &[], &[(4096, 4096)]));
    cluster.ok(serve(NEW, false));
    assert_eq!(fill_of(&cluster).damaged, []);
    cluster.refused(advance(1, &[(0, SIZE)], &[]));
    assert_eq!(cluster.state.sites().restores[0].position, (0, 0));
}

#[test]
fn a_restore_that_was_kept_for_its_group_is_never_undone() {
    let mut cluster = filling();
    cluster.ok(step(NEW, RestoreStep::Keep {}));
    cluster.ok(serve(NEW, false));
    cluster.ok(step(NEW, RestoreStep::Cancel {}));
    assert!(fill_of(&cluster).is_on_demand);
}

#[test]
fn a_restore_gets_a_head_while_the_peer_of_its_client_is_shut_down() {
    let (peer, process) = (PeerId(1), Hex([1; 16]));
    let job = |cluster: &Cluster| cluster.state.volumes()[&NEW].job;
    let take_head = |cluster: &mut Cluster| {
        let Volume { head, attachments, .. } = &cluster.state.volumes()[&NEW];
        let (generation, expected) = (attachments[0].generation, head.epoch);
        let basis = TakeBasis::Free;
        cluster.ok(Command::TakeHead { volume: NEW, peer, process, generation, expected, basis });
    };
    let down_with_head = || {
        let mut cluster = filling();
        cluster.ok(attach(NEW, 1, None));
        take_head(&mut cluster);
        cluster.ok(Command::LeavePeer { peer, process, is_idle: false });
        cluster
    };
    assert!(needs_rule(Mutant::FillDeposesClient, || job(&down_with_head()).is_none()));
    let shut_down = || {
        let mut cluster = down_with_head();
        let head_epoch = cluster.state.volumes()[&NEW].head.epoch;
        cluster.ok(Command::ReleaseHead { volume: NEW, peer, process, head_epoch });
        assert_eq!(job(&cluster), Some(PeerId(2)));
        cluster
    };
    let mut cluster = shut_down();
    cluster.ok(Command::ReturnPeer { peer });
    assert_eq!(job(&cluster), None);
    let mut cluster = shut_down();
    take_head(&mut cluster);
    assert_eq!(job(&cluster), None);
}
