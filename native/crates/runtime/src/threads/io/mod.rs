//! The I/O thread, which serves the clients of some volumes. Each volume stays on one thread, so its
//! I/O path has no lock, and no thread hop unless a heavy load makes lanes or link threads worthwhile.
//!
//! This module is the event loop. It passes the requests of the [`fronts`] to the [`volumes`], and
//! their results back. The supervisor controls the thread through [`IoMessage`].

mod context;
pub mod fronts;
mod message;
mod own_delay;
#[cfg(test)]
mod tests;
pub mod volumes;

use std::time::Duration;

use shoal_engine::client::ClientError;
use shoal_engine::scheduler::Intake;
use shoal_engine::shared::GatewayRequest;
use shoal_types::earliest;

use context::IoContext;
use fronts::{FrontParts, Fronts, Submission, Submitted, VolumeChange};
pub use message::{IoMessage, PortReport};
use own_delay::OwnDelay;
use volumes::{NewPort, PortKey, VolumeParts, Volumes};

use crate::clients::succession::{Passage, Step, Succession};
use crate::os::clock;
use crate::ring::{BusyPoll, Completion, Mailbox, Reactor, Tag};

/// The size of an I/O thread's submission queue.
pub const RING_ENTRIES: u32 = shoal_system::restricted_ring::IO_RING_ENTRIES;

/// A request that may have to wait for the turn of its volume.
enum Queued {
    Client(Submission),
    Gateway(PortKey, GatewayRequest),
}

impl Queued {
    fn pass_to(
        self,
        volumes: &mut Volumes,
        succession: &mut Succession<Submission>,
        context: &mut IoContext,
    ) {
        match self {
            Self::Client(request) if succession.is_idle() => start(request, volumes, context),
            Self::Client(request) => {
                let (port, id) = (request.port, request.id.into());
                match succession.admit((port.0, id), request, context.now_us) {
                    Passage::Admitted(request) => start(request, volumes, context),
                    Passage::Dropped => volumes.refuse(port, id, ClientError::Interrupted),
                    Passage::Held => {}
                }
            }
            Self::Gateway(port, request) => volumes.forward(port, request, context),
        }
    }
}

#[inline]
fn start(Submission { port, id, op }: Submission, volumes: &mut Volumes, context: &mut IoContext) {
    match op {
        Submitted::Op(op) => volumes.submit(port, id.into(), op, context),
        Submitted::Loan(loan) => volumes.lend(port, id.into(), loan, context),
    }
}

/// The state of one I/O thread.
pub struct IoThread {
    context: IoContext,
    inbox: Mailbox<IoMessage>,
    fronts: Fronts,
    intake: Intake<Queued>,
    volumes: Volumes,
    own_delay: OwnDelay,
    is_stopping: bool,
}

/// The components from which an [`IoThread`] is built.
pub struct IoParts {
    pub reactor: Reactor<Tag>,
    pub inbox: Mailbox<IoMessage>,
    pub fronts: FrontParts,
    pub volumes: VolumeParts,
    /// How long the thread may poll instead of sleeping, in microseconds.
    pub poll_us: u64,
}

impl IoThread {
    /// Builds the thread's state. Call it on the thread that created the reactor.
    pub fn new(parts: IoParts) -> Self {
        let busy_poll = BusyPoll::new(parts.poll_us);
        Self {
            context: IoContext { now_us: clock::now_us(), reactor: parts.reactor, busy_poll },
            inbox: parts.inbox,
            fronts: Fronts::new(&parts.fronts),
            intake: Intake::default(),
            volumes: Volumes::new(parts.volumes),
            own_delay: OwnDelay::default(),
            is_stopping: false,
        }
    }

    /// Runs the event loop until [`IoMessage::Stop`].
    ///
    /// # Panics
    /// If io_uring fails.
    pub fn run(mut self) {
        let mut done = Vec::new();
        loop {
            let deadline_us = self.settle();
            if self.is_finished() {
                return;
            }
            self.own_delay.end_iteration(self.context.now_us, clock::now_us);
            self.wait(deadline_us, &mut done);
            self.follow_succession();
            for Completion { tag, result } in done.drain(..) {
                self.on_completion(tag, result);
            }
            self.take_messages();
            self.volumes.tick(&mut self.context);
        }
    }

    /// Returns whether the thread has been stopped, and the kernel has released all of its buffers.
    fn is_finished(&self) -> bool {
        self.is_stopping && self.context.reactor.in_flight() == 0
    }

