//! The back end of a vhost-user-blk device: the vhost-user protocol, split virtqueues, and the requests
//! of virtio-blk (`docs/internals/vhost-user.md`, whose rules the comments cite).
//!
//! A [`Device`] is the state of one connection. It maps the files that its client passes, but never
//! waits and has no socket or clock; the runtime's front end does that I/O. Everything that a client
//! sends or shares is untrusted, and any fault in it is a [`Violation`].

#![warn(missing_docs)]

mod block;
mod device;
mod in_flight;
mod lent;
mod mapping;
mod memory;
mod message;
mod mutants;
mod queue;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use block::{Attachment, Disk, Part, Work};
pub use device::{Device, Output, Step};
pub use lent::LentPiece;
pub use message::{Inbox, Message};

/// Something that a client or its guest must not do. The caller closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Violation(pub &'static str);

type Result<T> = std::result::Result<T, Violation>;

fn require(condition: bool, fault: &'static str) -> Result<()> {
    if condition { Ok(()) } else { Err(Violation(fault)) }
}

/// Returns the field at `offset` of a structure that has been copied into private memory.
fn field<const N: usize>(bytes: &[u8], offset: usize) -> Result<[u8; N]> {
    let found = bytes.get(offset..).and_then(<[u8]>::first_chunk);
    found.copied().ok_or(Violation("a message is too short"))
}
