//! A head together with the name, metrics and timer that its I/O thread keeps for it.

use std::sync::Arc;

use shoal_engine::head::{Head, OpTrace};
use shoal_types::VolumeId;

use super::action::Completed;
use super::message::{HeadReport, NewHead};
use super::{HeadKey, OpKind};
use crate::metrics::{SlowLog, VolumeMetrics, slow_operation};
use crate::os::clock;

/// A head is not responsive while one of its requests is older than this.
pub const RESPONSIVE_US_MAX: u64 = 1_000_000;

/// One entry of the [`HeadTable`](super::head_table::HeadTable).
pub struct HostedHead {
    pub volume: VolumeId,
    pub head: Head,
    pub meter: Meter,
    /// The time of the head's earliest pending timer.
    pub timer_us: Option<u64>,
}

impl HostedHead {
    pub fn new(new: NewHead) -> Self {
        Self {
            volume: new.volume,
            head: Head::new(new.config),
            meter: Meter { name: new.name, metrics: new.metrics },
            timer_us: None,
        }
    }

    /// Returns a new timer to set if the head's deadline is earlier than its current timer.
    pub fn earlier_timer(&mut self) -> Option<u64> {
        let due_us = self.head.next_deadline_us()?;
        self.timer_us.is_none_or(|at_us| due_us < at_us).then(|| *self.timer_us.insert(due_us))
    }

    /// Returns the head's status for the supervisor.
    pub fn report(&self, key: HeadKey, nbd_clients: u32) -> HeadReport {
        HeadReport { key, volume: self.volume, status: self.head.status(), nbd_clients }
    }

    /// Returns whether all PGs accept writes and no request in flight is slow.
    pub fn is_responsive(&self, now_us: u64) -> bool {
        let status = self.head.status();
        let waited_us = now_us.saturating_sub(status.oldest_arrived_us);
        let is_slow = status.ops_in_flight > 0 && waited_us > RESPONSIVE_US_MAX;
        status.pgs_active == status.pgs && status.pgs_below_min == 0 && !is_slow
    }
}

/// The name and the metrics under which a volume's requests are recorded.
pub struct Meter {
    pub name: String,
    pub metrics: Arc<VolumeMetrics>,
}

impl Meter {
    /// Records a completed operation in the metrics and, if it was slow, in the slow log.
    pub fn measure(
        &self,
        completed: &Completed,
        failed: bool,
        trace: &OpTrace,
        now_us: u64,
        slow: &SlowLog,
    ) {
        let total_us = now_us.saturating_sub(trace.arrived_us);
        self.metrics.record_op(completed.kind, completed.length, total_us, failed);
        if completed.kind == OpKind::Write && trace.sent_us != 0 {
            let queued_us = trace.sent_us.saturating_sub(trace.arrived_us);
            self.metrics
                .record_write_stages(queued_us, trace.last_ack_us.saturating_sub(trace.sent_us));
        }
        if SlowLog::is_slow(total_us) {
            let range = (completed.offset, completed.length);
            let times = (now_us, clock::wall_ms());
            slow.record(slow_operation(&self.name, completed.kind, range, trace, times));
        }
    }
}
