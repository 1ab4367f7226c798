//! Retries the repairs that have failed because no good replica was within reach.
//!
//! A repair is retried when its outcome may have changed: after a connection to another disk has been
//! made, or after a new view of its PG. There is no timer, because each attempt makes another disk
//! read the block, which can take seconds if it is corrupt there too.

use std::collections::BTreeSet;

use shoal_engine::member::{MemberEvent, RepairOutcome};
use shoal_store::BadBlock;

/// The most blocks that are remembered. Further ones are left to the next scrub or read.
const UNREPAIRED_MAX: usize = 4096;

/// The unrepaired blocks of one store. They are retried one at a time.
#[derive(Default)]
pub(super) struct RepairRetries {
    unrepaired: BTreeSet<BadBlock>,
    /// The unrepaired blocks whose repair may succeed now.
    due: BTreeSet<BadBlock>,
    running: Option<BadBlock>,
}

impl RepairRetries {
    /// Schedules the repairs to which `event` may have brought a good replica.
    pub fn note(&mut self, event: &MemberEvent) {
        match event {
            MemberEvent::Connected { .. } => self.due.clone_from(&self.unrepaired),
            MemberEvent::View(view) => {
                self.due.extend(self.unrepaired.iter().filter(|block| block.pg == view.pg));
            }
            _ => {}
        }
    }

    /// Returns the block whose repair is to be retried now, if there is one.
    pub fn start_next(&mut self) -> Option<BadBlock> {
        if self.running.is_some() {
            return None;
        }
        self.running = self.due.pop_first();
        self.running
    }

    /// Records the outcome of any repair. Returns whether it was a retry that has failed. That is no
    /// evidence of a corrupt block, because a client may have overwritten or discarded it meanwhile.
    pub fn on_repair_ended(&mut self, block: BadBlock, outcome: RepairOutcome) -> bool {
        let is_retry = self.running.take_if(|running| *running == block).is_some();
        if outcome == RepairOutcome::Repaired {
            self.unrepaired.remove(&block);
            self.due.remove(&block);
            return false;
        }
        if self.unrepaired.len() < UNREPAIRED_MAX {
            self.unrepaired.insert(block);
        }
        is_retry
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::{DiskId, LayerId, PgId};

    use super::*;

    const CONNECTED: MemberEvent = MemberEvent::Connected { disk: DiskId(2) };

    fn at(block: u64) -> BadBlock {
        BadBlock { pg: PgId::new(1, 0), layer: LayerId(1), block }
    }

    #[test]
    fn each_new_connection_causes_one_retry_until_the_block_is_repaired() {
        let mut retries = RepairRetries::default();
        assert!(!retries.on_repair_ended(at(1), RepairOutcome::Postponed));
        assert!(!retries.on_repair_ended(at(2), RepairOutcome::Lost));
        assert_eq!(retries.start_next(), None);

        retries.note(&CONNECTED);
        assert_eq!(retries.start_next(), Some(at(1)));
        assert_eq!(retries.start_next(), None, "one at a time");
        assert!(!retries.on_repair_ended(at(1), RepairOutcome::Repaired));
        assert_eq!(retries.start_next(), Some(at(2)));
        assert!(retries.on_repair_ended(at(2), RepairOutcome::Lost));
        assert_eq!(retries.start_next(), None);

        retries.note(&CONNECTED);
        assert_eq!(retries.start_next(), Some(at(2)));
    }

    #[test]
    fn a_connection_during_a_retry_causes_another_one() {
        let mut retries = RepairRetries::default();
        retries.on_repair_ended(at(1), RepairOutcome::Postponed);
        retries.note(&CONNECTED);
        assert_eq!(retries.start_next(), Some(at(1)));
        retries.note(&CONNECTED);
        retries.on_repair_ended(at(1), RepairOutcome::Postponed);
        assert_eq!(retries.start_next(), Some(at(1)));
    }
}
