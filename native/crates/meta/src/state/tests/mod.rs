//! Tests of the state machine, by subject.

mod alerts;
mod api_access;
mod changes;
mod clock;
mod commands;
mod drivers;
mod erasure;
mod faults;
mod growth;
mod integrity;
mod inventory;
mod iscsi;
mod locks;
mod losses;
mod mirror_exploration;
mod placement;
mod properties;
mod recycle_bin;
mod request_history;
mod restore;
mod review;
mod sharing;
mod sites;
mod snapshots;
mod tasks;
