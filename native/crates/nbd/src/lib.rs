//! The NBD front end (docs/internals/formats/nbd.md). [`Connection`] is the sans-IO server side of
//! one connection, which the runtime's I/O threads drive. [`kernel`] configures the kernel's nbd
//! client over netlink, and [`client`] is the client with which snapshots are sent and received.

#![warn(missing_docs)]

mod admission;
pub mod client;
mod connection;
mod constants;
mod context;
mod error;
mod export;
mod in_flight;
mod input;
pub mod kernel;
mod limits;
mod negotiation;
mod option;
mod outbox;
mod reply;
mod request;
mod send_buffer;

pub use connection::Connection;
pub use context::{Bitmap, MetaContext};
pub use error::{CloseReason, Errno, Violation};
pub use export::{BlockSizes, Export, ExportEntry, Exports, LookupError};
pub use limits::Limits;
pub use reply::{Extent, ReadPart};
pub use request::{Command, Event, Request, Tag};
pub use send_buffer::enlarge_send_buffer;
