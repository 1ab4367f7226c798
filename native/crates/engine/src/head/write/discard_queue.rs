//! Runs the large discard sub-requests of each PG one at a time.
//!
//! A store executes requests in order and has to visit every discarded block. A request queued
//! behind all parts of a huge discard would wait for seconds.

use std::collections::VecDeque;

use shoal_types::geometry::MESSAGE_BLOCKS_MAX;

use crate::common::{FastMap, Key};
use crate::head::context::{Context, PgRef};
use crate::head::sub_request::{Owner, SubRequest, Work};

/// A discard bypasses the queue if it is smaller than both an extent divided by this number and half
/// a message.
const SMALL_DISCARD_DIVISOR: u64 = 8;

#[derive(Clone, Debug, Default)]
pub(super) struct DiscardQueue {
    /// For each PG, the running sub-request and those that wait behind it.
    queues: FastMap<PgRef, (Key, VecDeque<Key>)>,
}

impl DiscardQueue {
    /// Returns whether a write may start now. Otherwise it is a large discard, and has been queued.
    pub(super) fn admit(&mut self, sub: &SubRequest, cx: &Context) -> bool {
        if !is_large_discard(sub, cx) {
            return true;
        }
        let (running, behind) = self.queues.entry(sub.pg).or_insert((sub.key, VecDeque::new()));
        if *running != sub.key {
            behind.push_back(sub.key);
        }
        *running == sub.key
    }

    /// Empties the queues, and returns the sub-requests that have waited, in a fixed order.
    pub(super) fn take_waiting(&mut self) -> Vec<Key> {
        let mut waiting: Vec<Key> =
            self.queues.drain().flat_map(|(_, (_, behind))| behind).collect();
        waiting.sort_unstable();
        waiting
    }

    /// Registers the end of a sub-request. If it was the running discard, returns the next one.
    pub(super) fn end(&mut self, sub: &SubRequest) -> Option<Key> {
        let (running, behind) =
            self.queues.get_mut(&sub.pg).filter(|(running, _)| *running == sub.key)?;
        let next = behind.pop_front();
        match next {
            Some(next) => *running = next,
            None => drop(self.queues.remove(&sub.pg)),
        }
        next
    }
}

fn is_large_discard(sub: &SubRequest, cx: &Context) -> bool {
    let is_discard = matches!((&sub.work, sub.owner), (Work::Write(_), Owner::Op { .. }));
    let share = cx.extents.blocks_per_extent() / SMALL_DISCARD_DIVISOR;
    is_discard && u64::from(sub.blocks) >= share.min((MESSAGE_BLOCKS_MAX / 2).into())
}
