//! The records of snapshot work in progress: groups that are being taken, the progress of merges,
//! and schedules (`docs/internals/snapshots.md`).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use shoal_engine::head::{ChainReport, CutPhase, Stall, SweepTask};
use shoal_engine::member::Recovered;
use shoal_types::{ChainEpoch, LayerId, PgEpoch, PgId, SnapshotId, VolumeId, mutant};
use ts_rs::TS;

use crate::codec::{codec_enum, codec_struct};
use crate::hex::SnapshotIdentity;

/// Snapshots that are being taken at one instant (rules S5–S7).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct SnapshotGroup {
    /// The ID of its first snapshot.
    pub id: SnapshotId,
    /// When it was requested, in ms of cluster time.
    pub begun_ms: u64,
    /// The volumes of the group, by ascending ID.
    pub members: Vec<GroupMember>,
}

/// One volume of a [`SnapshotGroup`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct GroupMember {
    /// The volume.
    pub volume: VolumeId,
    /// Whether it had no attachment when the group began, so that no client writes to it.
    pub is_detached: bool,
    /// How far the volume's head has come with taking the snapshot.
    pub step: CutStep,
}

/// The progress of one [`GroupMember`]. The group is sealed when all of them are `Done`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum CutStep {
    /// The head may still write to the snapshot's layer.
    Writing,
    /// The head has switched to the new layer, and holds its writes until the other volumes have
    /// done so too.
    Holding,
    /// Nothing remains to do for this volume.
    Done,
}

impl SnapshotGroup {
    /// Returns the record of `volume`, if it belongs to the group.
    pub fn member(&self, volume: VolumeId) -> Option<&GroupMember> {
        self.members.binary_search_by_key(&volume, |m| m.volume).ok().map(|at| &self.members[at])
    }

    /// Returns what the head of `volume` has to do now, or `None` if it is done.
    pub fn phase(&self, volume: VolumeId) -> Option<CutPhase> {
        let member = self.member(volume).filter(|member| member.step != CutStep::Done)?;
        let writing = || self.members.iter().filter(|other| other.step == CutStep::Writing);
        if member.is_detached {
            return Some(CutPhase::Cut);
        }
        // A detached volume may need a takeover, for which no write should wait.
        if writing().any(|other| other.is_detached) {
            return Some(CutPhase::Wait);
        }
        mutant!(GroupResumesEarly => return Some(CutPhase::Cut));
        Some(match self.members.iter().filter(|other| !other.is_detached).count() {
            1 => CutPhase::Cut,
            _ if writing().next().is_some() => CutPhase::Hold,
            _ => CutPhase::Release,
        })
    }
}

/// A snapshot to take.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct NewSnapshot {
    /// An active volume.
    pub volume: VolumeId,
    /// A name that none of the volume's snapshots has.
    pub name: String,
    /// Drawn at random by the proposer, or taken from the stream that was received.
    pub identity: SnapshotIdentity,
    /// The labels of the snapshot: at most 32, as for a volume.
    #[serde(default)]
    #[ts(as = "Option<BTreeMap<String, String>>", optional)]
    pub labels: BTreeMap<String, String>,
}

/// A head's report about the layers of its volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum LayerReport {
    /// The head has stopped writing to the layer of a pending snapshot.
    Cut {
        /// The group of the snapshot.
        group: SnapshotId,
    },
    /// The head held its writes until all volumes of the group had cut.
    Held {
        /// The group of the snapshot.
        group: SnapshotId,
    },
    /// The head resumed its writes too early, which aborts the group.
    Missed {
        /// The group of the snapshot.
        group: SnapshotId,
    },
    /// All blocks of a layer have been moved to its base.
    Merged {
        /// The layer that is now empty.
        upper: LayerId,
        /// The layer beneath the merged one, which has received its blocks.
        lower: LayerId,
    },
    /// The root layer holds every block of the parent, or of the layer under the former policy.
    Flattened {
        /// The root layer. A change of policy replaces it.
        root: LayerId,
    },
    /// A merge or a flatten is running.
    Progress {
        /// How far it has come.
        progress: SweepProgress,
    },
    /// The head has no request in flight, so the volume's policy may change.
    Drained {
        /// The chain epoch under which the head holds new requests.
        epoch: ChainEpoch,
    },
    /// One of the two sweeps that reverse a change of policy is complete.
    Reversed {
        /// The top layer, which differs between the two.
        top: LayerId,
    },
    /// A client waits for bytes that the volume's restore has not written yet.
    Wanted {
        /// The first of those bytes.
        offset: u64,
        /// Their number.
        length: u64,
    },
}

