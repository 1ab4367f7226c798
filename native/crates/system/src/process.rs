//! Process-level system calls: starting and ending the data process, locking a peer's directory,
//! and notifying the service manager. The control process calls most of them through the Node-API
//! binding.

use std::fs::{File, OpenOptions, Permissions};
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use crate::os::capabilities::{self, Capability};
use crate::os::error::cannot;

/// The prctl(2) option that marks a process as an I/O flusher. Its memory allocations then never
/// wait for write-back, which could be write-back to its own devices.
const PR_SET_IO_FLUSHER: libc::c_int = 57;
/// The adjustment of the OOM score, which makes the process a very unlikely victim without
/// exempting it.
const OOM_SCORE_ADJUST: &[u8] = b"-900";
/// The mode of the log and the lock file.
const FILE_MODE: u32 = 0o600;
/// The umask of the data process. Only the owner may access the files that it creates.
const UMASK: libc::mode_t = 0o077;

/// The name of the child that shares the descriptors of the data process, in order to close them when it ends.
pub const CLEANUP_NAME: &std::ffi::CStr = c"shoal-cleanup";

/// Starts the data process in a new session and returns its PID. `env` is its whole environment,
/// and its output is appended to `log_path`.
///
/// The I/O flusher flag is set before `exec`, so every thread inherits it. Settings that need
/// privileges are skipped without them. An unprivileged peer serves NBD but no block devices.
///
/// # Errors
/// If `argv` is empty, the log cannot be opened, or the program cannot be started.
pub fn spawn_data(argv: &[String], env: &[(String, String)], log_path: &str) -> io::Result<u32> {
    let (program, arguments) =
        argv.split_first().ok_or_else(|| io::Error::other("the command line is empty"))?;
    let log = OpenOptions::new().create(true).append(true).mode(FILE_MODE).open(log_path);
    let log = log.or_else(discard_log_if_unwritable).map_err(cannot("open", log_path))?;
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env_clear()
        .envs(env.iter().map(|(key, value)| (key, value)))
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log);
    // SAFETY: only async-signal-safe calls between fork and exec.
    unsafe { command.pre_exec(prepare_child) };
    let mut child = command.spawn().map_err(cannot("execute", program))?;
    let pid = child.id();
    // A dedicated thread reaps the child, because a zombie would appear to be alive.
    std::thread::Builder::new().name("reap-data".into()).spawn(move || child.wait())?;
    Ok(pid)
}

/// Discards the log if its file system is full or read-only, so that the peer still starts.
fn discard_log_if_unwritable(error: io::Error) -> io::Result<File> {
    use io::ErrorKind::{QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    match error.kind() {
        StorageFull | QuotaExceeded | ReadOnlyFilesystem => {
            File::options().write(true).open("/dev/null")
        }
        _ => Err(error),
    }
}

fn prepare_child() -> io::Result<()> {
    // SAFETY: plain system calls without pointers to memory that could move.
    unsafe {
        libc::setsid();
        libc::umask(UMASK);
        libc::prctl(PR_SET_IO_FLUSHER, 1, 0, 0, 0);
        // The allocator of `shoal-data` enables huge pages for its large buffers.
        libc::prctl(libc::PR_SET_THP_DISABLE, 1_u64, 0_u64, 0_u64, 0_u64);
        let path = c"/proc/self/oom_score_adj";
        let fd = libc::open(path.as_ptr(), libc::O_WRONLY | libc::O_CLOEXEC);
        if fd >= 0 {
            libc::write(fd, OOM_SCORE_ADJUST.as_ptr().cast(), OOM_SCORE_ADJUST.len());
            libc::close(fd);
        }
    }
    Ok(())
}

/// Keeps a descriptor of this process's mount namespace open until the process ends.
///
/// The last process that leaves a namespace unmounts its file systems, and the kernel would do that before it
/// releases the process's files. A file system on a volume would then wait for a device that cannot be recovered
/// until those files are released. With the descriptor, the unmount comes after them.
pub fn hold_mount_namespace() {
    match File::open("/proc/self/ns/mnt") {
        Ok(namespace) => std::mem::forget(namespace),
        Err(error) => tracing::warn!(%error, "failed to open the mount namespace"),
    }
}

/// Returns whether `pid` is a data process that has not begun to exit.
pub fn is_data_process(pid: u32) -> bool {
    let read = |name| std::fs::read(format!("/proc/{pid}/{name}")).unwrap_or_default();
    read("comm") == b"shoal-data\n" && !read("cmdline").is_empty()
}

/// Drops `CAP_SYS_ADMIN` from the calling thread only.
///
/// The kernel does not read the partition table in START_DEV if the ublk server lacks that
/// capability. Otherwise it would read the table through this process, blocking one of its threads.
/// If the process exited at that moment, the thread would wait forever, and the process would never
/// release its disks and locks.
///
/// # Errors
/// If capget(2) or capset(2) fails.
pub fn drop_admin() -> io::Result<()> {
    capabilities::set_effective(Capability::SysAdmin, false)
}

/// Runs `step` with `CAP_SYS_ADMIN`, if the process may have it, and then drops the capability.
///
/// # Panics
/// If the capability cannot be dropped.
pub fn with_admin<T>(step: impl FnOnce() -> T) -> T {
    if let Err(error) = capabilities::set_effective(Capability::SysAdmin, true) {
        tracing::warn!(%error, "failed to raise CAP_SYS_ADMIN");
    }
    let result = step();
    drop_admin().expect("dropping a capability cannot fail");
    result
}

/// Ends the process after an orderly shutdown, when all data has been written. It skips the exit
/// handlers, because library destructors would abort while other threads still use their objects.
pub fn exit_immediately(code: i32) -> ! {
    // SAFETY: ends the process; nothing of it is used afterwards.
    unsafe { libc::_exit(code) }
}

/// Returns the free memory of the C library's heap to the kernel. By itself, it returns only the end.
pub fn trim_heap() {
    // SAFETY: malloc_trim takes no pointers, and locks each arena.
    unsafe { libc::malloc_trim(0) };
}

/// Sends `state`, such as `READY=1`, to the service manager. `socket` is the value of
/// `NOTIFY_SOCKET`, where a leading `@` selects the abstract namespace. See sd_notify(3).
///
/// # Errors
/// If the address is invalid or the message cannot be sent.
pub fn notify(socket: &str, state: &str) -> io::Result<()> {
    let address = match socket.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address)?;
    Ok(())
}

