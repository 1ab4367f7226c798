//! Holds one object of a backup in memory while JavaScript decides where it goes. JavaScript can read
//! and set only objects that are text: manifests, and the replies of a server.

// napi generates public helper items without documentation.
#![allow(missing_docs)]

use std::collections::HashMap;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};

use aws_lc_rs::digest::{SHA256, digest};
use napi::bindgen_prelude::{Buffer, Either, Result};
use napi_derive::napi;
use shoal_backup::stream::{Origin, StreamError};
use shoal_backup::{Error, Export, HttpClient, Identity, Job, Window};

use crate::failure;
use crate::transfer::{StreamOrigin, TransferExport, TransferFailure, lock, run};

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
    pub data_bytes_max: f64,
}

/// A part that has been built.
#[napi(object)]
pub struct PackedPart {
    /// The byte of the volume at which the next part starts.
    pub end: f64,
    /// The bytes of volume data in it.
    pub data: f64,
    pub content: ObjectContent,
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
    /// As in [`PackedPart`], if it is known.
    pub digest: Option<String>,
}

/// A part that has passed its checks.
#[napi(object)]
pub struct UnpackedPart {
    /// As in [`PackedPart`].
    pub digest: String,
}

/// The HTTP status of an operation, which is 200 if it involves no server.
#[napi(object)]
pub struct ObjectStatus {
    pub status: u16,
    /// The body of a reply that is not an object.
    pub text: String,
}

/// A file with its size, or a directory.
#[napi(object)]
pub struct DirectoryEntry {
    pub name: String,
    pub bytes: Option<f64>,
}

const DONE: ObjectStatus = ObjectStatus { status: 200, text: String::new() };

/// The connections to one server.
#[napi]
pub struct HttpConnections(HttpClient);

#[napi]
impl HttpConnections {
    /// See [`HttpClient::new`].
    #[napi(constructor)]
    pub fn new(ca: String, proxy: Option<String>) -> Result<Self> {
        HttpClient::new(&ca, proxy.as_deref()).map(Self).map_err(|error| failure(&error))
    }
}

/// The memory into which parts are decompressed, one after the other.
#[napi]
#[derive(Default)]
pub struct PartBuffer(Arc<Mutex<Vec<u8>>>);

#[napi]
impl PartBuffer {
    #[napi(constructor)]
    pub fn new() -> Self {
        Self::default()
    }

    /// Frees the memory, of whose size the garbage collector knows nothing.
    #[napi]
    pub fn close(&mut self) {
        *self = Self::default();
    }
}

/// One object, in the form in which it is stored.
#[napi]
pub struct BackupObject {
    job: Arc<Job>,
    key: Option<Arc<Identity>>,
    client: Option<HttpClient>,
    bytes: Arc<Mutex<Vec<u8>>>,
    stream: Weak<Mutex<Vec<u8>>>,
}

#[napi]
impl BackupObject {
    /// `key` is an age identity of 32 bytes. `limit` bounds `pack`, in bytes per second.
    #[napi(constructor)]
    pub fn new(key: Option<Buffer>, limit: Option<f64>) -> Result<Self> {
        let parse =
            |key: Buffer| Identity::new(&key).map(Arc::new).ok_or_else(|| failure(&"invalid key"));
        let job = Job::background(limit.map(|rate| rate as u64)).into();
        let key = key.map(parse).transpose()?;
        Ok(Self { job, key, client: None, bytes: Arc::default(), stream: Weak::new() })
    }

    /// Sets the connections that `request` uses.
    #[napi]
    pub fn use_connections(&mut self, connections: &HttpConnections) {
        self.client = Some(connections.0.clone());
    }

    /// Makes `unpack` use `buffer` instead of new memory. It waits while another object uses it.
    #[napi]
    pub fn use_buffer(&mut self, buffer: &PartBuffer) {
        self.stream = Arc::downgrade(&buffer.0);
    }

    /// Makes a running `pack` or `unpack` fail, and frees the object.
    #[napi]
    pub fn close(&self) {
        self.job.cancel();
        // A running request has locked the bytes, which the garbage collector then frees.
        if let Ok(mut bytes) = self.bytes.try_lock() {
            *bytes = Vec::new();
        }
    }

