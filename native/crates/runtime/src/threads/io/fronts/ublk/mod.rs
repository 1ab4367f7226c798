//! The ublk front end. It translates the kernel's requests into the operations of a port and commits
//! the results. All queues of all devices of a thread share its ring.
//!
//! A request never fails because its port is removed. It is parked until the volume has a new port,
//! or until the next process recovers the device and the kernel reissues it. Only a fenced device
//! fails such requests, with EIO.
//!
//! The device of a floating service *stalls* when its attachment is taken over, and fails its requests
//! only when it is detached. Its clients would otherwise receive EIO instead of failing over
//! (`docs/internals/failover.md`, rule F4).

mod device;
mod fetch;
mod lanes;
mod request;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use shoal_budget::RequestBudget;
use shoal_engine::client::{ClientError, ClientReply, OpResult};
use shoal_types::buffer::BufferPool;
use shoal_types::{VolumeId, earliest};
use shoal_ublk::{Event, Queue};
use slab::Slab;

pub use device::NewDevice;
use device::{OpState, PendingOp, ServedDevice};
use lanes::Lane;

use super::space_wait::SPACE_RETRY_US;
use super::{FrontEnd, FrontIo, FrontMessage, FrontParts, VolumeChange};
use crate::ring::FrontTag;
use crate::threads::io::volumes::{Completed, PortKey};

/// Devices that wait for room in the ring, and requests that wait for memory, are retried at least this often.
const RETRY_US: u64 = 10_000;

pub(super) fn front_end(parts: &FrontParts) -> Box<dyn FrontEnd> {
    Box::new(UblkFront::new(parts))
}

/// Returns the message that makes the I/O thread of a volume serve its device.
pub fn serve(device: NewDevice) -> FrontMessage {
    FrontMessage::new(|front: &mut UblkFront, _| front.starting.push(device))
}

/// Returns the message that stalls the device of a volume, after its attachment was taken over.
pub fn stall(volume: VolumeId) -> FrontMessage {
    FrontMessage::new(move |front: &mut UblkFront, _| front.stall(volume))
}

struct Slot {
    queue: Queue,
    /// The key of the queue's device.
    device: usize,
}

/// The ublk devices of one thread, and their requests in flight.
struct UblkFront {
    pool: BufferPool,
    budget: RequestBudget,
    devices: Slab<ServedDevice>,
    queues: Slab<Slot>,
    ops: Slab<PendingOp>,
    /// The keys of the operations that wait for memory, by the key of their device. No queue is empty.
    waiting: BTreeMap<(usize, Lane), VecDeque<usize>>,
    /// The devices whose tags have not been fetched yet.
    starting: Vec<NewDevice>,
    /// When the writes that wait for space are repeated.
    space_retry_us: Option<u64>,
    /// The results committed to the kernel, as (queue, tag, result).
    #[cfg(test)]
    committed: Vec<(usize, u16, Result<u32, i32>)>,
}

impl FrontEnd for UblkFront {
    /// Handles the completion of a fetch or commit. The tag holds the queue's key and the ublk tag.
    fn on_completion(&mut self, tag: FrontTag, result: i32, io: &mut FrontIo) {
        let queue = tag.key;
        match self.queues[queue].queue.on_cqe(tag.detail, result) {
            Event::Request(request) => {
                let key = self.ops.insert(PendingOp {
                    queue,
                    request,
                    state: OpState::Parked,
                    was_held: false,
                    lender: None,
                });
                self.admit(key, io);
            }
            Event::Refuse { tag, errno } => self.commit(queue, tag, Err(errno), io),
            Event::Draining | Event::Closed => self.close_if_done(queue),
            Event::Failed { tag, errno } => {
                let device = self.devices[self.queues[queue].device].number;
                tracing::error!(device, tag, errno, "a ublk queue command failed");
                self.close_if_done(queue);
            }
        }
    }

    fn on_result(&mut self, key: u64, result: OpResult, io: &mut FrontIo) -> Option<Completed> {
        let key = key as usize;
        let PendingOp { queue, request, state, was_held, .. } = self.ops[key];
        let was_lent = self.ops[key].lender.is_some();
        if let OpState::Submitted(_) = state {
            self.take_back(key);
        }
        match result {
            _ if matches!(state, OpState::Abandoned(_)) => drop(self.ops.remove(key)),
            // The request stays parked.
            Err(ClientError::Closed) => {}
            Err(ClientError::Fenced)
                if self.devices[self.queues[queue].device].stalls_if_fenced =>
            {
                self.devices[self.queues[queue].device].stall();
            }
            Err(ClientError::Fenced) => {
                let device = self.queues[queue].device;
                self.finish(key, Err(libc::EIO), io);
                self.fence_device(device, io);
            }
            // A lane has copied the data.
            Ok(ClientReply::Read(segments)) if was_lent && segments.is_empty() => {
                self.finish(key, Ok(request::done_bytes(&request)), io);
            }
            Ok(ClientReply::Read(segments)) => {
                let target = self.queues[queue].queue.data(request.tag);
                let given = request::give(&target, request.len, &segments);
                self.finish(key, given, io);
            }
            Err(ClientError::NoSpace) => {
                if self.devices[self.queues[queue].device].space.holds(io.now_us) {
                    self.ops[key].state = OpState::Held;
                    self.ops[key].was_held = true;
                    self.space_retry_us.get_or_insert(io.now_us + SPACE_RETRY_US);
                    return None;
                }
                self.finish(key, Err(request::errno(ClientError::NoSpace)), io);
            }
            Ok(ClientReply::Written | ClientReply::Flushed) => {
                if was_held {
                    self.devices[self.queues[queue].device].space.end();
                }
                self.finish(key, Ok(request::done_bytes(&request)), io);
            }
            Err(error) => self.finish(key, Err(request::errno(error)), io),
        }
        let kind = request::kind(&request);
        Some(Completed { kind, offset: request.offset, length: request.len })
    }

