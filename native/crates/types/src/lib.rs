//! Types shared by every crate of the data plane: IDs, epochs, geometry, checksums, buffers,
//! replication messages and store operations.
//!
//! This crate performs no I/O and reads no clock.

#![warn(missing_docs)]

#[cfg(not(feature = "typescript"))]
extern crate shoal_no_typescript as ts_rs;
// Cargo would otherwise report an unused dependency.
#[cfg(feature = "typescript")]
use shoal_no_typescript as _;

pub mod backoff;
pub mod buffer;
pub mod chain;
pub mod checksum;
pub mod cipher;
mod deadline;
pub mod epoch;
pub mod erasure;
pub mod fast_hash;
pub mod geometry;
pub mod id;
mod invariant;
pub mod message;
mod mutant;
pub mod mutants;
pub mod pg;
pub mod placement_hash;
pub mod placement_shards;
pub mod reader;
pub mod rng;
pub mod split;
pub mod store_op;

pub use backoff::Backoff;
pub use buffer::{AlignedBuf, BlockBytes};
pub use chain::{LayerSet, Presence};
pub use deadline::earliest;
pub use epoch::{ChainEpoch, HeadEpoch, MapEpoch, PgEpoch, Seq, Version};
pub use erasure::Layout;
pub use geometry::BLOCK_BYTES;
pub use id::{DiskId, LayerId, LineageId, PeerId, PgId, PolicyId, SnapshotId, VolumeId};
pub use invariant::{checks_invariants, suspend_invariants};
pub use message::{BlockState, Body, Refusal, Reply, Request, Role, WriteOrigin};
pub use pg::PgView;
pub use store_op::{CopyItem, Raise, RepairSource, Reservation, StoreError, StoreOp, StoreReply};
