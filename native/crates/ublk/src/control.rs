//! The control commands on `/dev/ublk-control`, which create, start, stop, recover and delete
//! devices (docs/internals/formats/ublk.md).
//!
//! The commands block, and some wait for requests to be served. Call them from a control thread,
//! never from a thread that serves a queue.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use io_uring::squeue::Entry128;
use io_uring::types::{Fd, SubmitArgs, Timespec};
use io_uring::{IoUring, opcode};

use crate::abi::SECTOR_BYTES;
use crate::device_info::{DeviceInfo, Features};
use crate::device_spec::DeviceSpec;
use crate::extensions::Extensions;
use crate::{limit, list};
use libublk_rs_sys::{self as sys, ublk_params, ublksrv_ctrl_cmd, ublksrv_ctrl_dev_info};

mod error;
pub use error::ControlError;

/// The driver's control device.
pub const CONTROL_PATH: &str = "/dev/ublk-control";
/// The default timeout of a command. Only a hung driver or server reaches it.
pub const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
/// How often a command that need not complete checks whether it has had its effect.
const EFFECT_POLL: Duration = Duration::from_millis(20);

/// A handle to the driver's control device.
///
/// Every command can fail with [`ControlError::Refused`], [`ControlError::TimedOut`] or
/// [`ControlError::Ring`]. A `device` argument is the number N of `/dev/ublkbN`.
pub struct Control {
    file: File,
    timeout: Duration,
    extensions: Extensions,
    new_ring: fn() -> io::Result<IoUring<Entry128>>,
}

impl Control {
    /// Opens the control device at `path`. `timeout` applies to each command.
    ///
    /// # Errors
    /// [`ControlError::NoDriver`] if the device cannot be opened.
    pub fn open(path: &Path, timeout: Duration) -> Result<Self, ControlError> {
        let file = File::options().read(true).write(true).open(path);
        let new_ring = || IoUring::builder().build(1);
        let extensions = Extensions::from_environment();
        Ok(Self { file: file.map_err(ControlError::NoDriver)?, timeout, extensions, new_ring })
    }

    /// Makes `new_ring` supply the ring of each command, for a process that may not create one.
    pub fn with_rings(self, new_ring: fn() -> io::Result<IoUring<Entry128>>) -> Self {
        Self { new_ring, ..self }
    }

    /// Returns the features that the driver supports (GET_FEATURES).
    pub fn features(&self) -> Result<Features, ControlError> {
        let features =
            self.call_with_buffer("GET_FEATURES", sys::UBLK_U_CMD_GET_FEATURES, u32::MAX, 0u64)?;
        Ok(self.extensions.filter(Features(features)))
    }

    /// Creates `/dev/ublkcN` and sets its parameters (ADD_DEV, SET_PARAMS). If the driver's device
    /// limit is reached, the limit is doubled and the command retried.
    ///
    /// # Errors
    /// - [`ControlError::Spec`] if `spec` is invalid.
    /// - [`ControlError::Full`] if the device limit cannot be raised.
    /// - [`ControlError::MissingFeatures`] if the driver dropped a requested flag, which it does
    ///   silently for unknown ones. The device is deleted again.
    pub fn add(&self, spec: &DeviceSpec) -> Result<DeviceInfo, ControlError> {
        spec.check()?;
        let mut wanted = spec.info();
        wanted.flags = self.extensions.filter(Features(wanted.flags)).0;
        let add = || self.call_with_buffer("ADD_DEV", sys::UBLK_U_CMD_ADD_DEV, u32::MAX, wanted);
        let raw = add().or_else(|error| match error.errno() {
            Some(libc::EACCES) => limit::raise(Path::new(limit::PATH), error).and_then(|()| add()),
            _ => Err(error),
        })?;
        let info = DeviceInfo::from(&raw);
        let missing = info.features.missing(Features::REQUIRED);
        let result = if missing.is_empty() {
            self.set_params(info.device, spec.params())
        } else {
            Err(ControlError::MissingFeatures(missing))
        };
        if let Err(error) = result {
            self.delete(info.device)?;
            return Err(error);
        }
        Ok(info)
    }

    /// Returns the state of a device (GET_DEV_INFO).
    pub fn info(&self, device: u32) -> Result<DeviceInfo, ControlError> {
        let raw = ublksrv_ctrl_dev_info::default();
        let raw =
            self.call_with_buffer("GET_DEV_INFO", sys::UBLK_U_CMD_GET_DEV_INFO, device, raw)?;
        Ok(DeviceInfo::from(&raw))
    }

