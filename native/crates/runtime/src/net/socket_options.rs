//! The TCP options that both ends set on a peer connection.

use std::io;
use std::net::TcpStream;
use std::os::fd::AsRawFd;

/// Data that stays unacknowledged for this long closes the connection. Otherwise the retransmission
/// backoff would grow to two minutes, and leave a recovered network unused.
const UNACKNOWLEDGED_MAX_MS: libc::c_int = 5_000;
/// The idle time before the first keepalive probe, which detects a host that has lost power.
const KEEPALIVE_IDLE_S: libc::c_int = 5;
const KEEPALIVE_INTERVAL_S: libc::c_int = 2;
const KEEPALIVE_TRIES: libc::c_int = 3;

/// Disables Nagle's algorithm, and enables the detection of a dead host.
///
/// # Errors
/// The error of `setsockopt`.
pub fn set_options(socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    set(socket, libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1)?;
    let tcp = |option, value| set(socket, libc::IPPROTO_TCP, option, value);
    tcp(libc::TCP_KEEPIDLE, KEEPALIVE_IDLE_S)?;
    tcp(libc::TCP_KEEPINTVL, KEEPALIVE_INTERVAL_S)?;
    tcp(libc::TCP_KEEPCNT, KEEPALIVE_TRIES)?;
    tcp(libc::TCP_USER_TIMEOUT, UNACKNOWLEDGED_MAX_MS)
}

fn set(
    socket: &TcpStream,
    level: libc::c_int,
    option: libc::c_int,
    value: libc::c_int,
) -> io::Result<()> {
    let length = size_of::<libc::c_int>() as libc::socklen_t;
    // SAFETY: the kernel reads `length` bytes of `value`.
    let status = unsafe {
        libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const value).cast(), length)
    };
    if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
