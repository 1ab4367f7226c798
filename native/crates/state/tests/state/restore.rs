//! Tests of the restore from disks, and of evictions and epochs around a recovery.

use shoal_state::fixture;
use shoal_state::fixture::{Cluster, POLICY};
use shoal_state::hex::Hex;
use shoal_state::*;
use shoal_types::{DiskId, PeerId, PgEpoch, PgId, VolumeId};

use super::first_level_recovery::in_first_release;

const NOW_MS: u64 = 50_000;

/// Restores the cluster from a disk's copy of the state, on a new peer that reuses a lost peer's
/// name.
fn restored(before: &Cluster) -> (Cluster, PeerId) {
    let kept = ClusterState::decode(&before.state.encode_for_disk()).unwrap();
    let peer = NewPeer { public_key: fixture::key(71), ..fixture::new_peer(1) };
    let (state, id) = kept.restore_from_disks(peer, fixture::key(77), NOW_MS).unwrap();
    let mut cluster = Cluster::empty();
    cluster.state = ClusterState::decode(&state.encode()).unwrap();
    (cluster, id)
}

/// Creates a cluster of this size, and restores it, both as release 1.0 does.
fn restored_at_first_level(peers: u64) -> (Cluster, Cluster, PeerId) {
    in_first_release(|| {
        let before = Cluster::new(peers);
        let (after, me) = restored(&before);
        (before, after, me)
    })
}

fn pg(index: u32) -> PgId {
    PgId { policy: POLICY, index }
}

/// Returns the PG epochs of `before`, each increased by `ahead`.
fn epochs(before: &Cluster, ahead: u32) -> Vec<(PgId, PgEpoch)> {
    let records = before.state.table(POLICY).unwrap().records();
    records.map(|record| (record.pg, PgEpoch(record.epoch.0 + ahead))).collect()
}

fn returned(disk: u64, peer: PeerId, epochs: Vec<(PgId, PgEpoch)>) -> Command {
    let store = Hex::from_u128(u128::from(disk));
    let path = format!("/dev/returned{disk}");
    Command::ReturnDisk {
        disk: DiskId(disk),
        store,
        peer,
        path,
        epochs,
        layers: HeldLayers::default(),
    }
}

fn in_sync(cluster: &Cluster, index: u32) -> Vec<u64> {
    let record = cluster.state.pg(pg(index)).unwrap();
    let mut disks: Vec<u64> = record.in_sync.iter().map(|disk| disk.0).collect();
    disks.sort_unstable();
    disks
}

#[test]
fn the_new_peer_is_the_only_voter_and_lost_peers_keep_their_missing_disks() {
    let mut before = Cluster::new(4);
    before.ok(fixture::attach(VolumeId(1), 2, None));
    let (mut after, me) = restored(&before);
    let state = &after.state;
    assert_eq!(state.incarnation(), 2);
    assert!(me.0 > 1_000_000);
    assert_eq!(state.voters().voters, [me].into());
    assert_eq!(state.restored().missing.len(), 4);
    assert_eq!(state.inventory().unreported.len(), 4, "they report as after any recovery");
    let name = |peer: u64| state.peers()[&PeerId(peer)].name.as_str();
    assert_eq!((name(1), name(4), name(me.0)), ("p1.lost", "p4.lost", "p1"));
    let dead = state.peers().values().filter(|peer| peer.id != me);
    assert!(dead.clone().all(|peer| peer.state == MemberState::Down));
    assert!(dead.clone().all(|peer| peer.public_key != fixture::key(peer.id.0)));
    assert!(dead.clone().all(|peer| state.maintenance().never_vote.contains(&peer.id)));
    assert_eq!(state.volumes()[&VolumeId(1)].attachments, []);
    assert_eq!(in_sync(&after, 0).len(), 3, "in-sync sets are unchanged");
    after.ok(Command::AddPeer { peer: NewPeer { name: "p2".into(), ..fixture::new_peer(72) } });
    for disk in 1..=4 {
        after.ok(returned(disk, me, epochs(&before, 0)));
    }
    assert_eq!(*after.state.restored(), RestoreProgress::default());
    assert_eq!(after.state.peers().len(), 2, "lost peers are removed");
    assert!(after.state.disks().values().all(|disk| disk.peer == me));
    assert_eq!(after.state.disks()[&DiskId(3)].path, "/dev/returned3");
    for index in 0..8 {
        let was: Vec<u64> = in_sync(&before, index);
        assert_eq!(in_sync(&after, index), was);
    }
}

