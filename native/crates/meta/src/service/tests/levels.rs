//! Tests of clusters with mixed versions. No command may enter the log that one of the peers cannot
//! apply.

use shoal_types::PeerId;

use super::cluster::TestCluster;
use crate::log_store::{DirLog, MemDir};
use crate::raft::bootstrap_recovered;
use crate::state::limits::LEVEL_NEWEST;
use crate::state::{Applied, Command, Outcome, Rejection, fixture};

/// Builds three peers at one level below the newest. Peer 3 runs the previous version.
fn older_cluster() -> TestCluster {
    let mut cluster = TestCluster::new(1, 3);
    let state = cluster.state(1).clone().at_level(LEVEL_NEWEST - 1);
    for peer in 1..=3 {
        cluster.stop(peer);
        cluster.dirs.insert(peer, MemDir::new());
    }
    let mut log = DirLog::open(cluster.dirs[&1].clone(), state.cluster_id(), 1);
    bootstrap_recovered(&mut log, &state, 1).unwrap();
    cluster.levels.insert(3, LEVEL_NEWEST - 1);
    (1..=3).for_each(|peer| cluster.start(peer));
    cluster.run_ms(5_000);
    cluster
}

fn ask(cluster: &mut TestCluster, command: Command) -> Outcome {
    let id = cluster.propose(2, command);
    cluster.answer(id).expect("a leader").1
}

#[test]
fn a_command_is_rejected_until_every_peer_supports_it() {
    let mut cluster = older_cluster();
    let (needed, level) = (LEVEL_NEWEST, LEVEL_NEWEST - 1);
    let newer = Command::AddPeer { peer: fixture::new_peer(50) };
    let raise = Command::SetClusterLevel { level: needed };
    let index = cluster.state(1).index();
    assert_eq!(ask(&mut cluster, newer.clone()), Err(Rejection::Level { needed, level }));
    let behind = Rejection::Behind { level: needed, peers: vec![PeerId(3)] };
    assert_eq!(ask(&mut cluster, raise.clone()), Err(behind.clone()));
    cluster.stop(3);
    cluster.run_ms(5_000);
    assert_eq!(
        ask(&mut cluster, raise.clone()),
        Err(behind),
        "peer 3 may return without an upgrade"
    );
    assert_eq!(cluster.state(1).index(), index, "nothing was appended");
    cluster.levels.clear();
    cluster.start(3);
    cluster.run_ms(2_000);
    assert_eq!(ask(&mut cluster, raise), Ok(Applied::Done));
    assert!(ask(&mut cluster, newer).is_ok());
    cluster.compare();
}

#[test]
fn the_level_cannot_exceed_what_the_leader_supports() {
    let mut cluster = TestCluster::new(1, 1);
    let level = LEVEL_NEWEST + 1;
    let id = cluster.propose(1, Command::SetClusterLevel { level });
    assert!(matches!(cluster.answer(id).unwrap().1, Err(Rejection::Invalid { .. })));
}
