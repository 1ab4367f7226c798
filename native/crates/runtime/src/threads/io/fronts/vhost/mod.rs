//! The vhost-user-blk front end (`docs/internals/vhost-user.md`, whose rules the comments cite). It serves
//! the queues of virtual machines from their own memory. The crate `vhost` implements the protocol; this
//! module owns the listeners and the connections, and passes their requests to the ports.
//!
//! Requests are taken only when a ring operation has completed, and only a limited number at a time. A
//! guest that keeps its queues full therefore cannot hold up the event loop.

mod client;
mod export;
mod merge;
mod operations;
mod socket;
#[cfg(test)]
mod tests;
mod waits;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use shoal_budget::{RequestBudget, Share};
use shoal_engine::client::{ClientError, ClientReply, OpKind, OpResult};
use shoal_types::VolumeId;
use shoal_types::buffer::BufferPool;
use shoal_vhost::{Device, Disk, LentPiece, Step};
use slab::Slab;
use tracing::warn;

use client::{Client, End};
use export::Export;
use merge::{Merged, Merger};
use operations::{client_op, part};
use waits::{Awaited, ClientEvent, Waits};

use super::{FrontEnd, FrontIo, FrontMessage, FrontParts, VolumeChange};
use crate::clients::{self, Admission, LocalClients, Pass, Process, Protocol};
use crate::ring::{FrontTag, Sender};
use crate::threads::io::IoMessage;
use crate::threads::io::volumes::{Completed, Lender, PortKey, VolumeMessage};

/// The most steps of one client in one iteration of the event loop.
const STEPS_PER_TURN_MAX: usize = 128;
const ACCEPT_BACKOFF_US: u64 = 100_000;
/// A client that waits for space repeats one request in this time (rule V12).
const SPACE_PROBE_US: u64 = 250_000;

pub(super) fn front_end(parts: &FrontParts) -> Box<dyn FrontEnd> {
    Box::new(VhostFront {
        pool: parts.pool.clone(),
        budget: parts.budget.clone(),
        thread: parts.threads[parts.thread].clone(),
        processes: parts.clients.clone(),
        directory: parts.exports.clone(),
        warnings: parts.warnings.clone(),
        exports: BTreeMap::new(),
        clients: Slab::new(),
        touched: Vec::new(),
        ops: Slab::new(),
        orphans: BTreeMap::new(),
        has_new_orphans: false,
        waits: Waits::default(),
        backoffs: BTreeMap::new(),
        space_probe_us: None,
        is_stopped: false,
    })
}

/// Returns the message that makes the thread of `port` serve the export `id` on a listening socket.
/// Only that of a snapshot has more than one client.
pub fn serve(
    id: u64,
    volume: VolumeId,
    port: PortKey,
    disk: Disk,
    listener: Arc<OwnedFd>,
    is_snapshot: bool,
) -> FrontMessage {
    FrontMessage::new(move |front: &mut VhostFront, io| {
        front.withdraw(volume);
        socket::set_nonblocking(&listener);
        front.waits.start(Awaited::Connection(volume), listener.clone(), io);
        let is_open = io.ports.volume(port).is_some();
        let mut export = Export::new(id, listener, disk, port, is_snapshot);
        export.is_open = is_open;
        front.exports.insert(volume, export);
    })
}

/// Returns the message that replaces the listening socket of an export. Its clients stay connected.
pub fn set_listener(volume: VolumeId, listener: Arc<OwnedFd>) -> FrontMessage {
    FrontMessage::new(move |front: &mut VhostFront, io| {
        let Some(export) = front.exports.get_mut(&volume) else { return };
        socket::set_nonblocking(&listener);
        export.listener = listener.clone();
        front.backoffs.remove(&volume);
        front.waits.abandon(|awaited| awaited == Awaited::Connection(volume));
        front.waits.start(Awaited::Connection(volume), listener, io);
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
        for key in front.clients_of(volume) {
            front.close(key, End::Closed);
        }
        front.withdraw(volume);
    })
}

/// An operation that has been submitted.
struct PendingOp {
    /// The keys of its client and of its request, unless that client has gone or was fenced.
    requester: Option<(usize, usize)>,
    /// The keys of the further requests that were merged into it.
    others: Vec<usize>,
    volume: VolumeId,
    port: PortKey,
    description: Completed,
    /// The size of the data that it writes or reads.
    data_bytes: u64,
    /// Set if it is a loan, and has a requester.
    lender: Option<Lender>,
}

