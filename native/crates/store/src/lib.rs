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
//!
//! A write is durable once it is in the data log. In the background, a *fold* moves it to its place and
//! indexes it, and a *checkpoint* frees the metadata log (`background`).
//!
//! A rescue stops after step 3, and reads through a [`ReadOnlyStore`].

#![warn(missing_docs)]

mod background;
mod cipher;
mod context;
mod error;
mod format;
mod index;
mod io;
mod log;
mod mutants;
mod ondisk;
mod ordered_map;
mod params;
mod probe;
mod read;
mod records;
mod recovery;
mod space;
mod state;
mod state_backup;
mod stats;
mod store;
mod superblock_update;
mod task;
#[cfg(test)]
mod tests;
mod untrusted;
mod write;

pub use background::wipe::{WipeOrder, WipeProgress};
pub use cipher::DiskCipher;
pub use error::{Damage, FormatError, GrowError, RecoveryError};
pub use format::Format;
pub use io::{Device, DiskIo, IoError, IoId, IoKind, Output};
pub use ondisk::layout;
pub use ondisk::superblock::Superblock;
pub use params::{Budget, FormatParams, Identity, LogDevice, Params};
pub use probe::{ERASING, PROBE_BYTES, Probe, probe};
pub use read::{CellRead, ReadPlan};
pub use recovery::{Opening, RecoveredStore, Recovery, TornBatch};
pub use state::tables::LayerState;
pub use state_backup::{MapHeader, MapOrder, MapRefused, SlotHeader};
pub use stats::{Memory, RecoveryStats, Stats};
pub use store::Store;
pub use store::read_only::ReadOnlyStore;
pub use store::scrub::{BadBlock, Scrub, ScrubStats, ScrubStep};
pub use store::stack_scan::{ScanStep, StackScan};
pub use task::DiskTask;
pub use untrusted::decode_untrusted;
pub use write::change::DIRECT_BLOCKS_MIN;
