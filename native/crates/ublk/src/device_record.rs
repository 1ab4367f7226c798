//! The device record, which holds what a later process needs to recover or remove a device after
//! its server has exited. It has 224 bytes (docs/internals/formats/ublk.md), and `DeviceDir` stores
//! it.

use shoal_types::VolumeId;
use shoal_types::checksum::crc32c;

use crate::device_info::{DeviceInfo, Features, OwnerTag};
use crate::device_spec::{DeviceSpec, SpecError};

const MAGIC: &[u8; 8] = b"SHOALDEV";
const VERSION: u16 = 3;
/// The size of an encoded device record, in bytes.
pub const RECORD_BYTES: usize = 224;
/// The maximum length of a volume name or of `VOLUME@SNAPSHOT`, in bytes.
pub const NAME_BYTES_MAX: usize = 127;

const FLAG_READ_ONLY: u16 = 1;
const FLAG_FENCED: u16 = 2;
const FLAGS_KNOWN: u16 = FLAG_READ_ONLY | FLAG_FENCED;

/// The attachment that a device serves, and the parameters that it was created with.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeviceRecord {
    /// The number N of `/dev/ublkbN`.
    pub device: u32,
    /// The attached volume.
    pub volume: VolumeId,
    /// The volume's name or `VOLUME@SNAPSHOT`, which must match `[a-z0-9][a-z0-9._@-]{0,126}`.
    pub name: String,
    /// The cluster incarnation at the time of the attach.
    pub incarnation: u64,
    /// The attachment generation. A head is reacquired only if both it and the incarnation still
    /// match.
    pub generation: u64,
    /// The device's capacity when it was created. It may have grown since.
    pub size_bytes: u64,
    /// The logical block size: 512 or 4096.
    pub logical_block_bytes: u32,
    /// The number of queues that the driver created.
    pub queues: u16,
    /// The number of tags per queue.
    pub depth: u16,
    /// The maximum size of a read or write.
    pub max_io_bytes: u32,
    /// The maximum size of a discard or write-zeroes request.
    pub max_trim_bytes: u32,
    /// Whether the device rejects writes.
    pub read_only: bool,
    /// Whether this and every later server must fail all I/O with EIO until the device is detached.
    pub fenced: bool,
}

/// The reason why a file is not a valid device record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecordError {
    /// The length, the magic or the device number is wrong.
    #[error("not a device record")]
    Shape,
    /// The record has this unknown format version.
    #[error("unsupported device record version {0}")]
    Version(u16),
    /// The record is corrupt.
    #[error("device record checksum mismatch")]
    Checksum,
    /// A newer version has set these unknown flags.
    #[error("unknown device record flags {0:#x}")]
    Flags(u16),
    /// The volume name or its padding is invalid.
    #[error("invalid volume name in the device record")]
    Name,
    /// The recorded parameters are invalid.
    #[error("invalid device record: {0}")]
    Spec(SpecError),
}

impl DeviceRecord {
    /// Encodes the record, including its checksum.
    ///
    /// # Panics
    /// If the volume name is invalid.
    pub fn encode(&self) -> [u8; RECORD_BYTES] {
        assert!(is_name(self.name.as_bytes()), "volume name {:?}", self.name);
        let flag = |on: bool, flag: u16| if on { flag } else { 0 };
        let flags = flag(self.read_only, FLAG_READ_ONLY) | flag(self.fenced, FLAG_FENCED);
        let mut bytes = [0; RECORD_BYTES];
        bytes[0..8].copy_from_slice(MAGIC);
        bytes[8..10].copy_from_slice(&VERSION.to_le_bytes());
        bytes[10..12].copy_from_slice(&flags.to_le_bytes());
        bytes[12..16].copy_from_slice(&self.device.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.volume.0.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.incarnation.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.generation.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.size_bytes.to_le_bytes());
        bytes[48..52].copy_from_slice(&self.logical_block_bytes.to_le_bytes());
        bytes[52..54].copy_from_slice(&self.queues.to_le_bytes());
        bytes[54..56].copy_from_slice(&self.depth.to_le_bytes());
        bytes[56..60].copy_from_slice(&self.max_io_bytes.to_le_bytes());
        bytes[60..64].copy_from_slice(&self.max_trim_bytes.to_le_bytes());
        bytes[64] = self.name.len() as u8;
        bytes[65..65 + self.name.len()].copy_from_slice(self.name.as_bytes());
        let sum = crc32c(&bytes[..RECORD_BYTES - 4]);
        bytes[RECORD_BYTES - 4..].copy_from_slice(&sum.to_le_bytes());
        bytes
    }

