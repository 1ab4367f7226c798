//! Tests that the leader protects the last good replica of a PG during promotions, evictions, table
//! changes and clean shutdowns.

use shoal_engine::mutants::{Mutant, enable};
use shoal_state::{
    Command, MemberState, Outcome, PgMembers, Proposal, Rejection, RemovalReason, TableDelta,
    Target, fixture,
};
use shoal_types::{DiskId, PeerId, PgId, PolicyId};

use super::cluster::TestCluster;
use crate::service::*;

/// After this time, every lease of an earlier leader has expired.
const SETTLED_MS: u64 = 5_000;
const PG: PgId = PgId { policy: PolicyId(1), index: 0 };

/// Leaves disk 3 as the only in-sync member, and returns its owner.
fn stale_but_one(cluster: &mut TestCluster) -> PeerId {
    cluster.run_ms(SETTLED_MS);
    for disk in [1, 2] {
        let target = Target::Disk(DiskId(disk));
        let reason = RemovalReason::Ordered;
        cluster.ok(1, Command::PgRemove { target, reason, only: None });
    }
    cluster.state(1).disks()[&DiskId(3)].peer
}

fn promote(cluster: &mut TestCluster, on: u64) -> Outcome {
    let expected = cluster.state(1).pg(PG).unwrap().epoch;
    let id = cluster.propose(on, Command::PgPromote { pg: PG, disk: DiskId(1), expected });
    cluster.answer(id).expect("a leader").1
}

fn set_state(cluster: &mut TestCluster, disk: Option<u64>, peer: u64, state: MemberState) {
    let state = Some(state);
    let command = match disk {
        Some(disk) => Command::SetDisk {
            disk: DiskId(disk),
            state,
            weight: None,
            size_bytes: None,
            reserve_bytes: None,
            path: None,
            peer: None,
        },
        None => Command::UpdatePeer {
            peer: PeerId(peer),
            name: None,
            addresses: None,
            domains: None,
            state,
            maintenance_until_ms: None,
        },
    };
    cluster.ok(1, command);
}

#[test]
fn no_stale_replica_is_promoted_while_an_in_sync_one_may_be_available() {
    let mut cluster = TestCluster::new(1, 3);
    let owner = stale_but_one(&mut cluster);
    let served = Err(Rejection::Served { pg: PG, disk: DiskId(3), peer: owner });
    assert_eq!(promote(&mut cluster, 1), served);
    for state in [MemberState::Down, MemberState::Draining, MemberState::Out] {
        set_state(&mut cluster, None, owner.0, state);
        assert_eq!(promote(&mut cluster, 2), served, "its peer is {state:?}, but alive");
    }
    let mut cluster = TestCluster::new(1, 3);
    assert_eq!(stale_but_one(&mut cluster), owner);
    for state in [MemberState::Draining, MemberState::Out] {
        set_state(&mut cluster, Some(3), 0, state);
        assert_eq!(promote(&mut cluster, 2), served, "the disk is {state:?}, and can be read");
    }
    assert!(cluster.state(1).pg(PG).unwrap().is_in_sync(DiskId(3)));
}

#[test]
fn a_stale_replica_is_promoted_once_the_disk_or_its_peer_is_down() {
    for case in ["down", "given up", "stopped", "out and stopped"] {
        let mut cluster = TestCluster::new(1, 3);
        let owner = stale_but_one(&mut cluster);
        match case {
            "down" => set_state(&mut cluster, Some(3), 0, MemberState::Down),
            "given up" => {
                set_state(&mut cluster, Some(3), 0, MemberState::Down);
                cluster.ok(1, Command::GiveUpDisks { disks: vec![DiskId(3)] });
            }
            _ => {
                if case != "stopped" {
                    set_state(&mut cluster, Some(3), 0, MemberState::Out);
                }
                cluster.stop(owner.0);
                assert!(promote(&mut cluster, 1).is_err(), "its lease may run");
                cluster.run_ms(SETTLED_MS);
            }
        }
        assert!(promote(&mut cluster, 1).is_ok(), "{case}");
        assert_eq!(cluster.state(1).pg(PG).unwrap().in_sync, [DiskId(1)], "{case}");
    }
}

