//! Writes an exported snapshot as a stream.

use std::io::{BufWriter, Write};

use crate::changed_data::ChangedData;
use crate::stream::{Header, Manifest, Origin, Writer};
use crate::{Error, Export, Job, Totals};

const BUFFER_BYTES: usize = 256 << 10;

/// Writes the changes of `export` since the snapshot `from`, or else all its data, as a stream that
/// ends in the snapshot `to`. With an `origin` it is a Shoal stream, and otherwise a plain
/// `rbd diff v1` stream. Progress counts the bytes of data.
///
/// # Errors
/// Any [`Error`]. The output then lacks its end.
pub fn send(
    job: &Job,
    export: &Export,
    (from, to): (Option<&str>, &str),
    origin: Option<Origin>,
    output: impl Write,
) -> Result<Totals, Error> {
    let changed = ChangedData::open(job, export, from)?;
    let totals = changed.totals();
    let header = Header { from: from.map(Into::into), to: Some(to.into()), size: changed.size() };
    let manifest = origin.map(|origin| Manifest { origin, data_bytes: totals.data_bytes });
    let output = BufWriter::with_capacity(BUFFER_BYTES, output);
    let mut writer = Writer::new(output, &header, manifest)?;
    changed.for_each(|change, data| {
        if change.is_zero {
            Ok(writer.zeros(change.offset, change.length)?)
        } else {
            Ok(writer.data(change.offset, data)?)
        }
    })?;
    writer.finish()?;
    Ok(totals)
}
