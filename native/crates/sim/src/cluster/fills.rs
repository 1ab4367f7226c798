//! The requests with which restores fill volumes, as far as the heads' ports handle them.

use shoal_engine::head::HeadCommand;

use super::SimCluster;

/// Marks the IDs of the restores' requests.
const FILL_ID_BIT: u64 = 1 << 60;

impl SimCluster {
    /// Returns the ID for a request of a restore, under which `fills` will have its outcome.
    pub fn expect_fill(&mut self) -> u64 {
        let op_id = FILL_ID_BIT | self.fills.len() as u64;
        self.fills.insert(op_id, None);
        op_id
    }

    /// Records the outcome if `command` completes the request of a restore, and returns whether it does.
    pub(super) fn complete_fill(&mut self, command: &HeadCommand) -> bool {
        let HeadCommand::Complete { op_id, result, .. } = command else { return false };
        self.fills.get_mut(op_id).map(|outcome| *outcome = Some(result.is_ok())).is_some()
    }
}