#[test]
fn a_retried_promotion_is_not_rejected() {
    let mut cluster = TestCluster::new(1, 3);
    stale_but_one(&mut cluster);
    set_state(&mut cluster, Some(3), 0, MemberState::Down);
    let expected = cluster.state(1).pg(PG).unwrap().epoch;
    let command = Command::PgPromote { pg: PG, disk: DiskId(1), expected };
    let id = cluster.propose(1, command.clone());
    cluster.answer(id).expect("a leader").1.unwrap();
    // The reply is lost and the proposer retries. By then the promoted member is available.
    let proposal = Proposal { id, time_ms: 0, command };
    let now = cluster.now();
    let bytes = ServiceMessage::Propose { proposal }.encode();
    let service = cluster.services.get_mut(&1).unwrap();
    service.receive(PeerId(2), &bytes, now).unwrap();
    let is_refusal = |output: &Output| match output {
        Output::Send { bytes, .. } => {
            matches!(ServiceMessage::decode(bytes), Ok(ServiceMessage::NotProposed { .. }))
        }
        _ => false,
    };
    assert!(!service.take_outputs().iter().any(is_refusal));
}

/// Creates a policy with two replicas on the given disks.
fn pair(cluster: &mut TestCluster, policy: u32, disks: [u64; 2]) {
    let new = fixture::new_policy(&format!("pair{}", disks[1]), 2, 4);
    cluster.ok(1, Command::CreatePolicy { policy: new });
    let expected_map_epoch = cluster.state(1).map_epoch();
    let members = disks.map(DiskId).to_vec();
    let row = |index| PgMembers { index, members: members.clone(), leaving: vec![] };
    let policy = PolicyId(policy);
    let changes = TableDelta((0..4).map(row).collect());
    cluster
        .ok(1, Command::SetPgTable { policy, expected_map_epoch, algorithm_version: 1, changes });
}

/// Repeatedly reports that disk 1 lost writes, as a head does during a takeover.
fn report_unfit(cluster: &mut TestCluster) {
    for _ in 0..20 {
        let now = cluster.now();
        cluster
            .services
            .get_mut(&2)
            .unwrap()
            .report(DiskId(1), ReportKind::StoreUnfit, now)
            .unwrap();
        cluster.collect(2);
        cluster.run_ms(500);
    }
}

fn in_sync(cluster: &TestCluster, policy: u32) -> Vec<DiskId> {
    cluster.state(1).pg(PgId { policy: PolicyId(policy), index: 0 }).unwrap().in_sync.clone()
}

/// Disk 1 lost writes in one PG. In another PG the only other member has died, which has not been
/// reported yet.
#[test]
fn a_possibly_last_replica_is_kept_when_its_disk_lost_writes_elsewhere() {
    let mut cluster = TestCluster::new(1, 3);
    pair(&mut cluster, 2, [1, 3]);
    cluster.run_ms(SETTLED_MS);
    cluster.stop(3);
    cluster.run_ms(60_000);
    report_unfit(&mut cluster);
    assert!(!in_sync(&cluster, 1).contains(&DiskId(1)), "disk 2 is there");
    assert_eq!(in_sync(&cluster, 2), [DiskId(1), DiskId(3)]);
    let pg = PgId { policy: PolicyId(2), index: 0 };
    let expected = cluster.state(1).pg(pg).unwrap().epoch;
    let id = cluster.propose(1, Command::PgPromote { pg, disk: DiskId(1), expected });
    cluster.answer(id).expect("a leader").1.expect("the operator can promote the replica");
    assert_eq!(in_sync(&cluster, 2), [DiskId(1)]);
}

/// The other member was only restarted and has all writes.
#[test]
fn a_pg_is_not_left_to_the_disk_that_lost_writes() {
    let mut cluster = TestCluster::new(1, 3);
    pair(&mut cluster, 2, [1, 3]);
    cluster.run_ms(SETTLED_MS);
    cluster.stop(3);
    cluster.run_ms(10_000);
    report_unfit(&mut cluster);
    cluster.start(3);
    set_state(&mut cluster, None, 3, MemberState::In);
    report_unfit(&mut cluster);
    assert_eq!(in_sync(&cluster, 2), [DiskId(3)]);
}

