//! Tests of what mirrors, backup jobs and restores do to volumes and snapshots.

use shoal_state::fixture::{Cluster, POLICY, attach, begin_snapshots, export};
use shoal_state::hex::{Hex, SnapshotIdentity};
use shoal_state::*;
use shoal_types::{PeerId, VolumeId};

const KEY: Hex<16> = Hex([9; 16]);
const VOLUME: VolumeId = VolumeId(1);
const COPIES: [VolumeId; 2] = [VolumeId(2), VolumeId(3)];
const HOUR_MS: u64 = 3_600_000;

pub(super) fn copy(name: &str) -> VolumeCopy {
    VolumeCopy {
        name: name.into(),
        size_bytes: 1 << 20,
        block_size: 512,
        policy: POLICY,
        key: None,
    }
}

fn create(volumes: MirrorVolumes) -> Command {
    let keep = vec![(HOUR_MS, 2), (24 * HOUR_MS, 7)];
    let settings =
        MirrorSettings { every_ms: 1_000, limit: None, keep, is_paused: false, auto_yield: false };
    let name = "m".into();
    let partner_name = "far".into();
    Command::CreateMirror { name, key: KEY, partner: KEY, partner_name, volumes, settings }
}

fn step(change: MirrorStep) -> Command {
    Command::ChangeMirror { key: KEY, change }
}

fn job_export(peer: u64) -> JobExport {
    let endpoint = Endpoint::NbdUnix { path: "/nbd".into() };
    JobExport { peer: PeerId(peer), endpoint, transfer: Hex([peer as u8; 8]) }
}

fn secondary() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.ok(create(MirrorVolumes::Secondary { volumes: vec![copy("a"), copy("b")] }));
    cluster
}

/// Begins to receive point `n`, and returns the revision of the attempt.
fn begin(cluster: &mut Cluster, n: u8) -> u64 {
    let MirrorState { revision, base, .. } = cluster.state.sites().mirrors[0].state;
    let point = RecoveryPoint { id: Hex([n; 16]), taken_ms: 0, is_final: false };
    let from = base.map(|base| base.id);
    let sizes = vec![2 << 20; 2];
    cluster.ok(step(MirrorStep::Begin { revision, term: 0, from, point, sizes }));
    revision + 1
}

fn receive(cluster: &mut Cluster, n: u8) {
    let revision = begin(cluster, n);
    let commit = || step(MirrorStep::Commit { revision, name: format!("p{n}") });
    for index in 0..2 {
        cluster.refused(commit());
        cluster.ok(step(MirrorStep::Advance { revision, index, offset: None }));
    }
    cluster.ok(commit());
}

fn snapshots(cluster: &Cluster, id: VolumeId) -> Vec<Snapshot> {
    cluster.state.volumes()[&id].tree.sealed().cloned().collect()
}

fn delete(cluster: &Cluster, id: VolumeId, at: usize) -> Command {
    Command::DeleteSnapshots { snapshots: vec![(id, snapshots(cluster, id)[at].id)] }
}

pub(super) fn assert_reserved(cluster: &mut Cluster, commands: impl IntoIterator<Item = Command>) {
    for command in commands {
        assert!(matches!(cluster.refused(command), Rejection::Reserved { .. }));
    }
}

#[test]
fn a_secondary_volume_can_be_neither_used_nor_changed() {
    let mut cluster = secondary();
    receive(&mut cluster, 1);
    let volume = COPIES[1];
    let held = delete(&cluster, COPIES[1], 0);
    let snapshot = snapshots(&cluster, volume)[0].id;
    let commands = [
        attach(volume, 1, None),
        export(volume, 1),
        begin_snapshots(&[volume], "own", None),
        Command::RollbackVolume { volume, snapshot },
        Command::RecycleVolume { volume },
        Command::DeleteVolume { volume },
        held.clone(),
    ];
    assert_reserved(&mut cluster, commands);
    receive(&mut cluster, 2);
    cluster.ok(held);
}

