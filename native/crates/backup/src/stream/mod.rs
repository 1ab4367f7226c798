//! The two formats of a snapshot stream (docs/internals/formats/backup.md). Ceph's `rbd diff v1`
//! holds the records. A Shoal stream puts a [`Manifest`] before such a stream, and both into
//! checksummed frames. [`Reader`] validates untrusted input of either format.

mod frames;
mod rbd_diff;
#[cfg(test)]
mod tests;

use std::io::{self, Chain, Cursor, Read, Write};

use frames::{FrameReader, FrameWriter};
pub use rbd_diff::{Header, Record};

const BANNER: &[u8; 16] = b"shoal stream v1\n";
/// The part of the banner that is the same in all versions.
const BANNER_PREFIX: &[u8] = b"shoal stream v";
const MANIFEST_BYTES: usize = 44;

/// The reason why a stream cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    /// The input begins with neither banner.
    #[error("the input is neither a Shoal stream nor an rbd diff v1 stream")]
    Banner,
    /// The input is a Shoal stream of another version, which is given as in its banner.
    #[error("the stream has the format version {0}, which needs a newer version of Shoal")]
    Version(String),
    /// The input ends after this many bytes, before the end of the stream.
    #[error("the stream is truncated after {0} bytes")]
    Truncated(u64),
    /// The frame at this position has a wrong checksum or an impossible length.
    #[error("the stream is corrupt: the frame at byte {0} fails its checksum")]
    Corrupt(u64),
    /// A record is invalid.
    #[error("the stream is malformed at byte {at}: {fault}")]
    Malformed {
        /// The position of the record, counted from the banner of the `rbd diff v1` stream.
        at: u64,
        /// What is wrong with it.
        fault: &'static str,
    },
    /// A raw image ends before its announced size. Both are in bytes.
    #[error("the image ends after {found} of {expected} bytes")]
    ShortImage {
        /// The length of the input.
        found: u64,
        /// The announced size.
        expected: u64,
    },
    /// A raw image continues after its announced size, in bytes.
    #[error("the image is larger than {0} bytes")]
    LongImage(u64),
    /// The file or pipe failed.
    #[error("I/O on the stream failed: {0}")]
    Io(io::Error),
}

impl From<io::Error> for StreamError {
    /// Unwraps the errors of the frames, which pass through [`Read`].
    fn from(error: io::Error) -> Self {
        error.downcast().unwrap_or_else(Self::Io)
    }
}

type Result<T> = std::result::Result<T, StreamError>;

/// What a Shoal stream records about its snapshots, in addition to their names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The identity of the base snapshot. A full stream has none.
    pub from: Option<u128>,
    /// The identity of the end snapshot.
    pub to: u128,
    /// The logical block size of the volume, in bytes: 512 or 4096.
    pub block_size: u32,
}

/// The first frame of a Shoal stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The snapshots that the stream connects.
    pub origin: Origin,
    /// The bytes of all data records, against which a receiver measures its progress.
    pub data_bytes: u64,
}

impl Manifest {
    fn encode(&self) -> Vec<u8> {
        let Origin { from, to, block_size } = self.origin;
        let identities = [from.unwrap_or(0), to].map(u128::to_be_bytes).concat();
        [&identities[..], &block_size.to_le_bytes(), &self.data_bytes.to_le_bytes()].concat()
    }

    /// Decodes the manifest of a stream. The `header` decides whether the stream has a base.
    fn decode(bytes: &[u8; MANIFEST_BYTES], header: &Header) -> Result<Self> {
        fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
            std::array::from_fn(|index| bytes[at + index])
        }
        let origin = Origin {
            from: header.from.as_ref().map(|_| u128::from_be_bytes(field(bytes, 0))),
            to: u128::from_be_bytes(field(bytes, 16)),
            block_size: u32::from_le_bytes(field(bytes, 32)),
        };
        if ![512, 4096].contains(&origin.block_size) {
            return Err(malformed(0, "the block size is neither 512 nor 4096"));
        }
        Ok(Self { origin, data_bytes: u64::from_le_bytes(field(bytes, 36)) })
    }
}

/// Encodes a stream. Ceph requires ascending, disjoint records.
pub struct Writer<W>(rbd_diff::Writer<Output<W>>);

enum Output<W> {
    Plain(W),
    Framed(Box<FrameWriter<W>>),
}

impl<W: Write> Writer<W> {
    /// Begins a Shoal stream, or a plain `rbd diff v1` stream if there is no manifest.
    pub fn new(mut output: W, header: &Header, manifest: Option<Manifest>) -> Result<Self> {
        let output = match manifest {
            None => Output::Plain(output),
            Some(manifest) => {
                assert_eq!(manifest.origin.from.is_some(), header.from.is_some());
                output.write_all(BANNER)?;
                let mut frames = FrameWriter::new(output);
                frames.write_all(&manifest.encode())?;
                frames.flush()?;
                Output::Framed(Box::new(frames))
            }
        };
        Ok(Self(rbd_diff::Writer::new(output, header)?))
    }

