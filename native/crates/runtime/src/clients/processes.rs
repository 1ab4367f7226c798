//! Identifies the process behind a Unix socket, through `/proc` (proc_pid_stat(5)).

use std::os::fd::{AsRawFd, BorrowedFd};
use std::{fs, io};

use super::Process;
use crate::process::peer_credentials;

/// The positions of `state`, `num_threads` and `starttime` among the fields that follow the command's name.
const STATE_FIELD: usize = 0;
const THREADS_FIELD: usize = 17;
const START_FIELD: usize = 19;

/// Returns the process that has connected `socket`. `None` means that it has exited, or that it is
/// hidden, as it is outside this process's PID namespace.
///
/// # Errors
/// If that cannot be determined at the moment, for example without a free descriptor.
pub fn behind(socket: BorrowedFd) -> io::Result<Option<Process>> {
    match u32::try_from(peer_credentials(socket.as_raw_fd())?.pid) {
        Ok(0) | Err(_) => Ok(None),
        Ok(pid) => with_id(pid),
    }
}

/// Returns whether a process is known to have exited.
pub fn has_exited(process: Process) -> bool {
    with_id(process.pid).is_ok_and(|found| found != Some(process))
}

/// Returns the ID of the kernel's current boot, as 32 hexadecimal digits.
pub fn boot_id() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().replace('-', ""))
}

/// Returns the running process with this ID, if there is one.
pub fn with_id(pid: u32) -> io::Result<Option<Process>> {
    let is_absent = |error: &io::Error| {
        matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH | libc::EPERM))
    };
    let stat = match fs::read(format!("/proc/{pid}/stat")) {
        Ok(stat) => stat,
        Err(error) if is_absent(&error) => return Ok(None),
        Err(error) => return Err(error),
    };
    // The name may contain any bytes, including blanks and parentheses.
    let text = String::from_utf8_lossy(&stat);
    let field = |index| text.rsplit_once(") ").and_then(|(_, rest)| rest.split(' ').nth(index));
    // Such a process has exited, and only its parent has yet to notice.
    if field(STATE_FIELD) == Some("Z") && field(THREADS_FIELD) == Some("1") {
        return Ok(None);
    }
    let start_ticks = field(START_FIELD).and_then(|field| field.parse().ok());
    Ok(Some(Process { pid, start_ticks: start_ticks.ok_or(io::ErrorKind::InvalidData)? }))
}
