//! Reads what a peer has stored, without a running peer: the cluster state on its disks, its keys
//! and the state of its stores.
//!
//! The supervisor uses it to open a store and for `cluster recover --from-disks`. Crate `rescue`
//! uses the same code, so that both choose the same state.

#![warn(missing_docs)]

pub mod backup_selection;
pub mod disk_backup;
mod disk_contents;
pub mod keyring;

pub use disk_contents::{describe, member_state};
