//! Tests of the per-peer queries and commands on small clusters.

use std::collections::BTreeSet;

use shoal_state::fixture::{Cluster, attach};
use shoal_state::hex::{Hex, ProcessNonce};
use shoal_state::{
    Applied, Command, Fenced, JoinItem, MemberState, NewDisk, PgMembers, RemovalReason, TableDelta,
    TakeBasis, Target, fixture,
};
use shoal_types::{DiskId, PeerId, PgId, VolumeId};

use super::heads::orphaned_heads;
use super::stores::{cancel_join, evict_unverified, join_epoch, restart_join};
use super::*;

const V: VolumeId = VolumeId(1);
const OLD: ProcessNonce = Hex([1; 16]);
const NEW: ProcessNonce = Hex([2; 16]);

fn take(cluster: &mut Cluster, peer: u64, process: ProcessNonce) {
    let volume = &cluster.state.volumes()[&V];
    let generation = volume.generation;
    let expected = volume.head.epoch;
    let peer = PeerId(peer);
    let basis = TakeBasis::LeaseOver;
    cluster.ok(Command::TakeHead { volume: V, peer, process, generation, expected, basis });
}

#[test]
fn heads_of_an_earlier_process_are_released_once_attached_elsewhere() {
    let mut cluster = Cluster::new(3);
    cluster.attach(V, 1).unwrap();
    take(&mut cluster, 1, OLD);
    let orphans = |cluster: &Cluster, peer, process| {
        orphaned_heads(&cluster.state, &crate::Scope::All, PeerId(peer), process, |_, _| true)
    };
    assert_eq!(orphans(&cluster, 1, NEW), [], "still attached to this peer");
    cluster.ok(attach(V, 2, Some(1)));
    assert_eq!(orphans(&cluster, 1, OLD), [], "the owning process may still serve");
    assert_eq!(orphans(&cluster, 2, NEW), [], "peer 2 never owned the head");
    let found = orphans(&cluster, 1, NEW);
    assert_eq!(found.len(), 1);
    cluster.ok(found[0].clone());
    assert_eq!(cluster.state.volumes()[&V].head.owner, None);
    assert_eq!(orphans(&cluster, 1, NEW), [], "nothing left to do");
}

/// Either the grant never arrived or the release was lost.
#[test]
fn a_head_that_the_owning_process_does_not_run_is_released() {
    let mut cluster = Cluster::new(3);
    cluster.attach(V, 1).unwrap();
    take(&mut cluster, 1, OLD);
    let granted = cluster.state.volumes()[&V].head.epoch;
    let none = |_, _| false;
    assert_eq!(
        orphaned_heads(&cluster.state, &crate::Scope::All, PeerId(1), OLD, none),
        [],
        "still attached: the process retries"
    );
    cluster.ok(attach(V, 2, Some(1)));
    let has = |volume, epoch| (volume, epoch) == (V, granted);
    assert_eq!(
        orphaned_heads(&cluster.state, &crate::Scope::All, PeerId(1), OLD, has),
        [],
        "a running head releases itself"
    );
    let found = orphaned_heads(&cluster.state, &crate::Scope::All, PeerId(1), OLD, none);
    cluster.ok(found[0].clone());
    assert_eq!(cluster.state.volumes()[&V].head.owner, None);
    take(&mut cluster, 2, NEW);
}

/// The volume returns to a peer whose earlier device disappeared in a reboot.
#[test]
fn a_missing_fenced_device_is_detached_and_the_current_one_stays() {
    let mut cluster = Cluster::new(3);
    cluster.attach(V, 1).unwrap();
    cluster.ok(attach(V, 2, Some(1)));
    cluster.ok(attach(V, 1, Some(2)));
    let held = cluster.state.volumes()[&V].attachments.clone();
    let first = |volume, generation| (volume, generation) == (V, 1);
    assert_eq!(
        detach_missing_devices(&cluster.state, &crate::Scope::All, PeerId(1), first),
        [],
        "the device still exists"
    );
    let later = |volume, generation| (volume, generation) == (V, 3);
    let found = detach_missing_devices(&cluster.state, &crate::Scope::All, PeerId(1), later);
    assert_eq!(found, [Command::Detach { volume: V, peer: PeerId(1), generation: 1 }]);
    cluster.ok(found[0].clone());
    assert_eq!(
        detach_missing_devices(&cluster.state, &crate::Scope::All, PeerId(1), |_, _| false),
        [],
        "nothing left to do"
    );
    cluster.refused(found[0].clone());
    let volume = &cluster.state.volumes()[&V];
    assert_eq!(volume.attachments, held);
    assert_eq!(volume.fenced, [Fenced { peer: PeerId(2), generation: 2 }], "another peer's");
}

