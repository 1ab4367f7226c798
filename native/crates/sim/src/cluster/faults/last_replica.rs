//! A fault that takes down the disk with the last good replica of a block. When the disk returns,
//! the block must be readable again, even if it was declared lost meanwhile.

use shoal_types::{DiskId, PgId, VolumeId};

use super::atlas::EIO_GRACE_US;
use crate::check::value::SECTORS;
use crate::cluster::SimCluster;
use crate::cluster::event::Event;
use crate::store::image::BlockKey;

impl SimCluster {
    /// Crashes and evicts one of two in-sync members, and corrupts a shared block on the other.
    pub fn fault_last_replica_down(&mut self) -> bool {
        if self.disks.values().any(|disk| disk.store.is_damaged() || disk.store.has_lost_blocks()) {
            return false;
        }
        if self.last_replica_block.take().is_some() {
            self.eio_allowed_until_us = self.now_us + EIO_GRACE_US;
        }
        let pgs = self.pgs();
        let pg = self.rng.pick(&pgs).copied().expect("there is a PG");
        let [first, second] = self.committed.records[&pg].in_sync[..] else { return false };
        let (remaining, departing) =
            if self.rng.percent(50) { (first, second) } else { (second, first) };
        if self.disks[&remaining].member.is_none() || self.disks[&departing].member.is_none() {
            return false;
        }
        let peer = self.plan.peer_of(departing);
        self.crash_peer(peer);
        let long = self.rng.percent(40);
        let down = self.rng.range(200_000, if long { 20_000_000 } else { 2_000_000 });
        self.schedule(down, Event::Restart { peer });
        let blocks = self.held_by_both(pg, remaining, departing);
        let Some(key) = self.rng.pick(&blocks).copied() else { return false };
        if !self.disk(remaining).store.corrupt_block(key) {
            return false;
        }
        self.note(|| format!("{key:?} is corrupt on {remaining}, and {departing} is down"));
        self.last_replica_block = Some(key);
        let record = self.committed.records.get_mut(&pg).expect("listed");
        if record.remove(departing, None).is_ok() {
            self.publish_view(pg);
        }
        true
    }

    /// Returns the blocks that are identical on both disks and have no write in flight.
    fn held_by_both(&self, pg: PgId, one: DiskId, other: DiskId) -> Vec<BlockKey> {
        let images = self.disks[&one].store.durable().zip(self.disks[&other].store.durable());
        let Some((one, other)) = images else { return Vec::new() };
        let same = |key: &BlockKey| {
            let held = |image: &crate::store::image::Image| {
                image.blocks.get(key).map(|entry| (entry.version, entry.state.clone()))
            };
            held(one) == held(other)
        };
        let is_idle =
            |key: &BlockKey| self.clients.has_no_pending_write(self.plan.volume_of(key.1), key.2);
        let keys = one.blocks.keys().filter(|key| key.0 == pg && one.holds_data(key));
        keys.filter(|key| same(key) && is_idle(key)).copied().collect()
    }

    /// Returns whether the sectors overlap the affected block, which clients must not write. A
    /// write that reached only the good replica would destroy the last good data.
    pub fn is_write_protected(&self, volume: VolumeId, from: u64, count: u64) -> bool {
        self.last_replica_block.is_some_and(|(_, layer, block)| {
            self.plan.volume_of(layer) == volume
                && from < (block + 1) * SECTORS
                && block * SECTORS < from + count
        })
    }
}