impl PendingOp {
    fn is_of(&self, client: usize) -> bool {
        self.requester.is_some_and(|(owner, _)| owner == client)
    }
}

/// The operations of one volume that are still in flight although their client has disconnected or
/// was fenced.
struct Orphans {
    count: usize,
    memory: Share,
}

struct VhostFront {
    pool: BufferPool,
    budget: RequestBudget,
    /// This thread's own inbox.
    thread: Sender<IoMessage>,
    processes: Arc<LocalClients>,
    directory: Arc<super::nbd::ExportDirectory>,
    warnings: crate::warnings::Warnings,
    exports: BTreeMap<VolumeId, Export>,
    /// The clients of the exports, and for each volume at most as many fenced ones as its export had.
    clients: Slab<Client>,
    /// The clients that the next flush has to visit.
    touched: Vec<usize>,
    ops: Slab<PendingOp>,
    /// The requests in flight of clients that have disconnected. The next client of the volume
    /// waits for them, so that an old write cannot follow its own resubmission (rule V5).
    orphans: BTreeMap<VolumeId, Orphans>,
    /// Whether some of those are writes that have yet to be abandoned.
    has_new_orphans: bool,
    waits: Waits,
    /// When each listener that has failed accepts again.
    backoffs: BTreeMap<VolumeId, u64>,
    /// When the clients that wait for space try again.
    space_probe_us: Option<u64>,
    is_stopped: bool,
}

