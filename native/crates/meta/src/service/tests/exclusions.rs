//! Tests of the choice of a side, and of peers with a bad port. The simulator covers the rest.

use shoal_engine::insync::Probe;
use shoal_engine::mutants::{self, Mutant};
use shoal_state::{ExclusionCause, level};
use shoal_types::PeerId;

use super::basics::{SETTLED_MS, in_sync, probed, report};
use super::cluster::TestCluster;
use crate::service::{LinkReport, ReportKind};

/// Peers 1 to 3 have the replicas, and peer 1 leads. The volume's head is on `head`.
fn cluster_with_head(head: u64, level: u32) -> TestCluster {
    let mut cluster = TestCluster::at_level(1, 4, level);
    cluster.run_ms(SETTLED_MS);
    let generation = cluster.attach(head, None);
    cluster.take(head, generation).unwrap();
    cluster
}

fn set_links(cluster: &mut TestCluster, peer: u64, unreachable: &[u64], impaired: &[u64]) {
    let ids = |peers: &[u64]| peers.iter().copied().map(PeerId).collect();
    let (now, report) =
        (cluster.now(), LinkReport { unreachable: ids(unreachable), impaired: ids(impaired) });
    cluster.services.get_mut(&peer).unwrap().set_links(report, now).unwrap();
    cluster.collect(peer);
}

/// Each of the peers in `stalls` reports the disk beside it, which the leader reaches.
fn stall(cluster: &mut TestCluster, stalls: &[(u64, u64)], duration_ms: u64) {
    let until_ms = cluster.now_ms + duration_ms;
    while cluster.now_ms < until_ms {
        for (peer, disk) in stalls {
            report(cluster, *peer, *disk, ReportKind::Unreachable);
            (1..=3).for_each(|disk| probed(cluster, disk, Probe::Reached));
        }
    }
}

fn excluded(cluster: &TestCluster) -> Vec<(u64, ExclusionCause)> {
    cluster.state(1).faults().exclusions.iter().map(|one| (one.peer.0, one.cause)).collect()
}

#[test]
fn the_side_with_the_head_is_kept_until_the_link_has_worked_for_a_while() {
    let mut cluster = cluster_with_head(3, level::NEWEST);
    set_links(&mut cluster, 3, &[2], &[]);
    cluster.run_ms(20_000);
    assert_eq!(excluded(&cluster), [], "no head waits for the link");
    stall(&mut cluster, &[(2, 3), (3, 2)], 2_000);
    assert_eq!(excluded(&cluster), [(2, ExclusionCause::Partition)]);
    stall(&mut cluster, &[(2, 3)], 20_000);
    assert_eq!([1, 2, 3].map(|disk| in_sync(&cluster, disk)), [4, 0, 4]);
    let faults = cluster.state(1).faults();
    assert!(faults.is_cut_off(PeerId(2)) && !faults.is_cut_off(PeerId(3)));
    set_links(&mut cluster, 3, &[], &[]);
    cluster.run_ms(9_000);
    assert_eq!(excluded(&cluster).len(), 1);
    cluster.run_ms(2_000);
    assert_eq!(excluded(&cluster), []);
}

#[test]
fn peers_that_are_cut_off_together_evict_no_replica() {
    let evicts = |mutant| {
        mutants::enable(mutant);
        let mut cluster = cluster_with_head(4, level::NEWEST);
        set_links(&mut cluster, 4, &[2, 3], &[]);
        set_links(&mut cluster, 3, &[2], &[]);
        stall(&mut cluster, &[(4, 2), (3, 2)], 1_200);
        mutants::enable(None);
        in_sync(&cluster, 2) < 4
    };
    assert!(!evicts(None) && evicts(Some(Mutant::ReportsAcrossSplitCount)));
}

#[test]
fn the_death_of_a_peer_is_no_partition() {
    let excludes = |mutant| {
        mutants::enable(mutant);
        let mut cluster = cluster_with_head(3, level::NEWEST);
        cluster.isolated.push(3);
        set_links(&mut cluster, 2, &[3], &[]);
        (0..10).for_each(|_| report(&mut cluster, 2, 3, ReportKind::Silent));
        mutants::enable(None);
        !excluded(&cluster).is_empty()
    };
    assert!(!excludes(None) && excludes(Some(Mutant::SideChosenWithoutContact)));
}

#[test]
fn a_bad_port_is_excluded_once_it_stalls_a_head_but_a_bad_network_is_not() {
    let mut cluster = cluster_with_head(2, level::NEWEST);
    let all = [1, 2, 3, 4];
    for peer in all {
        let others: Vec<u64> = all.into_iter().filter(|other| *other != peer).collect();
        set_links(&mut cluster, peer, &[], &others);
    }
    stall(&mut cluster, &[(2, 3)], 900);
    assert_eq!(excluded(&cluster), []);
    cluster.run_ms(2 * SETTLED_MS);
    set_links(&mut cluster, 3, &[], &[]);
    [1, 2, 4].into_iter().for_each(|peer| set_links(&mut cluster, peer, &[], &[3]));
    cluster.run_ms(SETTLED_MS);
    assert_eq!(excluded(&cluster), []);
    stall(&mut cluster, &[(2, 3)], 900);
    cluster.run_ms(60_000);
    assert_eq!((excluded(&cluster), in_sync(&cluster, 3)), (vec![(3, ExclusionCause::BadPort)], 0));
}

#[test]
fn a_cluster_of_level_1_excludes_no_peer() {
    let mut cluster = cluster_with_head(3, level::FIRST);
    level::act_as(level::NEWEST);
    set_links(&mut cluster, 3, &[2], &[]);
    stall(&mut cluster, &[(3, 2)], 5_000);
    assert_eq!(excluded(&cluster), []);
}
