//! Tests of automatic voter management and of leadership transfers.

use shoal_engine::mutants::{self, Mutant};
use shoal_state::fixture::seeds;
use shoal_state::{Applied, Command, ConfChange, MemberState, fixture};
use shoal_types::PeerId;
use shoal_types::rng::SeededRng;

use super::cluster::TestCluster;
use crate::log_store::{DirLog, LogStore, MemDir};
use crate::service::{Output, ServiceMessage};

pub fn managed_cluster(seed: u64, peers: u64) -> TestCluster {
    let mut cluster = TestCluster::new(seed, peers);
    cluster.settings.manages_voters = true;
    cluster.stop(1);
    (1..=peers).for_each(|peer| cluster.start(peer));
    cluster
}

fn voters(cluster: &TestCluster) -> Vec<u64> {
    let newest = cluster.services.values().filter_map(|s| s.state()).max_by_key(|s| s.index());
    newest.unwrap().voters().voters.iter().map(|peer| peer.0).collect()
}

fn wait_for_voters(cluster: &mut TestCluster, wanted: &[u64]) {
    cluster.run_until(&format!("voters {wanted:?}"), |c| voters(c) == wanted);
}

pub fn set_state(cluster: &mut TestCluster, on: u64, peer: u64, state: MemberState) {
    cluster.ok(
        on,
        Command::UpdatePeer {
            peer: PeerId(peer),
            name: None,
            addresses: None,
            domains: None,
            state: Some(state),
            maintenance_until_ms: None,
        },
    );
}

/// Returns a running peer on which to propose.
fn live_peer(cluster: &TestCluster) -> u64 {
    *cluster.services.keys().next_back().expect("a peer is running")
}

#[test]
fn three_peers_vote_and_any_of_them_may_fail() {
    let mut cluster = managed_cluster(1, 3);
    wait_for_voters(&mut cluster, &[1, 2, 3]);
    for victim in [1, 2, 3] {
        cluster.stop(victim);
        let on = live_peer(&cluster);
        let peer = fixture::new_peer(10 + victim);
        assert!(matches!(cluster.ok(on, Command::AddPeer { peer }), Applied::Peer { .. }));
        cluster.start(victim);
        cluster.run_ms(6_000);
    }
    cluster.compare();
}

/// Two voters tolerate no failure, so that configuration must last only about two round trips.
#[test]
fn two_voters_exist_only_briefly_between_one_and_three() {
    let mut cluster = managed_cluster(1, 3);
    let steps_with = |cluster: &mut TestCluster, count: usize, until: usize| {
        let mut steps = 0;
        cluster.run_until("voters", |c| voters(c).len() == until || voters(c).len() == count);
        while voters(cluster).len() != until {
            cluster.step();
            steps += 1;
        }
        steps
    };
    assert!(steps_with(&mut cluster, 2, 3) <= 4);
    set_state(&mut cluster, 1, 3, MemberState::Out);
    assert!(steps_with(&mut cluster, 2, 1) <= 4);
}

#[test]
fn two_peers_have_one_voter() {
    let mut cluster = managed_cluster(1, 2);
    cluster.run_ms(8_000);
    assert_eq!(voters(&cluster), [1]);
}

#[test]
fn a_gone_voter_is_replaced_and_learns_again_when_it_is_needed() {
    let mut cluster = managed_cluster(1, 4);
    wait_for_voters(&mut cluster, &[1, 2, 3]);
    let settings = shoal_state::Settings { replace_voter_after_ms: 3_000, ..Default::default() };
    cluster.ok(1, Command::SetSettings { settings });
    cluster.stop(2);
    wait_for_voters(&mut cluster, &[1, 3, 4]);
    cluster.start(2);
    cluster.run_ms(3_000);
    cluster.stop(3);
    wait_for_voters(&mut cluster, &[1, 2, 4]);
    cluster.start(3);
    cluster.run_ms(8_000);
    assert!(cluster.services.values().all(|s| !s.lost_log()), "its log was closed, not lost");
    cluster.compare();
}

