//! The errors of decoding, and the cursor that reports them.

use shoal_types::reader::LengthError;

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

impl From<LengthError> for DecodeError {
    fn from(error: LengthError) -> Self {
        match error {
            LengthError::Short { wanted, left } => Self::Short { wanted, left },
            LengthError::Trailing { left } => Self::Trailing { left },
        }
    }
}

/// A cursor over borrowed bytes.
pub type Reader<'a> = shoal_types::reader::Reader<'a, DecodeError>;

/// Reads the `u32` length of a collection whose elements occupy at least one byte each.
///
/// # Errors
/// [`DecodeError::Short`] if the remaining input cannot hold that many elements.
pub fn read_count(reader: &mut Reader<'_>) -> Result<usize, DecodeError> {
    let count = reader.u32()? as usize;
    if count > reader.remaining() {
        return Err(DecodeError::Short { wanted: count, left: reader.remaining() });
    }
    Ok(count)
}
