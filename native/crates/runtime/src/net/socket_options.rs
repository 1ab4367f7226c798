//! The TCP options that both ends set on a peer connection.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd};
use std::time::Duration;

/// Data that stays unacknowledged for this long closes the connection. Otherwise the retransmission
/// backoff would grow to two minutes, and leave a recovered network unused.
const UNACKNOWLEDGED_MAX_MS: libc::c_int = 5_000;
/// The idle time before the first keepalive probe, which detects a host that has lost power.
const KEEPALIVE_IDLE_S: libc::c_int = 5;
const KEEPALIVE_INTERVAL_S: libc::c_int = 2;
const KEEPALIVE_TRIES: libc::c_int = 3;
/// The amount of unsent data at which the kernel accepts no more, on a socket with
/// [`limit_unsent`].
const UNSENT_BYTES_MAX: libc::c_int = 128 << 10;
/// The options of Linux 6.15 that bound TCP's timers, from include/uapi/linux/tcp.h.
const TCP_RTO_MIN_US: libc::c_int = 45;
const TCP_DELACK_MAX_US: libc::c_int = 46;
/// The kernel rejects less than two timer ticks, which are 20 ms at the lowest tick rate.
const DELAYED_ACK_US_MAX: libc::c_int = 20_000;
/// The shortest retransmission timeout, instead of 200 ms. It must exceed the other side's delay.
const RETRANSMIT_US_MIN: libc::c_int = 30_000;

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

/// Lets TCP retransmit sooner, if the kernel can. Use it only if the other side does the same.
pub fn shorten_timers(socket: &TcpStream) {
    let tcp = |option, value| set(socket, libc::IPPROTO_TCP, option, value);
    let _unsupported = tcp(TCP_DELACK_MAX_US, DELAYED_ACK_US_MAX)
        .and_then(|()| tcp(TCP_RTO_MIN_US, RETRANSMIT_US_MIN));
}

/// Makes closing the socket discard its unsent data, and reset the connection.
pub fn discard_on_close(socket: BorrowedFd<'_>) {
    let linger = libc::linger { l_onoff: 1, l_linger: 0 };
    let value = (&raw const linger).cast();
    let length = size_of_val(&linger) as libc::socklen_t;
    // SAFETY: the kernel reads `length` bytes of `linger`. After a failure, the close is an orderly one.
    unsafe {
        libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_LINGER, value, length)
    };
}

/// Returns TCP's statistics of a socket. The fields that the kernel does not provide are zero.
pub fn tcp_info(socket: BorrowedFd<'_>) -> libc::tcp_info {
    let mut length = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: all fields are integers, and the kernel writes at most `length` bytes.
    unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        let value = (&raw mut info).cast();
        libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, value, &mut length);
        info
    }
}

/// Keeps a backlog out of the socket's buffer, where a light volume could not overtake it. This is for the
/// side that sends requests: on the other side it slows large reads down (docs/internals/performance.md).
///
/// # Errors
/// The error of `setsockopt`.
pub fn limit_unsent(socket: &TcpStream) -> io::Result<()> {
    set(socket, libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX)
}

/// Sets the TCP options for a client that may not reconnect. Such a client may stop reading for any
/// time, and its idle connection survives an outage of a minute.
///
/// # Errors
/// The error of `setsockopt`.
pub fn set_client_options(socket: &TcpStream) -> io::Result<()> {
    set_options(socket)?;
    set(socket, libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT, 0)?;
    set(socket, libc::IPPROTO_TCP, libc::TCP_KEEPCNT, 60 / KEEPALIVE_INTERVAL_S)
}

/// Opens a connection on which neither side sends packets of more than `mtu` bytes. The segment size
/// must be set before connecting, which the standard library does not allow. Blocks.
///
/// # Errors
/// The error of a system call; `EINPROGRESS` after `timeout`.
pub fn connect_with_mtu(to: SocketAddr, mtu: u16, timeout: Duration) -> io::Result<TcpStream> {
    let (family, header_bytes) =
        if to.is_ipv4() { (libc::AF_INET, 40) } else { (libc::AF_INET6, 60) };
    // SAFETY: the call takes no pointers.
    let fd = unsafe { libc::socket(family, libc::SOCK_STREAM | libc::SOCK_CLOEXEC, 0) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor is new, and has no other owner.
    let socket = unsafe { TcpStream::from_raw_fd(fd) };
    set(&socket, libc::IPPROTO_TCP, libc::TCP_MAXSEG, libc::c_int::from(mtu) - header_bytes)?;
    socket.set_write_timeout(Some(timeout))?;
    // The layouts of `sockaddr_in` and `sockaddr_in6`, from ip(7) and ipv6(7).
    let mut raw = [(family as u16).to_ne_bytes(), to.port().to_be_bytes()].concat();
    match to {
        SocketAddr::V4(to) => raw.extend([&to.ip().octets()[..], &[0; 8]].concat()),
        SocketAddr::V6(to) => {
            raw.extend([&[0; 4][..], &to.ip().octets(), &to.scope_id().to_ne_bytes()].concat());
        }
    }
    // SAFETY: the kernel copies `raw.len()` bytes, and needs no alignment.
    let status = unsafe { libc::connect(fd, raw.as_ptr().cast(), raw.len() as libc::socklen_t) };
    if status == 0 { Ok(socket) } else { Err(io::Error::last_os_error()) }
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

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_connection_with_a_limited_mtu_reaches_its_address() {
        // A machine may lack IPv6.
        for listener in ["127.0.0.1:0", "[::1]:0"].into_iter().flat_map(TcpListener::bind) {
            let to = listener.local_addr().unwrap();
            let socket = connect_with_mtu(to, 1280, Duration::from_secs(60)).unwrap();
            assert_eq!(socket.peer_addr().unwrap(), to);
        }
    }
}
