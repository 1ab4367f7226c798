//! Tests of cluster recovery from one survivor, and of old voters that return afterwards.

use shoal_state::hex::Hex;
use shoal_state::{Applied, ClusterState, Command, ConfChange, fixture, level};
use shoal_types::{DiskId, PeerId, PolicyId};

use super::cluster::TestCluster;
use crate::log_store::DirLog;
use crate::raft::bootstrap_recovered;
use crate::service::{Output, RecoveryBase, ServiceMessage};

fn lost_two_of_three(seed: u64) -> TestCluster {
    let mut cluster = TestCluster::new(seed, 4);
    cluster.add_voter(2);
    cluster.add_voter(3);
    cluster.run_ms(6_000);
    cluster.stop(1);
    cluster.stop(2);
    cluster.run_ms(3_000);
    cluster
}

/// Recovers as the runtime does: stops the peer, writes the next incarnation and restarts it.
pub fn recover(cluster: &mut TestCluster, survivor: u64) -> ClusterState {
    let RecoveryBase { state, term, .. } =
        cluster.services[&survivor].recovery_base().expect("the survivor has a state");
    cluster.services.remove(&survivor);
    let peer = PeerId(survivor);
    let now_ms = cluster.now().wall_ms;
    let recovered = state.recover_from(peer, fixture::key(77), now_ms);
    let dir = cluster.dirs[&survivor].clone();
    let mut log = DirLog::open(dir, recovered.cluster_id(), survivor);
    bootstrap_recovered(&mut log, &recovered, term).unwrap();
    cluster.start(survivor);
    recovered
}

fn all_recovered(cluster: &TestCluster) -> bool {
    cluster.services.values().all(|s| s.state().is_some_and(|s| s.incarnation() == 2))
}

#[test]
fn counters_jump_so_that_no_id_is_reused() {
    let cluster = lost_two_of_three(1);
    let before = cluster.state(3).clone();
    let after = before.clone().recover_from(PeerId(3), fixture::key(77), 0);
    assert_eq!(after.incarnation(), before.incarnation() + 1);
    assert_eq!(after.voters().voters, [PeerId(3)].into());
    assert!(after.index() > before.index() + 1_000_000);
    assert!(after.map_epoch().0 > before.map_epoch().0 + 1_000_000);
    let old = before.counters();
    let new = after.counters();
    assert!(new.peer > old.peer && new.volume > old.volume && new.layer > old.layer);
    for (policy, table) in after.tables() {
        for record in table.records() {
            let was = before.table(*policy).unwrap().get(record.pg.index).unwrap();
            assert!(record.epoch.0 > was.epoch.0 + 1_000 && record.joining.is_none());
            assert_eq!(record.in_sync, was.in_sync);
        }
    }
    let again = ClusterState::decode(&after.encode()).unwrap();
    assert_eq!(again.encode(), after.encode());
    assert!(after.events().back().unwrap().code == "cluster_recovered");
}

#[test]
fn a_surviving_voter_can_recover_the_cluster() {
    let mut cluster = lost_two_of_three(2);
    recover(&mut cluster, 3);
    cluster.run_until("the follower follows", all_recovered);
    let added = cluster.ok(4, Command::AddPeer { peer: fixture::new_peer(9) });
    assert!(matches!(added, Applied::Peer { peer } if peer.0 > 1_000_000));
    cluster.compare();
}

#[test]
fn a_peer_that_never_voted_can_recover_the_cluster() {
    let mut cluster = lost_two_of_three(3);
    cluster.stop(3);
    recover(&mut cluster, 4);
    cluster.start(3);
    cluster.run_until("the old voter follows", all_recovered);
    cluster.ok(3, Command::AddPeer { peer: fixture::new_peer(9) });
    cluster.compare();
}

/// Leaves the peers 3 and 4 without a quorum. Returns the last state, with a peer that they have missed.
fn stale_survivors(seed: u64, level: u32) -> (TestCluster, ClusterState) {
    let mut cluster = TestCluster::at_level(seed, 4, level);
    cluster.add_voter(2);
    cluster.add_voter(3);
    cluster.run_ms(6_000);
    cluster.known.insert(4, cluster.state(4).clone());
    [3, 4].into_iter().for_each(|peer| cluster.stop(peer));
    cluster.ok(2, Command::AddPeer { peer: fixture::new_peer(9) });
    let newest = cluster.state(2).clone();
    [1, 2].into_iter().for_each(|peer| cluster.stop(peer));
    [3, 4].into_iter().for_each(|peer| cluster.start(peer));
    (cluster, newest)
}

fn survey(cluster: &mut TestCluster, peer: u64) -> RecoveryBase {
    let now = cluster.now();
    cluster.services.get_mut(&peer).unwrap().begin_survey(now).unwrap();
    cluster.collect(peer);
    cluster.run_ms(3_000);
    cluster.services[&peer].recovery_base().unwrap()
}

