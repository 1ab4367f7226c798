//! The records that a cluster recovery and the removal of peers leave in the state.

pub mod history;
pub mod inventory;
pub mod restore;
mod retired;
pub mod withdrawal;
