//! The front ends of an I/O thread. A front end receives the requests of one kind of client, submits
//! them to the ports of their volumes, and returns the results.
//!
//! The event loop knows only [`Fronts`], and no front end imports another. A new one implements
//! [`FrontEnd`], or [`stream::Protocol`] if its clients connect through a socket, and is added to
//! [`FRONT_ENDS`]. Its tests invoke `front_end_suite!`; `tests/memory.rs` is a complete example.

pub mod iscsi;
pub mod load;
pub mod nbd;
pub(super) mod space_wait;
mod stream;
#[cfg(test)]
mod tests;
pub mod ublk;
pub mod vhost;

use std::any::{Any, TypeId};
use std::sync::Arc;
use std::vec::Drain;

use shoal_budget::RequestBudget;
use shoal_engine::client::{ClientOp, OpResult};
use shoal_engine::shared::{GatewayRequest, Verdict};
use shoal_types::buffer::BufferPool;
use shoal_types::{BLOCK_BYTES, VolumeId, checks_invariants, earliest};

use super::IoMessage;
use super::context::IoContext;
use super::volumes::{Completed, Loan, PortKey, Ports};
use crate::clients::LocalClients;
use crate::clients::succession::Succession;
use crate::ring::{FrontTag, Reactor, Sender, Tag};

type Constructor = fn(&FrontParts) -> Box<dyn FrontEnd>;

/// The front ends that every I/O thread runs.
const FRONT_ENDS: &[Constructor] = &[
    ublk::front_end,
    nbd::front_end,
    nbd::tls::front_end,
    load::front_end,
    iscsi::front_end,
    vhost::front_end,
    #[cfg(test)]
    tests::memory::front_end,
];

/// The components from which front ends are built.
pub struct FrontParts {
    /// This thread's position in `threads`.
    pub thread: usize,
    /// The senders of all I/O threads, including this one.
    pub threads: Vec<Sender<IoMessage>>,
    pub exports: Arc<nbd::ExportDirectory>,
    pub clients: Arc<LocalClients>,
    pub targets: Arc<iscsi::TargetDirectory>,
    pub warnings: crate::warnings::Warnings,
    pub pool: BufferPool,
    /// Every front end that holds the data of requests gives each client a share of this.
    pub budget: RequestBudget,
}

/// One thread's part of a protocol through which clients use volumes. No method may block.
pub trait FrontEnd: Any {
    /// Handles the completion of a ring operation whose tag came from [`FrontIo::tag`]. `result` is a
    /// negative errno on failure.
    fn on_completion(&mut self, tag: FrontTag, result: i32, io: &mut FrontIo);

    /// Handles the result of the request that was submitted with `key`. Returns what to record in the
    /// metrics, or `None` if the request has no requester any more.
    ///
    /// `ClientError::Closed` means that the port is being removed, and that the outcome is unknown.
    /// That must not reach an application as an error, because the volume usually returns.
    fn on_result(&mut self, key: u64, result: OpResult, io: &mut FrontIo) -> Option<Completed>;

    /// Handles the end of an iSCSI gateway's request (see [`FrontIo::forward`]) that has no I/O
    /// result, for example because it was cancelled. [`Self::on_result`] handles the others.
    fn on_verdict(&mut self, _key: u64, verdict: Verdict, _io: &mut FrontIo) -> Option<Completed> {
        unreachable!("only the request of a gateway ends with {verdict:?}")
    }

    /// Looks for clients that are gone although no completion has shown that, and abandons their writes. It
    /// must also submit nothing more that such a client has left in its socket or its queues.
    ///
    /// Only a front end whose clients cannot die before their requests end, or that has rules of its own
    /// for late writes, may do nothing.
    fn check_senders(&mut self, _io: &mut FrontIo) {}

    /// Handles a change of any volume on this thread, even if the front end has no client of it.
    fn on_change(&mut self, change: VolumeChange, io: &mut FrontIo);

    /// Fires expired timers and starts pending I/O. The event loop calls it before it sleeps, and
    /// again by the returned time at the latest. After `None`, it does so only once the front end has
    /// received another event.
    fn flush(&mut self, io: &mut FrontIo) -> Option<u64>;

    /// Submits no more requests, and ends its ring operations where it can. The process is exiting.
    fn stop(&mut self, io: &mut FrontIo);

    /// Returns whether the port has a user on this front end, even an idle one. A user must count
    /// from before its first request is submitted.
    fn is_used(&self, port: PortKey, volume: VolumeId) -> bool;

