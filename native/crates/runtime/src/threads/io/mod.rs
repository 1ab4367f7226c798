//! The I/O thread, which runs the heads of some volumes, serves their NBD and ublk clients, and
//! owns their connections to the stores. Each volume stays on one thread, so its I/O path has no
//! lock and no thread hop. The supervisor controls the thread through [`IoMessage`].

mod action;
mod direct_reads;
mod exports;
mod head_table;
mod hosted_head;
mod load_front;
mod message;
mod nbd_client;
mod nbd_front;
mod shared;
mod translate;
mod ublk_front;

use std::sync::Arc;
use std::time::Duration;

use shoal_engine::client::{ClientError, ClientReply, OpKind};
use shoal_engine::head::{HeadCommand, HeadEvent, ReportReason};
use shoal_engine::shared::SharedEvent;
use shoal_types::buffer::BufferPool;
use shoal_types::{DiskId, PgView, VolumeId};

use action::{Completed, FrontAction};
use direct_reads::DirectReads;
pub use exports::{ExportDirectory, ExportTarget};
use head_table::HeadTable;
use hosted_head::HostedHead;
use load_front::LoadFront;
pub use load_front::{Load, LoadError, LoadReport, LoadRequest};
pub use message::{HeadNotice, HeadReport, IoMessage, MovedClient, NewHead};
use nbd_front::NbdFront;
use shared::{LocalWork, SharedVolumes};
pub use shared::{NewShared, SharedMessage};
pub use ublk_front::NewDevice;
use ublk_front::UblkFront;

use crate::metrics::SlowLog;
use crate::net::{ConnEvent, DirectRead, LinkEvent, Links, LocalReply, LocalRequest, PeerConns};
use crate::os::clock;
use crate::ring::Tag;
use crate::ring::{BusyPoll, Completion, Mailbox, Reactor, Sender};

pub use shoal_meta::local::HeadKey;

/// Delivers the heads' notices to the supervisor. It must not block.
pub type HeadSink = Arc<dyn Fn(HeadNotice) + Send + Sync>;

/// The size of an I/O thread's submission queue.
pub const RING_ENTRIES: u32 = 1024;

/// The state of one I/O thread.
pub struct IoThread {
    reactor: Reactor<Tag>,
    inbox: Mailbox<IoMessage>,
    /// The senders of all I/O threads, including this one, by index.
    threads: Vec<Sender<IoMessage>>,
    heads: HeadTable,
    shared: SharedVolumes,
    nbd: NbdFront,
    ublk: UblkFront,
    load: LoadFront,
    conns: PeerConns,
    links: Links,
    direct_reads: DirectReads,
    busy_poll: BusyPoll,
    notices: HeadSink,
    slow: Arc<SlowLog>,
    stopping: bool,
    now_us: u64,
    lease_until_us: u64,
    conn_events: Vec<ConnEvent>,
    link_events: Vec<LinkEvent>,
    actions: Vec<FrontAction>,
}

/// The components from which an [`IoThread`] is built.
pub struct IoParts {
    /// This thread's position in `threads`.
    pub index: usize,
    pub reactor: Reactor<Tag>,
    pub inbox: Mailbox<IoMessage>,
    pub threads: Vec<Sender<IoMessage>>,
    pub directory: Arc<ExportDirectory>,
    pub pool: BufferPool,
    pub links: Links,
    pub notices: HeadSink,
    pub slow: Arc<SlowLog>,
    /// How long the thread may poll instead of sleeping, in microseconds.
    pub poll_us: u64,
}

impl IoThread {
    /// Builds the thread's state. Call it on the thread that created the reactor.
    pub fn new(parts: IoParts) -> Self {
        Self {
            reactor: parts.reactor,
            inbox: parts.inbox,
            shared: SharedVolumes::new(parts.threads[parts.index].clone()),
            threads: parts.threads,
            heads: HeadTable::default(),
            nbd: NbdFront::new(parts.index, parts.directory, parts.pool.clone()),
            direct_reads: DirectReads::new(parts.pool.clone()),
            ublk: UblkFront::new(parts.pool),
            load: LoadFront::default(),
            busy_poll: BusyPoll::new(parts.poll_us),
            conns: PeerConns::new(),
            links: parts.links,
            notices: parts.notices,
            slow: parts.slow,
            stopping: false,
            now_us: clock::now_us(),
            lease_until_us: 0,
            conn_events: Vec::new(),
            link_events: Vec::new(),
            actions: Vec::new(),
        }
    }

