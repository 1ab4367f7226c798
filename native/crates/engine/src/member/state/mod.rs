//! What the store holds, as it will be once all submitted operations are durable. Every request is
//! checked against this state.
//!
//! - [`Replicas`] has one [`Replica`] per PG: its epoch, view, marks and history.
//! - [`shards`] has the pending writes of an erasure-coded replica.
//! - [`Volumes`] has what spans PGs: head epochs, layers and chain epochs.

mod chain_epochs;
mod deleted_layers;
mod history;
mod marks;
mod replica;
mod replicas;
pub mod shards;
mod volumes;

pub use chain_epochs::{ChainTable, VolumeChains};
pub use marks::{MarkTable, Marks};
pub use replica::{Replica, Trust};
pub use replicas::Replicas;
pub use volumes::Volumes;
