//! The codec of the `rbd diff v1` stream (docs/internals/formats/backup.md). [`Reader`] validates
//! untrusted input, and allocates nothing in proportion to the lengths that it declares.

use std::io::{Read, Write};

use super::{Result, StreamError, malformed, read_fully};

const BANNER: &[u8; 12] = b"rbd diff v1\n";
/// The longest snapshot name that is accepted, in bytes.
const NAME_BYTES_MAX: u32 = 4096;

/// The records that precede the data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The snapshot to which the stream applies. A full stream has none.
    pub from: Option<String>,
    /// The snapshot that results.
    pub to: Option<String>,
    /// The size of the resulting volume, in bytes.
    pub size: u64,
}

/// A range of the volume that the stream changes. It lies within [`Header::size`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    /// The start of the range, in bytes.
    pub offset: u64,
    /// The length of the range, in bytes.
    pub length: u64,
    /// Whether the range becomes zeros. Otherwise its data follows.
    pub is_zero: bool,
}

/// Encodes a stream. Ceph requires ascending, disjoint records.
pub struct Writer<W> {
    pub(super) output: W,
}

impl<W: Write> Writer<W> {
    /// Writes the banner and the header.
    pub fn new(mut output: W, header: &Header) -> Result<Self> {
        output.write_all(BANNER)?;
        for (tag, name) in [(b"f", &header.from), (b"t", &header.to)] {
            if let Some(name) = name {
                let length = (name.len() as u32).to_le_bytes();
                output.write_all(&[tag, &length[..], name.as_bytes()].concat())?;
            }
        }
        output.write_all(&[&b"s"[..], &header.size.to_le_bytes()].concat())?;
        Ok(Self { output })
    }

    /// Writes a data record.
    pub fn data(&mut self, offset: u64, data: &[u8]) -> Result<()> {
        self.range(b"w", offset, data.len() as u64)?;
        Ok(self.output.write_all(data)?)
    }

    /// Writes a zero record.
    pub fn zeros(&mut self, offset: u64, length: u64) -> Result<()> {
        self.range(b"z", offset, length)
    }

    /// Writes the end record, and returns the output.
    pub fn finish(mut self) -> Result<W> {
        self.output.write_all(b"e")?;
        Ok(self.output)
    }

    fn range(&mut self, tag: &[u8], offset: u64, length: u64) -> Result<()> {
        Ok(self.output.write_all(&[tag, &offset.to_le_bytes(), &length.to_le_bytes()].concat())?)
    }
}

/// Decodes a stream.
pub struct Reader<R> {
    input: R,
    header: Header,
    position: u64,
    /// The tag that ended the header, until its record is read.
    first_tag: Option<u8>,
}

impl<R: Read> Reader<R> {
    /// Reads the banner and the header.
    ///
    /// # Errors
    /// Any [`StreamError`]. The size record is required.
    pub fn new(input: R) -> Result<Self> {
        let mut reader = Self { input, header: Header::default(), position: 0, first_tag: None };
        if reader.array()? != *BANNER {
            return Err(StreamError::Banner);
        }
        let mut from = None;
        let mut to = None;
        let mut size = None;
        loop {
            let at = reader.position;
            let is_repeated = match reader.array()? {
                [b'f'] => from.replace(reader.name(at)?).is_some(),
                [b't'] => to.replace(reader.name(at)?).is_some(),
                [b's'] => size.replace(u64::from_le_bytes(reader.array()?)).is_some(),
                [tag] => {
                    let size = size.ok_or(malformed(at, "the size record is missing"))?;
                    return Ok(Self {
                        header: Header { from, to, size },
                        first_tag: Some(tag),
                        ..reader
                    });
                }
            };
            if is_repeated {
                return Err(malformed(at, "a header record is repeated"));
            }
        }
    }

    /// Returns the header.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Returns the number of bytes read so far.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Returns the next record, or `None` at the end record. The caller must consume the data of
    /// each record with [`Reader::fill`] before it asks for the next.
    ///
    /// # Errors
    /// Any [`StreamError`]. Input after the end record is an error, because it is the only sign
    /// that two streams were concatenated or that a length was corrupt.
    pub fn next_record(&mut self) -> Result<Option<Record>> {
        let [tag] = match self.first_tag.take() {
            Some(tag) => [tag],
            None => self.array()?,
        };
        let at = self.position - 1;
        match tag {
            b'w' | b'z' => {}
            b'e' if read_fully(&mut self.input, &mut [0])? == 0 => return Ok(None),
            b'e' => return Err(malformed(at, "more input follows the end record")),
            _ => return Err(malformed(at, "the record type is unknown or out of order")),
        }
        let offset = u64::from_le_bytes(self.array()?);
        let length = u64::from_le_bytes(self.array()?);
        if offset.checked_add(length).is_none_or(|end| end > self.header.size) {
            return Err(malformed(at, "the record extends beyond the size of the volume"));
        }
        Ok(Some(Record { offset, length, is_zero: tag == b'z' }))
    }