/// The process at the other end of a Unix socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerCredentials {
    /// The process ID.
    pub pid: i32,
    /// The effective user ID.
    pub uid: u32,
    /// The effective group ID.
    pub gid: u32,
}

/// Returns `SO_PEERCRED` of a connected Unix socket.
///
/// # Errors
/// If `fd` is not a socket.
pub fn peer_credentials(fd: RawFd) -> io::Result<PeerCredentials> {
    let mut credentials = libc::ucred { pid: 0, uid: 0, gid: 0 };
    let mut length = size_of::<libc::ucred>() as libc::socklen_t;
    // SAFETY: the pointer and the length describe `credentials`.
    let status = unsafe {
        libc::getsockopt(
            fd,
            libc::SOL_SOCKET,
            libc::SO_PEERCRED,
            (&raw mut credentials).cast(),
            &mut length,
        )
    };
    if status != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(PeerCredentials { pid: credentials.pid, uid: credentials.uid, gid: credentials.gid })
}

/// Locks a peer's directory until the returned file is dropped, so that two data processes never
/// open the same stores. Returns `None` if another process holds the lock.
///
/// # Errors
/// If the lock file cannot be opened or locked.
pub fn lock_directory(dir: &std::path::Path) -> io::Result<Option<File>> {
    let file =
        OpenOptions::new().create(true).truncate(false).write(true).open(dir.join("data.lock"))?;
    // Any user who can read the file could lock it and keep the peer from starting.
    file.set_permissions(Permissions::from_mode(FILE_MODE))?;
    Ok(lock_file(file.as_raw_fd())?.then_some(file))
}

/// Locks an open file until it is closed or the process ends. Returns `false` if another process
/// holds the lock.
///
/// # Errors
/// If flock(2) fails for another reason.
pub fn lock_file(fd: RawFd) -> io::Result<bool> {
    // SAFETY: flock takes no pointers.
    if unsafe { libc::flock(fd, libc::LOCK_EX | libc::LOCK_NB) } == 0 {
        return Ok(true);
    }
    let error = io::Error::last_os_error();
    if error.raw_os_error() == Some(libc::EWOULDBLOCK) { Ok(false) } else { Err(error) }
}

/// Takes a shared lock of fcntl(2) on an open file, until the file is closed. dpkg and rpm use that
/// kind of lock, which is independent of flock(2). Returns `false` if another process has an
/// exclusive lock.
///
/// # Errors
/// If `fd` is not open for reading, or the call fails for another reason.
pub fn lock_file_shared(fd: RawFd) -> io::Result<bool> {
    let whole_file = libc::flock {
        l_type: libc::F_RDLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    // A lock of F_SETLK would end as soon as this process closed any other descriptor of the file.
    // SAFETY: the pointer refers to a `flock`, which the call only reads.
    if unsafe { libc::fcntl(fd, libc::F_OFD_SETLK, &raw const whole_file) } == 0 {
        return Ok(true);
    }
    let error = io::Error::last_os_error();
    if error.raw_os_error() == Some(libc::EAGAIN) { Ok(false) } else { Err(error) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_service_manager_receives_the_state_verbatim() {
        let unique = format!("shoal-notify-{}", std::process::id());
        let path = std::env::temp_dir().join(&unique);
        let by_path = UnixDatagram::bind(&path).unwrap();
        let abstract_name = SocketAddr::from_abstract_name(&unique).unwrap();
        let by_name = UnixDatagram::bind_addr(&abstract_name).unwrap();
        notify(path.to_str().unwrap(), "READY=1").unwrap();
        notify(&format!("@{unique}"), "STOPPING=1\nSTATUS=done").unwrap();
        std::fs::remove_file(&path).unwrap();
        let mut bytes = [0; 64];
        let received = [by_path, by_name].map(|socket| {
            let length = socket.recv(&mut bytes).unwrap();
            String::from_utf8_lossy(&bytes[..length]).into_owned()
        });
        assert_eq!(received, ["READY=1", "STOPPING=1\nSTATUS=done"]);
    }
    #[test]
    fn the_directory_lock_is_exclusive_and_private() {
        let dir = std::env::temp_dir().join(format!("shoal-lock-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let path = dir.join("data.lock");
        std::fs::write(&path, b"").unwrap();
        std::fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        let held = lock_directory(&dir).unwrap();
        assert!(held.is_some());
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(lock_directory(&dir).unwrap().is_none());
        drop(held);
        assert!(lock_directory(&dir).unwrap().is_some());
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
