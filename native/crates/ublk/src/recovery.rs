//! Taking a device back whose server died. The steps, and why in this order, are drawn in
//! docs/internals/formats/ublk.md: begin → open → fetch all (one call) → map → END_USER_RECOVERY.

use crate::control::Control;
use crate::control::ControlError;
use crate::device_info::DeviceState;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RecoveryStart {
    /// The device waits for a server: open and fetch it.
    Started,
    /// The kernel is still burying the last server: ask again in a few milliseconds.
    Busy,
}

/// Asks the kernel to forget the dead server.
pub fn begin(control: &Control, device: u32) -> Result<RecoveryStart, ControlError> {
    match control.start_recovery(device) {
        Ok(()) => Ok(RecoveryStart::Started),
        Err(error) if error.is_busy() => Ok(RecoveryStart::Busy),
        // EINVAL with I/O waiting: a server that died between this step and its first fetch has
        // asked already, and there is nothing more to forget.
        Err(error) if error.errno() == Some(libc::EINVAL) => match control.info(device)?.state {
            DeviceState::Quiesced => Ok(RecoveryStart::Started),
            _ => Err(error),
        },
        Err(error) => Err(error),
    }
}
