//! The last good copy of a block is with a disk that is away, and comes back: then the block must be readable
//! again, whatever was decided about it meanwhile.

use shoal_types::{DiskId, PgId, VolumeId};

use super::atlas::EXCUSED_US;
use crate::check::value::SECTORS;
use crate::cluster::SimCluster;
use crate::cluster::event::Event;
use crate::store::image::Key;

impl SimCluster {
    /// One of the two copies in sync leaves, and a block that both have goes bad at the other one.
    pub fn fault_last_copy_away(&mut self) -> bool {
        if self.disks.values().any(|disk| disk.store.is_damaged() || disk.store.lacks_bytes()) {
            return false;
        }
        if self.away.take().is_some() {
            self.damage_until_us = self.now_us + EXCUSED_US;
        }
        let pgs = self.pgs();
        let pg = self.rng.pick(&pgs).copied().expect("there is a PG");
        let [first, second] = self.cluster.records[&pg].in_sync[..] else { return false };
        let (stays, leaves) = if self.rng.percent(50) { (first, second) } else { (second, first) };
        if self.disks[&stays].member.is_none() || self.disks[&leaves].member.is_none() {
            return false;
        }
        let peer = self.plan.peer_of(leaves);
        self.crash_peer(peer);
        let long = self.rng.percent(40);
        let down = self.rng.range(200_000, if long { 20_000_000 } else { 2_000_000 });
        self.at(down, Event::Restart { peer });
        let blocks = self.held_by_both(pg, stays, leaves);
        let Some(key) = self.rng.pick(&blocks).copied() else { return false };
        if !self.disk(stays).store.rot_at(key) {
            return false;
        }
        self.note(|| format!("{key:?} is bad at {stays}, and {leaves} is away"));
        self.away = Some(key);
        let record = self.cluster.records.get_mut(&pg).expect("listed");
        if record.remove(leaves, None).is_ok() {
            self.changed(pg);
        }
        true
    }

    /// The same write, and no other one on its way.
    fn held_by_both(&self, pg: PgId, one: DiskId, other: DiskId) -> Vec<Key> {
        let images = self.disks[&one].store.durable().zip(self.disks[&other].store.durable());
        let Some((one, other)) = images else { return Vec::new() };
        let same = |key: &Key| {
            let held = |image: &crate::store::image::Image| {
                image.blocks.get(key).map(|entry| (entry.version, entry.state.clone()))
            };
            held(one) == held(other)
        };
        let rests = |key: &Key| self.clients.leave_alone(self.plan.volume_of(key.1), key.2);
        let keys = one.blocks.keys().filter(|key| key.0 == pg && one.holds_data(key));
        keys.filter(|key| same(key) && rests(key)).copied().collect()
    }

    /// Clients write nothing over it: a write that reaches the good copy alone, and no other, would be the end of
    /// both.
    pub fn is_spared(&self, volume: VolumeId, from: u64, count: u64) -> bool {
        self.away.is_some_and(|(_, layer, block)| {
            self.plan.volume_of(layer) == volume
                && from < (block + 1) * SECTORS
                && block * SECTORS < from + count
        })
    }
}
