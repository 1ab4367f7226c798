//! Checkers of client histories: linearizability, and the data pattern that identifies each write.
//! The simulated cluster and the interleaving search both use them.

mod linearizability;
pub mod value;

pub use linearizability::{Action, Register, is_linearizable};
