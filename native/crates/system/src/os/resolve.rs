//! Resolves host names. The broker does it for a confined process, because the C library may load plugins
//! and connect to local services for it.

use std::io;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};

use crate::broker::{self, Request};

/// Returns the socket addresses of `host:port`. It blocks unless the host is an IP address.
///
/// # Errors
/// The resolver's error.
pub fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    match address.parse() {
        Ok(numeric) => Ok(vec![numeric]),
        Err(_) if broker::is_used() => broker::call(&Request::Resolve { address: address.into() }),
        Err(_) => Ok(address.to_socket_addrs()?.collect()),
    }
}

/// Listens on the first address of `host:port` that can be bound.
///
/// # Errors
/// The resolver's error, or that of the last attempt.
pub fn bind(address: &str) -> io::Result<TcpListener> {
    TcpListener::bind(&resolve(address)?[..])
}
