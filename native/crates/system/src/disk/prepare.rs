//! Preallocates a file for use as a disk, and probes a disk's contents before it is formatted. Both
//! operations block.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use shoal_store::{PROBE_BYTES, Probe};
use shoal_types::buffer::AlignedBuf;

use super::DiskFile;
use super::access::open_writable;
use super::cache_label::probe;
use super::file::or_buffered;

/// The size of each write while a file is zero-filled.
const FILL_BYTES: usize = 4 << 20;

/// Creates `path` or extends it to `size` bytes, preserving its contents.
///
/// The whole file is allocated as by [`allocate_file`]. The mode becomes 0600 regardless of the
/// umask or the previous mode, since the file holds volume data.
///
/// # Errors
/// The error of a system call, such as `ENOSPC`.
pub fn prepare_file(
    path: &Path,
    size: u64,
    filled: u64,
    progress: impl FnMut(u64, u64),
) -> io::Result<()> {
    let (file, _) = or_buffered(|flags| open_writable(path, libc::O_CREAT | flags))?;
    allocate_file(&file, 0..size, filled, progress)
}

/// Allocates the aligned byte `range` of a file, including its holes, and preserves its contents.
/// Nothing else may write to the range meanwhile.
///
/// The file system then cannot run out of space after a write was acknowledged. The holes before
/// the offset `filled` are also zero-filled, because the first write to an unwritten extent costs a
/// journal commit (measured: 1.4 to 3.8 times slower). `progress(offset, end)` reports the filling.
///
/// # Errors
/// The error of a system call, such as `ENOSPC`.
pub fn allocate_file(
    file: &File,
    range: Range<u64>,
    filled: u64,
    mut progress: impl FnMut(u64, u64),
) -> io::Result<()> {
    fill_holes(file, range.start..filled.min(range.end), &mut progress)?;
    if !allocate(file, range.end)? {
        fill_holes(file, range, &mut progress)?;
    }
    file.sync_all()
}

fn fill_holes(
    file: &File,
    range: Range<u64>,
    progress: &mut impl FnMut(u64, u64),
) -> io::Result<()> {
    let zeros = AlignedBuf::zeroed(FILL_BYTES);
    let mut at = range.start;
    while at < range.end {
        at = seek(file, at, libc::SEEK_HOLE)?.unwrap_or(at).next_multiple_of(4096).min(range.end);
        let data = seek(file, at, libc::SEEK_DATA)?.unwrap_or(range.end);
        let length = ((data.min(range.end) - at) & !4095).min(FILL_BYTES as u64);
        file.write_all_at(&zeros[..length as usize], at)?;
        // A hole can be smaller than a cell.
        at = (at + length.max(4096)).min(range.end);
        progress(at, range.end);
    }
    Ok(())
}

/// Returns whether a file holds nothing but zeros. It reads only the ranges that have been written.
///
/// # Errors
/// The error of a system call.
pub fn is_all_zeros(file: &File) -> io::Result<bool> {
    let mut buffer = AlignedBuf::zeroed(FILL_BYTES);
    let mut at = 0;
    while let Some(data) = seek(file, at, libc::SEEK_DATA)? {
        let start = data & !4095;
        let length = file.read_at(&mut buffer[..], start)?;
        if buffer[..length].iter().any(|byte| *byte != 0) {
            return Ok(false);
        }
        at = start + FILL_BYTES as u64;
    }
    Ok(true)
}

/// Returns the start of the next hole or data from `offset`, or `None` at the end of the file.
fn seek(file: &File, offset: u64, whence: libc::c_int) -> io::Result<Option<u64>> {
    // SAFETY: the descriptor is open, and lseek takes no pointers.
    match unsafe { libc::lseek(file.as_raw_fd(), offset as libc::off_t, whence) } {
        found @ 0.. => Ok(Some(found as u64)),
        _ => match io::Error::last_os_error() {
            error if error.raw_os_error() == Some(libc::ENXIO) => Ok(None),
            error => Err(error),
        },
    }
}

/// Returns how many bytes the file system lacks to allocate `file` up to `size` bytes. For a new
/// file, pass its directory. An attempt that fails would leave the file system full.
///
/// # Errors
/// The error of a system call.
pub fn missing_space(file: &File, size: u64) -> io::Result<u64> {
    let mut found = std::mem::MaybeUninit::<libc::statvfs>::uninit();
    // SAFETY: `found` is read only after a successful call has initialized it.
    let found = match unsafe { libc::fstatvfs(file.as_raw_fd(), found.as_mut_ptr()) } {
        // SAFETY: as above.
        0 => unsafe { found.assume_init() },
        _ => return Err(io::Error::last_os_error()),
    };
    let room = file.metadata()?.blocks() * 512 + found.f_bavail.saturating_mul(found.f_frsize);
    // A file system without a size limit reports no blocks.
    Ok(if found.f_blocks == 0 { 0 } else { size.saturating_sub(room) })
}

