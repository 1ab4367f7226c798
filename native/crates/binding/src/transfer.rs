//! Runs the blocking functions of the crate `backup` on worker threads. Byte counts cross the
//! boundary as doubles, which hold every valid volume size exactly.

// napi generates public helper items without documentation.
#![allow(missing_docs)]

use std::io::{BufReader, ErrorKind};
use std::os::fd::BorrowedFd;
use std::sync::{Arc, Mutex};

use napi::bindgen_prelude::{Either, Result, spawn_blocking};
use napi_derive::napi;
use shoal_backup::stream::{Origin, Reader, StreamError};
use shoal_backup::{
    Change, Changes, ClientError, Coverage, Descriptor, Error, Export, Job, Totals,
};

use crate::failure;

const BUFFER_BYTES: usize = 256 << 10;

/// An NBD export of this peer.
#[napi(object)]
pub struct TransferExport {
    /// The path of the NBD socket.
    pub socket: String,
    /// The name of the export.
    pub name: String,
}

/// An expected failure. It is returned instead of thrown, so that it keeps its code.
#[napi(object)]
pub struct TransferFailure {
    /// An error code of `src/common/errors.ts`.
    pub code: String,
    /// What failed.
    pub message: String,
}

/// The header of a stream.
#[napi(object)]
pub struct StreamHeader {
    /// The base snapshot of an incremental stream.
    pub from: Option<String>,
    /// The end snapshot.
    pub to: Option<String>,
    /// The size of the volume.
    pub size: f64,
    /// Absent in a plain `rbd diff v1` stream.
    pub origin: Option<StreamOrigin>,
}

/// What a Shoal stream records about its snapshots. An identity has 32 hex digits.
#[napi(object)]
pub struct StreamOrigin {
    /// The identity of the base snapshot of an incremental stream.
    pub from: Option<String>,
    /// The identity of the end snapshot.
    pub to: String,
    /// The logical block size of the volume.
    pub block_size: u32,
}

/// The digest of a snapshot.
#[napi(object)]
pub struct ContentDigest {
    /// 64 hex digits.
    pub sha256: String,
}

/// A changed range.
#[napi(object)]
pub struct ChangedRange {
    /// Its first byte.
    pub offset: f64,
    /// Its length.
    pub length: f64,
    /// Whether it now reads as zeros.
    pub zero: bool,
}

/// The volume data that a stream describes.
#[napi(object)]
pub struct StreamTotals {
    /// The bytes of its data records.
    pub data: f64,
    /// The bytes that its zero records cover.
    pub zeros: f64,
}

/// A stream whose header has been read, and its length if it is a file.
type Input = (Reader<BufReader<Descriptor>>, Option<u64>);

/// One comparison, digest, send or receive.
#[napi]
#[derive(Default)]
pub struct Transfer {
    job: Arc<Job>,
    input: Arc<Mutex<Option<Input>>>,
}

#[napi]
impl Transfer {
    /// Creates a transfer that has not started.
    #[napi(constructor)]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns `[done, total]` in bytes. The total is 0 until it is known.
    #[napi]
    pub fn progress(&self) -> Vec<f64> {
        let (done, total) = self.job.progress();
        vec![done as f64, total as f64]
    }

    /// Closes the connections, which makes a running method fail.
    #[napi]
    pub fn close(&self) {
        self.job.cancel();
    }

    /// Lists at most `limit` changed ranges; see [`Changes::open`].
    #[napi]
    pub async fn changes(
        &self,
        export: TransferExport,
        base: Option<String>,
        offset: f64,
        limit: u32,
    ) -> Result<Either<Vec<ChangedRange>, TransferFailure>> {
        let job = self.job.clone();
        run(move || {
            let changes = Changes::open(&job, &export.into(), base.as_deref(), offset as u64)?;
            changes.take(limit as usize).map(|change| Ok(change?.into())).collect()
        })
        .await
    }

    /// Writes a stream to `fd`; see [`shoal_backup::send`].
    #[napi]
    pub async fn send(
        &self,
        export: TransferExport,
        from: Option<String>,
        to: String,
        origin: Option<StreamOrigin>,
        fd: i32,
    ) -> Result<Either<StreamTotals, TransferFailure>> {
        let (job, output) = (self.job.clone(), self.duplicate(fd)?);
        let origin = origin.map(Origin::try_from).transpose().map_err(|error| failure(&error))?;
        run(move || {
            let names = (from.as_deref(), to.as_str());
            Ok(shoal_backup::send(&job, &export.into(), names, origin, output)?.into())
        })
        .await
    }

