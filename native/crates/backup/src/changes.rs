//! Lists the ranges in which an export differs from a snapshot. The answers come from the stores'
//! indexes, so the cost depends on the size of the change and not on that of the volume.

use std::collections::VecDeque;

use shoal_nbd::client::{Client, ClientError, Difference};

use crate::{Export, Job};

/// The bounds of the length of one query. The head visits every PG of the queried range, but ends
/// its reply after about the lower bound of changed extents.
const WINDOW_BYTES_MIN: u64 = 16 << 20;
const WINDOW_BYTES_MAX: u64 = 2 << 30;

/// A changed range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    /// The start of the range, in bytes.
    pub offset: u64,
    /// The length of the range, in bytes.
    pub length: u64,
    /// Whether it now reads as zeros.
    pub is_zero: bool,
}

/// Iterates over the changed ranges in ascending order. Adjacent ranges of one kind are merged.
/// Stop at the first error.
pub struct Changes {
    client: Client,
    /// The first byte that has not been queried.
    offset: u64,
    /// The byte at which the list ends.
    end: u64,
    window: u64,
    /// A range of this length is returned without waiting for its continuation.
    long_bytes: u64,
    found: VecDeque<Change>,
}

impl Changes {
    /// Compares `export` with the snapshot `base`, from the block-aligned byte `offset` on. Without
    /// a base, the changes are the ranges that hold data.
    pub fn open(
        job: &Job,
        export: &Export,
        base: Option<&str>,
        offset: u64,
    ) -> Result<Self, ClientError> {
        let client = job.open(export, base)?;
        Ok(Self {
            end: client.size(),
            client,
            offset,
            window: WINDOW_BYTES_MIN,
            long_bytes: u64::MAX,
            found: VecDeque::new(),
        })
    }

    /// Lets a run of changes arrive in pieces, so that its start is known before its end was queried.
    pub(crate) fn in_pieces(self) -> Self {
        Self { long_bytes: WINDOW_BYTES_MIN, ..self }
    }

    /// Ends the list at the byte `end`.
    pub(crate) fn until(self, end: u64) -> Self {
        Self { end: self.end.min(end), ..self }
    }

    fn query(&mut self) -> Result<(), ClientError> {
        let start = self.offset;
        let length = self.window.min(self.end - self.offset);
        for (length, difference) in self.client.differences(start, length as u32)? {
            let offset = self.offset;
            let is_zero = difference == Difference::Zeros;
            self.offset += length;
            match self.found.back_mut() {
                _ if difference == Difference::None => {}
                Some(last) if last.offset + last.length == offset && last.is_zero == is_zero => {
                    last.length += length;
                }
                _ => self.found.push_back(Change { offset, length, is_zero }),
            }
        }
        self.window = (2 * (self.offset - start)).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
        Ok(())
    }
}

impl Iterator for Changes {
    type Item = Result<Change, ClientError>;

    fn next(&mut self) -> Option<Self::Item> {
        // A range that ends where the last query ended may continue in the next one.
        while self.offset < self.end
            && self.found.front().is_none_or(|first| {
                first.offset + first.length == self.offset && first.length < self.long_bytes
            })
        {
            if let Err(error) = self.query() {
                return Some(Err(error));
            }
        }
        self.found.pop_front().map(Ok)
    }
}