    /// Creates `/dev/ublkbN` (START_DEV). It returns once all tags of all queues have been fetched
    /// and the kernel's partition scan, if any, has been served.
    pub fn start(&self, device: u32) -> Result<(), ControlError> {
        self.call("START_DEV", sys::UBLK_U_CMD_START_DEV, device, u64::from(std::process::id()))
    }

    /// Removes `/dev/ublkbN` even if it is mounted (STOP_DEV), so take a [`Claim`](crate::Claim)
    /// first. It waits for the requests in flight if the server is alive, and fails them otherwise.
    pub fn stop(&self, device: u32) -> Result<(), ControlError> {
        self.call("STOP_DEV", sys::UBLK_U_CMD_STOP_DEV, device, 0)
    }

    /// Stops a device, but fails with EBUSY while it is open (TRY_STOP_DEV). It requires
    /// [`Features::SAFE_STOP`].
    pub fn try_stop(&self, device: u32) -> Result<(), ControlError> {
        self.call("TRY_STOP_DEV", sys::UBLK_U_CMD_TRY_STOP_DEV, device, 0)
    }

    /// Changes the capacity of a device that has [`Features::UPDATE_SIZE`] (UPDATE_SIZE). The caller
    /// must ensure that the device has been started and is not stopped meanwhile.
    pub fn update_size(&self, device: u32, size_bytes: u64) -> Result<(), ControlError> {
        self.call("UPDATE_SIZE", sys::UBLK_U_CMD_UPDATE_SIZE, device, size_bytes / SECTOR_BYTES)
    }

    /// Removes `/dev/ublkcN`, and waits until neither it nor the block device is open or mapped
    /// (DEL_DEV).
    pub fn delete(&self, device: u32) -> Result<(), ControlError> {
        self.call("DEL_DEV", sys::UBLK_U_CMD_DEL_DEV, device, 0)
    }

    /// Deletes a device without waiting for that (DEL_DEV_ASYNC). The device number is freed when
    /// the last holder closes the device.
    pub fn delete_async(&self, device: u32) -> Result<(), ControlError> {
        match self.call("DEL_DEV_ASYNC", sys::UBLK_U_CMD_DEL_DEV_ASYNC, device, 0) {
            Err(error) if error.is_unknown_command() => self.delete_without_waiting(device),
            result => result,
        }
    }

    /// Does what DEL_DEV_ASYNC does, on a driver that lacks it. DEL_DEV first removes the device, and then
    /// waits for its holders without any lock. Closing the command's ring interrupts that wait.
    fn delete_without_waiting(&self, device: u32) -> Result<(), ControlError> {
        let entry = Path::new(list::CLASS_DIR).join(format!("ublkc{device}"));
        let is_removed = || !entry.exists();
        let command = plain_command(device, 0);
        let outcome = self.run(sys::UBLK_U_CMD_DEL_DEV, command, Some(&is_removed));
        match outcome.map_err(ControlError::Ring)? {
            Some(result) => check_result("DEL_DEV", device, result),
            None => Err(ControlError::TimedOut { command: "DEL_DEV", device }),
        }
    }

    pub(crate) fn start_recovery(&self, device: u32) -> Result<(), ControlError> {
        self.call("START_USER_RECOVERY", sys::UBLK_U_CMD_START_USER_RECOVERY, device, 0)
    }

    /// Resumes the I/O of a recovered device (END_USER_RECOVERY). All tags must have been fetched.
    pub fn end_recovery(&self, device: u32) -> Result<(), ControlError> {
        let process = u64::from(std::process::id());
        self.call("END_USER_RECOVERY", sys::UBLK_U_CMD_END_USER_RECOVERY, device, process)
    }

    fn set_params(&self, device: u32, params: ublk_params) -> Result<(), ControlError> {
        self.call_with_buffer("SET_PARAMS", sys::UBLK_U_CMD_SET_PARAMS, device, params).map(drop)
    }

    /// Runs a command that has no buffer.
    fn call(
        &self,
        name: &'static str,
        op: u32,
        device: u32,
        data: u64,
    ) -> Result<(), ControlError> {
        match self.run(op, plain_command(device, data), None).map_err(ControlError::Ring)? {
            Some(result) => check_result(name, device, result),
            None => Err(ControlError::TimedOut { command: name, device }),
        }
    }