    /// Fills `buffer` with the next bytes of the stream. After an error, the position counts those
    /// that it has received.
    pub fn fill(&mut self, buffer: &mut [u8]) -> Result<()> {
        let mut filled = 0;
        while filled < buffer.len() {
            let count = self.input.read(&mut buffer[filled..])?;
            if count == 0 {
                return Err(StreamError::Truncated(self.position));
            }
            filled += count;
            self.position += count as u64;
        }
        Ok(())
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let mut bytes = [0; N];
        self.fill(&mut bytes).map(|()| bytes)
    }

    fn name(&mut self, at: u64) -> Result<String> {
        let length = u32::from_le_bytes(self.array()?);
        if length > NAME_BYTES_MAX {
            return Err(malformed(at, "a snapshot name is too long"));
        }
        let mut bytes = vec![0; length as usize];
        self.fill(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: &[u8] = b"rbd diff v1\n\
        f\x01\0\0\0a\
        t\x02\0\0\0bc\
        s\0\x10\0\0\0\0\0\0\
        w\x05\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0xyz\
        z\0\x08\0\0\0\0\0\0\0\x08\0\0\0\0\0\0\
        e";
    const SIZE_AT: usize = 25;
    const DATA_AT: usize = 34;
    const ZEROS_AT: usize = 54;

    fn header() -> Header {
        Header { from: Some("a".into()), to: Some("bc".into()), size: 4096 }
    }

    fn decode(input: impl Read) -> Result<(Header, Vec<Record>, Vec<u8>)> {
        let mut reader = Reader::new(input)?;
        let mut records = Vec::new();
        let mut data = Vec::new();
        while let Some(record) = reader.next_record()? {
            let mut bytes = vec![0; if record.is_zero { 0 } else { record.length as usize }];
            reader.fill(&mut bytes)?;
            records.push(record);
            data.extend(bytes);
        }
        Ok((reader.header, records, data))
    }

    #[test]
    fn the_writer_produces_the_format() {
        let mut bytes = Vec::new();
        let mut writer = Writer::new(&mut bytes, &header()).unwrap();
        writer.data(5, b"xyz").unwrap();
        writer.zeros(2048, 2048).unwrap();
        writer.finish().unwrap();
        assert_eq!(bytes, SAMPLE);
    }

    #[test]
    fn the_reader_accepts_input_that_is_split_anywhere() {
        let record = |offset, length, is_zero| Record { offset, length, is_zero };
        let records = vec![record(5, 3, false), record(2048, 2048, true)];
        for (first, second) in (0..SAMPLE.len()).map(|at| SAMPLE.split_at(at)) {
            let found = decode(first.chain(second)).unwrap();
            assert_eq!(found, (header(), records.clone(), b"xyz".to_vec()));
        }
    }

    #[test]
    fn names_and_data_are_optional() {
        let bytes = [BANNER, &SAMPLE[SIZE_AT..DATA_AT], b"e"].concat();
        let header = Header { size: 4096, ..Header::default() };
        assert_eq!(decode(&bytes[..]).unwrap(), (header, vec![], vec![]));
    }

    #[test]
    fn every_prefix_is_truncated() {
        for length in 0..SAMPLE.len() {
            let error = decode(&SAMPLE[..length]).unwrap_err();
            assert!(matches!(error, StreamError::Truncated(at) if at == length as u64), "{error}");
        }
    }

    #[test]
    fn malformed_streams_are_rejected() {
        let patched =
            |at: usize, bytes: &[u8]| [&SAMPLE[..at], bytes, &SAMPLE[at + bytes.len()..]].concat();
        for (bytes, message) in [
            (patched(10, b"2"), "nor an rbd diff v1 stream"),
            (patched(13, &[0xff; 4]), "byte 12: a snapshot name is too long"),
            (patched(18, b"f"), "byte 18: a header record is repeated"),
            ([&SAMPLE[..SIZE_AT], &SAMPLE[DATA_AT..]].concat(), "byte 25: the size record"),
            (patched(DATA_AT, b"x"), "byte 34: the record type"),
            (patched(ZEROS_AT, b"s"), "byte 54: the record type"),
            (patched(ZEROS_AT + 1, &[1]), "byte 54: the record extends beyond"),
            (patched(DATA_AT + 9, &[0xff; 8]), "byte 34: the record extends beyond"),
            ([SAMPLE, SAMPLE].concat(), "byte 71: more input follows"),
        ] {
            let error = decode(&bytes[..]).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }
}
