//! A mutually authenticated TLS stream without a socket. `Link` owns one per connection.
//!
//! The caller receives into [`TlsStream::space`] and calls [`TlsStream::advance`] to decrypt.
//! [`TlsStream::seal`] encrypts frames into a [`SendBuf`]. No plaintext is delivered before the
//! remote side has been authorized.

mod aes_gcm;
mod endpoint;
mod incoming;
mod records;
mod send_buf;
mod sink;
#[cfg(test)]
mod tests;
mod tls;

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use rustls::unbuffered::{ConnectionState, UnbufferedStatus};

use aes_gcm::Library;
pub use endpoint::{Endpoint, StreamLimits};
use incoming::Incoming;
use records::{Received, Records};
pub use send_buf::SendBuf;
use sink::FnSink;
pub use sink::Sink;
use tls::Tls;

use crate::frame::Outgoing;
use crate::identity::{PublicKey, certificate};
use crate::trust::{ALPN_JOIN, ALPN_PEER, Dial, MemberKeys, PeerClass};

/// The phase of a TLS stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The handshake is in progress.
    Handshaking,
    /// The remote side is authorized, and frames can be sent and received.
    Open,
    /// The remote side has sent `close_notify`. Sending is still possible.
    PeerClosed,
    /// The stream is closed or has failed. The owner sends the remaining output and closes the
    /// socket.
    Closed,
}

/// The reason why a stream failed. Any alert for the remote side is already in the [`SendBuf`].
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum StreamError {
    /// rustls reported an error.
    #[error("{}", describe_tls_error(.0))]
    Tls(rustls::Error),
    /// The handshake exceeded [`StreamLimits::handshake_bytes_max`].
    #[error("the handshake exceeds {max} bytes")]
    HandshakeTooLong {
        /// The limit in bytes.
        max: usize,
    },
    /// The key does not belong to a member, and the connection is not a permitted join.
    #[error("{0} is not a member")]
    NonMember(PublicKey),
    /// The remote side did not negotiate the expected ALPN protocol or certificate.
    #[error("the remote side does not use Shoal's protocol")]
    Protocol,
    /// The plaintext sink returned [`Refused`]. The sink records the reason.
    #[error("the received data was rejected")]
    Refused,
    /// The caller tried to send before the handshake completed or after the close.
    #[error("the TLS stream is not open")]
    NotOpen,
}

fn describe_tls_error(error: &rustls::Error) -> String {
    match error {
        // This crate's verifiers report a rejected key with this error.
        rustls::Error::InvalidCertificate(
            rustls::CertificateError::ApplicationVerificationFailure,
        ) => "its key does not belong to a member".to_owned(),
        error => error.to_string(),
    }
}

impl StreamError {
    /// Returns whether this peer rejected the key of the remote side.
    pub fn is_wrong_key(&self) -> bool {
        *self == Self::Tls(rustls::CertificateError::ApplicationVerificationFailure.into())
    }

    /// Returns whether the remote side rejected this peer's key with an `access_denied` alert.
    pub fn is_denial(&self) -> bool {
        let denied = rustls::Error::AlertReceived(rustls::AlertDescription::AccessDenied);
        *self == Self::Tls(denied)
    }
}

/// The remote side, as authenticated at the end of the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The key that it proved to own.
    pub key: PublicKey,
    /// Whether the key belonged to a member of the cluster at the time of the handshake.
    pub class: PeerClass,
}

/// The error with which a plaintext sink ends the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refused;

/// One side of a TLS connection. An [`Endpoint`] creates it.
pub struct TlsStream {
    phase: Phase,
    library: Library,
    keys: Arc<MemberKeys>,
    /// The dial target; `None` on the accepting side.
    dial: Option<Dial>,
    limits: StreamLimits,
    deadline_ns: u64,
    incoming: Incoming,
    handshake_bytes: usize,
    status: Status,
    peer: Option<Peer>,
}

/// Which component processes the TLS records of a stream at present.
enum Phase {
    /// rustls processes the records, until the call of `advance` that completes the handshake
    /// returns.
    Handshake(Box<Tls>),
    Traffic(Box<Records>),
    /// The stream is closed, and its keys are erased.
    Ended,
}