#[test]
fn a_recovery_starts_from_the_newest_state_on_any_present_disk() {
    for (owner, level) in [(3, level::NEWEST), (4, level::NEWEST), (4, level::OLDEST)] {
        let (mut cluster, newest) = stale_survivors(21, level);
        assert!(survey(&mut cluster, 3).state.index() < newest.index());
        cluster.services.get_mut(&owner).unwrap().record_disk_state(DiskId(owner), Some(&newest));
        let base = survey(&mut cluster, 3);
        assert_eq!(base.state.encode(), newest.encode());
        assert_eq!(base.absent_peers, [1, 2, 5].map(PeerId));
        assert_eq!(base.absent_disks, [1, 2, 7 - owner].map(DiskId));
        assert_eq!(base.needed_disks().is_empty(), owner == 3, "disks 1 to 3 have the replicas");
        recover(&mut cluster, 3);
        cluster.run_until("the follower follows", all_recovered);
        assert_eq!(cluster.state(4).peers().len(), 5);
    }
}

#[test]
fn the_state_of_another_recovery_is_ignored() {
    let (mut cluster, newest) = stale_survivors(22, level::NEWEST);
    recover(&mut cluster, 3);
    let rival = newest.recover_from(PeerId(2), fixture::key(78), 0);
    let rival = rival.recover_from(PeerId(2), fixture::key(78), 1);
    cluster.services.get_mut(&3).unwrap().record_disk_state(DiskId(3), Some(&rival));
    assert_eq!(survey(&mut cluster, 3).state.incarnation(), 2);
}

/// Otherwise it would commit different entries at used indexes, and its follower would not notice.
#[test]
fn the_only_voter_with_a_rolled_back_log_waits_for_the_operator() {
    let mut cluster = TestCluster::new(11, 2);
    cluster.stop(1);
    let older = cluster.dirs[&1].copy();
    cluster.start(1);
    for n in 0..20 {
        let name = format!("new{n}");
        let policy = PolicyId(1);
        cluster.ok(
            2,
            Command::CreateVolume {
                name,
                size_bytes: 1 << 30,
                block_size: 512,
                policy,
                labels: [].into(),
                shared: false,
                key: None,
            },
        );
    }
    cluster.stop(1);
    cluster.dirs.insert(1, older);
    cluster.start(1);
    let end = cluster.services[&2].recovery_base().unwrap().state;
    assert!(
        cluster.services[&1].is_log_older_than((1, end.index()), true),
        "its disks would show the rollback"
    );
    cluster.run_until("it steps down", |c| c.services[&1].lost_log());
    cluster.run_ms(30_000);
    assert_eq!(cluster.leader(), None);
    assert!(cluster.services.values().all(|s| s.lease_until_ms() <= cluster.now_ms));
    recover(&mut cluster, 2);
    cluster.run_until("the older one follows", all_recovered);
    assert_eq!(cluster.state(1).volumes().len(), 21, "nothing was lost");
    cluster.ok(1, Command::AddPeer { peer: fixture::new_peer(50) });
    cluster.compare();
}

/// A disk that was in use since the start holds a state with the commits made since then.
#[test]
fn a_returning_disk_does_not_depose_the_only_voter() {
    let mut cluster = TestCluster::new(12, 2);
    cluster.stop(1);
    cluster.start(1);
    let end = cluster.services[&1].node().unwrap().state_with_log().unwrap().index();
    let outlives =
        |c: &TestCluster, index, before| c.services[&1].is_log_older_than((1, index), before);
    assert!(!outlives(&cluster, end, true) && outlives(&cluster, end + 1, true));
    cluster.ok(2, Command::AddPeer { peer: fixture::new_peer(9) });
    let now = cluster.state(1).index();
    assert!(now > end + 1 && outlives(&cluster, end + 1, true), "later commits do not matter");
    assert!(!outlives(&cluster, now, false) && outlives(&cluster, now + 1, false));
}

#[test]
fn lost_voters_that_return_as_a_majority_step_down() {
    for seed in 4..10 {
        let mut cluster = lost_two_of_three(seed);
        cluster.settings.manages_voters = true;
        recover(&mut cluster, 3);
        cluster.run_until("the follower follows", all_recovered);
        cluster.start(1);
        cluster.start(2);
        cluster.run_until("they follow", all_recovered);
        cluster.run_until("three vote again", |c| {
            c.services[&3].state().is_some_and(|s| s.voters().voters.len() == 3)
        });
        cluster.ok(1, Command::AddPeer { peer: fixture::new_peer(9) });
        cluster.compare();
    }
}

