//! Control commands. They block: START_DEV, for one, returns only after the queue threads have
//! served its partition scan. So they belong on a control thread, never on one that serves a queue.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use io_uring::squeue::Entry128;
use io_uring::types::{Fd, SubmitArgs, Timespec};
use io_uring::{IoUring, cqueue, opcode};

use crate::device_info::{DeviceInfo, Features};
use crate::device_spec::DeviceSpec;
use crate::limit;
use libublk_rs_sys::{self as sys, ublk_params, ublksrv_ctrl_cmd, ublksrv_ctrl_dev_info};

mod error;
pub use error::ControlError;

pub const CONTROL_PATH: &str = "/dev/ublk-control";
/// How long a command may take before it is given up, the hang of a broken driver.
pub const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

pub struct Control {
    file: File,
    timeout: Duration,
}

impl Control {
    pub fn open(path: &Path, timeout: Duration) -> Result<Self, ControlError> {
        let file = File::options().read(true).write(true).open(path);
        Ok(Self { file: file.map_err(ControlError::NoDriver)?, timeout })
    }

    pub fn features(&self) -> Result<Features, ControlError> {
        let features = self.ask("GET_FEATURES", sys::UBLK_U_CMD_GET_FEATURES, u32::MAX, 0u64)?;
        Ok(Features(features))
    }

    /// Makes /dev/ublkcN with its parameters set. The driver drops flags that it does not know
    /// without a word: what it returns is compared, and the device is unmade if something lacks.
    pub fn add(&self, spec: &DeviceSpec) -> Result<DeviceInfo, ControlError> {
        spec.check()?;
        let add = || self.ask("ADD_DEV", sys::UBLK_U_CMD_ADD_DEV, u32::MAX, spec.info());
        let raw = add().or_else(|error| match error.errno() {
            Some(libc::EACCES) => limit::raise(Path::new(limit::PATH), error).and_then(|()| add()),
            _ => Err(error),
        })?;
        let info = DeviceInfo::from(&raw);
        let lacking = info.features.missing(spec.features());
        let result = if lacking.is_empty() {
            self.set_params(info.device, spec.params())
        } else {
            Err(ControlError::MissingFeatures(lacking))
        };
        if let Err(error) = result {
            self.delete(info.device)?;
            return Err(error);
        }
        Ok(info)
    }

    pub fn info(&self, device: u32) -> Result<DeviceInfo, ControlError> {
        let raw = ublksrv_ctrl_dev_info::default();
        let raw = self.ask("GET_DEV_INFO", sys::UBLK_U_CMD_GET_DEV_INFO, device, raw)?;
        Ok(DeviceInfo::from(&raw))
    }

    /// Makes /dev/ublkbN. Returns when all tags of all queues are fetched and the partition
    /// table has been read through them.
    pub fn start(&self, device: u32) -> Result<(), ControlError> {
        self.tell("START_DEV", sys::UBLK_U_CMD_START_DEV, device, u64::from(std::process::id()))
    }

    /// Removes /dev/ublkbN, mounted or not: take a `Claim` first. With a live server it waits
    /// for the requests in flight; without one it fails them.
    pub fn stop(&self, device: u32) -> Result<(), ControlError> {
        self.tell("STOP_DEV", sys::UBLK_U_CMD_STOP_DEV, device, 0)
    }

    /// Like `stop`, but refused as busy while anybody has the device open. Needs
    /// `Features::SAFE_STOP`.
    pub fn try_stop(&self, device: u32) -> Result<(), ControlError> {
        self.tell("TRY_STOP_DEV", sys::UBLK_U_CMD_TRY_STOP_DEV, device, 0)
    }

    /// Removes /dev/ublkcN and waits until nobody has it or the block device open or mapped.
    pub fn delete(&self, device: u32) -> Result<(), ControlError> {
        self.tell("DEL_DEV", sys::UBLK_U_CMD_DEL_DEV, device, 0)
    }

