//! The server's state machine for one NBD connection. It parses received bytes into requests,
//! encodes replies, and applies backpressure. The runtime's I/O thread owns the socket and drives
//! it.

mod replies;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io::IoSlice;
use std::mem::MaybeUninit;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use shoal_budget::{RequestBudget, Share};
use shoal_types::buffer::BufferPool;

use crate::admission::{Admission, Negotiated};
use crate::constants::{
    FLAG_C_FIXED_NEWSTYLE, FLAG_C_NO_ZEROES, FLAG_FIXED_NEWSTYLE, FLAG_NO_ZEROES, IHAVEOPT,
    NBDMAGIC, cmd,
};
use crate::error::{CloseReason, Errno, Violation};
use crate::export::{Export, Exports, NoExports};
use crate::in_flight::{InFlight, InFlightTable};
use crate::input::Input;
use crate::limits::{Limits, OPTION_BYTES_MAX, OPTION_SKIP_BYTES_MAX, OPTIONS_MAX};
use crate::negotiation::{Negotiation, Next, Tls};
use crate::option::OptionHeader;
use crate::outbox::Outbox;
use crate::request::{Event, Header, Request};

/// The server side of one NBD connection, without its socket.
///
/// The owner repeats these steps until [`Connection::finished`] returns a reason:
///
/// 1. Receive into [`Connection::recv_targets`] and call [`Connection::received`].
/// 2. Drain [`Connection::next_event`].
/// 3. Call a `reply_*` method for each request that has completed.
/// 4. Send [`Connection::slices`] and call [`Connection::advance`].
pub struct Connection {
    limits: Limits,
    memory: Share,
    exports: Arc<dyn Exports + Send + Sync>,
    input: Input,
    phase: Phase,
    /// The write whose payload is being received.
    incoming: Option<Header>,
    out: Outbox,
    requests: InFlightTable,
    events: VecDeque<Event>,
    closing: Option<CloseReason>,
    shutting_down: bool,
    /// Whether parsing waits for replies to be sent. Nothing is received meanwhile.
    paused: bool,
}

enum Phase {
    ClientFlags(Tls),
    Options(Negotiation),
    Transmission(Negotiated),
}

/// The outcome of one parsing step.
enum Step {
    Again,
    NeedBytes,
    Paused,
}

impl Connection {
    /// Creates a connection that negotiates one of `exports`, and queues the server's greeting.
    /// Write payloads are allocated from `pool`.
    pub fn new(exports: Arc<dyn Exports + Send + Sync>, limits: Limits, pool: BufferPool) -> Self {
        Self::greeting(Tls::Unavailable, exports, limits, pool)
    }

    /// Creates a connection whose client must start TLS first. The owner performs the handshake
    /// while [`Connection::is_starting_tls`], and then calls [`Connection::continue_in_tls`].
    pub fn requiring_tls(limits: Limits, pool: BufferPool) -> Self {
        Self::greeting(Tls::Required, Arc::new(NoExports), limits, pool)
    }

    /// Returns whether the client's next bytes are a TLS handshake. The queued output is plaintext.
    pub fn is_starting_tls(&self) -> bool {
        matches!(&self.phase, Phase::Options(negotiation) if negotiation.tls == Tls::Starting)
    }

    /// Resumes the negotiation with the `exports` of the authenticated client.
    ///
    /// # Panics
    /// Unless [`Connection::is_starting_tls`].
    pub fn continue_in_tls(&mut self, exports: Arc<dyn Exports + Send + Sync>) {
        let Phase::Options(negotiation) = &mut self.phase else { panic!("not negotiating") };
        assert_eq!(std::mem::replace(&mut negotiation.tls, Tls::Established), Tls::Starting);
        self.exports = exports;
    }

    /// Returns the export that the client has selected.
    pub fn export(&self) -> Option<&Export> {
        match &self.phase {
            Phase::Transmission(negotiated) => Some(&negotiated.export),
            Phase::ClientFlags(_) | Phase::Options(_) => None,
        }
    }