#[test]
fn only_the_first_point_of_a_period_is_kept_for_its_tier() {
    let mut cluster = secondary();
    (1..=2).for_each(|n| receive(&mut cluster, n));
    let hours = |one: &Snapshot| (one.expires_ms.unwrap() - one.created_ms) / HOUR_MS;
    let all: Vec<u64> = snapshots(&cluster, COPIES[0]).iter().map(hours).collect();
    assert_eq!(all, [7 * 24, 1]);
}

#[test]
fn the_first_point_after_an_outage_does_not_expire_the_previous_one() {
    let mut cluster = secondary();
    receive(&mut cluster, 1);
    cluster.wait(30 * 24 * HOUR_MS);
    let outage_end_ms = cluster.state.time_ms();
    receive(&mut cluster, 2);
    for id in COPIES {
        assert!(snapshots(&cluster, id)[0].expires_ms >= Some(outage_end_ms + 7 * 24 * HOUR_MS));
    }
}

#[test]
fn a_promotion_fences_the_receiver_and_drops_the_partial_point() {
    let mut cluster = secondary();
    cluster.refused(step(MirrorStep::Promote { force: true }));
    receive(&mut cluster, 1);
    let revision = begin(&mut cluster, 2);
    let open = || step(MirrorStep::Open { revision, index: 0, export: job_export(2) });
    cluster.ok(open());
    let written = COPIES.map(|id| cluster.state.volumes()[&id].tree.top);
    cluster.refused(step(MirrorStep::Promote { force: false }));
    cluster.ok(step(MirrorStep::Promote { force: true }));
    assert!(cluster.state.exports().is_empty());
    for (id, layer) in COPIES.into_iter().zip(written) {
        assert!(cluster.state.volumes()[&id].tree.layer(layer).is_none());
        cluster.ok(attach(id, 1, None));
    }
    cluster.refused(open());
    assert!(matches!(cluster.refused(step(MirrorStep::Demote {})), Rejection::Attached { .. }));
}

#[test]
fn deleting_a_secondary_keeps_complete_data_only() {
    let mut cluster = secondary();
    begin(&mut cluster, 1);
    cluster.ok(step(MirrorStep::Delete {}));
    assert!(cluster.state.volumes().volume_by_name("a").is_none());
    let mut cluster = secondary();
    receive(&mut cluster, 1);
    cluster.ok(step(MirrorStep::Delete {}));
    assert_eq!(snapshots(&cluster, COPIES[0])[0].expires_ms, None);
    cluster.ok(attach(COPIES[0], 1, None));
}

pub(super) fn with_target() -> Cluster {
    let mut cluster = Cluster::new(3);
    let place = BackupPlace::Directory { path: "/backups".into() };
    let target = BackupTarget {
        name: "t".into(),
        place,
        is_encrypted: false,
        sealed: "x".into(),
        lock_ms: None,
        as_of_ms: None,
    };
    cluster.ok(Command::SetBackupTarget { target });
    cluster
}

#[test]
fn a_backup_job_moves_its_hold_when_a_backup_is_complete() {
    let mut cluster = with_target();
    let step = |change| Command::ChangeBackup { volume: VOLUME, target: "t".into(), change };
    let schedule = BackupSchedule {
        every_ms: 1_000,
        keep_ms: 1_000,
        full_every_ms: 1_000,
        ..Default::default()
    };
    cluster.ok(step(BackupStep::Schedule { schedule: Some(schedule) }));
    for n in 1..=2 {
        let (identity, name): (SnapshotIdentity, _) = (Hex([n; 16]), format!("b{n}"));
        cluster.ok(step(BackupStep::Start { identity, name: name.clone() }));
        let snapshots = vec![NewSnapshot { volume: VOLUME, name, identity, labels: [].into() }];
        cluster.ok(Command::BeginSnapshots {
            snapshots,
            keep_ms: None,
            lock_ms: None,
            schedule_ms: None,
        });
        let held: Vec<_> = (0..n).map(|at| delete(&cluster, VOLUME, at.into())).collect();
        assert_reserved(&mut cluster, held);
        cluster.ok(step(BackupStep::Finish { identity }));
    }
    assert!(
        snapshots(&cluster, VOLUME).iter().map(|one| one.expires_ms.is_some()).eq([true, false])
    );
    assert_reserved(&mut cluster, [Command::RemoveBackupTarget { name: "t".into() }]);
    cluster.ok(Command::DeleteVolume { volume: VOLUME });
    cluster.ok(Command::RemoveBackupTarget { name: "t".into() });
}

