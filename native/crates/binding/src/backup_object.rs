//! Holds one object of a backup in memory while JavaScript decides where it goes. JavaScript can read
//! and set only objects that are text: manifests, and the replies of a server.

// napi generates public helper items without documentation.
#![allow(missing_docs)]

use std::collections::HashMap;
use std::path::Path;
use std::sync::{Arc, Mutex};

use aws_lc_rs::digest::{SHA256, digest};
use md5::{Digest, Md5};
use napi::bindgen_prelude::{Buffer, Either, Result};
use napi_derive::napi;
use shoal_backup::stream::{Origin, StreamError};
use shoal_backup::{Error, FileFacts, HttpClient, HttpReply, Identity, Job, PartContent};

use crate::backup_part::BackupPart;
use crate::failure;
use crate::transfer::{
    ByteRange, ChangedRange, ContentDigest, StreamOrigin, TransferExport, TransferFailure, lock,
    run,
};

/// The memory of an object. Unlike a `Buffer` of Node.js, JavaScript never sees it.
type Bytes = shoal_backup::Buffer;

/// The size and the digest of an object.
#[napi(object)]
pub struct ObjectContent {
    pub bytes: f64,
    /// 64 hex digits.
    pub sha256: String,
}

/// Selects the data of a part; see [`shoal_backup::pack`].
#[napi(object)]
pub struct PartSelection {
    pub from: Option<String>,
    pub origin: StreamOrigin,
    pub start: f64,
    pub end: f64,
    pub changes: Vec<ChangedRange>,
}

/// A part that has been built.
#[napi(object)]
pub struct PackedPart {
    /// The size of the object.
    pub bytes: f64,
    /// The CRC-32 of the object.
    pub crc32: u32,
    /// The SHA-256 of the part before its encryption, in 64 hex digits.
    pub digest: String,
}

/// What a part must be.
#[napi(object)]
pub struct ExpectedPart {
    /// The identity of its snapshot, in 32 hex digits.
    pub identity: String,
    pub start: f64,
    pub end: f64,
    /// The digest that the part must have, if it is known (see [`PackedPart`]).
    pub digest: Option<String>,
}

/// A part that has passed its checks.
#[napi(object)]
pub struct UnpackedPart {
    /// The digest of the part that was read (see [`PackedPart`]).
    pub digest: String,
    /// The bytes of volume data in it.
    pub data: f64,
    /// The bytes of the volume that it writes, in ascending order.
    pub ranges: Vec<ByteRange>,
}

/// The HTTP status of an operation, which is 200 if it involves no server.
#[napi(object)]
pub struct ObjectStatus {
    pub status: u16,
    /// The body of a reply that is not an object.
    pub text: String,
    /// Whether the reply shows that the bucket keeps versions (see
    /// [`shoal_backup::HttpReply::is_versioned`]).
    pub is_versioned: bool,
}

/// A file with its [`FileFacts`], or a directory.
#[napi(object)]
pub struct DirectoryEntry {
    pub name: String,
    pub bytes: Option<f64>,
    pub etag: Option<String>,
}

const DONE: ObjectStatus = ObjectStatus { status: 200, text: String::new(), is_versioned: false };

/// The connections to one server.
#[napi]
pub struct HttpConnections(HttpClient);

#[napi]
impl HttpConnections {
    /// Creates a pool of connections that trusts the certificates in `ca` (see
    /// [`HttpClient::new`]).
    #[napi(constructor)]
    pub fn new(ca: String, proxy: Option<String>) -> Result<Self> {
        HttpClient::new(&ca, proxy.as_deref()).map(Self).map_err(|error| failure(&error))
    }
}

/// One object, in the form in which it is stored.
#[napi]
pub struct BackupObject {
    job: Arc<Job>,
    key: Option<Arc<Identity>>,
    client: Option<HttpClient>,
    bytes: Arc<Mutex<Bytes>>,
}

#[napi]
impl BackupObject {
    /// Creates an empty object. `key` is an age identity of 32 bytes. `limit` bounds `pack`, in
    /// bytes per second.
    #[napi(constructor)]
    pub fn new(key: Option<Buffer>, limit: Option<f64>) -> Result<Self> {
        let parse =
            |key: Buffer| Identity::new(&key).map(Arc::new).ok_or_else(|| failure(&"invalid key"));
        let job = Job::background(limit.map(|rate| rate as u64)).into();
        let key = key.map(parse).transpose()?;
        Ok(Self { job, key, client: None, bytes: Arc::default() })
    }

