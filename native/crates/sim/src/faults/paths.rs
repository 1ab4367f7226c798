//! Faults of single paths, of switches and of the links between two sides. They have a schedule of
//! their own, because they must last for seconds to have an effect.

use crate::context::{Context, Cut, Event};

/// Injects one random fault of paths and schedules the next, unless the cluster is healing.
pub fn inject_path_fault(cx: &mut Context) {
    if cx.healing {
        return;
    }
    let plan = cx.plan.paths.expect("only a run with paths schedules their faults");
    let wait_us = cx.rng.below(plan.fault_every_us * 2) + 1;
    cx.schedule(wait_us, Event::PathFault);
    if cx.is_calm() {
        return;
    }
    let (name, cuts) = match cx.leader() {
        Some(leader) if cx.admitted_peers >= 3 && cx.rng.percent(20) => {
            let [one, other] = split_around(leader, cx);
            cx.net.paths.do_relays_refuse = true;
            ("partition around the leader", cuts_between(&one, &other, cx))
        }
        _ => random_cuts(cx),
    };
    let duration_us_max = if cx.rng.percent(25) { 20_000_000 } else { 5_000_000 };
    let duration_us = cx.rng.range(100_000, duration_us_max);
    cx.note(|| format!("fault: {name} for {duration_us} us: {cuts:?}"));
    cx.counts.add_fault(name);
    cx.counts.path_runs = 1;
    cx.net.paths.cuts.extend(&cuts);
    cx.schedule(duration_us, Event::RepairPaths { cuts });
}

pub fn repair_paths(cuts: &[Cut], cx: &mut Context) {
    cx.net.paths.cuts.retain(|cut| !cuts.contains(cut));
    cx.net.paths.do_relays_refuse = false;
}

/// Draws the name and the paths of a fault of one path, port, switch or link.
pub fn random_cuts(cx: &mut Context) -> (&'static str, Vec<Cut>) {
    let peers: Vec<u64> = (0..cx.admitted_peers.max(2)).collect();
    let a = cx.rng.below(peers.len() as u64);
    let b = (a + cx.rng.range(1, peers.len() as u64)) % peers.len() as u64;
    let network = cx.rng.below(cx.net.paths.networks);
    let (name, mut cuts) = match cx.rng.below(4) {
        0 => return ("failed link", cuts_between(&[a], &[b], cx)),
        1 => ("failed path", cuts_between(&[a], &[b], cx)),
        2 => ("failed port", cuts_between(&[a], &peers, cx)),
        _ => ("failed switch", cuts_between(&peers, &peers, cx)),
    };
    cuts.retain(|(.., on)| *on == network);
    (name, cuts)
}

/// Returns all direct paths between two sets of peers, in some cases in one direction only.
pub fn cuts_between(one: &[u64], other: &[u64], cx: &mut Context) -> Vec<Cut> {
    let directions = [0..1, 1..2, 0..2, 0..2][cx.rng.below(4) as usize].clone();
    let mut cuts = Vec::new();
    for (&a, &b) in one.iter().flat_map(|a| other.iter().map(move |b| (a, b))) {
        if a == b {
            continue;
        }
        for network in 0..cx.net.paths.networks {
            cuts.extend(&[(a, b, network), (b, a, network)][directions.clone()]);
        }
    }
    cuts
}

/// Divides the peers other than `bridge`, which must be at least two, into two sides.
pub fn split_around(bridge: u64, cx: &mut Context) -> [Vec<u64>; 2] {
    let mut one: Vec<u64> = (0..cx.admitted_peers).filter(|peer| *peer != bridge).collect();
    let count = one.len() as u64;
    one.rotate_left(cx.rng.below(count) as usize);
    let other = one.split_off(cx.rng.range(1, count) as usize);
    [one, other]
}