#[test]
fn an_unfit_report_does_not_evict_dead_members_of_other_pgs() {
    let mut cluster = TestCluster::new(1, 4);
    pair(&mut cluster, 2, [1, 3]);
    pair(&mut cluster, 3, [3, 4]);
    cluster.run_ms(SETTLED_MS);
    cluster.stop(3);
    cluster.stop(4);
    cluster.run_ms(10_000);
    report_unfit(&mut cluster);
    assert_eq!(in_sync(&cluster, 3), [DiskId(3), DiskId(4)], "either may be the one that returns");
}

/// In the second policy, only the dead disk is in sync.
#[test]
fn an_unservable_pg_does_not_keep_an_unfit_disk_in_other_pgs() {
    let mut cluster = TestCluster::new(1, 3);
    pair(&mut cluster, 2, [1, 3]);
    cluster.run_ms(SETTLED_MS);
    let pgs = cluster.state(1).table(PolicyId(2)).unwrap().records().map(|r| (r.pg, r.epoch));
    let only = Some(pgs.collect());
    let target = Target::Disk(DiskId(1));
    let reason = RemovalReason::Ordered;
    cluster.ok(1, Command::PgRemove { target, reason, only });
    cluster.stop(3);
    cluster.run_ms(10_000);
    report_unfit(&mut cluster);
    assert!(
        !in_sync(&cluster, 1).contains(&DiskId(1)),
        "disk 2 has everything, and a takeover is waiting"
    );
}

#[test]
fn a_clean_shutdown_leaves_no_pg_to_an_expired_peer() {
    let mut cluster = TestCluster::new(1, 3);
    pair(&mut cluster, 2, [2, 3]);
    cluster.run_ms(SETTLED_MS);
    cluster.stop(3);
    cluster.run_ms(10_000);
    cluster.ok(
        2,
        Command::LeavePeer {
            peer: PeerId(2),
            process: shoal_state::hex::Hex([1; 16]),
            is_idle: false,
        },
    );
    assert!(in_sync(&cluster, 2).contains(&DiskId(2)), "only a dead peer would remain");
}

#[test]
fn an_idle_peer_stays_in_sync_at_its_shutdown() {
    for is_idle in [false, true] {
        let mut cluster = TestCluster::new(1, 3);
        pair(&mut cluster, 2, [2, 3]);
        cluster.run_ms(SETTLED_MS);
        let process = shoal_state::hex::Hex([1; 16]);
        cluster.ok(2, Command::LeavePeer { peer: PeerId(2), process, is_idle });
        cluster.run_ms(10_000);
        assert_eq!(in_sync(&cluster, 2).contains(&DiskId(2)), is_idle);
    }
}

#[test]
fn an_adopted_disk_is_evicted_only_where_another_replica_responds() {
    for is_other_dead in [false, true] {
        let mut cluster = TestCluster::new(1, 3);
        pair(&mut cluster, 2, [2, 3]);
        cluster.run_ms(SETTLED_MS);
        let disk = DiskId(3);
        let peer = PeerId(1);
        let store = cluster.state(1).disks()[&disk].store;
        cluster.stop(3);
        set_state(&mut cluster, None, 3, MemberState::Down);
        if is_other_dead {
            cluster.stop(2);
        }
        cluster.ok(1, Command::AdoptDisk { disk, store, peer, path: "/dev/moved".into() });
        cluster.run_ms(1_000);
        assert_eq!(in_sync(&cluster, 2).contains(&disk), is_other_dead);
    }
}

#[test]
fn an_adoption_evicts_the_disk_whatever_precedes_it_in_the_log() {
    let disk = DiskId(3);
    let peer = PeerId(1);
    for is_down in [false, true] {
        let mut cluster = TestCluster::new(1, 3);
        cluster.add_voter(2);
        cluster.add_voter(3);
        cluster.run_ms(SETTLED_MS);
        let mut earlier = shoal_local::set_down(cluster.state(1), disk, true).unwrap();
        if is_down {
            cluster.ok(1, earlier);
            let target = Target::Disk(DiskId(2));
            let reason = RemovalReason::Ordered;
            earlier = Command::PgRemove { target, reason, only: None };
        }
        let store = cluster.state(1).disks()[&disk].store;
        cluster.propose(1, earlier);
        cluster.propose(1, Command::AdoptDisk { disk, store, peer, path: "/dev/moved".into() });
        cluster.run_ms(2_000);
        let state = cluster.state(1);
        assert_eq!(state.disks()[&disk].peer == peer, is_down);
        assert_eq!(state.pg(PG).unwrap().is_in_sync(disk), !is_down);
    }
}

