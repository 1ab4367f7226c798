//! Decides when the leader of a recovered cluster stops waiting for disks to report their replicas
//! (rule 32).

use shoal_state::Command;
use shoal_types::DiskId;

use crate::service::leader::Leader;

/// The time, in lease lengths, that peers have to contact the new leader. This includes peers that
/// did not know of the recovery.
const CONTACT_LEASES: u64 = 5;
/// The time, in lease lengths, that the peers which made contact have to open their stores.
pub const STORES_OPEN_LEASES: u64 = 15;

/// The leader's wait for the reports of the disks. Times are on `CLOCK_BOOTTIME`.
#[derive(Debug, Default)]
pub struct InventoryWait {
    /// When the leader last proposed to close the inventory.
    close_proposed_ms: u64,
    /// When the leader last kept the inventory open for a missing disk.
    awaited_missing_ms: u64,
}

impl InventoryWait {
    /// Closes the inventory once no further report is expected. A disk that has not reported is
    /// then evicted, although it may hold the best replica. So the leader waits some seconds, even
    /// though the operator has declared the other peers lost.
    pub fn tick(&mut self, leader: &mut Leader<'_>) {
        let (state, now_ms) = (leader.state, leader.now.boot_ms);
        if !state.inventory().is_open || now_ms < self.close_proposed_ms + leader.config.retry_ms {
            return;
        }
        // After a restore from disks, the operator brings each disk back or removes it.
        if !state.restored().missing.is_empty() {
            self.awaited_missing_ms = now_ms;
            return;
        }
        let since_ms = leader.sessions.led_since_ms().max(self.awaited_missing_ms);
        let leases = (now_ms - since_ms) / leader.config.lease_ms;
        let may_report = |disk: &DiskId| {
            let owner = state.disks().get(disk).map(|disk| disk.peer);
            let is_up = owner.is_some_and(|peer| !leader.is_expired(peer));
            leases < CONTACT_LEASES || is_up && leases < STORES_OPEN_LEASES
        };
        if state.inventory().unreported.iter().any(may_report) {
            return;
        }
        self.close_proposed_ms = now_ms;
        leader.outbox.propose(Command::CloseInventory {});
    }
}
