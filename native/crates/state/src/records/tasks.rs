//! The operator's control over background tasks, and the progress of a volume's sweeps. The handlers
//! in `apply/tasks.rs` change these records. Heads, stores and the reconciler follow them.

use serde::{Deserialize, Serialize};
use shoal_types::{DiskId, VolumeId};
use ts_rs::TS;

use crate::SweepProgress;
use crate::codec::{codec_enum, codec_struct};

/// A background task that can be paused. The rebalance has its own settings, in `Movement`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
pub enum PausableTask {
    /// The merges that follow the deletion of a volume's snapshots.
    Merge {
        /// The volume, which may be retained.
        volume: VolumeId,
    },
    /// The flatten of a clone, or the copy to another policy.
    Copy {
        /// The volume.
        volume: VolumeId,
    },
    /// The resyncs and rebuilds of degraded PGs.
    Rebuild {},
    /// All scrubs of one disk.
    Scrub {
        /// The disk.
        disk: DiskId,
    },
}

/// A background task that can be abandoned at any point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
pub enum CancellableTask {
    /// The flatten of a clone, which keeps its parent and the blocks that were copied.
    Flatten {
        /// The clone.
        volume: VolumeId,
    },
    /// One scrub. That of a volume ends on all disks.
    Scrub {
        /// A disk that is running the scrub.
        disk: DiskId,
        /// The ID of the scrub.
        scrub: u64,
    },
    /// A change of policy or key. It is reversed if its copy has begun.
    Conversion {
        /// The volume.
        volume: VolumeId,
    },
}

/// The state of the two kinds of sweep of one volume (`docs/internals/snapshots.md`, rules S10, S12).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct Sweeps {
    /// The merges, of which the progress is that of the current one.
    pub merge: SweepStatus,
    /// The flatten, or the copy to another policy.
    pub copy: SweepStatus,
}

/// The state of one kind of sweep. It returns to the default when no such work is left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct SweepStatus {
    /// The head's last report.
    pub progress: SweepProgress,
    /// Whether the operator has paused the work.
    pub is_paused: bool,
}

/// The operator's orders for the tasks that belong to no volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct TaskControls {
    /// Whether degraded PGs that can still lose a member start no resync or rebuild.
    pub is_rebuild_paused: bool,
    /// The disks whose scrubs were ever paused or cancelled, by ascending ID.
    pub scrubs: Vec<ScrubControl>,
}

/// The operator's orders for the scrubs of one disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct ScrubControl {
    /// The disk.
    pub disk: DiskId,
    /// Whether the disk reads nothing for any scrub.
    pub is_paused: bool,
    /// The number of cancellations so far. Background scrubs share one ID, so the disk's peer acts
    /// on a change of this number.
    pub cancellations: u64,
    /// The ID of the scrub that was cancelled last.
    pub cancelled_scrub: u64,
}

impl TaskControls {
    /// Returns the orders for the scrubs of `disk`.
    pub fn scrub(&self, disk: DiskId) -> ScrubControl {
        let found = self.scrubs.iter().find(|control| control.disk == disk).copied();
        found.unwrap_or(ScrubControl { disk, ..ScrubControl::default() })
    }

    pub(crate) fn set_scrub(&mut self, control: ScrubControl) {
        self.forget_disk(control.disk);
        let at = self.scrubs.partition_point(|other| other.disk < control.disk);
        self.scrubs.insert(at, control);
    }

    pub(crate) fn forget_disk(&mut self, disk: DiskId) {
        self.scrubs.retain(|control| control.disk != disk);
    }
}

codec_enum!(PausableTask: u8 {
    1 => Merge { volume },
    2 => Copy { volume },
    3 => Rebuild {},
    4 => Scrub { disk },
});
codec_enum!(CancellableTask: u8 {
    1 => Flatten { volume },
    2 => Scrub { disk, scrub },
    23 since 2 => Conversion { volume },
});
codec_struct!(Sweeps { merge, copy });
codec_struct!(SweepStatus { progress, is_paused });
codec_struct!(TaskControls { is_rebuild_paused, scrubs });
codec_struct!(ScrubControl { disk, is_paused, cancellations, cancelled_scrub });
