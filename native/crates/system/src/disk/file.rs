//! Opens a block device or file for a store: exclusively, and with `O_DIRECT` where possible.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use shoal_store::Device;
use shoal_store::layout::CELL_BYTES;
use shoal_types::buffer::AlignedBuf;

use super::DiskCipher;
use super::access::open_writable;

/// How long to wait for a busy disk. The kernel releases a ring's last request, and with it the
/// file, shortly after its completion, and possibly after the owning process has exited.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The kind of object that backs a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskKind {
    /// A whole device or a partition.
    Raw,
    /// A regular file.
    File,
}

/// Identifies a block device or a file until the next boot. A drive that is connected again gets another
/// ID, and so does a file that is created again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeviceId {
    number: u64,
    sequence: u64,
}

/// A device that has become smaller than its store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shrinkage {
    /// Whether it is the disk or its log device.
    pub device: Device,
    /// The size that it has now, in bytes.
    pub bytes: u64,
}

impl Shrinkage {
    /// Returns whether the drive is gone. Linux sets the size of a removed block device to 0.
    pub fn is_removal(&self) -> bool {
        self.bytes == 0
    }
}

impl std::fmt::Display for Shrinkage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let what = match self.device {
            Device::Data => "drive",
            Device::Log => "log device",
        };
        if self.is_removal() {
            write!(f, "its {what} was removed or has died: its size is 0")
        } else {
            write!(f, "its {what} has shrunk to {} bytes, which is less than it uses", self.bytes)
        }
    }
}

/// An open disk and its properties.
#[derive(Debug)]
pub struct DiskFile {
    file: File,
    /// Whether it is a block device or a file.
    pub kind: DiskKind,
    /// The size in bytes when it was opened, rounded down to whole blocks.
    pub size: u64,
    /// Whether the disk is open for direct I/O. That is false if the file system lacks `O_DIRECT`
    /// (tmpfs). I/O then goes through the page cache, and `RWF_DSYNC` still makes writes durable.
    pub direct: bool,
    /// True if submitting a command can itself block on the disk. This happens on FUSE, because
    /// io_uring assumes that a pollable file does not block.
    pub submit_blocks: bool,
    /// The log device of the store on this disk, once the caller has opened it.
    pub log: Option<Box<DiskFile>>,
    /// The encryption of the store on both devices, once the caller has set it.
    pub cipher: Option<Arc<DiskCipher>>,
}

impl DiskFile {
    /// Opens a disk exclusively for reading and writing, using `O_EXCL` on a block device and
    /// `flock` on a file.
    ///
    /// # Errors
    /// `EBUSY` if the disk is mounted or held by another program, `InvalidInput` if `path` is
    /// neither a block device nor a file, or the error of a system call.
    pub fn open(path: &Path) -> io::Result<Self> {
        let kind = kind_of(path)?;
        let exclusive = if kind == DiskKind::Raw { libc::O_EXCL } else { 0 };
        let (file, direct) = or_buffered(|flags| open_writable(path, exclusive | flags))?;
        if kind == DiskKind::File {
            lock(&file, libc::LOCK_EX)?;
        }
        Self::from_file(file, kind, direct)
    }

    /// Opens a disk for reading without locking it, even if another program holds it.
    ///
    /// # Errors
    /// As for [`Self::open`], except `EBUSY`.
    pub fn open_read_only(path: &Path) -> io::Result<Self> {
        let kind = kind_of(path)?;
        let (file, direct) =
            or_buffered(|flags| OpenOptions::new().read(true).custom_flags(flags).open(path))?;
        Self::from_file(file, kind, direct)
    }

    /// Opens a disk for reading, and keeps a store from being opened on it meanwhile. Several readers
    /// can share a file, but not a block device.
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub fn open_unused(path: &Path) -> io::Result<Self> {
        let kind = kind_of(path)?;
        let exclusive = if kind == DiskKind::Raw { libc::O_EXCL } else { 0 };
        let open = |flags| OpenOptions::new().read(true).custom_flags(exclusive | flags).open(path);
        let (file, direct) = or_buffered(open)?;
        if kind == DiskKind::File {
            lock(&file, libc::LOCK_SH)?;
        }
        Self::from_file(file, kind, direct)
    }

