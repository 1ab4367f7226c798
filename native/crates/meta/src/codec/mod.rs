//! The binary encoding of commands, snapshots and messages (`docs/internals/formats/meta.md`,
//! section 1). It is little-endian, has no padding, and gives each value exactly one encoding.
//!
//! Decoding is strict and bounded. Trailing bytes are an error, and a count is checked against the
//! remaining input before anything is allocated.

mod envelope;
mod macros;
mod primitive;
mod reader;

pub use envelope::{Envelope, Masks, open, seal};
pub(crate) use macros::{codec_enum, codec_struct};
pub use reader::{DecodeError, Reader, read_count};

/// A value with exactly one binary encoding.
pub trait Codec: Sized {
    /// Appends the encoding of `self` to `out`.
    fn put(&self, out: &mut Vec<u8>);

    /// Decodes one value and advances `reader` past it.
    ///
    /// # Errors
    /// If the input is truncated or is not the encoding of any value.
    fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError>;
}

/// Encodes `value` without an envelope.
pub fn encode<T: Codec>(value: &T) -> Vec<u8> {
    let mut out = Vec::new();
    value.put(&mut out);
    out
}

/// Decodes one value that fills `bytes` exactly.
///
/// # Errors
/// Any error of [`Codec::get`], or [`DecodeError::Trailing`] if bytes remain.
pub fn decode<T: Codec>(bytes: &[u8]) -> Result<T, DecodeError> {
    let mut reader = Reader::new(bytes);
    let value = T::get(&mut reader)?;
    reader.finish()?;
    Ok(value)
}

#[cfg(test)]
mod tests;
