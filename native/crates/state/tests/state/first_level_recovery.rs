//! Tests of a recovery by release 1.0, whose log entries must still be applied in the same way
//! (decision 0083).

use shoal_local::invalid_replicas;
use shoal_state::fixture::{self, Cluster, POLICY};
use shoal_state::hex::Hex;
use shoal_state::*;
use shoal_types::pg::HeldReplica;
use shoal_types::{DiskId, LayerId, PeerId, PgEpoch, PgId, PolicyId, VolumeId};

use super::snapshots::{self, record, serve};

const VOLUME: VolumeId = VolumeId(1);
const ROOT: (VolumeId, LayerId) = (VOLUME, LayerId(1));
const PG: PgId = PgId { policy: POLICY, index: 0 };

/// Runs `work` as release 1.0 does.
pub(super) fn in_first_release<T>(work: impl FnOnce() -> T) -> T {
    level::act_as(level::FIRST);
    let result = work();
    level::act_as(level::NEWEST);
    result
}

fn served() -> Cluster {
    let mut cluster = in_first_release(|| Cluster::new(3));
    serve(&mut cluster, VOLUME);
    cluster
}

fn recover(state: &ClusterState) -> Cluster {
    let mut after = Cluster::empty();
    let state = in_first_release(|| state.clone().recover_from(PeerId(1), fixture::key(77), 0));
    // Drop the outcome cache, because the fixture numbers its proposals from 1 again.
    after.state = ClusterState::decode(&state.encode_for_disk()).unwrap();
    after
}

/// Reports a replica of every PG that was in sync and written up to epoch `until`.
fn report(disk: u64, until: u32, live: &[(VolumeId, LayerId)]) -> Command {
    let (until, newest) = (PgEpoch(until), PgEpoch(until));
    let replica =
        |index| HeldReplica { pg: PgId { index, ..PG }, until, newest, is_partial: false };
    Command::ReportReplicas {
        disk: DiskId(disk),
        store: Hex::from_u128(disk.into()),
        log_position: 100,
        lost_writes: false,
        replicas: (0..8).map(replica).collect(),
        layers: HeldLayers { live: live.to_vec(), ..HeldLayers::default() },
    }
}

pub(super) fn recover_with_layers(live: &[(VolumeId, LayerId)]) -> Cluster {
    let mut cluster = recover(&served().state);
    (1..=3).for_each(|disk| _ = cluster.ok(report(disk, 1, live)));
    cluster.ok(Command::CloseInventory {});
    cluster
}

fn finish(cluster: &mut Cluster) {
    let findings = cluster.state.review().unwrap().findings();
    cluster.ok(Command::FinishRecovery { findings });
}

#[test]
fn a_volume_with_an_unknown_layer_is_held_until_the_recovery_is_finished() {
    let changed = || recover_with_layers(&[ROOT, (VOLUME, LayerId(2))]);
    let held = Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Held });
    assert_eq!(changed().attach(VOLUME, 1), held);
    assert!(recover_with_layers(&[ROOT]).attach(VOLUME, 1).is_ok(), "an unchanged one is served");

    let mut cluster = changed();
    let unseen = cluster.refused(Command::FinishRecovery { findings: 0 });
    assert!(matches!(unseen, Rejection::Stale { .. }), "the operator confirms what was shown");
    finish(&mut cluster);
    assert!(cluster.attach(VOLUME, 1).is_ok());
    cluster.ok(Command::FinishRecovery { findings: 0 });
}

#[test]
fn a_recovery_is_unfinished_until_the_operator_ends_it_and_every_disk_has_reported() {
    let mut cluster = recover(&served().state);
    (1..=2).for_each(|disk| _ = cluster.ok(report(disk, 1, &[ROOT, (VolumeId(2), LayerId(2))])));
    cluster.ok(Command::CloseInventory {});
    assert_eq!(cluster.state.review().unwrap().unknown, [VolumeId(2)].into());
    finish(&mut cluster);
    assert!(cluster.state.has_unfinished_recovery());
    cluster.ok(report(3, 1, &[ROOT]));
    assert!(!cluster.state.has_unfinished_recovery());
}

#[test]
fn a_recovery_by_this_version_leaves_the_first_level() {
    let state = served().state.recover_from(PeerId(1), fixture::key(77), 0);
    assert_eq!((state.level(), state.has_unfinished_recovery()), (2, false));
}

#[test]
fn a_volume_that_no_disk_holds_any_more_is_lost() {
    let lost_pgs = |cluster: Cluster| cluster.state.losses().of(record(&cluster, VOLUME).lineage);
    let is_lost = || !lost_pgs(recover_with_layers(&[(VOLUME, LayerId(2))])).is_empty();
    assert!(is_lost());
    assert!(lost_pgs(recover_with_layers(&[ROOT])).is_empty());

    let mut cluster = recover(&served().state);
    cluster.ok(report(1, 1, &[ROOT]));
    cluster.ok(report_purged(2, &[]));
    cluster.ok(Command::CloseInventory {});
    assert!(!lost_pgs(cluster).is_empty(), "one in-sync replica has purged it");
}

