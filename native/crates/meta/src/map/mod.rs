//! The topology map: peers, disks, policies and PG tables, versioned by one epoch. It is the part
//! of the cluster state that a peer needs in order to place data and serve I/O. This module derives
//! the map and its deltas from the state and encodes them (`docs/internals/formats/meta.md`,
//! section 3).

mod delta;
mod disk;
mod table;
mod topology;

pub use delta::{DeltaError, MapDelta, MapUpdate, map_delta};
pub use disk::MapDisk;
pub use table::MapTable;
pub use topology::TopologyMap;

#[cfg(test)]
mod tests;
