//! Feeds the store thread's disk completions to the latency tracker and to the stall and slow-disk
//! detectors, and reports their findings and the store's damaged PGs to the supervisor.

use shoal_meta::state::DiskClass;
use shoal_store::Device;

use super::direct_reads::FAST_READ_US;
use super::slow_disk_detector::SlowDiskDetector;
use super::slow_ssd_detector::SlowSsdDetector;
use super::stall_detector::StallDetector;
use super::{StoreNotice, StoreThread};
use crate::disk::DiskKind;
use crate::disk::port::DiskOp;

/// A rotating disk counts as stalled or slow only beyond this latency. It may take seconds to reread
/// a sector, or to serve a queue of seeks.
const ROTATING_LIMIT_US: u64 = 10_000_000;
/// The interval at which damaged PGs are reported, until they have been dropped.
const DAMAGE_REPORT_US: u64 = 2_000_000;

/// The detectors of one device.
#[derive(Default)]
pub(super) struct DeviceHealth {
    pub stall: StallDetector,
    pub slow: SlowDiskDetector,
}

impl DeviceHealth {
    pub fn due_us(&self) -> Option<u64> {
        self.stall.due_us().into_iter().chain(self.slow.due_us()).min()
    }
}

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
        self.is_rotating = class == DiskClass::Hdd;
        self.source_throttle.is_rotating = self.is_rotating;
        let limit_us = if self.is_rotating { ROTATING_LIMIT_US } else { 0 };
        let disk = &mut self.devices[Device::Data as usize];
        disk.stall.limit_us_min = limit_us;
        disk.slow.limit_us_min = limit_us;
    }

    pub(super) fn record_completion(&mut self, op: &DiskOp, device: Device, issued_us: u64) {
        let now_us = self.now_us;
        self.latency.on_completed(op, issued_us, now_us);
        if matches!(op, DiskOp::Read { .. }) && device == Device::Data {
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
        let has_resumed = self.devices[device as usize].stall.on_completed(now_us);
        if has_resumed && !self.devices.iter().any(|device| device.stall.is_stalled()) {
            self.notify(StoreNotice::Resumed);
        }
        let slow_ssd = self.slow_ssd.as_mut();
        if let Some(limit_us) = slow_ssd.and_then(|disk| disk.on_completed(op, issued_us, now_us)) {
            // The SSD detector has already accounted for resync load.
            self.notify(StoreNotice::Slow { limit_ms: limit_us / 1_000, is_severe: true });
        }
    }

    /// A removed drive fails writes with `ENOSPC` and returns no data for reads, which must not be taken
    /// for a full thin pool or for corrupt blocks. Files are left to the supervisor's periodic check.
    pub(super) fn fence_if_shrunk(&mut self, device: Device) {
        if self.store.is_fenced() || self.file.device(device).kind != DiskKind::Raw {
            return;
        }
        let needed_bytes = match device {
            Device::Data => self.store.device_bytes(),
            Device::Log => self.store.stats().log_device_bytes,
        };
        if let Some(shrinkage) = self.file.shrinkage(device, needed_bytes) {
            self.fence();
            self.notify(StoreNotice::Shrunk(shrinkage));
        }
    }

    pub(super) fn check_disk(&mut self) {
        let Self { devices, notices, disk, now_us, .. } = self;
        for DeviceHealth { stall, slow } in devices {
            if stall.check(*now_us) {
                notices(*disk, StoreNotice::Stalled);
            }
            if slow.check(*now_us) {
                let limit_ms = slow.limit_us() / 1_000;
                notices(*disk, StoreNotice::Slow { limit_ms, is_severe: slow.is_severe() });
            }
        }
    }

    /// Returns when the damaged PGs are to be reported; `None` if there are none.
    pub(super) fn damage_due_us(&self) -> Option<u64> {
        let is_damaged = !self.store.damaged_pgs().is_empty();
        is_damaged.then_some(self.damage_reported_us + DAMAGE_REPORT_US)
    }

    pub(super) fn report_damage(&mut self) {
        if self.damage_due_us().is_some_and(|due_us| due_us <= self.now_us) {
            self.damage_reported_us = self.now_us;
            self.notify(StoreNotice::Damaged(
                self.store.damaged_pgs(),
                self.store.damaged_volumes(),
            ));
        }
    }
}