/// The lost voters' membership belongs to the old incarnation, and is ignored until the survivor's
/// snapshot arrives.
#[test]
fn lost_voters_that_become_learners_do_not_elect_each_other() {
    for seed in 20..26 {
        let mut cluster = lost_two_of_three(seed);
        recover(&mut cluster, 3);
        cluster.start(1);
        cluster.start(2);
        cluster.run_until("they follow", all_recovered);
        cluster.run_until("it leads", |c| c.leader() == Some(3));
        for peer in [1, 2].map(PeerId) {
            let now = cluster.now();
            let survivor = cluster.services.get_mut(&3).unwrap();
            survivor.change_voters(ConfChange::AddLearner { peer }, now).unwrap().unwrap();
            cluster.collect(3);
            run_without_consensus_of(&mut cluster, 3, 2_000);
        }
        assert!([1, 2].iter().all(|peer| cluster.services[peer].node().is_some()), "they learn");
        cluster.stop(3);
        cluster.run_ms(20_000);
        assert!(cluster.services.values().all(|s| !s.is_leading()), "seed {seed}");
        cluster.start(3);
        for peer in [1, 2].map(PeerId) {
            cluster.run_until("it has it all", |c| {
                c.services[&3].node().is_some_and(|node| node.has_caught_up(peer))
            });
            let now = cluster.now();
            let survivor = cluster.services.get_mut(&3).unwrap();
            survivor.change_voters(ConfChange::AddVoter { peer }, now).unwrap().unwrap();
            cluster.collect(3);
            cluster.run_ms(500);
        }
        cluster.ok(1, Command::AddPeer { peer: fixture::new_peer(9) });
        cluster.compare();
    }
}

/// Drops the Raft messages of `peer`. Other peers can still follow it.
fn run_without_consensus_of(cluster: &mut TestCluster, peer: u64, ms: u64) {
    let until_ms = cluster.now_ms + ms;
    while cluster.now_ms < until_ms {
        let is_kept = |bytes: &[u8]| {
            !matches!(ServiceMessage::decode(bytes), Ok(ServiceMessage::Raft { .. }))
        };
        cluster.network.retain(|(_, from, _, bytes)| *from != peer || is_kept(bytes));
        cluster.step();
    }
}

/// The connection was established before the recovery, and both ends have since moved to the new
/// incarnation.
#[test]
fn two_updated_peers_do_not_exchange_superseded_forever() {
    let mut cluster = lost_two_of_three(7);
    recover(&mut cluster, 3);
    cluster.run_until("the follower follows", all_recovered);
    let now = cluster.now();
    let mut asked = 0;
    let mut from = 3;
    let mut to = 4;
    let mut messages = vec![ServiceMessage::LostLog {}.encode()];
    while let Some(bytes) = messages.pop() {
        asked += 1;
        assert!(asked < 10, "endless exchange");
        let service = cluster.services.get_mut(&to).unwrap();
        service.receive_from_old_incarnation(PeerId(from), &bytes, now).unwrap();
        messages.extend(service.take_outputs().into_iter().filter_map(|output| match output {
            Output::Send { to, bytes } if to == PeerId(from) => Some(bytes),
            _ => None,
        }));
        std::mem::swap(&mut from, &mut to);
    }
}

#[test]
fn a_lost_sole_voter_steps_down() {
    let mut cluster = TestCluster::new(11, 2);
    cluster.run_ms(3_000);
    cluster.stop(1);
    recover(&mut cluster, 2);
    cluster.start(1);
    cluster.run_until("it follows", all_recovered);
    cluster.ok(1, Command::AddPeer { peer: fixture::new_peer(9) });
    cluster.compare();
}

#[test]
fn lost_voters_yield_to_a_survivor_that_was_not_a_voter() {
    for seed in 12..16 {
        let mut cluster = lost_two_of_three(seed);
        cluster.stop(3);
        recover(&mut cluster, 4);
        (1..=3).for_each(|voter| cluster.start(voter));
        cluster.run_until("they follow", all_recovered);
        cluster.ok(1, Command::AddPeer { peer: fixture::new_peer(9) });
        cluster.compare();
    }
}

#[test]
fn uncommitted_entries_of_the_survivor_are_dropped() {
    let mut cluster = TestCluster::new(5, 3);
    cluster.add_voter(2);
    cluster.add_voter(3);
    cluster.run_ms(2_000);
    let leader = cluster.leader().unwrap();
    cluster.isolated = (1..=3).filter(|peer| *peer != leader).collect();
    cluster.propose(leader, Command::AddPeer { peer: fixture::new_peer(9) });
    let applied = cluster.state(leader).index();
    let state = cluster.services[&leader].recovery_base().unwrap().state;
    assert_eq!(state.index(), applied, "the lost voters may have committed something else");
}