    /// Sets the connections that `request` uses.
    #[napi]
    pub fn use_connections(&mut self, connections: &HttpConnections) {
        self.client = Some(connections.0.clone());
    }

    /// Makes a running `pack` or `unpack` fail, and frees the object.
    #[napi]
    pub fn close(&self) {
        self.job.cancel();
        // A running request has locked the bytes, which the garbage collector then frees.
        if let Ok(mut bytes) = self.bytes.try_lock() {
            *bytes = Bytes::default();
        }
    }

    /// Replaces the object by a text.
    #[napi]
    pub fn set_text(&self, text: String) -> ObjectContent {
        let bytes = seal(text.into_bytes().into(), self.key.as_deref());
        let content = ObjectContent { bytes: bytes.len() as f64, sha256: sha256(&bytes) };
        *lock(&self.bytes) = bytes;
        content
    }

    /// Returns the object as text, or `None` if it is no text or cannot be decrypted.
    #[napi]
    pub fn text(&self) -> Option<String> {
        String::from_utf8(open(&self.bytes, self.key.as_deref()).ok()?.to_vec()).ok()
    }

    /// Replaces the object by a part of a snapshot.
    #[napi]
    pub async fn pack(
        &self,
        export: TransferExport,
        selection: PartSelection,
    ) -> Result<Either<PackedPart, TransferFailure>> {
        let PartSelection { from, origin, start, end, changes } = selection;
        let origin = Origin::try_from(origin).map_err(|error| failure(&error))?;
        let window = (start as u64..end as u64, changes.into_iter().map(Into::into).collect());
        let (slot, key) = (self.bytes.clone(), self.key.clone());
        run(&self.job, move |job| {
            let part = shoal_backup::pack(job, &export.into(), from.as_deref(), origin, window)?;
            let digest = sha256(&part);
            let bytes = seal(part, key.as_deref());
            let crc32 = shoal_backup::crc32(&bytes);
            let packed = PackedPart { bytes: bytes.len() as f64, crc32, digest };
            *lock(&slot) = bytes;
            Ok(packed)
        })
        .await
    }

    /// Returns the SHA-256 of the object as it is stored.
    #[napi]
    pub async fn digest(&self) -> Result<Either<ContentDigest, TransferFailure>> {
        let slot = self.bytes.clone();
        run(&self.job, move |_| Ok(ContentDigest { sha256: sha256(&lock(&slot)) })).await
    }

    /// Returns the MD5 of the object as it is stored, for the header `Content-MD5`.
    #[napi]
    pub async fn md5(&self) -> Result<Either<Buffer, TransferFailure>> {
        let slot = self.bytes.clone();
        run(&self.job, move |_| Ok(Md5::digest(&lock(&slot)[..]).to_vec().into())).await
    }

    /// Verifies the object as a part, and moves its content into `part`; see [`PartContent::unpack`].
    /// An object with another digest is damaged, and is not decompressed.
    #[napi]
    pub async fn unpack(
        &self,
        expected: ExpectedPart,
        part: &BackupPart,
    ) -> Result<Either<UnpackedPart, TransferFailure>> {
        let ExpectedPart { identity, start, end, digest: expected_digest } = expected;
        let identity = u128::from_str_radix(&identity, 16).map_err(|error| failure(&error))?;
        let (slot, key, content_slot) = (self.bytes.clone(), self.key.clone(), part.slot());
        run(&self.job, move |_| {
            let bytes = open(&slot, key.as_deref())?;
            let digest = sha256(&bytes);
            if expected_digest.is_some_and(|expected| expected != digest) {
                return Err(Error::Damaged);
            }
            let content = PartContent::unpack(&bytes, identity, &(start as u64..end as u64))?;
            let data = content.data_bytes() as f64;
            let ranges = content.ranges().map(ByteRange::from).collect();
            *lock(&content_slot) = Some(Arc::new(content));
            Ok(UnpackedPart { digest, data, ranges })
        })
        .await
    }

