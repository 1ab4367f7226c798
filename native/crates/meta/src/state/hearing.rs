//! What the disks of a recovered cluster hold. The survivor's word on who is in sync may be old: a copy may have left since,
//! been emptied, or have joined. SO NOTHING IS SERVED, AND NO COPY FILLED, BEFORE EVERY DISK THAT IS THERE HAS SAID WHAT IT
//! HAS, and each group goes on from the best of them (`shoal_engine::insync::PgRecord::compare`).

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::insync::ReplicaState;
use shoal_types::pg::HeldReplica;
use shoal_types::{DiskId, PgEpoch, PgId};

use crate::codec::codec_struct;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hearing {
    /// Until the leader ends it.
    pub is_open: bool,
    /// Disks that have said nothing yet; also later they do so before they serve.
    pub unheard: BTreeSet<DiskId>,
    /// What the others said, of groups that are not decided.
    pub told: BTreeMap<DiskId, Told>,
    /// Groups of which only disks that are unheard can have the data.
    pub waiting: BTreeSet<PgId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Told {
    /// It lost writes, or was made anew since the survivor's last word: what it does not name is missing there.
    pub is_other: bool,
    pub copies: BTreeMap<PgId, HeldReplica>,
}

impl Told {
    pub fn new(is_other: bool, copies: &[HeldReplica]) -> Self {
        Self { is_other, copies: copies.iter().map(|copy| (copy.pg, *copy)).collect() }
    }

    fn held(&self, pg: PgId) -> ReplicaState {
        match self.copies.get(&pg) {
            Some(HeldReplica { until, newest, is_partial: false, .. }) => {
                ReplicaState::Valid { until: *until, newest: *newest }
            }
            None if !self.is_other => {
                ReplicaState::Valid { until: PgEpoch::ZERO, newest: PgEpoch::ZERO }
            }
            Some(_) | None => ReplicaState::Invalid,
        }
    }
}

impl Hearing {
    pub fn begin(disks: impl Iterator<Item = DiskId>) -> Self {
        let unheard: BTreeSet<DiskId> = disks.collect();
        Self { is_open: !unheard.is_empty(), unheard, ..Self::default() }
    }

    pub fn held(&self, disk: DiskId, pg: PgId) -> ReplicaState {
        if self.unheard.contains(&disk) {
            return ReplicaState::Unreported;
        }
        self.told.get(&disk).map_or(ReplicaState::Invalid, |told| told.held(pg))
    }

    /// People do without it.
    pub fn forget_disk(&mut self, disk: DiskId) {
        self.unheard.remove(&disk);
        self.told.remove(&disk);
    }

    /// Once nothing is served only because of these groups, the rest is of no use any more.
    pub fn wait_for(&mut self, waiting: BTreeSet<PgId>) {
        for told in self.told.values_mut() {
            told.copies.retain(|pg, _| waiting.contains(pg));
        }
        if waiting.is_empty() {
            self.told.clear();
        }
        self.waiting = waiting;
    }
}

codec_struct!(Told { is_other, copies });
codec_struct!(Hearing { is_open, unheard, told, waiting });

#[cfg(test)]
#[path = "hearing_tests.rs"]
mod tests;
