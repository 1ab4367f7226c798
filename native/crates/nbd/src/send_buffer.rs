//! Sizes the send buffer of a socket between a transfer and the data process. The server calls it for the
//! replies to reads, and [`Client`](crate::client::Client) for its writes.

use std::os::fd::{AsRawFd, BorrowedFd};

/// The send buffer for a transfer. The kernel limits it to `net.core.wmem_max`, and then doubles it.
const TRANSFER_BUFFER_BYTES: libc::c_int = 2 << 20;

/// Lets a Unix socket hold the data of several large requests. With the default of 208 KiB, the sender and
/// the receiver wake each other several times for each MiB. A TCP socket is left alone, because the kernel
/// would stop adjusting its buffer. A failure is ignored, because it only costs speed.
pub fn enlarge_send_buffer(socket: BorrowedFd<'_>) {
    if get(socket, libc::SO_DOMAIN) == Some(libc::AF_UNIX) {
        set(socket, libc::SO_SNDBUF, TRANSFER_BUFFER_BYTES);
    }
}

/// Returns an option of the level `SOL_SOCKET`, or `None` if the kernel does not provide it.
fn get(socket: BorrowedFd<'_>, option: libc::c_int) -> Option<libc::c_int> {
    let mut value: libc::c_int = 0;
    let mut length = size_of_val(&value) as libc::socklen_t;
    let address = (&raw mut value).cast();
    // SAFETY: the kernel writes at most `length` bytes to `value`.
    let status = unsafe {
        libc::getsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, option, address, &mut length)
    };
    (status == 0).then_some(value)
}

/// Sets an option of the level `SOL_SOCKET`, if the kernel permits it.
fn set(socket: BorrowedFd<'_>, option: libc::c_int, value: libc::c_int) {
    let length = size_of_val(&value) as libc::socklen_t;
    let address = (&raw const value).cast();
    // SAFETY: the kernel reads `length` bytes from `value`.
    unsafe { libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, option, address, length) };
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::os::fd::AsFd;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn only_a_unix_socket_gets_the_larger_send_buffer() {
        let changes = |socket: BorrowedFd<'_>| {
            set(socket, libc::SO_SNDBUF, 4096);
            let before = get(socket, libc::SO_SNDBUF).unwrap();
            enlarge_send_buffer(socket);
            get(socket, libc::SO_SNDBUF).unwrap() > before
        };
        assert!(changes(UnixStream::pair().unwrap().0.as_fd()));
        assert!(!changes(TcpListener::bind("127.0.0.1:0").unwrap().as_fd()));
    }
}