/// The outcome of one call into rustls.
enum Step {
    Again,
    Blocked,
    /// Plaintext is available, but the remote side has not been authorized yet.
    CheckPeer,
    PeerClosed,
    Closed,
}

impl TlsStream {
    /// Returns the stream's phase.
    pub fn status(&self) -> Status {
        self.status
    }

    /// Returns the remote side, once the handshake has completed.
    pub fn peer(&self) -> Option<Peer> {
        self.peer
    }

    /// Returns the time by which the handshake must complete, on the clock passed to the
    /// [`Endpoint`].
    pub fn deadline_ns(&self) -> u64 {
        self.deadline_ns
    }

    /// Returns whether the remote side was a member at the handshake and no longer is that member.
    pub fn is_revoked(&self) -> bool {
        self.peer.is_some_and(|Peer { key, class }| {
            matches!(class, PeerClass::Member(_)) && self.keys.class_of(key) != class
        })
    }

    /// Returns whether the handshake has missed its deadline.
    pub fn is_timed_out(&self, now_ns: u64) -> bool {
        self.status == Status::Handshaking && now_ns >= self.deadline_ns
    }

    /// Returns the buffer to receive into, which is never empty.
    ///
    /// The memory stays in place until [`TlsStream::received`], even while frames are sealed, so an
    /// asynchronous receive may be in flight meanwhile.
    pub fn space(&mut self) -> &mut [u8] {
        self.incoming.space()
    }

    /// Records that `count` bytes were written to the start of [`TlsStream::space`].
    ///
    /// # Panics
    /// If `count` exceeds the length of that buffer.
    pub fn received(&mut self, count: usize) {
        self.incoming.received(count);
        if self.status == Status::Handshaking {
            self.handshake_bytes += count;
        }
    }

    /// Copies as many of `bytes` as fit into the receive buffer, and returns their number. It
    /// serves callers that do not receive in place.
    pub fn feed(&mut self, bytes: &[u8]) -> usize {
        let space = self.space();
        let count = bytes.len().min(space.len());
        space[..count].copy_from_slice(&bytes[..count]);
        self.received(count);
        count
    }

    /// Processes the received bytes. `sink` gets the plaintext and its sender, and handshake
    /// messages are appended to `out`. The first call on the dialing side starts the handshake.
    ///
    /// # Errors
    /// [`StreamError`] closes the stream. The caller must still send `out`, which notifies the
    /// remote side.
    pub fn advance(
        &mut self,
        out: &mut SendBuf,
        sink: impl FnMut(&Peer, &[u8]) -> Result<(), Refused>,
    ) -> Result<Status, StreamError> {
        self.advance_into(out, &mut FnSink(sink))
    }

    /// Processes the received bytes as [`Self::advance`] does, for a sink that can offer the space
    /// to decrypt into.
    ///
    /// # Errors
    /// As for [`Self::advance`].
    pub fn advance_into(
        &mut self,
        out: &mut SendBuf,
        sink: &mut impl Sink,
    ) -> Result<Status, StreamError> {
        if self.status == Status::Closed {
            return Ok(Status::Closed);
        }
        let advanced = self.run_handshake(out, sink).and_then(|()| self.open_records(sink));
        if let Err(error) = &advanced {
            self.end(Some(error), out);
        }
        advanced.map(|()| self.status)
    }

    /// Encrypts frames into `out`. Small slices share records, and block data is read without an
    /// intermediate copy.
    ///
    /// # Errors
    /// [`StreamError::NotOpen`] before the handshake or after the close; [`StreamError::Tls`] if
    /// encryption fails.
    pub fn seal(&mut self, frames: &Outgoing, out: &mut SendBuf) -> Result<(), StreamError> {
        self.seal_range(frames, 0..frames.len(), out)
    }