    /// Like `delete`, but the last holder frees the number, and nobody waits for him.
    pub fn delete_async(&self, device: u32) -> Result<(), ControlError> {
        self.tell("DEL_DEV_ASYNC", sys::UBLK_U_CMD_DEL_DEV_ASYNC, device, 0)
    }

    pub(crate) fn start_recovery(&self, device: u32) -> Result<(), ControlError> {
        self.tell("START_USER_RECOVERY", sys::UBLK_U_CMD_START_USER_RECOVERY, device, 0)
    }

    /// Lets the waiting I/O through. Like `start`, needs all tags fetched.
    pub fn end_recovery(&self, device: u32) -> Result<(), ControlError> {
        let process = u64::from(std::process::id());
        self.tell("END_USER_RECOVERY", sys::UBLK_U_CMD_END_USER_RECOVERY, device, process)
    }

    fn set_params(&self, device: u32, params: ublk_params) -> Result<(), ControlError> {
        self.ask("SET_PARAMS", sys::UBLK_U_CMD_SET_PARAMS, device, params).map(drop)
    }

    fn tell(
        &self,
        name: &'static str,
        op: u32,
        device: u32,
        data: u64,
    ) -> Result<(), ControlError> {
        let command = ublksrv_ctrl_cmd {
            dev_id: device,
            queue_id: u16::MAX,
            data: [data],
            ..Default::default()
        };
        match self.run(op, command).map_err(ControlError::Ring)? {
            Some(result) => check_result(name, device, result),
            None => Err(ControlError::TimedOut { command: name, device }),
        }
    }

    /// A command with a buffer that the kernel reads and writes.
    fn ask<T: Copy>(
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
        let result = self.run(op, command).map_err(ControlError::Ring)?;
        let Some(result) = result else {
            // The kernel may yet write to the buffer: it is given up with the command.
            return Err(ControlError::TimedOut { command: name, device });
        };
        // SAFETY: the command is complete, so the kernel is done with the box made above.
        let value = unsafe { *Box::from_raw(buffer) };
        check_result(name, device, result).map(|()| value)
    }

    /// Runs one command on a ring of its own; none: it took longer than we wait.
    fn run(&self, op: u32, command: ublksrv_ctrl_cmd) -> io::Result<Option<i32>> {
        let mut ring: IoUring<Entry128, cqueue::Entry> = IoUring::builder().build(1)?;
        let mut payload = [0u8; 80];
        payload[..size_of::<ublksrv_ctrl_cmd>()].copy_from_slice(command_bytes(&command));
        let entry = opcode::UringCmd80::new(Fd(self.file.as_raw_fd()), op).cmd(payload).build();
        // SAFETY: the entry names no memory but `command.buffer`, which `ask` keeps for as long
        // as the command may run.
        unsafe { ring.submission().push(&entry) }.expect("an empty ring takes one entry");
        let timeout = Timespec::from(self.timeout);
        let arguments = SubmitArgs::new().timespec(&timeout);
        loop {
            let entered = ring.submitter().submit_with_args(1, &arguments);
            if let Some(completion) = ring.completion().next() {
                return Ok(Some(completion.result()));
            }
            match entered {
                Err(error) if error.raw_os_error() == Some(libc::ETIME) => return Ok(None),
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
        }
    }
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
    fn no_driver_is_said_as_such() {
        let error = Control::open(Path::new("/dev/no-ublk-here"), TIMEOUT_DEFAULT).err().unwrap();
        assert!(error.to_string().contains("modprobe ublk_drv"), "{error}");
    }

    #[test]
    fn errnos_are_judged() {
        assert!(check_result("STOP_DEV", 3, 0).is_ok());
        assert!(check_result("STOP_DEV", 3, -libc::EBUSY).unwrap_err().is_busy());
        assert!(check_result("STOP_DEV", 3, -libc::ENODEV).unwrap_err().is_gone());
    }
}
