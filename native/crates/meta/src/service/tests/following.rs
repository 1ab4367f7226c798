//! Tests of how a non-voter finds the leader.

use shoal_engine::mutants::{Mutant, enable};

use super::cluster::TestCluster;
use crate::log_store::MemDir;
use crate::service::ServiceMessage;

const LEADER: u64 = 1;
const AWAY: u64 = 2;
const NEWCOMER: u64 = 3;

fn asks(cluster: &TestCluster, asker: u64, peer: u64) -> bool {
    let is_request =
        |bytes: &[u8]| matches!(ServiceMessage::decode(bytes), Ok(ServiceMessage::Follow { .. }));
    let mut sent = cluster.network.iter();
    sent.any(|(_, from, to, bytes)| (*from, *to) == (asker, peer) && is_request(bytes))
}

/// The newcomer has two contacts. One is down, and the other is unreachable at first.
#[test]
fn a_follower_switches_to_the_peer_that_grants_its_lease() {
    let mut cluster = TestCluster::new(3, 3);
    cluster.stop(AWAY);
    cluster.stop(NEWCOMER);
    cluster.dirs.insert(NEWCOMER, MemDir::new());
    cluster.isolated = vec![LEADER];
    cluster.start(NEWCOMER);
    cluster.run_until("a request to the stopped peer", |c| asks(c, NEWCOMER, AWAY));
    cluster.isolated.clear();
    let before_ms = cluster.now_ms;
    cluster.run_until("a state", |c| c.services[&NEWCOMER].state().is_some());
    assert!(cluster.now_ms - before_ms <= 1_000, "took {} ms", cluster.now_ms - before_ms);
}

/// Two of five voters are left. The non-voter 6 may have recovered the cluster, and cannot call them.
#[test]
fn voters_without_a_quorum_poll_the_non_voters_too() {
    let asks_non_voter = || {
        let mut cluster = TestCluster::new(5, 6);
        (2..=5).for_each(|peer| cluster.add_voter(peer));
        [1, 2, 3, 6].into_iter().for_each(|peer| cluster.stop(peer));
        let until_ms = cluster.now_ms + 120_000;
        while cluster.now_ms < until_ms && !asks(&cluster, 4, 6) {
            cluster.step();
        }
        asks(&cluster, 4, 6)
    };
    assert!(asks_non_voter());
    enable(Some(Mutant::LeaderlessPeersPollEachOther));
    assert!(!asks_non_voter());
    enable(None);
}

#[test]
fn peers_that_are_cut_off_together_report_no_leader() {
    let mut cluster = TestCluster::new(4, 5);
    cluster.run_ms(1_000);
    let with_leader = |cluster: &TestCluster| {
        let others = cluster.services.iter().filter(|(id, _)| **id != LEADER);
        others.filter_map(|(_, service)| service.reachable_leader()).count()
    };
    assert_eq!(with_leader(&cluster), 4);
    cluster.isolated = vec![LEADER];
    cluster.run_until("the leader is unreachable", |c| with_leader(c) == 0);
    for _ in 0..200 {
        cluster.run_ms(100);
        assert_eq!(with_leader(&cluster), 0);
    }
    cluster.isolated.clear();
    cluster.run_until("the leader is reachable", |c| with_leader(c) == 4);
}
