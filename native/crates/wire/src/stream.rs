//! A mutually authenticated TLS stream without a socket. `Link` owns one per connection.
//!
//! The caller receives into [`TlsStream::space`] and calls [`TlsStream::advance`] to decrypt.
//! [`TlsStream::seal`] encrypts frames into a [`SendBuf`]. No plaintext is delivered before the
//! remote side has been authorized.

mod endpoint;
mod incoming;
mod send_buf;
#[cfg(test)]
mod tests;
mod tls;

use std::fmt;
use std::sync::Arc;

use rustls::unbuffered::{ConnectionState, UnbufferedStatus};

pub use endpoint::{Endpoint, StreamLimits};
use incoming::Incoming;
pub use send_buf::SendBuf;
use tls::{Tls, Writer};

use crate::frame::Outgoing;
use crate::identity::{PublicKey, certificate};
use crate::trust::{ALPN_JOIN, ALPN_PEER, Dial, MemberKeys, PeerClass};

/// The maximum amount of plaintext in one TLS record, in bytes.
const RECORD_BYTES_MAX: usize = 16 << 10;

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
    /// The key's membership status at that time.
    pub class: PeerClass,
}

/// The error with which a plaintext sink ends the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refused;

/// One side of a TLS connection. An [`Endpoint`] creates it.
pub struct TlsStream {
    tls: Tls,
    keys: Arc<MemberKeys>,
    /// The dial target; `None` on the accepting side.
    dial: Option<Dial>,
    limits: StreamLimits,
    deadline_ns: u64,
    incoming: Incoming,
    handshake_bytes: usize,
    status: Status,
    peer: Option<Peer>,
    /// Coalesces small slices, so that they share a TLS record.
    staging: Vec<u8>,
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
        mut sink: impl FnMut(&Peer, &[u8]) -> Result<(), Refused>,
    ) -> Result<Status, StreamError> {
        if self.status == Status::Closed {
            return Ok(Status::Closed);
        }
        match self.run(out, &mut sink) {
            Ok(()) => Ok(self.status),
            Err(error) => {
                match error {
                    StreamError::Tls(_) => self.tls.flush(out),
                    _ => self.tls.close(&mut self.incoming, out),
                }
                self.status = Status::Closed;
                Err(error)
            }
        }
    }

    /// Encrypts frames into `out`. Small slices share records, and block data that fills whole
    /// records is read without an intermediate copy.
    ///
    /// # Errors
    /// [`StreamError::NotOpen`] before the handshake or after the close; [`StreamError::Tls`] if
    /// encryption fails.
    pub fn seal(&mut self, frames: &Outgoing, out: &mut SendBuf) -> Result<(), StreamError> {
        if !matches!(self.status, Status::Open | Status::PeerClosed) {
            return Err(StreamError::NotOpen);
        }
        let mut staging = std::mem::take(&mut self.staging);
        let result = self.tls.write(&mut self.incoming, out, &mut |writer, out| {
            for part in frames.parts() {
                seal_part(part, &mut staging, writer, out)?;
            }
            flush(&mut staging, writer, out)
        });
        self.staging = staging;
        result.map_err(StreamError::Tls)
    }

    /// Starts a TLS key update for both directions without interrupting traffic. This is optional,
    /// because rustls updates the keys itself before the AES-GCM usage limit.
    ///
    /// # Errors
    /// [`StreamError::NotOpen`] unless the stream is open; [`StreamError::Tls`] if rustls fails.
    pub fn refresh_keys(&mut self, out: &mut SendBuf) -> Result<(), StreamError> {
        if self.status != Status::Open {
            return Err(StreamError::NotOpen);
        }
        self.tls.refresh_keys(&mut self.incoming, out).map_err(StreamError::Tls)
    }

    /// Closes the stream, with a `close_notify` if it was open. The caller sends `out` and then
    /// closes the socket.
    pub fn close(&mut self, out: &mut SendBuf) {
        if matches!(self.status, Status::Open | Status::PeerClosed) {
            self.tls.close(&mut self.incoming, out);
        }
        self.status = Status::Closed;
    }

    fn run(
        &mut self,
        out: &mut SendBuf,
        sink: &mut impl FnMut(&Peer, &[u8]) -> Result<(), Refused>,
    ) -> Result<(), StreamError> {
        loop {
            if self.status == Status::Handshaking {
                if self.handshake_bytes > self.limits.handshake_bytes_max {
                    let max = self.limits.handshake_bytes_max;
                    return Err(StreamError::HandshakeTooLong { max });
                }
                if !self.tls.is_handshaking() {
                    self.finish_handshake()?;
                }
            }
            // Only `finish_handshake` sets the peer.
            let peer = self.peer.as_ref();
            let bytes = self.incoming.filled_mut();
            let (discard, step) = match &mut self.tls {
                Tls::Client(tls) => handle(tls.process_tls_records(bytes), peer, out, sink),
                Tls::Server(tls) => handle(tls.process_tls_records(bytes), peer, out, sink),
            };
            self.incoming.discard(discard);
            match step? {
                Step::Again => {}
                Step::CheckPeer => debug_assert!(!self.tls.is_handshaking()),
                Step::Blocked
                    if self.status == Status::Handshaking && !self.tls.is_handshaking() => {}
                Step::Blocked => return Ok(()),
                Step::PeerClosed => self.status = Status::PeerClosed,
                Step::Closed => {
                    self.status = Status::Closed;
                    return Ok(());
                }
            }
        }
    }

    /// Authorizes the remote side before any plaintext is delivered. The key is looked up again,
    /// because the membership may have changed during the handshake.
    fn finish_handshake(&mut self) -> Result<(), StreamError> {
        let key = self.tls.peer_certificate().and_then(certificate::public_key);
        let key = key.ok_or(StreamError::Protocol)?;
        let joins = match self.tls.alpn() {
            Some(alpn) if alpn == ALPN_PEER => false,
            Some(alpn) if alpn == ALPN_JOIN => true,
            _ => return Err(StreamError::Protocol),
        };
        let class = match (self.dial, joins) {
            // A joining peer knows no members. It checks the remote side's credential later.
            (Some(Dial::Join), true) => PeerClass::NonMember(key),
            (Some(Dial::Member(expected)), false) if expected == key => self.keys.class_of(key),
            (Some(_), _) => return Err(StreamError::Protocol),
            (None, _) => match self.keys.class_of(key) {
                // A removed peer may join with a token, like any other non-member.
                PeerClass::Removed(_) if joins => PeerClass::NonMember(key),
                class => class,
            },
        };
        let is_authorized = match class {
            // A member may also ask to join, because its welcome may have been lost.
            PeerClass::Member(_) => true,
            PeerClass::Removed(_) => self.dial.is_none(),
            PeerClass::NonMember(_) => joins && (self.dial.is_some() || self.keys.joins_open()),
        };
        if !is_authorized {
            return Err(StreamError::NonMember(key));
        }
        self.peer = Some(Peer { key, class });
        self.status = Status::Open;
        Ok(())
    }
}

