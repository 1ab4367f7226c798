//! The entry through which the crate `fuzz` reaches the decoders of the on-disk structures, which are
//! private to this crate.

use shoal_types::checksum::crc32c;

use crate::index::page::Run;
use crate::ondisk::batch::parse_fixed;
use crate::ondisk::codec::{Codec, Reader, set_header_crc};
use crate::records::data_record::DataRecord;
use crate::records::meta_record::MetaRecord;
use crate::records::root::BodyReader;

/// Decodes `bytes` as each structure, as if its checksum had been valid, and discards the results. No
/// input may cause a panic.
pub fn decode_untrusted(bytes: &[u8]) {
    let mut cell = bytes.to_vec();
    cell.resize(4096, 0);
    Run::decode_page(&cell, 4);
    parse_fixed(&cell, b"golden-store-id!");
    set_header_crc(&mut cell, crc32c);
    crate::probe(&cell, &cell);
    let mut records = Reader::new(bytes);
    while DataRecord::decode(&mut records).is_some() {}
    let mut records = Reader::new(bytes);
    while MetaRecord::decode(&mut records).is_some() {}
    BodyReader::default().feed(bytes, true, |_| Some(()));
}