    /// Sleeps until there is a completion or a message, but at most until `deadline_us`.
    fn wait(&mut self, deadline_us: Option<u64>, done: &mut Vec<Completion<Tag>>) {
        let IoContext { now_us, reactor, busy_poll } = &mut self.context;
        let timeout =
            deadline_us.map(|at_us| Duration::from_micros(at_us.saturating_sub(*now_us).max(1)));
        busy_poll.wait(reactor, &self.inbox, timeout, done).expect("io_uring failed");
        *now_us = clock::now_us();
    }

    fn on_completion(&mut self, tag: Tag, result: i32) {
        if let Tag::Front(tag) = tag {
            self.fronts.on_completion(tag, result, &mut self.context, self.volumes.ports());
        } else {
            self.volumes.on_completion(tag, result, self.context.now_us);
        }
    }

    /// Runs until no work remains, and starts the resulting I/O. Returns the time of the next timer.
    fn settle(&mut self) -> Option<u64> {
        loop {
            self.follow_succession();
            self.volumes.take_network_events(self.context.now_us, self.own_delay.us());
            self.submit_requests();
            self.complete_requests();
            if self.is_settled() {
                let fronts_us = self.fronts.flush(&mut self.context, self.volumes.ports());
                let volumes_us = self.volumes.flush(&mut self.context.reactor);
                if self.is_settled() {
                    if self.intake.end_iteration() {
                        self.context.reactor.stay_awake();
                    }
                    return earliest([fronts_us, volumes_us]);
                }
            }
        }
    }

    fn is_settled(&self) -> bool {
        self.fronts.is_settled()
            && self.volumes.is_settled()
            && !self.fronts.succession.is_due(self.context.now_us)
    }

    /// Stops the writes of clients that are gone, and starts the requests that have waited for those. It must
    /// precede everything that can start or release a request after the thread has slept.
    #[inline]
    fn follow_succession(&mut self) {
        if self.fronts.succession.is_due(self.context.now_us) {
            self.take_succession_steps();
        }
    }

    #[cold]
    fn take_succession_steps(&mut self) {
        let Self { fronts, volumes, context, .. } = self;
        while let Some(step) = fronts.succession.next_step(context.now_us) {
            match step {
                Step::CheckSenders => {
                    fronts.check_senders(context, volumes.ports());
                    volumes.keep_alive(context.now_us);
                }
                Step::Withdraw((port, id)) => volumes.abandon(PortKey(port), id, context.now_us),
                Step::Repeat(request) => {
                    Queued::Client(request).pass_to(volumes, &mut fronts.succession, context);
                }
            }
        }
    }

    /// Passes the requests that the front ends have queued to their ports, as far as it is their turn.
    fn submit_requests(&mut self) {
        if !self.fronts.is_settled() {
            self.take_requests();
        }
        while let Some(request) = self.intake.pop() {
            request.pass_to(&mut self.volumes, &mut self.fronts.succession, &mut self.context);
        }
    }

    /// Moves the requests of the front ends to the intake, which passes most of them on at once.
    fn take_requests(&mut self) {
        let Self { fronts, intake, volumes, context, own_delay, .. } = self;
        let (requests, succession) = fronts.take_requests(context, volumes.ports());
        for request in requests {
            own_delay.note_requests(1);
            let flow = request.port.0;
            let bytes = request.op.data_bytes();
            if let Some(ready) = intake.submit(flow, bytes, Queued::Client(request), context.now_us)
            {
                ready.pass_to(volumes, succession, context);
            }
        }
        let mut has_cancellation = false;
        let (forwarded, succession) = fronts.take_forwarded();
        for (port, request) in forwarded {
            has_cancellation |= matches!(request, GatewayRequest::Cancel { .. });
            let bytes = request.data_bytes();
            let request = Queued::Gateway(port, request);
            if let Some(ready) = intake.submit(port.0, bytes, request, context.now_us) {
                ready.pass_to(volumes, succession, context);
            }
        }
        // A gateway counts the time until a cancelled write is dead from now on (rule G7).
        if has_cancellation {
            self.empty_intake();
        }
    }

    /// Passes the requests that are waiting for their turn to their ports.
    fn empty_intake(&mut self) {
        while let Some(request) = self.intake.force_pop() {
            request.pass_to(&mut self.volumes, &mut self.fronts.succession, &mut self.context);
        }
    }

