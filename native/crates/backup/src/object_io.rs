//! Moves the objects of a backup between memory and a directory or an HTTP server. The control
//! process chooses their names, signs the requests and interprets the replies.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use crc_fast::CrcAlgorithm;
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};
use ureq::{Agent, Proxy, http};

use crate::{Buffer, Job, PART_BYTES_MAX};

/// A file is written in pieces of this size, so that a slow server shows progress.
const PIECE_BYTES: usize = 1 << 20;
/// The most idle connections that are kept open. A job has up to eight requests in flight, and each
/// new connection costs a TLS handshake.
const IDLE_CONNECTIONS_MAX: usize = 8;
/// How long a server may stay silent, or refuse to take data.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Only the owner may use the files and the folders of a target, which hold the data of volumes.
const FILE_MODE: u32 = 0o600;
const FOLDER_MODE: u32 = 0o700;

/// The reply of a server.
pub struct HttpReply {
    /// The HTTP status.
    pub status: u16,
    /// Whether it names a version or a delete marker, as S3 does in a bucket that keeps versions.
    pub is_versioned: bool,
    /// The body, up to the size of the largest object.
    pub body: Buffer,
}

/// What a listing shows of a file.
pub struct FileFacts {
    /// The size of the file, in bytes.
    pub bytes: u64,
    /// A text that changes when the file is written or replaced, like the entity tag of HTTP.
    pub etag: String,
}

/// Returns the checksum that S3 calls CRC32.
pub fn crc32(bytes: &[u8]) -> u32 {
    crc_fast::checksum(CrcAlgorithm::Crc32IsoHdlc, bytes) as u32
}

/// A pool of connections. Clones share it.
#[derive(Clone)]
pub struct HttpClient(Agent);

impl HttpClient {
    /// Creates a client. `ca` has the certificates to trust, in PEM format. Without the URL of a
    /// `proxy`, it connects directly, whatever the environment says.
    ///
    /// # Errors
    /// If `proxy` is no valid URL.
    pub fn new(ca: &str, proxy: Option<&str>) -> io::Result<Self> {
        let proxy = proxy.map(Proxy::new).transpose().map_err(ureq::Error::into_io)?;
        let certificates = parse_pem(ca.as_bytes()).filter_map(|item| match item {
            Ok(PemItem::Certificate(certificate)) => Some(certificate),
            _ => None,
        });
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(
                rustls::crypto::aws_lc_rs::default_provider().into(),
            )
            .root_certs(RootCerts::new_with_certs(&certificates.collect::<Vec<_>>()))
            .build();
        let config = Agent::config_builder()
            .tls_config(tls)
            .proxy(proxy)
            .http_status_as_error(false)
            .max_redirects(0)
            .max_idle_connections_per_host(IDLE_CONNECTIONS_MAX)
            .timeout_connect(Some(STALL_TIMEOUT))
            .timeout_per_read(Some(STALL_TIMEOUT))
            .timeout_per_write(Some(STALL_TIMEOUT))
            .build();
        Ok(Self(config.new_agent()))
    }

    /// Sends a request, and returns the reply. Only a PUT has a body.
    pub fn request(
        &self,
        method: &str,
        url: &str,
        headers: &[(String, String)],
        body: &[u8],
    ) -> io::Result<HttpReply> {
        let request = http::Request::builder().method(method).uri(url);
        let request = headers.iter().fold(request, |all, (name, value)| all.header(name, value));
        let agent = &self.0;
        let reply = if method == "PUT" {
            agent.run(request.body(body).map_err(io::Error::other)?)
        } else {
            agent.run(request.body(()).map_err(io::Error::other)?)
        };
        let mut reply = reply.map_err(ureq::Error::into_io)?;
        let mut body = Buffer::for_bytes(reply.body().content_length().unwrap_or(0));
        body.read_from(reply.body_mut().with_config().limit(PART_BYTES_MAX).reader(), drop)?;
        let header = |name: &str| reply.headers().get(name);
        let is_versioned = header("x-amz-delete-marker").is_some_and(|value| value == "true")
            || header("x-amz-version-id").is_some_and(|id| id != "null");
        Ok(HttpReply { status: reply.status().as_u16(), is_versioned, body })
    }
}

