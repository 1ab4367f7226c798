//! Bounds-checked reading and writing of little-endian fields. The crate's message, hello and
//! identity codecs are built on it.

use shoal_types::reader::LengthError;

/// Untrusted input does not follow its format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The input ends inside a field.
    #[error("the input is truncated")]
    Truncated,
    /// Bytes remain after the last field.
    #[error("unexpected bytes after the last field")]
    Trailing,
    /// A field holds an invalid value.
    #[error("invalid {field}: {value}")]
    Value {
        /// The field's name.
        field: &'static str,
        /// The value that was found.
        value: u64,
    },
    /// A list declares more entries than are allowed, or than the remaining input can hold.
    #[error("too many entries in {field}: {count}")]
    TooMany {
        /// The list's name.
        field: &'static str,
        /// The declared number of entries.
        count: u64,
    },
}

impl From<LengthError> for Malformed {
    fn from(error: LengthError) -> Self {
        match error {
            LengthError::Short { .. } => Self::Truncated,
            LengthError::Trailing { .. } => Self::Trailing,
        }
    }
}

pub(crate) type Reader<'a> = shoal_types::reader::Reader<'a, Malformed>;

/// Reads the flags and lists of the wire formats.
pub(crate) trait Get {
    fn flag(&mut self, field: &'static str) -> Result<bool, Malformed>;

    /// Reads a u32 count of entries that take at least `entry_bytes` each, and checks that they fit
    /// the remaining input. Every count must pass this check before it sizes an allocation.
    fn count(&mut self, field: &'static str, entry_bytes: usize) -> Result<usize, Malformed>;

    /// Reads a list that is prefixed with its count.
    fn list<T>(
        &mut self,
        field: &'static str,
        entry_bytes: usize,
        entry: impl FnMut(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed>;
}

impl Get for Reader<'_> {
    fn flag(&mut self, field: &'static str) -> Result<bool, Malformed> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            value => Err(Malformed::Value { field, value: value.into() }),
        }
    }

    fn count(&mut self, field: &'static str, entry_bytes: usize) -> Result<usize, Malformed> {
        let count = self.u32()?;
        let fits = self.remaining() / entry_bytes;
        if count as usize > fits {
            return Err(Malformed::TooMany { field, count: count.into() });
        }
        Ok(count as usize)
    }

    fn list<T>(
        &mut self,
        field: &'static str,
        entry_bytes: usize,
        mut entry: impl FnMut(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        let count = self.count(field, entry_bytes)?;
        let mut list = Vec::with_capacity(count);
        for _ in 0..count {
            list.push(entry(self)?);
        }
        Ok(list)
    }
}

/// Appends fields to a vector.
pub(crate) trait Put {
    fn put(&mut self, bytes: &[u8]);

    fn put_u8(&mut self, value: u8) {
        self.put(&[value]);
    }

    fn put_u16(&mut self, value: u16) {
        self.put(&value.to_le_bytes());
    }

    fn put_u32(&mut self, value: u32) {
        self.put(&value.to_le_bytes());
    }

    fn put_u64(&mut self, value: u64) {
        self.put(&value.to_le_bytes());
    }

    /// Appends the count of a list. Frames are bounded, so no list that can be sent overflows a
    /// u32.
    fn put_count(&mut self, count: usize) {
        self.put_u32(u32::try_from(count).expect("list longer than any frame"));
    }
}

impl Put for Vec<u8> {
    fn put(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}
