//! The on-disk structures and their encodings, as specified in docs/internals/formats/store.md.
//!
//! These modules perform no I/O. Index pages, the content of the logs and of the root, and the
//! cluster state backup are encoded by `index`, `records` and `state_backup`.

pub mod batch;
pub mod codec;
pub mod layout;
pub mod packed_piece;
pub mod superblock;
