//! Decides when the leader of a recovered cluster stops waiting for disks to report their replicas
//! (rule 32).

use shoal_types::DiskId;

use crate::log_store::LogStore;
use crate::raft::Fatal;
use crate::service::MetaService;
use crate::state::Command;

/// The time, in lease lengths, that peers have to contact the new leader. This includes peers that
/// did not know of the recovery.
const CONTACT_LEASES: u64 = 5;
/// The time, in lease lengths, that the peers which made contact have to open their stores.
const STORES_OPEN_LEASES: u64 = 15;

impl<S: LogStore> MetaService<S> {
    /// Closes the inventory once no further report is expected. A disk that has not reported is
    /// then evicted, although it may hold the best replica. So the leader waits some seconds, even
    /// though the operator has declared the other peers lost.
    pub(in crate::service) fn drive_inventory(&mut self) -> Result<(), Fatal> {
        let Some(state) = self.state().filter(|state| state.inventory().is_open) else {
            return Ok(());
        };
        let now_ms = self.now.boot_ms;
        if !self.is_leader() || now_ms < self.recovery.close_proposed_ms + self.config.retry_ms {
            return Ok(());
        }
        // Nothing has been served yet, so the operator can still adopt the newer state without a loss.
        if state.review().is_some_and(|review| !review.newer.is_empty()) {
            self.recovery.awaited_newer_ms = now_ms;
            return Ok(());
        }
        let since_ms = self.sessions.led_since_ms().max(self.recovery.awaited_newer_ms);
        let leases = (now_ms - since_ms) / self.config.lease_ms;
        let may_report = |disk: &DiskId| {
            let owner = state.disks().get(disk).map(|disk| disk.peer);
            let is_up = owner.is_some_and(|peer| !self.sessions.is_expired(peer, now_ms));
            leases < CONTACT_LEASES || is_up && leases < STORES_OPEN_LEASES
        };
        if state.inventory().unreported.iter().any(may_report) {
            return Ok(());
        }
        self.recovery.close_proposed_ms = now_ms;
        self.propose_own(Command::CloseInventory {})
    }
}