#[test]
fn the_former_owner_cannot_invalidate_an_adopted_disk() {
    let mut cluster = TestCluster::new(1, 3);
    let disk = DiskId(3);
    let peer = PeerId(2);
    let store = cluster.state(1).disks()[&disk].store;
    set_state(&mut cluster, None, 3, MemberState::Down);
    cluster.ok(2, Command::AdoptDisk { disk, store, peer, path: "/dev/moved".into() });
    cluster.propose(3, Command::AnnounceStore { disk, store, log_position: 1 << 20 });
    cluster.propose(3, Command::MarkStoreUnfit { disk });
    cluster.run_ms(5_000);
    let state = cluster.state(1);
    assert!(state.disks()[&disk].log_position < 1 << 20);
    assert!(state.events().iter().all(|event| event.code != "store_unfit"));
}

#[test]
fn each_mutant_of_the_adoption_is_detected() {
    let tests: [(Mutant, fn()); 2] = [
        (Mutant::AdoptedDiskKept, an_adopted_disk_is_evicted_only_where_another_replica_responds),
        (Mutant::FormerOwnerTrusted, the_former_owner_cannot_invalidate_an_adopted_disk),
    ];
    for (mutant, test) in tests {
        enable(Some(mutant));
        let result = std::panic::catch_unwind(test);
        enable(None);
        assert!(result.is_err(), "{mutant:?} is not detected");
    }
}

fn leave(cluster: &mut TestCluster, peer: u64) {
    cluster.ok(
        1,
        Command::LeavePeer {
            peer: PeerId(peer),
            process: shoal_state::hex::Hex([1; 16]),
            is_idle: false,
        },
    );
}

/// The state does not show the peer as down yet, and for a draining peer it never does.
#[test]
fn a_clean_shutdown_leaves_no_pg_to_a_peer_that_just_died() {
    for drains in [false, true] {
        let mut cluster = TestCluster::new(1, 3);
        pair(&mut cluster, 2, [2, 3]);
        cluster.run_ms(SETTLED_MS);
        if drains {
            set_state(&mut cluster, None, 3, MemberState::Draining);
        }
        cluster.stop(3);
        leave(&mut cluster, 2);
        assert!(in_sync(&cluster, 2).contains(&DiskId(2)), "only a dead peer would remain");
    }
}

#[test]
fn a_clean_shutdown_leaves_no_pg_to_a_disk_that_lost_writes() {
    let mut cluster = TestCluster::new(1, 3);
    pair(&mut cluster, 2, [2, 3]);
    cluster.run_ms(SETTLED_MS);
    set_state(&mut cluster, None, 3, MemberState::Down);
    cluster.ok(2, Command::MarkStoreUnfit { disk: DiskId(2) });
    set_state(&mut cluster, None, 3, MemberState::In);
    leave(&mut cluster, 3);
    assert!(in_sync(&cluster, 2).contains(&DiskId(3)));
}

/// The changes were planned just before the other member died.
#[test]
fn no_replica_is_dropped_in_favour_of_one_that_just_died() {
    let mut cluster = TestCluster::new(1, 3);
    pair(&mut cluster, 2, [2, 3]);
    cluster.run_ms(SETTLED_MS);
    let target = Target::Disk(DiskId(2));
    let reason = RemovalReason::Ordered;
    let expected_map_epoch = cluster.state(1).map_epoch();
    let row = PgMembers { index: 0, members: vec![DiskId(3)], leaving: vec![] };
    let policy = PolicyId(2);
    let algorithm_version = 1;
    let changes = TableDelta(vec![row]);
    cluster.stop(3);
    let table = Command::SetPgTable { policy, expected_map_epoch, algorithm_version, changes };
    let id = cluster.propose(1, table);
    assert!(cluster.answer(id).expect("a leader").1.is_err());
    cluster.ok(1, Command::PgRemove { target, reason, only: None });
    assert_eq!(in_sync(&cluster, 2), [DiskId(2), DiskId(3)]);
    assert!(!in_sync(&cluster, 1).contains(&DiskId(2)), "disk 1 serves");
}

