//! The vhost-user-blk front end (`docs/internals/vhost-user.md`, whose rules the comments cite). It serves
//! the queues of virtual machines from their own memory. The crate `vhost` implements the protocol; this
//! module owns the listeners and the connections, and passes their requests to the ports.
//!
//! Requests are taken only when a ring operation has completed, and only a limited number at a time. A
//! guest that keeps its queues full therefore cannot hold up the event loop.

mod client;
mod export;
mod socket;
#[cfg(test)]
mod tests;
mod waits;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use shoal_engine::client::{ClientError, ClientOp, ClientReply, OpResult, Segment};
use shoal_types::VolumeId;
use shoal_types::buffer::BufferPool;
use shoal_vhost::{Device, Disk, Part, Step, Work};
use slab::Slab;
use tracing::warn;

use client::{Client, End};
use export::Export;
use waits::{Awaited, ClientEvent, Waits};

use super::{FrontEnd, FrontIo, FrontMessage, FrontParts, VolumeChange, discard};
use crate::clients::{self, Admission, LocalClients, Pass, Protocol};
use crate::ring::{FrontTag, Sender};
use crate::threads::io::IoMessage;
use crate::threads::io::volumes::{Completed, PortKey, VolumeMessage};

/// The most steps of one client in one iteration of the event loop.
const STEPS_PER_TURN_MAX: usize = 128;
const ACCEPT_BACKOFF_US: u64 = 100_000;

pub(super) fn front_end(parts: &FrontParts) -> Box<dyn FrontEnd> {
    Box::new(VhostFront {
        pool: parts.pool.clone(),
        thread: parts.threads[parts.thread].clone(),
        processes: parts.clients.clone(),
        exports: BTreeMap::new(),
        clients: Slab::new(),
        touched: Vec::new(),
        ops: Slab::new(),
        orphans: BTreeMap::new(),
        waits: Waits::default(),
        backoffs: BTreeMap::new(),
        is_stopped: false,
    })
}

/// Returns the message that makes the thread of `port` serve the export `id` on a listening socket.
pub fn serve(
    id: u64,
    volume: VolumeId,
    port: PortKey,
    disk: Disk,
    listener: Arc<OwnedFd>,
) -> FrontMessage {
    FrontMessage::new(move |front: &mut VhostFront, io| {
        front.withdraw(volume);
        socket::set_nonblocking(&listener);
        front.waits.start(Awaited::Connection(volume), listener.clone(), io);
        let is_open = io.ports.volume(port).is_some();
        front.exports.insert(volume, Export::new(id, listener, disk, port, is_open));
    })
}

/// Returns the message that changes what the client of an export sees, such as its size.
pub fn update(volume: VolumeId, disk: Disk) -> FrontMessage {
    FrontMessage::new(move |front: &mut VhostFront, _| front.update(volume, |old| *old = disk))
}

/// Returns the message that ends an export. Its client is fenced.
pub fn withdraw(volume: VolumeId) -> FrontMessage {
    FrontMessage::new(move |front: &mut VhostFront, _| front.withdraw(volume))
}

/// Returns the message that ends an export which another thread will serve. Its client is disconnected,
/// and resubmits its requests there.
pub fn hand_over(volume: VolumeId) -> FrontMessage {
    FrontMessage::new(move |front: &mut VhostFront, _| {
        if let Some(key) = front.exports.get(&volume).and_then(|export| export.client) {
            front.close(key, End::Closed);
        }
        front.withdraw(volume);
    })
}

/// An operation that has been submitted.
struct PendingOp {
    /// The keys of its client and of its request, unless that client has gone or was fenced.
    requester: Option<(usize, usize)>,
    volume: VolumeId,
    port: PortKey,
    description: Completed,
}

struct VhostFront {
    pool: BufferPool,
    /// This thread's own inbox.
    thread: Sender<IoMessage>,
    processes: Arc<LocalClients>,
    exports: BTreeMap<VolumeId, Export>,
    /// The clients of the exports, and at most one fenced client per volume.
    clients: Slab<Client>,
    /// The clients that the next flush has to visit.
    touched: Vec<usize>,
    ops: Slab<PendingOp>,
    /// The number of each volume's operations that have no requester. The next client waits for them, so
    /// that an old write cannot follow its own resubmission (rule V5).
    orphans: BTreeMap<VolumeId, usize>,
    waits: Waits,
    /// When each listener that has failed accepts again.
    backoffs: BTreeMap<VolumeId, u64>,
    is_stopped: bool,
}

