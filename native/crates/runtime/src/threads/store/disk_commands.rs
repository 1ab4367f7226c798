//! Executes the disk commands of one store. [`DiskCommands`] owns the open disk and the commands that are
//! not on the ring. The methods of [`StoreThread`] here pass each result to the store and to the detectors.

use std::sync::Arc;

use shoal_meta::state::DiskClass;
use shoal_store::{Budget, Device, DiskIo, IoKind};
use shoal_types::buffer::BufferPool;
use tracing::warn;

use super::direct_reads::FAST_READ_US;
use super::discards::Discards;
use super::held_writes::HeldWrites;
use super::{StoreNotice, StoreThread};
use crate::disk::port::{self, DiskOp};
use crate::disk::{DiskFile, DiskKind};
use crate::os::clock;
use crate::ring::Tag;

pub(super) struct DiskCommands {
    pub file: Arc<DiskFile>,
    /// The buffers for reads.
    pool: BufferPool,
    discards: Discards,
    held: HeldWrites,
}

impl DiskCommands {
    pub fn new(file: Arc<DiskFile>, pool: BufferPool) -> Self {
        Self { file, pool, discards: Discards::default(), held: HeldWrites::default() }
    }

    /// Returns whether writes wait for space in the storage beneath the disk.
    pub fn has_held_writes(&self) -> bool {
        !self.held.is_empty()
    }

    /// Returns when to call [`StoreThread::tick_commands`] next.
    pub fn due_us(&self, now_us: u64) -> Option<u64> {
        self.held.due_us().into_iter().chain(self.discards.due_us(now_us)).min()
    }
}

impl StoreThread {
    pub(super) fn set_class(&mut self, class: DiskClass) {
        self.health.set_class(class, self.commands.file.kind);
        self.resyncs.set_rotating(self.health.is_rotating());
    }

    pub(super) fn set_budget(&mut self, budget: Budget) {
        let DiskCommands { discards, file, .. } = &self.commands;
        let discard_rate = discards.rate(file, self.health.is_rotating());
        self.store.set_budget(Budget { discard_rate, ..budget });
    }

    pub(super) fn start_io(&mut self, io: DiskIo) {
        if let IoKind::Discard { offset, len } = io.kind {
            if !self.commands.discards.start(&self.commands.file, io.id, offset, len) {
                self.store.on_io(io.id, Ok(None));
            }
            return;
        }
        let now_us = clock::now_us();
        self.health.on_issued(&io, now_us);
        self.submit_io(io, now_us);
    }

    fn submit_io(&mut self, io: DiskIo, now_us: u64) {
        let device = io.kind.device();
        match port::prepare(&self.commands.file, &self.commands.pool, io) {
            Ok((entry, op)) => {
                self.health.on_submitted(device, now_us);
                // SAFETY: the tag owns the buffers.
                let _key = unsafe { self.reactor.push(entry, Tag::Timed(op, device, now_us)) };
            }
            Err((id, result)) => self.store.on_io(id, result),
        }
    }

    /// Completes a discard that has ended, and repeats the held writes that are due.
    pub(super) fn tick_commands(&mut self) {
        if let Some(id) = self.commands.discards.take_finished() {
            self.store.on_io(id, Ok(None));
            self.set_budget(self.store.budget());
        }
        for write in self.commands.held.take_due(self.now_us) {
            if self.stopping.is_none() && !self.store.is_fenced() {
                self.submit_io(write, self.now_us);
            }
        }
    }

    pub(super) fn on_disk_completion(
        &mut self,
        op: DiskOp,
        device: Device,
        issued_us: u64,
        result: i32,
    ) {
        self.record_completion(&op, device, issued_us);
        if !op.has_succeeded(result) {
            self.fence_if_shrunk(device);
        }
        if !self.store.is_fenced()
            && let Some(write) = port::write_to_repeat(&self.commands.file, &op, result)
        {
            if self.commands.held.is_empty() {
                // A negative result is an errno; otherwise it is the length of a short write.
                warn!(disk = %self.disk, result, "a write was incomplete and will be repeated");
            }
            if self.commands.held.hold(write, self.now_us) {
                self.notify(StoreNotice::BackingFull(true));
            }
            return;
        }
        let (id, result) = port::finish(op, result);
        if self.commands.held.on_completed(id) {
            self.notify(StoreNotice::BackingFull(false));
        }
        self.store.on_io(id, result);
    }

    fn record_completion(&mut self, op: &DiskOp, device: Device, issued_us: u64) {
        let now_us = self.now_us;
        self.measurements.latency.on_completed(op, issued_us, now_us);
        if matches!(op, DiskOp::Read { .. }) && device == Device::Data {
            let latency_us = now_us.saturating_sub(issued_us);
            self.scrubs.note_latency(latency_us, now_us);
            let direct = self.direct_reads.on_read(latency_us, now_us);
            if direct > 0 {
                self.note_client(true);
                self.health.add_direct_load(direct * latency_us.min(FAST_READ_US));
            }
        }
        let notify = |notice| (self.notices)(self.disk, notice);
        self.health.on_completed((op, device), issued_us, now_us, notify);
    }

    /// A removed drive fails writes with `ENOSPC` and returns no data for reads, which must not be taken
    /// for a full thin pool or for corrupt blocks. Files are left to the supervisor's periodic check.
    fn fence_if_shrunk(&mut self, device: Device) {
        let file = &self.commands.file;
        if self.store.is_fenced() || file.device(device).kind != DiskKind::Raw {
            return;
        }
        let needed_bytes = match device {
            Device::Data => self.store.device_bytes(),
            Device::Log => self.store.stats().log_device_bytes,
        };
        if let Some(shrinkage) = file.shrinkage(device, needed_bytes) {
            self.fence();
            self.notify(StoreNotice::Shrunk(shrinkage));
        }
    }
}
