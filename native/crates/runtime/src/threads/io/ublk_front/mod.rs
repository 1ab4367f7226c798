//! The ublk front end of one I/O thread. It translates the kernel's requests into head operations
//! and commits the results. All queues of all its devices share the thread's ring.
//!
//! A request never fails because its head is removed. It is parked until the volume has a new head,
//! or until the next process recovers the device and the kernel reissues it. Only a fenced device
//! fails such requests, with EIO.

mod device;
mod fetch;
mod request;

use shoal_engine::head::{ClientError, ClientReply};
use shoal_types::VolumeId;
use shoal_types::buffer::BufferPool;
use shoal_ublk::{Event, Queue, Request};
use slab::Slab;

pub use device::NewDevice;
use device::{OpState, PendingOp, ServedDevice};

use super::HeadKey;
use super::action::{Completed, FrontAction};
use crate::ring::Reactor;
use crate::ring::Tag;

/// The bit that marks this front end's operation IDs. Slab keys stay far below it.
const OP_MARK: u64 = 1 << 63;

struct Slot {
    queue: Queue,
    /// The key of the queue's device.
    device: usize,
}

/// The ublk devices of one thread, and their requests in flight.
pub struct UblkFront {
    pool: BufferPool,
    devices: Slab<ServedDevice>,
    queues: Slab<Slot>,
    ops: Slab<PendingOp>,
    /// The devices whose tags have not been fetched yet.
    starting: Vec<NewDevice>,
    /// The results committed to the kernel, as (queue, tag, result).
    #[cfg(test)]
    committed: Vec<(usize, u16, Result<u32, i32>)>,
}

impl UblkFront {
    pub fn new(pool: BufferPool) -> Self {
        let (devices, queues, ops) = (Slab::new(), Slab::new(), Slab::new());
        Self {
            pool,
            devices,
            queues,
            ops,
            starting: Vec::new(),
            #[cfg(test)]
            committed: Vec::new(),
        }
    }

    /// Returns whether the operation belongs to a ublk device.
    pub fn owns(op_id: u64) -> bool {
        op_id & OP_MARK != 0
    }

    /// Returns whether the volume has a device, including one that has not been started.
    pub fn has_device(&self, volume: VolumeId) -> bool {
        let is_starting = self.starting.iter().any(|new| new.volume == volume);
        is_starting || self.devices.iter().any(|(_, device)| device.volume == volume)
    }

    /// Handles the completion of a fetch or commit on queue `key`.
    pub fn on_cqe(
        &mut self,
        key: usize,
        tag: u16,
        result: i32,
        reactor: &mut Reactor<Tag>,
        actions: &mut Vec<FrontAction>,
    ) {
        match self.queues[key].queue.on_cqe(tag, result) {
            Event::Request(request) => {
                let op = PendingOp { queue: key, request, state: OpState::Parked };
                let op = self.ops.insert(op);
                self.submit(op, reactor, actions);
            }
            Event::Refuse { tag, errno } => self.commit(key, tag, Err(errno), reactor),
            Event::Draining | Event::Closed => self.close_if_done(key),
            Event::Failed { tag, errno } => {
                let device = self.devices[self.queues[key].device].number;
                tracing::error!(device, tag, errno, "a ublk queue command failed");
                self.close_if_done(key);
            }
        }
    }

    /// Submits a request to the device's head, or parks it if there is none.
    fn submit(&mut self, key: usize, reactor: &mut Reactor<Tag>, actions: &mut Vec<FrontAction>) {
        let op = &mut self.ops[key];
        let slot = &self.queues[op.queue];
        let Some(head) = self.devices[slot.device].head else {
            op.state = OpState::Parked;
            return;
        };
        match request::client_op(&slot.queue, &op.request, &self.pool) {
            Ok(Some(submitted)) => {
                op.state = OpState::InHead(head);
                let op_id = key as u64 | OP_MARK;
                actions.push(FrontAction::Submit { head, op_id, op: submitted });
            }
            Ok(None) => self.finish(key, Ok(0), reactor),
            Err(error) => {
                let errno = error.raw_os_error().unwrap_or(libc::EIO);
                self.finish(key, Err(errno), reactor);
            }
        }
    }

