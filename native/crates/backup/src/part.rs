//! Builds and reads the parts of a backup (docs/internals/formats/backup-target.md). A part is a
//! compressed Shoal stream of one range of the volume. It is small enough for memory, so it is
//! uploaded with one request, and verified entirely before any of it is used.

use std::io::Read;
use std::ops::Range;

use crate::changed_data::ChangedData;
use crate::compression::{PartCompressor, decompressed_slice};
use crate::receive::Target;
use crate::stream::{Header, Origin, Reader, Record, StreamError};
use crate::{Buffer, Change, Error, Export, Job, REQUEST_BYTES_MAX, Totals, send};

/// The largest size of a part of a backup, whether compressed or not.
pub const PART_BYTES_MAX: u64 = 256 << 20;
/// The most records that a part can have, because each counts as at least one block.
const RECORDS_MAX: usize = (PART_BYTES_MAX / 4096) as usize;

/// Returns the label of the part that covers `range`. A part carries it as the name of its end
/// snapshot, so that it cannot pass for another part.
fn label(range: &Range<u64>) -> String {
    format!("{:x}-{:x}", range.start, range.end)
}

/// Builds the part for the bytes `range`. `changes` must be all changes within it since the snapshot
/// `from`, as [`Changes`](crate::Changes) lists them.
///
/// # Errors
/// [`Error::Export`] if the export cannot be read, or the job was cancelled.
///
/// # Panics
/// If the changes do not ascend within `range`, or their data is more than half of [`PART_BYTES_MAX`].
pub fn pack(
    job: &Job,
    export: &Export,
    from: Option<&str>,
    origin: Origin,
    (range, changes): (Range<u64>, Vec<Change>),
) -> Result<Buffer, Error> {
    let to = Some(label(&range));
    let changed = ChangedData::listed(job, export, range, changes)?;
    let data_bytes = changed.totals().data_bytes;
    assert!(data_bytes <= PART_BYTES_MAX / 2);
    let header = Header { from: from.map(Into::into), to, size: changed.size() };
    let mut compressor = PartCompressor::new(job, data_bytes).map_err(StreamError::Io)?;
    send::write(changed, &header, Some(origin), false, &mut compressor)?;
    Ok(compressor.finish().map_err(StreamError::Io)?)
}

/// The content of a part that has passed its checks.
pub struct PartContent {
    /// The pieces of the part, in ascending order and without overlap.
    pieces: Vec<Piece>,
    data: Buffer,
}

/// A range of the volume that a part writes.
struct Piece {
    range: Range<u64>,
    /// The position of its bytes in the part's data, or `None` if it becomes zeros.
    data_at: Option<usize>,
}

impl PartContent {
    /// Decompresses `bytes`, and verifies that they are the part for `range` of the snapshot `identity`.
    ///
    /// # Errors
    /// [`Error::Damaged`] if they are not.
    pub fn unpack(bytes: &[u8], identity: u128, range: &Range<u64>) -> Result<Self, Error> {
        Self::decode(bytes, identity, range).ok_or(Error::Damaged)
    }

    fn decode(bytes: &[u8], identity: u128, range: &Range<u64>) -> Option<Self> {
        let mut reader = Reader::new(decompressed_slice(bytes).ok()?.take(PART_BYTES_MAX)).ok()?;
        let manifest = reader.manifest()?;
        if manifest.origin.to != identity || reader.header().to != Some(label(range)) {
            return None;
        }
        let mut pieces: Vec<Piece> = Vec::new();
        let mut data = Buffer::for_bytes(manifest.data_bytes);
        while let Some(Record { offset, length, is_zero }) = reader.next_record().ok()? {
            let ascends = pieces.last().is_none_or(|last| last.range.end <= offset);
            if !ascends || pieces.len() == RECORDS_MAX {
                return None;
            }
            let data_at = (!is_zero).then_some(data.len());
            pieces.push(Piece { range: offset..offset + length, data_at });
            let data_bytes = if is_zero { 0 } else { length };
            // The length is untrusted, so memory is taken only as the data arrives.
            for done in (0..data_bytes).step_by(REQUEST_BYTES_MAX as usize) {
                let count = (data_bytes - done).min(REQUEST_BYTES_MAX) as usize;
                data.append_with(count, |piece| reader.fill(piece).map(|()| count)).ok()?;
            }
        }
        Some(Self { pieces, data })
    }

