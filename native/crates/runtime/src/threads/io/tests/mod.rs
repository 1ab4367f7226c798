//! The fixtures for tests of whole I/O threads. Each front end runs the [`suite`] from its own tests.

mod gateway;
pub mod loans;
pub mod rig;
pub mod successors;
pub mod suite;
