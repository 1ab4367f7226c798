//! The slowest operations of late: which member and which stage cost the time.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use serde::Serialize;
use shoal_engine::head::OpTrace;

use crate::threads::io::OpKind;

/// Operations below this are never slow, in microseconds.
const SLOW_US: u64 = 10_000;
/// Remembered operations.
const KEPT_MAX: usize = 256;
/// For so long, in milliseconds, one is not pushed out by faster ones.
const OF_LATE_MS: u64 = 600_000;

/// One slow operation. All times in microseconds.
#[derive(Clone, Debug, Serialize)]
pub struct SlowOp {
    pub volume: String,
    pub op: &'static str,
    pub offset: u64,
    pub length: u64,
    /// Wall clock at completion, milliseconds since 1970.
    pub at_ms: u64,
    pub total_us: u64,
    /// Waiting for overlaps, views or space before the last piece was sent.
    pub queued_us: u64,
    /// From there to the first answer.
    pub first_ack_us: u64,
    /// From the first answer to the last.
    pub last_ack_us: u64,
    /// The disk that answered last, and for which PG.
    pub last_disk: u64,
    pub last_pg: String,
    /// The disk that was waited for longest, and how long: also one that never answered, and was given up.
    /// `None`: none for a millisecond.
    pub waited_disk: Option<u64>,
    pub waited_us: u64,
    pub resends: u32,
}

#[derive(Debug, Default)]
pub struct SlowLog {
    kept: Mutex<VecDeque<SlowOp>>,
}

impl SlowLog {
    pub fn is_slow(total_us: u64) -> bool {
        total_us >= SLOW_US
    }

    pub fn note(&self, op: SlowOp) {
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        if kept.len() == KEPT_MAX {
            let is_old = kept[0].at_ms.abs_diff(op.at_ms) > OF_LATE_MS;
            let fastest = (0..kept.len()).min_by_key(|at| kept[*at].total_us);
            kept.remove(fastest.filter(|_| !is_old).unwrap_or(0));
        }
        kept.push_back(op);
    }

    /// The slowest first, at most `limit`.
    pub fn slowest(&self, limit: usize) -> Vec<SlowOp> {
        let kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        let mut list: Vec<SlowOp> = kept.iter().cloned().collect();
        list.sort_by_key(|op| std::cmp::Reverse(op.total_us));
        list.truncate(limit);
        list
    }
}

impl SlowOp {
    pub fn new(
        volume: &str,
        kind: OpKind,
        (offset, length): (u64, u64),
        trace: &OpTrace,
        (now_us, at_ms): (u64, u64),
    ) -> Self {
        let sent = trace.sent_us.max(trace.arrived_us);
        let first = trace.first_ack_us.max(sent);
        Self {
            volume: volume.to_owned(),
            op: kind.name(),
            offset,
            length,
            at_ms,
            total_us: now_us.saturating_sub(trace.arrived_us),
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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_wait_outlives_many_short_ones_until_it_is_old() {
        let log = SlowLog::default();
        let note = |total_us, at_ms| {
            let trace = OpTrace::default();
            log.note(SlowOp::new("v", OpKind::Write, (0, 4096), &trace, (total_us, at_ms)));
        };
        note(2_000_000, 0);
        (0..2 * KEPT_MAX).for_each(|_| note(SLOW_US, OF_LATE_MS));
        assert_eq!(log.slowest(1)[0].total_us, 2_000_000);
        note(SLOW_US, OF_LATE_MS + 1);
        assert_eq!(log.slowest(1)[0].total_us, SLOW_US);
        assert_eq!(log.slowest(usize::MAX).len(), KEPT_MAX);
    }
}
