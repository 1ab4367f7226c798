//! Orderly release (rule 28): no new requests, what is in flight ends, then the head is over.

use super::Head;
use super::api::{ClientError, HeadCommand, HeadPhase};

impl Head {
    /// Starts an orderly release (rule 28).
    pub(super) fn on_close(&mut self, deadline_us: u64) {
        self.phase = HeadPhase::Closing;
        self.close_deadline_us = deadline_us;
    }

    /// Completes the release once no request is in flight or the deadline has passed.
    ///
    /// Reads must stop before `Released` is emitted, because the cluster may then start the next
    /// head without waiting for the lease to expire.
    pub(super) fn finish_closing(&mut self) {
        if self.phase != HeadPhase::Closing {
            return;
        }
        let is_past_deadline = self.now_us >= self.close_deadline_us;
        if self.ops.len() > 0 && !is_past_deadline {
            return;
        }
        if self.is_granted() {
            self.settle(true);
        }
        self.phase = HeadPhase::Released;
        self.fail_everything(ClientError::Closed);
        self.out.push(HeadCommand::Released);
    }
}