    /// Returns the bytes of the volume that it writes, with data or with zeros, in ascending order.
    pub fn ranges(&self) -> impl Iterator<Item = Range<u64>> {
        self.pieces.iter().map(|piece| piece.range.clone())
    }

    /// Returns the size of its data, in bytes.
    pub fn data_bytes(&self) -> usize {
        self.data.len()
    }

    /// Writes what it has `within` some ranges of the volume to `export`, durably.
    ///
    /// # Errors
    /// [`Error::Export`]. Some of the ranges have then been written.
    pub fn write(
        &self,
        job: &Job,
        export: &Export,
        within: &[Range<u64>],
    ) -> Result<Totals, Error> {
        let mut target = Target::open(job, export)?;
        let mut totals = Totals::default();
        for (range, data) in within.iter().flat_map(|bounds| self.select(bounds)) {
            if let Some(data) = data {
                totals.data_bytes += data.len() as u64;
                target.write_all(range.start, data)?;
            } else {
                totals.zero_bytes += range.end - range.start;
                target.zero(range)?;
            }
        }
        target.wait_until(0)?;
        Ok(totals)
    }

    /// Returns what it writes within `bounds`: each range with its data, or with `None` for zeros.
    pub(crate) fn select(
        &self,
        bounds: &Range<u64>,
    ) -> impl Iterator<Item = (Range<u64>, Option<&[u8]>)> {
        let Range { start, end } = *bounds;
        let first = self.pieces.partition_point(|piece| piece.range.end <= start);
        let overlapping =
            self.pieces[first..].iter().take_while(move |piece| piece.range.start < end);
        overlapping.map(move |piece| {
            let range = piece.range.start.max(start)..piece.range.end.min(end);
            let skipped = (range.start - piece.range.start) as usize;
            let length = (range.end - range.start) as usize;
            (range, piece.data_at.map(|at| &self.data[at + skipped..][..length]))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stream::{Manifest, Writer};

    const RANGE: Range<u64> = 0..100;

    /// Returns the part of the snapshot 1 with these records. One without data zeroes 10 bytes.
    fn part_of(records: &[(u64, &[u8])]) -> Vec<u8> {
        let header = Header { from: None, to: Some(label(&RANGE)), size: RANGE.end };
        let origin = Origin { from: None, to: 1, block_size: 512 };
        let mut bytes = Vec::new();
        let manifest = Manifest { origin, data_bytes: 0 };
        let mut writer = Writer::new(&mut bytes, &header, Some(manifest)).unwrap();
        for (offset, data) in records {
            if data.is_empty() {
                writer.zeros(*offset, 10).unwrap();
            } else {
                writer.data(*offset, data).unwrap();
            }
        }
        writer.finish().unwrap();
        bytes
    }

    #[test]
    fn a_selection_cuts_the_records_at_its_bounds() {
        let bytes = part_of(&[(0, b"ab"), (10, b"cdef"), (20, b""), (40, b"ghij"), (50, b"k")]);
        let content = PartContent::unpack(&bytes, 1, &RANGE).unwrap();
        let selected: Vec<_> = content.select(&(12..43)).collect();
        assert_eq!(
            selected,
            [(12..14, Some(&b"ef"[..])), (20..30, None), (40..43, Some(&b"ghi"[..]))]
        );
        assert_eq!(content.select(&(2..10)).count(), 0);
    }

    #[test]
    fn only_the_whole_and_ordered_part_of_the_expected_range_passes() {
        let bytes = part_of(&[(0, b"ab"), (2, b"cd")]);
        assert!(PartContent::unpack(&bytes, 1, &RANGE).is_ok());
        assert!(PartContent::unpack(&bytes, 2, &RANGE).is_err());
        assert!(PartContent::unpack(&bytes, 1, &(0..99)).is_err());
        assert!(PartContent::unpack(&bytes[..bytes.len() - 1], 1, &RANGE).is_err());
        assert!(PartContent::unpack(&part_of(&[(0, b"ab"), (1, b"cd")]), 1, &RANGE).is_err());
    }
}