impl FrontEnd for VhostFront {
    fn on_completion(&mut self, tag: FrontTag, result: i32, io: &mut FrontIo) {
        match self.waits.complete(tag.key) {
            Some((Awaited::Connection(volume), listener)) => self.accept(volume, listener, io),
            Some((Awaited::Client(key, event), fd)) => {
                let handled = self.clients[key].on_event(event, fd, result, &mut self.waits, io);
                let served = handled.and_then(|()| match event {
                    ClientEvent::Interrupt(_) => Ok(()),
                    _ => self.start_requests(key, io),
                });
                self.settle(key, served);
            }
            None => {}
        }
    }

    fn on_result(&mut self, key: u64, result: OpResult, _io: &mut FrontIo) -> Option<Completed> {
        let PendingOp { requester, volume, port, description } = self.ops.remove(key as usize);
        let Some((client, request)) = requester else {
            self.forget_orphan(volume);
            return None;
        };
        let device = &mut self.clients[client].device;
        let done = match result {
            Ok(ClientReply::Read(segments)) => device.complete(request, segments.iter().map(part)),
            Ok(ClientReply::Written | ClientReply::Flushed) => {
                device.complete(request, std::iter::empty())
            }
            Err(ClientError::Closed) => {
                device.retry(request);
                self.touch(client);
                self.park(port);
                return None;
            }
            Err(_) => device.fail(request),
        };
        self.settle(client, done.map_err(End::from));
        Some(description)
    }

    fn on_change(&mut self, change: VolumeChange, _io: &mut FrontIo) {
        match change {
            VolumeChange::Opened { port, volume } => {
                if let Some(export) = self.exports.get_mut(&volume) {
                    export.port = port;
                    export.is_open = true;
                    self.touch_client_of(volume);
                }
            }
            VolumeChange::Grown { port, size_bytes } => {
                if let Some(volume) = self.volume_of(port) {
                    self.update(volume, |disk| disk.size_bytes = disk.size_bytes.max(size_bytes));
                }
            }
            VolumeChange::Unexported { port } | VolumeChange::Disconnected { port } => {
                if let Some(volume) = self.volume_of(port) {
                    self.withdraw(volume);
                }
            }
            VolumeChange::Removed { port } => self.on_port_removed(port),
            VolumeChange::Fenced { .. } | VolumeChange::InUse { .. } => {}
        }
    }

    fn flush(&mut self, io: &mut FrontIo) -> Option<u64> {
        while let Some(key) = self.touched.pop() {
            match self.clients[key].flush(&mut self.waits, io) {
                Ok(()) => self.schedule(key, io),
                Err(end) => self.close(key, end),
            }
        }
        let now_us = io.now_us;
        for (volume, _) in self.backoffs.extract_if(.., |_, until_us| *until_us <= now_us) {
            self.waits.start(
                Awaited::Connection(volume),
                self.exports[&volume].listener.clone(),
                io,
            );
        }
        self.waits.flush(io);
        self.backoffs.values().copied().min()
    }

    /// The connections end with the process. Their open requests stay recorded for the next one.
    fn stop(&mut self, _io: &mut FrontIo) {
        self.is_stopped = true;
        self.waits.stop();
    }

    fn is_used(&self, _port: PortKey, volume: VolumeId) -> bool {
        self.exports.get(&volume).is_some_and(|export| export.client.is_some())
    }

    fn clients(&self, port: PortKey) -> u32 {
        self.volume_of(port).is_some_and(|volume| self.is_used(port, volume)).into()
    }

    fn machines(&self, port: PortKey) -> u32 {
        self.clients(port)
    }
}

/// The path of a request.
impl VhostFront {
    /// Submits the requests of a client, as far as its turn allows.
    fn start_requests(&mut self, key: usize, io: &mut FrontIo) -> Result<(), End> {
        if !self.may_start(key) {
            return Ok(());
        }
        let Client { volume, ref mut device, .. } = self.clients[key];
        let port = self.exports.get(&volume).map(|export| export.port);
        for _ in 0..STEPS_PER_TURN_MAX {
            let (request, work) = match device.step(&self.pool)? {
                Step::Start(request, work) => (request, work),
                Step::Continue => continue,
                Step::Idle => break,
            };
            let Some(op) = client_op(work) else {
                device.complete(request, std::iter::empty())?;
                continue;
            };
            let (port, range) = (port.expect("a fenced device starts no work"), op.range());
            let description =
                Completed { kind: op.kind(), offset: range.start, length: range.end - range.start };
            let pending = PendingOp { requester: Some((key, request)), volume, port, description };
            io.submit(port, self.ops.insert(pending) as u64, op);
        }
        Ok(())
    }

