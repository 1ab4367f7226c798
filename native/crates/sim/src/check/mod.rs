//! Checkers: what must be true of a history and of the stores.

mod linearizability;
pub mod value;

pub use linearizability::{Action, Register, is_linearizable};
