//! Wraps the unbuffered client and server connections of rustls in one type, for the handshake of a
//! `TlsStream`. [`Records`] takes over when that is complete.

use rustls::Error;
use rustls::client::UnbufferedClientConnection;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, UnbufferedStatus};

use super::SendBuf;
use super::aes_gcm::Library;
use super::incoming::Incoming;
use super::records::{KeySchedule, Records};

pub enum Tls {
    Client(UnbufferedClientConnection),
    Server(UnbufferedServerConnection),
}

impl Tls {
    pub fn is_handshaking(&self) -> bool {
        match self {
            Self::Client(tls) => tls.is_handshaking(),
            Self::Server(tls) => tls.is_handshaking(),
        }
    }

    /// Returns the remote side's only certificate.
    pub fn peer_certificate(&self) -> Option<&[u8]> {
        let chain = match self {
            Self::Client(tls) => tls.peer_certificates(),
            Self::Server(tls) => tls.peer_certificates(),
        };
        chain.and_then(|chain| chain.first()).map(|certificate| &certificate[..])
    }

    pub fn alpn(&self) -> Option<&[u8]> {
        match self {
            Self::Client(tls) => tls.alpn_protocol(),
            Self::Server(tls) => tls.alpn_protocol(),
        }
    }

    /// Hands the keys over. rustls must have consumed every complete record, and have no output left.
    pub fn into_records(self, library: Library) -> Result<Records, Error> {
        match self {
            Self::Client(tls) => {
                let (secrets, schedule) = tls.dangerous_into_kernel_connection()?;
                Records::new(library, secrets, KeySchedule::Client(schedule))
            }
            Self::Server(tls) => {
                let (secrets, schedule) = tls.dangerous_into_kernel_connection()?;
                Records::new(library, secrets, KeySchedule::Server(schedule))
            }
        }
    }

    /// Outputs `close_notify` on a stream that has no TLS error. Undelivered plaintext is dropped.
    ///
    /// rustls must be given the same received bytes as in the previous call. It keeps offsets into
    /// an incomplete handshake message, and panics if the bytes are missing.
    pub fn close(&mut self, seen: &mut Incoming, out: &mut SendBuf) {
        loop {
            let bytes = seen.seen_mut();
            let (discard, is_closed) = match self {
                Self::Client(tls) => step(tls.process_tls_records(bytes), out, true),
                Self::Server(tls) => step(tls.process_tls_records(bytes), out, true),
            };
            seen.discard(discard);
            match is_closed {
                Ok(false) => {}
                Ok(true) => return,
                Err(_) => return self.flush(out),
            }
        }
    }

    /// Outputs only what rustls has queued, such as the alert after an error.
    ///
    /// rustls must not see the received bytes again. It would fail on them a second time and hit an
    /// assertion.
    pub fn flush(&mut self, out: &mut SendBuf) {
        while self.wants_write() {
            let (_, sent) = match self {
                Self::Client(tls) => step(tls.process_tls_records(&mut []), out, false),
                Self::Server(tls) => step(tls.process_tls_records(&mut []), out, false),
            };
            if sent.is_err() {
                return;
            }
        }
    }

    fn wants_write(&self) -> bool {
        match self {
            Self::Client(tls) => tls.wants_write(),
            Self::Server(tls) => tls.wants_write(),
        }
    }
}

/// Handles one rustls state, and outputs `close_notify` if `may_close` is set and the state allows it.
/// Returns the number of received bytes to discard and whether it has, or an error if it never can.
fn step<D>(
    status: UnbufferedStatus<'_, '_, D>,
    out: &mut SendBuf,
    may_close: bool,
) -> (usize, Result<bool, Error>) {
    let mut discard = status.discard;
    let written = match status.state {
        Err(error) => Err(error),
        Ok(ConnectionState::EncodeTlsData(mut data)) => out.encode(&mut data).map(|()| false),
        Ok(ConnectionState::TransmitTlsData(data)) => {
            data.done();
            Ok(false)
        }
        Ok(ConnectionState::WriteTraffic(mut writer)) if may_close => {
            out.close(&mut writer).map(|()| true)
        }
        Ok(ConnectionState::PeerClosed) => Ok(false),
        // This happens only while closing, because `advance` consumes all plaintext.
        Ok(ConnectionState::ReadTraffic(mut traffic)) => {
            while let Some(Ok(record)) = traffic.next_record() {
                discard += record.discard;
            }
            Ok(false)
        }
        Ok(_) => Err(Error::HandshakeNotComplete),
    };
    (discard, written)
}
