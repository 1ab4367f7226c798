//! Binds Unix sockets to paths without destroying other files. Used for the control and NBD
//! sockets.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use super::error::cannot;
use crate::broker::{self, Request};

/// The directory of the sockets that serve one NBD export each, beside the common socket.
pub const EXPORT_DIR: &str = "nbd.d";
/// The directory of the sockets of vhost-user exports, beside the common NBD socket.
pub const VHOST_DIR: &str = "vhost.d";

/// Returns whether `path` is a place for a socket in one of those directories.
pub fn is_in(directory: &str, common_socket: &Path, path: &Path) -> bool {
    let directory = common_socket.with_file_name(directory);
    path.file_name().is_some() && path.parent() == Some(&directory)
}

/// Listens at `path` with the permission bits `mode`.
///
/// A stale socket left by a killed process is replaced. Nothing else is removed, because the path
/// comes from a configuration file and may be wrong.
///
/// # Errors
/// `AlreadyExists` if `path` is not a socket, `AddrInUse` if another process listens on it, or the
/// error of a system call.
pub fn listen(path: &Path, mode: u32) -> io::Result<UnixListener> {
    if broker::is_used() {
        let ((), fd) = broker::open(&Request::Listen { path: path.to_owned(), mode })?;
        return Ok(fd.into());
    }
    match fs::symlink_metadata(path) {
        Ok(found) if !found.file_type().is_socket() => {
            return Err(refusal(io::ErrorKind::AlreadyExists, path, "is not a socket"));
        }
        Ok(_) if UnixStream::connect(path).is_ok() => {
            return Err(refusal(io::ErrorKind::AddrInUse, path, "is in use by another process"));
        }
        Ok(_) => fs::remove_file(path).map_err(cannot("remove", path.display()))?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(cannot("inspect", path.display())(error)),
    }
    let listener = UnixListener::bind(path).map_err(cannot("listen on", path.display()))?;
    fs::set_permissions(path, Permissions::from_mode(mode))
        .map_err(cannot("set the mode of", path.display()))?;
    Ok(listener)
}

/// Listens like [`listen`] if nothing is at `path` any more, and returns `None` otherwise.
///
/// # Errors
/// As for [`listen`], or if the socket's directory is missing too and cannot be created.
pub fn listen_if_deleted(path: &Path, mode: u32) -> io::Result<Option<UnixListener>> {
    if !fs::symlink_metadata(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
        return Ok(None);
    }
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory).map_err(cannot("create", directory.display()))?;
    }
    listen(path, mode).map(Some)
}

fn refusal(kind: io::ErrorKind, path: &Path, why: &str) -> io::Error {
    io::Error::new(kind, format!("{} {why}: choose another path", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_only_a_stale_socket() {
        let dir = std::env::temp_dir().join(format!("shoal-socket-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let path = dir.join("a");
        let first = listen(&path, 0o600).unwrap();
        assert_eq!(listen(&path, 0o600).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        drop(first);
        drop(listen(&path, 0o660).unwrap());
        let mode = fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, 0o660);
        let file = dir.join("precious");
        fs::write(&file, b"bytes").unwrap();
        std::os::unix::fs::symlink(&path, dir.join("link")).unwrap();
        for taken in [&file, &dir.join("link"), &dir] {
            let error = listen(taken, 0o600).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::AlreadyExists, "{}", taken.display());
        }
        assert_eq!(fs::read(&file).unwrap(), b"bytes");
        fs::remove_dir_all(&dir).unwrap();
    }
}
