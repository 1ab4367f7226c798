//! Identifies the content of a disk from signatures near its start and end, like `blkid`.
//!
//! The caller does the reads. The runtime formats a disk that holds any data only if the operator
//! confirms it.

use crate::ondisk::superblock::{FORMATTING, Parsed, Superblock, parse_label};
use crate::params::Identity;

/// Number of bytes that [`probe`] needs from each end of the disk, or the whole disk if it is
/// smaller.
pub const PROBE_BYTES: usize = 1 << 20;

/// The start of a disk's first cell while the rest of the disk is being overwritten with zeros.
pub const ERASING: [u8; 8] = *b"SHOAL\x01ER";

/// What a disk holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Probe {
    /// Both ends of the disk are all zeros.
    Empty,
    /// A Shoal format that was interrupted.
    Unfinished,
    /// An erasure that was interrupted, so the disk still holds some of its data.
    Erasing,
    /// A Shoal store, with its newest valid superblock.
    Shoal(Box<Superblock>),
    /// The log device of a Shoal store.
    Log(Identity),
    /// A file system, a partition table, an array member or unrecognized data.
    Foreign {
        /// A description for messages, such as "XFS".
        what: &'static str,
    },
    /// A Shoal store with no valid superblock copy.
    Damaged,
    /// A Shoal store with an unknown version or unknown features.
    Newer {
        /// The major version in the superblock.
        major: u16,
        /// The unknown feature bits.
        incompat: u64,
    },
    /// A Shoal store in a pre-release format that is no longer supported.
    Obsolete {
        /// The major version in the superblock.
        major: u16,
        /// The minor version in the superblock.
        minor: u16,
    },
}

/// Describes data without a signature, such as a raw database, an archive or a headerless encrypted
/// volume.
const UNKNOWN: &str = "unrecognized data";

/// A magic number at a fixed offset from the start of the disk.
struct Signature {
    at: usize,
    bytes: &'static [u8],
    what: &'static str,
}

const fn sig(at: usize, bytes: &'static [u8], what: &'static str) -> Signature {
    Signature { at, bytes, what }
}

/// The known signatures, most specific first. Each byte order of a magic number needs its own
/// entry.
const SIGNATURES: &[Signature] = &[
    sig(0, b"XFSB", "XFS"),
    sig(0x10040, b"_BHRfS_M", "btrfs"),
    sig(0, b"LUKS\xba\xbe", "LUKS"),
    sig(0x4000, b"SKUL\xba\xbe", "LUKS"),
    sig(512, b"LABELONE", "LVM physical volume"),
    sig(0, b"LABELONE", "LVM physical volume"),
    sig(1024, b"LABELONE", "LVM physical volume"),
    sig(1536, b"LABELONE", "LVM physical volume"),
    sig(4086, b"SWAPSPACE2", "swap"),
    sig(4086, b"SWAP-SPACE", "swap"),
    sig(16374, b"SWAPSPACE2", "swap"),
    sig(65526, b"SWAPSPACE2", "swap"),
    sig(0x1018, b"\xc6\x85\x73\xf6\x4e\x1a\x45\xca\x82\x65\xf5\x7f\x48\xba\x6d\x81", "bcache"),
    sig(0x1018, b"\xc6\x85\x73\xf6\x66\xce\x90\xa9\xd9\x6a\x60\xcf\x80\x3d\xf7\xef", "bcachefs"),
    sig(0, b"\xfc\x4e\x2b\xa9", "md array member"),
    sig(4096, b"\xfc\x4e\x2b\xa9", "md array member"),
    sig(0x8001, b"CD001", "ISO 9660"),
    sig(0x8001, b"BEA01", "UDF"),
    sig(0x10034, b"ReIsErFs", "reiserfs"),
    sig(0x10034, b"ReIsEr2Fs", "reiserfs"),
    sig(0x10034, b"ReIsEr3Fs", "reiserfs"),
    sig(1024, b"\x10\x20\xf5\xf2", "F2FS"),
    sig(0x8000, b"JFS1", "JFS"),
    sig(3, b"NTFS    ", "NTFS"),
    sig(3, b"EXFAT   ", "exFAT"),
    sig(82, b"FAT32   ", "FAT"),
    sig(54, b"FAT16   ", "FAT"),
    sig(54, b"FAT12   ", "FAT"),
    sig(0, b"hsqs", "squashfs"),
    sig(0, b"bluestore block device", "a BlueStore disk"),
    sig(0, b"QFI\xfb", "a qcow2 image"),
    sig(512, b"EFI PART", "a GPT partition table"),
    sig(4096, b"EFI PART", "a GPT partition table"),
];