    /// Handles a head's result. `ClientError::Closed` means that the head no longer exists.
    pub fn complete(
        &mut self,
        op_id: u64,
        result: Result<ClientReply, ClientError>,
        reactor: &mut Reactor<Tag>,
    ) -> Completed {
        let key = (op_id & !OP_MARK) as usize;
        let PendingOp { queue, request, state } = &mut self.ops[key];
        let (queue, request) = (*queue, *request);
        let completed = completed(&request);
        match (result, *state) {
            (_, OpState::Abandoned(_)) => drop(self.ops.remove(key)),
            (Err(ClientError::Closed), _) => *state = OpState::Parked,
            (Err(ClientError::Fenced), _) => {
                let device = self.queues[queue].device;
                self.finish(key, Err(libc::EIO), reactor);
                self.fence_device(device, reactor);
            }
            (Ok(ClientReply::Read(segments)), _) => {
                let given = request::give(&mut self.queues[queue].queue, &request, &segments);
                self.finish(key, given, reactor);
            }
            (Ok(ClientReply::Written | ClientReply::Flushed), _) => {
                self.finish(key, Ok(request::done_bytes(&request)), reactor);
            }
            (Err(error), _) => self.finish(key, Err(request::errno(error)), reactor),
        }
        completed
    }

    fn finish(&mut self, key: usize, result: Result<u32, i32>, reactor: &mut Reactor<Tag>) {
        let op = self.ops.remove(key);
        self.commit(op.queue, op.request.tag, result, reactor);
    }

    fn commit(
        &mut self,
        queue: usize,
        tag: u16,
        result: Result<u32, i32>,
        reactor: &mut Reactor<Tag>,
    ) {
        #[cfg(test)]
        self.committed.push((queue, tag, result));
        let entry = self.queues[queue].queue.commit(tag, result);
        // SAFETY: with user copy, the entry contains no pointers.
        unsafe { reactor.push(entry, Tag::Ublk { queue, tag }) };
    }

    /// Attaches a volume's new head, and submits the parked requests to it.
    pub fn head_added(
        &mut self,
        volume: VolumeId,
        head: HeadKey,
        reactor: &mut Reactor<Tag>,
        actions: &mut Vec<FrontAction>,
    ) {
        let devices = self.devices.iter_mut().map(|(_, device)| device);
        for device in devices.filter(|device| device.volume == volume) {
            device.head = Some(head);
        }
        let of = |op: &PendingOp| self.devices[self.queues[op.queue].device].volume;
        for key in self.ops_where(|op| op.state == OpState::Parked && of(op) == volume) {
            self.submit(key, reactor, actions);
        }
    }

    /// Detaches a removed head and parks its requests. Every [`FrontAction::Submit`] for the head
    /// must have been executed first, or its request would be completed twice.
    pub fn head_removed(&mut self, head: HeadKey) {
        let devices = self.devices.iter_mut().map(|(_, device)| device);
        for device in devices.filter(|device| device.head == Some(head)) {
            device.head = None;
        }
        for (_, op) in &mut self.ops {
            if op.state == OpState::InHead(head) {
                op.state = OpState::Parked;
            }
        }
        // The head will never complete its abandoned operations.
        self.ops.retain(|_, op| op.state != OpState::Abandoned(head));
    }

    /// Parks all further requests. The process is exiting, and the next one will serve them.
    pub fn stop(&mut self) {
        for (_, device) in &mut self.devices {
            device.head = None;
        }
    }

    /// Fails the pending and all future requests of the volume's device with EIO. A device that has
    /// not been started yet starts fenced.
    pub fn fence(&mut self, volume: VolumeId, reactor: &mut Reactor<Tag>) {
        for new in self.starting.iter_mut().filter(|new| new.volume == volume) {
            new.fenced = true;
        }
        let devices = self.devices.iter().filter(|(_, device)| device.volume == volume);
        let keys: Vec<usize> = devices.map(|(key, _)| key).collect();
        keys.into_iter().for_each(|key| self.fence_device(key, reactor));
    }

    /// Lets the device of a head accept requests up to `size_bytes`.
    pub fn grow(&mut self, head: HeadKey, size_bytes: u64) {
        for (_, slot) in &mut self.queues {
            if self.devices[slot.device].head == Some(head) {
                slot.queue.grow(size_bytes);
            }
        }
    }

    fn fence_device(&mut self, key: usize, reactor: &mut Reactor<Tag>) {
        for queue in self.devices[key].queues.clone() {
            self.queues[queue].queue.fence();
        }
        for key in self.ops_where(|op| self.queues[op.queue].device == key) {
            let PendingOp { queue, request, state } = &mut self.ops[key];
            let (queue, tag) = (*queue, request.tag);
            match state {
                // Keep the entry, because the head will still complete the operation.
                OpState::InHead(head) => *state = OpState::Abandoned(*head),
                _ => drop(self.ops.remove(key)),
            }
            self.commit(queue, tag, Err(libc::EIO), reactor);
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

fn completed(request: &Request) -> Completed {
    Completed { kind: request::kind(request), offset: request.offset, length: request.len }
}

#[cfg(test)]
mod tests;
