//! Tests of what mirrors, backup jobs and restores do to volumes and snapshots.

use shoal_types::rng::SeededRng;
use shoal_types::{PeerId, VolumeId};

use super::properties::{check_invariants, check_untouched, random_command, replay};
use crate::hex::{Hex, SnapshotIdentity};
use crate::state::fixture::{Cluster, POLICY, attach, begin_snapshots, export};
use crate::state::*;

const KEY: Hex<16> = Hex([9; 16]);
const VOLUME: VolumeId = VolumeId(1);
const COPIES: [VolumeId; 2] = [VolumeId(2), VolumeId(3)];
const HOUR_MS: u64 = 3_600_000;

fn copy(name: &str) -> VolumeCopy {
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
    let (name, partner_name) = ("m".into(), "far".into());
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
    let MirrorState { revision, base, .. } = cluster.state.sites.mirrors[0].state;
    let point = RecoveryPoint { id: Hex([n; 16]), taken_ms: 0, is_final: false };
    let (from, sizes) = (base.map(|base| base.id), vec![2 << 20; 2]);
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
    cluster.state.volumes[&id].tree.sealed().cloned().collect()
}

fn delete(cluster: &Cluster, id: VolumeId, at: usize) -> Command {
    Command::DeleteSnapshots { snapshots: vec![(id, snapshots(cluster, id)[at].id)] }
}

fn assert_reserved(cluster: &mut Cluster, commands: impl IntoIterator<Item = Command>) {
    for command in commands {
        assert!(matches!(cluster.refused(command), Rejection::Reserved { .. }));
    }
}

