//! Moves snapshots between NBD exports and streams, and computes their digests
//! (docs/internals/formats/backup.md). All functions block. The addon calls them on a worker thread,
//! so that no volume data passes through JavaScript.

#![warn(missing_docs)]

mod changed_data;
mod changes;
mod descriptor;
mod digest;
mod job;
mod receive;
mod send;
pub mod stream;

pub use changes::{Change, Changes};
pub use descriptor::Descriptor;
pub use digest::{Coverage, digest};
pub use job::{Export, Job};
pub use receive::receive;
pub use send::send;
pub use shoal_nbd::client::ClientError;

/// The largest read or write, in bytes.
const REQUEST_BYTES_MAX: u64 = 1 << 20;
/// The number of requests in flight.
const DEPTH: usize = 32;

/// The reason why a transfer failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The stream is invalid, or cannot be read or written.
    #[error(transparent)]
    Stream(#[from] stream::StreamError),
    /// The export cannot be read or written.
    #[error(transparent)]
    Export(#[from] ClientError),
}

/// The volume data that a stream describes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The bytes of its data records.
    pub data_bytes: u64,
    /// The bytes that its zero records cover.
    pub zero_bytes: u64,
}