    /// A fenced client needs no port, because its requests fail.
    fn may_start(&self, key: usize) -> bool {
        let Client { volume, device, .. } = &self.clients[key];
        let has_port = || self.exports[volume].is_open && !self.orphans.contains_key(volume);
        !self.is_stopped && device.has_work() && (device.is_fenced() || has_port())
    }

    /// Arranges for the work that a client still has after this iteration.
    fn schedule(&mut self, key: usize, io: &mut FrontIo) {
        if self.may_start(key) {
            self.clients[key].request_turn(&mut self.waits, io);
        }
        let Client { volume, device, .. } = &self.clients[key];
        if device.is_draining()
            && !device.is_fenced()
            && let Some(export) = self.exports.get_mut(volume)
            && export.may_lift_limits(io.now_us)
        {
            self.thread.send(VolumeMessage::LiftLimits { port: export.port }.into());
        }
    }

    /// Acts on the outcome of a call of a client or its device.
    fn settle(&mut self, key: usize, outcome: Result<(), End>) {
        if let Err(end) = outcome {
            return self.close(key, end);
        }
        self.touch(key);
        let Client { volume, ref device, .. } = self.clients[key];
        if device.is_fenced()
            && let Some(export) = self.exports.get_mut(&volume)
            && export.client.take_if(|client| *client == key).is_some()
        {
            warn!(volume = volume.0, "fenced a vhost-user client of an earlier attachment");
            self.clients[key].pass.iter_mut().for_each(Pass::revoke);
            self.close_fenced_except(key, volume);
        }
    }

    fn touch(&mut self, key: usize) {
        if !self.touched.contains(&key) {
            self.touched.push(key);
        }
    }

    fn touch_client_of(&mut self, volume: VolumeId) {
        if let Some(key) = self.exports.get(&volume).and_then(|export| export.client) {
            self.touch(key);
        }
    }

    /// Keeps the requests of an export until its volume has a new port (rule V6).
    fn park(&mut self, port: PortKey) {
        let exports = self.exports.values_mut();
        exports.filter(|export| export.port == port).for_each(|export| export.is_open = false);
    }

    fn on_port_removed(&mut self, port: PortKey) {
        self.park(port);
        let lost = self.ops.iter().filter(|(_, op)| op.port == port);
        for key in Vec::from_iter(lost.map(|(key, _)| key)) {
            let PendingOp { requester, volume, .. } = self.ops.remove(key);
            match requester {
                Some((client, request)) => {
                    self.clients[client].device.retry(request);
                    self.touch(client);
                }
                None => self.forget_orphan(volume),
            }
        }
    }

    fn orphan_ops_of(&mut self, key: usize) {
        for (_, op) in &mut self.ops {
            if op.requester.take_if(|(client, _)| *client == key).is_some() {
                *self.orphans.entry(op.volume).or_default() += 1;
            }
        }
    }

    fn forget_orphan(&mut self, volume: VolumeId) {
        let count = self.orphans.get_mut(&volume).expect("every orphan is counted");
        *count -= 1;
        if *count == 0 {
            self.orphans.remove(&volume);
            self.touch_client_of(volume);
        }
    }
}

/// The life cycle of exports and clients.
impl VhostFront {
    fn accept(&mut self, volume: VolumeId, listener: Arc<OwnedFd>, io: &mut FrontIo) {
        match socket::accept(&listener) {
            Ok(socket) => self.admit(volume, Arc::new(socket), io),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            // The process is probably out of descriptors.
            Err(_) => {
                self.backoffs.insert(volume, io.now_us + ACCEPT_BACKOFF_US);
                return;
            }
        }
        self.waits.start(Awaited::Connection(volume), listener, io);
    }