    fn on_change(&mut self, change: VolumeChange, io: &mut FrontIo) {
        match change {
            VolumeChange::Opened { port, volume } => self.attach(volume, port, io),
            VolumeChange::Grown { port, size_bytes } => self.grow(port, size_bytes),
            VolumeChange::Fenced { volume } => self.fence(volume, io),
            VolumeChange::Removed { port } => self.detach(port),
            // A device needs no export, and only a fence ends it.
            VolumeChange::Unexported { .. }
            | VolumeChange::Disconnected { .. }
            | VolumeChange::InUse { .. } => {}
        }
    }

    fn flush(&mut self, io: &mut FrontIo) -> Option<u64> {
        if self.space_retry_us.take_if(|due_us| *due_us <= io.now_us).is_some() {
            for key in self.ops_where(|op| op.state == OpState::Held) {
                self.admit(key, io);
            }
        }
        if self.starting.is_empty() && self.waiting.is_empty() {
            return self.space_retry_us;
        }
        self.start_devices(io);
        self.submit_waiting(io);
        let has_work = !self.starting.is_empty() || !self.waiting.is_empty();
        earliest([has_work.then_some(io.now_us + RETRY_US), self.space_retry_us])
    }

    /// Parks all further requests. The next process will serve them.
    fn stop(&mut self, _io: &mut FrontIo) {
        for (_, device) in &mut self.devices {
            device.port = None;
        }
    }

    /// Returns whether the volume has a ublk device. A device counts even before it is started.
    fn is_used(&self, _port: PortKey, volume: VolumeId) -> bool {
        let is_starting = self.starting.iter().any(|new| new.volume == volume);
        is_starting || self.devices.iter().any(|(_, device)| device.volume == volume)
    }
}

impl UblkFront {
    fn new(parts: &FrontParts) -> Self {
        Self {
            pool: parts.pool.clone(),
            budget: parts.budget.clone(),
            devices: Slab::new(),
            queues: Slab::new(),
            ops: Slab::new(),
            waiting: BTreeMap::new(),
            starting: Vec::new(),
            space_retry_us: None,
            #[cfg(test)]
            committed: Vec::new(),
        }
    }

    /// Submits a request if its lane has room, and otherwise queues it for [`Self::submit_waiting`].
    fn admit(&mut self, key: usize, io: &mut FrontIo) {
        let op = &mut self.ops[key];
        let device = self.queues[op.queue].device;
        let is_full = |lane: &Lane| {
            self.waiting.contains_key(&(device, *lane))
                || !self.devices[device].memory.has_room(*lane)
        };
        let Some(lane) = Lane::of(&op.request).filter(is_full) else { return self.submit(key, io) };
        op.state = OpState::Waiting;
        self.waiting.entry((device, lane)).or_default().push_back(key);
    }

    /// Submits the waiting requests for which there is room now.
    fn submit_waiting(&mut self, io: &mut FrontIo) {
        let mut waiting = std::mem::take(&mut self.waiting);
        waiting.retain(|&(device, lane), keys| {
            while self.devices[device].memory.has_room(lane)
                && let Some(key) = keys.pop_front()
            {
                self.submit(key, io);
            }
            !keys.is_empty()
        });
        self.waiting = waiting;
    }

    /// Takes a request back from the port to which it was submitted, ends its loan and releases its
    /// memory. The request then waits for the volume's next port.
    fn take_back(&mut self, key: usize) {
        let op = &mut self.ops[key];
        op.state = OpState::Parked;
        op.lender = None;
        self.devices[self.queues[op.queue].device].memory.release(&op.request);
    }

    /// Submits a request to the device's port, or parks it if there is none.
    fn submit(&mut self, key: usize, io: &mut FrontIo) {
        let op = &mut self.ops[key];
        let slot = &self.queues[op.queue];
        let Some(port) = self.devices[slot.device].port else {
            op.state = OpState::Parked;
            return;
        };
        if op.request.has_data() && io.ports.is_divided(port) {
            let (loan, lender) = request::lend(&slot.queue, &op.request);
            op.lender = Some(lender);
            op.state = OpState::Submitted(port);
            self.devices[slot.device].memory.add(&op.request);
            return io.lend(port, key as u64, loan);
        }
        match request::client_op(&slot.queue, &op.request, &self.pool) {
            Ok(Some(submitted)) => {
                op.state = OpState::Submitted(port);
                self.devices[slot.device].memory.add(&op.request);
                io.submit(port, key as u64, submitted);
            }
            Ok(None) => self.finish(key, Ok(0), io),
            Err(error) => {
                let errno = error.raw_os_error().unwrap_or(libc::EIO);
                self.finish(key, Err(errno), io);
            }
        }
    }