#[test]
fn a_failed_resync_can_be_restarted_after_the_pg_changed() {
    let mut cluster = Cluster::new(3);
    let pg = PgId::new(1, 0);
    let disk = DiskId(3);
    let ordered = |disk| {
        let target = Target::Disk(DiskId(disk));
        let reason = RemovalReason::Ordered;
        Command::PgRemove { target, reason, only: None }
    };
    cluster.ok(ordered(3));
    let expected = cluster.state.pg(pg).unwrap().epoch;
    cluster.ok(Command::PgJoin { items: vec![JoinItem { pg, disk, expected }] });
    let join_at = cluster.state.pg(pg).unwrap().joining.unwrap().join_at;
    let stale = restart_join(&cluster.state, disk, pg, join_at).unwrap();
    cluster.ok(ordered(2));
    cluster.ok(stale);
    let joining = |cluster: &Cluster| cluster.state.pg(pg).unwrap().joining.unwrap().join_at;
    assert_eq!(joining(&cluster), join_at, "rejected: the PG changed");
    let again = restart_join(&cluster.state, disk, pg, join_at).unwrap();
    cluster.ok(again);
    assert!(joining(&cluster) > join_at);
    assert_eq!(restart_join(&cluster.state, disk, pg, join_at), None, "that resync has ended");
    assert_eq!(cancel_join(&cluster.state, disk, pg, join_at), None);
    assert_eq!(join_epoch(&cluster.state, disk, pg), Some(joining(&cluster)));
    assert_eq!(join_epoch(&cluster.state, disk, PgId::new(1, 1)), None);
    assert_eq!(join_epoch(&cluster.state, DiskId(2), pg), None);
    let give_up = cancel_join(&cluster.state, disk, pg, joining(&cluster)).unwrap();
    assert!(has_changed(&cluster.ok(give_up.clone())));
    assert!(!has_changed(&cluster.ok(give_up)), "a repeat changes nothing");
}

#[test]
fn a_store_is_admitted_only_where_its_replica_is_valid() {
    let mut cluster = Cluster::new(3);
    let pg = PgId::new(1, 0);
    let disk = DiskId(3);
    let epoch = |cluster: &Cluster| cluster.state.pg(pg).unwrap().epoch;
    let admitted = |cluster: &Cluster, disk| admitted_pgs(&cluster.state, disk, [pg].into_iter());
    assert_eq!(admitted(&cluster, disk), [(pg, epoch(&cluster))]);
    cluster.ok(Command::MarkStoreUnfit { disk });
    assert_eq!(admitted(&cluster, disk), []);
    assert_eq!(admitted(&cluster, DiskId(1)), [(pg, epoch(&cluster))]);
    // The last in-sync member stays in sync, but is still marked `full`.
    cluster.ok(Command::MarkStoreUnfit { disk: DiskId(2) });
    cluster.ok(Command::MarkStoreUnfit { disk: DiskId(1) });
    assert!(cluster.state.pg(pg).unwrap().is_in_sync(DiskId(1)));
    assert_eq!(admitted(&cluster, DiskId(1)), []);
}