#[test]
fn a_voter_that_cannot_write_its_log_is_replaced_although_it_holds_a_lease() {
    let mut cluster = managed_cluster(1, 4);
    wait_for_voters(&mut cluster, &[1, 2, 3]);
    cluster.dirs[&3].fail_after(0);
    let settings = shoal_state::Settings { replace_voter_after_ms: 3_000, ..Default::default() };
    cluster.ok(1, Command::SetSettings { settings });
    wait_for_voters(&mut cluster, &[1, 2, 4]);
    assert!(cluster.services[&3].lease_until_ms() > cluster.now_ms);
}

/// If the healthy voter were removed first, the leader would be left with one that acknowledges nothing.
#[test]
fn a_voter_that_cannot_write_its_log_is_removed_before_one_that_is_marked_out() {
    let mut cluster = managed_cluster(1, 3);
    wait_for_voters(&mut cluster, &[1, 2, 3]);
    cluster.dirs[&3].fail_after(0);
    cluster.ok(1, Command::SetSettings { settings: Default::default() });
    cluster.run_ms(25_000);
    set_state(&mut cluster, 1, 2, MemberState::Out);
    wait_for_voters(&mut cluster, &[1]);
}

fn change(cluster: &mut TestCluster, change: ConfChange) {
    let leader = cluster.leader().unwrap();
    let now = cluster.now();
    let service = cluster.services.get_mut(&leader).unwrap();
    service.change_voters(change, now).unwrap().unwrap();
    cluster.collect(leader);
}

/// Returns whether the peer, now a learner, has reopened an old log that lists it as a voter.
fn has_old_log(cluster: &TestCluster, peer: u64) -> bool {
    let state = cluster.services[&peer].node().and_then(|node| node.state());
    state.is_some_and(|state| state.voters().voters.contains(&PeerId(peer)))
}

fn assert_no_election(cluster: &mut TestCluster, peers: [u64; 2]) {
    for _ in 0..400 {
        cluster.step();
        assert!(!peers.iter().any(|peer| cluster.services[peer].is_leading()));
    }
}

/// Under the membership in the first one's log, the two replaced voters are a majority.
#[test]
fn replaced_voters_with_their_old_logs_elect_no_leader() {
    let mut cluster = TestCluster::new(7, 5);
    [2, 3].into_iter().for_each(|peer| cluster.add_voter(peer));
    for (old, new) in [(2, 4), (3, 5)] {
        cluster.stop(old);
        cluster.add_voter(new);
        change(&mut cluster, ConfChange::Remove { peer: PeerId(old) });
        cluster.run_ms(1_000);
    }
    assert_eq!(voters(&cluster), [1, 4, 5]);
    cluster.isolated = vec![1, 4, 5];
    [2, 3].into_iter().for_each(|peer| cluster.start(peer));
    assert_no_election(&mut cluster, [2, 3]);
    cluster.isolated.clear();
    cluster
        .run_until("both follow", |c| [2, 3].iter().all(|peer| c.services[peer].node().is_none()));
    // They become learners again, and are cut off before the log reaches them.
    for peer in [2, 3] {
        change(&mut cluster, ConfChange::AddLearner { peer: PeerId(peer) });
        cluster.run_until("its old log", |c| has_old_log(c, peer));
        cluster.isolated.push(peer);
    }
    cluster.isolated = vec![1, 4, 5];
    assert_no_election(&mut cluster, [2, 3]);
    assert!([2, 3].iter().all(|peer| has_old_log(&cluster, *peer)));
    cluster.isolated.clear();
    cluster.ok(2, Command::AddPeer { peer: fixture::new_peer(50) });
    cluster.compare();
}

fn lose_log(cluster: &mut TestCluster, peer: u64) {
    cluster.stop(peer);
    cluster.dirs.insert(peer, MemDir::new());
    cluster.start(peer);
}

fn is_barred(cluster: &TestCluster, peer: u64) -> bool {
    cluster.state(1).maintenance().never_vote.contains(&PeerId(peer))
}

#[test]
fn a_voter_that_lost_its_log_is_replaced() {
    let mut cluster = managed_cluster(2, 4);
    wait_for_voters(&mut cluster, &[1, 2, 3]);
    lose_log(&mut cluster, 3);
    cluster.run_until("barred", |c| is_barred(c, 3));
    cluster.run_until("rebuilt", |c| !is_barred(c, 3) && voters(c).len() == 3);
    cluster.run_ms(6_000);
    assert_eq!(voters(&cluster).len(), 3);
    cluster.compare();
}