    /// An export has one client (rule V3). A second one is disconnected at once. The process of an
    /// earlier export is fenced from its first message on, and takes no part in that (rule V6).
    fn admit(&mut self, volume: VolumeId, socket: Arc<OwnedFd>, io: &mut FrontIo) {
        let Export { id, client: previous, .. } = self.exports[&volume];
        if let Some(previous) = previous.filter(|key| self.clients[*key].has_hung_up()) {
            self.close(previous, End::Closed);
        }
        let Ok(process) = self.processes.identify(socket.as_fd()) else { return };
        let owner = process.map(|process| clients::Client {
            process,
            volume,
            protocol: Protocol::VhostUser,
        });
        let export = self.exports.get_mut(&volume).expect("only an export has a listener");
        let is_acceptable = |owner| self.processes.check(owner, &[id]).is_ok();
        if export.client.is_some() && owner.is_none_or(is_acceptable) {
            return;
        }
        let (pass, is_fenced) = match owner.map(|owner| self.processes.admit(owner, id, &[id])) {
            None => (None, false),
            Some(Admission::Admitted(pass)) => (Some(pass), false),
            Some(Admission::Fenced(pass)) => (Some(pass), true),
            Some(Admission::Deferred) => return,
        };
        let (key, device) = (self.clients.vacant_key(), Device::new(export.disk.clone()));
        let mut client = Client::new(key, volume, device, socket.clone());
        client.pass = pass;
        self.clients.insert(client);
        if is_fenced {
            self.clients[key].device.fence().expect("a new device has no requests");
            self.close_fenced_except(key, volume);
        } else {
            export.client = Some(key);
        }
        self.waits.start(Awaited::Client(key, ClientEvent::Message), socket, io);
    }

    fn close(&mut self, key: usize, end: End) {
        let client = self.clients.remove(key);
        let volume = client.volume;
        client.end(&end);
        self.touched.retain(|other| *other != key);
        self.waits.abandon(|awaited| matches!(awaited, Awaited::Client(owner, _) if owner == key));
        self.orphan_ops_of(key);
        // The export of a fenced client may have ended.
        let Some(export) = self.exports.get_mut(&volume) else { return };
        export.client.take_if(|client| *client == key);
        if let End::Violation(violation) = end
            && export.logged.replace(violation) != Some(violation)
        {
            warn!(volume = volume.0, %violation, "disconnected a vhost-user client");
        }
    }

    fn update(&mut self, volume: VolumeId, change: impl FnOnce(&mut Disk)) {
        // A takeover may have ended the export before the supervisor's message.
        let Some(export) = self.exports.get_mut(&volume) else { return };
        change(&mut export.disk);
        if let Some(key) = export.client {
            self.clients[key].device.set_disk(export.disk.clone());
            self.touch(key);
        }
    }

    /// The client stays connected, because its guest would otherwise hang instead of getting errors.
    fn withdraw(&mut self, volume: VolumeId) {
        let Some(export) = self.exports.remove(&volume) else { return };
        self.backoffs.remove(&volume);
        self.waits.abandon(|awaited| awaited == Awaited::Connection(volume));
        if let Some(key) = export.client {
            self.close_fenced_except(key, volume);
            self.orphan_ops_of(key);
            let fenced = self.clients[key].device.fence();
            self.settle(key, fenced.map_err(End::from));
        }
    }

    fn close_fenced_except(&mut self, key: usize, volume: VolumeId) {
        let is_older = |(other, client): &(usize, &Client)| {
            *other != key && client.volume == volume && client.device.is_fenced()
        };
        if let Some((older, _)) = self.clients.iter().find(is_older) {
            self.close(older, End::Closed);
        }
    }

    fn volume_of(&self, port: PortKey) -> Option<VolumeId> {
        self.exports.iter().find(|(_, export)| export.port == port).map(|(volume, _)| *volume)
    }
}

/// Returns the operation for a piece of work, or `None` if there is nothing to do.
fn client_op(work: Work) -> Option<ClientOp> {
    match work {
        Work::Read { offset, len } => Some(ClientOp::Read { offset, len }),
        Work::Write { offset, data } => Some(ClientOp::Write { offset, data }),
        Work::Discard { offset, len } => discard(offset, len),
        Work::Zero { offset, len } => Some(ClientOp::Zero { offset, len }),
        Work::Flush => Some(ClientOp::Flush),
    }
}

fn part(segment: &Segment) -> Part<'_> {
    match segment {
        Segment::Data(data) => Part::Data(data),
        Segment::Zeros(len) => Part::Zeros(*len),
        Segment::Allocated(_) | Segment::Unchanged(_) => unreachable!("a read returns its data"),
    }
}
