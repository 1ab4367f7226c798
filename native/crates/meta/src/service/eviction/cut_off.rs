//! Reports a peer that cannot reach a disk which other peers do reach (decision 0011). Only the
//! leader knows of it, so the leader records in the cluster state when the condition begins and
//! when it ends.

use shoal_types::{PeerId, PolicyId};

use super::policies_on;
use crate::log_store::LogStore;
use crate::raft::Fatal;
use crate::service::MetaService;
use crate::state::Command;

/// The interval between checks. It is long enough for a proposed change to be applied.
const CHECK_INTERVAL_MS: u64 = 1_000;

impl<S: LogStore> MetaService<S> {
    /// Returns whether `peer` is cut off from a disk that the volumes of `policy` need. Only the
    /// leader knows.
    pub(in crate::service) fn is_cut_off(&self, peer: PeerId, policy: PolicyId) -> bool {
        let Some(state) = self.state() else { return false };
        let mut links = self.eviction.reports.cut_off().filter(|(from, _)| *from == peer);
        links.any(|(_, disk)| policies_on(state, disk).any(|one| one == policy))
    }

    /// Proposes changes until the recorded cut-offs match the current reports. This also covers
    /// the records of earlier leaders.
    pub(in crate::service) fn drive_cut_off(&mut self) -> Result<(), Fatal> {
        let now_ms = self.now.boot_ms;
        // A new leader has not received the reports yet.
        if !self.is_leader()
            || now_ms < self.eviction.next_cut_off_check_ms
            || self.sessions.is_settling(now_ms)
        {
            return Ok(());
        }
        self.eviction.next_cut_off_check_ms = now_ms + CHECK_INTERVAL_MS;
        let state = self.state().expect("a leader has a state");
        let recorded = &state.faults().cut_offs;
        let reports = &self.eviction.reports;
        let mut commands = Vec::new();
        for (peer, disk) in reports.cut_off() {
            if !recorded.contains(&(peer, disk)) {
                commands.push(Command::SetCutOff { peer, disk, is_cut_off: true });
            }
        }
        for &(peer, disk) in recorded {
            if !reports.is_reported_by(peer, disk) {
                commands.push(Command::SetCutOff { peer, disk, is_cut_off: false });
            }
        }
        commands.into_iter().try_for_each(|command| self.propose_own(command))
    }
}
