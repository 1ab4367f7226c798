//! Thin wrappers around operating system services that several threads use. They hold no state.

pub mod capabilities;
pub mod clock;
pub mod error;
pub mod machine;
pub mod random;
pub mod resolve;
pub mod socket_file;
