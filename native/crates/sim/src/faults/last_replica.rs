//! A fault that takes down the disk with the last good replica of a block. When the disk returns,
//! the block must be readable again, even if it was declared lost meanwhile.

use shoal_types::{DiskId, PgId};

use crate::cluster::{Clients, SimCluster};
use crate::context::{Context, Event};
use crate::oracle::publish_view;
use crate::store::image::{BlockKey, Image};

/// Crashes and evicts one of two in-sync members, and corrupts a shared block on the other.
pub fn fault_last_replica_down(cluster: &mut SimCluster, cx: &mut Context) -> bool {
    if cx.disks.values().any(|disk| disk.store.is_damaged() || disk.store.has_lost_blocks()) {
        return false;
    }
    cluster.checks.atlas.set_last_replica_block(None, cx.now_us);
    let pgs = cx.pgs();
    let pg = cx.rng.pick(&pgs).copied().expect("there is a PG");
    let [first, second] = cx.committed.records[&pg].in_sync[..] else { return false };
    let (remaining, departing) = if cx.rng.percent(50) { (first, second) } else { (second, first) };
    if cx.disks[&remaining].member.is_none() || cx.disks[&departing].member.is_none() {
        return false;
    }
    let peer = cx.plan.peer_of(departing);
    cluster.crash_peer(peer, cx);
    let long = cx.rng.percent(40);
    let down = cx.rng.range(200_000, if long { 20_000_000 } else { 2_000_000 });
    cx.schedule(down, Event::Restart { peer });
    let blocks = held_by_both(pg, remaining, departing, &cluster.clients, cx);
    let Some(key) = cx.rng.pick(&blocks).copied() else { return false };
    if !cx.disk(remaining).store.corrupt_block(key) {
        return false;
    }
    cx.note(|| format!("{key:?} is corrupt on {remaining}, and {departing} is down"));
    cluster.checks.atlas.set_last_replica_block(Some(key), cx.now_us);
    let record = cx.committed.records.get_mut(&pg).expect("listed");
    if record.remove(departing, None).is_ok() {
        publish_view(pg, &mut cluster.checks.atlas, cx);
    }
    true
}

/// Returns the blocks that are identical on both disks and have no write in flight.
fn held_by_both(
    pg: PgId,
    one: DiskId,
    other: DiskId,
    clients: &Clients,
    cx: &Context,
) -> Vec<BlockKey> {
    let images = cx.disks[&one].store.durable().zip(cx.disks[&other].store.durable());
    let Some((one, other)) = images else { return Vec::new() };
    let same = |key: &BlockKey| {
        let held =
            |image: &Image| image.blocks.get(key).map(|entry| (entry.version, entry.state.clone()));
        held(one) == held(other)
    };
    let is_idle = |key: &BlockKey| clients.has_no_pending_write(cx.plan.volume_of(key.1), key.2);
    let keys = one.blocks.keys().filter(|key| key.0 == pg && one.holds_data(key));
    keys.filter(|key| same(key) && is_idle(key)).copied().collect()
}