    /// Runs the event loop until [`IoMessage::Stop`].
    ///
    /// # Panics
    /// If io_uring fails.
    pub fn run(mut self) {
        let mut done = Vec::new();
        loop {
            self.settle();
            if self.stopping && self.reactor.in_flight() == 0 {
                return;
            }
            let timeout = self.timeout();
            self.busy_poll
                .wait(&mut self.reactor, &self.inbox, timeout, &mut done)
                .expect("io_uring failed");
            self.now_us = clock::now_us();
            for Completion { tag, result } in done.drain(..) {
                self.on_completion(tag, result);
            }
            self.take_messages();
            self.tick();
        }
    }

    fn timeout(&self) -> Option<Duration> {
        let (links, nbd) = (self.links.next_deadline_us(), self.nbd.next_deadline_us());
        let (heads, shared) = (self.heads.next_deadline_us(), self.shared.next_deadline_us());
        let all = [heads, shared, links, nbd, self.load.next_deadline_us()];
        let due_us = all.into_iter().flatten().min()?;
        Some(Duration::from_micros(due_us.saturating_sub(self.now_us).max(1)))
    }

    fn tick(&mut self) {
        self.links.tick(self.now_us);
        self.nbd.tick(self.now_us, &mut self.reactor);
        self.load.tick(self.now_us);
        self.heads.tick(self.now_us);
        self.shared.tick(self.now_us);
    }

    fn on_completion(&mut self, tag: Tag, result: i32) {
        match tag {
            Tag::NbdAccept if self.stopping => {}
            Tag::NbdAccept => self.nbd.on_accept(result, self.now_us, &mut self.reactor),
            Tag::NbdRecv(client) => self.nbd.on_recv(client, result, &mut self.actions),
            Tag::NbdSend(client) => self.nbd.on_send(client, result, &mut self.actions),
            Tag::Ublk { queue, tag } => {
                let (reactor, actions) = (&mut self.reactor, &mut self.actions);
                self.ublk.on_cqe(queue, tag, result, reactor, actions);
            }
            Tag::PeerRecv(conn) => self.conns.on_recv(conn, result, &mut self.conn_events),
            Tag::PeerSend(conn) => self.conns.on_send(conn, result),
            Tag::DirectRead(key) => self.on_direct_read(key, result),
            Tag::Disk(_) | Tag::Timed(..) => unreachable!("an I/O thread has no store"),
        }
    }

    /// Starts a head's request, as a direct read if the store is local and permits one.
    fn start_request(&mut self, disk: DiskId, local: LocalRequest) {
        match self.links.plan_read(disk, &local.request, self.now_us) {
            Some(DirectRead::Done(reply)) => {
                let reply = LocalReply { owner: local.owner, request_id: local.request_id, reply };
                self.links.on_local_reply(self.now_us, disk, reply, &mut self.link_events);
            }
            Some(DirectRead::Disk(read)) => {
                self.direct_reads.start(disk, local, read, &mut self.reactor);
            }
            None => self.send_to_store(disk, local),
        }
    }

    fn on_direct_read(&mut self, key: usize, result: i32) {
        match self.direct_reads.finish(key, result) {
            (disk, Ok(reply)) => {
                self.links.on_local_reply(self.now_us, disk, reply, &mut self.link_events)
            }
            (disk, Err(request)) => self.send_to_store(disk, request),
        }
    }

    fn send_to_store(&mut self, disk: DiskId, local: LocalRequest) {
        let LocalRequest { owner, request_id, request } = local;
        self.links.send(disk, owner, request_id, request, &mut self.conns, &mut self.link_events);
    }

    fn take_messages(&mut self) {
        let mut batch = self.inbox.take();
        for message in batch.drain(..) {
            self.on_message(message);
        }
        self.inbox.recycle(batch);
    }

