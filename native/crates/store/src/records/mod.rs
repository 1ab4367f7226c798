//! The records of the two logs and of the root, as specified in docs/internals/formats/store.md.
//!
//! They are built from the encodings of `ondisk` and the entries of `index`. These modules perform
//! no I/O, and know nothing of the state to which the records are applied.

pub mod data_record;
pub mod meta_record;
pub mod root;
pub mod rows;