#[test]
fn a_voter_of_three_that_lost_its_log_votes_again_each_time() {
    let mut cluster = managed_cluster(2, 3);
    wait_for_voters(&mut cluster, &[1, 2, 3]);
    for _ in 0..2 {
        lose_log(&mut cluster, 3);
        cluster.run_until("barred", |c| is_barred(c, 3));
        cluster.run_until("a vote", |c| !is_barred(c, 3) && voters(c) == [1, 2, 3]);
        cluster.run_ms(1_000);
    }
    cluster.stop(1);
    cluster.ok(2, Command::AddPeer { peer: fixture::new_peer(50) });
    cluster.compare();
}

/// With an empty log, the peer would vote for a candidate that lacks committed entries (rule 61).
#[test]
fn a_vote_is_restored_only_with_a_log_that_includes_the_bar() {
    let has_rebuilt_log = |mutant| {
        mutants::enable(mutant);
        let mut cluster = managed_cluster(2, 3);
        wait_for_voters(&mut cluster, &[1, 2, 3]);
        lose_log(&mut cluster, 3);
        let lost_at = cluster.state(1).index();
        cluster.run_until("barred", |c| is_barred(c, 3));
        cluster.run_until("lifted", |c| !is_barred(c, 3));
        mutants::enable(None);
        let log = DirLog::open(cluster.dirs[&3].copy(), fixture::genesis().cluster_id, 3).peek();
        log.snapshot.is_some_and(|one| one.at.index > lost_at && log.hard_state.term >= one.at.term)
    };
    assert!(has_rebuilt_log(None));
    assert!(!has_rebuilt_log(Some(Mutant::VoteRestoredWithoutLog)));
}

#[test]
fn a_former_voter_that_lost_its_log_rebuilds_it_before_it_replaces_a_voter() {
    let mut cluster = managed_cluster(2, 4);
    wait_for_voters(&mut cluster, &[1, 2, 3]);
    let settings = shoal_state::Settings { replace_voter_after_ms: 3_000, ..Default::default() };
    cluster.ok(1, Command::SetSettings { settings });
    cluster.stop(2);
    wait_for_voters(&mut cluster, &[1, 3, 4]);
    cluster.dirs.insert(2, MemDir::new());
    cluster.start(2);
    cluster.run_ms(2_000);
    cluster.stop(3);
    wait_for_voters(&mut cluster, &[1, 2, 4]);
    cluster.run_ms(1_000);
    let own = cluster.state(1).events().iter().filter(|event| event.subject == "peer 2");
    let codes: Vec<&str> = own.map(|event| event.code.as_str()).collect();
    let at = |code| codes.iter().rposition(|one| *one == code).expect(code);
    assert!(at("voter_lost_log") < at("vote_restored"), "{codes:?}");
    assert!(at("vote_restored") < at("voter_added"), "{codes:?}");
}

/// The learner never receives its removal, and Raft does not make it notice that it has no leader.
#[test]
fn a_learner_removed_while_cut_off_continues_as_a_follower() {
    let mut cluster = TestCluster::new(5, 2);
    let peer = PeerId(2);
    change(&mut cluster, ConfChange::AddLearner { peer });
    cluster.run_until("a learner", |c| c.services[&2].node().is_some_and(|n| n.state().is_some()));
    cluster.isolated = vec![2];
    change(&mut cluster, ConfChange::Remove { peer });
    cluster.run_ms(1_000);
    cluster.isolated.clear();
    cluster.run_until("follows", |c| c.services[&2].node().is_none());
    let attached = cluster.attach(2, None);
    assert_eq!(cluster.take(2, attached).map(drop), Ok(()));
}