/// Allocates the first `size` bytes. Returns false if the file system does not support that.
fn allocate(file: &File, size: u64) -> io::Result<bool> {
    // SAFETY: the descriptor is open, and fallocate takes no pointers.
    match unsafe { libc::fallocate(file.as_raw_fd(), 0, 0, size as libc::off_t) } {
        0 => Ok(true),
        _ => match io::Error::last_os_error() {
            error if error.raw_os_error() == Some(libc::EOPNOTSUPP) => Ok(false),
            error => Err(error),
        },
    }
}

/// Identifies a disk's contents from the signatures at its start and its end.
///
/// # Errors
/// If either end cannot be read.
pub fn probe_disk(disk: &DiskFile) -> io::Result<Probe> {
    let length = PROBE_BYTES.min(disk.size as usize) & !4095;
    let read = |offset| -> io::Result<Vec<u8>> {
        let mut buffer = AlignedBuf::zeroed(length);
        disk.file().read_exact_at(&mut buffer, offset)?;
        Ok(buffer.to_vec())
    };
    Ok(probe(&read(0)?, &read(disk.size - length as u64)?))
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use std::path::PathBuf;

    use super::*;

    fn fresh(name: &str) -> PathBuf {
        let path =
            std::env::temp_dir().join(format!("shoal-prepare-{name}-{}", std::process::id()));
        let _ = std::fs::remove_file(&path);
        path
    }

    #[test]
    fn one_byte_anywhere_in_a_sparse_file_is_found() {
        let path = fresh("sparse");
        let file = File::options().read(true).write(true).create_new(true).open(&path).unwrap();
        file.set_len(128 << 20).unwrap();
        file.write_all_at(&[0; 10_000], 5_000_000).unwrap();
        assert!(is_all_zeros(&file).unwrap());
        file.write_all_at(&[1], (100 << 20) + 7).unwrap();
        assert!(!is_all_zeros(&file).unwrap());
        std::fs::remove_file(path).unwrap();
    }

    #[test]
    fn allocates_the_whole_file_and_fills_the_requested_prefix() {
        for filled in [0, 1 << 20, 8 << 20] {
            let path = fresh(&filled.to_string());
            let mut reported = Vec::new();
            prepare_file(&path, 8 << 20, filled, |done, _| reported.push(done)).unwrap();
            let found = std::fs::metadata(&path).unwrap();
            assert_eq!(found.len(), 8 << 20);
            assert!(found.blocks() * 512 >= 8 << 20, "{} blocks", found.blocks());
            assert_eq!(reported.last().copied().unwrap_or(0), filled);
            std::fs::remove_file(path).unwrap();
        }
    }

    #[test]
    fn allocates_the_holes_of_a_sparse_file() {
        for filled in [0, 8 << 20] {
            let path = fresh(&format!("sparse-{filled}"));
            let file = File::create(&path).unwrap();
            file.set_len(8 << 20).unwrap();
            file.write_all_at(&[7; 100], 5 << 20).unwrap();
            let before = std::fs::read(&path).unwrap();
            prepare_file(&path, 8 << 20, filled, |_, _| {}).unwrap();
            assert!(file.metadata().unwrap().blocks() * 512 >= 8 << 20);
            assert!(std::fs::read(&path).unwrap() == before);
            std::fs::remove_file(path).unwrap();
        }
    }

    #[test]
    fn preserves_existing_contents() {
        let path = fresh("kept");
        std::fs::write(&path, [7; 4096]).unwrap();
        prepare_file(&path, 1 << 20, 1 << 20, |_, _| {}).unwrap();
        let found = std::fs::read(&path).unwrap();
        assert_eq!((found.len(), &found[..4096], found[4096]), (1 << 20, &[7; 4096][..], 0));
        std::fs::remove_file(path).unwrap();
    }

    fn mode_of(path: &Path) -> u32 {
        std::fs::metadata(path).unwrap().permissions().mode() & 0o7777
    }

    #[test]
    fn restricts_the_file_to_its_owner() {
        let path = fresh("mode");
        prepare_file(&path, 1 << 20, 0, |_, _| {}).unwrap();
        assert_eq!(mode_of(&path), 0o600, "a new file");
        for before in [0o644, 0o666] {
            std::fs::set_permissions(&path, Permissions::from_mode(before)).unwrap();
            prepare_file(&path, 1 << 20, 0, |_, _| {}).unwrap();
            assert_eq!(mode_of(&path), 0o600, "an existing file with mode {before:o}");
        }
        std::fs::remove_file(path).unwrap();
    }
}