    fn greeting(
        tls: Tls,
        exports: Arc<dyn Exports + Send + Sync>,
        limits: Limits,
        pool: BufferPool,
    ) -> Self {
        let mut connection = Self::in_phase(Phase::ClientFlags(tls), exports, limits, pool);
        // u64 "NBDMAGIC", u64 "IHAVEOPT", u16 handshake flags
        connection.out.put(18, |buf| {
            buf.put_u64(NBDMAGIC);
            buf.put_u64(IHAVEOPT);
            buf.put_u16(FLAG_FIXED_NEWSTYLE | FLAG_NO_ZEROES);
        });
        connection
    }

    /// Creates a connection for the kernel's nbd client, which is configured over netlink and does
    /// not negotiate. Requests arrive without an [`Event::Opened`].
    pub fn for_kernel(export: Export, limits: Limits, pool: BufferPool) -> Self {
        let negotiated = Negotiated { export, structured: false, contexts: Vec::new() };
        Self::in_phase(Phase::Transmission(negotiated), Arc::new(NoExports), limits, pool)
    }

    /// Accepts requests up to `size` bytes from now on. Only the kernel's client can learn of a new
    /// size while it is connected. The size never decreases.
    pub fn grow(&mut self, size: u64) {
        if let Phase::Transmission(Negotiated { export, .. }) = &mut self.phase {
            export.size = export.size.max(size);
        }
    }

    /// Subjects the connection to a shared budget, in addition to its own [`Limits`].
    pub fn with_budget(self, budget: &RequestBudget) -> Self {
        Self { memory: budget.share(), ..self }
    }

    fn in_phase(
        phase: Phase,
        exports: Arc<dyn Exports + Send + Sync>,
        limits: Limits,
        pool: BufferPool,
    ) -> Self {
        Self {
            limits,
            memory: Share::unlimited(),
            exports,
            input: Input::new(pool),
            phase,
            incoming: None,
            out: Outbox::default(),
            requests: InFlightTable::default(),
            events: VecDeque::new(),
            closing: None,
            shutting_down: false,
            paused: false,
        }
    }

    /// Returns the two buffers to receive into, in order. One may be empty. `None` means that the
    /// owner must not receive now.
    ///
    /// The memory stays in place until [`Connection::received`], whatever else is called, so its
    /// address can be submitted to a ring. The connection must outlive that operation.
    pub fn recv_targets(&mut self) -> Option<[&mut [MaybeUninit<u8>]; 2]> {
        self.accepts_input().then(|| self.input.targets())
    }

    /// Returns whether [`Connection::recv_targets`] has buffers.
    pub fn accepts_input(&self) -> bool {
        !self.paused && self.closing.is_none() && !self.is_starting_tls()
    }

    /// Returns the first non-empty buffer of [`Connection::recv_targets`].
    pub fn recv_target(&mut self) -> Option<&mut [MaybeUninit<u8>]> {
        let [payload, staging] = self.recv_targets()?;
        Some(if payload.is_empty() { staging } else { payload })
    }

    /// Parses `count` newly received bytes, which may produce events.
    ///
    /// # Safety
    /// The caller must have written `count` bytes, in order, to the buffers from `recv_targets` or
    /// `recv_target`.
    pub unsafe fn received(&mut self, count: usize) {
        // SAFETY: the caller guarantees that the bytes were written.
        unsafe { self.input.received(count) };
        self.parse();
    }

    /// Copies in and parses as many of `bytes` as possible, and returns their number. It is 0 while
    /// the connection is paused or closing.
    pub fn feed(&mut self, bytes: &[u8]) -> usize {
        let mut taken = 0;
        while taken < bytes.len() {
            let Some(target) = self.recv_target() else { break };
            let count = target.len().min(bytes.len() - taken);
            for (slot, byte) in target.iter_mut().zip(&bytes[taken..taken + count]) {
                slot.write(*byte);
            }
            // SAFETY: the loop above wrote `count` bytes.
            unsafe { self.received(count) };
            taken += count;
        }
        taken
    }