/// The other store may be closed because it waits for this eviction, or it may have failed without
/// being reported yet.
#[test]
fn a_disk_marked_out_leaves_a_closed_store_only_after_the_grace_period() {
    for is_dead in [false, true] {
        let mut cluster = TestCluster::new(1, 3);
        pair(&mut cluster, 2, [2, 3]);
        cluster.run_ms(SETTLED_MS);
        set_state(&mut cluster, Some(2), 0, MemberState::Out);
        cluster.closed.insert(DiskId(3));
        let pg = PgId { policy: PolicyId(2), index: 0 };
        let target = Target::Disk(DiskId(2));
        let reason = RemovalReason::Ordered;
        let only = Some(vec![(pg, cluster.state(1).pg(pg).unwrap().epoch)]);
        cluster.propose(1, Command::PgRemove { target, reason, only });
        cluster.run_ms(1_000);
        assert_eq!(in_sync(&cluster, 2), [DiskId(2), DiskId(3)], "the grace period has not passed");
        if is_dead {
            cluster.ok(3, Command::MarkStoreUnfit { disk: DiskId(3) });
        }
        cluster.run_ms(10_000);
        assert_eq!(in_sync(&cluster, 2).contains(&DiskId(2)), is_dead);
    }
}

#[test]
fn a_clean_shutdown_leaves_no_pg_to_a_leader_that_just_died() {
    let mut cluster = TestCluster::new(1, 4);
    pair(&mut cluster, 2, [1, 4]);
    [2, 3].into_iter().for_each(|peer| cluster.add_voter(peer));
    cluster.run_ms(SETTLED_MS);
    cluster.stop(1);
    cluster.run_until("another leader", |c| c.leader().is_some());
    let on = cluster.leader().unwrap();
    cluster.propose(
        on,
        Command::LeavePeer {
            peer: PeerId(4),
            process: shoal_state::hex::Hex([1; 16]),
            is_idle: false,
        },
    );
    cluster.run_ms(10_000);
    let pg = PgId { policy: PolicyId(2), index: 0 };
    assert!(
        cluster.state(on).pg(pg).unwrap().in_sync.contains(&DiskId(4)),
        "only a dead peer would remain"
    );
}

#[test]
fn a_replica_is_kept_if_the_other_member_died_while_its_peer_drained() {
    let mut cluster = TestCluster::new(1, 3);
    pair(&mut cluster, 2, [1, 3]);
    cluster.run_ms(SETTLED_MS);
    set_state(&mut cluster, None, 3, MemberState::Draining);
    cluster.stop(3);
    cluster.run_ms(60_000);
    report_unfit(&mut cluster);
    assert!(in_sync(&cluster, 2).contains(&DiskId(1)), "it may be the best remaining replica");
}

#[test]
fn a_draining_disk_that_died_does_not_block_a_takeover() {
    let mut cluster = TestCluster::new(1, 3);
    pair(&mut cluster, 2, [1, 3]);
    cluster.run_ms(SETTLED_MS);
    set_state(&mut cluster, Some(3), 0, MemberState::Draining);
    set_state(&mut cluster, None, 3, MemberState::Draining);
    cluster.stop(3);
    cluster.run_ms(60_000);
    report_unfit(&mut cluster);
    assert!(!in_sync(&cluster, 1).contains(&DiskId(1)), "disk 2 has everything");
    assert!(in_sync(&cluster, 2).contains(&DiskId(1)), "it may be the best remaining replica");
}

/// Each of two evictions relies on the disk that the other removes, and both are decided before either is
/// applied.
#[test]
fn simultaneous_evictions_leave_no_pg_to_an_unverified_replica() {
    let remaining = || {
        let mut cluster = TestCluster::new(1, 3);
        [2, 3].into_iter().for_each(|peer| cluster.add_voter(peer));
        cluster.run_ms(SETTLED_MS);
        let members = in_sync(&cluster, 1);
        cluster.settings.unverified = vec![members[2]];
        for disk in &members[..2] {
            let target = Target::Disk(*disk);
            let reason = RemovalReason::Ordered;
            cluster.propose(1, Command::PgRemove { target, reason, only: None });
        }
        cluster.run_ms(SETTLED_MS);
        in_sync(&cluster, 1).len()
    };
    assert_eq!(super::pair::without_and_with(Mutant::EvictionsOverlap, remaining), [2, 1]);
}
