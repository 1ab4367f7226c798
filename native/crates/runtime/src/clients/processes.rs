//! Identifies the process behind a Unix socket, through `/proc` (proc_pid_stat(5)).

use std::os::fd::{AsRawFd, BorrowedFd};
use std::{fs, io};

use super::Process;
use crate::process::peer_credentials;

/// The positions of `state`, `ppid`, `flags`, `num_threads` and `starttime` among the fields that follow the
/// command's name.
const STATE_FIELD: usize = 0;
const PARENT_FIELD: usize = 1;
const FLAGS_FIELD: usize = 6;
const THREADS_FIELD: usize = 17;
const START_FIELD: usize = 19;
/// `PF_FORKNOEXEC` of include/linux/sched.h.
const FORKED_WITHOUT_EXEC: u32 = 0x40;

/// Returns the process that has connected `socket`. `None` means that it is outside this process's PID
/// namespace. One that has exited, and may have handed the connection on, has the start time 0.
///
/// # Errors
/// If that cannot be determined at the moment, for example without a free descriptor.
pub fn behind(socket: BorrowedFd) -> io::Result<Option<Process>> {
    match u32::try_from(peer_credentials(socket.as_raw_fd())?.pid) {
        Ok(0) | Err(_) => Ok(None),
        Ok(pid) => Ok(with_id(pid)?.or(Some(Process { pid, start_ticks: 0 }))),
    }
}

/// Returns whether a process is known to have exited.
pub fn has_exited(process: Process) -> bool {
    with_id(process.pid).is_ok_and(|found| found != Some(process))
}

/// Returns the parent of a process that was forked and has not executed another program since.
pub fn forked_from(process: Process) -> Option<Process> {
    let stat = fs::read(format!("/proc/{}/stat", process.pid)).ok()?;
    let text = String::from_utf8_lossy(&stat);
    let number = |index| field_of(&text, index)?.parse::<u32>().ok();
    let is_same = field_of(&text, START_FIELD)?.parse() == Ok(process.start_ticks);
    if !is_same || number(FLAGS_FIELD)? & FORKED_WITHOUT_EXEC == 0 {
        return None;
    }
    with_id(number(PARENT_FIELD)?).ok()?
}

/// Returns whether both directions of a socket are closed, as those of a Unix socket are once its other
/// end is.
pub fn has_hung_up(socket: BorrowedFd) -> bool {
    let mut polled = libc::pollfd { fd: socket.as_raw_fd(), events: 0, revents: 0 };
    // SAFETY: the pointer refers to exactly one `pollfd`.
    unsafe { libc::poll(&raw mut polled, 1, 0) > 0 }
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
    let text = String::from_utf8_lossy(&stat);
    let field = |index| field_of(&text, index);
    // Such a process has exited, and only its parent has yet to notice.
    if field(STATE_FIELD) == Some("Z") && field(THREADS_FIELD) == Some("1") {
        return Ok(None);
    }
    let start_ticks = field(START_FIELD).and_then(|field| field.parse().ok());
    Ok(Some(Process { pid, start_ticks: start_ticks.ok_or(io::ErrorKind::InvalidData)? }))
}

fn field_of(stat: &str, index: usize) -> Option<&str> {
    // The name may contain any bytes, including blanks and parentheses.
    stat.rsplit_once(") ")?.1.split(' ').nth(index)
}
