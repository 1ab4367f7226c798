//! What one peer makes of the cluster state, and what it asks of the cluster. Pure: the data process
//! and the simulator act on the same answers.

mod disks;
mod heads;
mod lost;
mod rejoins;
mod stores;
mod tokens;
mod told;
mod views;

pub use disks::{first_share, new_disk, resize};
pub use heads::{
    attached_to, gone_devices, head_config, head_reads, is_remembered_as_fenced, is_taken_over,
    orphaned_heads,
};
pub use lost::{
    BLOCK_LOST, BLOCK_READABLE, FADES_AFTER, LostBlocks, fading, lost_blocks, lost_copies,
};
pub use rejoins::Rejoins;
pub use stores::{
    Forgotten, admitted, blocked_by, bring_up_to_date, cancel_join, doomed_on, has_changed,
    has_left, is_announced, is_doomed, is_filled, is_joining, is_last_worthless, is_out, join_of,
    last_in_sync, leave_failing, owner_of_layer, report_kind, restart_join, set_down,
    sources_instead_of, stand, stand_peer, waits_for_purge, worthless,
};
pub use tokens::token_expiry_ms;
pub use told::{StoreNews, StoreTold};
pub use views::{changed_views, views_of, views_to_tell};

#[cfg(test)]
mod tests;