    /// Runs a command with a buffer that holds `value`, and returns what the kernel left in it.
    fn call_with_buffer<T: Copy>(
        &self,
        name: &'static str,
        op: u32,
        device: u32,
        value: T,
    ) -> Result<T, ControlError> {
        let buffer = Box::into_raw(Box::new(value));
        let command = ublksrv_ctrl_cmd {
            dev_id: device,
            queue_id: u16::MAX,
            len: size_of::<T>() as u16,
            addr: buffer as u64,
            ..Default::default()
        };
        let result = self.run(op, command, None).map_err(ControlError::Ring)?;
        let Some(result) = result else {
            // The kernel may still write to the buffer, so it is leaked.
            return Err(ControlError::TimedOut { command: name, device });
        };
        // SAFETY: the command has completed, so the kernel no longer uses the box allocated above.
        let value = unsafe { *Box::from_raw(buffer) };
        check_result(name, device, result).map(|()| value)
    }

    /// Runs one command on its own ring and returns its result, or `None` on timeout. A command
    /// without a buffer also counts as successful once `has_effect` holds.
    fn run(
        &self,
        op: u32,
        command: ublksrv_ctrl_cmd,
        has_effect: Option<&dyn Fn() -> bool>,
    ) -> io::Result<Option<i32>> {
        if self.extensions.hides(op) {
            return Ok(Some(-error::ENOTSUPP));
        }
        let mut ring = (self.new_ring)()?;
        let mut payload = [0u8; 80];
        payload[..size_of::<ublksrv_ctrl_cmd>()].copy_from_slice(command_bytes(&command));
        let entry = opcode::UringCmd80::new(Fd(self.file.as_raw_fd()), op).cmd(payload).build();
        // SAFETY: the entry refers only to `command.addr`, which `call_with_buffer` keeps allocated
        // for as long as the command may run.
        unsafe { ring.submission().push(&entry) }.expect("an empty ring takes one entry");
        let step = if has_effect.is_some() { EFFECT_POLL } else { self.timeout };
        let mut waited = Duration::ZERO;
        let timeout = Timespec::from(step);
        let arguments = SubmitArgs::new().timespec(&timeout);
        loop {
            let entered = ring.submitter().submit_with_args(1, &arguments);
            if let Some(completion) = ring.completion().next() {
                return Ok(Some(completion.result()));
            }
            match entered {
                Err(error) if error.raw_os_error() == Some(libc::ETIME) => waited += step,
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
            if has_effect.is_some_and(|holds| holds()) {
                return Ok(Some(0));
            }
            if waited >= self.timeout {
                return Ok(None);
            }
        }
    }
}

fn plain_command(device: u32, data: u64) -> ublksrv_ctrl_cmd {
    ublksrv_ctrl_cmd { dev_id: device, queue_id: u16::MAX, data: [data], ..Default::default() }
}

fn command_bytes(command: &ublksrv_ctrl_cmd) -> &[u8] {
    // SAFETY: the structure has no padding (its fields fill its 32 bytes) and outlives the slice.
    unsafe {
        std::slice::from_raw_parts(
            (command as *const ublksrv_ctrl_cmd).cast(),
            size_of::<ublksrv_ctrl_cmd>(),
        )
    }
}

fn check_result(command: &'static str, device: u32, result: i32) -> Result<(), ControlError> {
    if result >= 0 {
        return Ok(());
    }
    Err(ControlError::Refused { command, device, errno: -result })
}

const _: () = assert!(size_of::<ublksrv_ctrl_cmd>() <= 80);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_driver_suggests_modprobe() {
        let error = Control::open(Path::new("/dev/no-ublk-here"), TIMEOUT_DEFAULT).err().unwrap();
        assert!(error.to_string().contains("modprobe ublk_drv"), "{error}");
    }

    #[test]
    fn errnos_are_classified() {
        assert!(check_result("STOP_DEV", 3, 0).is_ok());
        assert!(check_result("STOP_DEV", 3, -libc::EBUSY).unwrap_err().is_busy());
        assert!(check_result("STOP_DEV", 3, -libc::ENODEV).unwrap_err().is_gone());
    }
}