/// The progress of a volume's current merge or flatten.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct SweepProgress {
    /// The share that is done, from 0 to 99.
    pub percent: u8,
    /// Why it cannot finish yet.
    pub stall: Option<SweepStall>,
}

/// The reason why a merge or a flatten has to retry some blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum SweepStall {
    /// A disk is full.
    NoSpace,
    /// A block is corrupt on every replica.
    Unreadable,
    /// A PG has too few in-sync members to accept writes.
    Degraded,
}

/// Takes snapshots of a volume periodically, and thins them out. The control plane runs it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
#[ts(rename = "ScheduleRecord")]
pub struct Schedule {
    /// The interval between two snapshots, which also identifies the schedule.
    pub every_ms: u64,
    /// The retention tiers, as (period in ms, count): one snapshot is kept for each of the latest
    /// `count` periods.
    pub keep: Vec<(u64, u32)>,
    /// The time for which each snapshot is locked, if any.
    pub lock_ms: Option<u64>,
}

/// The splits that the replicas on one disk are stored under, which it reports after a cluster recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct HeldLayers {
    /// Unused, and empty. The frozen layout of the report has it.
    pub live: Vec<(VolumeId, LayerId)>,
    /// Unused, and empty, like `live`.
    pub deleted: Vec<(VolumeId, LayerId)>,
    /// How often each PG that has an epoch on the disk has split there.
    #[serde(default)]
    pub splits: Vec<(PgId, u8)>,
}

impl HeldLayers {
    /// Lists the splits of a store that has been opened.
    pub fn of(store: &Recovered) -> Self {
        let pgs = store.pgs.iter().filter(|(_, epoch)| *epoch != PgEpoch::ZERO);
        let splits = pgs.map(|(pg, epoch)| (*pg, epoch.splits())).collect();
        Self { splits, ..Self::default() }
    }
}

impl From<ChainReport> for LayerReport {
    fn from(report: ChainReport) -> Self {
        let stall_of = |stall| match stall {
            Stall::NoSpace => SweepStall::NoSpace,
            Stall::Unreadable => SweepStall::Unreadable,
            Stall::Degraded => SweepStall::Degraded,
        };
        match report {
            ChainReport::Cut(group) => Self::Cut { group },
            ChainReport::Held(group) => Self::Held { group },
            ChainReport::Missed(group) => Self::Missed { group },
            ChainReport::Drained(epoch) => Self::Drained { epoch },
            ChainReport::Swept(SweepTask::Merge { upper, lower }) => Self::Merged { upper, lower },
            ChainReport::Swept(SweepTask::Flatten { root }) => Self::Flattened { root },
            ChainReport::Swept(
                SweepTask::Unflatten { root: top } | SweepTask::WriteBack { top },
            ) => Self::Reversed { top },
            ChainReport::Wanted { offset, length } => Self::Wanted { offset, length },
            ChainReport::Progress { percent, stall } => {
                Self::Progress { progress: SweepProgress { percent, stall: stall.map(stall_of) } }
            }
        }
    }
}

codec_struct!(SnapshotGroup { id, begun_ms, members });
codec_struct!(GroupMember { volume, is_detached, step });
codec_enum!(CutStep: u8 { 1 => Writing, 2 => Holding, 3 => Done });
codec_struct!(NewSnapshot { volume, name, identity, labels });
codec_enum!(LayerReport: u8 {
    1 => Cut { group },
    2 => Held { group },
    3 => Missed { group },
    4 => Merged { upper, lower },
    5 => Flattened { root },
    6 => Progress { progress },
    7 => Drained { epoch },
    28 since 2 => Reversed { top },
    29 since 6 => Wanted { offset, length },
});
codec_struct!(SweepProgress { percent, stall });
codec_enum!(SweepStall: u8 { 1 => NoSpace, 2 => Unreadable, 3 => Degraded });
codec_struct!(Schedule { every_ms, keep, lock_ms });
codec_struct!(HeldLayers { live, deleted, splits });
