//! What the cluster state orders a head to do with the layers of its volume, and what the head
//! reports back. Rule numbers refer to `docs/internals/snapshots.md`.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::ops::Range;

use shoal_types::cipher::KeyId;
use shoal_types::{
    BLOCK_BYTES, ChainEpoch, LayerId, LayerSet, Layout, LineageId, PolicyId, SnapshotId, VolumeId,
};

/// The layers that a head serves, as of one cluster state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chain {
    /// The volume's chain epoch, which every write carries (rule S8).
    pub epoch: ChainEpoch,
    /// The top layer and all layers below it. It is empty for the head of an attached snapshot,
    /// which only reads its ancestors.
    pub readable: LayerSet,
    /// All layers of the volume in ascending order, including those of other branches. The first
    /// is the root.
    pub live: Vec<LayerId>,
    /// The PGs in which the volume has lost blocks, because they were restarted empty.
    pub lost: LostPgs,
    /// The key of the volume's own layers. It changes only together with the lineage.
    pub key: LayerKey,
    /// The snapshots of other volumes that supply the blocks which this one lacks, nearest first.
    pub ancestors: Vec<Ancestor>,
    /// The snapshots that [`ClientOp::Changes`](crate::head::ClientOp::Changes) can compare with,
    /// each with its highest layer.
    pub bases: Vec<(SnapshotId, LayerId)>,
    /// The order to switch to a new layer, while a snapshot is being taken.
    pub cut: Option<CutOrder>,
    /// The next background task that is not paused.
    pub sweep: Option<SweepTask>,
    /// Whether the volume or an ancestor has disputed blocks, which a sweep cannot tell from corrupt
    /// ones, and must not give up (rule S19).
    pub has_disputes: bool,
    /// Whether the head must finish its requests and hold new ones, because the volume is about to
    /// change its policy (`docs/internals/erasure-coding.md`, rule E16).
    pub is_draining: bool,
    /// Where the volume's own layers are stored, and that policy's `min_in_sync`. If this differs from
    /// the head's placement, the change of policy has been committed. `None` keeps the placement.
    pub placement: Option<(Placement, u32)>,
    /// The volume's limits on IOPS and bandwidth.
    pub limits: RateLimits,
    /// Whether the clients' reads use the cache of the head's peer, if that has one.
    pub is_cached: bool,
    /// Whether the stores reserve space for all blocks of the volume.
    pub is_thick: bool,
    /// What the volume lacks, while a restore is filling it.
    pub fill: Option<Box<FillOrder>>,
}

/// The byte ranges of a volume that a restore has yet to write (`docs/internals/backups.md`, rule P1).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FillOrder {
    /// The ascending ranges that only the restore may write, and that no client may use.
    pub missing: Vec<Range<u64>>,
    /// Those of the missing ranges that cannot be restored, in ascending order.
    pub damaged: Vec<Range<u64>>,
    /// The ranges for which the restore knows that clients wait.
    pub wanted: Vec<Range<u64>>,
    /// The only attempt of the restore that may write.
    pub attempt: Option<u64>,
}

/// The key under which layers are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LayerKey {
    /// The layers are not encrypted.
    #[default]
    Plain,
    /// The layers are encrypted with this key.
    Encrypted(KeyId),
    /// The key was in a cluster state that is lost, so the layers cannot be read (rule K8).
    Lost,
}

/// The highest rates at which a head accepts requests. `None` is unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RateLimits {
    /// Requests per second. A discard is one request, and a flush is free.
    pub iops: Option<NonZeroU64>,
    /// Bytes read and written per second.
    pub bandwidth: Option<NonZeroU64>,
    /// The limits of the volume's project. The two above apply as well, so they bound a burst.
    pub project: ProjectRates,
}

/// The rates that a project allows each of its volumes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProjectRates {
    /// The limit on reads and writes together.
    pub total: Rate,
    /// The limit on reads and block status queries.
    pub read: Rate,
    /// The limit on writes and discards.
    pub write: Rate,
    /// For how many ms a volume can save up the allowance that it does not use.
    pub burst_ms: u64,
    /// Whether all reads and writes are refused.
    pub is_suspended: bool,
}

/// A limit on requests and on bytes per second. `None` is unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rate {
    /// Requests per second.
    pub iops: Option<NonZeroU64>,
    /// Bytes per second.
    pub bandwidth: Option<NonZeroU64>,
}

impl Chain {
    /// Returns the chain of a volume that has one layer and no parent.
    pub fn flat(layer: LayerId) -> Self {
        Self {
            epoch: ChainEpoch::ZERO,
            readable: LayerSet::single(layer),
            live: vec![layer],
            lost: LostPgs::default(),
            key: LayerKey::Plain,
            ancestors: Vec::new(),
            bases: Vec::new(),
            cut: None,
            sweep: None,
            has_disputes: false,
            is_draining: false,
            placement: None,
            limits: RateLimits::default(),
            is_cached: false,
            is_thick: false,
            fill: None,
        }
    }

    /// Returns whether the zeros that a client writes become holes (docs/internals/io-path.md). In an
    /// encrypted volume, the holes would reveal which blocks are zeros.
    pub(crate) fn stores_zeros_as_holes(&self) -> bool {
        !self.is_thick && self.key == LayerKey::Plain
    }
}

/// The PGs that restarted empty or were salvaged after a volume had written to them
/// (`docs/internals/protocol.md`, rules 41 and 50). Build it from one pair for each restart: the index
/// of the PG, and the size in bytes that the volume had then. Then add the salvages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LostPgs(BTreeMap<u32, LostPg>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct LostPg {
    end_block: u64,
    restarts: u32,
}

