//! Faults of message delivery: clogged links, and heads that are cut off behind one.

use crate::cluster::Connections;
use crate::context::{Context, Event};

pub fn fault_clogged_link(cx: &mut Context) -> bool {
    let sides = cx.plan.peers + 1;
    let from = cx.rng.below(sides);
    let to = cx.rng.below(sides);
    let until = cx.now_us + cx.rng.range(500_000, 4_000_000);
    let extra = cx.rng.range(100_000, 2_000_000);
    cx.net.clog(from, to, until, extra);
    from != to
}

/// Delays the oracle's messages to a head's peer, and then blocks all other links of that peer.
pub fn fault_cut_off(cx: &mut Context) -> bool {
    let heads: Vec<u64> = cx.heads.values().map(|h| h.peer).collect();
    let Some(peer) = cx.rng.pick(&heads).copied() else { return false };
    let lease_us = cx.plan.lease_ms * 1000;
    let late = lease_us + cx.rng.range(lease_us / 2, lease_us * 3);
    let voters = cx.net.voters;
    cx.net.clog(voters, peer, cx.now_us + late, late);
    let soon = cx.rng.range(1_000, lease_us);
    cx.schedule(soon, Event::CutOff { peer, for_us: late * 2 });
    true
}

pub fn cut_off(peer: u64, for_us: u64, connections: &mut Connections, cx: &mut Context) {
    if cx.is_calm() {
        return;
    }
    let voters = cx.net.voters;
    for other in (0..=voters).filter(|p| *p != peer) {
        for (from, to) in [(peer, other), (other, peer)] {
            if from != voters {
                cx.cut(from, to, for_us);
            }
        }
    }
    connections.time_out_all(50_000, 400_000, cx);
}
