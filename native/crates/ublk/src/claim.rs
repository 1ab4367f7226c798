//! Detects whether a block device is mounted before the runtime stops it. STOP_DEV does not check
//! this, and would remove the disk from under a mounted file system.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// An exclusive (`O_EXCL`) open of a block device, which prevents it from being mounted.
///
/// Drop it before DEL_DEV, which waits for all openers. It does not detect programs that open the
/// device without `O_EXCL`, such as emulators and loop devices.
pub struct Claim {
    _file: File,
}

impl Claim {
    /// Claims the device at `path`. Returns `None` if a file system, a device mapping or another
    /// program holds the device or one of its partitions exclusively.
    ///
    /// # Errors
    /// Any error of `open` other than EBUSY.
    pub fn take(path: &Path) -> io::Result<Option<Self>> {
        match File::options().read(true).custom_flags(libc::O_EXCL).open(path) {
            Ok(file) => Ok(Some(Self { _file: file })),
            Err(error) if error.raw_os_error() == Some(libc::EBUSY) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
