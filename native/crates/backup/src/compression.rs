//! Compresses a whole stream with zstd, so that `zstd -d` turns it into the plain one. The stream's
//! own checksums cover the uncompressed bytes, and thereby the compressor too.

use std::io::{self, Cursor, Read, Write};

use crate::stream::StreamError;
use crate::{Error, Job};

/// The fastest regular level. A link that is slow enough to gain from a higher one is rare.
const LEVEL: i32 = 1;
const MAGIC: [u8; 4] = [0x28, 0xB5, 0x2F, 0xFD];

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
    let is_compressed = start == MAGIC;
    let input = Cursor::new(start).chain(input);
    Ok(if is_compressed { Box::new(zstd::Decoder::new(input)?) } else { Box::new(input) })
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