/// Identifies a disk's content. `first` and `last` are up to [`PROBE_BYTES`] from its start and
/// end.
pub fn probe(first: &[u8], last: &[u8]) -> Probe {
    let tail = last.len().saturating_sub(last.len() % 4096);
    let tail = last.get(tail.saturating_sub(4096)..tail).unwrap_or_default();
    let copies = [Superblock::parse(first), Superblock::parse(tail)];
    if let Some(identity) = parse_label(first) {
        return Probe::Log(identity);
    }
    // A superblock only at the end may be a leftover beneath a newer foreign file system.
    if copies[0] == Parsed::None
        && let Some(what) = foreign(first, last)
    {
        return Probe::Foreign { what };
    }
    if let Some(store) = classify_superblocks(&copies) {
        return store;
    }
    if let Some(identity) = parse_label(tail) {
        return Probe::Log(identity);
    }
    if copies.contains(&Parsed::Damaged) {
        return Probe::Damaged;
    }
    if first.starts_with(&FORMATTING) {
        return Probe::Unfinished;
    }
    if first.starts_with(&ERASING) {
        return Probe::Erasing;
    }
    if [first, last].iter().all(|end| end.iter().all(|byte| *byte == 0)) {
        Probe::Empty
    } else {
        Probe::Foreign { what: UNKNOWN }
    }
}

/// Returns an unsupported version if either copy has one, otherwise the valid copy with the higher
/// generation, or the first. The end of an enlarged disk may hold another store's superblock.
fn classify_superblocks(copies: &[Parsed; 2]) -> Option<Probe> {
    let unsupported = copies.iter().find_map(|copy| match copy {
        Parsed::Newer { major, incompat } => {
            Some(Probe::Newer { major: *major, incompat: *incompat })
        }
        Parsed::Obsolete { major, minor } => Some(Probe::Obsolete { major: *major, minor: *minor }),
        _ => None,
    });
    let valid = copies.iter().rev().filter_map(|copy| match copy {
        Parsed::Valid(superblock) => Some(*superblock),
        _ => None,
    });
    unsupported.or(valid.max_by_key(|sb| sb.generation).map(|sb| Probe::Shoal(Box::new(sb))))
}

fn foreign(first: &[u8], last: &[u8]) -> Option<&'static str> {
    let at = |at: usize, bytes: &[u8]| first.get(at..at + bytes.len()) == Some(bytes);
    let matched = SIGNATURES.iter().find(|m| at(m.at, m.bytes)).map(|m| m.what);
    matched
        .or_else(|| is_ext(first).then_some("ext2, ext3 or ext4"))
        .or_else(|| has_zfs_label(first, last).then_some("ZFS"))
        .or_else(|| foreign_end(last))
        // Many file systems also carry the boot signature, so it is checked last.
        .or_else(|| at(510, b"\x55\xaa").then_some("an MBR partition table or boot sector"))
}

/// Returns whether a disk starts with an ext2, ext3 or ext4 file system. The ext magic number has
/// only two bytes, so other superblock fields must be plausible too.
fn is_ext(first: &[u8]) -> bool {
    let word = |at: usize| {
        first.get(at..at + 4).map_or(0, |b| u32::from_le_bytes([b[0], b[1], b[2], b[3]]))
    };
    let magic = first.get(1024 + 0x38..1024 + 0x3a) == Some(b"\x53\xef");
    let inodes = word(1024);
    let blocks = word(1024 + 4);
    let log_size = word(1024 + 0x18);
    magic && inodes > 0 && blocks > 0 && log_size <= 6
}

/// Returns whether the ends of a disk have a ZFS label. ZFS has two 256 KiB labels at each end.
/// Each has an uberblock ring at offset 128 KiB, with slots of at least 1 KiB.
fn has_zfs_label(first: &[u8], last: &[u8]) -> bool {
    const MAGIC: u64 = 0x00ba_b10c;
    let is_uberblock = |slot: &[u8; 1024]| {
        let word = u64::from_le_bytes(std::array::from_fn(|i| slot[i]));
        word == MAGIC || word.swap_bytes() == MAGIC
    };
    let ring = |label: &[u8]| {
        label.get(128 << 10..256 << 10).is_some_and(|r| r.as_chunks().0.iter().any(is_uberblock))
    };
    let labels = |end: &[u8]| end.chunks(256 << 10).any(ring);
    let aligned = last.len() - last.len() % (256 << 10);
    let tail = &last[last.len() - aligned..];
    labels(&first[..first.len().min(512 << 10)])
        || labels(&tail[aligned.saturating_sub(512 << 10)..])
}

/// Checks the signatures near the end of the disk.
fn foreign_end(last: &[u8]) -> Option<&'static str> {
    let from_end = |back: usize, bytes: &[u8]| {
        let at = last.len().checked_sub(back);
        at.and_then(|at| last.get(at..at + bytes.len())) == Some(bytes)
    };
    if from_end(512, b"EFI PART") || from_end(4096, b"EFI PART") {
        return Some("a GPT partition table");
    }
    // md metadata 0.90 starts 64 to 128 KiB before the end, and 1.0 starts 8 to 12 KiB before it.
    let md = b"\xfc\x4e\x2b\xa9";
    let md_at = |back: usize| from_end(back, md);
    let spans = (64 << 10..=128 << 10).step_by(4096);
    let array = md_at(8 << 10) || md_at(12 << 10) || spans.into_iter().any(md_at);
    if array {
        return Some("md array member");
    }
    from_end(512, b"\x12SCSI").then_some("a RAID member")
}

#[cfg(test)]
mod tests;