    fn on_message(&mut self, message: IoMessage) {
        match message {
            IoMessage::AddHead(new) => self.add_head(*new),
            IoMessage::Head { key, event } => self.dispatch_to_head(key, event),
            IoMessage::Shared { key, message } => self.on_shared_message(key, message),
            IoMessage::Lease { valid_until_us } => {
                self.lease_until_us = valid_until_us;
                self.broadcast(&HeadEvent::Lease { valid_until_us });
            }
            IoMessage::Rename { key, name } => {
                self.shared.rename(key, &name);
                self.heads.rename(key, name);
            }
            IoMessage::RemoveHead { key } => self.remove_head(key),
            IoMessage::CloseClients { key } => self.nbd.close_clients(key),
            IoMessage::EndExport { key } => self.nbd.end_export(key),
            IoMessage::Listen(listener) => self.nbd.listen(listener, &mut self.reactor),
            IoMessage::AdoptNbd(client) => {
                let has_head = self.volume_of(client.head).is_some();
                self.nbd.adopt(*client, has_head, &mut self.actions);
            }
            IoMessage::Link(message) => self.links.on_message(
                self.now_us,
                message,
                &mut self.conns,
                &mut self.reactor,
                &mut self.link_events,
            ),
            IoMessage::AddDevice(new) => self.ublk.add(*new),
            IoMessage::FenceDevice { volume, done } => {
                self.ublk.fence(volume, &mut self.reactor);
                done();
            }
            IoMessage::GrowDevice { key, size_bytes, done } => {
                self.ublk.grow(key, size_bytes);
                self.nbd.grow_kernel_client(key, size_bytes);
                done(self.is_responsive(key));
            }
            IoMessage::Load(request) => self.start_load(*request),
            IoMessage::Status(answer) => drop(answer.send(self.reports())),
            IoMessage::Stop => {
                self.stopping = true;
                self.nbd.stop(&mut self.reactor);
                self.ublk.stop();
                self.conns.close_all();
            }
        }
    }

    fn remove_head(&mut self, key: HeadKey) {
        // Deliver the requests that are already queued for the head.
        self.take_actions();
        // Closing fails the queued requests of a head that was never granted.
        self.dispatch_to_head(key, HeadEvent::Close { deadline_us: 0 });
        self.run_heads();
        self.heads.remove(key);
        self.shared.remove(key, &mut self.conns);
        self.nbd.head_removed(key);
        self.ublk.head_removed(key);
        self.load.head_removed(key, self.now_us);
    }

    fn on_shared_message(&mut self, key: HeadKey, message: SharedMessage) {
        let net = (&mut self.conns, &mut self.reactor);
        match message {
            SharedMessage::Add(new) => {
                self.ublk.head_added(new.volume, key, &mut self.reactor, &mut self.actions);
                self.shared.add(key, *new);
            }
            SharedMessage::Event(event) => self.shared.dispatch(self.now_us, key, event),
            SharedMessage::AddHead(new) => {
                // No command that was meant for the previous head may reach this one.
                self.run_heads();
                self.shared.set_head(key, Some(new.key));
                self.insert_head(*new);
            }
            SharedMessage::DropHead(head) => {
                self.run_heads();
                self.shared.set_head(key, None);
                self.heads.remove(head);
            }
            SharedMessage::Accepted(_) | SharedMessage::Dialled { .. } if self.stopping => {}
            SharedMessage::Accepted(established) => {
                self.shared.on_accepted(key, *established, net, &mut self.conn_events);
            }
            SharedMessage::Dialled { attempt, result } => {
                let established = result.ok().map(|established| *established);
                if let Some(event) = self.shared.on_dialled((key, attempt), established, net) {
                    self.shared.dispatch(self.now_us, key, event);
                }
            }
        }
    }

    /// Returns the volume whose clients use `key`.
    fn volume_of(&self, key: HeadKey) -> Option<VolumeId> {
        let shared = self.shared.get(key).map(|hosted| hosted.volume);
        shared.or_else(|| self.heads.get(key).map(|hosted| hosted.volume))
    }

    fn is_responsive(&self, key: HeadKey) -> bool {
        match self.shared.get(key) {
            Some(hosted) => hosted.is_responsive(self.now_us),
            None => self.heads.get(key).is_some_and(|head| head.is_responsive(self.now_us)),
        }
    }