impl LostPgs {
    /// Returns whether the volume has lost nothing.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the end of the lost range in the PG with this index, or 0 if the PG has lost
    /// nothing. Below that block, a block without data counts as lost instead of as a hole.
    pub fn end_in(&self, index: u32) -> u64 {
        self.0.get(&index).map_or(0, |pg| pg.end_block)
    }

    /// Returns how often the PG with this index has restarted since the volume's losses were last cleared.
    pub fn restarts_of(&self, index: u32) -> u32 {
        self.0.get(&index).map_or(0, |pg| pg.restarts)
    }

    /// Adds the lost range of a volume of this size in one PG. That alone describes a salvage, after
    /// which the PG keeps its remaining shards and its watermarks.
    pub fn add_range(&mut self, index: u32, size_bytes: u64) {
        let pg = self.0.entry(index).or_default();
        pg.end_block = pg.end_block.max(size_bytes.div_ceil(BLOCK_BYTES as u64));
    }
}

impl FromIterator<(u32, u64)> for LostPgs {
    fn from_iter<I: IntoIterator<Item = (u32, u64)>>(losses: I) -> Self {
        let mut lost = Self::default();
        for (index, size_bytes) in losses {
            lost.add_range(index, size_bytes);
            lost.0.entry(index).or_default().restarts += 1;
        }
        lost
    }
}

/// A sealed snapshot that a head reads without being the head of its volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ancestor {
    /// The volume that owns the snapshot.
    pub volume: VolumeId,
    /// The chain epoch of the ancestor's volume.
    pub epoch: ChainEpoch,
    /// The layers of the snapshot.
    pub layers: LayerSet,
    /// The PGs in which the snapshot has lost blocks, because they were restarted empty.
    pub lost: LostPgs,
    /// The encryption key of the snapshot's layers.
    pub key: LayerKey,
    /// Where that volume's extents are stored.
    pub placement: Placement,
}

/// The parameters that map a block of a volume to its PG.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placement {
    /// The volume, whose ID is hashed with an extent's index.
    pub volume: VolumeId,
    /// The lineage, which changes when the volume moves to another policy.
    pub lineage: LineageId,
    /// The policy that owns the PGs.
    pub policy: PolicyId,
    /// The number of the policy's PGs; a power of two. It doubles with each split.
    pub pg_count: u32,
    /// The size of an extent, in blocks.
    pub blocks_per_extent: u32,
    /// The layout of rows and shards; `None` if the policy is replicated.
    pub layout: Option<Layout>,
}

/// Orders a head to stop writing to a layer, so that it can become a snapshot (rules S5–S7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CutOrder {
    /// Identifies the snapshots that are taken together.
    pub group: SnapshotId,
    /// The layer to seal. It was on top before the snapshot began.
    pub layer: LayerId,
    /// What the head has to do now.
    pub phase: CutPhase,
}

/// The steps in which a head takes a snapshot (see [`CutOrder`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CutPhase {
    /// Keep writing to the old layer, because detached volumes of the group are not ready.
    Wait,
    /// Switch to the top layer, and report when the writes to the old one have finished.
    Cut,
    /// The head switches to the new layer as in `Cut`, but starts no write until the phase is
    /// `Release`.
    Hold,
    /// Every volume of the group snapshot has switched to its new layer, so writes may resume.
    Release,
}

/// Background work that copies blocks between layers, without changing what any reader sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SweepTask {
    /// Moves the blocks of `upper` into its base, which no snapshot names any more (rule S10).
    Merge {
        /// The layer to empty.
        upper: LayerId,
        /// The layer beneath `upper`, which receives its blocks.
        lower: LayerId,
    },
    /// Copies the ancestors' blocks into the holes of the root layer (rule S12).
    Flatten {
        /// The root layer.
        root: LayerId,
    },
    /// Frees the blocks of the root layer that equal those of the layer under the former policy
    /// (`docs/internals/erasure-coding.md`, rule E18).
    Unflatten {
        /// The root layer.
        root: LayerId,
    },
    /// Copies what the first of two ancestors has changed into the second, which is also the root layer
    /// (`docs/internals/erasure-coding.md`, rule E19).
    WriteBack {
        /// The layer that receives the clients' writes meanwhile.
        top: LayerId,
    },
}

/// A result that the caller must propose to the cluster. The head repeats all but `Progress` until
/// its chain shows the effect, so the caller does not retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChainReport {
    /// The head has switched to the new layer for this snapshot. No write to the old layer is in
    /// flight, and none will follow.
    Cut(SnapshotId),
    /// The head held its writes until every volume of the group snapshot had switched to its new
    /// layer, so the group is consistent.
    Held(SnapshotId),
    /// The head resumed its writes before every volume of the group snapshot had switched to its
    /// new layer, so the group must be aborted.
    Missed(SnapshotId),
    /// No request is in flight, and none starts while the volume has this chain epoch.
    Drained(ChainEpoch),
    /// The merge or flatten is complete.
    Swept(SweepTask),
    /// A client waits for bytes that a restore has not written yet.
    Wanted {
        /// The first of those bytes.
        offset: u64,
        /// Their number.
        length: u64,
    },
    /// The merge or flatten is running.
    Progress {
        /// The share of the allocated extents that is done, from 0 to 99.
        percent: u8,
        /// Why some blocks have to be retried.
        stall: Option<Stall>,
    },
}

/// The reason why a [`SweepTask`] cannot finish yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stall {
    /// A disk has no space for the blocks that the target layer lacks.
    NoSpace,
    /// A block is corrupt on every in-sync replica, and cannot be given up yet (rule S19).
    Unreadable,
    /// A PG has too few in-sync members to accept writes.
    Degraded,
}
