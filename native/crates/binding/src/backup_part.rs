//! Holds the verified content of a part, and passes it to a volume or to the NBD client of an exported
//! backup. JavaScript chooses the parts and the ranges, and never sees their data.

// napi generates public helper items without documentation.
#![allow(missing_docs)]

use std::sync::{Arc, Mutex};

use napi::bindgen_prelude::{Either, Result};
use napi_derive::napi;
use shoal_backup::stream::StreamError;
use shoal_backup::{ImageServer, Job, PartContent, PendingRead};

use crate::failure;
use crate::transfer::{
    ByteRange, StreamTotals, TransferExport, TransferFailure, borrow, lock, ranges_of, run,
};

/// A restore writes one part at a time, and an operator usually waits for it.
const WRITE_DEPTH: usize = 12;

type ContentSlot = Arc<Mutex<Option<Arc<PartContent>>>>;

/// The content of one part. It is empty until `BackupObject::unpack` has filled it.
#[napi]
pub struct BackupPart {
    job: Arc<Job>,
    content: ContentSlot,
}

#[napi]
impl BackupPart {
    #[napi(constructor)]
    #[allow(clippy::new_without_default, reason = "only JavaScript creates it")]
    pub fn new() -> Self {
        Self { job: Job::background(None).with_depth(WRITE_DEPTH).into(), content: Arc::default() }
    }

    /// Writes what it has `within` some ranges to `export`; see [`PartContent::write`].
    #[napi]
    pub async fn write(
        &self,
        export: TransferExport,
        within: Vec<ByteRange>,
    ) -> Result<Either<StreamTotals, TransferFailure>> {
        let (content, within) = (self.content()?, ranges_of(&within));
        run(&self.job, move |job| {
            let totals = content.write(job, &export.into(), &within)?;
            // A restore may write from one part again and again.
            job.release_connections();
            Ok(totals.into())
        })
        .await
    }

    /// Makes a running `write` fail, and frees the content.
    #[napi]
    pub fn close(&self) {
        self.job.cancel();
        drop(lock(&self.content).take());
    }
}

impl BackupPart {
    pub(crate) fn slot(&self) -> ContentSlot {
        self.content.clone()
    }

    fn content(&self) -> Result<Arc<PartContent>> {
        lock(&self.content).clone().ok_or_else(|| failure(&"the part has no content"))
    }
}

/// What the client of an exported backup wants next.
#[napi(object)]
pub struct ImageRequest {
    /// The bytes to read. It is absent once the client has left.
    pub read: Option<ByteRange>,
}

/// The connection of one NBD client to an exported backup; see [`ImageServer`].
#[napi]
pub struct ImageConnection {
    job: Arc<Job>,
    server: Arc<Mutex<ImageServer>>,
    read: Arc<Mutex<Option<PendingRead>>>,
}

#[napi]
impl ImageConnection {
    /// Duplicates the socket of a client. The caller then closes its own descriptor.
    #[napi(constructor)]
    pub fn new(fd: i32, name: String, size: f64) -> Result<Self> {
        let job = Job::default();
        let server = borrow(fd)?
            .try_clone_to_owned()
            .and_then(|socket| ImageServer::new(&job, socket.into(), name, size as u64))
            .map_err(|error| failure(&error))?;
        Ok(Self { job: job.into(), server: Arc::new(server.into()), read: Arc::default() })
    }

    /// Answers the previous read, with EIO unless it `is_complete`, and waits for the next one.
    #[napi]
    pub async fn next(&self, is_complete: bool) -> Result<Either<ImageRequest, TransferFailure>> {
        let (server, slot) = (self.server.clone(), self.read.clone());
        run(&self.job, move |_| {
            let mut server = lock(&server);
            if let Some(previous) = lock(&slot).take() {
                server.answer(previous, is_complete);
            }
            let pending = server.next_read().map_err(StreamError::Io)?;
            let read = pending.as_ref().map(|pending| pending.range().into());
            *lock(&slot) = pending;
            Ok(ImageRequest { read })
        })
        .await
    }

    /// Copies what `part` has `within` some ranges of the present read into its reply.
    #[napi(catch_unwind)]
    pub fn fill(&self, part: &BackupPart, within: Vec<ByteRange>) -> Result<()> {
        let content = part.content()?;
        let mut slot = lock(&self.read);
        let read = slot.as_mut().ok_or_else(|| failure(&"no read is waiting"))?;
        for range in ranges_of(&within) {
            read.fill(&content, &range);
        }
        Ok(())
    }

    /// Disconnects the client, which ends a running `next`.
    #[napi]
    pub fn close(&self) {
        self.job.cancel();
    }
}