/// The voter's removal is in its log, but it never learns of the commit and receives no further
/// Raft messages. Every peer that it polls replies at once that it knows no leader.
#[test]
fn a_leaderless_voter_polls_each_of_the_others_in_rotation() {
    let mut cluster = TestCluster::new(5, 3);
    cluster.add_voter(2);
    cluster.stop(1);
    cluster.stop(3);
    let mut asked = vec![];
    for _ in 0..600 {
        cluster.now_ms += 50;
        let now = cluster.now();
        let service = cluster.services.get_mut(&2).unwrap();
        service.tick(now).unwrap();
        let is_lost = service.leader().is_none();
        for output in service.take_outputs() {
            let Output::Send { to, bytes } = output else { continue };
            if let Ok(ServiceMessage::Follow { .. }) = ServiceMessage::decode(&bytes) {
                asked.extend(is_lost.then_some(to.0));
                let redirect = ServiceMessage::NotLeader { leader: 0 };
                service.receive(to, &redirect.encode(), now).unwrap();
            }
        }
    }
    let rotates = asked.windows(2).all(|pair| pair[0] != pair[1]);
    assert!(asked.len() > 100 && rotates, "asked {asked:?}");
}

#[test]
fn removing_the_leader_hands_over_and_shrinks() {
    let mut cluster = managed_cluster(3, 3);
    wait_for_voters(&mut cluster, &[1, 2, 3]);
    let leader = cluster.leader().unwrap();
    set_state(&mut cluster, leader, leader, MemberState::Out);
    cluster.run_until("one voter", |c| voters(c).len() == 1);
    assert_ne!(voters(&cluster), [leader]);
    cluster.run_ms(8_000);
    cluster.compare();
}

/// The next leader changes no voters for a while, and the others must have a quorum in the
/// meantime.
#[test]
fn a_removed_leader_may_stop_as_soon_as_another_peer_leads() {
    let mut cluster = managed_cluster(3, 3);
    wait_for_voters(&mut cluster, &[1, 2, 3]);
    let leader = cluster.leader().unwrap();
    set_state(&mut cluster, leader, leader, MemberState::Out);
    cluster.run_until("another leader", |c| {
        c.services.iter().any(|(id, service)| *id != leader && service.is_leading())
    });
    cluster.stop(leader);
    let on = live_peer(&cluster);
    cluster.ok(on, Command::AddPeer { peer: fixture::new_peer(50) });
}

#[test]
fn leadership_is_transferred_without_an_election_timeout() {
    let mut cluster = managed_cluster(4, 3);
    wait_for_voters(&mut cluster, &[1, 2, 3]);
    let leader = cluster.leader().unwrap();
    let now = cluster.now();
    let begun = cluster.services.get_mut(&leader).unwrap().hand_over_leadership(now).unwrap();
    assert!(begun);
    cluster.collect(leader);
    let before = cluster.now_ms;
    cluster.run_until("another leader", |c| c.leader().is_some_and(|next| next != leader));
    assert!(cluster.now_ms - before <= 500, "took {} ms", cluster.now_ms - before);
    assert!(!cluster.services[&leader].is_leading());
}

/// Returns the successive leaders while only the control processes of `active` send requests.
fn leaders_while(cluster: &mut TestCluster, active: &[u64], seconds: u64) -> Vec<u64> {
    let mut seen = vec![cluster.leader().expect("a leader exists")];
    for _ in 0..seconds {
        for peer in active {
            let now = cluster.now();
            cluster.services.get_mut(peer).unwrap().record_control_activity(now);
        }
        cluster.run_ms(1_000);
        seen.extend(cluster.leader().filter(|leader| seen.last() != Some(leader)));
    }
    seen
}

#[test]
fn a_leader_with_a_silent_control_process_yields_to_a_healthy_voter() {
    let mut cluster = managed_cluster(4, 3);
    wait_for_voters(&mut cluster, &[1, 2, 3]);
    assert_eq!(leaders_while(&mut cluster, &[1, 2, 3], 60), [1]);
    assert_eq!(leaders_while(&mut cluster, &[3], 29), [1], "it may be starting again");
    assert_eq!(leaders_while(&mut cluster, &[3], 150), [1, 3], "not to the other silent one");
    assert_eq!(
        leaders_while(&mut cluster, &[], 150),
        [3],
        "no voter has a healthy control process"
    );
    assert_eq!(leaders_while(&mut cluster, &[2], 60), [3, 2]);
    assert_eq!(leaders_while(&mut cluster, &[1, 2, 3], 60), [2], "leadership does not move back");
}

