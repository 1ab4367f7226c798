//! Computes the digest of a snapshot's content (docs/internals/formats/backup.md). The digest does
//! not depend on which blocks are allocated, nor on the layers that hold them.

use std::ops::Range;

use aws_lc_rs::digest::{Context, SHA256};

use crate::changed_data::ChangedData;
use crate::{Changes, Error, Export, Job, Totals};

const BLOCK_BYTES: usize = 4096;
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// What the SHA-256 of a digest covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// The offset and the data of each block that is not all zeros. The cost follows the data.
    Sparse,
    /// Every byte of the image, as `sha256sum` reads it. The cost follows the size.
    Raw,
}

/// Returns the digest of `export`. Progress counts the bytes of data.
///
/// # Errors
/// [`Error::Export`] if the export cannot be read, or the job was cancelled.
pub fn digest(job: &Job, export: &Export, coverage: Coverage) -> Result<[u8; 32], Error> {
    let changed = ChangedData::open(job, export, None, 0)?;
    let size = changed.size();
    let mut hasher = Hasher { job, coverage, sha256: Context::new(&SHA256), end: 0 };
    changed.for_each(|change, data| hasher.add(change.offset, data))?;
    hasher.add(size, &[])?;
    Ok(finish(hasher.sha256))
}

/// Reads the data of `export` within `range`, to find out whether it can be read. Progress counts the bytes of data.
///
/// # Errors
/// [`Error::Export`] if it cannot, or the job was cancelled.
pub fn read_through(job: &Job, export: &Export, range: Range<u64>) -> Result<Totals, Error> {
    let listed = Changes::open(job, export, None, range.start)?.until(range.end);
    let changed = ChangedData::listed(job, export, range, listed.collect::<Result<_, _>>()?)?;
    let totals = changed.totals();
    changed.for_each(|_, _| Ok(()))?;
    Ok(totals)
}

/// Adds the blocks that are not zeros to a digest of [`Coverage::Sparse`]. `data` starts with a block at
/// the byte `offset`, and only the last block of an image may be short. That is padded with zeros, so
/// that a copy in a larger volume has the same digest.
pub(crate) fn add_sparse(sha256: &mut Context, offset: u64, data: &[u8]) {
    assert!(data.is_empty() || offset.is_multiple_of(BLOCK_BYTES as u64));
    for (at, block) in (offset..).step_by(BLOCK_BYTES).zip(data.chunks(BLOCK_BYTES)) {
        if block != &ZEROS[..block.len()] {
            sha256.update(&at.to_le_bytes());
            sha256.update(block);
            sha256.update(&ZEROS[block.len()..BLOCK_BYTES]);
        }
    }
}

pub(crate) fn finish(sha256: Context) -> [u8; 32] {
    sha256.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
}

struct Hasher<'a> {
    job: &'a Job,
    coverage: Coverage,
    sha256: Context,
    /// The first byte of the image that has not been added.
    end: u64,
}

impl Hasher<'_> {
    /// Adds blocks at the byte `offset`. The gap before them reads as zeros.
    fn add(&mut self, offset: u64, data: &[u8]) -> Result<(), Error> {
        assert!(offset >= self.end);
        match self.coverage {
            Coverage::Sparse => add_sparse(&mut self.sha256, offset, data),
            Coverage::Raw => {
                for at in (self.end..offset).step_by(ZEROS.len()) {
                    self.job.check().map_err(crate::ClientError::from)?;
                    self.sha256.update(&ZEROS[..(offset - at).min(ZEROS.len() as u64) as usize]);
                }
                self.sha256.update(data);
            }
        }
        self.end = offset + data.len() as u64;
        Ok(())
    }
}
