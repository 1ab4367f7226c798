//! Converts between raw disk images and streams, so that an image can pass through a pipe. A raw image
//! has neither a header nor an end mark, so only its expected size reveals that it is truncated.

use std::io::{self, Cursor, Read, Write};
use std::sync::{Arc, OnceLock};

use aws_lc_rs::digest::{Context, SHA256};

use crate::changed_data::ChangedData;
use crate::stream::{Header, Reader, Record, StreamError, Writer, read_fully};
use crate::{Descriptor, Error, Export, Job, REQUEST_BYTES_MAX, Totals, digest};

const BLOCK_BYTES: usize = 4096;
/// The bytes at the start of a file that hold any of the signatures.
const SIGNATURE_BYTES: usize = 512;

/// The files that could be mistaken for a raw image: the name, offset and bytes of each signature.
const CONTAINERS: &[(&str, usize, &[u8])] = &[
    ("gzip", 0, b"\x1f\x8b\x08"),
    ("xz", 0, b"\xfd7zXZ\0"),
    ("zstd", 0, b"\x28\xb5\x2f\xfd"),
    ("bzip2", 4, b"1AY&SY"),
    ("zip", 0, b"PK\x03\x04"),
    ("7z", 0, b"7z\xbc\xaf\x27\x1c"),
    ("RAR", 0, b"Rar!\x1a\x07"),
    ("lzop", 0, b"\x89LZO\0"),
    ("LZ4", 0, b"\x04\x22\x4d\x18"),
    ("lzip", 0, b"LZIP\x01"),
    ("VMA", 0, b"VMA\0"),
    ("tar or OVA", 257, b"ustar"),
    ("qcow2", 0, b"QFI\xfb"),
    ("VMDK", 0, b"KDMV"),
    ("VHDX", 0, b"vhdxfile"),
    ("Shoal stream", 0, b"shoal stream v"),
    ("rbd diff", 0, b"rbd diff v"),
    ("rbd export of format 2", 0, b"rbd image v2\n"),
];

/// An input whose first bytes have been read.
pub struct RawImage<R> {
    start: Vec<u8>,
    rest: R,
}

impl<R: Read> RawImage<R> {
    /// Reads the start of `input`.
    ///
    /// # Errors
    /// [`StreamError::Io`].
    pub fn open(mut input: R) -> Result<Self, StreamError> {
        let mut start = vec![0; SIGNATURE_BYTES];
        let count = read_fully(&mut input, &mut start)?;
        start.truncate(count);
        Ok(Self { start, rest: input })
    }

    /// Names the format of the input if it looks like an archive or another kind of image.
    pub fn container(&self) -> Option<&'static str> {
        let has =
            |at: usize, magic| self.start.get(at..).is_some_and(|tail| tail.starts_with(magic));
        CONTAINERS.iter().find(|(_, at, magic)| has(*at, *magic)).map(|(name, ..)| *name)
    }

    /// Returns the image as a full `rbd diff v1` stream, without its blocks of zeros. Reading fails with
    /// [`StreamError::ShortImage`] or [`StreamError::LongImage`] unless the image has `size` bytes.
    /// After its last byte, `digest` receives its digest with [`Coverage::Sparse`](crate::Coverage).
    pub fn into_stream(self, size: u64, digest: Arc<OnceLock<[u8; 32]>>) -> impl Read {
        let header = Header { from: None, to: None, size };
        let writer = Writer::new(Vec::new(), &header, None).expect("a vector accepts every write");
        Encoder {
            input: Cursor::new(self.start).chain(self.rest),
            size,
            offset: 0,
            chunk: vec![0; REQUEST_BYTES_MAX as usize],
            writer: Some(writer),
            encoded: Cursor::default(),
            sha256: Context::new(&SHA256),
            digest,
        }
    }
}

struct Encoder<R> {
    input: R,
    size: u64,
    /// The bytes of the image that have been read.
    offset: u64,
    chunk: Vec<u8>,
    /// The writer of the stream. It is `None` once the end record is in `encoded`.
    writer: Option<Writer<Vec<u8>>>,
    encoded: Cursor<Vec<u8>>,
    sha256: Context,
    digest: Arc<OnceLock<[u8; 32]>>,
}

