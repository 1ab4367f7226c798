//! Detection and repair of corruption (docs/internals/store.md, "Scrub and repair").
//!
//! The driver runs a `scrub`, which starts a `metadata_check` and then reads all data. The member
//! fetches good data for each corrupt block and submits a `repair`.

pub mod metadata_check;
pub mod repair;
pub mod scrub;
