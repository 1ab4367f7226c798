//! The server's open handle to `/dev/ublkcN`, which all queues of a device share. The driver allows
//! only one process to have it open.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::path::Path;

use crate::device_info::DeviceInfo;
use crate::device_spec::DeviceSpec;
use crate::request::Limits;

/// An open ublk character device, with the limits that its requests are checked against.
// Lanes read it while its queues' thread counts references, which must be in another cache line.
#[repr(align(64))]
pub struct Device {
    file: File,
    info: DeviceInfo,
    limits: Limits,
}

impl Device {
    /// Opens the character device of `info` in `dev_dir`, which is normally `/dev`. `spec` must be
    /// the one that the device was created with.
    ///
    /// # Errors
    /// The error of `open`.
    pub fn open(dev_dir: &Path, info: DeviceInfo, spec: &DeviceSpec) -> io::Result<Self> {
        let path = dev_dir.join(format!("ublkc{}", info.device));
        let file = File::options().read(true).write(true).open(path)?;
        let limits = Limits {
            size_bytes: spec.size_bytes,
            block_bytes: spec.logical_block_bytes,
            max_io_bytes: info.max_io_bytes,
            read_only: spec.read_only,
        };
        Ok(Self { file, info, limits })
    }

    /// Returns the information that the device was opened with.
    pub fn info(&self) -> &DeviceInfo {
        &self.info
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.limits
    }

    pub(crate) fn file(&self) -> &File {
        &self.file
    }
}

impl AsRawFd for Device {
    fn as_raw_fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }
}
