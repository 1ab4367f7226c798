//! The checkers. Each keeps its own record of what it has seen, reads the [`Context`], and fails
//! the run on a violation. The cluster calls them as events happen. They cannot change the simulated
//! world, so no check can repair or disturb what it judges.

mod audits;
mod branches;
mod crossings;
mod fills;
mod grants;
mod guarantees;
mod histories;
mod keys;
mod leaks;
mod losses;
mod missed_changes;
mod ranks;
mod read_leases;
mod reopened_stores;
mod replicas;
mod reservations;
mod restricted;
mod scope;
mod shared;
mod snapshots;
mod time;
mod write_ahead;

use shoal_types::DiskId;

use crate::atlas::Atlas;
use crate::context::Context;
use crate::key_files::Keys;
use audits::Audits;
use crossings::Crossings;
use fills::Fills;
use grants::Grants;
use guarantees::Guarantees;
use ranks::Ranks;
use reservations::Reservations;
use shared::Ledger;
use time::TimeOrigin;

pub use audits::restores_erased_chunk;
pub use branches::{find_split, find_unhandled_split, leads_alone};
pub use fills::{OUTDATED, check_job_head, value_in_backup};
pub use grants::Grant;
pub use guarantees::{check_epochs_are_new, has_partial_last_replica, recoveries_before};
pub use histories::{Histories, OpKind, PendingOp, Timeline, sector_values};
pub use leaks::{check_bounds, check_idle_disk, check_idle_heads, find_stray_block};
pub use read_leases::find_deposed_lease;
pub use reopened_stores::find_unrecovered;
pub use replicas::{Replicas, check_block, check_row, check_states_agree, current_shard};
pub use restricted::find_excess_of_client;
pub use scope::find_missed_volume;
pub use snapshots::reads::is_snapshot_read;
pub use snapshots::{Snapshots, is_open_reader};
pub use write_ahead::SavedStates;

#[derive(Default)]
pub struct Checks {
    pub histories: Histories,
    pub atlas: Atlas,
    pub guarantees: Guarantees,
    pub ranks: Ranks,
    pub snapshots: Snapshots,
    pub ledger: Ledger,
    pub keys: Keys,
    pub reservations: Reservations,
    pub fills: Fills,
    pub grants: Grants,
    pub audits: Audits,
    pub crossings: Crossings,
    pub saved_states: SavedStates,
    pub time: TimeOrigin,
}

impl Checks {
    /// Allows one loss in each PG that has come to depend on a replica with a shortened log.
    pub fn note_shortened_logs(&mut self) {
        for pg in self.atlas.take_pgs_on_shortened_logs() {
            self.guarantees.losses.add_shortened_log(pg, self.histories.now());
            self.snapshots.note_loss();
        }
    }

    /// Returns whether the disk's content may be destroyed: each PG in which it is in sync has
    /// another healthy in-sync member, and no cluster recovery is unresolved.
    pub fn may_lose(&self, disk: DiskId, cx: &Context) -> bool {
        let other = |record| self.atlas.is_safe_without(record, disk, cx);
        cx.committed.records.values().all(|r| !r.is_in_sync(disk) || other(r))
            && !self.guarantees.is_recovery_unresolved()
    }
}
