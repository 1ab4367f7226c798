//! When a recovered cluster has heard enough of its disks.

use shoal_types::DiskId;

use super::meta_service::MetaService;
use crate::log_store::LogStore;
use crate::raft::Fatal;
use crate::state::Command;

/// So many leases peers have for coming to the new leader: those that did not know of the recovery, too.
const PEERS_COME_LEASES: u64 = 5;
/// Those that came have so many until their stores are open.
const STORES_OPEN_LEASES: u64 = 15;

impl<S: LogStore> MetaService<S> {
    /// As the leader. WHO IS NOT WAITED FOR LEAVES ITS GROUPS, and may have been the best copy: a person has said that the
    /// rest is gone for good, and it is better to be sure of that for some seconds.
    pub(super) fn drive_hearing(&mut self) -> Result<(), Fatal> {
        let Some(state) = self.state().filter(|state| state.inventory().is_open) else {
            return Ok(());
        };
        let now_ms = self.now.boot_ms;
        if !self.is_leader() || now_ms < self.hearing_ended_ms + self.config.retry_ms {
            return Ok(());
        }
        let leases = (now_ms - self.sessions.led_since_ms()) / self.config.lease_ms;
        let may_come = |disk: &DiskId| {
            let owner = state.disks().get(disk).map(|disk| disk.peer);
            let is_there = owner.is_some_and(|peer| !self.sessions.is_over(peer, now_ms));
            leases < PEERS_COME_LEASES || is_there && leases < STORES_OPEN_LEASES
        };
        if state.inventory().unreported.iter().any(may_come) {
            return Ok(());
        }
        self.hearing_ended_ms = now_ms;
        self.propose_own(Command::CloseInventory {})
    }
}
