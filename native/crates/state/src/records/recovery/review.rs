//! What a cluster that was recovered at level 1 has learned about the changes that its survivor missed.
//! Only `apply/recovery/first_level` writes these records.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use shoal_types::{DiskId, PeerId, VolumeId};
use ts_rs::TS;

use crate::codec::codec_struct;

/// The number of volumes that a [`NewerState`] names.
pub(crate) const NAMES_MAX: usize = 32;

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

codec_struct!(RecoveryReview { bases, newer, changed, held, unknown, withheld });
codec_struct!(RecoveryBase { incarnation, index, digest });
codec_struct!(NewerState { peer, index, time_ms, volumes, stale_pgs });
