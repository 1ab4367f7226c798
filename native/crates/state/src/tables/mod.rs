//! The tables of the cluster state. Each owns its records, changes them through its own methods, and
//! has a `check` of its invariants. A method names the other tables that it needs as parameters.
//!
//! The fields of a table that is defined here are visible only within this folder, for `snapshot`,
//! `from_view` and `client_view`. The other tables are plain records that the control process receives as they are.

mod access;
mod alerts;
mod client_view;
mod disks;
mod exports;
mod faults;
mod from_view;
mod integrity;
mod iscsi;
mod journal;
mod keys;
mod leases;
mod maintenance;
mod outline_parts;
mod peers;
mod placement;
mod recovery;
mod services;
mod sites;
mod snapshot;
#[cfg(feature = "testing")]
mod testing;
mod volumes;

pub use access::Access;
pub(crate) use access::check_certificate;
pub(crate) use client_view::client_view;
pub use disks::Disks;
pub use exports::{ExportRecords, Exports};
pub use journal::Journal;
pub use peers::Peers;
pub use placement::Placement;
pub(crate) use placement::refused;
pub use services::Services;
pub(crate) use sites::{members, tier_ms};
#[cfg(feature = "testing")]
pub use testing::content;
pub use volumes::Volumes;
pub(crate) use volumes::placements;
