//! Runs Raft under message loss, delay, reordering and duplication, crashes with torn writes,
//! isolation and membership changes. Peers must not diverge, applied results must not be lost, and
//! equal seeds must give equal traces.

use shoal_state::fixture::seeds;
use shoal_state::{Command, ConfChange, fixture};
use shoal_types::PeerId;

use super::cluster::{Faults, TestCluster};

struct RunStats {
    trace: u64,
    applied: usize,
    crashes: u32,
    rebuilt: u64,
}

fn run(seed: u64) -> RunStats {
    let mut cluster = TestCluster::new(seed, 4);
    cluster.add_voter(2);
    cluster.add_voter(3);
    cluster.faults = Faults {
        loss: cluster.random.below(25),
        duplicate: cluster.random.below(20),
        delay: cluster.random.below(6),
    };
    cluster.batches = seed % 2 == 1;
    let mut crashes = 0;
    for step in 0..500 {
        fault(&mut cluster, &mut crashes);
        if let Some(leader) = cluster.leader()
            && cluster.random.percent(60)
        {
            let command = command(&mut cluster, step);
            cluster.propose_on(leader, command);
        }
        if cluster.random.percent(3) {
            member_change(&mut cluster);
        }
        cluster.tick();
    }
    cluster.heal_and_compare();
    assert_eq!(cluster.rollbacks_seen, 0, "no log was rolled back (seed {seed})");
    let rebuilt = cluster.nodes.values().map(|node| node.incidents().0).sum();
    RunStats { trace: cluster.trace, applied: cluster.history.len(), crashes, rebuilt }
}

fn command(cluster: &mut TestCluster, step: u64) -> Command {
    match cluster.random.below(4) {
        0 => Command::AddDisk { disk: fixture::new_disk(1, step) },
        1 => Command::CreatePolicy {
            policy: fixture::new_policy(&format!("p{}", cluster.random.below(50)), 2, 8),
        },
        _ => Command::RecordEvent {
            severity: shoal_state::Severity::Info,
            code: "chaos".into(),
            message: "x".repeat(cluster.random.below(400) as usize),
            subject: format!("step {step}"),
        },
    }
}

fn fault(cluster: &mut TestCluster, crashes: &mut u32) {
    let id = 1 + cluster.random.below(4);
    match cluster.random.below(100) {
        0..=2 if cluster.nodes.len() > 2 && cluster.nodes.contains_key(&id) => {
            if cluster.random.percent(30) {
                let operations = cluster.random.below(3);
                cluster.dirs[&id].fail_after(operations);
                // The crash below happens before any write can hit the injected failure.
            }
            cluster.crash(id);
            *crashes += 1;
        }
        3..=7 if !cluster.nodes.contains_key(&id) => cluster.start(id),
        8 => cluster.isolated = vec![id],
        9..=11 => cluster.isolated.clear(),
        _ => {}
    }
}

/// Adds or removes peer 4. The other voters stay, so that they always form a majority.
fn member_change(cluster: &mut TestCluster) {
    let peer = PeerId(4);
    let change = match cluster.random.below(3) {
        0 => ConfChange::AddLearner { peer },
        1 => ConfChange::AddVoter { peer },
        _ => ConfChange::Remove { peer },
    };
    cluster.change(change);
}

#[test]
fn no_seed_diverges() {
    let mut applied = 0;
    let mut crashes = 0;
    let mut rebuilt = 0;
    let seeds = seeds(150);
    let count = seeds.end - seeds.start;
    let few = seeds.end - seeds.start < 150;
    for seed in seeds {
        let stats = run(seed);
        applied += stats.applied;
        crashes += stats.crashes;
        rebuilt += stats.rebuilt;
    }
    let is_thorough = applied > 15_000 && crashes > 500;
    assert!(is_thorough || few, "{count} seeds: {applied} applied, {crashes} crashes");
    println!("{count} seeds, {applied} applied, {crashes} crashes");
    assert_eq!(rebuilt, 0, "correct peers must never make the library panic");
}

#[test]
fn equal_seeds_give_equal_traces() {
    for seed in [5, 17] {
        assert_eq!(run(seed).trace, run(seed).trace);
    }
    assert_ne!(run(5).trace, run(17).trace);
}
