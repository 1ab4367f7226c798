//! The storage engine of one disk: a data log, a metadata log, a paged block index and checkpoints.
//! The design is in docs/internals/store.md, and the format in docs/internals/formats/store.md.
//!
//! Everything here is a synchronous state machine that neither blocks nor reads a clock. A driver
//! (the runtime or the simulator) polls it for [`DiskIo`] commands, executes them, and reports each
//! completion with `on_io`. The life cycle of a disk is:
//!
//! 1. [`probe()`] identifies what the disk holds.
//! 2. [`Format`] writes an empty store.
//! 3. [`Recovery`] reads the store into a [`RecoveredStore`], without writing.
//! 4. [`Opening`] writes the first log record of this start.
//! 5. [`Store`] serves [`StoreOp`](shoal_types::StoreOp)s, and [`Scrub`] verifies its content.

#![warn(missing_docs)]

mod admission;
mod apply;
mod background;
mod bad_cells;
mod batch;
mod check;
mod checkpoint;
mod codec;
mod commit;
mod crc_overlay;
mod crc_table;
mod data_record;
mod dirty;
pub mod error;
mod fold;
mod format;
mod free_map;
mod index;
pub mod io;
pub mod layout;
mod list;
pub mod map;
mod meta_record;
mod mutants;
mod named_cells;
mod need;
mod op;
mod pace;
pub mod params;
mod probe;
mod purge;
mod read;
mod recovery;
mod repair;
mod ring;
mod root;
mod scrub;
mod space;
mod state;
pub mod stats;
mod store;
pub mod superblock;
mod tables;
mod task;
#[cfg(test)]
mod tests;
mod unsettled;

pub use error::{Damage, FormatError, RecoveryError};
pub use format::Format;
pub use io::{DiskIo, IoError, IoId, IoKind, Output};
pub use map::{MapHeader, MapOrder, MapRefused, SlotHeader};
pub use params::{Budget, FormatParams, Identity, Params};
pub use probe::{PROBE_BYTES, Probe, probe};
pub use recovery::{Opening, RecoveredStore, Recovery};
pub use scrub::{BadBlock, Scrub, ScrubStats, ScrubStep};
pub use stats::{Memory, RecoveryStats, Stats};
pub use store::Store;
pub use superblock::Superblock;
pub use tables::LayerState;