/// The operator ran a recovery on both sides of a partition.
#[test]
fn the_later_of_two_recoveries_leads_until_the_operator_decides() {
    for chosen in [3, 4] {
        let mut cluster = lost_two_of_three(6);
        cluster.isolated = vec![3];
        recover(&mut cluster, 4);
        cluster.run_until("it leads", |c| c.services[&4].is_leader());
        cluster.stop(4);
        cluster.isolated.clear();
        recover(&mut cluster, 3);
        cluster.run_until("it leads", |c| c.services[&3].is_leader());
        cluster.start(4);
        cluster.run_until("they met", |c| c.services.values().all(|s| s.rival().is_some()));
        cluster.run_ms(20_000);
        let leads = |c: &TestCluster, peer: u64| c.services[&peer].is_leading();
        assert!(leads(&cluster, 3) && !leads(&cluster, 4));
        assert!(cluster.services[&4].lease_until_ms() <= cluster.now_ms);
        assert_ne!(cluster.state(3).branch(), cluster.state(4).branch(), "nothing is thrown away");
        let recovered = recover(&mut cluster, chosen);
        cluster.run_until("they follow", |c| {
            c.services.values().all(|s| s.state().unwrap().branch() == recovered.branch())
        });
        assert!(cluster.services.values().all(|service| service.rival().is_none()));
        cluster.ok(7 - chosen, Command::AddPeer { peer: fixture::new_peer(9) });
        cluster.compare();
    }
}

/// An isolated leader has proposals that no other peer has, while the others commit something else.
/// It learns of that commit by following the last of them, and is then used for the recovery.
#[test]
fn committed_state_takes_precedence_over_a_longer_log() {
    let mut cluster = TestCluster::new(5, 5);
    (2..=5).for_each(|peer| cluster.add_voter(peer));
    cluster.run_ms(6_000);
    let old = cluster.leader().unwrap();
    cluster.isolated = vec![old];
    for n in 0..12 {
        cluster.propose(old, Command::AddPeer { peer: fixture::new_peer(100 + n) });
    }
    cluster.run_until("another one leads", |c| {
        c.services.iter().any(|(id, s)| *id != old && s.is_leader())
    });
    let asks = (1..=5).find(|peer| *peer != old).unwrap();
    let name = "decided".to_owned();
    let policy = PolicyId(1);
    cluster.ok(
        asks,
        Command::CreateVolume {
            name,
            size_bytes: 1 << 30,
            block_size: 512,
            policy,
            labels: [].into(),
            shared: false,
            key: None,
        },
    );
    cluster.run_ms(1_000);
    let left = (1..=5).rfind(|peer| *peer != old).unwrap();
    assert!(cluster.state(left).volumes().volume_by_name("decided").is_some());
    (1..=5).filter(|peer| ![old, left].contains(peer)).for_each(|peer| cluster.stop(peer));
    cluster.isolated.clear();
    cluster.run_until("it follows", |c| c.state(old).volumes().volume_by_name("decided").is_some());
    let base = cluster.services[&old].recovery_base().unwrap().state;
    assert!(base.volumes().volume_by_name("decided").is_some(), "a committed volume was lost");
}

/// Reports an empty list of replicas for the peer's disk.
fn report_replicas(cluster: &mut TestCluster, peer: u64) {
    let disk = DiskId(peer);
    let store = Hex::from_u128(peer.into());
    let log_position = 1;
    let lost_writes = false;
    let replicas = vec![];
    cluster.ok(
        peer,
        Command::ReportReplicas {
            disk,
            store,
            log_position,
            lost_writes,
            replicas,
            layers: Default::default(),
        },
    );
}

#[test]
fn the_inventory_waits_for_live_disks_but_not_for_dead_ones() {
    let is_open = |c: &TestCluster| c.state(3).inventory().is_open;
    for lost in [false, true] {
        let mut cluster = lost_two_of_three(8);
        recover(&mut cluster, 3);
        cluster.run_until("the follower follows", all_recovered);
        let begun_ms = cluster.now_ms;
        if !lost {
            cluster.start(1);
            cluster.start(2);
            cluster.run_until("they follow", all_recovered);
        }
        let all = if lost { vec![3, 4] } else { vec![1, 2, 3] };
        all.iter().for_each(|peer| report_replicas(&mut cluster, *peer));
        cluster.run_ms(200);
        assert!(is_open(&cluster), "more reports may arrive");
        if !lost {
            report_replicas(&mut cluster, 4);
        }
        cluster.run_until("the inventory closes", |c| !is_open(c));
        let waited_ms = cluster.now_ms - begun_ms;
        assert!(if lost { (10_000..30_000).contains(&waited_ms) } else { waited_ms < 8_000 });
        let in_sync = cluster.state(3).tables()[&PolicyId(1)].get(0).unwrap().in_sync.len();
        assert_eq!(in_sync, if lost { 1 } else { 3 });
    }
}
