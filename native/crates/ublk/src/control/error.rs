//! The error type of the control commands.

use std::io;

use crate::device_info::Features;
use crate::device_spec::SpecError;
use crate::limit;

/// The errno of an unknown command in older drivers. It is internal to the kernel, so libc lacks it.
pub(super) const ENOTSUPP: i32 = 524;

/// A control command failed.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// `/dev/ublk-control` cannot be opened: the driver is not loaded, or access is denied.
    #[error("no ublk driver: {0}; try modprobe ublk_drv")]
    NoDriver(io::Error),
    /// The command's io_uring could not be created or entered.
    #[error("io_uring failed for a ublk command: {0}")]
    Ring(io::Error),
    /// The device specification is invalid.
    #[error(transparent)]
    Spec(#[from] SpecError),
    /// The driver lacks these features, so the device was not created.
    #[error("the kernel's ublk driver lacks features {:#x}", (.0).0)]
    MissingFeatures(Features),
    /// The driver returned an error.
    #[error("{command} of ublk device {device}: {}", io::Error::from_raw_os_error(*.errno))]
    Refused {
        /// The command's name, such as `STOP_DEV`.
        command: &'static str,
        /// The device number; `u32::MAX` if the command names no device.
        device: u32,
        /// The positive errno.
        errno: i32,
    },
    /// The driver's device limit is reached and cannot be raised.
    #[error(
        "the kernel's ublk driver allows no more than {limit} devices; raise the limit in {}, or, \
         if that file is read-only, add 'options ublk_drv ublks_max=1024' to \
         /etc/modprobe.d/ublk.conf and reboot",
        limit::PATH
    )]
    Full {
        /// The value of the module parameter `ublks_max`.
        limit: u32,
    },
    /// The command did not complete in time. It may still take effect.
    #[error("{command} of ublk device {device} timed out")]
    TimedOut {
        /// The command's name.
        command: &'static str,
        /// The device number.
        device: u32,
    },
}

impl ControlError {
    /// Returns whether the error is EBUSY: the device is in use, or the kernel is still cleaning up
    /// after its previous server. The caller may retry.
    pub fn is_busy(&self) -> bool {
        self.errno() == Some(libc::EBUSY)
    }

    /// Returns whether the error is ENODEV: the device does not exist.
    pub fn is_gone(&self) -> bool {
        self.errno() == Some(libc::ENODEV)
    }

    /// Returns whether the driver does not know the command.
    pub fn is_unknown_command(&self) -> bool {
        matches!(self.errno(), Some(ENOTSUPP | libc::EOPNOTSUPP))
    }

    /// Returns the errno, if the driver refused the command.
    pub fn errno(&self) -> Option<i32> {
        match self {
            Self::Refused { errno, .. } => Some(*errno),
            _ => None,
        }
    }
}