    /// Returns one report per volume. That of a shared volume includes its head.
    fn reports(&self) -> Vec<HeadReport> {
        let is_direct =
            |key| self.shared.get(key).is_none() && self.shared.served_by(key).is_none();
        let direct = self.heads.iter().filter(|(key, _)| is_direct(*key));
        let direct = direct.map(|(key, hosted)| hosted.report(key, self.nbd.count(key)));
        let shared = self.shared.iter().map(|(key, hosted)| HeadReport {
            key,
            volume: hosted.volume,
            status: hosted.status(&self.heads),
            nbd_clients: self.nbd.count(key),
        });
        direct.chain(shared).collect()
    }

    fn start_load(&mut self, mut request: LoadRequest) {
        if request.load.writes && self.is_used(request.head) {
            return request.answer(Err(LoadError::InUse));
        }
        let has_head = self.volume_of(request.head).is_some();
        self.load.start(request, has_head, self.now_us, &mut self.actions);
    }

    /// Returns whether the head has an NBD client or a device, even an idle one.
    fn is_used(&self, head: HeadKey) -> bool {
        let volume = self.volume_of(head);
        self.nbd.has_clients(head) || volume.is_some_and(|volume| self.ublk.has_device(volume))
    }

    fn add_head(&mut self, new: NewHead) {
        self.ublk.head_added(new.volume, new.key, &mut self.reactor, &mut self.actions);
        self.insert_head(new);
    }

    fn insert_head(&mut self, new: NewHead) {
        let (key, valid_until_us) = (new.key, self.lease_until_us);
        self.heads.insert(key, HostedHead::new(new));
        self.dispatch_to_head(key, HeadEvent::Lease { valid_until_us });
    }

    fn dispatch_to_head(&mut self, key: HeadKey, event: HeadEvent) {
        let views = match &event {
            HeadEvent::View(view) | HeadEvent::ViewRefreshed { view, .. } => {
                std::slice::from_ref(view)
            }
            HeadEvent::Granted { views, .. } | HeadEvent::Chain { views, .. } => views,
            _ => &[],
        };
        for disk in views.iter().flat_map(PgView::targets) {
            self.links.reset_backoff(self.now_us, disk);
        }
        self.heads.dispatch(self.now_us, key, event);
    }

    /// Runs until no work remains: passes connection events and client requests to the heads, and
    /// executes the heads' commands.
    fn settle(&mut self) {
        loop {
            self.take_conn_events();
            self.take_link_events();
            self.take_actions();
            self.run_heads();
            if self.is_settled() {
                self.start_devices();
                self.links.flush();
                self.nbd.flush(&mut self.reactor, &mut self.actions);
                self.conns.flush(&mut self.reactor, &mut self.conn_events);
                if self.is_settled() {
                    return;
                }
            }
        }
    }

    fn start_devices(&mut self) {
        let head_of = |volume| {
            let shared = self.shared.iter().map(|(key, hosted)| (key, hosted.volume));
            let mut all = shared.chain(self.heads.iter().map(|(key, hosted)| (key, hosted.volume)));
            all.find(|(_, served)| *served == volume).map(|(key, _)| key)
        };
        self.ublk.start(&mut self.reactor, head_of);
    }

    fn is_settled(&self) -> bool {
        self.conn_events.is_empty()
            && self.link_events.is_empty()
            && self.actions.is_empty()
            && self.heads.commands.is_empty()
            && self.shared.is_settled()
    }

    fn take_conn_events(&mut self) {
        let mut events = std::mem::take(&mut self.conn_events);
        for event in events.drain(..) {
            if let Some(event) = self.links.on_conn(self.now_us, event, &mut self.link_events) {
                self.shared.on_conn(self.now_us, event);
            }
        }
        self.conn_events = events;
    }

    fn take_link_events(&mut self) {
        let mut events = std::mem::take(&mut self.link_events);
        for event in events.drain(..) {
            match event {
                LinkEvent::Reply { disk, owner, request_id, reply } => {
                    self.dispatch_to_head(owner, HeadEvent::Reply { disk, request_id, reply });
                }
                LinkEvent::Connected { disk } => self.broadcast(&HeadEvent::Connected { disk }),
                LinkEvent::Disconnected { disk } => {
                    self.broadcast(&HeadEvent::Disconnected { disk });
                }
            }
        }
        self.link_events = events;
    }