#[test]
fn a_secondary_volume_can_be_neither_used_nor_changed() {
    let mut cluster = secondary();
    receive(&mut cluster, 1);
    let (volume, held) = (COPIES[1], delete(&cluster, COPIES[1], 0));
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
    cluster.state.time_ms += 30 * 24 * HOUR_MS;
    let outage_end_ms = cluster.state.time_ms;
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
    let written = COPIES.map(|id| cluster.state.volumes[&id].tree.top);
    cluster.refused(step(MirrorStep::Promote { force: false }));
    cluster.ok(step(MirrorStep::Promote { force: true }));
    assert!(cluster.state.exports.is_empty());
    for (id, layer) in COPIES.into_iter().zip(written) {
        assert!(cluster.state.volumes[&id].tree.layer(layer).is_none());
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
    assert!(cluster.state.volume_by_name("a").is_none());
    let mut cluster = secondary();
    receive(&mut cluster, 1);
    cluster.ok(step(MirrorStep::Delete {}));
    assert_eq!(snapshots(&cluster, COPIES[0])[0].expires_ms, None);
    cluster.ok(attach(COPIES[0], 1, None));
}

fn with_target() -> Cluster {
    let mut cluster = Cluster::new(3);
    let place = BackupPlace::Directory { path: "/backups".into() };
    let target = BackupTarget { name: "t".into(), place, is_encrypted: false, sealed: "x".into() };
    cluster.ok(Command::SetBackupTarget { target });
    cluster
}

#[test]
fn a_backup_job_moves_its_hold_when_a_backup_is_complete() {
    let mut cluster = with_target();
    let step = |change| Command::ChangeBackup { volume: VOLUME, target: "t".into(), change };
    let schedule =
        BackupSchedule { every_ms: 1_000, keep_ms: 1_000, full_every_ms: 1_000, limit: None };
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

fn source() -> RestoreSource {
    let [target, volume, chain, snapshot] = ["t", "v", "c", "s"].map(String::from);
    RestoreSource { target, volume, chain, sequence: 0, snapshot, skips_damage: false }
}

#[test]
fn a_restored_volume_is_released_only_by_the_newest_attempt() {
    let mut cluster = with_target();
    cluster.ok(Command::StartRestore { volume: copy("new"), source: source() });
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

/// Returns a step that is often valid for the mirror's state, as an untrusted partner might send it.
#[rustfmt::skip] // One line per command, so that the match reads as a table.
fn random_mirror_step(random: &mut SeededRng, state: &MirrorState, volumes: usize) -> MirrorStep {
    let id = Hex::from_u128(random.below(1 << 10).into());
    let (revision, name) = (state.revision, format!("p{}", random.below(1 << 10)));
    let index = random.below(volumes as u64 + 1) as u32;
    let known = [None, Some(id), state.base.map(|one| one.id), state.current.map(|one| one.id)];
    let known = *random.pick(&known).unwrap();
    let point = RecoveryPoint { id, taken_ms: 0, is_final: random.percent(30) };
    let role = *random.pick(&[MirrorRole::Primary, MirrorRole::Secondary]).unwrap();
    match random.below(40) {
        0..=3 => MirrorStep::Cut { id, name },
        4..=9 => MirrorStep::Meet { theirs: MirrorSummary { role, term: random.below(3), base: known, current: None } },
        10..=12 => MirrorStep::Begin { revision, term: 0, from: known, point, sizes: vec![2 << 20; volumes] },
        13..=14 => MirrorStep::Open { revision, index, export: job_export(1 + random.below(4)) },
        15..=27 => MirrorStep::Advance { revision, index, offset: None },
        28..=33 => MirrorStep::Commit { revision, name },
        34..=35 => MirrorStep::Demote {},
        36 => MirrorStep::Promote { force: random.percent(50) },
        37..=38 => MirrorStep::Resync {},
        _ => MirrorStep::Delete {},
    }
}

#[rustfmt::skip] // One line per command, so that the match reads as a table.
fn random_site_command(random: &mut SeededRng, state: &ClusterState) -> Command {
    let volume = VolumeId(1 + random.below(6));
    let (name, identity) = (format!("n{}", random.below(1 << 10)), Hex([random.below(2) as u8; 16]));
    let backup = |change| Command::ChangeBackup { volume, target: "t".into(), change };
    let restore = |change| Command::ChangeRestore { volume, change };
    match (random.below(30), state.sites.mirrors.first()) {
        (0, _) => backup(BackupStep::Request { request: BackupRequest::default() }),
        (1, _) => backup(BackupStep::Start { identity, name }),
        (2, _) => backup(BackupStep::Finish { identity }),
        (3, _) => Command::StartRestore { volume: copy(&name), source: source() },
        (4, _) => restore(RestoreStep::Open { export: job_export(1) }),
        (5, _) => restore(RestoreStep::Cancel {}),
        (6, _) => restore(RestoreStep::Advance { transfer: job_export(1).transfer, position: (0, 0), missing: vec![], is_done: true }),
        (_, Some(mirror)) => step(random_mirror_step(random, &mirror.state, mirror.volumes.len())),
        (7..=15, None) => create(MirrorVolumes::Primary { volumes: vec![volume] }),
        (_, None) => create(MirrorVolumes::Secondary { volumes: vec![copy(&name), copy(&format!("{name}b"))] }),
    }
}

/// Checks what the control processes assume about the records.
fn check_site_invariants(state: &ClusterState) {
    let sites = &state.sites;
    assert!(sites.backups.iter().all(|job| state.volumes[&job.volume].is_active()));
    assert!(sites.restores.iter().all(|job| state.volumes[&job.volume].is_active()));
    for mirror in &sites.mirrors {
        for (index, id) in mirror.volumes.iter().enumerate() {
            let volume = &state.volumes[id];
            assert!(volume.is_active() && volume.recycled.is_none());
            for point in mirror.state.held() {
                let identity = member_identity(point, index);
                assert!(volume.tree.sealed().any(|one| one.identity == identity), "{mirror:?}");
            }
            let is_usable = mirror.state.role == MirrorRole::Primary;
            let is_receiving = mirror.state.incoming.is_some();
            assert!(is_usable || is_receiving || volume.attachments.is_empty(), "{mirror:?}");
        }
    }
}

#[test]
fn random_commands_keep_every_held_point_and_change_nothing_when_rejected() {
    let mut steps_with_base = 0;
    for seed in 0..30 {
        let mut random = SeededRng::new(seed);
        let mut cluster = with_target();
        for _ in 0..300 {
            let command = if random.percent(60) {
                random_site_command(&mut random, &cluster.state)
            } else {
                random_command(&mut random, &cluster.state)
            };
            let before = cluster.state.clone();
            if cluster.run(command.clone()).is_err() {
                check_untouched(&before, &cluster.state, &command);
            }
            check_invariants(&cluster.state);
            check_site_invariants(&cluster.state);
            let mirrors = &cluster.state.sites.mirrors;
            steps_with_base += mirrors.iter().filter(|one| one.state.base.is_some()).count();
        }
        replay(&cluster, &mut random);
    }
    assert!(steps_with_base > 500, "too few mirrors had a point: {steps_with_base}");
}