    /// Opens a disk, and retries for a second while it is busy, since the previous holder may have
    /// been this program.
    ///
    /// # Errors
    /// As for [`Self::open`].
    #[allow(clippy::disallowed_methods)] // The kernel does not signal the release.
    pub fn open_when_free(path: &Path) -> io::Result<Self> {
        let mut waited = Duration::ZERO;
        loop {
            match Self::open(path) {
                Err(error) if is_busy(&error) && waited < RELEASE_TIMEOUT => {
                    thread::sleep(RELEASE_POLL_INTERVAL);
                    waited += RELEASE_POLL_INTERVAL;
                }
                opened => return opened,
            }
        }
    }

    fn from_file(file: File, kind: DiskKind, direct: bool) -> io::Result<Self> {
        let size = size_of_disk(&file, kind)? & !4095;
        let submit_blocks = kind == DiskKind::File && is_on_fuse(&file);
        Ok(Self { file, kind, size, direct, submit_blocks, log: None, cipher: None })
    }

    /// Returns this disk or its log device.
    ///
    /// # Panics
    /// If the log device is not open. A store does not open without it.
    pub fn device(&self, device: Device) -> &Self {
        match device {
            Device::Data => self,
            Device::Log => self.log.as_deref().expect("the log device is open"),
        }
    }

    /// Discards `len` bytes of a block device from the byte `offset` on. Blocks.
    ///
    /// # Errors
    /// `EOPNOTSUPP` if the device cannot discard, or another error of the system call.
    pub fn discard(&self, offset: u64, len: u64) -> io::Result<()> {
        /// The ioctl that discards a range of a block device: `_IO(0x12, 119)` in linux/fs.h.
        const BLKDISCARD: libc::c_ulong = 0x1277;
        // SAFETY: the ioctl reads two u64.
        let status = unsafe { libc::ioctl(self.fd(), BLKDISCARD, &[offset, len]) };
        if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    /// Returns the identity of the device or the file, or `None` if the kernel does not tell it.
    pub fn device_id(&self) -> Option<DeviceId> {
        /// The ioctl that returns the sequence number of a disk: `_IOR(0x12, 128, __u64)` in
        /// linux/fs.h.
        const BLKGETDISKSEQ: libc::c_ulong = 0x8008_1280;
        let found = self.file.metadata().ok()?;
        if self.kind == DiskKind::File {
            // File systems reuse the numbers of inodes.
            let born = found.created().ok()?.duration_since(std::time::UNIX_EPOCH).ok()?;
            return Some(DeviceId { number: found.ino(), sequence: born.as_nanos() as u64 });
        }
        let mut sequence = 0_u64;
        // SAFETY: the ioctl writes one u64.
        let is_known = unsafe { libc::ioctl(self.fd(), BLKGETDISKSEQ, &mut sequence) } == 0;
        is_known.then_some(DeviceId { number: found.rdev(), sequence })
    }

    /// Makes later reads come from the medium, also of the log device. After a failed write-back, the page
    /// cache keeps data that the medium lacks, and considers it clean. Blocks.
    ///
    /// # Errors
    /// The error of a system call.
    pub fn drop_cached(&self) -> io::Result<()> {
        if !self.direct {
            self.file.sync_data()?;
            // SAFETY: posix_fadvise takes no pointers.
            match unsafe { libc::posix_fadvise(self.fd(), 0, 0, libc::POSIX_FADV_DONTNEED) } {
                0 => {}
                errno => return Err(io::Error::from_raw_os_error(errno)),
            }
        }
        self.log.as_ref().map_or(Ok(()), |log| log.drop_cached())
    }

    /// Returns the descriptor for io_uring submissions. It is valid as long as `self`.
    pub fn fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }

    /// Returns the size in bytes that the disk has now, rounded down to whole blocks. Blocks.
    ///
    /// # Errors
    /// The error of the system call.
    pub fn current_size(&self) -> io::Result<u64> {
        Ok(size_of_disk(&self.file, self.kind)? & !4095)
    }

    /// Checks whether this disk, or its log device, still has `needed_bytes`. It may block on a file,
    /// but not on a block device.
    pub fn shrinkage(&self, device: Device, needed_bytes: u64) -> Option<Shrinkage> {
        // A store without a log device needs nothing of it.
        if needed_bytes == 0 {
            return None;
        }
        let bytes = self.device(device).current_size().ok()?;
        (bytes < needed_bytes).then_some(Shrinkage { device, bytes })
    }