#[test]
fn replicas_are_discarded_only_if_an_alternative_source_exists() {
    let mut cluster = Cluster::new(3);
    let pgs = || (0..8).map(|index| PgId::new(1, index));
    let put_out = |disk| Command::PgRemove {
        target: Target::Disk(DiskId(disk)),
        reason: RemovalReason::Ordered,
        only: None,
    };
    let needed = |cluster: &Cluster, disk| -> Vec<Vec<u64>> {
        let groups = alternative_sources(&cluster.state, DiskId(disk)).into_iter();
        let sets: BTreeSet<BTreeSet<u64>> =
            groups.map(|group| group.disks().map(|disk| disk.0).collect()).collect();
        sets.into_iter().map(Vec::from_iter).collect()
    };
    let none: [Vec<u64>; 0] = [];
    assert_eq!(needed(&cluster, 1), [[2, 3]], "either disk suffices");
    cluster.ok(put_out(3));
    assert_eq!(needed(&cluster, 3), [[1, 2]], "an outdated replica is protected too");
    cluster.ok(put_out(2));
    assert_eq!(needed(&cluster, 1), none, "the last replica is kept");
    assert!(invalid_replicas(&cluster.state, DiskId(1)).is_empty());
    cluster.ok(Command::MarkStoreUnfit { disk: DiskId(1) });
    assert_eq!(invalid_replicas(&cluster.state, DiskId(1)).len(), 8);
    assert_eq!(blocked_by(&cluster.state, DiskId(1), pgs()).len(), 8);
    assert_eq!(needed(&cluster, 3), [Vec::<u64>::new()], "no valid source exists");
    for pg in pgs() {
        let expected = cluster.state.pg(pg).unwrap().epoch;
        cluster.ok(Command::PgPromote { pg, disk: DiskId(3), expected });
    }
    assert!(blocked_by(&cluster.state, DiskId(1), pgs()).is_empty(), "evicted, awaiting rebuild");
    assert_eq!(invalid_replicas(&cluster.state, DiskId(1)).len(), 8);
    assert_eq!(needed(&cluster, 1), none, "no valid replica remains on the disk");
}

/// Otherwise the disk would still count as down although it serves.
#[test]
fn a_disk_given_up_while_down_is_reinstated_when_it_serves() {
    let mut cluster = Cluster::new(3);
    let disk = DiskId(3);
    let down = set_down(&cluster.state, disk, true).expect("it is in");
    cluster.ok(down);
    assert!(cluster.state.is_disk_down(disk));
    cluster.ok(Command::GiveUpDisks { disks: vec![disk] });
    assert!(cluster.state.is_disk_down(disk), "out, and still down");
    assert_eq!(set_down(&cluster.state, disk, true), None);
    let back = set_down(&cluster.state, disk, false).expect("the disk is reinstated");
    cluster.ok(back);
    assert_eq!(cluster.state.disks()[&disk].state, MemberState::In);
    assert!(!cluster.state.is_disk_down(disk));
    assert_eq!(set_down(&cluster.state, disk, false), None);
}

#[test]
fn a_disk_marked_out_by_the_operator_stays_out() {
    let mut cluster = Cluster::new(3);
    let disk = DiskId(3);
    let command = set_down(&cluster.state, disk, true).expect("it is in");
    let Command::SetDisk { weight, size_bytes, reserve_bytes, path, peer, .. } = command.clone()
    else {
        panic!("{command:?}");
    };
    cluster.ok(command);
    let state = Some(MemberState::Out);
    cluster.ok(Command::SetDisk { disk, state, weight, size_bytes, reserve_bytes, path, peer });
    assert_eq!(set_down(&cluster.state, disk, false), None);
    assert!(!cluster.state.is_disk_down(disk), "marking a disk out clears the down state");
}

#[test]
fn a_failing_disk_is_drained_unless_already_draining_or_out() {
    let mut cluster = Cluster::new(3);
    let disk = DiskId(3);
    for state in [MemberState::In, MemberState::Down] {
        cluster.ok(set_disk_state(disk, state));
        let drain = drain_failing_disk(&cluster.state, disk).expect("the disk is in or down");
        cluster.ok(drain);
        assert_eq!(cluster.state.disks()[&disk].state, MemberState::Draining);
    }
    for state in [MemberState::Draining, MemberState::Out] {
        cluster.ok(set_disk_state(disk, state));
        assert_eq!(drain_failing_disk(&cluster.state, disk), None);
    }
}

/// Writes wait for joining members, so the store must be able to reply.
#[test]
fn nothing_is_placed_on_a_disk_before_its_store_serves() {
    let mut cluster = Cluster::new(3);
    let NewDisk { peer, store, path, size_bytes, class, .. } = fixture::new_disk(3, 9);
    let disk = new_disk(peer, store, path, size_bytes, class);
    let Applied::Disk { disk } = cluster.ok(Command::AddDisk { disk }) else { panic!() };
    let place = |cluster: &Cluster| Command::SetPgTable {
        policy: fixture::POLICY,
        expected_map_epoch: cluster.state.map_epoch(),
        algorithm_version: 1,
        changes: TableDelta(vec![PgMembers {
            index: 0,
            members: vec![DiskId(1), DiskId(2), disk],
            leaving: vec![DiskId(3)],
        }]),
    };
    cluster.refused(place(&cluster));
    let share = set_initial_weight(&cluster.state, disk).expect("the disk has no weight yet");
    cluster.ok(share);
    assert_eq!(cluster.state.disks()[&disk].weight, 1024, "in GiB");
    cluster.ok(place(&cluster));
    assert_eq!(set_initial_weight(&cluster.state, disk), None, "an existing weight is kept");
}

