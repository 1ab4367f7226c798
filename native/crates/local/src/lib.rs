//! Queries and commands that one peer derives from the cluster state, and the small trackers that
//! go with them. Nothing here performs I/O, so the data process and the simulator share these
//! decisions.

#![warn(missing_docs)]

mod authority;
mod chains;
mod compression;
mod disks;
mod disputes;
mod heads;
mod integrity;
mod keys;
mod lifecycle;
mod locality;
mod process_gate;
mod reservations;
mod resync_backoff;
mod scope;
mod sequencer;
mod sequencer_timing;
mod shared;
mod sources;
mod store_views;
mod stores;
mod views;
mod write_ahead;

pub use authority::{AuthorityDuty, AuthorityStep, StoredAuthority};
pub use chains::{ChainCache, ChainTracker, chain_of, volume_chains};
pub use compression::{CompressedVolumes, CompressionTracker};
pub use disks::{is_owned_elsewhere, new_disk, resize, set_initial_weight};
pub use disputes::{dispute_report, disputes_on, obsolete_disputes};
pub use heads::{detach_missing_devices, head_config, head_reads};
pub use integrity::{
    lost_blocks_on, pending_scrubs, recovered_blocks, unreported_losses, volume_block,
};
pub use keys::{KeyStep, key_steps, keys_of, may_hold_keys, may_receive_keys, unwrap_path};
pub use lifecycle::*;
pub use locality::avoided_disks;
pub use process_gate::{Admission, ProcessGate};
pub use reservations::ReservationPlanner;
pub use scope::Scope;
pub use sequencer::{
    Action, HeadEntry, HeadKey, HeadSequencer, HeadState, Input, PeerView, Purpose, VolumeInput,
};
pub use sequencer_timing::SequencerTiming;
pub use shared::Ticket;
pub use sources::{Sources, alternative_sources};
pub use store_views::{StoreUpdate, StoreViewTracker};
pub use stores::{
    DeletedVolumes, ReportKind, admitted_pgs, blocked_by, drain_failing_disk, has_changed,
    invalid_replicas, is_fully_evicted, is_rebuilt, last_in_sync, layers_to_purge,
    must_purge_layer, report_kind, restart_pg, set_disk_state, set_down, set_peer_state,
};
pub use views::{changed_views, views_of, views_to_publish};
pub use write_ahead::{Released, SavedState, WriteAhead};

use shoal_engine::mutants;

#[cfg(test)]
mod tests;
