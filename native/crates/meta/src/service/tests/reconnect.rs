//! Tests that a restarted voter does not wait for heartbeats and retries.

use shoal_types::PeerId;

use super::cluster::TestCluster;

/// Restarts a follower, and returns how many ms its first barrier takes.
fn first_barrier_ms(is_hastened: bool) -> u64 {
    let mut cluster = TestCluster::new(1, 3);
    cluster.add_voter(2);
    cluster.add_voter(3);
    assert!(cluster.services[&3].voters_to_call().is_empty());
    cluster.stop(3);
    cluster.start(3);
    assert_eq!(cluster.services[&3].voters_to_call(), [PeerId(1), PeerId(2)]);
    let start = cluster.now();
    cluster.services.get_mut(&3).unwrap().barrier(1, start).unwrap();
    if is_hastened {
        cluster.services.get_mut(&1).unwrap().connected(PeerId(3), start).unwrap();
        cluster.collect(1);
    }
    while cluster.barriers.is_empty() {
        cluster.step();
        if is_hastened {
            let now = cluster.now();
            cluster.services.get_mut(&3).unwrap().retry_with_new_leader(now).unwrap();
            cluster.collect(3);
        }
    }
    assert!(cluster.barriers[&1].is_ok());
    cluster.now().boot_ms - start.boot_ms
}

#[test]
fn a_restarted_voter_reads_after_five_messages() {
    // Each message takes one step of 50 ms.
    assert_eq!(first_barrier_ms(true), 250);
    assert!(first_barrier_ms(false) > 500);
}