impl FrontEnd for VhostFront {
    fn on_completion(&mut self, tag: FrontTag, result: i32, io: &mut FrontIo) {
        match self.waits.complete(tag.key) {
            Some((Awaited::Connection(volume), listener)) => self.accept(volume, listener, io),
            Some((Awaited::Client(key, event), fd)) => {
                // A message may change the guest's memory, or fence the device (rule V14).
                if event == ClientEvent::Message {
                    let own = self.ops.iter().filter(|(_, op)| op.is_of(key));
                    own.filter_map(|(_, op)| op.lender.as_ref()).for_each(Lender::recall);
                }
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

    fn on_result(&mut self, key: u64, result: OpResult, io: &mut FrontIo) -> Option<Completed> {
        let op = self.ops.remove(key as usize);
        let PendingOp { requester, others, volume, port, description, data_bytes, lender } = op;
        let was_lent = lender.is_some();
        let is_refused = lender.is_some_and(|lender| result.is_err() && lender.is_refused());
        let Some((client, request)) = requester else {
            self.forget_orphan(volume, data_bytes);
            return None;
        };
        self.clients[client].memory.release(data_bytes);
        let device = &mut self.clients[client].device;
        let mut requests = std::iter::once(request).chain(others);
        let done = match result {
            Ok(ClientReply::Read(segments)) if was_lent && segments.is_empty() => {
                device.complete_lent(request)
            }
            Ok(ClientReply::Read(segments)) => device.complete(request, segments.iter().map(part)),
            Ok(ClientReply::Written | ClientReply::Flushed) => {
                requests.try_for_each(|one| device.complete(one, std::iter::empty()))
            }
            Err(ClientError::NoSpace) => {
                requests.for_each(|one| device.hold(one));
                self.space_probe_us.get_or_insert(io.now_us + SPACE_PROBE_US);
                self.touch(client);
                return None;
            }
            Err(ClientError::Closed) => {
                requests.for_each(|one| device.retry(one));
                self.touch(client);
                self.park(port);
                return None;
            }
            // The repetition uses the guest's present memory, or finds what is wrong with it.
            Err(ClientError::Interrupted) if is_refused => {
                device.retry(request);
                self.touch(client);
                return None;
            }
            Err(_) => requests.try_for_each(|one| device.fail(one)),
        };
        self.settle(client, done.map_err(End::from));
        Some(description)
    }

    fn check_senders(&mut self, io: &mut FrontIo) {
        self.clients.iter_mut().for_each(|(_, client)| client.is_in_doubt = true);
        let requesters = self.ops.iter().filter_map(|(_, op)| op.requester);
        for key in BTreeSet::from_iter(requesters.map(|(client, _)| client)) {
            if self.clients[key].has_hung_up() {
                self.close(key, End::HungUp);
            }
        }
        self.abandon_orphans(io);
    }

    fn on_change(&mut self, change: VolumeChange, _io: &mut FrontIo) {
        match change {
            VolumeChange::Opened { port, volume } => {
                if let Some(export) = self.exports.get_mut(&volume) {
                    export.port = port;
                    export.is_open = true;
                    self.touch_clients_of(volume);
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
        self.probe_for_space(io.now_us);
        while let Some(key) = self.touched.pop() {
            match self.clients[key].flush(&mut self.waits, io) {
                Ok(()) => self.schedule(key, io),
                Err(end) => self.close(key, end),
            }
        }
        self.abandon_orphans(io);
        let now_us = io.now_us;
        for (volume, _) in self.backoffs.extract_if(.., |_, until_us| *until_us <= now_us) {
            self.waits.start(
                Awaited::Connection(volume),
                self.exports[&volume].listener.clone(),
                io,
            );
        }
        self.waits.flush(io);
        self.backoffs.values().copied().chain(self.space_probe_us).min()
    }

    /// Stops serving guests. The connections end with the process. Their open requests stay
    /// recorded for the next one.
    fn stop(&mut self, _io: &mut FrontIo) {
        self.is_stopped = true;
        self.waits.stop();
    }

    fn is_used(&self, _port: PortKey, volume: VolumeId) -> bool {
        self.exports.get(&volume).is_some_and(|export| !export.clients.is_empty())
    }

    fn clients(&self, port: PortKey) -> u32 {
        self.volume_of(port).map_or(0, |volume| self.exports[&volume].clients.len() as u32)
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
        // The queues of a machine that has died stay mapped, with the requests that it has left there.
        if std::mem::take(&mut self.clients[key].is_in_doubt) && self.clients[key].has_hung_up() {
            return Err(End::HungUp);
        }
        let export = self.exports.get(&self.clients[key].volume);
        let is_divided = export.is_some_and(|export| io.ports.is_divided(export.port));
        let mut merger = Merger::default();
        for _ in 0..STEPS_PER_TURN_MAX {
            if !self.clients[key].memory.has_room() {
                break;
            }
            if is_divided && let Some((request, piece)) = self.clients[key].device.lend()? {
                merger.take(&self.pool).map_or(Ok(()), |merged| self.submit(key, merged, io))?;
                self.lend(key, request, piece, io);
                continue;
            }
            let (request, work) = match self.clients[key].device.step(&self.pool)? {
                Step::Start(request, work) => (request, work),
                Step::Continue => continue,
                Step::Idle => break,
            };
            for merged in merger.push(request, work, &self.pool).into_iter().flatten() {
                self.submit(key, merged, io)?;
            }
        }
        merger.take(&self.pool).map_or(Ok(()), |merged| self.submit(key, merged, io))
    }

    fn submit(&mut self, key: usize, merged: Merged, io: &mut FrontIo) -> Result<(), End> {
        let Merged { request, others, work } = merged;
        let Client { volume, ref mut device, .. } = self.clients[key];
        let Some(op) = client_op(work) else {
            return Ok(device.complete(request, std::iter::empty())?);
        };
        let port = self.exports.get(&volume).expect("a fenced device starts no work").port;
        let range = op.range();
        let description =
            Completed { kind: op.kind(), offset: range.start, length: range.end - range.start };
        let requester = Some((key, request));
        let data_bytes = op.data_bytes();
        self.clients[key].memory.add(data_bytes);
        let pending =
            PendingOp { requester, others, volume, port, description, data_bytes, lender: None };
        io.submit(port, self.ops.insert(pending) as u64, op);
        Ok(())
    }

    /// Submits a piece whose data its lane will copy.
    fn lend(&mut self, key: usize, request: usize, piece: LentPiece, io: &mut FrontIo) {
        let volume = self.clients[key].volume;
        let port = self.exports[&volume].port;
        let (loan, lender, description) = operations::lend(piece);
        let data_bytes = description.length;
        self.clients[key].memory.add(data_bytes);
        let pending = PendingOp {
            requester: Some((key, request)),
            others: Vec::new(),
            volume,
            port,
            description,
            data_bytes,
            lender: Some(lender),
        };
        io.lend(port, self.ops.insert(pending) as u64, loan);
    }

    /// Lets each client that waits for space repeat one request, if that is due.
    fn probe_for_space(&mut self, now_us: u64) {
        if self.space_probe_us.take_if(|due_us| *due_us <= now_us).is_none() {
            return;
        }
        let waiting = self.clients.iter().filter(|(_, client)| client.device.waits_for_space());
        for key in Vec::from_iter(waiting.map(|(key, _)| key)) {
            self.clients[key].device.probe_for_space();
            self.touch(key);
            self.space_probe_us = Some(now_us + SPACE_PROBE_US);
        }
    }

    /// Returns whether a client's requests can be started now. A fenced client needs no port for
    /// that, because its requests fail.
    fn may_start(&self, key: usize) -> bool {
        let Client { volume, device, memory, .. } = &self.clients[key];
        let has_port = || self.exports[volume].is_open && !self.orphans.contains_key(volume);
        let has_work = device.has_work() && memory.has_room();
        !self.is_stopped && has_work && (device.is_fenced() || has_port())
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

    /// Handles the result of a call on a client or its device. An error closes the connection, and
    /// a client whose device turns out to be fenced is removed from its export.
    fn settle(&mut self, key: usize, outcome: Result<(), End>) {
        if let Err(end) = outcome {
            return self.close(key, end);
        }
        self.touch(key);
        let Client { volume, ref device, .. } = self.clients[key];
        if device.is_fenced()
            && let Some(export) = self.exports.get_mut(&volume)
            && export.remove_client(key)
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

    fn clients_of(&self, volume: VolumeId) -> Vec<usize> {
        self.exports.get(&volume).map(|export| export.clients.clone()).unwrap_or_default()
    }

    fn touch_clients_of(&mut self, volume: VolumeId) {
        for key in self.clients_of(volume) {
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
            let PendingOp { requester, others, volume, data_bytes, .. } = self.ops.remove(key);
            match requester {
                Some((client, request)) => {
                    let Client { device, memory, .. } = &mut self.clients[client];
                    memory.release(data_bytes);
                    std::iter::once(request).chain(others).for_each(|one| device.retry(one));
                    self.touch(client);
                }
                None => self.forget_orphan(volume, data_bytes),
            }
        }
    }

    fn orphan_ops_of(&mut self, key: usize) {
        for (_, op) in &mut self.ops {
            if op.is_of(key) {
                op.requester = None;
                op.lender = None;
                self.has_new_orphans = true;
                let none = || Orphans { count: 0, memory: self.budget.share() };
                let orphans = self.orphans.entry(op.volume).or_insert_with(none);
                orphans.count += 1;
                orphans.memory.add(op.data_bytes);
                self.clients[key].memory.release(op.data_bytes);
            }
        }
    }

    /// Abandons the writes of the clients that are gone or fenced (rule C6 of `docs/internals/clients.md`).
    fn abandon_orphans(&mut self, io: &mut FrontIo) {
        if !std::mem::take(&mut self.has_new_orphans) {
            return;
        }
        for (key, op) in &self.ops {
            if op.requester.is_none() && matches!(op.description.kind, OpKind::Write | OpKind::Zero)
            {
                io.abandon(op.port, key as u64);
            }
        }
    }

    fn forget_orphan(&mut self, volume: VolumeId, data_bytes: u64) {
        let orphans = self.orphans.get_mut(&volume).expect("every orphan is counted");
        orphans.count -= 1;
        orphans.memory.release(data_bytes);
        if orphans.count == 0 {
            self.orphans.remove(&volume);
            self.touch_clients_of(volume);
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

    /// Accepts a new connection to a volume's socket. A client beyond the limit of the export is
    /// disconnected at once (rule V3). The process of an earlier export is fenced from its first
    /// message on, and takes no part in that (rule V6).
    fn admit(&mut self, volume: VolumeId, socket: Arc<OwnedFd>, io: &mut FrontIo) {
        let id = self.exports[&volume].id;
        for previous in self.clients_of(volume) {
            if self.clients[previous].has_hung_up() {
                self.close(previous, End::Closed);
            }
        }
        let Ok(process) = self.processes.identify(socket.as_fd()) else { return };
        let owner = process.map(|process| clients::Client {
            process,
            volume,
            protocol: Protocol::VhostUser,
        });
        let is_acceptable = |owner| self.processes.check(owner, &[id]).is_ok();
        if owner.is_none_or(is_acceptable) && self.is_taken(volume, process) {
            return;
        }
        let export = self.exports.get_mut(&volume).expect("only an export has a listener");
        let (pass, is_fenced) = match owner.map(|owner| self.processes.admit(owner, id, &[id])) {
            None => (None, false),
            Some(Admission::Admitted(pass)) => {
                (Some(pass.extend_to(Arc::downgrade(&socket))), false)
            }
            Some(Admission::Fenced(pass)) => (Some(pass), true),
            Some(Admission::Deferred) => return,
        };
        let key = self.clients.vacant_key();
        let device = Device::new(export.disk.clone());
        let mut client = Client::new(key, volume, device, self.budget.share(), socket.clone());
        client.pass = pass;
        self.clients.insert(client);
        if is_fenced {
            self.clients[key].device.fence().expect("a new device has no requests");
            self.close_fenced_except(key, volume);
        } else {
            export.clients.push(key);
        }
        io.expect_successor();
        self.waits.start(Awaited::Client(key, ClientEvent::Message), socket, io);
    }

    /// Returns whether the export has no room for `newcomer`. A machine keeps its place while it is
    /// disconnected, because it will resend its writes (rule C5 of `docs/internals/clients.md`).
    fn is_taken(&self, volume: VolumeId, newcomer: Option<Process>) -> bool {
        let export = &self.exports[&volume];
        if export.clients.len() >= export.clients_max {
            return true;
        }
        // The readers of a snapshot have no owner.
        if export.clients_max > 1 {
            return false;
        }
        let host = self.directory.tls.writers.lock().writer_of(volume).map(str::to_owned);
        if let Some(host) = host {
            let message =
                format!("a vhost-user client was refused, because host {host} has the disk");
            self.warnings.send("vhost_refused", Some(volume), message);
            return true;
        }
        let nbd_writer = || {
            let ids = self.directory.of_volume(volume).filter(|target| !target.ids.is_shared)?.ids;
            let protocol = Protocol::VhostUser;
            let client = clients::Client { process: newcomer?, volume, protocol };
            self.processes.rival_writer(client, &ids.all)
        };
        let owner = self.processes.other_owner(export.id, newcomer).or_else(nbd_writer);
        let Some(Process { pid, .. }) = owner else { return false };
        let message = format!(
            "a second vhost-user client was refused, because process {pid} has the disk and may \
             reconnect; stop that process, or delete the export with --force and create it again"
        );
        self.warnings.send("vhost_refused", Some(volume), message);
        true
    }

    fn close(&mut self, key: usize, end: End) {
        self.orphan_ops_of(key);
        let client = self.clients.remove(key);
        let volume = client.volume;
        client.end(&end);
        self.touched.retain(|other| *other != key);
        self.waits.abandon(|awaited| matches!(awaited, Awaited::Client(owner, _) if owner == key));
        // The export of a fenced client may have ended.
        let Some(export) = self.exports.get_mut(&volume) else { return };
        export.remove_client(key);
        if let End::Violation(violation) = end
            && export.logged.replace(violation) != Some(violation)
        {
            warn!(volume = volume.0, %violation, "disconnected a vhost-user client");
            let message = format!(
                "its vhost-user client was disconnected, and may connect again: {violation}"
            );
            self.warnings.send("vhost_violation", Some(volume), message);
        }
    }

    fn update(&mut self, volume: VolumeId, change: impl FnOnce(&mut Disk)) {
        // A takeover may have ended the export before the supervisor's message.
        let Some(export) = self.exports.get_mut(&volume) else { return };
        change(&mut export.disk);
        let disk = export.disk.clone();
        for key in self.clients_of(volume) {
            self.clients[key].device.set_disk(disk.clone());
            self.touch(key);
        }
    }

    /// Ends the export of a volume. Its client stays connected, because the guest would otherwise
    /// hang instead of getting errors.
    fn withdraw(&mut self, volume: VolumeId) {
        let Some(export) = self.exports.remove(&volume) else { return };
        self.backoffs.remove(&volume);
        self.waits.abandon(|awaited| awaited == Awaited::Connection(volume));
        export.clients.iter().for_each(|key| self.close_fenced_except(*key, volume));
        for key in export.clients {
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