    /// Reads the 4 KiB at the aligned byte `offset`. Blocks.
    ///
    /// # Errors
    /// The error of the read.
    pub fn read_cell(&self, offset: u64) -> io::Result<Vec<u8>> {
        let mut buffer = AlignedBuf::zeroed(CELL_BYTES as usize);
        self.file.read_exact_at(&mut buffer, offset)?;
        Ok(buffer.to_vec())
    }

    /// Returns the file for blocking I/O. Buffers must be block-aligned if `direct` is set.
    pub fn file(&self) -> &File {
        &self.file
    }
}

/// Opens with `O_DIRECT`, or without it if it is unsupported. The flag reports which was used.
pub(super) fn or_buffered(open: impl Fn(i32) -> io::Result<File>) -> io::Result<(File, bool)> {
    match open(libc::O_DIRECT) {
        Ok(file) => Ok((file, true)),
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok((open(0)?, false)),
        Err(error) => Err(error),
    }
}

fn is_on_fuse(file: &File) -> bool {
    let mut found = std::mem::MaybeUninit::<libc::statfs>::uninit();
    // SAFETY: `found` is read only after a successful call has initialized it.
    unsafe {
        libc::fstatfs(file.as_raw_fd(), found.as_mut_ptr()) == 0
            && found.assume_init().f_type == libc::FUSE_SUPER_MAGIC
    }
}

fn is_busy(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EBUSY)
}

fn kind_of(path: &Path) -> io::Result<DiskKind> {
    let file_type = std::fs::metadata(path)?.file_type();
    if file_type.is_block_device() {
        Ok(DiskKind::Raw)
    } else if file_type.is_file() {
        Ok(DiskKind::File)
    } else {
        Err(io::Error::new(io::ErrorKind::InvalidInput, "neither a block device nor a file"))
    }
}

/// Locks a file so that two processes never serve it. `O_EXCL` does the same for block devices.
fn lock(file: &File, mode: i32) -> io::Result<()> {
    // SAFETY: flock takes no pointers.
    let status = unsafe { libc::flock(file.as_raw_fd(), mode | libc::LOCK_NB) };
    if status == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    if error.raw_os_error() == Some(libc::EWOULDBLOCK) {
        return Err(io::Error::from_raw_os_error(libc::EBUSY));
    }
    Err(error)
}

fn size_of_disk(file: &File, kind: DiskKind) -> io::Result<u64> {
    if kind == DiskKind::File {
        return Ok(file.metadata()?.len());
    }
    /// The ioctl that returns the size of a block device: `_IOR(0x12, 114, size_t)` in linux/fs.h.
    const BLKGETSIZE64: libc::c_ulong = 0x8008_1272;
    let mut size = 0u64;
    // SAFETY: the ioctl writes one u64.
    let status = unsafe { libc::ioctl(file.as_raw_fd(), BLKGETSIZE64, &mut size) };
    if status == 0 { Ok(size) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fresh(name: &str) -> std::path::PathBuf {
        let path = std::env::temp_dir().join(format!("shoal-file-{name}-{}", std::process::id()));
        std::fs::write(&path, [0; 4096]).unwrap();
        path
    }

    #[test]
    fn open_when_free_waits_for_a_disk_to_be_released() {
        let path = fresh("let-go");
        let held = DiskFile::open(&path).unwrap();
        assert!(is_busy(&DiskFile::open(&path).unwrap_err()));
        let waiting = {
            let path = path.clone();
            thread::spawn(move || DiskFile::open_when_free(&path).map(|_| ()))
        };
        #[allow(clippy::disallowed_methods, reason = "the other thread must find it busy")]
        thread::sleep(RELEASE_POLL_INTERVAL * 4);
        drop(held);
        waiting.join().unwrap().unwrap();
        std::fs::remove_file(path).unwrap();
    }

    #[test]
    fn a_disk_that_stays_locked_is_refused() {
        let path = fresh("held");
        let _held = DiskFile::open(&path).unwrap();
        assert!(is_busy(&DiskFile::open_when_free(&path).unwrap_err()));
        std::fs::remove_file(path).unwrap();
    }
}