#[test]
fn only_the_operator_evicts_a_missing_disk() {
    let (before, mut after, me) = restored_at_first_level(3);
    after.ok(returned(1, me, epochs(&before, 0)));
    let gone = DiskId(2);
    for target in [Target::Disk(gone), Target::Peer(PeerId(2))] {
        let reason = RemovalReason::SessionLapsed;
        after.ok(Command::PgRemove { target, reason, only: None });
    }
    after.ok(Command::GiveUpDisks { disks: vec![gone] });
    assert_eq!(after.state.disks()[&gone].state, MemberState::In);
    assert_eq!(in_sync(&after, 0), [1, 2, 3]);
    let target = Target::Disk(gone);
    after.ok(Command::PgRemove { target, reason: RemovalReason::Ordered, only: None });
    assert_eq!(in_sync(&after, 0), [1, 3]);
    after.ok(returned(2, me, epochs(&before, 0)));
    let record = after.state.pg(pg(0)).unwrap();
    assert!(record.member(gone).unwrap().full, "its missing writes are unknown");
}

/// Disk 1 was evicted from every PG after the restored state was saved.
#[test]
fn at_level_1_a_stale_replica_is_detected_in_any_order_of_return() {
    for order in [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]] {
        let (before, mut after, me) = restored_at_first_level(3);
        for disk in order {
            let ahead = if disk == 1 { 0 } else { 1 };
            after.ok(returned(disk, me, epochs(&before, ahead)));
        }
        for index in 0..8 {
            assert_eq!(in_sync(&after, index), [2, 3], "{order:?}");
            let record = after.state.pg(pg(index)).unwrap();
            assert!(record.member(DiskId(1)).unwrap().full, "{order:?}");
        }
        let has = |code| after.state.events().iter().any(|event| event.code == code);
        assert!(has("stale_copies") && !has("copies_in_doubt"));
    }
}

/// An event reports the cases that epochs cannot decide.
#[test]
fn at_level_1_pgs_that_changed_twice_or_moved_entirely_are_reported() {
    let doubt = |ahead: [u32; 4]| {
        let (before, mut after, me) = restored_at_first_level(4);
        for (disk, ahead) in (1..).zip(ahead) {
            after.ok(returned(disk, me, epochs(&before, ahead)));
        }
        let mut events = after.state.events().iter().rev();
        events.find(|event| event.code == "copies_in_doubt").map(|event| event.message.clone())
    };
    assert_eq!(doubt([0; 4]), None);
    assert_eq!(doubt([1, 1, 0, 1]), None);
    assert!(doubt([2, 2, 0, 2]).unwrap().starts_with("8 "));
    // Disk 4 is a member of three in four PGs. The others are not affected.
    let moved = doubt([0, 0, 0, 1]).unwrap();
    assert!(moved.starts_with("2 "), "{moved}");
}

#[test]
fn at_level_1_epochs_older_than_the_restored_state_are_ignored() {
    let (before, mut after, me) = restored_at_first_level(3);
    after.ok(returned(1, me, vec![]));
    after.ok(returned(2, me, epochs(&before, 0)));
    after.ok(returned(
        3,
        me,
        vec![(pg(0), PgEpoch(0)), (PgId { policy: POLICY, index: 99 }, PgEpoch(9))],
    ));
    assert!((0..8).all(|index| in_sync(&after, index) == [1, 2, 3]));
}

#[test]
fn only_a_registered_store_returns_and_only_to_a_live_peer() {
    let before = Cluster::new(3);
    let (mut after, me) = restored(&before);
    let mut other = returned(1, me, vec![]);
    if let Command::ReturnDisk { store, .. } = &mut other {
        *store = Hex([9; 16]);
    }
    let invalid = |rejection| matches!(rejection, Rejection::Invalid { .. });
    assert!(invalid(after.refused(other)));
    assert!(invalid(after.refused(returned(1, PeerId(2), vec![]))), "a lost peer");
    let missing = |rejection| matches!(rejection, Rejection::NotFound { .. });
    assert!(missing(after.refused(returned(9, me, vec![]))));
    assert!(missing(after.refused(returned(1, PeerId(9), vec![]))));
    let witness = NewPeer { witness: true, ..fixture::new_peer(50) };
    let Applied::Peer { peer } = after.ok(Command::AddPeer { peer: witness }) else { panic!() };
    assert!(invalid(after.refused(returned(1, peer, vec![]))));
    after.ok(returned(1, me, vec![]));
    let index = after.state.map_epoch();
    after.ok(returned(1, me, epochs(&before, 5)));
    assert_eq!(after.state.map_epoch(), index, "the command is idempotent");
    let Applied::Peer { peer } = after.ok(Command::AddPeer { peer: fixture::new_peer(51) }) else {
        panic!()
    };
    assert!(
        invalid(after.refused(returned(1, peer, vec![]))),
        "another peer already owns the disk"
    );
    let mut normal = Cluster::new(3);
    assert!(invalid(normal.refused(returned(1, PeerId(2), vec![]))), "nothing was restored");
    normal.ok(returned(1, PeerId(1), vec![]));
}

