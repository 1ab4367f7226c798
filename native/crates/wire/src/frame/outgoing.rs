//! The queue of encoded frames that wait for encryption. It stores headers and meta sections in one
//! vector and holds block data by reference.

use bytes::Bytes;
use shoal_types::checksum::crc32c;

use super::{HEADER_BYTES, Header, Kind};

/// A sequence of encoded frames.
///
/// The owner clears and reuses it, so that sending allocates nothing once the vectors have grown.
/// Block data is neither copied nor checksummed here.
#[derive(Debug, Default)]
pub struct Outgoing {
    /// The headers and meta sections of all frames, concatenated.
    headers: Vec<u8>,
    /// Each payload buffer, with the offset in `headers` at which it is inserted.
    payloads: Vec<(usize, Bytes)>,
    payload_bytes: usize,
}

/// A frame exceeds the limits of its kind and was not appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{kind:?} frame of {meta_bytes} + {payload_bytes} bytes is too long")]
pub struct TooLong {
    /// The frame's kind.
    pub kind: Kind,
    /// The length of its meta section.
    pub meta_bytes: usize,
    /// The length of its payload.
    pub payload_bytes: usize,
}

impl Outgoing {
    /// Creates an empty queue without allocating.
    pub fn new() -> Self {
        Self::default()
    }

    /// Removes all frames and keeps the capacity.
    pub fn clear(&mut self) {
        self.headers.clear();
        self.payloads.clear();
        self.payload_bytes = 0;
    }

    /// Returns whether no frame is queued.
    pub fn is_empty(&self) -> bool {
        self.headers.is_empty()
    }

    /// Returns the total size of all frames, in bytes.
    pub fn len(&self) -> usize {
        self.headers.len() + self.payload_bytes
    }

    /// Appends a frame without a payload, and fills in the header's lengths and CRC.
    ///
    /// # Errors
    /// [`TooLong`] if `meta` exceeds the limit of the frame's kind.
    pub fn push(&mut self, header: Header, meta: &[u8]) -> Result<(), TooLong> {
        self.push_with(header, |out| out.extend_from_slice(meta), |_| ())
    }

    /// Appends a frame. `meta` writes its meta section, and `payload` supplies its block data.
    pub(crate) fn push_with(
        &mut self,
        header: Header,
        meta: impl FnOnce(&mut Vec<u8>),
        payload: impl FnOnce(&mut Payloads<'_>),
    ) -> Result<(), TooLong> {
        let start = self.headers.len();
        let payloads_before = self.payloads.len();
        self.headers.extend_from_slice(&[0; HEADER_BYTES]);
        meta(&mut self.headers);
        let after = self.headers.len();
        let mut sink = Payloads { after, list: &mut self.payloads, bytes: 0 };
        payload(&mut sink);
        let meta_bytes = after - start - HEADER_BYTES;
        let payload_bytes = sink.bytes;
        let fits = meta_bytes <= header.kind.meta_bytes_max() as usize
            && payload_bytes <= header.kind.payload_bytes_max() as usize;
        if !fits {
            self.headers.truncate(start);
            self.payloads.truncate(payloads_before);
            return Err(TooLong { kind: header.kind, meta_bytes, payload_bytes });
        }
        self.payload_bytes += payload_bytes;
        let header = Header {
            meta_bytes: meta_bytes as u32,
            payload_bytes: payload_bytes as u32,
            meta_crc: crc32c(&self.headers[start + HEADER_BYTES..]),
            ..header
        };
        self.headers[start..start + HEADER_BYTES].copy_from_slice(&header.encode());
        Ok(())
    }

    /// Returns the slices to send, in order.
    pub fn parts(&self) -> impl Iterator<Item = &[u8]> {
        let mut at = 0;
        let mut payloads = self.payloads.iter().peekable();
        std::iter::from_fn(move || {
            if let Some((after, data)) = payloads.peek()
                && *after == at
            {
                payloads.next();
                return Some(&data[..]);
            }
            let end = payloads.peek().map_or(self.headers.len(), |(after, _)| *after);
            let part = &self.headers[at..end];
            at = end;
            (!part.is_empty()).then_some(part)
        })
    }

    /// Returns the slices that make up some `bytes` of the frames.
    pub fn parts_in(&self, bytes: std::ops::Range<usize>) -> impl Iterator<Item = &[u8]> {
        let mut end = 0;
        self.parts().map_while(move |part| {
            let start = end;
            end += part.len();
            let clip = |at: usize| at.clamp(start, end) - start;
            (start < bytes.end).then(|| &part[clip(bytes.start)..clip(bytes.end)])
        })
    }

    /// Wraps arbitrary bytes, to simulate a faulty peer.
    #[cfg(test)]
    pub(crate) fn raw(bytes: &[u8]) -> Self {
        Self { headers: bytes.to_vec(), ..Self::default() }
    }

    /// Copies all frames into one vector, for tests and tools.
    pub fn to_vec(&self) -> Vec<u8> {
        self.parts().collect::<Vec<_>>().concat()
    }
}

/// Collects the block data of one frame.
pub(crate) struct Payloads<'a> {
    after: usize,
    list: &'a mut Vec<(usize, Bytes)>,
    bytes: usize,
}

impl Payloads<'_> {
    pub fn push(&mut self, data: &Bytes) {
        if !data.is_empty() {
            self.bytes += data.len();
            self.list.push((self.after, data.clone()));
        }
    }
}