pub(super) fn source() -> RestoreSource {
    let [target, volume, chain, snapshot] = ["t", "v", "c", "s"].map(String::from);
    RestoreSource {
        target,
        volume,
        chain,
        sequence: 0,
        snapshot,
        skips_damage: false,
        digest: None,
    }
}

#[test]
fn a_restored_volume_is_released_only_by_the_newest_attempt() {
    let mut cluster = with_target();
    cluster.ok(Command::StartRestore { volume: copy("new"), source: source(), origin: None });
    let step = |change| Command::ChangeRestore { volume: COPIES[0], change };
    let finish = |peer| {
        let transfer = job_export(peer).transfer;
        step(RestoreStep::Advance { transfer, position: (1, 0), missing: vec![], is_done: true })
    };
    (1..=2).for_each(|peer| _ = cluster.ok(step(RestoreStep::Open { export: job_export(peer) })));
    cluster.refused(finish(1));
    assert_reserved(&mut cluster, [attach(COPIES[0], 2, None)]);
    cluster.ok(finish(2));
    cluster.ok(attach(COPIES[0], 1, None));
}

#[test]
fn the_volume_of_a_test_restore_is_never_released() {
    let mut cluster = with_target();
    let source = RestoreSource { digest: Some(Hex([1; 32])), ..source() };
    cluster.ok(Command::StartRestore { volume: copy("new"), source, origin: None });
    let step = |change| Command::ChangeRestore { volume: COPIES[0], change };
    cluster.ok(step(RestoreStep::Open { export: job_export(1) }));
    let transfer = job_export(1).transfer;
    let position = (1, 0);
    cluster.refused(step(RestoreStep::Advance {
        transfer,
        position,
        missing: vec![],
        is_done: true,
    }));
    cluster.ok(step(RestoreStep::Cancel {}));
    assert!(cluster.state.volumes().volume_by_name("new").is_none());
}

fn restore_step(change: RestoreStep) -> Command {
    Command::ChangeRestore { volume: VOLUME, change }
}

pub(super) fn start_in_place(is_snapshot: bool) -> Command {
    let planned = |n: u8| PlannedSnapshot { identity: Hex([n; 16]), name: format!("s{n}") };
    let in_place = InPlaceRestore { saved: planned(1), result: is_snapshot.then(|| planned(2)) };
    Command::StartRestoreInPlace { volume: VOLUME, source: source(), in_place }
}

fn finish_restore(peer: u64) -> Command {
    let transfer = job_export(peer).transfer;
    restore_step(RestoreStep::Advance {
        transfer,
        position: (1, 0),
        missing: vec![],
        is_done: true,
    })
}

#[test]
fn a_restore_in_place_writes_only_after_it_has_saved_the_volume() {
    for is_cancelled in [false, true] {
        let mut cluster = with_target();
        cluster.ok(start_in_place(false));
        let open = || restore_step(RestoreStep::Open { export: job_export(1) });
        cluster.refused(open());
        cluster.ok(restore_step(RestoreStep::Save {}));
        cluster.refused(restore_step(RestoreStep::Save {}));
        let deletion = delete(&cluster, VOLUME, 0);
        let mirror = create(MirrorVolumes::Primary { volumes: vec![VOLUME] });
        let recycling = Command::RecycleVolume { volume: VOLUME };
        assert_reserved(&mut cluster, [attach(VOLUME, 1, None), deletion, mirror, recycling]);
        cluster.ok(open());
        let written = cluster.state.volumes()[&VOLUME].tree.top;
        cluster.ok(if is_cancelled {
            restore_step(RestoreStep::Cancel {})
        } else {
            finish_restore(1)
        });
        assert_eq!(cluster.state.volumes()[&VOLUME].tree.layer(written).is_none(), is_cancelled);
        assert_eq!(snapshots(&cluster, VOLUME)[0].expires_ms.is_some(), is_cancelled);
        cluster.ok(attach(VOLUME, 2, None));
    }
}

