//! Wraps the unbuffered client and server connections of rustls in one type for `TlsStream`.
//!
//! A custom record layer would be inserted here: after the handshake, records are encrypted only
//! through `Writer` and decrypted only by `process_tls_records`.

use rustls::Error;
use rustls::client::UnbufferedClientConnection;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncryptError, UnbufferedStatus, WriteTraffic};

use super::SendBuf;
use super::incoming::Incoming;

pub enum Tls {
    Client(UnbufferedClientConnection),
    Server(UnbufferedServerConnection),
}

/// Encrypts TLS records.
pub trait Writer {
    fn encrypt(&mut self, data: &[u8], out: &mut [u8]) -> Result<usize, EncryptError>;
    fn close_notify(&mut self, out: &mut [u8]) -> Result<usize, EncryptError>;
}

impl<D> Writer for WriteTraffic<'_, D> {
    fn encrypt(&mut self, data: &[u8], out: &mut [u8]) -> Result<usize, EncryptError> {
        WriteTraffic::encrypt(self, data, out)
    }

    fn close_notify(&mut self, out: &mut [u8]) -> Result<usize, EncryptError> {
        self.queue_close_notify(out)
    }
}

type Write<'a> = dyn FnMut(&mut dyn Writer, &mut SendBuf) -> Result<(), Error> + 'a;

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

    /// Drives rustls until it can encrypt, then calls `write`. Pending messages of rustls itself,
    /// such as the reply to a key update, are output first.
    ///
    /// rustls must be given the same received bytes as in the previous call. It keeps offsets into
    /// an incomplete handshake message, and panics if the bytes are missing.
    pub fn write(
        &mut self,
        seen: &mut Incoming,
        out: &mut SendBuf,
        write: &mut Write<'_>,
    ) -> Result<(), Error> {
        loop {
            let bytes = seen.seen_mut();
            let (discard, written) = match self {
                Self::Client(tls) => step(tls.process_tls_records(bytes), out, write),
                Self::Server(tls) => step(tls.process_tls_records(bytes), out, write),
            };
            seen.discard(discard);
            if written? {
                return Ok(());
            }
        }
    }

    /// Requests a key update. The local key changes with the next record, and the remote key when
    /// the remote side replies.
    pub fn refresh_keys(&mut self, seen: &mut Incoming, out: &mut SendBuf) -> Result<(), Error> {
        self.write(seen, out, &mut |_, _| Ok(()))?;
        match self {
            Self::Client(tls) => refresh(tls.process_tls_records(seen.seen_mut()))?,
            Self::Server(tls) => refresh(tls.process_tls_records(seen.seen_mut()))?,
        }
        self.flush(out);
        Ok(())
    }

    /// Outputs `close_notify` on a stream that has no TLS error. Undelivered plaintext is dropped.
    pub fn close(&mut self, seen: &mut Incoming, out: &mut SendBuf) {
        if self.write(seen, out, &mut |writer, out| out.close(writer)).is_err() {
            self.flush(out);
        }
    }

    /// Outputs only what rustls has queued, such as the alert after an error.
    ///
    /// rustls must not see the received bytes again. It would fail on them a second time and hit an
    /// assertion.
    pub fn flush(&mut self, out: &mut SendBuf) {
        let mut nothing = |_: &mut dyn Writer, _: &mut SendBuf| Ok(());
        while self.wants_write() {
            let (_, sent) = match self {
                Self::Client(tls) => step(tls.process_tls_records(&mut []), out, &mut nothing),
                Self::Server(tls) => step(tls.process_tls_records(&mut []), out, &mut nothing),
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

/// Starts a key update. The preceding `Tls::write` has left rustls in the `WriteTraffic` state.
fn refresh<D>(status: UnbufferedStatus<'_, '_, D>) -> Result<(), Error> {
    debug_assert_eq!(status.discard, 0);
    match status.state? {
        ConnectionState::WriteTraffic(writer) => writer.refresh_traffic_keys(),
        _ => Err(Error::HandshakeNotComplete),
    }
}

/// Handles one rustls state. Returns the number of received bytes to discard and whether `write`
/// was called, or an error if the stream cannot be written.
fn step<D>(
    status: UnbufferedStatus<'_, '_, D>,
    out: &mut SendBuf,
    write: &mut Write<'_>,
) -> (usize, Result<bool, Error>) {
    let mut discard = status.discard;
    let written = match status.state {
        Err(error) => Err(error),
        Ok(ConnectionState::EncodeTlsData(mut data)) => out.encode(&mut data).map(|()| false),
        Ok(ConnectionState::TransmitTlsData(data)) => {
            data.done();
            Ok(false)
        }
        Ok(ConnectionState::WriteTraffic(mut writer)) => write(&mut writer, out).map(|()| true),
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
