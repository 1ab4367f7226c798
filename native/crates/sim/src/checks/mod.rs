//! The checkers. Each keeps its own record of what it has seen, reads the [`Context`], and fails
//! the run on a violation. The cluster calls them as events happen, and they never call it.

mod atlas;
mod audits;
mod crossings;
mod grants;
mod guarantees;
mod histories;
mod keys;
mod leaks;
mod losses;
mod missed_changes;
mod observer;
mod replicas;
mod reservations;
mod shared;
mod snapshots;
mod time;
mod write_ahead;

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::insync::PgRecord;
use shoal_types::{DiskId, MapEpoch, PeerId, PgId};

use crate::context::Context;
use audits::Audits;
use crossings::Crossings;
use grants::Grants;
use guarantees::Guarantees;
use keys::Keys;
use reservations::Reservations;
use shared::Ledger;
use time::TimeOrigin;

pub use atlas::{Atlas, needs_damaged_replica, unreadable_blocks};
pub use audits::audit_random_chunk;
pub use guarantees::{check_epochs_are_new, recoveries_before};
pub use histories::{Histories, OpKind, PendingOp, Timeline, sector_values};
pub use leaks::{check_bounds, check_nothing_leaks, find_stray_block};
pub use replicas::{check_members_agree, check_states_agree, read_stored, stored_blocks};
pub use snapshots::reads::is_snapshot_read;
pub use snapshots::{Snapshots, is_open_reader};
pub use write_ahead::SavedStates;

#[derive(Default)]
pub struct Checks {
    pub histories: Histories,
    pub atlas: Atlas,
    pub guarantees: Guarantees,
    pub snapshots: Snapshots,
    pub ledger: Ledger,
    pub keys: Keys,
    pub reservations: Reservations,
    pub grants: Grants,
    pub audits: Audits,
    pub crossings: Crossings,
    pub saved_states: SavedStates,
    time: TimeOrigin,
    /// The map epoch and the disks of the newest state that was observed.
    map_epoch: Option<MapEpoch>,
    known_disks: BTreeSet<DiskId>,
    excluded: BTreeSet<PeerId>,
    /// The records of the oracle when they were last observed.
    oracle_records: BTreeMap<PgId, PgRecord>,
}

impl Checks {
    /// Returns whether the disk's content may be destroyed: each PG in which it is in sync has
    /// another healthy in-sync member, and no cluster recovery is unresolved.
    pub fn may_lose(&self, disk: DiskId, cx: &Context) -> bool {
        let other = |record| self.atlas.is_safe_without(record, disk, cx);
        cx.committed.records.values().all(|r| !r.is_in_sync(disk) || other(r))
            && !self.guarantees.is_recovery_unresolved()
    }
}
