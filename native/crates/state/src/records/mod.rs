//! The records that make up the cluster state, with their validation and encodings. Only the
//! `tables` and `apply` modules change them.

pub mod alerts;
pub mod api_access;
pub mod authority;
pub mod clock;
pub mod counters;
pub mod disk;
pub mod documents;
pub mod drive;
pub mod event;
pub mod export;
pub mod failed_commands;
pub mod faults;
pub mod fill;
pub mod grant;
pub mod held_names;
pub mod integrity;
pub mod io_limits;
pub mod iscsi;
pub mod keys;
pub mod layers;
pub mod leases;
pub mod losses;
pub mod maintenance;
pub mod mirror_state;
pub mod peer;
pub mod pg;
pub mod placement;
pub mod policy;
pub mod recovery;
pub mod request_history;
pub mod reservation;
pub mod services;
pub mod sharing;
pub mod sites;
pub mod snapshot_work;
pub mod tasks;
pub mod tie_break;
pub mod token;
pub mod verification;
pub mod volume;

pub mod voters;
