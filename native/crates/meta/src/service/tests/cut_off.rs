//! Tests of a peer that cannot reach a disk which other peers do reach.

use shoal_engine::insync::Probe;
use shoal_state::fixture;
use shoal_types::{DiskId, PeerId};

use super::basics::{SETTLED_MS, in_sync, probed, report};
use super::cluster::{TestCluster, V};
use crate::service::ReportKind;

fn report_cut_off(cluster: &mut TestCluster, peer: u64, disk: u64, seconds: u64) {
    for _ in 0..seconds {
        report(cluster, peer, disk, ReportKind::Unreachable);
        probed(cluster, disk, Probe::Reached);
        cluster.run_ms(700);
    }
}

fn gets_volume(cluster: &mut TestCluster, peer: u64) -> bool {
    let id = cluster.propose(peer, fixture::attach(V, peer, None));
    cluster.answer(id).expect("a leader").1.is_ok()
}

#[test]
fn other_peers_keep_their_replica_and_their_volume() {
    let mut cluster = TestCluster::new(1, 4);
    cluster.run_ms(SETTLED_MS);
    cluster.attach(1, None);
    report_cut_off(&mut cluster, 4, 3, 30);
    assert_eq!(in_sync(&cluster, 3), 4);
    assert_eq!(cluster.state(2).faults().cut_offs, [(PeerId(4), DiskId(3))].into());
    assert_eq!(cluster.state(2).events().iter().filter(|e| e.code.contains("cut_off")).count(), 1);
    assert!(!gets_volume(&mut cluster, 2));
}

#[test]
fn its_volume_can_be_taken_over_only_while_it_is_cut_off() {
    let mut cluster = TestCluster::new(1, 4);
    cluster.run_ms(SETTLED_MS);
    cluster.attach(4, None);
    report_cut_off(&mut cluster, 4, 3, 5);
    assert_eq!(in_sync(&cluster, 3), 0, "no other peer uses the disk");
    cluster.run_ms(SETTLED_MS);
    report_cut_off(&mut cluster, 4, 2, 5);
    assert!(!gets_volume(&mut cluster, 1), "the fault may be brief");
    report_cut_off(&mut cluster, 4, 2, 8);
    assert_eq!(in_sync(&cluster, 2), 4, "too few replicas would remain");
    assert!(!cluster.state(1).faults().cut_offs.is_empty());
    cluster.run_ms(7_000);
    assert!(cluster.state(1).faults().cut_offs.is_empty() && !gets_volume(&mut cluster, 1));
    report_cut_off(&mut cluster, 4, 2, 12);
    assert!(gets_volume(&mut cluster, 1));
}
