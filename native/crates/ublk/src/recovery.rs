//! The first step in recovering a device whose server has exited. The runtime then opens the
//! device, fetches all tags in one call, maps the descriptors and sends END_USER_RECOVERY.
//! docs/internals/formats/ublk.md explains the order.

use crate::control::Control;
use crate::control::ControlError;
use crate::device_info::DeviceState;

/// The outcome of [`begin`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RecoveryStart {
    /// The device is ready for a new server to open it and fetch its tags.
    Started,
    /// The kernel has not finished cleaning up after the previous server. Retry in a few milliseconds.
    Busy,
}

/// Asks the kernel to release the previous server's state (START_USER_RECOVERY). Idempotent.
///
/// # Errors
/// The [`ControlError`] of a command that fails, for example because the device is not quiesced.
pub fn begin(control: &Control, device: u32) -> Result<RecoveryStart, ControlError> {
    // The kernel may hold the device's lock for as long as the device is live. GET_DEV_INFO takes no lock,
    // whereas any other command would wait in a thread that cannot be killed.
    if control.info(device)?.state == DeviceState::Live {
        return Ok(RecoveryStart::Busy);
    }
    match control.start_recovery(device) {
        Ok(()) => Ok(RecoveryStart::Started),
        Err(error) if error.is_busy() => Ok(RecoveryStart::Busy),
        // EINVAL on a quiesced device means that an earlier server completed this step and died
        // before its first fetch (recovery rule 3).
        Err(error) if error.errno() == Some(libc::EINVAL) => match control.info(device)?.state {
            DeviceState::Quiesced => Ok(RecoveryStart::Started),
            _ => Err(error),
        },
        Err(error) => Err(error),
    }
}