/// Encrypts the whole records of a large slice directly, and coalesces the rest in `staging`.
fn seal_part(
    mut part: &[u8],
    staging: &mut Vec<u8>,
    writer: &mut dyn Writer,
    out: &mut SendBuf,
) -> Result<(), rustls::Error> {
    if part.len() >= RECORD_BYTES_MAX {
        flush(staging, writer, out)?;
        let whole = part.len() - part.len() % RECORD_BYTES_MAX;
        out.encrypt(writer, &part[..whole])?;
        part = &part[whole..];
    }
    while !part.is_empty() {
        let (head, rest) = part.split_at(part.len().min(RECORD_BYTES_MAX - staging.len()));
        staging.extend_from_slice(head);
        part = rest;
        if staging.len() == RECORD_BYTES_MAX {
            flush(staging, writer, out)?;
        }
    }
    Ok(())
}

fn flush(
    staging: &mut Vec<u8>,
    writer: &mut dyn Writer,
    out: &mut SendBuf,
) -> Result<(), rustls::Error> {
    let result = out.encrypt(writer, staging);
    staging.clear();
    result
}

/// Handles one rustls state. Returns the number of received bytes to discard, and the next step.
fn handle<D>(
    status: UnbufferedStatus<'_, '_, D>,
    peer: Option<&Peer>,
    out: &mut SendBuf,
    sink: &mut impl FnMut(&Peer, &[u8]) -> Result<(), Refused>,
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
                        if sink(peer, record.payload).is_err() {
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