#[test]
fn the_authority_key_goes_only_to_voters_that_request_it() {
    let mut cluster = managed_cluster(6, 4);
    wait_for_voters(&mut cluster, &[1, 2, 3]);
    for peer in [2, 4] {
        let now = cluster.now();
        cluster.services.get_mut(&peer).unwrap().request_key(now).unwrap();
        cluster.collect(peer);
    }
    // A non-voter requests the key anyway, and also sends an unsolicited key.
    for (to, message) in [
        (1, ServiceMessage::KeyWanted {}),
        (3, ServiceMessage::Key { seed: shoal_state::hex::Hex([9; 32]) }),
    ] {
        let now = cluster.now();
        let service = cluster.services.get_mut(&to).unwrap();
        service.receive(PeerId(4), &message.encode(), now).unwrap();
        cluster.collect(to);
    }
    cluster.run_ms(1_000);
    assert_eq!(cluster.keys.keys().collect::<Vec<_>>(), [&2]);
}

#[test]
fn a_batch_of_proposals_shares_its_syncs() {
    let mut cluster = managed_cluster(5, 3);
    wait_for_voters(&mut cluster, &[1, 2, 3]);
    let leader = cluster.leader().unwrap();
    let now = cluster.now();
    let syncs = cluster.dirs[&leader].syncs();
    let service = cluster.services.get_mut(&leader).unwrap();
    service.begin_batch();
    for n in 0..200u128 {
        let id = shoal_state::hex::Hex::from_u128(1_000_000 + n);
        let peer = fixture::new_peer(100 + n as u64);
        service.propose(id, Command::AddPeer { peer }, now).unwrap();
    }
    assert!(service.take_outputs().is_empty(), "nothing leaves before it is durable");
    service.end_batch().unwrap();
    cluster.collect(leader);
    assert!(cluster.dirs[&leader].syncs() - syncs <= 2);
    cluster.run_until("all applied", |c| c.proposed.len() >= 200);
    cluster.compare();
}

/// If a healthy voter were removed first, one of the remaining two would have no log, and no leader
/// could be elected.
#[test]
fn of_three_voters_the_one_that_lost_its_log_is_removed_first() {
    let mut cluster = managed_cluster(1, 3);
    wait_for_voters(&mut cluster, &[1, 2, 3]);
    assert_eq!(cluster.leader(), Some(1));
    cluster.stop(3);
    cluster.dirs.insert(3, MemDir::new());
    cluster.start(3);
    wait_for_voters(&mut cluster, &[1]);
    cluster.ok(2, Command::AddPeer { peer: fixture::new_peer(50) });
}

/// Peers are stopped and restarted at random, and some lose their logs. In the end the cluster must
/// commit again, and no peer that lost its log may be a Raft member.
#[test]
fn random_restarts_and_lost_logs_leave_a_working_cluster() {
    let mut wiped = 0;
    let seeds = seeds(12);
    let few = seeds.end - seeds.start < 12;
    for seed in seeds {
        let mut random = SeededRng::new(seed);
        let mut cluster = managed_cluster(seed, 5);
        wait_for_voters(&mut cluster, &[1, 2, 3, 4, 5]);
        let settings =
            shoal_state::Settings { replace_voter_after_ms: 2_000, ..Default::default() };
        cluster.ok(1, Command::SetSettings { settings });
        for _ in 0..6 {
            let victim = 1 + random.below(5);
            cluster.stop(victim);
            cluster.run_ms(random.below(9_000));
            if random.percent(25) && cluster.dirs.len() == 5 && victim > 3 {
                cluster.dirs.insert(victim, MemDir::new());
                wiped += 1;
            }
            cluster.start(victim);
            cluster.run_ms(random.below(4_000));
        }
        cluster.run_ms(20_000);
        cluster.ok(2, Command::AddPeer { peer: fixture::new_peer(50) });
        cluster.compare();
        for service in cluster.services.values().filter(|s| s.lost_log()) {
            assert!(service.node().is_none());
        }
    }
    assert!(few || wiped > 0, "no seed lost a log");
}
