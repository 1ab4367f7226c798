//! A bounded log of recent slow operations, which shows the stage and the member that caused each
//! delay. All I/O threads share one log.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use shoal_control::reply::SlowOperation;
use shoal_engine::client::OpKind;
use shoal_engine::head::OpTrace;

/// The latency from which an operation counts as slow.
const SLOW_US: u64 = 10_000;
/// The most entries in the log of slow operations.
const ENTRIES_MAX: usize = 256;
/// The age from which an entry of a full log is the first to be dropped. Without such an entry, the
/// log drops its fastest one.
const RETENTION_MS: u64 = 600_000;

/// The slowest recent operations of all volumes.
#[derive(Debug, Default)]
pub struct SlowLog {
    entries: Mutex<Entries>,
}

#[derive(Debug, Default)]
struct Entries {
    /// The operations, oldest first.
    all: VecDeque<SlowOperation>,
    /// The lowest latency among them. Every request of a saturated volume is slow, so most must be
    /// rejected without a search.
    fastest_us: u64,
}

impl SlowLog {
    /// Returns whether an operation with this latency belongs in the log.
    pub fn is_slow(total_us: u64) -> bool {
        total_us >= SLOW_US
    }

    /// Adds an operation. A full log drops an expired one, or else the fastest, which may be the new one.
    pub fn record(&self, op: SlowOperation) {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        let Entries { all, fastest_us } = &mut *entries;
        if all.len() == ENTRIES_MAX {
            let is_old = all[0].at_ms.abs_diff(op.at_ms) > RETENTION_MS;
            if !is_old && op.total_us <= *fastest_us {
                return;
            }
            let dropped = all.iter().position(|one| is_old || one.total_us == *fastest_us);
            all.remove(dropped.expect("one entry is the fastest"));
        }
        all.push_back(op);
        *fastest_us = all.iter().map(|one| one.total_us).min().expect("the log has an entry");
    }

    /// Returns up to `limit` operations, slowest first.
    pub fn slowest(&self, limit: usize) -> Vec<SlowOperation> {
        let entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        let mut list: Vec<SlowOperation> = entries.all.iter().cloned().collect();
        list.sort_by_key(|op| std::cmp::Reverse(op.total_us));
        list.truncate(limit);
        list
    }
}

/// Builds an entry from a head's trace. `now_us` is the completion time on the boot clock, and
/// `at_ms` the same instant on the wall clock.
pub fn slow_operation(
    volume: &str,
    kind: OpKind,
    (offset, length): (u64, u64),
    trace: &OpTrace,
    (now_us, at_ms): (u64, u64),
) -> SlowOperation {
    let sent = trace.sent_us.max(trace.arrived_us);
    let first = trace.first_ack_us.max(sent);
    SlowOperation {
        volume: volume.to_owned(),
        op: kind.name(),
        offset,
        length,
        at_ms,
        total_us: now_us.saturating_sub(trace.arrived_us) + trace.throttled_us,
        throttled_us: trace.throttled_us,
        queued_us: sent - trace.arrived_us,
        first_ack_us: first - sent,
        last_ack_us: trace.last_ack_us.max(first) - first,
        last_disk: trace.last_disk.0,
        last_pg: trace.last_pg.to_string(),
        waited_disk: (trace.waited_us > 0).then_some(trace.waited_disk.0),
        waited_us: trace.waited_us,
        resends: trace.resends,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_very_slow_entry_survives_faster_ones_until_it_expires() {
        let log = SlowLog::default();
        let record = |total_us, at_ms| {
            let trace = OpTrace::default();
            log.record(slow_operation("v", OpKind::Write, (0, 4096), &trace, (total_us, at_ms)));
        };
        record(2_000_000, 0);
        (0..2 * ENTRIES_MAX).for_each(|_| record(SLOW_US, RETENTION_MS));
        assert_eq!(log.slowest(1)[0].total_us, 2_000_000);
        record(SLOW_US + 1, RETENTION_MS);
        assert_eq!(log.slowest(2)[1].total_us, SLOW_US + 1);
        record(SLOW_US, RETENTION_MS + 1);
        assert_eq!(log.slowest(1)[0].total_us, SLOW_US + 1);
        assert_eq!(log.slowest(usize::MAX).len(), ENTRIES_MAX);
    }
}