    /// Decodes and validates a record.
    ///
    /// # Errors
    /// [`RecordError`] for the first check that fails.
    pub fn parse(bytes: &[u8]) -> Result<Self, RecordError> {
        let bytes: &[u8; RECORD_BYTES] = bytes.try_into().map_err(|_| RecordError::Shape)?;
        if &bytes[..8] != MAGIC {
            return Err(RecordError::Shape);
        }
        let version = u16_at(bytes, 8);
        if version != VERSION {
            return Err(RecordError::Version(version));
        }
        if crc32c(&bytes[..RECORD_BYTES - 4]) != u32_at(bytes, RECORD_BYTES - 4) {
            return Err(RecordError::Checksum);
        }
        let flags = u16_at(bytes, 10);
        if flags & !FLAGS_KNOWN != 0 {
            return Err(RecordError::Flags(flags & !FLAGS_KNOWN));
        }
        let record = Self {
            device: u32_at(bytes, 12),
            volume: VolumeId(u64_at(bytes, 16)),
            name: name_in(bytes)?,
            incarnation: u64_at(bytes, 24),
            generation: u64_at(bytes, 32),
            size_bytes: u64_at(bytes, 40),
            logical_block_bytes: u32_at(bytes, 48),
            queues: u16_at(bytes, 52),
            depth: u16_at(bytes, 54),
            max_io_bytes: u32_at(bytes, 56),
            max_trim_bytes: u32_at(bytes, 60),
            read_only: flags & FLAG_READ_ONLY != 0,
            fenced: flags & FLAG_FENCED != 0,
        };
        record.spec(OwnerTag(0)).check().map_err(RecordError::Spec)?;
        Ok(record)
    }

    /// Returns the specification with which to open the device for recovery.
    pub fn spec(&self, owner: OwnerTag) -> DeviceSpec {
        DeviceSpec {
            logical_block_bytes: self.logical_block_bytes,
            read_only: self.read_only,
            queues: self.queues,
            depth: self.depth,
            max_io_bytes: self.max_io_bytes,
            max_trim_bytes: self.max_trim_bytes,
            ..DeviceSpec::new(self.size_bytes, owner)
        }
    }

    /// Returns whether the kernel's device has the recorded parameters. It may not, because device
    /// numbers are reused.
    pub fn matches(&self, info: &DeviceInfo) -> bool {
        let spec = self.spec(OwnerTag(0));
        self.device == info.device
            && spec.queues == info.queues
            && spec.depth == info.depth
            && spec.max_io_bytes == info.max_io_bytes
            && info.features.missing(Features::REQUIRED).is_empty()
    }
}

fn name_in(bytes: &[u8; RECORD_BYTES]) -> Result<String, RecordError> {
    let field = &bytes[65..65 + NAME_BYTES_MAX];
    let (text, rest) = field.split_at_checked(usize::from(bytes[64])).ok_or(RecordError::Name)?;
    if !is_name(text) || rest.iter().any(|byte| *byte != 0) {
        return Err(RecordError::Name);
    }
    Ok(String::from_utf8(text.to_vec()).expect("names are ASCII"))
}

/// Returns whether `name` matches `[a-z0-9][a-z0-9._@-]{0,126}`, which rules out paths.
fn is_name(name: &[u8]) -> bool {
    let plain = |byte: &u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    name.len() <= NAME_BYTES_MAX
        && name.first().is_some_and(plain)
        && name.iter().all(|byte| plain(byte) || b"._@-".contains(byte))
}

fn u16_at(bytes: &[u8; RECORD_BYTES], at: usize) -> u16 {
    u16::from_le_bytes(bytes[at..at + 2].try_into().expect("two bytes"))
}

fn u32_at(bytes: &[u8; RECORD_BYTES], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8; RECORD_BYTES], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

#[cfg(test)]
pub(crate) mod tests;