#[test]
fn a_replacement_disk_is_weighted_by_its_own_size() {
    let mut cluster = Cluster::new(3);
    let disk = DiskId(3);
    assert_eq!(resize(&cluster.state, disk, 1 << 40), None);
    // Half a GiB has weight 1. That rounding must not give 3 GiB a weight of 6.
    let sizes = [(2 << 40, 2048), (1 << 39, 512), (1 << 30, 1), (1 << 29, 1), (3 << 30, 3)];
    for (size_bytes, weight) in sizes {
        let resized = resize(&cluster.state, disk, size_bytes).expect("the size differs");
        cluster.ok(resized);
        let record = &cluster.state.disks()[&disk];
        let found = (record.size_bytes, record.weight, record.reserve_bytes);
        assert_eq!(found, (size_bytes, weight, size_bytes >> 10));
        assert_eq!(resize(&cluster.state, disk, size_bytes), None);
    }
    cluster.ok(Command::SetDisk {
        disk,
        state: None,
        weight: Some(0),
        size_bytes: None,
        reserve_bytes: None,
        path: None,
        peer: None,
    });
    let resized = resize(&cluster.state, disk, 1 << 40).expect("the size differs");
    cluster.ok(resized);
    assert_eq!(cluster.state.disks()[&disk].weight, 0, "the operator's weight of 0 is kept");
}

#[test]
fn an_unverified_replica_leaves_and_the_last_one_blocks_if_it_lost_writes() {
    let mut cluster = Cluster::new(3);
    let pg = PgId::new(1, 0);
    let evict = |cluster: &Cluster, disk, epoch, has_lost_writes| {
        let replica = shoal_engine::member::ResyncNeeded { pg, epoch, has_lost_writes };
        evict_unverified(&cluster.state, disk, &[replica])
    };
    let record = |cluster: &Cluster| cluster.state.pg(pg).unwrap().clone();
    while let (epoch, [disk, _, ..]) = (record(&cluster).epoch, &record(&cluster).in_sync[..]) {
        let command = evict(&cluster, *disk, epoch, true).unwrap();
        assert!(!command.is_leader_only());
        cluster.ok(command);
        assert!(!record(&cluster).is_in_sync(*disk) && record(&cluster).has_valid_data(*disk));
        assert_eq!(evict(&cluster, *disk, epoch, true), None, "the view has changed");
    }
    let epoch = record(&cluster).epoch;
    let disk = record(&cluster).in_sync[0];
    assert_eq!(evict(&cluster, disk, epoch, false), None);
    assert_eq!(evict(&cluster, disk, epoch, true), Some(Command::MarkStoreUnfit { disk }));
}

#[test]
fn a_merge_that_would_read_a_disputed_block_comes_last() {
    use shoal_engine::head::SweepTask::Merge;
    let mut cluster = Cluster::new(3);
    let snapshots = ["a", "b"].map(|name| (V, cluster.begin_snapshot(&[V], name))).to_vec();
    cluster.ok(Command::DeleteSnapshots { snapshots });
    let layers: Vec<_> = cluster.state.volumes()[&V].tree.live().collect();
    let mut dispute = |layer, is_disputed| {
        let ranges = vec![shoal_state::BlockRange { first: 3, count: 1 }];
        cluster.ok(Command::MarkDisputed { volume: V, layer, ranges, is_disputed });
        let chain = chain_of(&cluster.state, &cluster.state.volumes()[&V]).unwrap();
        (chain.sweep.unwrap(), chain.has_disputes)
    };
    let lowest = Merge { upper: layers[1], lower: layers[0] };
    assert_eq!(dispute(layers[1], false), (lowest, false));
    assert_eq!(dispute(layers[1], true), (Merge { upper: layers[2], lower: layers[1] }, true));
    assert_eq!(dispute(layers[2], true), (lowest, true));
}