    fn finish(&mut self, key: usize, result: Result<u32, i32>, io: &mut FrontIo) {
        let op = self.ops.remove(key);
        self.commit(op.queue, op.request.tag, result, io);
    }

    fn commit(&mut self, queue: usize, tag: u16, result: Result<u32, i32>, io: &mut FrontIo) {
        #[cfg(test)]
        self.committed.push((queue, tag, result));
        let entry = self.queues[queue].queue.commit(tag, result);
        let ring_tag = io.tag(queue, tag);
        // SAFETY: the entry contains no pointers.
        unsafe { io.reactor.push(entry, ring_tag) };
    }

    /// Connects the volume's device to its new port, and submits the parked requests.
    fn attach(&mut self, volume: VolumeId, port: PortKey, io: &mut FrontIo) {
        let devices = self.devices.iter_mut().map(|(_, device)| device);
        for device in devices.filter(|device| device.volume == volume && !device.is_stalled) {
            device.port = Some(port);
        }
        let of = |op: &PendingOp| self.devices[self.queues[op.queue].device].volume;
        for key in self.ops_where(|op| op.state == OpState::Parked && of(op) == volume) {
            self.admit(key, io);
        }
    }

    /// Disconnects a device from its removed port, and parks its requests. None of them is still
    /// queued for the port, because this front end submits nothing in response to a result.
    fn detach(&mut self, port: PortKey) {
        let devices = self.devices.iter_mut().map(|(_, device)| device);
        for device in devices.filter(|device| device.port == Some(port)) {
            device.port = None;
        }
        for key in self.ops_where(|op| op.state == OpState::Submitted(port)) {
            self.take_back(key);
        }
        // The port will never complete its abandoned operations.
        self.ops.retain(|_, op| op.state != OpState::Abandoned(port));
    }

    /// Lets the device of a port accept requests up to `size_bytes`.
    fn grow(&mut self, port: PortKey, size_bytes: u64) {
        for (_, slot) in &mut self.queues {
            if self.devices[slot.device].port == Some(port) {
                slot.queue.grow(size_bytes);
            }
        }
    }

    fn stall(&mut self, volume: VolumeId) {
        for new in self.starting.iter_mut().filter(|new| new.volume == volume) {
            new.fenced = true;
            new.stalls_if_fenced = true;
        }
        for (_, device) in self.devices.iter_mut().filter(|(_, device)| device.volume == volume) {
            device.stall();
        }
    }

    /// Fails the pending and all future requests of the volume's device with EIO. A device that has
    /// not been started yet starts fenced.
    fn fence(&mut self, volume: VolumeId, io: &mut FrontIo) {
        for new in self.starting.iter_mut().filter(|new| new.volume == volume) {
            new.fenced = true;
            new.stalls_if_fenced = false;
        }
        let devices = self.devices.iter().filter(|(_, device)| device.volume == volume);
        let keys: Vec<usize> = devices.map(|(key, _)| key).collect();
        for key in keys {
            self.fence_device(key, io);
        }
    }

    fn fence_device(&mut self, device: usize, io: &mut FrontIo) {
        for queue in &self.devices[device].queues {
            self.queues[*queue].queue.fence();
        }
        self.waiting.retain(|(owner, _), _| *owner != device);
        for key in self.ops_where(|op| self.queues[op.queue].device == device) {
            let PendingOp { queue, request, state, .. } = self.ops[key];
            if let OpState::Submitted(port) = state {
                self.take_back(key);
                // Keep the entry, because the port will still complete the operation.
                self.ops[key].state = OpState::Abandoned(port);
            } else {
                self.ops.remove(key);
            }
            self.commit(queue, request.tag, Err(libc::EIO), io);
        }
    }

    /// Returns the keys of the matching operations that the kernel still waits for. Abandoned ones
    /// are skipped, since their queue may be gone.
    fn ops_where(&self, wanted: impl Fn(&PendingOp) -> bool) -> Vec<usize> {
        let is_open = |op: &PendingOp| !matches!(op.state, OpState::Abandoned(_));
        let ops = self.ops.iter().filter(|(_, op)| is_open(op) && wanted(op));
        ops.map(|(key, _)| key).collect()
    }

    /// Drops a queue once its last tag has returned. `DEL_DEV` waits for the device to be released.
    fn close_if_done(&mut self, key: usize) {
        if !self.queues[key].queue.is_closed() {
            return;
        }
        let slot = self.queues.remove(key);
        let device = &mut self.devices[slot.device];
        device.queues.retain(|queue| *queue != key);
        if device.queues.is_empty() {
            self.devices.remove(slot.device);
        }
    }
}
