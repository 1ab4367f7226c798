//! The records that make up the cluster state, with their validation and encodings. Only the
//! `apply` and `recovery` modules change them.

pub mod alerts;
pub mod api_access;
pub mod clock;
pub mod counters;
pub mod disk;
pub mod drive;
pub mod event;
pub mod export;
pub mod failed_commands;
pub mod faults;
pub mod integrity;
pub mod io_limits;
pub mod iscsi;
pub(super) mod keys;
pub(super) mod layers;
pub mod leases;
pub mod losses;
pub mod maintenance;
pub(super) mod mirror_state;
pub mod peer;
pub mod pg;
pub mod placement;
pub mod policy;
pub mod request_history;
pub mod reservation;
pub mod services;
pub(super) mod sharing;
pub(super) mod sites;
pub(super) mod snapshot_work;
pub(super) mod tasks;
pub mod token;
pub mod verification;
pub mod volume;
pub mod volume_table;
pub mod voters;
