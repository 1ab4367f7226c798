//! Decides when a sweep gives up a block that no replica can read (`docs/internals/snapshots.md`,
//! rule S19). A read error can be transient, so the block must fail again after a timeout. The sweep
//! holds no lock meanwhile.

use std::collections::BTreeMap;

use shoal_types::{BlockState, mutant};

use super::runs::is_lost;
use crate::head::sub_request::UNREADABLE_TIMEOUT_US;

/// The blocks that were unreadable when their unit was last read, by the unit's first block.
#[derive(Clone, Debug, Default)]
pub(super) struct Suspects(BTreeMap<u64, Suspect>);

#[derive(Clone, Debug)]
struct Suspect {
    since_us: u64,
    /// The offsets of the unreadable blocks from the first block of the unit, in ascending order.
    positions: Vec<usize>,
}

impl Suspects {
    pub(super) fn retain(&mut self, is_kept: impl Fn(&u64) -> bool) {
        self.0.retain(|unit, _| is_kept(unit));
    }

    pub(super) fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Records which of the blocks that a sweep has read from one unit are unreadable. Returns
    /// whether the sweep may copy the unit, which is so once every such block has been unreadable
    /// for the whole timeout.
    pub(super) fn may_copy(&mut self, unit: u64, blocks: &[BlockState], now_us: u64) -> bool {
        mutant!(BlockGivenUpAtOnce => return true);
        let positions: Vec<usize> = (0..blocks.len()).filter(|at| is_lost(&blocks[*at])).collect();
        if positions.is_empty() {
            self.0.remove(&unit);
            return true;
        }
        let is_known =
            |old: &&Suspect| positions.iter().all(|at| old.positions.binary_search(at).is_ok());
        let since_us = self.0.get(&unit).filter(is_known).map_or(now_us, |old| old.since_us);
        self.0.insert(unit, Suspect { since_us, positions });
        now_us >= since_us + UNREADABLE_TIMEOUT_US
    }
}
