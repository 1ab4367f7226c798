//! Feeds the store thread's disk completions to the latency tracker and to the stall and slow-disk
//! detectors, and reports their findings to the supervisor.

use shoal_meta::state::DiskClass;

use super::direct_reads::FAST_READ_US;
use super::slow_ssd_detector::SlowSsdDetector;
use super::{StoreNotice, StoreThread};
use crate::disk::DiskKind;
use crate::disk::port::DiskOp;

impl StoreThread {
    /// Configures the detectors for the disk's class. A file of class `ssd` is not held to SSD
    /// latency, because that class is only the default and the file shares its disk.
    pub(super) fn set_class(&mut self, class: DiskClass) {
        let is_fast = match class {
            DiskClass::Nvme => true,
            DiskClass::Ssd => self.file.kind == DiskKind::Raw,
            DiskClass::Hdd => false,
        };
        self.slow_ssd = is_fast.then(SlowSsdDetector::default);
        self.source_throttle.is_rotating = class == DiskClass::Hdd;
    }

    pub(super) fn record_completion(&mut self, op: &DiskOp, issued_us: u64) {
        let now_us = self.now_us;
        self.latency.on_completed(op, issued_us, now_us);
        if matches!(op, DiskOp::Read { .. }) {
            let latency_us = now_us.saturating_sub(issued_us);
            self.scrubs.note_latency(latency_us, now_us);
            let direct = self.direct_reads.on_read(latency_us, now_us);
            if direct > 0 {
                self.note_client(true);
                self.slow_ssd
                    .iter_mut()
                    .for_each(|ssd| ssd.add_load(direct * latency_us.min(FAST_READ_US)));
            }
        }
        if self.stall.on_completed(now_us) {
            self.notify(StoreNotice::Resumed);
        }
        let slow_ssd = self.slow_ssd.as_mut();
        if let Some(limit_us) = slow_ssd.and_then(|disk| disk.on_completed(op, issued_us, now_us)) {
            // The SSD detector has already accounted for resync load.
            self.notify(StoreNotice::Slow { limit_ms: limit_us / 1_000, is_severe: true });
        }
    }

    pub(super) fn check_disk(&mut self) {
        if self.stall.check(self.now_us) {
            self.notify(StoreNotice::Stalled);
        }
        if self.slow_disk.check(self.now_us) {
            let limit_ms = self.slow_disk.limit_us() / 1_000;
            self.notify(StoreNotice::Slow { limit_ms, is_severe: self.slow_disk.is_severe() });
        }
    }
}