    /// Reads an export and returns its digest; see [`shoal_backup::digest`].
    #[napi]
    pub async fn digest(
        &self,
        export: TransferExport,
        is_raw: bool,
    ) -> Result<Either<ContentDigest, TransferFailure>> {
        let job = self.job.clone();
        let coverage = if is_raw { Coverage::Raw } else { Coverage::Sparse };
        run(move || {
            let bytes = shoal_backup::digest(&job, &export.into(), coverage)?;
            Ok(ContentDigest { sha256: bytes.map(|byte| format!("{byte:02x}")).concat() })
        })
        .await
    }

    /// Reads the header of the stream on `fd`, and keeps the rest for `receive`.
    #[napi]
    pub async fn read_header(&self, fd: i32) -> Result<Either<StreamHeader, TransferFailure>> {
        let (slot, input) = (self.input.clone(), self.duplicate(fd)?);
        run(move || {
            let length = input.remaining();
            let reader = Reader::new(BufReader::with_capacity(BUFFER_BYTES, input))?;
            let header = reader.header().clone();
            let origin = reader.manifest().map(|manifest| manifest.origin.into());
            *slot.lock().expect("no holder panics") = Some((reader, length));
            Ok(StreamHeader { from: header.from, to: header.to, size: header.size as f64, origin })
        })
        .await
    }

    /// Applies the stream of `read_header`; see [`shoal_backup::receive`].
    #[napi]
    pub async fn receive(
        &self,
        export: TransferExport,
    ) -> Result<Either<StreamTotals, TransferFailure>> {
        let input = self.input.lock().expect("no holder panics").take();
        let (reader, length) = input.ok_or_else(|| failure(&"no header was read"))?;
        let job = self.job.clone();
        run(move || Ok(shoal_backup::receive(&job, &export.into(), reader, length)?.into())).await
    }
}

impl Transfer {
    fn duplicate(&self, fd: i32) -> Result<Descriptor> {
        if fd < 0 {
            return Err(failure(&"invalid file descriptor"));
        }
        // SAFETY: the caller keeps the descriptor open until its call has ended.
        let fd = unsafe { BorrowedFd::borrow_raw(fd) };
        Descriptor::new(fd, self.job.clone()).map_err(|error| failure(&error))
    }
}

async fn run<T: Send + 'static>(
    work: impl FnOnce() -> std::result::Result<T, Error> + Send + 'static,
) -> Result<Either<T, TransferFailure>> {
    let result = spawn_blocking(work).await.map_err(|panic| failure(&panic))?;
    Ok(result.map_or_else(|error| Either::B(error.into()), Either::A))
}

impl From<Error> for TransferFailure {
    fn from(error: Error) -> Self {
        let code = match &error {
            Error::Stream(StreamError::Io(_)) => "io",
            Error::Stream(_) => "bad_request",
            Error::Export(ClientError::NoSpace) => "no_space",
            Error::Export(ClientError::Connection(cause))
                if cause.kind() == ErrorKind::PermissionDenied =>
            {
                "denied"
            }
            Error::Export(ClientError::Connection(_) | ClientError::NotOffered) => "unavailable",
            Error::Export(ClientError::Request { .. } | ClientError::Protocol) => "io",
        };
        Self { code: code.to_owned(), message: error.to_string() }
    }
}

impl From<TransferExport> for Export {
    fn from(export: TransferExport) -> Self {
        Self { socket: export.socket.into(), name: export.name }
    }
}

impl From<Origin> for StreamOrigin {
    fn from(Origin { from, to, block_size }: Origin) -> Self {
        let hex = |identity: u128| format!("{identity:032x}");
        Self { from: from.map(hex), to: hex(to), block_size }
    }
}

impl TryFrom<StreamOrigin> for Origin {
    type Error = std::num::ParseIntError;

    fn try_from(origin: StreamOrigin) -> std::result::Result<Self, Self::Error> {
        let parse = |hex: &str| u128::from_str_radix(hex, 16);
        let from = origin.from.as_deref().map(parse).transpose()?;
        Ok(Self { from, to: parse(&origin.to)?, block_size: origin.block_size })
    }
}

impl From<Change> for ChangedRange {
    fn from(change: Change) -> Self {
        Self { offset: change.offset as f64, length: change.length as f64, zero: change.is_zero }
    }
}

impl From<Totals> for StreamTotals {
    fn from(totals: Totals) -> Self {
        Self { data: totals.data_bytes as f64, zeros: totals.zero_bytes as f64 }
    }
}
