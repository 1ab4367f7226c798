//! Tests of the state machine, by subject.

mod alerts;
mod api_access;
mod changes;
mod clock;
mod codec;
mod commands;
mod drivers;
mod erasure;
mod faults;
mod formats;
#[path = "../../../../../test/golden/golden.rs"]
mod golden;
mod growth;
mod held_names;
mod integrity;
mod inventory;
mod io_limits;
mod iscsi;
mod keys;
mod locks;
mod losses;
mod mirror_exploration;
mod placement;
mod properties;
mod random;
mod random_sequences;
mod recycle_bin;
mod request_history;
mod reservations;
mod restore;
mod review;
mod services;
mod sharing;
mod sites;
mod snapshots;
mod tasks;
