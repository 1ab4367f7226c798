//! The target's side of iSCSI (RFC 7143), without I/O and without SCSI.
//!
//! A [`Connection`] turns the bytes of one initiator into [`Event`]s, and the caller's answers into
//! bytes. A session has one connection and error recovery level 0, so most errors end it. The caller
//! supplies the targets and their access rules as a [`Directory`].

#![warn(missing_docs)]

mod chap;
mod connection;
mod directory;
mod login;
mod outbox;
mod parameters;
mod pdu;
mod session;
#[cfg(test)]
mod tests;

pub use chap::TARGET_USER;
pub use connection::{Connection, Fault};
pub use directory::{Credentials, Directory, Listing, Lookup};
pub use login::{Login, Refusal};
pub use session::{Completion, Event, Function};