    /// Encrypts the range `bytes` of the frames into `out`. The caller must seal the rest of a
    /// frame before anything else.
    ///
    /// # Errors
    /// As for [`Self::seal`].
    pub fn seal_range(
        &mut self,
        frames: &Outgoing,
        bytes: Range<usize>,
        out: &mut SendBuf,
    ) -> Result<(), StreamError> {
        self.records()?.seal(frames.parts_in(bytes), out).map_err(StreamError::Tls)
    }

    /// Replaces the sending key without interrupting traffic. This is optional, because the stream
    /// does so itself before the usage limit of AES-GCM.
    ///
    /// # Errors
    /// As for [`Self::seal`].
    pub fn refresh_keys(&mut self, out: &mut SendBuf) -> Result<(), StreamError> {
        self.records()?.update_send_key(out).map_err(StreamError::Tls)
    }

    /// Closes the stream, with a `close_notify` if it was open. The caller sends `out` and then
    /// closes the socket.
    pub fn close(&mut self, out: &mut SendBuf) {
        if self.status == Status::Handshaking {
            self.phase = Phase::Ended;
        }
        self.end(None, out);
    }

    fn records(&mut self) -> Result<&mut Records, StreamError> {
        match &mut self.phase {
            Phase::Traffic(records) => Ok(records),
            _ => Err(StreamError::NotOpen),
        }
    }

    /// Outputs the alert for a TLS error, and otherwise `close_notify`.
    fn end(&mut self, error: Option<&StreamError>, out: &mut SendBuf) {
        let error = if let Some(StreamError::Tls(error)) = error { Some(error) } else { None };
        match std::mem::replace(&mut self.phase, Phase::Ended) {
            Phase::Handshake(mut tls) if error.is_some() => tls.flush(out),
            Phase::Handshake(mut tls) => tls.close(&mut self.incoming, out),
            Phase::Traffic(mut records) => records.close(error, out),
            Phase::Ended => {}
        }
        self.status = Status::Closed;
    }

    /// Lets rustls process the received records, and takes its keys once the handshake is complete.
    fn run_handshake(
        &mut self,
        out: &mut SendBuf,
        sink: &mut impl Sink,
    ) -> Result<(), StreamError> {
        while let Phase::Handshake(tls) = &mut self.phase {
            if self.status == Status::Handshaking {
                if self.handshake_bytes > self.limits.handshake_bytes_max {
                    let max = self.limits.handshake_bytes_max;
                    return Err(StreamError::HandshakeTooLong { max });
                }
                if !tls.is_handshaking() {
                    self.peer = Some(authorize(tls, self.dial, &self.keys)?);
                    self.status = Status::Open;
                }
            }
            let peer = self.peer.as_ref();
            let bytes = self.incoming.filled_mut();
            let (discard, step) = match &mut **tls {
                Tls::Client(tls) => handle(tls.process_tls_records(bytes), peer, out, sink),
                Tls::Server(tls) => handle(tls.process_tls_records(bytes), peer, out, sink),
            };
            self.incoming.discard(discard);
            match step? {
                Step::Again => {}
                Step::CheckPeer => debug_assert!(!tls.is_handshaking()),
                Step::Blocked if tls.is_handshaking() => break,
                // The next iteration authorizes the remote side.
                Step::Blocked if self.peer.is_none() => {}
                Step::Blocked => self.take_keys().map_err(StreamError::Tls)?,
                Step::PeerClosed if self.peer.is_some() => self.status = Status::PeerClosed,
                Step::PeerClosed | Step::Closed => {
                    self.phase = Phase::Ended;
                    self.status = Status::Closed;
                }
            }
        }
        Ok(())
    }

    fn take_keys(&mut self) -> Result<(), rustls::Error> {
        let Phase::Handshake(tls) = std::mem::replace(&mut self.phase, Phase::Ended) else {
            unreachable!("the caller has just run the handshake")
        };
        self.phase = Phase::Traffic(Box::new(tls.into_records(self.library)?));
        Ok(())
    }

