//! What the thread sees of its disk's health, told to the supervisor.

use shoal_meta::state::DiskClass;

use super::slow_ssd_detector::FastDisk;
use super::{StoreNotice, StoreThread};
use crate::disk::DiskKind;
use crate::disk::port::DiskOp;

impl StoreThread {
    /// Of a file, `ssd` says only that nobody named a class; and it shares its disk with others.
    pub(super) fn watch_as(&mut self, class: DiskClass) {
        let is_fast = match class {
            DiskClass::Nvme => true,
            DiskClass::Ssd => self.file.kind == DiskKind::Raw,
            DiskClass::Hdd => false,
        };
        self.fast_disk = is_fast.then(FastDisk::default);
        self.supply.is_rotating = class == DiskClass::Hdd;
    }

    pub(super) fn note_answer(&mut self, op: &DiskOp, issued_us: u64) {
        let now_us = self.now_us;
        self.latency.answered(op, issued_us, now_us);
        if self.stall.answered(now_us) {
            self.tell(StoreNotice::Resumed);
        }
        let fast_disk = self.fast_disk.as_mut();
        if let Some(limit_us) = fast_disk.and_then(|disk| disk.answered(op, issued_us, now_us)) {
            // Whether being filled excuses it was judged already.
            self.tell(StoreNotice::Slow { limit_ms: limit_us / 1_000, is_severe: true });
        }
    }

    pub(super) fn look_at_disk(&mut self) {
        if self.stall.look(self.now_us) {
            self.tell(StoreNotice::Stalled);
        }
        if self.slowness.look(self.now_us) {
            let limit_ms = self.slowness.limit_us() / 1_000;
            self.tell(StoreNotice::Slow { limit_ms, is_severe: self.slowness.is_severe() });
        }
    }
}