/// Reads a file, but not beyond the size of the largest object. Progress counts its bytes.
pub fn read_file(job: &Job, path: &Path) -> io::Result<Buffer> {
    let file = File::open(path)?;
    let mut bytes = Buffer::for_bytes(file.metadata()?.len());
    bytes.read_from(file.take(PART_BYTES_MAX), |length| job.set_progress(length as u64, 0))?;
    Ok(bytes)
}

/// Returns the names in a directory, each with the facts of its file, or `None` for a directory.
/// Progress counts the entries.
pub fn list_directory(job: &Job, path: &Path) -> io::Result<Vec<(String, Option<FileFacts>)>> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        match entry.metadata() {
            Ok(found) if found.is_dir() => entries.push((name, None)),
            Ok(found) if found.is_file() => {
                let etag = format!("{}-{}.{}", found.ino(), found.ctime(), found.ctime_nsec());
                entries.push((name, Some(FileFacts { bytes: found.len(), etag })));
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            // It is a special file, or has been deleted meanwhile.
            _ => {}
        }
        job.set_progress(entries.len() as u64, 0);
    }
    Ok(entries)
}

/// Deletes the file `key` below `root` if it exists, and the folders of chains and backups that this
/// leaves empty. Those of volumes stay, because another job may be about to use them.
pub fn remove_file(root: &Path, key: &str) -> io::Result<()> {
    if let Err(error) = fs::remove_file(root.join(key))
        && error.kind() != io::ErrorKind::NotFound
    {
        return Err(error);
    }
    let mut folders = Path::new(key).ancestors().skip(1).filter(|one| one.iter().count() > 2);
    _ = folders.try_for_each(|folder| fs::remove_dir(root.join(folder)));
    Ok(())
}

/// Creates the file `key` below the existing directory `root`, durably and atomically. It is written
/// under the name `temporary` in the same directory first. Progress counts its bytes.
pub fn write_file(
    job: &Job,
    root: &Path,
    key: &str,
    temporary: &str,
    bytes: &[u8],
) -> io::Result<()> {
    let path = root.join(key);
    let directories = || path.ancestors().skip(1).take_while(|one| one.starts_with(root));
    fs::metadata(root)?;
    if let Some(folder) = directories().next() {
        DirBuilder::new().recursive(true).mode(FOLDER_MODE).create(folder)?;
    }
    if let Some(top) = directories().filter(|one| *one != root).last() {
        close_to_others(top);
    }
    let temporary = path.with_file_name(temporary);
    let write = |mut file: File| {
        for (index, piece) in bytes.chunks(PIECE_BYTES).enumerate() {
            file.write_all(piece)?;
            job.set_progress((index * PIECE_BYTES + piece.len()) as u64, 0);
        }
        file.sync_all()?;
        // The caller has given up on a write that stalled, and may have deleted the backup since.
        job.check()
    };
    if let Err(error) =
        create_private(&temporary).and_then(write).and_then(|()| fs::rename(&temporary, &path))
    {
        _ = fs::remove_file(&temporary);
        return Err(error);
    }
    directories().try_for_each(|directory| File::open(directory)?.sync_all())
}

/// Creates the file `name` in the existing `directory` durably, unless it exists. Returns whether this call
/// has created it. The file appears whole, through a hard link to the file `temporary`, which is atomic
/// also on NFS.
pub fn create_file(
    directory: &Path,
    name: &str,
    temporary: &str,
    bytes: &[u8],
) -> io::Result<bool> {
    let temporary = directory.join(temporary);
    let mut file = create_private(&temporary)?;
    let written = file.write_all(bytes).and_then(|()| file.sync_all());
    drop(file);
    let linked = written.and_then(|()| fs::hard_link(&temporary, directory.join(name)));
    _ = fs::remove_file(&temporary);
    let is_created = match linked {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => false,
        linked => linked.map(|()| true)?,
    };
    // The creator of an existing file may have crashed before this step.
    File::open(directory)?.sync_all()?;
    Ok(is_created)
}

fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(FILE_MODE).open(path)
}

/// Closes a folder to other users, and with it the readable files that release 2.0 has left in it.
fn close_to_others(folder: &Path) {
    let is_open =
        fs::symlink_metadata(folder).is_ok_and(|one| one.is_dir() && one.mode() & 0o077 != 0);
    if is_open {
        // Some file servers have fixed modes, and must still get backups.
        _ = fs::set_permissions(folder, Permissions::from_mode(FOLDER_MODE));
    }
}
