//! Encoding helpers shared by all on-disk formats: readers and writers for
//! 40- and 48-bit integers, and the seeded metadata checksum.

use shoal_types::reader::LengthError;
use shoal_types::{HeadEpoch, PgEpoch, Seq, Version};

pub type Reader<'a> = shoal_types::reader::Reader<'a, LengthError>;

/// Readers for the fields that are peculiar to the store.
pub trait GetLe {
    fn u40(&mut self) -> Result<u64, LengthError>;
    /// Reads a version: `head_epoch u32, seq u48`.
    fn version(&mut self) -> Result<Version, LengthError>;
    fn pg_epoch(&mut self) -> Result<PgEpoch, LengthError>;
}

impl GetLe for Reader<'_> {
    fn u40(&mut self) -> Result<u64, LengthError> {
        self.uint(5)
    }

    fn version(&mut self) -> Result<Version, LengthError> {
        let head_epoch = HeadEpoch(self.u32()?);
        let seq = Seq(self.uint(6)?);
        Ok(Version { head_epoch, seq })
    }

    fn pg_epoch(&mut self) -> Result<PgEpoch, LengthError> {
        self.u32().map(PgEpoch)
    }
}

/// Writers for the integer widths that `BufMut` lacks.
pub trait PutLe {
    fn put_u40(&mut self, value: u64);
    fn put_version(&mut self, version: Version);
}

impl PutLe for Vec<u8> {
    fn put_u40(&mut self, value: u64) {
        assert!(value >> 40 == 0, "40 bits");
        self.extend_from_slice(&value.to_le_bytes()[..5]);
    }

    fn put_version(&mut self, version: Version) {
        assert!(version.seq <= Seq::MAX, "48 bits");
        self.extend_from_slice(&version.head_epoch.0.to_le_bytes());
        self.extend_from_slice(&version.seq.0.to_le_bytes()[..6]);
    }
}

/// The seed of metadata checksums, derived from the store's UUID. It ensures that leftovers of an
/// earlier store, or client data, never verify as this store's metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seal(u32);

impl Seal {
    pub fn new(store_uuid: &[u8; 16]) -> Self {
        Self(shoal_types::checksum::crc32c(store_uuid))
    }

    pub fn sum(self, bytes: &[u8]) -> u32 {
        shoal_types::checksum::crc32c_seeded(self.0, bytes)
    }
}
