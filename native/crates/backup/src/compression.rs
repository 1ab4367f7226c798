//! Compresses a whole stream or a part with zstd, so that `zstd -d` turns it into the plain stream. The
//! stream's own checksums cover the uncompressed bytes, and thereby the compressor too.

use std::io::{self, Cursor, Read, Write};

use crate::stream::StreamError;
use crate::{Buffer, Error, Job};

/// The fastest regular level. A link that is slow enough to gain from a higher one is rare.
const LEVEL: i32 = 1;
const MAGIC: [u8; 4] = [0x28, 0xB5, 0x2F, 0xFD];
/// The input of one zstd frame in a part. No match reaches into an earlier frame, which makes a part of
/// typical files about 0.2 % larger than with a single frame.
const FRAME_BYTES: usize = 2 << 20;

/// Runs `work` on a writer that compresses into `output`, at the rate that the job allows.
pub fn compressed<T>(
    job: &Job,
    output: impl Write,
    work: impl FnOnce(&mut dyn Write) -> Result<T, Error>,
) -> Result<T, Error> {
    let mut encoder = zstd::Encoder::new(Paced { job, output }, LEVEL).map_err(StreamError::Io)?;
    let result = work(&mut encoder)?;
    encoder.finish().and_then(|mut output| output.flush()).map_err(StreamError::Io)?;
    Ok(result)
}

/// Returns a reader that decompresses `input` if it is compressed.
pub fn decompressed<'a>(
    mut input: impl Read + Send + 'a,
) -> Result<Box<dyn Read + Send + 'a>, StreamError> {
    let mut start = Vec::new();
    input.by_ref().take(MAGIC.len() as u64).read_to_end(&mut start)?;
    // pzstd begins with a skippable frame (RFC 8878, section 3.1.2).
    let is_compressed = start == MAGIC || matches!(start[..], [0x50..=0x5F, 0x2A, 0x4D, 0x18]);
    let input = Cursor::new(start).chain(input);
    Ok(if is_compressed { Box::new(zstd::Decoder::new(input)?) } else { Box::new(input) })
}

/// Returns a reader that decompresses `bytes` if they are compressed, without copying them first.
pub(crate) fn decompressed_slice(bytes: &[u8]) -> io::Result<Box<dyn Read + '_>> {
    if bytes.starts_with(&MAGIC) {
        Ok(Box::new(zstd::Decoder::with_buffer(bytes)?))
    } else {
        Ok(Box::new(bytes))
    }
}

/// Compresses into memory, at the rate that the job allows. Each frame is compressed in one call, which
/// takes a quarter less time than [`compressed`], because zstd then needs no ring buffer.
pub(crate) struct PartCompressor<'a> {
    job: &'a Job,
    zstd: zstd::bulk::Compressor<'static>,
    /// The input of the next frame.
    input: Buffer,
    output: Buffer,
}

impl<'a> PartCompressor<'a> {
    /// Creates a compressor for about `expected` bytes of input.
    pub(crate) fn new(job: &'a Job, expected: u64) -> io::Result<Self> {
        let zstd = zstd::bulk::Compressor::new(LEVEL)?;
        let (input, output) = (Buffer::for_bytes(expected), Buffer::for_bytes(expected));
        Ok(Self { job, zstd, input, output })
    }

    /// Returns the compressed bytes.
    pub(crate) fn finish(mut self) -> io::Result<Buffer> {
        self.flush()?;
        Ok(self.output)
    }
}

impl Write for PartCompressor<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.input.len() == FRAME_BYTES {
            self.flush()?;
        }
        let count = bytes.len().min(FRAME_BYTES - self.input.len());
        self.input.append(&bytes[..count]);
        Ok(count)
    }

    /// Ends the current frame.
    fn flush(&mut self) -> io::Result<()> {
        if self.input.is_empty() {
            return Ok(());
        }
        let room = zstd::zstd_safe::compress_bound(self.input.len());
        let compress = |frame: &mut [u8]| self.zstd.compress_to_buffer(&self.input, frame);
        let count = self.output.append_with(room, compress)?;
        self.input.truncate(0);
        self.job.pace(count)
    }
}

struct Paced<'a, W> {
    job: &'a Job,
    output: W,
}

impl<W: Write> Write for Paced<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.output.write(bytes)?;
        self.job.pace(count)?;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Releases 1.0 to 1.2 read parts with [`decompressed`].
    #[test]
    fn both_readers_join_the_frames_of_a_part() {
        for length in [1, FRAME_BYTES, 2 * FRAME_BYTES + 1] {
            let plain: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            let job = Job::default();
            let mut compressor = PartCompressor::new(&job, length as u64).unwrap();
            compressor.write_all(&plain).unwrap();
            let part = compressor.finish().unwrap();
            let streaming: Box<dyn Read> = decompressed(&part[..]).unwrap();
            for mut reader in [streaming, decompressed_slice(&part).unwrap()] {
                let mut found = Vec::new();
                reader.read_to_end(&mut found).unwrap();
                assert!(found == plain);
            }
        }
    }
}
