//! Writes an exported snapshot as a stream, or passes on a stream that is being read. Both write many
//! small pieces, so their output should have a buffer.

use std::io::{Read, Write};

use crate::changed_data::ChangedData;
use crate::stream::{Header, Manifest, Origin, Reader, Record, Writer};
use crate::{Error, Export, Job, REQUEST_BYTES_MAX, Totals};

/// What a stream contains.
#[derive(Clone, Debug)]
pub struct Selection {
    /// The snapshot since which the changes are sent. Without one, all data is.
    pub from: Option<String>,
    /// The snapshot in which the stream ends.
    pub to: String,
    /// What the stream records about its snapshots. With an origin it is a Shoal stream, and
    /// otherwise a plain `rbd diff v1` stream.
    pub origin: Option<Origin>,
    /// The block-aligned byte from which an interrupted transfer resumes.
    pub start: u64,
    /// Whether a full stream zeroes the ranges without data, for a receiver that is not empty.
    pub zeroes_gaps: bool,
}

/// Writes a stream of `export`. Progress counts the bytes of data.
///
/// # Errors
/// Any [`Error`]. The output then lacks its end.
pub fn send(
    job: &Job,
    export: &Export,
    selection: Selection,
    output: impl Write,
) -> Result<Totals, Error> {
    let Selection { from, to, origin, start, zeroes_gaps } = selection;
    let zeroes_gaps = zeroes_gaps && from.is_none();
    let changed = ChangedData::open(job, export, from.as_deref(), start)?;
    let header = Header { from, to: Some(to), size: changed.size() };
    write(changed, &header, origin, zeroes_gaps, output)
}

/// Writes the stream of `changed`.
pub(crate) fn write(
    changed: ChangedData,
    header: &Header,
    origin: Option<Origin>,
    zeroes_gaps: bool,
    output: impl Write,
) -> Result<Totals, Error> {
    let (totals, mut rest) = (changed.totals(), changed.range());
    let manifest = origin.map(|origin| Manifest { origin, data_bytes: totals.data_bytes });
    let mut writer = Writer::new(output, header, manifest)?;
    changed.for_each(|change, data| {
        if zeroes_gaps && rest.start < change.offset {
            writer.zeros(rest.start, change.offset - rest.start)?;
        }
        rest.start = change.offset + change.length;
        if change.is_zero {
            Ok(writer.zeros(change.offset, change.length)?)
        } else {
            Ok(writer.data(change.offset, data)?)
        }
    })?;
    if zeroes_gaps && !rest.is_empty() {
        writer.zeros(rest.start, rest.end - rest.start)?;
    }
    writer.finish()?;
    Ok(totals)
}

/// Verifies the rest of a stream, and writes it to `output` in the same format. Progress counts the
/// bytes of data.
///
/// # Errors
/// [`Error::Stream`]. The output then lacks its end.
pub fn forward(
    job: &Job,
    mut reader: Reader<impl Read>,
    output: impl Write,
) -> Result<Totals, Error> {
    let (manifest, mut totals) = (reader.manifest(), Totals::default());
    let mut writer = Writer::new(output, reader.header(), manifest)?;
    let mut buffer = vec![0; REQUEST_BYTES_MAX as usize];
    while let Some(Record { offset, length, is_zero }) = reader.next_record()? {
        if is_zero {
            writer.zeros(offset, length)?;
            totals.zero_bytes += length;
            continue;
        }
        for at in (offset..offset + length).step_by(buffer.len()) {
            let data = &mut buffer[..(offset + length - at).min(REQUEST_BYTES_MAX) as usize];
            reader.fill(data)?;
            writer.data(at, data)?;
            totals.data_bytes += data.len() as u64;
            job.set_progress(totals.data_bytes, manifest.map_or(0, |one| one.data_bytes));
        }
    }
    writer.finish()?;
    Ok(totals)
}