    /// Executes the volumes' commands, and passes each result to the front end of its request.
    fn complete_requests(&mut self) {
        while let Some(finished) = self.volumes.run(&mut self.context) {
            self.own_delay.note_requests(1);
            if !self.fronts.succession.is_idle() {
                let (port, id) = finished.key();
                self.fronts.succession.end((port.0, id));
            }
            self.volumes.complete(finished, &mut self.context, |op_id, result, context| {
                self.fronts.on_result(op_id.into(), result, context, self.volumes.ports())
            });
        }
    }

    fn take_messages(&mut self) {
        let mut batch = self.inbox.take();
        for message in batch.drain(..) {
            self.on_message(message);
        }
        self.inbox.recycle(batch);
    }

    fn on_message(&mut self, message: IoMessage) {
        // A change of a volume or of its clients must not overtake requests that arrived before it.
        if !matches!(
            message,
            IoMessage::Link(_)
                | IoMessage::LinkThread(_)
                | IoMessage::Decrypted { .. }
                | IoMessage::SharedLink(_)
                | IoMessage::Lanes(_)
                | IoMessage::FrontData(_)
        ) {
            self.empty_intake();
        }
        match message {
            IoMessage::AddPort(new) => self.add_port(*new),
            IoMessage::RemovePort { port } => self.remove_port(port),
            IoMessage::Volume(message) => {
                // The message may replace a head, whose queued commands must be executed first.
                self.complete_requests();
                self.volumes.on_message(message, &mut self.context);
            }
            IoMessage::Link(message) => self.volumes.on_link_message(message, &mut self.context),
            IoMessage::LinkThread(update) => self.volumes.on_link_thread_update(update),
            IoMessage::Decrypted { number, reply } => self.volumes.on_decrypted(number, reply),
            IoMessage::SharedLink(message) => self.volumes.on_shared_link_message(message),
            IoMessage::Lanes(messages) => {
                self.own_delay.note_requests(messages.len());
                self.volumes.on_lane_messages(messages, self.context.now_us);
            }
            IoMessage::Front(message) | IoMessage::FrontData(message) => {
                self.fronts.on_message(message, &mut self.context, self.volumes.ports());
            }
            IoMessage::Disconnect { port } => self.announce(VolumeChange::Disconnected { port }),
            IoMessage::EndExport { port } => self.announce(VolumeChange::Unexported { port }),
            IoMessage::FenceDevice { volume, done } => {
                self.announce(VolumeChange::Fenced { volume });
                done();
            }
            IoMessage::GrowDevice { port, size_bytes, done } => {
                self.announce(VolumeChange::Grown { port, size_bytes });
                done(self.volumes.is_responsive(port, self.context.now_us));
            }
            // The supervisor may have timed out, and then no longer receives the answer.
            IoMessage::Status(answer) => drop(answer.send(self.reports())),
            IoMessage::Stop => {
                self.is_stopping = true;
                self.fronts.stop(&mut self.context, self.volumes.ports());
                self.volumes.stop();
            }
        }
    }

    fn add_port(&mut self, new: NewPort) {
        let opened = VolumeChange::Opened { port: new.key, volume: new.volume };
        let is_for_clients = !matches!(new.route, volumes::NewRoute::Fill { .. });
        self.volumes.add(new, self.context.now_us);
        if is_for_clients {
            self.announce(opened);
        }
    }

    /// Removes a port. The front ends receive the results of its requests first, including those of
    /// requests that were still queued, so that they can resubmit the others without duplicates.
    fn remove_port(&mut self, port: PortKey) {
        self.follow_succession();
        self.submit_requests();
        self.empty_intake();
        self.volumes.close(port, self.context.now_us);
        self.fronts.succession.release(port.0);
        self.follow_succession();
        self.complete_requests();
        self.volumes.finish_decryptions();
        self.complete_requests();
        self.volumes.remove(port);
        // A client may have ended during the calls above.
        self.fronts.succession.release(port.0);
        self.announce(VolumeChange::Removed { port });
    }

    fn announce(&mut self, change: VolumeChange) {
        self.fronts.on_change(change, &mut self.context, self.volumes.ports());
    }

    fn reports(&self) -> Vec<PortReport> {
        let report = |(port, volume, status): (PortKey, _, _)| PortReport {
            port,
            volume,
            status,
            held_since_us: self.fronts.succession.held_since_us(port.0),
            clients: self.fronts.clients(port),
            machines: self.fronts.machines(port),
        };
        self.volumes.statuses().map(report).collect()
    }
}
