//! The data pattern of simulated writes. Each 512-byte sector repeats one 64-bit value that
//! identifies the write, so a reader can determine which write it sees. The value 0 is a zeroed
//! sector.

use bytes::Bytes;

pub const SECTOR_BYTES: usize = 512;
/// Sectors per 4 KiB block.
pub const SECTORS: u64 = 8;

/// Returns `sectors` sectors filled with `value`.
pub fn fill(value: u64, sectors: u64) -> Bytes {
    let words = vec![value.to_le_bytes(); sectors as usize * SECTOR_BYTES / 8];
    Bytes::from(words.into_flattened())
}

/// Returns the value of one sector, or `None` if its words differ, which means corrupt data.
pub fn value_of(sector: &[u8]) -> Option<u64> {
    let first: [u8; 8] = sector[..8].try_into().expect("a sector has at least 8 bytes");
    let same = sector.as_chunks::<8>().0.iter().all(|word| *word == first);
    same.then_some(u64::from_le_bytes(first))
}
