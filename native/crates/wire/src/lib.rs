//! The peer-to-peer wire protocol: peer identities, mutual TLS, the hello exchange, frames,
//! replication messages and the choice of network paths (docs/internals/formats/wire.md).
//!
//! The crate is sans-IO, except for reading and writing key files. The runtime owns the sockets and
//! the clock, and drives one [`link::Link`] per connection.

#![warn(missing_docs)]

pub mod codec;
mod cursor;
pub mod forward;
pub mod frame;
pub mod hello;
pub mod identity;
pub mod link;
pub mod paths;
pub mod service;
pub mod stream;
#[cfg(test)]
mod testing;
pub mod trust;

pub use cursor::Malformed;
use shoal_engine::mutants;
