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
/// The input of one compressed frame. Each is compressed in one call, which takes a quarter less time than
/// zstd's streaming, because that needs a ring buffer. No match reaches into an earlier frame, which makes
/// typical files about 0.2 % larger than with a single frame.
const FRAME_BYTES: usize = 2 << 20;
/// The input of a frame that bypasses the compression. It has one block, which can be no larger.
const RAW_FRAME_BYTES: usize = 128 << 10;
const RAW_HEADER_BYTES: usize = 9;
/// The most output that is sent between two pauses of a job with a limit.
const PACED_BYTES: usize = 32 << 10;

/// Runs `work` on a buffered writer that compresses into `output`, at the rate that the job allows. While
/// the compression is what limits the transfer, the writer's zstd frames hold the data as it is.
pub fn compressed<T>(
    job: &Job,
    output: impl Write,
    work: impl FnOnce(&mut dyn Write) -> Result<T, Error>,
) -> Result<T, Error> {
    let mut compressor = StreamCompressor::new(job, output).map_err(StreamError::Io)?;
    let result = work(&mut compressor)?;
    compressor.flush().map_err(StreamError::Io)?;
    Ok(result)
}

/// Cuts a stream into frames, and compresses those for which [`Bypass`] is off.
struct StreamCompressor<'a, W> {
    job: &'a Job,
    output: W,
    zstd: zstd::bulk::Compressor<'static>,
    /// Room for the header of a raw frame, followed by the input of the next frame.
    input: Vec<u8>,
    frame: Vec<u8>,
    bypass: Bypass,
    /// The input of the current window, its start, and the time that its compression has taken.
    bytes: usize,
    start: Instant,
    compressing: Duration,
}

impl<'a, W: Write> StreamCompressor<'a, W> {
    fn new(job: &'a Job, output: W) -> io::Result<Self> {
        Ok(Self {
            job,
            output,
            zstd: zstd::bulk::Compressor::new(LEVEL)?,
            input: vec![0; RAW_HEADER_BYTES],
            frame: Vec::new(),
            bypass: Bypass::default(),
            bytes: 0,
            start: now(),
            compressing: Duration::ZERO,
        })
    }

    /// Returns the bytes that the next frame can still take.
    fn room(&self) -> usize {
        let max = if self.bypass.is_on() { RAW_FRAME_BYTES } else { FRAME_BYTES };
        RAW_HEADER_BYTES + max - self.input.len()
    }

    fn end_frame(&mut self) -> io::Result<()> {
        let (header, content) = self.input.split_at_mut(RAW_HEADER_BYTES);
        if content.is_empty() {
            return Ok(());
        }
        self.bytes += content.len();
        let frame = if self.bypass.is_on() {
            header.copy_from_slice(&raw_header(content.len()));
            &self.input
        } else {
            let start = now();
            self.frame.clear();
            self.frame.reserve(zstd::zstd_safe::compress_bound(content.len()));
            self.zstd.compress_to_buffer(content, &mut self.frame)?;
            self.compressing += now() - start;
            &self.frame
        };
        for piece in frame.chunks(if self.job.has_limit() { PACED_BYTES } else { frame.len() }) {
            self.output.write_all(piece)?;
            self.job.pace(piece.len())?;
        }
        self.input.truncate(RAW_HEADER_BYTES);
        if self.bytes >= WINDOW_BYTES {
            self.end_window();
        }
        Ok(())
    }

    fn end_window(&mut self) {
        self.bypass.end_window(now() - self.start, std::mem::take(&mut self.compressing));
        self.bytes = 0;
        self.start = now();
    }
}

impl<W: Write> Write for StreamCompressor<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.room() == 0 {
            self.end_frame()?;
        }
        let count = bytes.len().min(self.room());
        self.input.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.end_frame()?;
        self.output.flush()
    }
}

/// Returns the start of a frame whose only block holds `length` bytes as they are (RFC 8878, sections
/// 3.1.1.1 and 3.1.1.2).
fn raw_header(length: usize) -> [u8; RAW_HEADER_BYTES] {
    assert!(length <= RAW_FRAME_BYTES);
    let [m0, m1, m2, m3] = MAGIC;
    let no_optional_fields = 0;
    let window = (RAW_FRAME_BYTES.ilog2() as u8 - 10) << 3;
    let last_raw_block = 1;
    let [b0, b1, b2, _] = ((length as u32) << 3 | last_raw_block).to_le_bytes();
    [m0, m1, m2, m3, no_optional_fields, window, b0, b1, b2]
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

/// Compresses into memory, at the rate that the job allows.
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
            ends.push(compressor.output.len());
            // Each window takes longer than the one before, and all of it in the compression.
            compressor.compressing = Duration::MAX / 4;
            compressor.start = now() - Duration::from_secs(10) * (ends.len() as u32 - 2);
            compressor.end_window();
        }
        let is_small: Vec<bool> =
            ends.windows(2).map(|ends| ends[1] - ends[0] < plain.len() * 3 / 4).collect();
        assert_eq!(is_small, [true, false, true], "{ends:?}");
        let stream = compressor.output;
        let mut found = Vec::new();
        decompressed(&stream[..]).unwrap().read_to_end(&mut found).unwrap();
        assert!(found == plain.repeat(3));
    }

    #[test]
    fn a_stream_may_end_anywhere_in_a_frame_of_either_kind() {
        for (is_raw, frame_bytes) in [(false, FRAME_BYTES), (true, RAW_FRAME_BYTES)] {
            for length in [1, frame_bytes - 1, frame_bytes, 2 * frame_bytes + 1] {
                let plain: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
                let job = Job::background(Some(u64::MAX));
                let mut compressor = StreamCompressor::new(&job, Vec::new()).unwrap();
                if is_raw {
                    compressor.bypass.end_window(Duration::from_secs(1), Duration::from_secs(1));
                }
                compressor.write_all(&plain).unwrap();
                compressor.flush().unwrap();
                if is_raw {
                    let headers = length.div_ceil(frame_bytes) * RAW_HEADER_BYTES;
                    assert_eq!(compressor.output.len(), length + headers);
                }
                let mut found = Vec::new();
                decompressed(&compressor.output[..]).unwrap().read_to_end(&mut found).unwrap();
                assert!(found == plain, "{length} bytes");
            }
        }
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