    /// Sends a request. A PUT sends the object, and a successful GET replaces it.
    #[napi]
    pub async fn request(
        &self,
        method: String,
        url: String,
        headers: HashMap<String, String>,
    ) -> Result<Either<ObjectStatus, TransferFailure>> {
        let client = self.client.clone().ok_or_else(|| failure(&"no connections are set"))?;
        let (slot, headers) = (self.bytes.clone(), Vec::from_iter(headers));
        run(&self.job, move |_| {
            let mut bytes = lock(&slot);
            let HttpReply { status, is_versioned, body } =
                client.request(&method, &url, &headers, &bytes).map_err(StreamError::Io)?;
            if method == "GET" && status == 200 {
                *bytes = body;
                return Ok(ObjectStatus { is_versioned, ..DONE });
            }
            let text = String::from_utf8_lossy(&body).into_owned();
            Ok(ObjectStatus { status, text, is_versioned })
        })
        .await
    }

    /// Replaces the object by the content of a file.
    #[napi]
    pub async fn read_file(&self, path: String) -> Result<Either<ObjectStatus, TransferFailure>> {
        let slot = self.bytes.clone();
        run(&self.job, move |job| {
            let bytes = shoal_backup::read_file(job, Path::new(&path)).map_err(StreamError::Io)?;
            *lock(&slot) = bytes;
            Ok(DONE)
        })
        .await
    }

    /// Lists a directory. Node's own functions would occupy one of the few threads that its whole
    /// process shares, for as long as a file server hangs.
    #[napi]
    pub async fn list_directory(
        &self,
        path: String,
    ) -> Result<Either<Vec<DirectoryEntry>, TransferFailure>> {
        run(&self.job, move |job| {
            let all =
                shoal_backup::list_directory(job, Path::new(&path)).map_err(StreamError::Io)?;
            let convert = |(name, file): (String, Option<FileFacts>)| DirectoryEntry {
                name,
                bytes: file.as_ref().map(|file| file.bytes as f64),
                etag: file.map(|file| file.etag),
            };
            Ok(all.into_iter().map(convert).collect())
        })
        .await
    }

    /// Deletes a file; see [`shoal_backup::remove_file`].
    #[napi]
    pub async fn remove_file(
        &self,
        root: String,
        key: String,
    ) -> Result<Either<ObjectStatus, TransferFailure>> {
        run(&self.job, move |_| {
            shoal_backup::remove_file(Path::new(&root), &key).map_err(StreamError::Io)?;
            Ok(DONE)
        })
        .await
    }

    /// Returns a number that changes while an operation on a file or a directory advances.
    #[napi]
    pub fn progress(&self) -> f64 {
        self.job.progress().0 as f64
    }

    /// Writes the object to a new file; see [`shoal_backup::create_file`]. The status is 412 if it exists.
    #[napi]
    pub async fn create_file(
        &self,
        directory: String,
        name: String,
        temporary: String,
    ) -> Result<Either<ObjectStatus, TransferFailure>> {
        let slot = self.bytes.clone();
        run(&self.job, move |_| {
            let is_created =
                shoal_backup::create_file(Path::new(&directory), &name, &temporary, &lock(&slot))
                    .map_err(StreamError::Io)?;
            Ok(if is_created { DONE } else { ObjectStatus { status: 412, ..DONE } })
        })
        .await
    }

    /// Writes the object to a file; see [`shoal_backup::write_file`].
    #[napi]
    pub async fn write_file(
        &self,
        root: String,
        key: String,
        temporary: String,
    ) -> Result<Either<ObjectStatus, TransferFailure>> {
        let slot = self.bytes.clone();
        run(&self.job, move |job| {
            shoal_backup::write_file(job, Path::new(&root), &key, &temporary, &lock(&slot))
                .map_err(StreamError::Io)?;
            Ok(DONE)
        })
        .await
    }
}

/// Returns an object in the form in which it is stored.
fn seal(plaintext: Bytes, key: Option<&Identity>) -> Bytes {
    match key {
        Some(key) => key.encrypt(&plaintext),
        None => plaintext,
    }
}

fn sha256(bytes: &[u8]) -> String {
    digest(&SHA256, bytes).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Takes the object out of its slot, and decrypts it.
fn open(slot: &Mutex<Bytes>, key: Option<&Identity>) -> std::result::Result<Bytes, Error> {
    let bytes = std::mem::take(&mut *lock(slot));
    match key {
        Some(key) => key.decrypt(bytes).ok_or(Error::Damaged),
        None => Ok(bytes),
    }
}
