//! Runs the blocking functions of the crate `backup` on worker threads. Byte counts cross the
//! boundary as doubles, which hold every valid volume size exactly.

// napi generates public helper items without documentation.
#![allow(missing_docs)]

use std::fs::File;
use std::io::{BufReader, BufWriter, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use napi::bindgen_prelude::{Buffer, Either, Result, spawn_blocking};
use napi_derive::napi;
use shoal_backup::stream::{Origin, Reader, StreamError};
use shoal_backup::{
    Change, Changes, Channel, ClientError, Coverage, Descriptor, Error, Export, Job, RawImage,
    Selection, Totals, compressed, decompressed,
};

use crate::failure;

const BUFFER_BYTES: usize = 256 << 10;
const BACKGROUND_NICENESS: i32 = 5;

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
    /// What the stream records about its snapshots besides their names. A plain `rbd diff v1`
    /// stream has none.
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

/// What a stream contains; see [`Selection`].
#[napi(object)]
pub struct StreamSelection {
    pub from: Option<String>,
    pub to: String,
    pub origin: Option<StreamOrigin>,
    pub start: f64,
    pub zeroes_gaps: bool,
}

/// What a daemon has announced about a channel; see [`Channel::connect`].
#[napi(object)]
pub struct ChannelOffer {
    pub ticket: String,
    pub host: String,
    pub ca: String,
}

/// The ticket with which a channel was opened.
#[napi(object)]
pub struct ChannelTicket {
    pub ticket: String,
}

/// The digest of a snapshot.
#[napi(object)]
pub struct ContentDigest {
    /// The SHA-256 digest, as 64 hex digits.
    pub sha256: String,
}

/// What the start of a supposed raw image reveals.
#[napi(object)]
pub struct ImageStart {
    /// The format of the file, if it looks like an archive or another kind of image.
    pub container: Option<String>,
}

/// A range of a volume that differs between two snapshots.
#[napi(object)]
pub struct ChangedRange {
    /// The offset of the range's first byte.
    pub offset: f64,
    /// The length of the range in bytes.
    pub length: f64,
    /// Whether it now reads as zeros.
    pub zero: bool,
}

/// A range of a disk.
#[napi(object)]
pub struct ByteRange {
    /// The offset of the range's first byte.
    pub start: f64,
    /// The offset of the first byte after the range.
    pub end: f64,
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
type Input = (Reader<BufReader<Box<dyn Read + Send>>>, Option<u64>);

/// One operation of the addon on a volume's data: a comparison, a digest, a send or a receive.
#[napi]
#[derive(Default)]
pub struct Transfer {
    job: Arc<Job>,
    input: Arc<Mutex<Option<Input>>>,
    image: Arc<Mutex<Option<RawImage<Descriptor>>>>,
    image_digest: Arc<OnceLock<[u8; 32]>>,
    adopted: Mutex<Option<TcpStream>>,
    channel: Arc<Mutex<Option<Channel>>>,
}

#[napi]
impl Transfer {
    /// Creates a transfer that has not started. With a `background_limit` it yields to clients, and
    /// sends at most that many bytes per second unless the limit is 0.
    #[napi(constructor)]
    pub fn new(background_limit: Option<f64>) -> Self {
        let job =
            background_limit.map_or_else(Job::default, |rate| Job::background(Some(rate as u64)));
        Self { job: job.into(), ..Self::default() }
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
        drop((lock(&self.input).take(), lock(&self.channel).take(), lock(&self.adopted).take()));
        drop(lock(&self.image).take());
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
        run(&self.job, move |job| {
            let changes = Changes::open(job, &export.into(), base.as_deref(), offset as u64)?;
            changes.take(limit as usize).map(|change| Ok(change?.into())).collect()
        })
        .await
    }

    /// Returns the first bytes of an export; see [`shoal_backup::read_start`].
    #[napi]
    pub async fn read_start(
        &self,
        export: TransferExport,
        bytes: u32,
    ) -> Result<Either<Buffer, TransferFailure>> {
        run(&self.job, move |job| Ok(shoal_backup::read_start(job, &export.into(), bytes)?.into()))
            .await
    }

    /// Returns the byte from which an interrupted `receive` can resume.
    #[napi]
    pub fn position(&self) -> f64 {
        self.job.position() as f64
    }

    /// Zeroes the data of the export `within` some ascending ranges.
    #[napi]
    pub async fn clear(
        &self,
        export: TransferExport,
        within: Vec<ByteRange>,
    ) -> Result<Either<StreamTotals, TransferFailure>> {
        let within = ranges_of(&within);
        run(&self.job, move |job| Ok(shoal_backup::clear(job, &export.into(), &within)?.into()))
            .await
    }

    /// Reads the data of the export within a range; see [`shoal_backup::read_through`].
    #[napi]
    pub async fn read_through(
        &self,
        export: TransferExport,
        within: ByteRange,
    ) -> Result<Either<StreamTotals, TransferFailure>> {
        let range = within.start as u64..within.end as u64;
        run(
            &self.job,
            move |job| Ok(shoal_backup::read_through(job, &export.into(), range)?.into()),
        )
        .await
    }

    /// Copies ranges of the raw image on `fd`; see [`shoal_backup::copy_ranges`].
    #[napi]
    pub async fn copy_ranges(
        &self,
        export: TransferExport,
        fd: i32,
        ranges: Vec<ByteRange>,
    ) -> Result<Either<StreamTotals, TransferFailure>> {
        let source = File::from(borrow(fd)?.try_clone_to_owned().map_err(|error| failure(&error))?);
        let ranges = ranges_of(&ranges);
        run(&self.job, move |job| {
            Ok(shoal_backup::copy_ranges(job, &export.into(), &source, &ranges)?.into())
        })
        .await
    }

    /// Adds up the changes since the snapshot `base`, from the byte `start` on.
    #[napi]
    pub async fn measure(
        &self,
        export: TransferExport,
        base: Option<String>,
        start: f64,
    ) -> Result<Either<StreamTotals, TransferFailure>> {
        run(&self.job, move |job| {
            Ok(shoal_backup::measure(job, &export.into(), base.as_deref(), start as u64)?.into())
        })
        .await
    }

    /// Opens the channel that `send`, `read_header` and `forward` use if they get no descriptor.
    #[napi]
    pub async fn connect(
        &self,
        address: String,
        offer: ChannelOffer,
    ) -> Result<Either<ChannelTicket, TransferFailure>> {
        let slot = self.channel.clone();
        run(&self.job, move |job| {
            let channel = Channel::connect(job, &address, (&offer.host, &offer.ca), &offer.ticket);
            *lock(&slot) = Some(channel.map_err(StreamError::Io)?);
            Ok(ChannelTicket { ticket: offer.ticket })
        })
        .await
    }

    /// Duplicates the socket of a client for `accept`. The caller then closes its own descriptor.
    #[napi]
    pub fn adopt(&self, fd: i32) -> Result<()> {
        let socket = borrow(fd)?.try_clone_to_owned().map_err(|error| failure(&error))?;
        *lock(&self.adopted) = Some(socket.into());
        Ok(())
    }

    /// Opens the server's end of a data channel, on the adopted socket (see [`Channel::accept`]).
    #[napi]
    pub async fn accept(
        &self,
        certificate: String,
        key: String,
    ) -> Result<Either<ChannelTicket, TransferFailure>> {
        let socket = lock(&self.adopted).take().ok_or_else(|| failure(&"no socket was adopted"))?;
        let slot = self.channel.clone();
        run(&self.job, move |job| {
            let accepted = Channel::accept(job, socket, &certificate, &key);
            let (channel, ticket) = accepted.map_err(StreamError::Io)?;
            *lock(&slot) = Some(channel);
            Ok(ChannelTicket { ticket })
        })
        .await
    }

    /// Writes a stream to `fd`, or compressed to the channel; see [`shoal_backup::send`].
    #[napi]
    pub async fn send(
        &self,
        export: TransferExport,
        selection: StreamSelection,
        fd: Option<i32>,
    ) -> Result<Either<StreamTotals, TransferFailure>> {
        let (end, StreamSelection { from, to, origin, start, zeroes_gaps }) =
            (self.end(fd)?, selection);
        let origin = origin.map(Origin::try_from).transpose().map_err(|error| failure(&error))?;
        let selection = Selection { from, to, origin, start: start as u64, zeroes_gaps };
        run(&self.job, move |job| {
            end.write(job, |output| shoal_backup::send(job, &export.into(), selection, output))
        })
        .await
    }

    /// Passes the stream of `read_header` on to `fd` or the channel; see [`shoal_backup::forward`].
    #[napi]
    pub async fn forward(&self, fd: Option<i32>) -> Result<Either<StreamTotals, TransferFailure>> {
        let (end, (reader, _)) = (self.end(fd)?, self.take_input()?);
        run(&self.job, move |job| {
            end.write(job, |output| shoal_backup::forward(job, reader, output))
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
        let coverage = if is_raw { Coverage::Raw } else { Coverage::Sparse };
        run(&self.job, move |job| Ok(shoal_backup::digest(job, &export.into(), coverage)?.into()))
            .await
    }

    /// Reads the header of the stream on `fd` or the channel, and keeps the rest for `receive` or
    /// `forward`.
    #[napi]
    pub async fn read_header(
        &self,
        fd: Option<i32>,
    ) -> Result<Either<StreamHeader, TransferFailure>> {
        let slot = self.input.clone();
        let end = self.end(fd)?;
        run(&self.job, move |_| {
            // A channel has its own buffer, so another one would only add a copy.
            let (length, buffer_bytes, input) = match end {
                End::Descriptor(file) => (file.remaining(), BUFFER_BYTES, decompressed(file)?),
                End::Channel(channel) => (None, 0, decompressed(channel)?),
            };
            let reader = Reader::new(BufReader::with_capacity(buffer_bytes, input))?;
            let header = reader.header().clone();
            let origin = reader.manifest().map(|manifest| manifest.origin.into());
            *lock(&slot) = Some((reader, length));
            Ok(StreamHeader { from: header.from, to: header.to, size: header.size as f64, origin })
        })
        .await
    }

    /// Reads the start of the raw image on `fd`, and keeps the rest for `stream_image`.
    #[napi]
    pub async fn open_image(&self, fd: i32) -> Result<Either<ImageStart, TransferFailure>> {
        let slot = self.image.clone();
        let input = self.descriptor(fd)?;
        run(&self.job, move |_| {
            let image = RawImage::open(input)?;
            let container = image.container().map(str::to_owned);
            *lock(&slot) = Some(image);
            Ok(ImageStart { container })
        })
        .await
    }

    /// Starts to read the raw image of `open_image` as if it were a stream, and returns the header
    /// of that stream. The image must have `size` bytes.
    #[napi]
    pub async fn stream_image(&self, size: f64) -> Result<Either<StreamHeader, TransferFailure>> {
        let image = lock(&self.image).take().ok_or_else(|| failure(&"no image is open"))?;
        let slot = self.input.clone();
        let digest = self.image_digest.clone();
        run(&self.job, move |_| {
            let stream: Box<dyn Read + Send> = Box::new(image.into_stream(size as u64, digest));
            let reader = Reader::new(BufReader::with_capacity(BUFFER_BYTES, stream))?;
            *lock(&slot) = Some((reader, None));
            Ok(StreamHeader { from: None, to: None, size, origin: None })
        })
        .await
    }

    /// Returns the sparse digest of the image of `stream_image`, once all of it has been read.
    #[napi]
    pub fn image_digest(&self) -> Option<ContentDigest> {
        self.image_digest.get().copied().map(ContentDigest::from)
    }

    /// Writes a raw image to `fd`: that of `export`, or else that of the stream of `read_header`.
    #[napi]
    pub async fn write_image(
        &self,
        export: Option<TransferExport>,
        fd: i32,
    ) -> Result<Either<StreamTotals, TransferFailure>> {
        let output = self.descriptor(fd)?;
        if let Some(export) = export {
            let send = move |job: &Job| shoal_backup::send_image(job, &export.into(), output);
            return run(&self.job, move |job| Ok(send(job)?.into())).await;
        }
        let (reader, _) = self.take_input()?;
        run(&self.job, move |job| Ok(shoal_backup::forward_image(job, reader, output)?.into()))
            .await
    }

    /// Applies the stream of `read_header`; see [`shoal_backup::receive`].
    #[napi]
    pub async fn receive(
        &self,
        export: TransferExport,
    ) -> Result<Either<StreamTotals, TransferFailure>> {
        let (reader, length) = self.take_input()?;
        run(&self.job, move |job| {
            Ok(shoal_backup::receive(job, &export.into(), reader, length)?.into())
        })
        .await
    }
}

impl Transfer {
    fn end(&self, fd: Option<i32>) -> Result<End> {
        let Some(fd) = fd else {
            return lock(&self.channel)
                .take()
                .map(End::Channel)
                .ok_or_else(|| failure(&"no channel is open"));
        };
        self.descriptor(fd).map(End::Descriptor)
    }

    fn descriptor(&self, fd: i32) -> Result<Descriptor> {
        Descriptor::new(borrow(fd)?, self.job.clone()).map_err(|error| failure(&error))
    }

    fn take_input(&self) -> Result<Input> {
        lock(&self.input).take().ok_or_else(|| failure(&"no header was read"))
    }
}

/// The file descriptor or the network channel through which a stream is read or written.
enum End {
    Descriptor(Descriptor),
    Channel(Channel),
}

impl End {
    fn write(
        self,
        job: &Job,
        work: impl FnOnce(&mut dyn Write) -> Outcome<Totals>,
    ) -> Outcome<StreamTotals> {
        match self {
            Self::Descriptor(file) => {
                Ok(work(&mut BufWriter::with_capacity(BUFFER_BYTES, file))?.into())
            }
            Self::Channel(mut channel) => {
                let totals = compressed(job, &mut channel, work)?;
                channel.finish().map_err(StreamError::Io)?;
                Ok(totals.into())
            }
        }
    }
}

pub(crate) fn ranges_of(ranges: &[ByteRange]) -> Vec<Range<u64>> {
    ranges.iter().map(|one| one.start as u64..one.end as u64).collect()
}

pub(crate) fn borrow<'a>(fd: i32) -> Result<BorrowedFd<'a>> {
    if fd < 0 {
        return Err(failure(&"invalid file descriptor"));
    }
    // SAFETY: the caller keeps the descriptor open until its call has ended.
    Ok(unsafe { BorrowedFd::borrow_raw(fd) })
}

pub(crate) fn lock<T>(slot: &Mutex<T>) -> MutexGuard<'_, T> {
    slot.lock().expect("no holder panics")
}

type Outcome<T> = std::result::Result<T, Error>;

/// Runs `work` on a worker thread. A background job gets a thread of its own, with a low priority.
pub(crate) async fn run<T: Send + 'static>(
    job: &Arc<Job>,
    work: impl FnOnce(&Job) -> Outcome<T> + Send + 'static,
) -> Result<Either<T, TransferFailure>> {
    let job = job.clone();
    let result = spawn_blocking(move || {
        if !job.is_background() {
            return work(&job);
        }
        let thread = std::thread::spawn(move || {
            // SAFETY: the call takes no pointer. On Linux it affects only this thread.
            unsafe { libc::nice(BACKGROUND_NICENESS) };
            work(&job)
        });
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });
    let result = result.await.map_err(|panic| failure(&panic))?;
    Ok(result.map_or_else(|error| Either::B(error.into()), Either::A))
}

impl From<ChangedRange> for Change {
    fn from(ChangedRange { offset, length, zero }: ChangedRange) -> Self {
        Self { offset: offset as u64, length: length as u64, is_zero: zero }
    }
}

impl From<Error> for TransferFailure {
    fn from(error: Error) -> Self {
        let code = match &error {
            Error::Stream(StreamError::Io(cause)) => match cause.kind() {
                ErrorKind::NotFound => "not_found",
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded => "no_space",
                _ => "io",
            },
            Error::Stream(_) | Error::Damaged => "bad_request",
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

impl From<[u8; 32]> for ContentDigest {
    fn from(bytes: [u8; 32]) -> Self {
        Self { sha256: bytes.map(|byte| format!("{byte:02x}")).concat() }
    }
}

impl From<Range<u64>> for ByteRange {
    fn from(range: Range<u64>) -> Self {
        Self { start: range.start as f64, end: range.end as f64 }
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