    /// Returns the oldest event that has not been returned yet.
    pub fn next_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Fills `slices` with the bytes to send, in order, and returns the number of slices used. The
    /// bytes stay in place until [`Connection::advance`].
    pub fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        self.out.slices(slices)
    }

    /// Returns the buffers to send, in order.
    pub fn outgoing(&self) -> impl Iterator<Item = &Bytes> {
        self.out.buffers()
    }

    /// Returns the number of bytes that wait to be sent.
    pub fn outgoing_bytes(&self) -> u64 {
        self.out.bytes()
    }

    /// Removes `count` sent bytes. This may resume parsing and produce events.
    ///
    /// # Panics
    /// If fewer bytes are queued.
    pub fn advance(&mut self, count: usize) {
        self.out.advance(count);
        self.resume();
    }

    /// Shuts down because the export is permanently gone. New requests fail with ESHUTDOWN. The
    /// connection finishes once the owner has replied to those in flight.
    pub fn shutdown(&mut self) {
        self.shutting_down = true;
    }

    /// Returns whether the client has announced its end, after which it may close its sending side.
    pub fn has_disconnected(&self) -> bool {
        self.closing == Some(CloseReason::Disconnected)
    }

    /// Returns whether [`Connection::shutdown`] has been called.
    pub fn is_shut_down(&self) -> bool {
        self.shutting_down
    }

    /// Closes because the server is stopping, although the export may return. The connection
    /// finishes once the queued replies are sent.
    ///
    /// Requests in flight get no reply, so that the client retries them after reconnecting. An
    /// error reply would reach the client's application instead.
    pub fn leave(&mut self) {
        self.events.clear();
        if self.is_sending() {
            self.closing = Some(CloseReason::Left);
        }
    }

    /// Returns the reason once the socket should be closed. Except after a violation, all output
    /// has been sent by then. The owner needs its own timeout for a client that stops reading.
    pub fn finished(&self) -> Option<CloseReason> {
        let drained = self.requests.is_empty() && self.out.is_empty();
        match self.closing {
            Some(CloseReason::Violation(_)) => self.closing,
            Some(CloseReason::Left) if self.out.is_empty() => self.closing,
            Some(CloseReason::Left) => None,
            _ if !drained => None,
            Some(reason) => Some(reason),
            None => self.shutting_down.then_some(CloseReason::Shutdown),
        }
    }

    /// Returns whether the negotiation is incomplete. The owner should apply a timeout to it.
    pub fn is_negotiating(&self) -> bool {
        self.export().is_none()
    }

    /// Returns the number of accepted requests that have no reply yet.
    pub fn in_flight(&self) -> usize {
        self.requests.len()
    }

    /// Returns whether a request that pins `cost` bytes fits the limits. An idle connection always
    /// accepts one request.
    fn has_room(&self, cost: u64) -> bool {
        let held = self.held_bytes().saturating_add(cost);
        let idle = self.requests.is_empty() && self.out.is_empty();
        let fits = held <= self.limits.bytes_max && self.memory.has_room();
        self.requests.len() < self.limits.requests_max && (fits || idle)
    }

    /// Sets the connection's share of the memory budget to the bytes that it holds, plus the `cost`
    /// of a request that is being accepted.
    fn update_share(&mut self, cost: u64) {
        self.memory.set(self.held_bytes() + cost);
    }

    fn held_bytes(&self) -> u64 {
        self.requests.cost() + self.out.cost() + self.incoming.as_ref().map_or(0, Header::cost)
    }

    /// Resumes parsing, if it was paused, after a request or its reply has released memory.
    fn resume(&mut self) {
        self.update_share(0);
        if std::mem::take(&mut self.paused) {
            self.parse();
        }
    }

    fn parse(&mut self) {
        while self.closing.is_none() && self.input.skipped() {
            match self.step() {
                Ok(Step::Again) => {}
                Ok(Step::NeedBytes) => break,
                Ok(Step::Paused) => {
                    self.paused = true;
                    break;
                }
                Err(violation) => self.closing = Some(CloseReason::Violation(violation)),
            }
        }
    }

    fn step(&mut self) -> Result<Step, Violation> {
        match &self.phase {
            Phase::ClientFlags(tls) => self.parse_client_flags(*tls),
            Phase::Options(_) if self.is_starting_tls() => match self.input.staged() {
                [] => Ok(Step::NeedBytes),
                _ => Err(Violation::PlaintextAfterStartTls),
            },
            Phase::Options(_) => self.parse_option(),
            Phase::Transmission(_) if self.incoming.is_some() => Ok(self.finish_payload()),
            Phase::Transmission(_) => self.parse_request(),
        }
    }

    fn parse_client_flags(&mut self, tls: Tls) -> Result<Step, Violation> {
        let Some(raw) = self.input.staged().first_chunk::<4>() else { return Ok(Step::NeedBytes) };
        let flags = u32::from_be_bytes(*raw);
        if flags & !(FLAG_C_FIXED_NEWSTYLE | FLAG_C_NO_ZEROES) != 0 {
            return Err(Violation::UnknownClientFlags(flags));
        }
        self.input.consume(4);
        self.phase = Phase::Options(Negotiation::new(flags, tls));
        Ok(Step::Again)
    }

    fn parse_option(&mut self) -> Result<Step, Violation> {
        let staged = self.input.staged();
        let Some(raw) = staged.first_chunk() else { return Ok(Step::NeedBytes) };
        let header = OptionHeader::parse(raw)?;
        if header.length > OPTION_SKIP_BYTES_MAX {
            return Err(Violation::OptionTooLong(header.length));
        }
        let whole = OptionHeader::BYTES + header.length as usize;
        let parsable = header.length <= OPTION_BYTES_MAX;
        if parsable && staged.len() < whole {
            return Ok(Step::NeedBytes);
        }
        if !self.out.is_empty() {
            // The protocol allows a client to send an option only after it has read the previous
            // reply.
            return Ok(Step::Paused);
        }
        let Phase::Options(negotiation) = &mut self.phase else { unreachable!("phase of option") };
        negotiation.options += 1;
        if negotiation.options > OPTIONS_MAX {
            return Err(Violation::TooManyOptions);
        }
        let next = if self.shutting_down {
            negotiation.handle_during_shutdown(header.option, &mut self.out)
        } else if parsable {
            let data = &staged[OptionHeader::BYTES..whole];
            negotiation.handle_option(header.option, data, &*self.exports, &mut self.out)
        } else {
            negotiation.handle_oversized(header.option, &mut self.out)
        };
        self.input.skip(whole as u64);
        self.apply_next(next)
    }

    fn apply_next(&mut self, next: Next) -> Result<Step, Violation> {
        match next {
            Next::Option => {}
            Next::Transmission(negotiated) => {
                self.events.push_back(Event::Opened(negotiated.export.clone()));
                self.phase = Phase::Transmission(negotiated);
            }
            Next::Disconnect => self.closing = Some(CloseReason::Disconnected),
            Next::Close(violation) => return Err(violation),
        }
        Ok(Step::Again)
    }

    fn parse_request(&mut self) -> Result<Step, Violation> {
        let Some(raw) = self.input.staged().first_chunk() else { return Ok(Step::NeedBytes) };
        let header = Header::parse(raw)?;
        let Phase::Transmission(negotiated) = &self.phase else { unreachable!("phase of request") };
        let admission = negotiated.admit(&header);
        let cost = if admission == Admission::Accept { header.cost() } else { 0 };
        if !self.has_room(cost) {
            return Ok(Step::Paused);
        }
        self.update_share(cost);
        self.input.consume(Header::BYTES);
        match admission {
            Admission::Accept if header.command == cmd::WRITE => {
                self.input.begin_payload(header.offset, header.length);
                self.incoming = Some(header);
            }
            Admission::Accept => self.accept(&header, None),
            Admission::Empty => self.reply_immediately(&header, Ok(())),
            Admission::Refuse(errno) => {
                self.reply_immediately(&header, Err(errno));
                if header.command == cmd::WRITE {
                    self.input.skip(u64::from(header.length));
                }
            }
            Admission::Disconnect => self.closing = Some(CloseReason::Disconnected),
            Admission::Close(violation) => return Err(violation),
        }
        Ok(Step::Again)
    }

    fn finish_payload(&mut self) -> Step {
        let Some(data) = self.input.take_payload() else { return Step::NeedBytes };
        let header = self.incoming.take().expect("a payload has a header");
        self.accept(&header, Some(data));
        Step::Again
    }

    fn accept(&mut self, header: &Header, data: Option<Bytes>) {
        if self.shutting_down {
            return self.reply_immediately(header, Err(Errno::Shutdown));
        }
        let tag = self.requests.insert(InFlight {
            cookie: header.cookie,
            command: header.command,
            flags: header.flags,
            offset: header.offset,
            length: header.length,
            covered: 0,
            failed: false,
            cost: header.cost(),
        });
        let command = header.decode_command(data);
        let Header { offset, length, .. } = *header;
        self.events.push_back(Event::Request(Request { tag, offset, length, command }));
    }
}
