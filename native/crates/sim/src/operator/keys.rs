//! The rotation of the cluster key. Each peer takes the production steps to fetch, report, rewrap
//! and delete cluster keys.

use shoal_meta::local::{self, KeyStep};
use shoal_meta::state::Command;

use crate::cluster::SimCluster;
use crate::context::{Context, id_of};

/// Runs in each reconciliation pass.
pub fn operate_keys(cluster: &mut SimCluster, cx: &mut Context) {
    if !cx.plan.has_keys {
        return;
    }
    if !cx.healing && cx.is_set_up && cx.rng.below(200) == 0 {
        let peer = cx.random_peer();
        let command = cluster.checks.keys.new_cluster_key(peer, cx);
        cluster.propose(peer, command, cx);
        cx.counts.add_fault("key rotation");
    }
    (0..cx.plan.peers).for_each(|peer| take_key_steps(peer, cluster, cx));
    cluster.checks.check_recovery_file(cx);
}

fn take_key_steps(peer: u64, cluster: &mut SimCluster, cx: &mut Context) {
    let held = cluster.checks.keys.held_by(peer).clone();
    let Some(state) = cx.nodes[peer].state() else { return };
    for step in local::key_steps(state, id_of(peer), &held) {
        match step {
            KeyStep::Fetch(id) => cluster.checks.keys.fetch_key(peer, id, cx),
            KeyStep::Report(command) => cluster.propose(peer, command, cx),
            KeyStep::Rewrap(wrapper, old) => {
                let keys =
                    old.iter().map(|key| cluster.checks.keys.wrap(wrapper, key.id)).collect();
                cluster.propose(peer, Command::RewrapKeys { keys }, cx);
            }
            KeyStep::Delete(id) => _ = cluster.checks.keys.held_by(peer).remove(&id),
        }
    }
}
