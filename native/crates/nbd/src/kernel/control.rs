//! Connects, reconfigures and disconnects devices of the kernel's nbd client, which requires
//! CAP_SYS_ADMIN. The calls block until the kernel replies, so they must not run on an I/O thread.

use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use crate::kernel::command::{self, BadCommand, Connect, DeviceStatus, FAMILY, Reconfigure};
use crate::kernel::message::{Content, messages};
use crate::kernel::socket::Socket;

/// A command to the kernel's nbd driver failed.
#[derive(Debug, thiserror::Error)]
pub enum KernelError {
    /// The kernel has no nbd driver, or its module is not loaded.
    #[error("the nbd kernel module is not loaded")]
    NoModule,
    /// The command was invalid and was not sent.
    #[error(transparent)]
    BadCommand(#[from] BadCommand),
    /// The kernel returned this errno, such as EPERM, EBUSY (the device is in use) or EINVAL
    /// (no such device, or another backend identifier).
    #[error("{}", io::Error::from_raw_os_error(*.0))]
    Refused(i32),
    /// The kernel's reply could not be decoded.
    #[error("malformed netlink reply")]
    Malformed,
    /// The netlink socket failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A netlink connection to the nbd driver. Every command can fail with a [`KernelError`].
pub struct NbdControl {
    socket: Socket,
    family: u16,
    sequence: u32,
}

impl NbdControl {
    /// Opens the socket and resolves the nbd family.
    ///
    /// # Errors
    /// [`KernelError::NoModule`] if the driver is not loaded.
    pub fn open() -> Result<Self, KernelError> {
        let mut control = Self { socket: Socket::open()?, family: 0, sequence: 0 };
        control.family = control.resolve(FAMILY)?.ok_or(KernelError::NoModule)?;
        Ok(control)
    }

    /// Starts a device and returns its index. The kernel may send requests before this returns.
    pub fn connect(&mut self, connect: &Connect) -> Result<u32, KernelError> {
        let sequence = self.next_sequence();
        let message = connect.encode(self.family, sequence)?;
        let mut index = None;
        self.call(sequence, &message, |kind, attributes| {
            if kind == command::CONNECT {
                index = command::connected_index(attributes);
            }
        })?;
        index.ok_or(KernelError::Malformed)
    }

    /// Replaces a device's socket or size. The kernel resends the requests that were in flight on
    /// the dead socket.
    pub fn reconfigure(&mut self, reconfigure: &Reconfigure) -> Result<(), KernelError> {
        let sequence = self.next_sequence();
        let message = reconfigure.encode(self.family, sequence)?;
        self.call(sequence, &message, |_, _| {})
    }

    /// Makes the device send a disconnect request. It succeeds also if the device is not connected.
    pub fn disconnect(&mut self, index: u32) -> Result<(), KernelError> {
        let sequence = self.next_sequence();
        let message = command::disconnect(self.family, sequence, index);
        self.call(sequence, &message, |_, _| {})
    }

    /// Returns all devices, whether connected or not.
    pub fn devices(&mut self) -> Result<Vec<DeviceStatus>, KernelError> {
        let sequence = self.next_sequence();
        let message = command::status(self.family, sequence, None);
        let mut devices = Vec::new();
        self.call(sequence, &message, |kind, attributes| {
            if kind == command::STATUS {
                devices.extend(command::devices(attributes));
            }
        })?;
        Ok(devices)
    }

    /// Sets how soon the requests that were in flight on a dead socket are resent on a new one. The
    /// default is 30 seconds.
    ///
    /// The kernel checks each request at this interval after sending it. A request that is merely
    /// slow is not affected.
    ///
    /// # Errors
    /// The error of writing the device's `io_timeout` in sysfs.
    pub fn set_retry_interval(&self, index: u32, interval: Duration) -> io::Result<()> {
        let path = format!("/sys/block/nbd{index}/queue/io_timeout");
        fs::write(path, interval.as_millis().to_string())
    }

    fn resolve(&mut self, name: &str) -> Result<Option<u16>, KernelError> {
        let sequence = self.next_sequence();
        let message = command::get_family(name, sequence);
        let mut id = None;
        let result = self.call(sequence, &message, |_, attributes| {
            id = id.or(command::family_id(attributes));
        });
        match result {
            Err(KernelError::Refused(libc::ENOENT)) => Ok(None),
            result => result.map(|()| id),
        }
    }

    fn next_sequence(&mut self) -> u32 {
        self.sequence = self.sequence.wrapping_add(1);
        self.sequence
    }

    /// Sends a command and passes each data message of the reply to `data`, until the
    /// acknowledgement.
    fn call(
        &mut self,
        sequence: u32,
        message: &[u8],
        mut data: impl FnMut(u8, crate::kernel::message::Attributes),
    ) -> Result<(), KernelError> {
        self.socket.send(message)?;
        loop {
            for message in messages(self.socket.receive()?) {
                let message = message.map_err(|_| KernelError::Malformed)?;
                if message.sequence != sequence {
                    // This is a late reply to an earlier call that failed.
                    continue;
                }
                match message.content().map_err(|_| KernelError::Malformed)? {
                    Content::Acknowledged(0) => return Ok(()),
                    Content::Acknowledged(errno) => return Err(KernelError::Refused(errno)),
                    Content::Data { command, attributes } => data(command, attributes),
                }
            }
        }
    }
}

/// Returns the path of the device with `index`.
pub fn device_path(index: u32) -> PathBuf {
    PathBuf::from(format!("/dev/nbd{index}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses the running kernel. The controller family exists regardless of the loaded modules.
    #[test]
    fn the_controller_resolves_families() {
        let socket = Socket::open().expect("generic netlink");
        let mut control = NbdControl { socket, family: 0, sequence: 0 };
        assert_eq!(control.resolve("nlctrl").unwrap(), Some(0x10));
        assert_eq!(control.resolve("no-such-family").unwrap(), None);
        assert_eq!(control.resolve("nlctrl").unwrap(), Some(0x10));
    }
}
