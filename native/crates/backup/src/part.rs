//! Builds and reads the parts of a backup (docs/internals/formats/backup-target.md). A part is a
//! compressed Shoal stream of one range of the volume. It is small enough for memory, so it is
//! uploaded with one request, and verified entirely before any of it is applied.

use std::io::Read;
use std::ops::Range;

use crate::changed_data::{ChangedData, Window};
use crate::stream::{Header, Origin, Reader};
use crate::{Error, Export, Job, Totals, compressed, decompressed, receive, send};

/// No part is larger than this, whether compressed or not.
pub const PART_BYTES_MAX: u64 = 256 << 20;

/// A part that has been built.
pub struct Part {
    /// The compressed stream.
    pub bytes: Vec<u8>,
    /// The byte of the volume at which the next part starts.
    pub end: u64,
    /// The volume data that it describes.
    pub totals: Totals,
}

/// A part carries its range as the name of its end snapshot, so it cannot pass for another one.
fn label(range: Range<u64>) -> String {
    format!("{:x}-{:x}", range.start, range.end)
}

/// Builds the part that starts at `window.start`, from the changes since the snapshot `from`.
///
/// # Errors
/// [`Error::Export`] if the export cannot be read, or the job was cancelled.
pub fn pack(
    job: &Job,
    export: &Export,
    from: Option<&str>,
    origin: Origin,
    window: Window,
) -> Result<Part, Error> {
    assert!(window.data_bytes_max <= PART_BYTES_MAX / 2);
    let changed = ChangedData::open(job, export, from, window)?;
    let end = changed.range().end;
    let header = Header {
        from: from.map(Into::into),
        to: Some(label(changed.range())),
        size: changed.size(),
    };
    let mut bytes = Vec::new();
    let totals = compressed(job, &mut bytes, |output| {
        send::write(changed, &header, Some(origin), false, output)
    })?;
    Ok(Part { bytes, end, totals })
}

/// Verifies that `bytes` are the part for `range` of the snapshot `identity`, and then applies them
/// to `export` if there is one. The part is decompressed into `stream`, whose content is discarded.
/// A caller that passes it again saves the kernel from zeroing new pages for every part.
///
/// # Errors
/// [`Error::Damaged`] if they are not, in which case nothing has been written; [`Error::Export`].
pub fn unpack(
    job: &Job,
    bytes: &[u8],
    (identity, range): (u128, Range<u64>),
    export: Option<&Export>,
    stream: &mut Vec<u8>,
) -> Result<(), Error> {
    let verify = || {
        stream.clear();
        decompressed(bytes).ok()?.take(PART_BYTES_MAX).read_to_end(stream).ok()?;
        let reader = Reader::new(&stream[..]).ok()?;
        let is_expected =
            reader.manifest()?.origin.to == identity && reader.header().to == Some(label(range));
        send::forward(&Job::default(), reader, std::io::sink()).ok()?;
        is_expected.then_some(())
    };
    verify().ok_or(Error::Damaged)?;
    export.map_or(Ok(()), |export| {
        receive::apply(job, export, Reader::new(&stream[..])?, None, false).map(drop)
    })
}