    /// Returns the number of clients that are connected through the port's export.
    fn clients(&self, _port: PortKey) -> u32 {
        0
    }

    /// Returns how many of those clients are virtual machines on a vhost-user export.
    fn machines(&self, _port: PortKey) -> u32 {
        0
    }

    /// Returns a port that this front end may access only while it has no user. Once it has one, the
    /// front end receives [`VolumeChange::InUse`] before any further request is submitted.
    fn exclusive_port(&self) -> Option<PortKey> {
        None
    }
}

/// A change that concerns the clients of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeChange {
    /// The volume's requests go to this port from now on.
    Opened { port: PortKey, volume: VolumeId },
    /// The port's device may access this many bytes.
    Grown { port: PortKey, size_bytes: u64 },
    /// The port's export has ended. A device needs no export, and continues.
    Unexported { port: PortKey },
    /// Another peer has taken the volume over. No further request of the port's clients may be served.
    Disconnected { port: PortKey },
    /// The volume's device fails all requests until it is detached. The volume may have no port.
    Fenced { volume: VolumeId },
    /// A client has begun to use the volume at this port (see [`FrontEnd::exclusive_port`]).
    InUse { port: PortKey },
    /// The port is gone. Its requests that have no result yet will never get one, except for those
    /// that were submitted while it was closing, which fail with `ClientError::Closed`.
    Removed { port: PortKey },
}

impl VolumeChange {
    /// Returns the port that has changed, unless the change concerns a volume as such.
    fn port(self) -> Option<PortKey> {
        match self {
            Self::Opened { port, .. }
            | Self::Grown { port, .. }
            | Self::Unexported { port }
            | Self::Disconnected { port }
            | Self::InUse { port }
            | Self::Removed { port } => Some(port),
            Self::Fenced { .. } => None,
        }
    }
}

/// Identifies a request in flight. It consists of the position of its front end in [`FRONT_ENDS`], and
/// a key that the front end has chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpId(u64);

impl OpId {
    const KEY_BITS: u32 = 56;

    fn new(front: u8, key: u64) -> Self {
        assert!(key >> Self::KEY_BITS == 0, "the key of a request has at most 56 bits");
        Self(u64::from(front) << Self::KEY_BITS | key)
    }

    fn front(self) -> u8 {
        (self.0 >> Self::KEY_BITS) as u8
    }

    fn key(self) -> u64 {
        self.0 & ((1 << Self::KEY_BITS) - 1)
    }
}

impl From<u64> for OpId {
    fn from(id: u64) -> Self {
        Self(id)
    }
}

impl From<OpId> for u64 {
    fn from(id: OpId) -> Self {
        id.0
    }
}

/// A request that a front end has queued for a port.
pub struct Submission {
    pub port: PortKey,
    pub id: OpId,
    pub op: Submitted,
}

/// What a [`Submission`] asks for.
pub enum Submitted {
    Op(ClientOp),
    Loan(Loan),
}

impl Submitted {
    /// See [`ClientOp::data_bytes`].
    pub fn data_bytes(&self) -> u64 {
        match self {
            Self::Op(op) => op.data_bytes(),
            Self::Loan(loan) => loan.transfer.len.into(),
        }
    }
}

/// The access that a front end has to its I/O thread during one call: the ring, the time and the
/// queue of requests.
pub struct FrontIo<'a> {
    /// The start of the current event-loop iteration.
    pub now_us: u64,
    pub reactor: &'a mut Reactor<Tag>,
    pub ports: &'a Ports,
    front: u8,
    requests: &'a mut Vec<Submission>,
    forwarded: &'a mut Vec<(PortKey, GatewayRequest)>,
    succession: &'a mut Succession<Submission>,
}

