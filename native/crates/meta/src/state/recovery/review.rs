//! What a recovered cluster has learned about the changes that its survivor missed
//! (`docs/internals/protocol.md`, rules 37 to 39).
//!
//! A review lasts from `cluster recover` until the operator finishes the recovery. Meanwhile nothing
//! that the state does not know is purged or overwritten. `apply/review.rs` records the findings.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use shoal_engine::head::SweepTask;
use shoal_engine::insync::PgRecord;
use shoal_types::{DiskId, PeerId, VolumeId, checksum, mutant};
use ts_rs::TS;

use crate::codec::{Codec, Writer, codec_struct};
use crate::level;
use crate::state::{ClusterState, Volume};

/// The number of volumes that a [`NewerState`] names.
pub(in crate::state) const NAMES_MAX: usize = 32;

/// An unfinished cluster recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct RecoveryReview {
    /// The state from which each unfinished recovery started, oldest first.
    pub bases: Vec<RecoveryBase>,
    /// The peers that keep a newer state instead of following the recovery, by ascending ID.
    pub newer: Vec<NewerState>,
    /// The volumes whose layers on the disks differ from those in the state.
    pub changed: BTreeSet<VolumeId>,
    /// The changed volumes that have not been served since the recovery. They get no head.
    pub held: BTreeSet<VolumeId>,
    /// The volumes that disks hold and that the state does not list.
    pub unknown: BTreeSet<VolumeId>,
    /// The disks that reported late with newer data. They stay closed, so that no resync overwrites it.
    pub withheld: BTreeSet<DiskId>,
}

/// The state from which a recovery started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct RecoveryBase {
    /// Its incarnation.
    pub incarnation: u32,
    /// Its log index.
    pub index: u64,
    /// A checksum of its volumes and of the members of its PGs.
    pub digest: u32,
}

/// A state that is newer than the one from which the cluster was recovered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct NewerState {
    /// The peer that has it.
    pub peer: PeerId,
    /// Its log index.
    pub index: u64,
    /// Its cluster time, in ms since the Unix epoch.
    pub time_ms: u64,
    /// The names of at most 32 volumes that it describes differently.
    pub volumes: Vec<String>,
    /// The number of PGs that have continued from replicas which it knows to be stale.
    pub stale_pgs: u64,
}

impl RecoveryReview {
    /// Counts the findings. They are only ever added, so the count identifies what the operator saw.
    pub fn findings(&self) -> u64 {
        (self.newer.len() + self.changed.len() + self.unknown.len() + self.withheld.len()) as u64
    }
}

impl ClusterState {
    /// Returns the review of a cluster recovery that the operator has not finished.
    pub fn review(&self) -> Option<&RecoveryReview> {
        self.history.review.as_ref()
    }

    /// Returns whether the volume, or one that it reads from, waits for the end of the review.
    pub fn is_held(&self, volume: &Volume) -> bool {
        mutant!(ChangedVolumeServed => return false);
        let Some(review) = self.review() else { return false };
        let mut sources = self.ancestors(volume).map(|parent| parent.volume).chain([volume.id]);
        sources.any(|id| review.held.contains(&id))
    }

    /// Returns the merge or flatten that the volume's head may run now. During a review there is none:
    /// it could overwrite a snapshot that the survivor missed, or stop short of a missed resize.
    pub fn permitted_sweep(&self, volume: &Volume) -> Option<SweepTask> {
        mutant!(SweepDuringReview => return volume.next_sweep());
        let is_blocked = self.review().is_some() || self.is_reversal_blocked(volume);
        if is_blocked { None } else { volume.next_sweep() }
    }

    /// Opens the review, or extends an unfinished one. This state is the base of a recovery.
    pub(super) fn begin_review(&mut self) {
        let (incarnation, index, digest) = (self.incarnation, self.index, self.digest());
        let review = self.history.review.get_or_insert_default();
        review.bases.push(RecoveryBase { incarnation, index, digest });
        // These peers and disks report to the new incarnation again.
        review.newer.clear();
        review.withheld.clear();
    }

    /// Describes what `recovered` lacks of this state, which `peer` has. Returns `None` if the peer
    /// loses nothing by following the recovery, or if the operator has accepted the loss (rule 38).
    pub fn newer_than(&self, recovered: &Self, peer: PeerId) -> Option<NewerState> {
        mutant!(NewerStateDiscarded => return None);
        let mut bases = recovered.review()?.bases.iter();
        let base = bases.find(|base| base.incarnation == self.incarnation)?;
        if self.index <= base.index {
            return None;
        }
        let stale_pgs = self.count_stale_pgs(recovered);
        if stale_pgs == 0 && self.digest() == base.digest {
            return None;
        }
        let volumes = self.differing_volumes(recovered).take(NAMES_MAX).cloned().collect();
        Some(NewerState { peer, index: self.index, time_ms: self.time_ms, volumes, stale_pgs })
    }

    /// An open inventory has chosen no replicas yet, and finds the newest ones by itself (rule 32).
    fn count_stale_pgs(&self, recovered: &Self) -> u64 {
        let is_stale = |own: &&PgRecord| {
            let Some(chosen) = recovered.pg(own.pg) else { return false };
            own.is_served_by(|_| true) && !own.is_served_by(|disk| chosen.is_in_sync(disk))
        };
        let records = self.tables.values().flat_map(|table| table.records());
        if recovered.inventory().is_open { 0 } else { records.filter(is_stale).count() as u64 }
    }

    fn differing_volumes<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a String> {
        let (own, mut others) = (self.definitions(), other.definitions());
        others.retain(|id, _| id.0 <= self.counters.volume);
        let ids: BTreeSet<VolumeId> = own.keys().chain(others.keys()).copied().collect();
        let differing = ids.into_iter().filter(move |id| own.get(id) != others.get(id));
        differing.map(|id| &self.volumes.get(&id).unwrap_or_else(|| &other.volumes[&id]).name)
    }

    /// Encodes, for each volume that has data, what determines how its blocks are found. The layout
    /// is fixed, so that all versions compute the same digest.
    fn definitions(&self) -> BTreeMap<VolumeId, Vec<u8>> {
        let define = |volume: &Volume| {
            let mut out = Writer::new(level::FIRST);
            (volume.size_bytes, volume.lineage).put(&mut out);
            (volume.is_active(), volume.parent.map(|parent| parent.snapshot)).put(&mut out);
            volume.tree.layers.put(&mut out);
            volume.tree.sealed().for_each(|snapshot| snapshot.id.put(&mut out));
            (volume.id, out.into_bytes())
        };
        let has_data = |volume: &&Volume| volume.reader.is_none() && !volume.is_tombstone();
        self.volumes.values().filter(has_data).map(define).collect()
    }

    fn digest(&self) -> u32 {
        let mut out = Writer::new(level::FIRST);
        self.definitions().put(&mut out);
        for record in self.tables.values().flat_map(|table| table.records()) {
            record.pg.put(&mut out);
            record.members.iter().for_each(|member| member.disk.put(&mut out));
        }
        checksum::crc32c(&out)
    }
}

codec_struct!(RecoveryReview { bases, newer, changed, held, unknown, withheld });
codec_struct!(RecoveryBase { incarnation, index, digest });
codec_struct!(NewerState { peer, index, time_ms, volumes, stale_pgs });
