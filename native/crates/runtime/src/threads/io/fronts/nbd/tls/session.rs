//! The connection of one NBD client over TCP. It owns the socket's buffers, and passes the bytes between
//! them and the plain [`Session`]: unchanged until STARTTLS, and through rustls afterwards.
//!
//! The plain session's output counts as sent only when its ciphertext is, and nothing is received while
//! it pauses. Its limits on memory therefore hold here too.

use std::io::{BufRead, IoSlice, Write};
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use rustls::ServerConnection;
use shoal_nbd::CloseReason;
use shoal_wire::trust::hosts::fingerprint;

use super::directory::{ListedSession, Visitor};
use super::write_gate::WriteGate;
use crate::clients::hosts::End;
use crate::threads::io::fronts::nbd::{ExportDirectory, PendingOp, Session};
use crate::threads::io::fronts::stream::{Connection, Request};
use crate::threads::io::volumes::PortKey;

const RECEIVE_BYTES: usize = 128 << 10;
/// The most plaintext that is encrypted for one send.
const SEND_BYTES: usize = 256 << 10;
const SEND_PARTS_MAX: usize = 128;
/// For how many lease periods a client waits at a peer that is cut off. It exceeds a usual tie-break.
const STALL_PERIODS_MAX: u64 = 10;

/// Why a connection is ended: the label for the metrics, and the text for the log.
type Failure = (&'static str, String);

pub struct TlsSession {
    pub plain: Session,
    directory: Arc<ExportDirectory>,
    address: SocketAddr,
    source: SocketAddr,
    /// The TLS state of the connection. It is set once the client has sent STARTTLS.
    tls: Option<Box<ServerConnection>>,
    /// The authenticated client. It is set once the TLS handshake has succeeded.
    visitor: Option<Arc<Visitor>>,
    /// The session's entry in the directory. It is set once the client has selected an export.
    listed: Option<ListedSession>,
    /// It is set once the client has selected an export that it may write to.
    pub(super) gate: Option<WriteGate>,
    /// The write that the gate holds back. The later requests wait behind it.
    pub(super) held: Option<Request<PendingOp>>,
    /// The version of the directory under which the session's access was last checked.
    checked_version: u64,
    /// Whether the selected export can move to another peer, where its clients continue.
    pub is_floating: bool,
    /// The number of requests without a result.
    waiting: u32,
    /// The directory's `cut_off_periods` at the last result, or when the session last had no request.
    progress_period: u64,
    input: Box<[u8]>,
    unprocessed: Range<usize>,
    output: Vec<u8>,
    sent_bytes: usize,
    /// How much of the plain session's output is contained in `output`.
    covered_bytes: usize,
    has_failed: bool,
    has_notified_close: bool,
}

impl TlsSession {
    pub fn new(
        plain: Session,
        directory: Arc<ExportDirectory>,
        address: SocketAddr,
        source: SocketAddr,
    ) -> Self {
        Self {
            plain,
            directory,
            address,
            source,
            tls: None,
            visitor: None,
            listed: None,
            gate: None,
            held: None,
            checked_version: 0,
            is_floating: false,
            waiting: 0,
            progress_period: 0,
            input: vec![0; RECEIVE_BYTES].into(),
            unprocessed: 0..0,
            output: Vec::new(),
            sent_bytes: 0,
            covered_bytes: 0,
            has_failed: false,
            has_notified_close: false,
        }
    }

    /// Begins the session on the port that the client has selected. Returns `None` if that is refused,
    /// because the export or its name has changed since the negotiation looked it up.
    pub fn open(&mut self, port: PortKey) -> Option<()> {
        let visitor = self.visitor.as_ref().expect("no export can be selected without TLS");
        self.listed = self.directory.volume_of(port).map(|volume| visitor.begin_session(volume));
        let table = self.directory.tls.table();
        let export = self.listed.as_ref().and_then(|listed| table.exports.get(&listed.volume));
        self.is_floating = export.is_some_and(|export| export.is_floating);
        let can_write = self.plain.nbd.export().is_some_and(|export| !export.read_only);
        if can_write && let Some(listed) = &self.listed {
            let Some(host) = visitor.host(listed.volume) else {
                self.fail(("withdrawn", "the host's access has changed".to_owned()));
                return None;
            };
            self.gate =
                Some(WriteGate::new(self.directory.clone(), listed.volume, host, listed.id));
        }
        self.verify_access();
        (!self.has_failed).then_some(())
    }

    /// Ends the session if its host has lost the access that it negotiated. One that is shut down
    /// serves no new request, and must still answer the earlier ones, or its client would resend them.
    pub fn check_access(&mut self) {
        let is_serving = self.listed.is_some() && !self.plain.nbd.is_shut_down();
        if is_serving && self.checked_version != self.directory.tls.version() {
            self.verify_access();
        }
    }

    /// Ends the session if it has had no result for too long, while this peer was cut off.
    pub fn check_progress(&mut self) {
        let period = self.directory.tls.cut_off_periods();
        if self.waiting == 0 {
            self.progress_period = period;
        } else if period - self.progress_period >= STALL_PERIODS_MAX {
            self.listed.as_ref().expect("a request needs an export").mark_stalled();
            self.fail(("cut_off", "this peer is cut off from the cluster".to_owned()));
        }
    }

    pub fn count_request(&mut self) {
        self.waiting += 1;
    }

    pub fn count_result(&mut self) {
        self.waiting -= 1;
        self.progress_period = self.directory.tls.cut_off_periods();
    }

    /// Ends the session without an error, so that the client resends its requests to the next peer.
    pub fn hand_over(&mut self) {
        self.fail(("withdrawn", "the export moves to another peer".to_owned()));
    }

    fn verify_access(&mut self) {
        self.checked_version = self.directory.tls.version();
        let session = self.visitor.as_ref().zip(self.listed.as_ref());
        let granted = session.and_then(|(visitor, listed)| visitor.is_read_only(listed.volume));
        let can_write = self.plain.nbd.export().is_some_and(|export| !export.read_only);
        if granted.is_none_or(|is_read_only| is_read_only && can_write) {
            self.fail(("withdrawn", "the host's access has changed".to_owned()));
        }
    }

    /// Drops the requests that have not been submitted, and ends the connection.
    fn fail(&mut self, (label, reason): Failure) {
        if !std::mem::replace(&mut self.has_failed, true) {
            self.directory.tls.report(self.source, label, &reason);
            self.leave();
        }
    }

    /// Passes the received bytes on, as far as the plain session accepts them.
    fn process(&mut self) {
        while !self.has_failed {
            match self.step() {
                Ok(true) => {}
                Ok(false) => break,
                Err(failure) => self.fail(failure),
            }
        }
    }

    /// Advances the session by one step with the bytes that it has received. Returns whether it has
    /// made progress.
    fn step(&mut self) -> Result<bool, Failure> {
        let nbd = &mut self.plain.nbd;
        if let Some(CloseReason::Violation(violation)) = nbd.finished() {
            return Err(("protocol", violation.to_string()));
        }
        let mut bytes = &self.input[self.unprocessed.clone()];
        let Some(tls) = &mut self.tls else {
            // The acknowledgement of STARTTLS is the last plaintext.
            if nbd.is_starting_tls() && nbd.outgoing_bytes() == 0 {
                return self.start_tls().map(|()| true);
            }
            let taken = nbd.feed(bytes);
            self.unprocessed.start += taken;
            return Ok(taken > 0);
        };
        if !tls.is_handshaking() {
            if self.visitor.is_none() {
                self.admit();
                return Ok(true);
            }
            if !nbd.accepts_input() {
                return Ok(false);
            }
            match tls.reader().fill_buf().map(|plaintext| nbd.feed(plaintext)) {
                // The client has closed its side.
                Ok(0) => {
                    self.leave();
                    return Ok(false);
                }
                Ok(taken) => {
                    tls.reader().consume(taken);
                    return Ok(true);
                }
                Err(_no_plaintext) => {}
            }
        }
        if bytes.is_empty() {
            return Ok(false);
        }
        let taken = tls.read_tls(&mut bytes).map_err(|error| ("tls", error.to_string()))?;
        self.unprocessed.start += taken;
        tls.process_new_packets().map_err(tls_failure)?;
        Ok(taken > 0)
    }

    fn start_tls(&mut self) -> Result<(), Failure> {
        let config = self.directory.tls.table().config.clone();
        let config = config.ok_or(("not_ready", "this peer has no certificate".to_owned()))?;
        let mut tls = ServerConnection::new(config).map_err(tls_failure)?;
        tls.set_buffer_limit(Some(SEND_BYTES));
        self.tls = Some(Box::new(tls));
        Ok(())
    }

    fn admit(&mut self) {
        let chain = self.tls.as_ref().and_then(|tls| tls.peer_certificates());
        let certificate = fingerprint(&chain.expect("the verifier demands a certificate")[0]);
        let directory = self.directory.clone();
        let address = self.address;
        let source = self.source;
        let visitor = Arc::new(Visitor { directory, address, source, certificate });
        self.plain.nbd.continue_in_tls(visitor.clone());
        self.visitor = Some(visitor);
    }

    /// Returns the number of bytes in `output` that have not been sent.
    fn unsent_bytes(&self) -> usize {
        self.output.len() - self.sent_bytes
    }
}

impl Drop for TlsSession {
    fn drop(&mut self) {
        if let Some(gate) = &mut self.gate
            && self.plain.has_departed()
        {
            gate.end = End::Departed;
        }
    }
}

fn tls_failure(error: rustls::Error) -> Failure {
    match error {
        rustls::Error::NoCertificatesPresented | rustls::Error::InvalidCertificate(_) => {
            ("authentication", format!("the client has not proven to be a host: {error}"))
        }
        _ => ("tls", error.to_string()),
    }
}

// SAFETY: both buffers are on the heap. `input` is read only while it has unprocessed bytes, and is
// then not offered for receiving. `output` changes only when all of it has been sent.
unsafe impl Connection for TlsSession {
    fn recv_targets(&mut self) -> Option<[&mut [MaybeUninit<u8>]; 2]> {
        let is_handshaking = self.tls.is_some() && self.visitor.is_none();
        let has_plaintext = self.tls.as_mut().is_some_and(|tls| tls.reader().fill_buf().is_ok());
        let is_drained = self.unprocessed.is_empty() && !has_plaintext;
        if self.has_failed || !is_drained || !(is_handshaking || self.plain.nbd.accepts_input()) {
            return None;
        }
        let buffer = std::ptr::from_mut(&mut *self.input);
        // SAFETY: the layouts are equal, and the kernel writes only initialized bytes.
        Some([unsafe { &mut *(buffer as *mut [MaybeUninit<u8>]) }, &mut []])
    }

    unsafe fn received(&mut self, count: usize) {
        self.unprocessed = 0..count;
        self.process();
    }

    fn prepare_send(&mut self) {
        if self.unsent_bytes() > 0 {
            return;
        }
        let mut slices = [IoSlice::new(&[]); SEND_PARTS_MAX];
        let count = self.plain.slices(&mut slices);
        let Some(tls) = &mut self.tls else {
            slices[..count].iter().for_each(|slice| self.output.extend_from_slice(slice));
            self.covered_bytes = self.output.len();
            return;
        };
        if count > 0 {
            let taken = tls.writer().write_vectored(&slices[..count]);
            self.covered_bytes = taken.expect("rustls buffers what it can");
        } else if self.plain.is_finished() && !self.has_notified_close {
            self.has_notified_close = true;
            tls.send_close_notify();
        }
        while tls.wants_write() {
            tls.write_tls(&mut self.output).expect("a vector takes all bytes");
        }
    }

    fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        slices[0] = IoSlice::new(&self.output[self.sent_bytes..]);
        usize::from(self.unsent_bytes() > 0)
    }

    /// Returns the number of bytes that wait to be sent. What has not been encrypted yet counts
    /// with its plain length, or as one byte.
    fn outgoing_bytes(&self) -> u64 {
        let has_records = self.tls.as_ref().is_some_and(|tls| tls.wants_write());
        let plain_bytes = self.plain.outgoing_bytes() - self.covered_bytes as u64;
        self.unsent_bytes() as u64 + plain_bytes + u64::from(has_records)
    }

    fn advance(&mut self, count: usize) {
        self.sent_bytes += count;
        if self.unsent_bytes() == 0 {
            self.output.clear();
            self.sent_bytes = 0;
            self.plain.advance(std::mem::take(&mut self.covered_bytes));
            self.process();
        }
    }

    fn leave(&mut self) {
        self.held = None;
        self.plain.leave();
    }

    fn has_said_goodbye(&self) -> bool {
        self.plain.has_said_goodbye()
    }

    fn is_awaited(&self) -> bool {
        self.gate.as_ref().is_some_and(WriteGate::is_awaited)
    }

    fn on_closed(&mut self, is_by_client: bool) {
        // Whether such a client has departed is known only once its last replies have been sent.
        if self.has_said_goodbye() {
            return;
        }
        // A client that this peer has sent away may answer that by closing its side, and reconnect.
        let has_died = is_by_client && !self.plain.is_ending();
        if let Some(mut gate) = self.gate.take() {
            gate.end = if has_died { End::Closed } else { End::Lost };
        }
    }

    fn is_negotiating(&self) -> bool {
        self.plain.is_negotiating()
    }

    fn is_ending(&self) -> bool {
        self.plain.is_ending() || self.has_notified_close
    }

    /// Returns whether the connection can be closed. A failed handshake still sends its alert, for
    /// which the negotiation's timeout is the limit.
    fn is_finished(&self) -> bool {
        if self.has_failed && (self.tls.is_none() || self.visitor.is_some()) {
            return true;
        }
        let owes_notice = self.visitor.is_some() && !self.has_notified_close;
        self.plain.is_finished() && !owes_notice && self.outgoing_bytes() == 0
    }
}