impl<R: Read> Encoder<R> {
    /// Reads one chunk of the image, and returns its records, which may be none.
    fn encode_chunk(&mut self, mut writer: Writer<Vec<u8>>) -> Result<Vec<u8>, StreamError> {
        let count = read_fully(&mut self.input, &mut self.chunk)?;
        let end = self.offset + count as u64;
        let is_last = count < self.chunk.len();
        if end > self.size {
            return Err(StreamError::LongImage(self.size));
        }
        if is_last && end < self.size {
            return Err(StreamError::ShortImage { found: end, expected: self.size });
        }
        let chunk = &self.chunk[..count];
        digest::add_sparse(&mut self.sha256, self.offset, chunk);
        let has_data: Vec<bool> = chunk
            .chunks(BLOCK_BYTES)
            .map(|block| block != &[0; BLOCK_BYTES][..block.len()])
            .collect();
        let mut start = 0;
        for run in has_data.chunk_by(PartialEq::eq) {
            let stop = count.min(start + run.len() * BLOCK_BYTES);
            if run[0] {
                writer.data(self.offset + start as u64, &chunk[start..stop])?;
            }
            start = stop;
        }
        self.offset = end;
        if is_last {
            self.digest.get_or_init(|| digest::finish(self.sha256.clone()));
            return writer.into_output();
        }
        let records = std::mem::take(writer.output_mut());
        self.writer = Some(writer);
        Ok(records)
    }
}

impl<R: Read> Read for Encoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.encoded.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            // The stream has ended, or has failed and therefore lacks its end.
            let Some(writer) = self.writer.take() else { return Ok(0) };
            self.encoded = Cursor::new(self.encode_chunk(writer).map_err(io::Error::other)?);
        }
    }
}

/// Writes `export` as a raw image. Progress counts the bytes of data.
///
/// # Errors
/// Any [`Error`]. The image is then too short.
pub fn send_image(job: &Job, export: &Export, output: Descriptor) -> Result<Totals, Error> {
    let changed = ChangedData::open(job, export, None, 0)?;
    let (size, mut image) = (changed.size(), ImageWriter::new(output));
    changed.for_each(|change, data| Ok(image.write(change.offset, data)?))?;
    Ok(image.finish(size)?)
}

/// Verifies the rest of a full stream, and writes it as a raw image. Progress counts the bytes of data.
///
/// # Errors
/// [`Error::Stream`], also if the records do not ascend. The image is then too short, unless its last
/// block holds data.
pub fn forward_image(
    job: &Job,
    mut reader: Reader<impl Read>,
    output: Descriptor,
) -> Result<Totals, Error> {
    let mut image = ImageWriter::new(output);
    let total = reader.manifest().map_or(0, |manifest| manifest.data_bytes);
    let mut buffer = vec![0; REQUEST_BYTES_MAX as usize];
    while let Some(Record { offset, length, is_zero }) = reader.next_record()? {
        if offset < image.end {
            let (at, fault) = (reader.position(), "the records do not ascend");
            return Err(StreamError::Malformed { at, fault }.into());
        }
        if is_zero {
            continue;
        }
        for at in (offset..offset + length).step_by(buffer.len()) {
            let data = &mut buffer[..(offset + length - at).min(REQUEST_BYTES_MAX) as usize];
            reader.fill(data)?;
            image.write(at, data)?;
            job.set_progress(image.data_bytes, total);
        }
    }
    Ok(image.finish(reader.header().size)?)
}

/// Writes ascending ranges, with zeros between them.
struct ImageWriter {
    output: Descriptor,
    /// The bytes of the image that have been written.
    end: u64,
    data_bytes: u64,
}

impl ImageWriter {
    fn new(output: Descriptor) -> Self {
        Self { output, end: 0, data_bytes: 0 }
    }

    fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), StreamError> {
        assert!(offset >= self.end);
        self.output.write_zeros(offset - self.end)?;
        self.output.write_all(data)?;
        self.end = offset + data.len() as u64;
        self.data_bytes += data.len() as u64;
        Ok(())
    }

    fn finish(mut self, size: u64) -> Result<Totals, StreamError> {
        self.write(size, &[])?;
        self.output.flush()?;
        Ok(Totals { data_bytes: self.data_bytes, zero_bytes: 0 })
    }
}
