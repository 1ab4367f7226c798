//! The operator's side of a forced takeover. While a head's peer is partitioned, the operator keeps
//! attaching its volume elsewhere and evicting its replicas. `fault_forced_takeover` starts this.

use shoal_types::DiskId;

use super::commands::eviction;
use super::{attach, observe_volume};
use crate::cluster::SimCluster;
use crate::context::{Context, ForcedTakeover, number_of};

/// Time for which the takeover still affects clients and messages after the partition ends.
const AFTERMATH_US: u64 = 2_000_000;
/// Probability, in percent, that the operator acts in a pass.
const ACTION_PERCENT: u64 = 40;

pub fn pursue_forced_takeover(cluster: &mut SimCluster, cx: &mut Context) {
    if cx.healing {
        cx.net.forced_takeover = None;
    }
    let now_us = cx.now_us;
    let Some(forced_takeover) = cx.net.forced_takeover.clone() else { return };
    if forced_takeover.until_us + AFTERMATH_US < now_us {
        cx.net.forced_takeover = None;
    }
    if forced_takeover.until_us < now_us || !cx.rng.percent(ACTION_PERCENT) {
        return;
    }
    let side = &forced_takeover.side;
    let others = (0..cx.plan.peers).filter(|p| !side.contains(p));
    let others: Vec<u64> = others.filter(|p| cx.peers[*p].alive).collect();
    let Some(by) = cx.rng.pick(&others).copied() else { return };
    take_from(&forced_takeover, by, cluster, cx);
    evict_replicas(&forced_takeover, by, cluster, cx);
}

fn take_from(
    forced_takeover: &ForcedTakeover,
    by: u64,
    cluster: &mut SimCluster,
    cx: &mut Context,
) {
    let held = observe_volume(forced_takeover.volume, cx).and_then(|status| status.attachment);
    let held = held.filter(|held| forced_takeover.side.contains(&number_of(held.peer)));
    if let Some(held) = held {
        attach(forced_takeover.volume, by, Some(held.generation), cluster, cx);
    }
}

fn evict_replicas(
    forced_takeover: &ForcedTakeover,
    by: u64,
    cluster: &mut SimCluster,
    cx: &mut Context,
) {
    for pg in cx.pgs() {
        let record = &cx.committed.records[&pg];
        let epoch = record.epoch;
        let cut = |disk: &&DiskId| forced_takeover.side.contains(&cx.plan.peer_of(**disk));
        let disk = record.in_sync.iter().find(cut).copied();
        if let Some(disk) = disk
            && record.in_sync.len() > 1
        {
            cluster.propose(by, eviction(disk, pg, epoch), cx);
        }
    }
}
