//! Moves snapshots between NBD exports and streams, computes their digests, and builds the objects of backups
//! (docs/internals/formats/backup.md). All functions block. The addon calls them on a worker thread,
//! so that no volume data passes through JavaScript.

#![warn(missing_docs)]

mod age;
mod buffer;
mod bypass;
mod changed_data;
mod changes;
mod channel;
mod compression;
mod descriptor;
mod digest;
mod image_server;
mod job;
mod object_io;
mod part;
mod raw_image;
mod receive;
mod send;
pub mod stream;

pub use age::Identity;
pub use buffer::Buffer;
pub use changed_data::{measure, read_start};
pub use changes::{Change, Changes};
pub use channel::Channel;
pub use compression::{compressed, decompressed};
pub use descriptor::Descriptor;
pub use digest::{Coverage, digest, read_through};
pub use image_server::{ImageServer, PendingRead};
pub use job::{Export, Job};
pub use object_io::{
    FileFacts, HttpClient, HttpReply, crc32, create_file, list_directory, read_file, remove_file,
    write_file,
};
pub use part::{PART_BYTES_MAX, PartContent, pack};
pub use raw_image::{RawImage, forward_image, send_image};
pub use receive::{clear, copy_ranges, receive};
pub use send::{Selection, forward, send};
pub use shoal_nbd::client::ClientError;

/// The largest read or write, in bytes.
const REQUEST_BYTES_MAX: u64 = 1 << 20;

/// The reason why a transfer failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The stream is invalid, or cannot be read or written.
    #[error(transparent)]
    Stream(#[from] stream::StreamError),
    /// The export cannot be read or written.
    #[error(transparent)]
    Export(#[from] ClientError),
    /// An object of a backup fails its checks.
    #[error("the object is damaged")]
    Damaged,
}

/// The volume data that a stream describes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The bytes of its data records.
    pub data_bytes: u64,
    /// The bytes that its zero records cover.
    pub zero_bytes: u64,
}