/// Like `report`, for a disk that has purged the first layer.
fn report_purged(disk: u64, live: &[(VolumeId, LayerId)]) -> Command {
    let mut command = report(disk, 1, live);
    if let Command::ReportReplicas { layers, .. } = &mut command {
        layers.deleted.push(ROOT);
    }
    command
}

/// Recovers from a state in which the volume is being copied from `ROOT` to the returned layer.
fn recover_during_conversion() -> (Cluster, (VolumeId, LayerId)) {
    let mut cluster = served();
    cluster.ok(Command::CreatePolicy { policy: fixture::new_policy("other", 3, 1) });
    let policy = PolicyId(2);
    let members = PgMembers { index: 0, members: (1..=3).map(DiskId).collect(), leaving: vec![] };
    cluster.ok(Command::SetPgTable {
        policy,
        expected_map_epoch: cluster.state.map_epoch(),
        algorithm_version: 1,
        changes: TableDelta(vec![members]),
    });
    cluster.ok(Command::ConvertVolume { volume: VOLUME, policy });
    let epoch = record(&cluster, VOLUME).tree.epoch;
    snapshots::report(&mut cluster, VOLUME, LayerReport::Drained { epoch });
    assert_eq!(record(&cluster, VOLUME).conversion.and_then(Conversion::old_layer), Some(ROOT.1));
    (recover(&cluster.state), (VOLUME, record(&cluster, VOLUME).tree.top))
}

#[test]
fn a_conversion_is_complete_if_a_disk_has_purged_its_old_layer() {
    let recovered = || {
        let (mut cluster, new) = recover_during_conversion();
        cluster.ok(report(1, 1, &[ROOT, new]));
        cluster.ok(report_purged(2, &[new]));
        cluster.ok(Command::CloseInventory {});
        cluster
    };
    let is_complete = || record(&recovered(), VOLUME).conversion.is_none();
    assert!(is_complete());
    assert_eq!(recovered().state.review().unwrap().held, [VOLUME].into());
}

#[test]
fn a_conversion_that_has_resumed_rebuilds_a_late_disk_without_its_old_layer() {
    let (mut cluster, new) = recover_during_conversion();
    (1..=2).for_each(|disk| _ = cluster.ok(report(disk, 1, &[ROOT, new])));
    cluster.ok(Command::CloseInventory {});
    finish(&mut cluster);
    serve(&mut cluster, VOLUME);
    cluster.ok(report_purged(3, &[new]));
    assert!(record(&cluster, VOLUME).conversion.is_some());
    assert!(invalid_replicas(&cluster.state, DiskId(3)).contains(&PG));
}

#[test]
fn a_late_disk_that_has_purged_a_root_is_rebuilt() {
    let is_rebuilt = |late: Command| {
        let mut cluster = recover(&served().state);
        (1..=2).for_each(|disk| _ = cluster.ok(report(disk, 1, &[ROOT])));
        cluster.ok(Command::CloseInventory {});
        cluster.ok(late);
        invalid_replicas(&cluster.state, DiskId(3)).len() == 8
    };
    assert!(is_rebuilt(report_purged(3, &[])));
    assert!(!is_rebuilt(report(3, 1, &[ROOT])));
}

#[test]
fn a_late_disk_with_newer_writes_stays_closed_until_the_recovery_is_finished() {
    let mut cluster = recover(&served().state);
    cluster.ok(report(1, 1, &[ROOT]));
    cluster.ok(Command::CloseInventory {});
    cluster.ok(report(2, 1, &[ROOT]));
    cluster.ok(report(3, 5, &[ROOT]));
    assert_eq!(cluster.state.review().unwrap().withheld, [DiskId(3)].into());
    assert_eq!(cluster.state.inventory().unreported, [DiskId(3)].into());
    cluster.refused(report(3, 5, &[ROOT]));
    finish(&mut cluster);
    cluster.ok(report(3, 5, &[ROOT]));
    assert!(cluster.state.inventory().unreported.is_empty());
}

#[test]
fn an_adopted_state_continues_from_the_replicas_that_did_not_serve_the_first_recovery() {
    let mut newer = served().state;
    let first = recover(&newer).state;
    newer.abandon_until(first.incarnation());
    let continues_from_the_untouched = || {
        let mut cluster = recover(&newer);
        assert_eq!(cluster.state.incarnation(), 3);
        assert!(cluster.state.counters().layer > first.counters().layer + 1_000_000);
        cluster.ok(report(1, first.pg(PG).unwrap().epoch.0 + 1, &[ROOT]));
        cluster.ok(report(2, 4, &[ROOT]));
        cluster.ok(Command::CloseInventory {});
        let record = cluster.state.pg(PG).unwrap();
        record.in_sync == [DiskId(2)] && !record.has_valid_data(DiskId(1))
    };
    assert!(continues_from_the_untouched());
}