    /// Replaces the object by a text.
    #[napi]
    pub fn set_text(&self, text: String) -> ObjectContent {
        store(&self.bytes, self.key.as_deref(), text.into_bytes())
    }

    /// Returns the object as text, or `None` if it is no text or cannot be decrypted.
    #[napi]
    pub fn text(&self) -> Option<String> {
        String::from_utf8(open(&self.bytes, self.key.as_deref()).ok()?).ok()
    }

    /// Replaces the object by a part of a snapshot.
    #[napi]
    pub async fn pack(
        &self,
        export: TransferExport,
        selection: PartSelection,
    ) -> Result<Either<PackedPart, TransferFailure>> {
        let PartSelection { from, origin, start, data_bytes_max } = selection;
        let origin = Origin::try_from(origin).map_err(|error| failure(&error))?;
        let window = Window { start: start as u64, data_bytes_max: data_bytes_max as u64 };
        let (slot, key) = (self.bytes.clone(), self.key.clone());
        run(&self.job, move |job| {
            let part = shoal_backup::pack(job, &export.into(), from.as_deref(), origin, window)?;
            let plain_digest = key.is_some().then(|| sha256(&part.bytes));
            let content = store(&slot, key.as_deref(), part.bytes);
            let digest = plain_digest.unwrap_or_else(|| content.sha256.clone());
            let (end, data) = (part.end as f64, part.totals.data_bytes as f64);
            Ok(PackedPart { end, data, content, digest })
        })
        .await
    }

    /// Verifies the object as a part, and applies it to `export`; see [`shoal_backup::unpack`].
    /// An object with another digest is damaged, and is not decompressed.
    #[napi]
    pub async fn unpack(
        &self,
        expected: ExpectedPart,
        export: Option<TransferExport>,
    ) -> Result<Either<UnpackedPart, TransferFailure>> {
        let ExpectedPart { identity, start, end, digest: expected_digest } = expected;
        let identity = u128::from_str_radix(&identity, 16).map_err(|error| failure(&error))?;
        let (slot, key) = (self.bytes.clone(), self.key.clone());
        let stream = self.stream.upgrade().unwrap_or_default();
        run(&self.job, move |job| {
            let (bytes, export) = (open(&slot, key.as_deref())?, export.map(Export::from));
            let digest = sha256(&bytes);
            if expected_digest.is_some_and(|expected| expected != digest) {
                return Err(Error::Damaged);
            }
            let expected = (identity, start as u64..end as u64);
            shoal_backup::unpack(job, &bytes, expected, export.as_ref(), &mut lock(&stream))?;
            Ok(UnpackedPart { digest })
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
            let (status, body) =
                client.request(&method, &url, &headers, &bytes).map_err(StreamError::Io)?;
            if method == "GET" && status == 200 {
                *bytes = body;
                return Ok(DONE);
            }
            Ok(ObjectStatus { status, text: String::from_utf8_lossy(&body).into_owned() })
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
            let convert = |(name, bytes): (String, Option<u64>)| DirectoryEntry {
                name,
                bytes: bytes.map(|bytes| bytes as f64),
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
            Ok(if is_created { DONE } else { ObjectStatus { status: 412, text: String::new() } })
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

fn store(slot: &Mutex<Vec<u8>>, key: Option<&Identity>, plaintext: Vec<u8>) -> ObjectContent {
    let bytes = match key {
        Some(key) => key.encrypt(&plaintext),
        None => plaintext,
    };
    let content = ObjectContent { bytes: bytes.len() as f64, sha256: sha256(&bytes) };
    *lock(slot) = bytes;
    content
}

fn sha256(bytes: &[u8]) -> String {
    digest(&SHA256, bytes).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Takes the object out of its slot, and decrypts it.
fn open(slot: &Mutex<Vec<u8>>, key: Option<&Identity>) -> std::result::Result<Vec<u8>, Error> {
    let bytes = std::mem::take(&mut *lock(slot));
    match key {
        Some(key) => key.decrypt(&bytes).ok_or(Error::Damaged),
        None => Ok(bytes),
    }
}