impl FrontIo<'_> {
    /// Queues a request for a port. Requests reach their ports in the order of these calls, and
    /// [`FrontEnd::on_result`] receives the result with `key`.
    ///
    /// # Panics
    /// If `key` has more than 56 bits.
    pub fn submit(&mut self, port: PortKey, key: u64, op: ClientOp) {
        let op = Submitted::Op(op);
        self.requests.push(Submission { port, id: OpId::new(self.front, key), op });
    }

    /// Like [`Self::submit`], but leaves the copy of the data to the request's lane, if it has one. That
    /// is worthwhile only while [`Ports::is_divided`] holds.
    ///
    /// The result of a read has no segments if its data has been copied. A write whose data could not be
    /// copied has no effect, and ends with `ClientError::Interrupted`.
    pub fn lend(&mut self, port: PortKey, key: u64, loan: Loan) {
        let op = Submitted::Loan(loan);
        self.requests.push(Submission { port, id: OpId::new(self.front, key), op });
    }

    /// Queues the request of a gateway for a port's forwarder. Its `op_id` is a key as in
    /// [`Self::submit`].
    pub fn forward(&mut self, port: PortKey, mut request: GatewayRequest) {
        if let GatewayRequest::Submit { op_id, .. } | GatewayRequest::Cancel { op_id } =
            &mut request
        {
            *op_id = OpId::new(self.front, *op_id).into();
        }
        self.forwarded.push((port, request));
    }

    /// Declares that the sender of the write with `key`, which has no result yet, is gone. The write ends with
    /// `ClientError::Interrupted` if it can still be stopped, and the port's later requests wait for its end.
    pub fn abandon(&mut self, port: PortKey, key: u64) {
        // The requests of a port that has been removed have no effect any more.
        if self.ports.volume(port).is_some() {
            self.succession.abandon((port.0, OpId::new(self.front, key).into()));
        }
    }

    /// Has all front ends check their senders before the next request reaches a port. Call it for a client
    /// that may have replaced another.
    pub fn expect_successor(&mut self) {
        self.succession.expect_successor();
    }

    /// Drops the requests of this front end that the event loop has not taken yet, and returns their
    /// number. They get no result.
    pub fn withdraw(&mut self) -> usize {
        let queued = self.requests.len();
        self.requests.retain(|request| request.id.front() != self.front);
        queued - self.requests.len()
    }

    /// Returns the tag for a ring operation of this front end. The front end defines the meaning of
    /// `key` and `detail`.
    pub fn tag(&self, key: usize, detail: u16) -> Tag {
        Tag::Front(FrontTag { front: self.front, key, detail })
    }
}

type Delivery = Box<dyn FnOnce(&mut dyn Any, &mut FrontIo) + Send>;

/// A message from another thread to one front end. Each front end has functions that build its own.
pub struct FrontMessage {
    front: TypeId,
    deliver: Delivery,
}

impl FrontMessage {
    /// Returns a message that runs `handle` on the front end of type `F` of the receiving thread.
    fn new<F: FrontEnd>(handle: impl FnOnce(&mut F, &mut FrontIo) + Send + 'static) -> Self {
        let deliver: Delivery = Box::new(|front, io| {
            handle(front.downcast_mut().expect("the front end was selected by its type"), io);
        });
        Self { front: TypeId::of::<F>(), deliver }
    }
}

/// The front ends of one I/O thread, and the requests that they have queued.
pub struct Fronts {
    list: Vec<Box<dyn FrontEnd>>,
    /// One bit for each front end that has a timer, or has received an event since its last flush.
    unflushed: u32,
    requests: Vec<Submission>,
    forwarded: Vec<(PortKey, GatewayRequest)>,
    pub succession: Succession<Submission>,
}

impl Fronts {
    pub fn new(parts: &FrontParts) -> Self {
        Self {
            list: FRONT_ENDS.iter().map(|build| build(parts)).collect(),
            unflushed: 0,
            requests: Vec::new(),
            forwarded: Vec::new(),
            succession: Succession::default(),
        }
    }

    pub fn on_completion(
        &mut self,
        tag: FrontTag,
        result: i32,
        context: &mut IoContext,
        ports: &Ports,
    ) {
        let (front, mut io) = self.select(tag.front, context, ports);
        front.on_completion(tag, result, &mut io);
    }

    /// Removes and returns the queued requests, in order, with the succession that they have to pass.
    pub fn take_requests(
        &mut self,
        context: &mut IoContext,
        ports: &Ports,
    ) -> (Drain<'_, Submission>, &mut Succession<Submission>) {
        for index in self.indices() {
            if let Some(port) = self.list[usize::from(index)].exclusive_port()
                && let Some(volume) = ports.volume(port)
                && self.list.iter().any(|front| front.is_used(port, volume))
            {
                let (front, mut io) = self.select(index, context, ports);
                front.on_change(VolumeChange::InUse { port }, &mut io);
            }
        }
        (self.requests.drain(..), &mut self.succession)
    }

    /// Like [`Self::take_requests`], for the requests of gateways.
    pub fn take_forwarded(
        &mut self,
    ) -> (Drain<'_, (PortKey, GatewayRequest)>, &mut Succession<Submission>) {
        (self.forwarded.drain(..), &mut self.succession)
    }

