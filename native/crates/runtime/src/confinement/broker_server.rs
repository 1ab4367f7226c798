//! The broker: a child of the data process that keeps its privileges, and serves its [`Request`]s. It has no
//! state, reads no network traffic, and exits with the data process. Each request has its own thread, so that
//! one that hangs delays no other.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::{io, thread};

use serde::Serialize;
use serde_json::Value;
use shoal_control::DataConfig;
use tracing::warn;

use super::system_calls;
use crate::broker::{self, Failure, Request, channel};
use crate::os::{resolve, socket_file};
use crate::{devices, disk, process};

/// The permissions that a socket may have.
const SOCKET_MODE_MAX: u32 = 0o666;

type Reply = io::Result<(Value, Option<OwnedFd>)>;

/// Forks the broker, and makes this process use it. The process must have one thread, and no open disk or lock.
///
/// # Errors
/// If the socket or the process cannot be created.
pub fn start(config: &DataConfig) -> io::Result<()> {
    let (own, brokers) = UnixStream::pair()?;
    // SAFETY: no other thread exists, so the child may call anything.
    match unsafe { libc::fork() } {
        ..0 => Err(io::Error::last_os_error()),
        0 => {
            drop(own);
            run(config, &brokers)
        }
        1.. => {
            broker::install(own);
            Ok(())
        }
    }
}

fn run(config: &DataConfig, connections: &UnixStream) -> ! {
    // SAFETY: the name ends with a NUL.
    unsafe { libc::prctl(libc::PR_SET_NAME, c"shoal-broker".as_ptr()) };
    while let Ok(received) = channel::receive_fd(connections) {
        // The caller of a connection that is dropped receives an error.
        let Some(connection) = received else { continue };
        let config = config.clone();
        let answer = move || serve(&config, &UnixStream::from(connection));
        if let Err(error) = thread::Builder::new().spawn(answer) {
            warn!(%error, "the broker failed to start a thread");
        }
    }
    process::exit_immediately(0)
}

fn serve(config: &DataConfig, connection: &UnixStream) {
    let reply = channel::receive(connection).and_then(|(request, fd)| execute(config, request, fd));
    let (result, fd) = match reply {
        Ok((value, fd)) => (Ok(value), fd),
        Err(error) => (Err(Failure::from(error)), None),
    };
    // This fails if the data process has exited.
    let _ = channel::send(connection, &result, fd);
}

fn execute(config: &DataConfig, request: Request, fd: Option<OwnedFd>) -> Reply {
    match request {
        Request::OpenDisk { path, flags } => {
            with_fd(((), disk::open_for_confined(&config.dir, &path, flags)?.into()))
        }
        Request::Listen { path, mode } if is_own_socket(config, &path) => {
            with_fd(((), socket_file::listen(&path, mode & SOCKET_MODE_MAX)?.into()))
        }
        Request::Listen { .. } => Err(io::Error::from_raw_os_error(libc::EACCES)),
        Request::Resolve { address } => value(resolve::resolve(&address)?),
        Request::FindUsers { name } => {
            value(devices::users::search(&name, std::os::unix::process::parent_id())?)
        }
        Request::AddPartitions { number } => devices::ublk::add_partitions(number).and_then(value),
        Request::ShortenUblkTimeout { number } => {
            devices::ublk::shorten_request_timeout(number).and_then(value)
        }
        Request::RaiseUblkLimit => devices::ublk::raise_limit().and_then(value),
        Request::SetNbdRetryInterval { index } => {
            devices::nbd::set_retry_interval(index).and_then(value)
        }
        Request::WatchSystemCalls => {
            let listener = fd.ok_or(io::ErrorKind::InvalidInput)?;
            thread::Builder::new().spawn(move || system_calls::refuse_reported(&listener))?;
            value(())
        }
    }
}

fn is_own_socket(config: &DataConfig, path: &Path) -> bool {
    path == config.control_socket
        || path == config.nbd_socket
        || socket_file::is_in(socket_file::EXPORT_DIR, &config.nbd_socket, path)
        || socket_file::is_in(socket_file::VHOST_DIR, &config.nbd_socket, path)
}

fn value(result: impl Serialize) -> Reply {
    Ok((serde_json::to_value(result)?, None))
}

fn with_fd((result, fd): (impl Serialize, OwnedFd)) -> Reply {
    Ok((serde_json::to_value(result)?, Some(fd)))
}
