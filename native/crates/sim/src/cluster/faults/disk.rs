//! Disk and clock faults. A disk corrupts or loses data only while each of its PGs has another
//! healthy in-sync member, which `atlas` decides.

use shoal_types::DiskId;

use crate::cluster::SimCluster;
use crate::cluster::event::{Event, ToCluster};
use crate::store::DiskFault;

/// Time after which a peer reports its stalled disk.
const STALL_TIMEOUT_US: u64 = 1_500_000;
/// Backoff before a disk may rejoin after its stall has ended.
const STALL_BACKOFF_US: u64 = 3_000_000;

impl SimCluster {
    pub fn fault_disk_io(&mut self, fault: DiskFault) -> bool {
        let disk = self.random_disk();
        let corrupts = fault != DiskFault::WriteError;
        if self.disks[&disk].member.is_none() || (corrupts && !self.may_damage(disk)) {
            return false;
        }
        let store = &mut self.disks.get_mut(&disk).expect("every peer has its disk").store;
        store.arm(fault, &mut self.rng);
        true
    }

    pub fn fault_slow_disk(&mut self) -> bool {
        let until = self.now_us + self.rng.range(100_000, 10_000_000);
        let disk = self.random_disk();
        self.disk(disk).slow_until_us = until;
        true
    }

    pub fn fault_stalled_disk(&mut self) -> bool {
        let max = if self.rng.percent(30) { 30_000_000 } else { 3_000_000 };
        let until = self.now_us + self.rng.range(200_000, max);
        let id = self.random_disk();
        self.disk(id).stalled_until_us = until;
        let boot_id = self.disk(id).boot_id;
        self.schedule(STALL_TIMEOUT_US, Event::StallCheck { disk: id, boot_id });
        true
    }

    /// Reports a disk that is still stalled (docs/internals/protocol.md, "Disks that fail").
    pub fn check_stall(&mut self, id: DiskId, boot_id: u64) {
        let disk = self.disk(id);
        let until = disk.stalled_until_us;
        if disk.boot_id != boot_id || until <= self.now_us {
            return;
        }
        let for_us = until - self.now_us + STALL_BACKOFF_US;
        self.send_to_cluster(self.plan.peer_of(id), ToCluster::DiskOut { disk: id, for_us });
        self.schedule(STALL_TIMEOUT_US, Event::StallCheck { disk: id, boot_id });
    }

    pub fn fault_wipe(&mut self) -> bool {
        let Some((peer, id)) = self.pick_disk_to_replace() else { return false };
        self.crash_and_save_content(peer, id);
        self.disk(id).store.wipe();
        true
    }

    /// Rolls a disk back to an older image, or saves an image for a later call.
    pub fn fault_old_image(&mut self) -> bool {
        let Some((peer, id)) = self.pick_disk_to_replace() else { return false };
        let known = self.committed.positions[&id];
        let disk = self.disk(id);
        let Some((old_image, position)) = disk.old_image.take() else {
            disk.old_image = Some((disk.store.snapshot(), disk.store.position()));
            return false;
        };
        // A rollback within one run would go undetected, because only starts are announced.
        if position >= known {
            disk.old_image = Some((old_image, position));
            return false;
        }
        self.crash_and_save_content(peer, id);
        self.disk(id).store.restore(old_image);
        true
    }

    fn pick_disk_to_replace(&mut self) -> Option<(u64, DiskId)> {
        let id = self.random_disk();
        let peer = self.plan.peer_of(id);
        let is_up = self.peers[peer as usize].alive && self.disks[&id].member.is_some();
        (is_up && self.may_lose(id)).then_some((peer, id))
    }

    /// Crashes the peer and saves the disk's content, which is restored if the disk turns out to be
    /// needed.
    fn crash_and_save_content(&mut self, peer: u64, id: DiskId) {
        self.crash_peer(peer);
        let disk = self.disk(id);
        disk.original = Some(disk.store.snapshot());
        let down = self.rng.range(1_000, 500_000);
        self.schedule(down, Event::Restart { peer });
    }

    /// Replaces a disk that the cluster knows to be down with a blank one. If there is no such
    /// disk, it crashes a peer for a long time to create one.
    pub fn fault_dead_disk(&mut self) -> bool {
        let dead: Vec<DiskId> = self.disks.keys().copied().filter(|d| self.may_die(*d)).collect();
        if let Some(id) = self.rng.pick(&dead).copied() {
            self.note(|| format!("{id} is dead"));
            let disk = self.disk(id);
            disk.is_dead = true;
            disk.original = None;
            disk.old_image = None;
            disk.store.wipe();
            return true;
        }
        let peer = self.random_peer();
        if !self.peers[peer as usize].alive {
            return false;
        }
        self.crash_peer(peer);
        let down = self.rng.range(3_000_000, 15_000_000);
        self.schedule(down, Event::Restart { peer });
        true
    }

    fn may_die(&self, disk: DiskId) -> bool {
        let state = &self.disks[&disk];
        let is_up = self.peers[self.plan.peer_of(disk) as usize].alive;
        !is_up && !state.is_content_replaced() && self.is_known_down(disk) && self.may_damage(disk)
    }

    pub fn fault_swapped_disks(&mut self) -> bool {
        let a = self.random_disk();
        let b = self.random_disk();
        let is_up = |d: DiskId| {
            self.peers[self.plan.peer_of(d) as usize].alive && self.disks[&d].member.is_some()
        };
        if a == b || !is_up(a) || !is_up(b) {
            return false;
        }
        for peer in self.peers_of(a, b) {
            self.crash_peer(peer);
            let down = self.rng.range(1_000, 300_000);
            self.schedule(down, Event::Restart { peer });
        }
        self.swap_stores(a, b);
        let duration_us = self.rng.range(300_000, 3_000_000);
        self.schedule(duration_us, Event::SwapBack { a, b });
        true
    }

    fn peers_of(&self, a: DiskId, b: DiskId) -> Vec<u64> {
        let mut peers = vec![self.plan.peer_of(a), self.plan.peer_of(b)];
        peers.dedup();
        peers
    }

    /// Reverts a swap, and restarts each peer with its own disk.
    pub fn swap_back(&mut self, a: DiskId, b: DiskId) {
        let peers = self.peers_of(a, b);
        for peer in &peers {
            if self.peers[*peer as usize].alive {
                self.crash_peer(*peer);
            }
        }
        self.swap_stores(a, b);
        for pg in self.pgs() {
            self.keep_a_good_replica(pg);
        }
        for peer in peers {
            self.schedule(1_000, Event::Restart { peer });
        }
    }

    fn swap_stores(&mut self, a: DiskId, b: DiskId) {
        let mut first = self.disks.remove(&a).expect("every peer has its disks");
        let second = self.disk(b);
        std::mem::swap(&mut first.store, &mut second.store);
        first.swapped = !first.swapped;
        second.swapped = !second.swapped;
        self.disks.insert(a, first);
    }

    pub fn fault_clock_jump(&mut self) -> bool {
        let now_us = self.now_us;
        let by_us = self.rng.range(1_000, 5_000_000);
        let peer = self.random_peer();
        self.peers[peer as usize].clock.jump(now_us, by_us);
        true
    }

    pub fn fault_clock_stop(&mut self) -> bool {
        let now_us = self.now_us;
        let for_us = self.rng.range(50_000, 5_000_000);
        let peer = self.random_peer();
        self.peers[peer as usize].clock.stop(now_us, for_us);
        true
    }
}
