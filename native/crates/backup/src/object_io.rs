//! Moves the objects of a backup between memory and a directory or an HTTP server. The control
//! process chooses their names, signs the requests and interprets the replies.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;
use std::time::Duration;

use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};
use ureq::{Agent, http};

use crate::PART_BYTES_MAX;

/// How long a server may stay silent, or refuse to take data.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A pool of connections. Clones share it.
#[derive(Clone)]
pub struct HttpClient(Agent);

impl HttpClient {
    /// `ca` has the certificates to trust, in PEM format.
    pub fn new(ca: &str) -> Self {
        let certificates = parse_pem(ca.as_bytes()).filter_map(|item| match item {
            Ok(PemItem::Certificate(certificate)) => Some(certificate),
            _ => None,
        });
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(
                rustls::crypto::aws_lc_rs::default_provider().into(),
            )
            .root_certs(RootCerts::new_with_certs(&certificates.collect::<Vec<_>>()));
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .http_status_as_error(false)
            .max_redirects(0)
            .timeout_connect(Some(STALL_TIMEOUT))
            .timeout_per_read(Some(STALL_TIMEOUT))
            .timeout_per_write(Some(STALL_TIMEOUT));
        Self(config.build().new_agent())
    }

    /// Sends a request, and returns the status and the body of the reply. Only a PUT has a body.
    pub fn request(
        &self,
        method: &str,
        url: &str,
        headers: &[(String, String)],
        body: &[u8],
    ) -> io::Result<(u16, Vec<u8>)> {
        let request = http::Request::builder().method(method).uri(url);
        let request = headers.iter().fold(request, |all, (name, value)| all.header(name, value));
        let reply = if method == "PUT" {
            self.0.run(request.body(body).map_err(io::Error::other)?)
        } else {
            self.0.run(request.body(()).map_err(io::Error::other)?)
        };
        let mut reply = reply.map_err(ureq::Error::into_io)?;
        let body = reply.body_mut().with_config().limit(PART_BYTES_MAX).read_to_vec();
        Ok((reply.status().as_u16(), body.map_err(ureq::Error::into_io)?))
    }
}

/// Reads a file, but not beyond the size of the largest object.
pub fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(PART_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Creates the file `key` below the existing directory `root`, durably and atomically. It is written
/// under the name `temporary` in the same directory first.
pub fn write_file(root: &Path, key: &str, temporary: &str, bytes: &[u8]) -> io::Result<()> {
    let path = root.join(key);
    let directories = || path.ancestors().skip(1).take_while(|one| one.starts_with(root));
    fs::metadata(root)?;
    directories().next().map_or(Ok(()), fs::create_dir_all)?;
    let temporary = path.with_file_name(temporary);
    let write = |mut file: File| file.write_all(bytes).and_then(|()| file.sync_all());
    if let Err(error) =
        File::create_new(&temporary).and_then(write).and_then(|()| fs::rename(&temporary, &path))
    {
        _ = fs::remove_file(&temporary);
        return Err(error);
    }
    directories().try_for_each(|directory| File::open(directory)?.sync_all())
}
