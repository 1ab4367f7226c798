//! Parses the options that a client sends during negotiation. `Connection` has already bounded
//! their length, and the parsers allocate only in proportion to it.

use bytes::{Buf, TryGetError};

use crate::constants::IHAVEOPT;
use crate::error::Violation;
use crate::limits::{INFO_REQUESTS_MAX, META_QUERIES_MAX, NAME_BYTES_MAX};

/// The header of an option:
///
/// ```text
/// u64 magic   "IHAVEOPT"
/// u32 option
/// u32 length  of the data that follows
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OptionHeader {
    pub option: u32,
    pub length: u32,
}

impl OptionHeader {
    pub const BYTES: usize = 16;

    pub fn parse(raw: &[u8; Self::BYTES]) -> Result<Self, Violation> {
        let mut fields = &raw[..];
        let magic = fields.get_u64();
        let option = fields.get_u32();
        let length = fields.get_u32();
        if magic != IHAVEOPT {
            return Err(Violation::BadOptionMagic(magic));
        }
        Ok(Self { option, length })
    }
}

/// The reason why an option's data is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BadOption {
    Invalid,
    TooBig,
}

/// Data of INFO and GO.
///
/// ```text
/// u32 length of the name
/// ... name
/// u16 number of information requests
/// u16 each
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InfoRequest<'a> {
    pub name: &'a str,
    /// The requested information types, each a big-endian u16.
    wanted: &'a [u8],
}

impl<'a> InfoRequest<'a> {
    pub fn parse(data: &'a [u8]) -> Result<Self, BadOption> {
        let mut fields = data;
        let name = take_name(&mut fields)?;
        let count = fields.try_get_u16()?;
        if count > INFO_REQUESTS_MAX {
            return Err(BadOption::TooBig);
        }
        if fields.len() != usize::from(count) * 2 {
            return Err(BadOption::Invalid);
        }
        Ok(Self { name, wanted: fields })
    }

    pub fn wants(&self, info: u16) -> bool {
        self.wanted.as_chunks::<2>().0.contains(&info.to_be_bytes())
    }
}

/// Data of LIST_META_CONTEXT and SET_META_CONTEXT.
///
/// ```text
/// u32 length of the export's name
/// ... name
/// u32 number of queries
/// each: u32 length, then the query
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetaRequest<'a> {
    pub name: &'a str,
    pub queries: Vec<&'a str>,
}

impl<'a> MetaRequest<'a> {
    pub fn parse(data: &'a [u8]) -> Result<Self, BadOption> {
        let mut fields = data;
        let name = take_name(&mut fields)?;
        let count = fields.try_get_u32()?;
        if count > META_QUERIES_MAX {
            return Err(BadOption::TooBig);
        }
        let queries = (0..count).map(|_| take_name(&mut fields)).collect::<Result<_, _>>()?;
        if !fields.is_empty() {
            return Err(BadOption::Invalid);
        }
        Ok(Self { name, queries })
    }
}

/// Parses a name without a length prefix, as in EXPORT_NAME.
pub fn parse_name(data: &[u8]) -> Result<&str, BadOption> {
    if data.len() > NAME_BYTES_MAX as usize {
        return Err(BadOption::TooBig);
    }
    str::from_utf8(data).map_err(|_| BadOption::Invalid)
}

impl From<TryGetError> for BadOption {
    fn from(_: TryGetError) -> Self {
        Self::Invalid
    }
}

/// Consumes a name that is prefixed with its length.
fn take_name<'a>(data: &mut &'a [u8]) -> Result<&'a str, BadOption> {
    let length = data.try_get_u32()?;
    parse_name(data.split_off(..length as usize).ok_or(BadOption::Invalid)?)
}
