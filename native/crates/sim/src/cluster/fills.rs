//! The requests with which restores fill volumes, as far as the heads' ports handle them.

use std::collections::BTreeMap;

use shoal_engine::head::HeadCommand;

/// Marks the IDs of the restores' requests.
const FILL_ID_BIT: u64 = 1 << 60;

/// Whether each request has succeeded, once it is answered, by its ID.
#[derive(Default)]
pub struct FillRequests(BTreeMap<u64, Option<bool>>);

impl FillRequests {
    /// Returns the ID for a new request.
    pub fn begin(&mut self) -> u64 {
        let op_id = FILL_ID_BIT | self.0.len() as u64;
        self.0.insert(op_id, None);
        op_id
    }

    /// Returns whether a request has succeeded, unless it is unanswered.
    pub fn outcome(&self, op_id: u64) -> Option<bool> {
        self.0[&op_id]
    }

    /// Records the outcome if `command` completes the request of a restore, and returns whether it does.
    pub(super) fn complete(&mut self, command: &HeadCommand) -> bool {
        let HeadCommand::Complete { op_id, result, .. } = command else { return false };
        self.0.get_mut(op_id).map(|outcome| *outcome = Some(result.is_ok())).is_some()
    }
}
