//! The on-disk structures and their encodings, as specified in docs/internals/formats/store.md.
//!
//! These modules perform no I/O. Index pages and the cluster state backup are encoded by `index`
//! and `state_backup`.

pub mod batch;
pub mod codec;
pub mod data_record;
pub mod layout;
pub mod meta_record;
pub mod packed_piece;
pub mod root;
pub mod superblock;