    /// Passes the plaintext of the complete records to `sink`, unless the handshake is still running.
    fn open_records(&mut self, sink: &mut impl Sink) -> Result<(), StreamError> {
        let Phase::Traffic(records) = &mut self.phase else { return Ok(()) };
        let peer = self.peer.as_ref().expect("the keys are taken after the authorization");
        while self.status == Status::Open {
            let opened =
                records.open(self.incoming.filled_mut(), sink).map_err(StreamError::Tls)?;
            let Some((count, received)) = opened else { return Ok(()) };
            match received {
                Received::Data(plain) => {
                    sink.data(peer, plain).map_err(|_| StreamError::Refused)?
                }
                Received::Placed(count) => sink.placed(count),
                Received::CloseNotify => self.status = Status::PeerClosed,
            }
            self.incoming.discard(count);
        }
        // Whatever follows a `close_notify` is ignored (RFC 8446, section 6.1).
        let count = self.incoming.filled_mut().len();
        self.incoming.discard(count);
        Ok(())
    }
}

/// Authorizes the remote side before any plaintext is delivered. The key is looked up again,
/// because the membership may have changed during the handshake.
fn authorize(tls: &Tls, dial: Option<Dial>, keys: &MemberKeys) -> Result<Peer, StreamError> {
    let key = tls.peer_certificate().and_then(certificate::public_key);
    let key = key.ok_or(StreamError::Protocol)?;
    let joins = match tls.alpn() {
        Some(alpn) if alpn == ALPN_PEER => false,
        Some(alpn) if alpn == ALPN_JOIN => true,
        _ => return Err(StreamError::Protocol),
    };
    let class = match (dial, joins) {
        // A joining peer knows no members. It checks the remote side's credential later.
        (Some(Dial::Join), true) => PeerClass::NonMember(key),
        (Some(Dial::Member(expected)), false) if expected == key => keys.class_of(key),
        (Some(_), _) => return Err(StreamError::Protocol),
        (None, _) => match keys.class_of(key) {
            // A removed peer may join with a token, like any other non-member.
            PeerClass::Removed(_) if joins => PeerClass::NonMember(key),
            class => class,
        },
    };
    let is_authorized = match class {
        // A member may also ask to join, because its welcome may have been lost.
        PeerClass::Member(_) => true,
        PeerClass::Removed(_) => dial.is_none(),
        PeerClass::NonMember(_) => joins && (dial.is_some() || keys.joins_open()),
    };
    if !is_authorized {
        return Err(StreamError::NonMember(key));
    }
    Ok(Peer { key, class })
}

/// Handles one rustls state. Returns the number of received bytes to discard, and the next step.
fn handle<D>(
    status: UnbufferedStatus<'_, '_, D>,
    peer: Option<&Peer>,
    out: &mut SendBuf,
    sink: &mut impl Sink,
) -> (usize, Result<Step, StreamError>) {
    let UnbufferedStatus { mut discard, state } = status;
    let step = match state {
        Err(error) => Err(StreamError::Tls(error)),
        Ok(ConnectionState::ReadTraffic(mut traffic)) => match peer {
            None => Ok(Step::CheckPeer),
            Some(peer) => loop {
                match traffic.next_record() {
                    None => break Ok(Step::Again),
                    Some(Err(error)) => break Err(StreamError::Tls(error)),
                    Some(Ok(record)) => {
                        discard += record.discard;
                        if sink.data(peer, record.payload).is_err() {
                            break Err(StreamError::Refused);
                        }
                    }
                }
            },
        },
        Ok(ConnectionState::EncodeTlsData(mut data)) => {
            out.encode(&mut data).map(|()| Step::Again).map_err(StreamError::Tls)
        }
        Ok(ConnectionState::TransmitTlsData(data)) => {
            data.done();
            Ok(Step::Again)
        }
        Ok(ConnectionState::BlockedHandshake | ConnectionState::WriteTraffic(_)) => {
            Ok(Step::Blocked)
        }
        Ok(ConnectionState::PeerClosed) => Ok(Step::PeerClosed),
        Ok(ConnectionState::Closed) => Ok(Step::Closed),
        // Early data is never enabled, and later rustls versions may add other states.
        Ok(_) => Err(StreamError::Protocol),
    };
    (discard, step)
}

impl fmt::Debug for TlsStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TlsStream({:?}, {:?})", self.status, self.peer)
    }
}