#[test]
fn a_restore_into_a_snapshot_is_sealed_only_by_the_newest_attempt() {
    let mut cluster = with_target();
    cluster.ok(start_in_place(true));
    cluster.ok(restore_step(RestoreStep::Save {}));
    let seal = |peer| restore_step(RestoreStep::Seal { transfer: job_export(peer).transfer });
    cluster.ok(restore_step(RestoreStep::Open { export: job_export(1) }));
    cluster.ok(seal(1));
    cluster.ok(restore_step(RestoreStep::Open { export: job_export(2) }));
    assert!(cluster.state.volumes()[&VOLUME].tree.pending().is_none());
    cluster.refused(seal(1));
    cluster.refused(finish_restore(2));
}

#[test]
fn a_volume_in_use_is_not_restored_in_place() {
    let mirror = create(MirrorVolumes::Primary { volumes: vec![VOLUME] });
    for user in [attach(VOLUME, 1, None), mirror, start_in_place(false)] {
        let mut cluster = with_target();
        cluster.ok(user);
        cluster.refused(start_in_place(true));
    }
}

#[test]
fn only_a_primary_abandons_a_point() {
    let abandon = || step(MirrorStep::Abandon { drops_base: false });
    secondary().refused(abandon());
    let mut cluster = with_target();
    cluster.ok(create(MirrorVolumes::Primary { volumes: vec![VOLUME] }));
    cluster.ok(step(MirrorStep::Cut { id: KEY, name: "p".into() }));
    cluster.ok(abandon());
    assert!(snapshots(&cluster, VOLUME)[0].expires_ms.is_some());
    cluster.ok(step(MirrorStep::Demote {}));
    cluster.ok(step(MirrorStep::Cut { id: Hex([1; 16]), name: "last".into() }));
    cluster.refused(abandon());
}

fn verify(change: VerifyStep) -> Command {
    Command::ChangeVerification { target: "t".into(), change }
}

fn schedule_verification() -> Command {
    let schedule = Some(VerifySchedule { every_ms: HOUR_MS, limit: 1, restores: false });
    verify(VerifyStep::Schedule { schedule })
}

#[test]
fn damage_is_reported_once_and_forgotten_with_its_target() {
    let mut cluster = with_target();
    let [target, volume, chain] = ["t", "v", "c"].map(String::from);
    let backup = DamagedBackup { target, volume, chain, sequence: 1 };
    let mark = |is_damaged| Command::MarkBackup { backup: backup.clone(), is_damaged };
    for is_damaged in [true, true, false, true] {
        cluster.ok(mark(is_damaged));
        assert_eq!(cluster.state.sites().damaged.len(), usize::from(is_damaged));
    }
    assert_eq!(cluster.state.events().iter().filter(|one| one.code == "backup_damaged").count(), 2);
    cluster.refused(verify(VerifyStep::Finish {}));
    cluster.ok(schedule_verification());
    cluster.ok(Command::RemoveBackupTarget { name: "t".into() });
    assert_eq!(*cluster.state.sites(), Sites::default());
}