    fn broadcast(&mut self, event: &HeadEvent) {
        self.heads.broadcast(self.now_us, event);
    }

    fn take_actions(&mut self) {
        // Stop a write load before a user's first request reaches the head. Any user with a queued
        // request is already registered with its front end.
        if self.load.writes_to().is_some_and(|head| self.is_used(head)) {
            self.load.yield_to_user(self.now_us);
        }
        let mut actions = std::mem::take(&mut self.actions);
        for action in actions.drain(..) {
            match action {
                FrontAction::Move { thread, client } => {
                    self.threads[thread].send(IoMessage::AdoptNbd(client));
                }
                FrontAction::Submit { head, op_id, op } => {
                    self.busy_poll.on_started(self.now_us);
                    let is_wanted = !self.load.is_obsolete(op_id);
                    if is_wanted && self.shared.get(head).is_some() {
                        self.shared.dispatch(self.now_us, head, SharedEvent::Request { op_id, op });
                    } else if is_wanted && self.heads.has(head) {
                        self.heads.dispatch(self.now_us, head, HeadEvent::Request { op_id, op });
                    } else {
                        self.complete(op_id, Err(ClientError::Closed));
                    }
                }
            }
        }
        actions.append(&mut self.actions);
        self.actions = actions;
    }

    /// Passes a result to the operation's front end. Returns `None` if it no longer has a
    /// requester.
    fn complete(
        &mut self,
        op_id: u64,
        result: Result<ClientReply, ClientError>,
    ) -> Option<Completed> {
        self.busy_poll.on_finished(self.now_us);
        if UblkFront::owns(op_id) {
            Some(self.ublk.complete(op_id, result, &mut self.reactor))
        } else if LoadFront::owns(op_id) {
            self.load.complete(op_id, result, clock::now_us(), &mut self.actions)
        } else {
            Some(self.nbd.complete(op_id, result, &mut self.actions))
        }
    }

    fn run_heads(&mut self) {
        loop {
            while let Some((key, command)) = self.heads.commands.pop_front() {
                self.execute(key, command);
            }
            match self.shared.run(&mut self.conns, &self.links) {
                None => return,
                Some(LocalWork::Submit { head, op_id, op }) => {
                    self.busy_poll.on_started(self.now_us);
                    self.heads.dispatch(self.now_us, head, HeadEvent::Request { op_id, op });
                }
                Some(LocalWork::Complete { key, op_id, result, trace }) => {
                    let failed = result.is_err();
                    let completed = self.complete(op_id, result);
                    if let (Some(completed), Some(hosted)) = (completed, self.shared.get(key)) {
                        let now_us = clock::now_us();
                        hosted.meter.measure(&completed, failed, &trace, now_us, &self.slow);
                    }
                }
            }
        }
    }

    fn execute(&mut self, key: HeadKey, command: HeadCommand) {
        match command {
            HeadCommand::Send { disk, request_id, request } => {
                self.start_request(disk, LocalRequest { owner: key, request_id, request });
            }
            HeadCommand::Complete { op_id, result, trace } => {
                if let Some(shared) = self.shared.served_by(key) {
                    self.busy_poll.on_finished(self.now_us);
                    let event = SharedEvent::Completed { op_id, result };
                    return self.shared.dispatch(self.now_us, shared, event);
                }
                let failed = result.is_err();
                let completed = self.complete(op_id, result);
                if let (Some(completed), Some(hosted)) = (completed, self.heads.get(key)) {
                    // Read the clock again, because the latency includes part of this iteration.
                    hosted.meter.measure(&completed, failed, &trace, clock::now_us(), &self.slow);
                }
            }
            HeadCommand::ReportUnreachable { disk, reason: ReportReason::Slow }
                if self.links.is_responsive(disk, self.now_us) => {}
            command => {
                let Some(hosted) = self.heads.get(key) else { return };
                (self.notices)(HeadNotice { key, volume: hosted.volume, command });
            }
        }
    }
}

#[cfg(test)]
mod tests;
