//! Tests of the commands that reset clones, let them expire, and change existing snapshots.

use shoal_state::fixture::{Cluster, clone};
use shoal_state::*;
use shoal_types::{PeerId, SnapshotId, VolumeId};

use super::snapshots::{record, report, serve, take_head};

const SOURCE: VolumeId = VolumeId(1);
const DAY_MS: u64 = 86_400_000;

fn add_clone(cluster: &mut Cluster, snapshot: SnapshotId, name: &str) -> VolumeId {
    cluster.ok(clone(SOURCE, snapshot, name));
    cluster.state.volumes().volume_by_name(name).unwrap().id
}

fn reset(clones: &[VolumeId], snapshot: SnapshotId) -> Command {
    Command::ResetClones { clones: clones.iter().map(|id| (*id, snapshot)).collect() }
}

fn detach(cluster: &mut Cluster, volume: VolumeId) {
    let generation = record(cluster, volume).generation;
    cluster.ok(Command::Detach { volume, peer: PeerId(1), generation });
}

fn step(cluster: &mut Cluster, kind: StepKind, by_ms: u64) {
    let expected = cluster.state.clock().steps;
    cluster.ok(Command::StepTime { kind, by_ms: by_ms as i64, expected });
}

#[test]
fn a_reset_drops_the_layers_of_a_clone_and_frees_its_deleted_parent() {
    let mut cluster = Cluster::new(3);
    let old = cluster.begin_snapshot(&[SOURCE], "old");
    let [used, unused] = ["used", "unused"].map(|name| add_clone(&mut cluster, old, name));
    cluster.ok(Command::DeleteSnapshots { snapshots: vec![(SOURCE, old)] });
    let expected = record(&cluster, SOURCE).size_bytes;
    cluster.ok(Command::ResizeVolume { volume: SOURCE, size_bytes: 2 * expected, expected });
    let new = cluster.begin_snapshot(&[SOURCE], "new");
    serve(&mut cluster, used);
    cluster.refused(reset(&[unused, used], new));
    detach(&mut cluster, used);
    cluster.ok(reset(&[unused], old));

    let before = record(&cluster, used).clone();
    cluster.ok(reset(&[unused, used], new));
    let after = record(&cluster, used);
    assert_eq!((after.parent.unwrap().snapshot, after.size_bytes), (new, 2 * expected));
    assert_eq!(after.tree.layers, [Layer { id: after.tree.top, base: None }]);
    assert_eq!(after.tree.dropped[0].id, before.tree.top);
    assert!(after.generation > before.generation && after.tree.epoch > before.tree.epoch);
    assert!(record(&cluster, unused).tree.dropped.is_empty());
    assert!(record(&cluster, SOURCE).tree.snapshot(old).is_none());
}

#[test]
fn only_an_unprotected_clone_without_snapshots_is_reset_and_only_to_its_source() {
    let mut cluster = Cluster::new(3);
    let base = cluster.begin_snapshot(&[SOURCE], "base");
    let other = cluster.create_volume("other");
    let foreign = cluster.begin_snapshot(&[other], "base");
    let volume = add_clone(&mut cluster, base, "dev");
    cluster.refused(reset(&[other], base));
    cluster.refused(reset(&[volume], foreign));
    cluster.refused(reset(&[volume, volume], base));
    cluster.ok(Command::SetProtected { volume, protected: true });
    cluster.refused(reset(&[volume], base));
    cluster.ok(Command::SetProtected { volume, protected: false });
    let own = cluster.begin_snapshot(&[volume], "own");
    cluster.refused(reset(&[volume], base));
    cluster.ok(Command::DeleteSnapshots { snapshots: vec![(volume, own)] });
    cluster.ok(reset(&[volume], base));
}

#[test]
fn a_reset_revokes_the_job_head_and_aborts_its_snapshot() {
    let mut cluster = Cluster::new(3);
    let base = cluster.begin_snapshot(&[SOURCE], "base");
    let volume = add_clone(&mut cluster, base, "dev");
    serve(&mut cluster, volume);
    detach(&mut cluster, volume);
    let group = cluster.begin_snapshot(&[volume], "pending");
    take_head(&mut cluster, volume);
    cluster.ok(reset(&[volume], base));
    report(&mut cluster, volume, LayerReport::Cut { group });
    let clone = record(&cluster, volume);
    assert!(clone.tree.snapshots.is_empty() && clone.job.is_none() && !clone.is_head_entitled());
}

#[test]
fn a_clone_expires_only_when_it_is_due_and_unused() {
    let mut cluster = Cluster::new(3);
    let base = cluster.begin_snapshot(&[SOURCE], "base");
    let volume = add_clone(&mut cluster, base, "dev");
    let keep_ms = Some(DAY_MS);
    cluster.refused(Command::SetCloneExpiry { volume: SOURCE, keep_ms });
    cluster.refused(Command::ExpireVolume { volume });
    cluster.ok(Command::SetCloneExpiry { volume, keep_ms });
    for kind in [StepKind::Outage, StepKind::Correct] {
        step(&mut cluster, kind, 2 * DAY_MS);
        cluster.refused(Command::ExpireVolume { volume });
    }
    step(&mut cluster, StepKind::Accept, 2 * DAY_MS);
    serve(&mut cluster, volume);
    cluster.refused(Command::ExpireVolume { volume });
    detach(&mut cluster, volume);
    cluster.ok(Command::ExpireVolume { volume });
    assert!(record(&cluster, volume).is_tombstone());
}

#[test]
fn the_recycle_bin_ends_the_expiry_of_a_clone() {
    let mut cluster = Cluster::new(3);
    let base = cluster.begin_snapshot(&[SOURCE], "base");
    let volume = add_clone(&mut cluster, base, "dev");
    cluster.ok(Command::SetCloneExpiry { volume, keep_ms: Some(0) });
    cluster.ok(Command::RecycleVolume { volume });
    cluster.refused(Command::ExpireVolume { volume });
    cluster.ok(Command::RestoreVolume { volume, name: "dev".into(), labels: [].into() });
    cluster.refused(Command::ExpireVolume { volume });
}

#[test]
fn a_lock_can_be_added_and_extended_but_never_shortened() {
    let mut cluster = Cluster::new(3);
    let (volume, snapshot) = (SOURCE, cluster.begin_snapshot(&[SOURCE], "a"));
    cluster.begin_snapshot(&[SOURCE], "b");
    let rename = |name: &str| Command::RenameSnapshot { volume, snapshot, name: name.into() };
    let lock = |lock_ms| Command::LockSnapshot { volume, snapshot, lock_ms };
    let current = |cluster: &Cluster| record(cluster, volume).tree.snapshots[0].clone();
    cluster.refused(rename("b"));
    cluster.ok(rename("c"));
    cluster.ok(lock(DAY_MS));
    let locked = current(&cluster);
    cluster.ok(lock(1));
    assert_eq!((current(&cluster), locked.name.as_str()), (locked.clone(), "c"));
    cluster.ok(lock(2 * DAY_MS));
    assert!(current(&cluster).locked_until_ms > locked.locked_until_ms);
    cluster.refused(lock(400 * DAY_MS));
    cluster.refused(rename("d"));
    cluster.ok(Command::SetSnapshotExpiry { volume, snapshot, keep_ms: Some(0) });
    cluster.refused(Command::DeleteSnapshots { snapshots: vec![(volume, snapshot)] });
}