#[test]
fn a_correction_keeps_the_age_of_every_job() {
    let mut cluster = with_target();
    cluster.wait(100 * HOUR_MS);
    let backup = |change| Command::ChangeBackup { volume: VOLUME, target: "t".into(), change };
    for identity in [Hex([1; 16]), Hex([2; 16])] {
        cluster.ok(backup(BackupStep::Request { request: BackupRequest::default() }));
        cluster.ok(backup(BackupStep::Start { identity, name: "b".into() }));
        if identity == Hex([1; 16]) {
            cluster.ok(backup(BackupStep::Finish { identity }));
        }
    }
    cluster.ok(create(MirrorVolumes::Primary { volumes: vec![VOLUME] }));
    cluster.ok(step(MirrorStep::Cut { id: KEY, name: "p".into() }));
    cluster.ok(step(MirrorStep::Request {}));
    cluster.ok(schedule_verification());
    cluster.ok(verify(VerifyStep::Finish {}));
    super::clock::assert_corrections_move(&mut cluster, |state| {
        let Sites { backups, mirrors, verifications, .. } = &state.sites();
        let runs = backups[0].base.iter().chain(&backups[0].current).map(|run| run.started_ms);
        let point = mirrors[0].state.current.unwrap();
        let check = &verifications[0];
        let others = [point.taken_ms, mirrors[0].requested_ms, check.created_ms];
        runs.chain(others).chain(check.finished_ms).collect()
    });
}

/// Returns a mirror's former primary. Its iSCSI export is disabled, and it has received the handover.
fn demoted_with_a_target() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.ok(Command::CreateTarget {
        volume: VOLUME,
        name: "iqn.t".into(),
        peers: vec![],
        access: vec![],
    });
    cluster.ok(create(MirrorVolumes::Primary { volumes: vec![VOLUME] }));
    cluster.refused(step(MirrorStep::Demote {}));
    cluster.ok(enable_target(false));
    cluster.ok(step(MirrorStep::Demote {}));
    let id = Hex([1; 16]);
    cluster.ok(step(MirrorStep::Cut { id, name: "last".into() }));
    let theirs =
        MirrorSummary { role: MirrorRole::Secondary, term: 0, base: Some(id), current: None };
    cluster.ok(step(MirrorStep::Meet { theirs }));
    cluster
}

fn enable_target(is_enabled: bool) -> Command {
    Command::UpdateTarget {
        volume: VOLUME,
        add_peers: vec![],
        remove_peers: vec![],
        grant: vec![],
        revoke: vec![],
        is_enabled: Some(is_enabled),
    }
}

#[test]
fn the_iscsi_export_of_a_secondary_cannot_be_enabled() {
    assert_reserved(&mut demoted_with_a_target(), [enable_target(true)]);
}

/// A panic at this point would stop every voter, and again at every start.
#[test]
fn a_point_disables_an_iscsi_export_that_the_first_level_has_enabled() {
    let mut cluster = demoted_with_a_target();
    cluster.enable_targets();
    let MirrorState { revision, base, .. } = cluster.state.sites().mirrors[0].state;
    let point = RecoveryPoint { id: Hex([2; 16]), taken_ms: 0, is_final: false };
    let from = base.map(|base| base.id);
    let sizes = vec![1 << 30];
    cluster.ok(step(MirrorStep::Begin { revision, term: 1, from, point, sizes }));
    assert!(!cluster.state.iscsi().targets[0].is_enabled);
}

#[test]
fn a_restore_can_start_as_a_clone_and_its_cancellation_leaves_the_snapshot() {
    let mut cluster = with_target();
    let snapshot = cluster.begin_snapshot(&[VOLUME], "v1");
    let image = cluster.state.volumes()[&VOLUME].clone();
    let start = |block_size, size_bytes| Command::StartRestore {
        volume: VolumeCopy { block_size, size_bytes, ..copy("new") },
        source: source(),
        origin: Some((VOLUME, snapshot)),
    };
    cluster.refused(start(4608 - image.block_size, image.size_bytes));
    cluster.refused(start(image.block_size, image.size_bytes / 2));
    cluster.ok(start(image.block_size, image.size_bytes));
    let clone = &cluster.state.volumes()[&COPIES[0]];
    let bases = shoal_local::chain_of(&cluster.state, clone).unwrap().bases;
    assert_eq!(bases.iter().map(|(id, _)| *id).collect::<Vec<_>>(), [snapshot]);
    assert_reserved(&mut cluster, [attach(COPIES[0], 2, None)]);
    cluster.ok(Command::ChangeRestore { volume: COPIES[0], change: RestoreStep::Cancel {} });
    assert!(cluster.state.volumes()[&VOLUME].tree.snapshot(snapshot).is_some());
}
