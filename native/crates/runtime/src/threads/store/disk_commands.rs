//! Executes the disk commands of one store. [`DiskCommands`] owns the open disk and the commands that are
//! not on the ring. The methods of [`StoreThread`] here pass each result to the store and to the detectors.

use std::sync::Arc;

use shoal_meta::state::DiskClass;
use shoal_store::layout::CELL_BYTES;
use shoal_store::{Budget, Device, DiskIo, IoError, IoId, IoKind};
use shoal_types::buffer::BufferPool;
use shoal_types::earliest;
use tracing::warn;

use super::direct_reads::FAST_READ_US;
use super::discards::Discards;
use super::held_writes::HeldWrites;
use super::medium_check::{MediumCheck, StoreFault, Verdict};
use super::{StoreNotice, StoreThread};
use crate::disk::port::{self, DiskOp};
use crate::disk::{DiskFile, DiskKind};
use crate::os::clock;
use crate::ring::Tag;

/// The ID of the reads of the [`MediumCheck`]. The store's IDs never reach it.
const CHECK_ID: IoId = IoId(u64::MAX);

pub(super) struct DiskCommands {
    pub file: Arc<DiskFile>,
    /// The buffers for reads.
    pool: BufferPool,
    discards: Discards,
    held: HeldWrites,
    check: MediumCheck,
    /// The failed reads whose results wait for the check. If a drive has dropped out, they say nothing about its
    /// blocks, and the writes in its cache may be lost although a later sync succeeds.
    failed_reads: Vec<(IoId, IoError)>,
    /// The first write or sync that has failed.
    failed_write: Option<StoreFault>,
}

impl DiskCommands {
    pub fn new(file: Arc<DiskFile>, pool: BufferPool, check: MediumCheck) -> Self {
        let (discards, held, failed_reads, failed_write) = Default::default();
        Self { file, pool, discards, held, check, failed_reads, failed_write }
    }

    /// Returns why the store has fenced itself.
    pub fn fault(&self) -> StoreFault {
        self.failed_write.unwrap_or(StoreFault::Metadata)
    }

    pub fn is_discarding(&self) -> bool {
        self.discards.is_running()
    }

    /// Returns whether writes wait for space in the storage beneath the disk.
    pub fn has_held_writes(&self) -> bool {
        !self.held.is_empty()
    }

    /// Returns the time at which to call [`StoreThread::tick_commands`] next.
    pub fn due_us(&self, now_us: u64, is_in_service: bool) -> Option<u64> {
        let check_us = if is_in_service { self.check.due_us() } else { None };
        earliest([self.held.due_us(), self.discards.due_us(now_us), check_us])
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
        self.commands.check.on_issued(&io);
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

    /// Completes a discard that has ended, and starts the held writes and the check that are due.
    pub(super) fn tick_commands(&mut self) {
        if let Some(id) = self.commands.discards.take_finished() {
            self.store.on_io(id, Ok(None));
            self.set_budget(self.store.budget());
        }
        for write in self.commands.held.take_due(self.now_us) {
            if self.is_in_service() {
                self.submit_io(write, self.now_us);
            }
        }
        self.commands.check.note_read_failures(self.store.read_failures(), self.now_us);
        if self.is_in_service() && self.commands.check.due_us().is_some_and(|at| at <= self.now_us)
        {
            self.begin_check();
        }
    }

    fn begin_check(&mut self) {
        if let Some(offset) = self.commands.check.begin(self.now_us) {
            self.read_for_check(offset);
        }
    }

    fn read_for_check(&mut self, offset: u64) {
        let kind = IoKind::Read { offset, len: CELL_BYTES };
        self.submit_io(DiskIo { id: CHECK_ID, kind }, clock::now_us());
    }

    fn on_check_read(&mut self, mut op: DiskOp, device: Device, result: i32) {
        let notify = |notice| (self.notices)(self.disk, notice);
        self.health.on_responded(device, self.now_us, notify);
        if let DiskOp::Read { cipher, .. } = &mut op {
            *cipher = None;
        }
        let (_, cell) = port::finish(op, result);
        let cell = cell.map(|cell| cell.expect("a read returns bytes"));
        let cell = cell.as_deref().map_err(|error| error.code);
        match self.commands.check.on_read(cell, self.store.device_bytes()) {
            _ if self.store.is_fenced() => {}
            Verdict::Read(offset) => return self.read_for_check(offset),
            Verdict::Passed => {}
            Verdict::Failed(fault) => {
                self.fence();
                self.notify(StoreNotice::Fenced(fault));
            }
        }
        for (id, error) in std::mem::take(&mut self.commands.failed_reads) {
            self.store.on_io(id, Err(error));
        }
    }

    pub(super) fn on_disk_completion(
        &mut self,
        op: DiskOp,
        device: Device,
        issued_us: u64,
        result: i32,
    ) {
        if op.has_succeeded(result) {
            self.commands.check.on_succeeded(&op, issued_us);
        } else {
            self.fence_if_shrunk(device);
        }
        if op.id() == CHECK_ID {
            return self.on_check_read(op, device, result);
        }
        self.record_completion(&op, device, issued_us);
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
        let is_read = matches!(op, DiskOp::Read { .. });
        let (id, result) = port::finish(op, result);
        match result {
            Err(error) if is_read && self.is_in_service() => {
                self.commands.failed_reads.push((id, error));
                return self.begin_check();
            }
            Err(error) if !is_read => {
                self.commands.failed_write.get_or_insert(StoreFault::Write(device, error.code));
            }
            _ => {}
        }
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

    /// Takes the store out of service if its drive has become too small, as a removed one does. A
    /// removed drive fails writes with `ENOSPC` and returns no data for reads, which must not be
    /// taken for a full thin pool or for corrupt blocks. Files are left to the supervisor's
    /// periodic check.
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
