//! A bounds-checked cursor over untrusted bytes, and the errors of decoding.

/// The reason why bytes could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input ends before the value does.
    #[error("truncated input: {wanted} bytes needed, {left} remaining")]
    Short {
        /// The number of bytes needed.
        wanted: usize,
        /// The number of bytes that remain.
        left: usize,
    },
    /// Bytes remain after the value.
    #[error("{left} trailing bytes")]
    Trailing {
        /// The number of bytes that remain.
        left: usize,
    },
    /// An enum tag is unknown to this version.
    #[error("unknown {what} tag {tag}")]
    UnknownTag {
        /// The name of the enum.
        what: &'static str,
        /// The tag in the input.
        tag: u32,
    },
    /// No encoder writes this value: for example, invalid UTF-8 or unsorted keys.
    #[error("malformed {what}")]
    Malformed {
        /// The part that is malformed.
        what: &'static str,
    },
    /// A count or size exceeds its limit.
    #[error("{what} {value} exceeds the limit of {max}")]
    TooLong {
        /// The part that is too large.
        what: &'static str,
        /// The count or size in the input.
        value: u64,
        /// The limit, in the same unit.
        max: u64,
    },
    /// The input is of another format.
    #[error("wrong magic number {found:#x}")]
    Magic {
        /// The first four bytes of the input.
        found: u32,
    },
    /// The version, feature mask or cluster level is not supported.
    #[error("incompatible {what} {found:#x}")]
    Incompatible {
        /// The field that is not supported.
        what: &'static str,
        /// Its value in the input.
        found: u64,
    },
    /// The CRC-32C does not match.
    #[error("checksum mismatch: stored {stored:#010x}, computed {computed:#010x}")]
    Checksum {
        /// The checksum in the header.
        stored: u32,
        /// The checksum of the input.
        computed: u32,
    },
}

impl DecodeError {
    /// Returns whether the input is intact but was written by a version that this one cannot read.
    pub fn is_unsupported_version(&self) -> bool {
        matches!(self, Self::Incompatible { .. })
    }
}

/// A cursor over borrowed bytes.
#[derive(Debug)]
pub struct Reader<'a> {
    bytes: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Creates a cursor at the start of `bytes`.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { bytes }
    }

    /// Returns the number of unread bytes.
    pub fn left(&self) -> usize {
        self.bytes.len()
    }

    /// Consumes the next `len` bytes.
    ///
    /// # Errors
    /// [`DecodeError::Short`] if fewer remain.
    pub fn take(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        let Some((head, tail)) = self.bytes.split_at_checked(len) else {
            return Err(DecodeError::Short { wanted: len, left: self.bytes.len() });
        };
        self.bytes = tail;
        Ok(head)
    }

    /// Consumes the next `N` bytes as an array.
    ///
    /// # Errors
    /// [`DecodeError::Short`] if fewer remain.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let mut array = [0u8; N];
        array.copy_from_slice(self.take(N)?);
        Ok(array)
    }

    /// Reads the `u32` length of a collection whose elements occupy at least one byte each.
    ///
    /// # Errors
    /// [`DecodeError::Short`] if the remaining input cannot hold that many elements.
    pub fn count(&mut self) -> Result<usize, DecodeError> {
        let count = u32::from_le_bytes(self.array()?) as usize;
        if count > self.bytes.len() {
            return Err(DecodeError::Short { wanted: count, left: self.bytes.len() });
        }
        Ok(count)
    }

    /// Consumes all remaining bytes.
    pub fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.bytes)
    }

    /// Checks that the whole input was consumed.
    ///
    /// # Errors
    /// [`DecodeError::Trailing`] otherwise.
    pub fn finish(self) -> Result<(), DecodeError> {
        match self.bytes.len() {
            0 => Ok(()),
            left => Err(DecodeError::Trailing { left }),
        }
    }
}