    /// Writes a data record. `offset` is in bytes.
    pub fn data(&mut self, offset: u64, data: &[u8]) -> Result<()> {
        self.0.data(offset, data)
    }

    /// Writes a zero record. Both arguments are in bytes.
    pub fn zeros(&mut self, offset: u64, length: u64) -> Result<()> {
        self.0.zeros(offset, length)
    }

    /// Ends the stream and flushes the output. Without this, every reader rejects the stream.
    pub fn finish(self) -> Result<()> {
        self.into_output().map(drop)
    }

    /// Ends the stream as [`Writer::finish`] does, and returns the output.
    pub(crate) fn into_output(self) -> Result<W> {
        let mut output = match self.0.finish()? {
            Output::Plain(output) => output,
            Output::Framed(frames) => frames.finish()?,
        };
        output.flush()?;
        Ok(output)
    }

    /// Returns the output of a plain stream, which has received everything so far.
    ///
    /// # Panics
    /// For a Shoal stream, whose frames are buffered.
    pub(crate) fn output_mut(&mut self) -> &mut W {
        match &mut self.0.output {
            Output::Plain(output) => output,
            Output::Framed(_) => panic!("the stream is not plain"),
        }
    }
}

impl<W: Write> Write for Output<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(output) => output.write(bytes),
            Self::Framed(frames) => frames.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(output) => output.flush(),
            Self::Framed(frames) => frames.flush(),
        }
    }
}

/// Decodes a stream of either format.
pub struct Reader<R> {
    records: rbd_diff::Reader<Input<R>>,
    manifest: Option<Manifest>,
}

enum Input<R> {
    /// The bytes that were read to recognize the format, and the rest.
    Plain(Chain<Cursor<Vec<u8>>, R>),
    Framed(Box<FrameReader<R>>),
}

impl<R: Read> Reader<R> {
    /// Recognizes the format, and reads everything that precedes the first record.
    ///
    /// # Errors
    /// Any [`StreamError`].
    pub fn new(mut input: R) -> Result<Self> {
        let mut start = vec![0; BANNER.len()];
        let count = read_fully(&mut input, &mut start)?;
        start.truncate(count);
        if start == BANNER {
            return Self::framed(FrameReader::new(input, count as u64));
        }
        if BANNER.starts_with(&start) {
            return Err(StreamError::Truncated(count as u64));
        }
        if let Some(version) = start.strip_prefix(BANNER_PREFIX) {
            return Err(StreamError::Version(version.trim_ascii_end().escape_ascii().to_string()));
        }
        let records = rbd_diff::Reader::new(Input::Plain(Cursor::new(start).chain(input)))?;
        Ok(Self { records, manifest: None })
    }

    fn framed(mut frames: FrameReader<R>) -> Result<Self> {
        let mut bytes = [0; MANIFEST_BYTES];
        if read_fully(&mut frames, &mut bytes)? < MANIFEST_BYTES {
            return Err(malformed(0, "the manifest is missing"));
        }
        let records = rbd_diff::Reader::new(Input::Framed(Box::new(frames)))?;
        let manifest = Some(Manifest::decode(&bytes, records.header())?);
        Ok(Self { records, manifest })
    }

    /// Returns the names and the size.
    pub fn header(&self) -> &Header {
        self.records.header()
    }

    /// Returns the manifest, or `None` for a plain `rbd diff v1` stream.
    pub fn manifest(&self) -> Option<Manifest> {
        self.manifest
    }

    /// Returns the number of bytes of the `rbd diff v1` stream that have been read.
    pub fn position(&self) -> u64 {
        self.records.position()
    }

    /// Returns the next record, or `None` once the whole stream has been verified. The caller must
    /// consume the data of each record with [`Reader::fill`] before it asks for the next.
    ///
    /// # Errors
    /// Any [`StreamError`], also if more input follows the stream.
    pub fn next_record(&mut self) -> Result<Option<Record>> {
        self.records.next_record()
    }

    /// Fills `buffer` with the next bytes of a record's data. After an error, its start is valid as far
    /// as [`Reader::position`] has advanced.
    pub fn fill(&mut self, buffer: &mut [u8]) -> Result<()> {
        self.records.fill(buffer)
    }
}

impl<R: Read> Read for Input<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(input) => input.read(buffer),
            Self::Framed(frames) => frames.read(buffer),
        }
    }
}

/// Reads until `buffer` is full or the input ends, and returns the number of bytes read.
pub(crate) fn read_fully(input: &mut impl Read, buffer: &mut [u8]) -> Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match input.read(&mut buffer[filled..])? {
            0 => break,
            count => filled += count,
        }
    }
    Ok(filled)
}

fn malformed(at: u64, fault: &'static str) -> StreamError {
    StreamError::Malformed { at, fault }
}