#[test]
fn the_copy_on_disk_is_small_and_survives_a_second_restore() {
    let mut before = Cluster::new(3);
    for n in 0..500 {
        before.ok(Command::RecordEvent {
            severity: Severity::Info,
            code: "noise".into(),
            message: format!("{n}"),
            subject: "test".into(),
        });
    }
    let kept = before.state.encode_for_disk();
    assert!(kept.len() * 4 < before.state.encode().len(), "{}", kept.len());
    let (once, _) = restored(&before);
    let kept = ClusterState::decode(&once.state.encode_for_disk()).unwrap();
    let peer = NewPeer { public_key: fixture::key(72), ..fixture::new_peer(1) };
    let (twice, id) = kept.restore_from_disks(peer, fixture::key(78), NOW_MS).unwrap();
    assert_eq!(twice.incarnation(), 3);
    let mut names: Vec<&str> = twice.peers().values().map(|peer| peer.name.as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, ["p1", "p1.lost", "p2.lost", "p3.lost"], "the first survivor had no disk");
    assert!(twice.peers().contains_key(&id));
}

/// The leader saw peer 2 serving, appended the eviction of peer 1, and lost its quorum. By the time
/// the eviction commits, peer 2 is down.
#[test]
fn a_delayed_eviction_does_not_leave_only_unavailable_members() {
    let mut cluster = Cluster::new(2);
    cluster.ok(set_peer_state(2, MemberState::Down));
    let target = Target::Peer(PeerId(1));
    cluster
        .run(Command::PgRemove { target, reason: RemovalReason::SessionLapsed, only: None })
        .unwrap();
    assert_eq!(in_sync(&cluster, 0), [1, 2]);
}

/// The survivor missed a split, whose halves were then used. The PGs split again after the recovery.
#[test]
fn pgs_unknown_to_the_survivor_start_above_their_old_epochs() {
    let survivor = Cluster::new(3);
    let grow = Command::GrowPolicy { policy: POLICY, expected: 8, pg_count: 16 };
    let mut lost = Cluster::empty();
    // Drop the outcome cache, because the fixture numbers its proposals from 1 again.
    let known = || ClusterState::decode(&survivor.state.encode_for_disk()).unwrap();
    lost.state = known();
    lost.ok(grow.clone());
    let reason = RemovalReason::SessionLapsed;
    lost.ok(Command::PgRemove { target: Target::Disk(DiskId(3)), reason, only: None });
    let installed = lost.state.pg(pg(9)).unwrap().epoch;

    let mut after = Cluster::empty();
    after.state = known().recover_from(PeerId(1), fixture::key(77), NOW_MS);
    after.ok(Command::CloseInventory {});
    after.ok(grow);
    let epoch = after.state.pg(pg(9)).unwrap().epoch;
    assert!(epoch > installed, "stores installed {installed:?}, and would always reject {epoch:?}");
}

fn set_peer_state(peer: u64, state: MemberState) -> Command {
    Command::UpdatePeer {
        peer: PeerId(peer),
        name: None,
        addresses: None,
        domains: None,
        state: Some(state),
        maintenance_until_ms: None,
    }
}

#[test]
fn a_damaged_store_is_rebuilt_from_a_draining_peer() {
    let mut cluster = Cluster::new(2);
    let (target, reason) = (Target::Disk(DiskId(1)), RemovalReason::StoreOut);
    cluster.ok(Command::PgRemove { target, reason, only: None });
    cluster.ok(set_peer_state(2, MemberState::Draining));
    let outcome = cluster.run(Command::MarkStoreUnfit { disk: DiskId(1) });
    assert!(shoal_local::is_fully_evicted(&outcome), "{outcome:?}");
}

#[test]
fn a_disk_marked_out_by_the_operator_is_no_longer_missing() {
    let before = Cluster::new(3);
    let (mut after, me) = restored(&before);
    for disk in [1, 3] {
        after.ok(returned(disk, me, epochs(&before, 0)));
    }
    let disk = DiskId(2);
    after.ok(shoal_local::set_disk_state(disk, MemberState::Out));
    assert!(!after.state.restored().missing.contains(&disk), "it would otherwise never be evicted");
}

#[test]
fn at_level_1_a_layer_that_the_restored_state_lacks_becomes_the_top() {
    let ((mut cluster, mut after, me), volume) = (restored_at_first_level(3), VolumeId(1));
    let mut command = returned(1, me, epochs(&cluster, 0));
    cluster.begin_snapshot(&[volume], "missed");
    let tree = &cluster.state.volumes()[&volume].tree;
    if let Command::ReturnDisk { layers, .. } = &mut command {
        layers.live = tree.live().map(|layer| (volume, layer)).collect();
    }
    after.ok(command);
    let adopted = &after.state.volumes()[&volume].tree;
    assert_eq!((adopted.top, &adopted.layers), (tree.top, &tree.layers));
    assert!(after.state.events().iter().any(|event| event.code == "snapshots_missed"));
}
