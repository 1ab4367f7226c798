//! The record protection of TLS 1.3 after the handshake (RFC 8446, sections 4.6.3, 5.2 to 5.5 and 6).
//!
//! rustls runs the handshake and derives every key, through the interface that it offers for kernel TLS.
//! Its own record layer copies each byte twice in each direction. This one encrypts from the caller's
//! buffer into the send buffer, and decrypts in the receive buffer (docs/decisions/0057).

use aws_lc_rs::aead::{AES_128_GCM, AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use rustls::client::ClientConnectionData;
use rustls::kernel::KernelConnection;
use rustls::server::ServerConnectionData;
use rustls::{
    AlertDescription, ConnectionTrafficSecrets, ContentType, Error, ExtractedSecrets,
    InvalidMessage,
};

use super::SendBuf;

/// The maximum amount of plaintext in one record, in bytes.
pub(super) const RECORD_BYTES_MAX: usize = 16 << 10;
const HEADER_BYTES: usize = 5;
const TAG_BYTES: usize = 16;
/// A slice of at least this many bytes is encrypted where it is. Smaller ones share a record.
const DIRECT_BYTES_MIN: usize = 2048;
/// The number of records after which a key is replaced. AES-GCM allows 2^24.5 (section 5.5).
const RECORDS_PER_KEY: u64 = 1 << 23;

const KEY_UPDATE: [u8; 5] = [24, 0, 0, 1, 0];
const KEY_UPDATE_WITH_REQUEST: [u8; 5] = [24, 0, 0, 1, 1];
const WARNING: u8 = 1;
const FATAL: u8 = 2;

/// The part of a rustls connection that derives the next keys.
pub enum KeySchedule {
    Client(KernelConnection<ClientConnectionData>),
    Server(KernelConnection<ServerConnectionData>),
}

/// What a received record means to the stream.
pub enum Received<'a> {
    /// Application data, which may be empty.
    Data(&'a [u8]),
    /// The remote side sends nothing more.
    CloseNotify,
}

/// Encrypts and decrypts the records of one connection.
pub struct Records {
    schedule: KeySchedule,
    send: TrafficKey,
    receive: TrafficKey,
    /// The small slices that end the record which is being built.
    tail: Vec<u8>,
    /// Whether the remote side has asked for a new sending key. One update answers all requests.
    is_update_due: bool,
}

/// The key of one direction, and the number of the next record under it.
struct TrafficKey {
    key: LessSafeKey,
    iv: [u8; 12],
    sequence: u64,
}

impl TrafficKey {
    fn new((sequence, secrets): (u64, ConnectionTrafficSecrets)) -> Result<Self, Error> {
        let (algorithm, key, iv) = match secrets {
            ConnectionTrafficSecrets::Aes128Gcm { key, iv } => (&AES_128_GCM, key, iv),
            ConnectionTrafficSecrets::Aes256Gcm { key, iv } => (&AES_256_GCM, key, iv),
            _ => unreachable!("the configuration allows only AES-GCM"),
        };
        let key = UnboundKey::new(algorithm, key.as_ref()).map_err(|_| Error::EncryptError)?;
        let iv = iv.as_ref().try_into().expect("an IV of TLS 1.3 has 12 bytes");
        Ok(Self { key: LessSafeKey::new(key), iv, sequence })
    }

    /// Returns the nonce of the next record (section 5.3), and counts that record.
    fn next_nonce(&mut self) -> Nonce {
        let mut nonce = self.iv;
        nonce[4..].iter_mut().zip(self.sequence.to_be_bytes()).for_each(|(byte, of)| *byte ^= of);
        self.sequence = self.sequence.checked_add(1).expect("2^64 records take centuries");
        Nonce::assume_unique_for_key(nonce)
    }

    /// Appends the record of `body` and `tail`. The last byte of `tail` is the content type.
    fn seal(&mut self, body: &[u8], tail: &[u8], out: &mut SendBuf) -> Result<(), Error> {
        let length = body.len() + tail.len() + TAG_BYTES;
        assert!(length <= RECORD_BYTES_MAX + 1 + TAG_BYTES, "the plaintext fits in a record");
        let [high, low] = (length as u16).to_be_bytes();
        let header = [ContentType::ApplicationData.into(), 3, 3, high, low];
        let nonce = self.next_nonce();
        out.append(HEADER_BYTES + length, |record| {
            let (start, rest) = record.split_at_mut(HEADER_BYTES);
            start.copy_from_slice(&header);
            let (body_out, tail_out) = rest.split_at_mut(body.len());
            self.key
                .seal_out_of_place_scatter(nonce, Aad::from(header), body, body_out, tail, tail_out)
                .map_err(|_| Error::EncryptError)
        })
    }
}

impl Records {
    /// Continues a connection whose handshake is complete.
    pub fn new(secrets: ExtractedSecrets, schedule: KeySchedule) -> Result<Self, Error> {
        let (send, receive) = (TrafficKey::new(secrets.tx)?, TrafficKey::new(secrets.rx)?);
        Ok(Self { schedule, send, receive, tail: Vec::new(), is_update_due: false })
    }

    /// Encrypts the concatenation of `parts` as application data.
    pub fn seal<'a>(
        &mut self,
        parts: impl Iterator<Item = &'a [u8]>,
        out: &mut SendBuf,
    ) -> Result<(), Error> {
        let mut body: &[u8] = &[];
        for piece in parts.flat_map(|part| part.chunks(RECORD_BYTES_MAX)) {
            let is_direct = piece.len() >= DIRECT_BYTES_MIN;
            if is_direct || body.len() + self.tail.len() + piece.len() > RECORD_BYTES_MAX {
                self.end_record(std::mem::take(&mut body), out)?;
            }
            if is_direct {
                body = piece;
            } else {
                self.tail.extend_from_slice(piece);
            }
        }
        self.end_record(body, out)
    }

    fn end_record(&mut self, body: &[u8], out: &mut SendBuf) -> Result<(), Error> {
        if body.is_empty() && self.tail.is_empty() {
            return Ok(());
        }
        if self.is_update_due || self.send.sequence >= RECORDS_PER_KEY {
            self.update_send_key(out)?;
        }
        self.tail.push(ContentType::ApplicationData.into());
        let sealed = self.send.seal(body, &self.tail, out);
        self.tail.clear();
        sealed
    }

    /// Announces the next sending key, and switches to it.
    pub fn update_send_key(&mut self, out: &mut SendBuf) -> Result<(), Error> {
        self.send.seal(&KEY_UPDATE, &[ContentType::Handshake.into()], out)?;
        self.is_update_due = false;
        self.send = TrafficKey::new(match &mut self.schedule {
            KeySchedule::Client(schedule) => schedule.update_tx_secret()?,
            KeySchedule::Server(schedule) => schedule.update_tx_secret()?,
        })?;
        Ok(())
    }

    /// Sends `close_notify`, or the fatal alert for `error`. Nothing may be sent afterwards.
    pub fn close(&mut self, error: Option<&Error>, out: &mut SendBuf) {
        let (level, description) = match error {
            None => (WARNING, AlertDescription::CloseNotify),
            Some(Error::AlertReceived(_)) => return,
            Some(Error::DecryptError) => (FATAL, AlertDescription::BadRecordMac),
            Some(Error::PeerSentOversizedRecord) => (FATAL, AlertDescription::RecordOverflow),
            Some(Error::InvalidMessage(_)) => (FATAL, AlertDescription::UnexpectedMessage),
            Some(_) => (FATAL, AlertDescription::InternalError),
        };
        let alert = [level, description.into()];
        // The connection ends even if the alert cannot be encrypted.
        let _best_effort = self.send.seal(&alert, &[ContentType::Alert.into()], out);
    }

    /// Decrypts the first record of `bytes` in place, and returns its length in bytes with its meaning.
    /// Returns `None` if it is incomplete.
    ///
    /// # Errors
    /// For an alert, and for a record that is too long, not authentic or unexpected. Every error ends
    /// the connection.
    pub fn open<'a>(
        &mut self,
        bytes: &'a mut [u8],
    ) -> Result<Option<(usize, Received<'a>)>, Error> {
        let Some((header, rest)) = bytes.split_first_chunk_mut::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let length = usize::from(u16::from_be_bytes([header[3], header[4]]));
        if length > RECORD_BYTES_MAX + 1 + TAG_BYTES {
            return Err(Error::PeerSentOversizedRecord);
        }
        let Some(record) = rest.get_mut(..length) else { return Ok(None) };
        let nonce = self.receive.next_nonce();
        let opened = self.receive.key.open_in_place(nonce, Aad::from(*header), record);
        let inner: &[u8] = opened.map_err(|_| Error::DecryptError)?;
        // The content type is the last byte before the padding.
        let end = inner.iter().rposition(|byte| *byte != 0).ok_or_else(unexpected)?;
        Ok(Some((HEADER_BYTES + length, self.interpret(inner[end].into(), &inner[..end])?)))
    }

    fn interpret<'a>(
        &mut self,
        kind: ContentType,
        content: &'a [u8],
    ) -> Result<Received<'a>, Error> {
        match (kind, content) {
            (ContentType::ApplicationData, _) => Ok(Received::Data(content)),
            (ContentType::Alert, &[_, description]) => match description.into() {
                AlertDescription::CloseNotify => Ok(Received::CloseNotify),
                description => Err(Error::AlertReceived(description)),
            },
            // Peers send no tickets and request no certificates, and do not fragment a key update.
            (ContentType::Handshake, _)
                if content == KEY_UPDATE || content == KEY_UPDATE_WITH_REQUEST =>
            {
                self.is_update_due |= content == KEY_UPDATE_WITH_REQUEST;
                self.receive = TrafficKey::new(match &mut self.schedule {
                    KeySchedule::Client(schedule) => schedule.update_rx_secret()?,
                    KeySchedule::Server(schedule) => schedule.update_rx_secret()?,
                })?;
                Ok(Received::Data(&[]))
            }
            _ => Err(unexpected()),
        }
    }

    /// Counts records as sent and received, so that a test reaches the limit of a key.
    #[cfg(test)]
    pub fn skip_to_limit(&mut self) {
        self.send.sequence = RECORDS_PER_KEY - 1;
        self.receive.sequence = RECORDS_PER_KEY - 1;
    }
}

fn unexpected() -> Error {
    InvalidMessage::UnexpectedMessage("record after the handshake").into()
}