    pub fn check_senders(&mut self, context: &mut IoContext, ports: &Ports) {
        for index in self.indices() {
            let (front, mut io) = self.select(index, context, ports);
            front.check_senders(&mut io);
        }
    }

    pub fn on_result(
        &mut self,
        id: OpId,
        verdict: Verdict,
        context: &mut IoContext,
        ports: &Ports,
    ) -> Option<Completed> {
        let (front, mut io) = self.select(id.front(), context, ports);
        match verdict {
            Verdict::Done(result) => front.on_result(id.key(), result, &mut io),
            other => front.on_verdict(id.key(), other, &mut io),
        }
    }

    /// Delivers a message to its front end.
    ///
    /// # Panics
    /// If that front end is not in [`FRONT_ENDS`].
    pub fn on_message(&mut self, message: FrontMessage, context: &mut IoContext, ports: &Ports) {
        let is_receiver = |index: &u8| {
            let front: &dyn Any = self.list[usize::from(*index)].as_ref();
            front.type_id() == message.front
        };
        let index = self.indices().find(is_receiver).expect("the front end is in the list");
        let (front, mut io) = self.select(index, context, ports);
        (message.deliver)(front, &mut io);
    }

    pub fn on_change(&mut self, change: VolumeChange, context: &mut IoContext, ports: &Ports) {
        for index in self.indices() {
            let (front, mut io) = self.select(index, context, ports);
            front.on_change(change, &mut io);
        }
    }

    /// Flushes the front ends that may have work, and returns the earliest of their deadlines.
    pub fn flush(&mut self, context: &mut IoContext, ports: &Ports) -> Option<u64> {
        let mut earliest_us = None;
        for index in self.indices() {
            if self.unflushed >> index & 1 == 1 {
                earliest_us = earliest([earliest_us, self.flush_one(index, context, ports)]);
            } else if checks_invariants() {
                let before = (None, context.reactor.in_flight(), self.requests.len());
                let due_us = self.flush_one(index, context, ports);
                let after = (due_us, context.reactor.in_flight(), self.requests.len());
                assert_eq!(before, after, "front end {index} has no work without an event");
            }
        }
        earliest_us
    }

    fn flush_one(&mut self, index: u8, context: &mut IoContext, ports: &Ports) -> Option<u64> {
        let (front, mut io) = self.select(index, context, ports);
        let due_us = front.flush(&mut io);
        if due_us.is_none() {
            self.unflushed &= !(1 << index);
        }
        due_us
    }

    pub fn stop(&mut self, context: &mut IoContext, ports: &Ports) {
        for index in self.indices() {
            let (front, mut io) = self.select(index, context, ports);
            front.stop(&mut io);
        }
    }

    /// Returns the number of clients that are connected through the port's export.
    pub fn clients(&self, port: PortKey) -> u32 {
        self.list.iter().map(|front| front.clients(port)).sum()
    }

    /// Returns how many of those clients are virtual machines on a vhost-user export.
    pub fn machines(&self, port: PortKey) -> u32 {
        self.list.iter().map(|front| front.machines(port)).sum()
    }

    /// Returns whether no request is queued.
    pub fn is_settled(&self) -> bool {
        self.requests.is_empty() && self.forwarded.is_empty()
    }

    fn indices(&self) -> std::ops::Range<u8> {
        0..self.list.len() as u8
    }

    fn select<'a>(
        &'a mut self,
        front: u8,
        context: &'a mut IoContext,
        ports: &'a Ports,
    ) -> (&'a mut dyn FrontEnd, FrontIo<'a>) {
        self.unflushed |= 1 << front;
        let io = FrontIo {
            now_us: context.now_us,
            reactor: &mut context.reactor,
            ports,
            front,
            requests: &mut self.requests,
            forwarded: &mut self.forwarded,
            succession: &mut self.succession,
        };
        (self.list[usize::from(front)].as_mut(), io)
    }
}

/// Returns the operation for a client's discard, or `None` if its byte range contains no whole block.
/// A discard is only a hint, and skipping partial blocks avoids a read-modify-write.
fn discard(offset: u64, len: u64) -> Option<ClientOp> {
    let block = BLOCK_BYTES as u64;
    let first = offset.next_multiple_of(block);
    let end = (offset + len) / block * block;
    (first < end).then(|| ClientOp::Zero { offset: first, len: end - first })
}
