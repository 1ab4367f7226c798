//! Compresses a whole stream or a part with zstd, so that `zstd -d` turns it into the plain stream. The
//! stream's own checksums cover the uncompressed bytes, and thereby the compressor too.

use std::io::{self, Cursor, Read, Write};
use std::time::{Duration, Instant};

use crate::bypass::{Bypass, WINDOW_BYTES};
use crate::stream::StreamError;
use crate::{Buffer, Error, Job};

/// The fastest regular level. A link that is slow enough to gain from a higher one is rare.
const LEVEL: i32 = 1;
const MAGIC: [u8; 4] = [0x28, 0xB5, 0x2F, 0xFD];
/// The input of one zstd frame in a part. No match reaches into an earlier frame, which makes a part of
/// typical files about 0.2 % larger than with a single frame.
const FRAME_BYTES: usize = 2 << 20;

/// Runs `work` on a writer that compresses into `output`, at the rate that the job allows. While the
/// compression is what limits the transfer, the writer's zstd frames hold the data nearly as it is.
pub fn compressed<T>(
    job: &Job,
    output: impl Write,
    work: impl FnOnce(&mut dyn Write) -> Result<T, Error>,
) -> Result<T, Error> {
    let mut compressor = StreamCompressor::new(job, output).map_err(StreamError::Io)?;
    let result = work(&mut compressor)?;
    compressor.end_frame().and_then(|mut output| output.flush()).map_err(StreamError::Io)?;
    Ok(result)
}

/// Compresses a stream, and begins a new frame whenever [`Bypass`] changes its choice.
struct StreamCompressor<'a, W: Write> {
    /// This is `None` only after an error at the end of a frame.
    encoder: Option<zstd::Encoder<'static, Paced<'a, W>>>,
    bypass: Bypass,
    /// The input of the current window, its start, and the time that the encoder has taken for it.
    bytes: usize,
    start: Instant,
    encoding: Duration,
}

impl<'a, W: Write> StreamCompressor<'a, W> {
    fn new(job: &'a Job, output: W) -> io::Result<Self> {
        let output = Paced { job, output, elapsed: Duration::ZERO };
        let encoder = Some(zstd::Encoder::new(output, LEVEL)?);
        let bypass = Bypass::default();
        Ok(Self { encoder, bypass, bytes: 0, start: now(), encoding: Duration::ZERO })
    }

    fn encoder(&mut self) -> io::Result<&mut zstd::Encoder<'static, Paced<'a, W>>> {
        self.encoder.as_mut().ok_or(io::ErrorKind::BrokenPipe.into())
    }

    fn end_frame(&mut self) -> io::Result<Paced<'a, W>> {
        self.encoder.take().ok_or(io::ErrorKind::BrokenPipe)?.finish()
    }

    fn end_window(&mut self) -> io::Result<()> {
        let sending = std::mem::take(&mut self.encoder()?.get_mut().elapsed);
        let compressing = std::mem::take(&mut self.encoding).saturating_sub(sending);
        let was_on = self.bypass.is_on();
        self.bypass.end_window(now() - self.start, compressing);
        if self.bypass.is_on() != was_on {
            // The lowest level hardly searches for matches, and so costs about as much as a copy.
            let level = if was_on { LEVEL } else { *zstd::compression_level_range().start() };
            self.encoder = Some(zstd::Encoder::new(self.end_frame()?, level)?);
        }
        self.bytes = 0;
        self.start = now();
        Ok(())
    }
}

impl<W: Write> Write for StreamCompressor<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.bytes >= WINDOW_BYTES {
            self.end_window()?;
        }
        let start = now();
        let count = self.encoder()?.write(bytes)?;
        self.encoding += now() - start;
        self.bytes += count;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.encoder()?.flush()
    }
}

#[allow(clippy::disallowed_methods, reason = "a transfer runs outside the simulator")]
fn now() -> Instant {
    Instant::now()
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
    /// The time that the writes have taken, including their pauses.
    elapsed: Duration,
}

impl<W: Write> Write for Paced<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let start = now();
        let count = self.output.write(bytes)?;
        self.job.pace(count)?;
        self.elapsed += now() - start;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_stays_readable_while_its_compression_stops_and_resumes() {
        let words = (0..1_u64 << 16).map(|at| at.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 40);
        let plain: Vec<u8> = words.flat_map(u64::to_le_bytes).collect();
        let job = Job::default();
        let mut compressor = StreamCompressor::new(&job, Vec::new()).unwrap();
        let mut ends = vec![0];
        for _ in 0..3 {
            compressor.write_all(&plain).unwrap();
            compressor.flush().unwrap();
            ends.push(compressor.encoder().unwrap().get_ref().output.len());
            // Each window takes longer than the one before, and all of it in the encoder.
            compressor.encoding = Duration::MAX / 4;
            compressor.start = now() - Duration::from_secs(10) * (ends.len() as u32 - 2);
            compressor.end_window().unwrap();
        }
        let is_small: Vec<bool> =
            ends.windows(2).map(|ends| ends[1] - ends[0] < plain.len() * 3 / 4).collect();
        assert_eq!(is_small, [true, false, true], "{ends:?}");
        let stream = compressor.end_frame().unwrap().output;
        let mut found = Vec::new();
        decompressed(&stream[..]).unwrap().read_to_end(&mut found).unwrap();
        assert!(found == plain.repeat(3));
    }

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
